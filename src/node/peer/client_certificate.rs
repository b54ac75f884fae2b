//! Client-only certificates: the rules that exclude their holders from cluster membership.
//!
//! A certificate that is valid only for `clientAuth` allows its holder to send messages to actors.
//! Such a node may listen on any endpoint, including a plaintext endpoint where anybody could
//! answer. The certificate that the node presented when dialing this node is therefore decisive.
//! The classification also applies to links without certificates, such as plaintext links that this
//! node dials.
//!
//! Members ignore a client-only peer in cluster matters:
//!
//! - The peer's gossip is dropped, and its traffic does not count as a sign of life. A client-only
//!   peer that is nevertheless a member soon becomes unreachable, and is removed by downing.
//! - [`Peers::Members`](crate::node::Peers) excludes the peer.
//! - The peer is sent neither shared state nor group messages.
//! - The peer may not use an address that this node contacts during cluster discovery, because the
//!   peer's link would block the link to the node that listens at that address.

use std::net::IpAddr;
use std::time::Duration;

use super::input::Input;
use super::{AssociationView, Peer};
use crate::address::{Address, UniqueAddress};
use crate::node::clock::now;
use crate::transport::{LinkError, LinkErrorKind, PeerNames};

impl Peer {
    /// Records that this node contacts the peer's address for cluster discovery. Closes the link of
    /// a client that claimed the address earlier.
    pub(crate) fn mark_discovery_target(&self) {
        let mut view = self.view();
        view.link.last_discovery_at = Some(now());
        let is_client_only =
            view.identity.peer_names.as_ref().is_some_and(PeerNames::is_client_only);
        drop(view);
        let link = self.gate().active;
        if let (Some(link), Some(inputs), true) = (link, &self.inputs, is_client_only) {
            let error = LinkError::new(
                LinkErrorKind::Closed,
                "link closed because a client claimed an address that is used for cluster \
                 discovery",
            );
            // If the driver's queue is full, the next discovery round retries.
            drop(inputs.try_send(Input::Lost { link, error, is_fault: false }));
        }
    }
}

impl AssociationView {
    /// Returns whether this node has recently contacted the peer's address for cluster discovery.
    pub(crate) fn is_discovery_target(&self) -> bool {
        self.link.last_discovery_at.is_some_and(|at| now() < at + DISCOVERY_TARGET_TTL)
    }

    /// Records the certificate, if any, with which `node` dialed this node.
    pub(crate) fn record_dialler(
        &mut self,
        node: &UniqueAddress,
        certificate: Option<&PeerNames>,
        is_member: bool,
    ) {
        match certificate.map(PeerNames::is_client_only) {
            // The dialer may be impersonating the member, and must not be able to exclude the
            // member by claiming its address. Cluster traffic on the client's link is still
            // ignored.
            Some(true) if is_member => {}
            Some(true) => self.identity.client = Some(node.clone()),
            Some(false) => self.identity.client = None,
            // A new incarnation may connect without a certificate if this node does not require
            // certificates.
            None => {
                self.identity.client = self.identity.client.take().filter(|client| client == node)
            }
        }
    }

    /// Records the node that answered at the peer's address. `peer_names` must already contain the
    /// node's certificate names.
    pub(crate) fn record_dial_answer(&mut self, node: &UniqueAddress) {
        self.identity.dial_answered_by = Some(node.clone());
        // Only a node's certificate can authenticate the accepting side, so the peer is not a
        // client.
        if self.identity.peer_names.as_ref().is_some_and(PeerNames::is_authenticated) {
            self.identity.client = None;
        }
    }

    /// Returns the IP address from which the peer dialed, if it differs from the IP address in the
    /// peer's address `address`.
    pub(crate) fn mismatched_source_ip(&self, address: &Address) -> Option<IpAddr> {
        let ip = |host: &str| host.trim_matches(['[', ']']).parse::<IpAddr>().ok();
        let claimed = ip(address.host())?;
        ip(self.link.remote_host.as_deref()?).filter(|source| source.to_canonical() != claimed)
    }

    /// Returns whether the peer is excluded from the cluster because of a client-only certificate.
    pub(crate) fn is_client_only(&self) -> bool {
        self.identity.client.is_some()
            || self.identity.peer_names.as_ref().is_some_and(PeerNames::is_client_only)
    }
}

/// How long an address counts as a discovery target. Longer than the interval between discovery
/// rounds in every preset.
const DISCOVERY_TARGET_TTL: Duration = Duration::from_secs(15);

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;
    use crate::transport::mock_certificates::{self, MockCertificates};
    use crate::transport::{InProcessNetwork, MayBe};
    use crate::{Node, Settings};

    fn node(uid: u8) -> UniqueAddress {
        format!("tcp://Shop@127.0.0.1:1#{uid:016x}").parse().unwrap()
    }

    #[test]
    fn peer_stays_client_only_until_it_presents_node_certificate() {
        let client_names = PeerNames::default();
        let node_names = PeerNames::default();
        client_names.record(mock_certificates::client_certificate());
        node_names.prove(Vec::new(), MayBe::Named);
        let mut view = AssociationView::default();
        let mut is_client_only = |uid, certificate, is_member| {
            view.record_dialler(&node(uid), certificate, is_member);
            view.is_client_only()
        };
        assert!(!is_client_only(1, None, false));
        assert!(
            !is_client_only(1, Some(&client_names), true),
            "claiming a member's address must not exclude the member"
        );
        assert!(is_client_only(1, Some(&client_names), false));
        assert!(is_client_only(1, None, false));
        assert!(!is_client_only(2, None, false));
        assert!(is_client_only(2, Some(&client_names), false));
        assert!(!is_client_only(2, Some(&node_names), false));
        assert!(is_client_only(2, Some(&client_names), false));
        view.identity.peer_names = Some(node_names);
        view.record_dial_answer(&node(2));
        assert!(!view.is_client_only(), "the peer presented a node certificate when dialed");
    }

    #[tokio::test(start_paused = true)]
    async fn member_presenting_client_certificate_is_ignored_and_removed() {
        let net = InProcessNetwork::new();
        let is_client = Arc::new(AtomicBool::new(false));
        let switch = Arc::clone(&is_client);
        let certificate =
            move || switch.load(Ordering::Relaxed).then(mock_certificates::client_certificate);
        let certified = MockCertificates::new(&net, certificate);
        let builder = |name: &str| {
            let builder = Node::builder("Test").listen(format!("mem://{name}:1"));
            builder.seeds(["mem://Test@ada:1"]).settings(Settings::local())
        };
        let ada = builder("ada").transport(certified.clone()).start().await.unwrap();
        let cyd = builder("cyd").transport(certified).start().await.unwrap();
        let bob = builder("bob").transport(net).start().await.unwrap();
        for node in [&ada, &bob, &cyd] {
            node.cluster().when_up().await.unwrap();
        }
        let bob_node = bob;
        let bob = bob_node.unique_address();
        let knows_bob =
            |node: &&Node| node.cluster().members().iter().any(|member| *member.node() == bob);
        while ![&ada, &cyd].iter().all(knows_bob) {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        is_client.store(true, Ordering::Relaxed);
        // Make `bob` reconnect, so that new handshakes present the client certificate.
        for peer in bob_node.core().peers.remote() {
            let Some(link) = peer.gate().active else { continue };
            let error = LinkError::new(LinkErrorKind::Closed, "reconnecting");
            let lost = Input::Lost { link, error, is_fault: false };
            assert!(peer.inputs.as_ref().unwrap().send(lost).await.is_ok());
        }
        tokio::time::sleep(Duration::from_secs(5 * 60)).await;
        assert!(![&ada, &cyd].iter().any(knows_bob), "the member was not removed");
        assert!(ada.cluster().state().member(&cyd.unique_address()).is_some());
    }
}
