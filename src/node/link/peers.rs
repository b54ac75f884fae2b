//! Lazy peer creation: a peer and its association driver are created when the peer's address is
//! first used.

use std::sync::Arc;

use tokio::sync::mpsc;
use tracing::Instrument;

use crate::address::Address;
use crate::association::Association;
use crate::node::core::Core;
use crate::node::error::ResolveError;
use crate::node::link::driver::Driver;
use crate::node::peer::Peer;
use crate::node::peer::input::INPUT_CAPACITY;
use crate::path::ActorPath;

impl Core {
    /// Returns the peer at an address. On first use, creates the peer and starts its driver.
    pub(crate) fn peer(self: &Arc<Self>, address: &Address) -> Result<Arc<Peer>, ResolveError> {
        self.peer_as(address, address.is_nowhere())
    }

    /// Returns or creates a peer like `peer`, but lets the caller classify the peer. An inbound
    /// peer that has presented a client certificate counts as a client.
    pub(super) fn peer_as(
        self: &Arc<Self>,
        address: &Address,
        is_client: bool,
    ) -> Result<Arc<Peer>, ResolveError> {
        if let Some(peer) = self.peers.get(address) {
            return Ok(peer);
        }
        self.check_peer(address, is_client)?;
        let (inputs, receiver) = mpsc::channel(INPUT_CAPACITY);
        let seed = self.entropy.next_u64();
        let created = Arc::new(Peer::new(address.clone(), &self.settings, Some(inputs), seed));
        created.outbox.set_registry(&self.registry);
        created.outbox.share_overflow(&self.peers.reply_overflow);
        // `created` holds the driver's reference in advance. Otherwise, another thread could regard
        // the peer as unused.
        let (peer, is_new) = self.peers.add(Arc::clone(&created));
        if is_new {
            let mut machine = Association::new(
                self.settings.association.clone(),
                self.identity(),
                address.clone(),
                self.entropy.next_u64(),
            );
            let inherited = peer.quarantine.lock().clone();
            if let Some(quarantine) = inherited {
                machine.restore_quarantine(quarantine);
                peer.view().state = machine.state();
            }
            let driver = Driver::new_link(Arc::clone(self), created, machine, receiver);
            let span = tracing::info_span!("association", peer = %address);
            self.tasks.spawn_driver(driver.run().instrument(span));
            if self.tasks.closing.is_cancelled() {
                // A concurrent shutdown may have missed the new driver.
                peer.stop();
            }
        }
        Ok(peer)
    }

    /// Returns a path qualified with its node's address, and the peer at that address.
    pub(crate) fn locate(
        self: &Arc<Self>,
        path: ActorPath,
    ) -> Result<(ActorPath, Arc<Peer>), ResolveError> {
        let peer = self.peer(path.address().unwrap_or(self.address()))?;
        let qualified = if path.is_local() { path.at(self.address())? } else { path };
        Ok((qualified, peer))
    }

    fn check_peer(&self, address: &Address, is_client: bool) -> Result<(), ResolveError> {
        let limit = self.settings.inbound.max_peers;
        if self.tasks.closing.is_cancelled() {
            return Err(ResolveError::Stopped);
        }
        if address.system() != self.address().system() {
            return Err(ResolveError::OtherSystem {
                ours: self.address().system().to_owned(),
                theirs: address.system().to_owned(),
            });
        }
        if !self.transports.contains_key(address.scheme()) {
            return Err(ResolveError::UnknownScheme { scheme: address.scheme().to_owned() });
        }
        // Nodes may exceed the limit, so that clients which fill the peer table cannot prevent
        // members from connecting to each other.
        if !self.peers.evict_to_fit(limit)
            && (is_client || self.peers.has_at_least_nodes(limit / 2))
        {
            return Err(ResolveError::TooManyPeers { limit });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::time::Duration;

    use super::*;
    use crate::node::Context;
    use crate::transport::InProcessNetwork;
    use crate::transport::mock_certificates::{self, MockCertificates};
    use crate::{Node, Settings};

    #[tokio::test(start_paused = true)]
    async fn nodes_get_extra_half_of_max_peers_when_clients_fill_table() {
        let net = InProcessNetwork::new();
        let is_client = Arc::new(AtomicBool::new(false));
        let switch = Arc::clone(&is_client);
        let certificate =
            move || switch.load(Ordering::Relaxed).then(mock_certificates::client_certificate);
        let mut settings = Settings::local();
        settings.inbound.max_peers = 4;
        let full = Node::builder("Test").listen("mem://full:1").settings(settings);
        let full = full.transport(MockCertificates::new(&net, certificate)).start().await.unwrap();
        let echo = async |number: u64, context: &mut Context| drop(context.reply(&number));
        full.spawn("/user/echo", echo).unwrap();

        let mut callers = Vec::new();
        let mut admitted = String::new();
        // `c` is a client without an address, `l` is a listening peer with a client certificate,
        // and `n` is a node.
        for (port, kind) in (1..).zip("ccllclnlnnc".chars()) {
            is_client.store(kind == 'l', Ordering::Relaxed);
            let caller = Node::builder("Test").transport(net.clone());
            let caller = match kind {
                'c' => caller.client(),
                _ => caller.listen(format!("mem://caller:{port}")),
            };
            let caller = caller.start().await.unwrap();
            let echo = caller.resolve("mem://Test@full:1/user/echo").unwrap();
            if echo.ask::<u64, u64>(&1, Duration::from_secs(5)).await.is_ok() {
                admitted.push(kind);
                callers.push(caller);
            } else {
                admitted.push('-');
                caller.shutdown(Duration::ZERO).await;
            }
        }
        assert_eq!(admitted, "ccll--n-n--");
    }

    async fn node_with_max_peers(max_peers: usize) -> Node {
        let mut settings = Settings::local();
        settings.inbound.max_peers = max_peers;
        let node = Node::builder("Test").listen("mem://full:1").settings(settings);
        node.transport(InProcessNetwork::new()).start().await.unwrap()
    }

    #[tokio::test]
    async fn peer_counts_as_in_use_before_its_driver_runs() {
        let node = node_with_max_peers(1).await;
        let _first = node.resolve("mem://Test@first:1/user/a").unwrap();
        let second = node.resolve("mem://Test@second:1/user/a");
        assert!(matches!(second, Err(ResolveError::TooManyPeers { .. })), "{second:?}");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 4)]
    async fn concurrent_new_peers_replace_unused_peers() {
        let node = node_with_max_peers(64).await;
        let mut callers = tokio::task::JoinSet::new();
        for caller in 0..4 {
            let core = Arc::clone(node.core());
            callers.spawn(async move {
                for port in 1..=2_000 {
                    let address = format!("mem://Test@caller-{caller}:{port}").parse().unwrap();
                    let peer = core.peer(&address).unwrap();
                    tokio::task::yield_now().await;
                    assert!(
                        core.peers.get(&address).is_some_and(|found| Arc::ptr_eq(&found, &peer))
                    );
                }
            });
        }
        callers.join_all().await;
        assert!(node.core().peers.len() <= 1 + 64 + 4);
    }
}
