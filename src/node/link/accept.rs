//! Connection listener: the accept loop, and the start of the handshake on inbound links.
//!
//! The loop survives every accept error, and retries with a backoff of 5 ms to 1 s. A link is
//! closed unless it sends a `Hello` of at most 16 KiB within the handshake timeout.
//! `max_handshakes` limits the number of links that are not yet activated; silent links are evicted
//! in favor of new links.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;

use tokio::io::{AsyncRead, ReadBuf};

use super::hello::{HelloError, read_hello};
use super::refuse::{
    handshake_failure, host_of, refuse, refuse_identity, refuse_outdated, report,
    report_address_conflict, report_anonymous_failure, send_refusal, warn_secret_mismatch,
};
use crate::address::Address;
use crate::association::control::{Hello, Refusal, VERSION};
use crate::backoff::Backoff;
use crate::diagnostic::{Code, Diagnostic};
use crate::node::admission::{ConnectionSlot, ConnectionSlots};
use crate::node::clock::{now, sleep_until};
use crate::node::core::Core;
use crate::node::error::ResolveError;
use crate::node::fd_limit::{cap_to_fd_limit, must_refuse_client};
use crate::node::link::identity_check::IdentityConflict;
use crate::node::link::proof::{Arrival, with_hint};
use crate::node::link::{MAX_HANDSHAKE_FRAME_BYTES, outdated, proof};
use crate::node::observers::Counters;
use crate::node::peer::Peer;
use crate::node::peer::input::{
    AcceptedLink, Input, LinkReader, LinkWriter, NewLink, SecretProof, check_names, truncated_names,
};
use crate::node::schedule::panics::unless_it_panics;
use crate::transport::{
    Link, LinkError, Listener, PeerNames, Privacy, TransportError, with_causes,
};
use crate::wire::FrameDecoder;

/// Creates the pool of handshake slots that all listeners of a node share.
pub(crate) fn handshake_slots(core: &Core) -> Arc<ConnectionSlots> {
    let inbound = &core.settings.inbound;
    let observe = &core.settings.observe;
    let (capacity, limit_name) =
        cap_to_fd_limit((inbound.max_handshakes, "inbound.max_handshakes"));
    ConnectionSlots::new("handshakes", capacity, limit_name, observe.log_lines_per_second)
}

/// Accepts links until the node starts closing.
pub(crate) async fn run(
    core: Arc<Core>,
    handshakes: Arc<ConnectionSlots>,
    mut listener: Box<dyn Listener>,
) {
    let closing = core.tasks.closing.clone();
    let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
    let is_plaintext = core.privacy(listener.endpoint().scheme()) == Some(Privacy::Plaintext);
    let bound_socket = proof::assumed_socket(listener.endpoint());
    // The time of the last accept error, for as long as the problem is active.
    let mut failed_at = None;
    loop {
        // Biased: a closing node accepts no more links.
        let accepted = tokio::select! { biased;
            () = closing.cancelled() => return,
            () = sleep_until(failed_at.map(|failed_at| failed_at + RECOVERY_PERIOD)) => {
                failed_at = None;
                core.diagnostics().clear(Code::NodeAcceptFailed, core.address());
                continue;
            }
            accepted = unless_it_panics(async { listener.accept().await }) => accepted,
        };
        let source = || std::io::Error::other("the listener panicked");
        match accepted.unwrap_or_else(|| Err(TransportError::Accept { source: source() })) {
            Ok(link) => {
                backoff.reset();
                let socket = link.listener_socket().unwrap_or(bound_socket);
                let arrival = Arrival { is_plaintext, is_local: link.is_local(), socket };
                admit(&core, &handshakes, link, arrival);
                // Let an evicted handshake close its link before more links are accepted.
                tokio::task::yield_now().await;
            }
            Err(TransportError::Closed) => return,
            Err(error) => {
                let message = format!("cannot accept connections: {}", with_causes(&error));
                let problem = Diagnostic::new(Code::NodeAcceptFailed, core.address(), message);
                core.diagnostics().raise(problem.with_detail(listener.endpoint()));
                failed_at = Some(now());
                tokio::time::sleep(backoff.next_delay()).await;
            }
        }
    }
}

/// Starts the handshake of a link, unless too many handshakes are in progress.
fn admit(core: &Arc<Core>, handshakes: &Arc<ConnectionSlots>, link: Link, arrival: Arrival) {
    let Some(slot) = handshakes.acquire(host_of(link.remote())) else {
        Counters::add(&core.observers.counters.handshakes_refused, 1);
        return;
    };
    let task = handshake(Arc::clone(core), link, arrival, slot);
    core.tasks.spawn(task);
}

async fn handshake(core: Arc<Core>, mut link: Link, arrival: Arrival, slot: ConnectionSlot) {
    let remote = link.remote().to_owned();
    let peer_names = link.peer_names().cloned();
    let bulk = link.take_bulk_stream();
    let (mut reader, mut writer) = link.split();
    let mut decoder = FrameDecoder::new(MAX_HANDSHAKE_FRAME_BYTES);
    let limit = core.settings.association.handshake_timeout;
    let names = peer_names.as_ref();
    let reading =
        read_and_verify_hello(&core, arrival, names, &mut reader, &mut writer, &mut decoder);
    let result = tokio::select! { biased;
        result = tokio::time::timeout(limit, reading) => {
            result.unwrap_or(Err(HelloError::Timeout(limit)))
        }
        () = slot.evicted() => Err(HelloError::Evicted),
    };
    match result {
        Ok((hello, Ok(_))) if outdated::is_outdated(&core, &hello.from, hello.registry) => {
            refuse_outdated(&core, &mut writer, &hello, &remote).await;
        }
        Ok((hello, Ok(secret_check))) => {
            slot.mark_busy();
            let linked_uid = core.linked_uid(hello.from.address());
            if let Some(conflict) = core.check_identity(&hello.from, peer_names.is_some()).await {
                // While this process is paused, connections from a process that has since exited
                // can wait in the accept queue. Do not report such connections.
                if !matches!(conflict, IdentityConflict::UidTaken) && has_hung_up(&mut reader) {
                    return;
                }
                return refuse_identity(&core, &mut writer, &hello, &remote, conflict).await;
            }
            if secret_check == SecretProof::Mismatch {
                warn_secret_mismatch(&core, &hello, &remote);
            }
            let handshake = Some(slot);
            let remote_host = Some(host_of(&remote).to_owned());
            let new_link = NewLink {
                reader,
                writer,
                bulk,
                decoder,
                handshake,
                peer_names,
                secret_proof: secret_check,
                remote_host,
                is_local: arrival.is_local,
                proved_socket: None,
            };
            hand_over(core, AcceptedLink { hello, existing_uid: linked_uid, link: new_link }).await;
        }
        Ok((hello, Err(refusal))) => {
            record_self_dial(&core, &hello);
            if refusal == Refusal::OwnAddress && hello.to == *core.address() {
                report_address_conflict(
                    &core,
                    &hello,
                    &remote,
                    &IdentityConflict::OtherNodeAnswers,
                );
                return send_refusal(&core, &mut writer, refusal).await;
            }
            let mut error = refusal.error(refusal.to_string());
            if error.code() == Code::AuthFailed && arrival.needs_user_secret(&core) {
                error = with_hint(error, core.secrets.hint());
            }
            refuse(&core, &mut writer, &hello, &remote, refusal, error).await;
        }
        Err(HelloError::Silent) => {
            tracing::trace!(remote, "connection closed before the handshake started")
        }
        // `ConnectionSlots` has already logged the eviction.
        Err(HelloError::Evicted) => Counters::add(&core.observers.counters.handshakes_refused, 1),
        Err(error) => {
            // Any plaintext answer shows the dialler that a node runs here. A proxy without a node
            // behind it closes the connection instead.
            let is_answered = error.is_tls() || matches!(error, HelloError::Version(..));
            report_anonymous_failure(&core, &remote, error);
            if is_answered {
                let refusal = Refusal::Version { min: VERSION, max: VERSION };
                send_refusal(&core, &mut writer, refusal).await;
            }
        }
    }
}

/// Reads and validates a dialler's `Hello`. Returns the `Hello` with the result of the shared
/// secret exchange, or with the reason for a refusal.
async fn read_and_verify_hello(
    core: &Core,
    arrival: Arrival,
    names: Option<&PeerNames>,
    reader: &mut LinkReader,
    writer: &mut LinkWriter,
    decoder: &mut FrameDecoder,
) -> Result<(Hello, Result<SecretProof, Refusal>), HelloError> {
    let (versions, hello) = read_hello(reader, decoder).await?;
    let checked = match check_hello(core, &hello, names) {
        Ok(()) => {
            let exchanged =
                proof::exchange(core, arrival, versions, &hello, reader, writer, decoder).await;
            // A dialler that only checks this node's identity disconnects after the challenge,
            // which is not an error.
            exchanged
                .map_err(|error| if error.is_disconnect() { HelloError::Silent } else { error })?
        }
        Err(refusal) => Err(refusal),
    };
    Ok((hello, checked))
}

/// Returns whether a dialler that is about to be refused has already closed the connection.
fn has_hung_up(reader: &mut LinkReader) -> bool {
    let mut byte = [0];
    let mut read = ReadBuf::new(&mut byte);
    let mut context = Context::from_waker(Waker::noop());
    Pin::new(reader).poll_read(&mut context, &mut read).is_ready() && read.filled().is_empty()
}

/// Validates the identity that a dialler claims in its `Hello`.
fn check_hello(core: &Core, hello: &Hello, names: Option<&PeerNames>) -> Result<(), Refusal> {
    core.identity().check(hello)?;
    let claimed = hello.from.address();
    check_names(names, claimed)?;
    let presented = names.cloned().unwrap_or_default();
    let is_wanted = |peer: &Peer| peer.view().is_discovery_target();
    let is_node_address =
        || core.gossip.has_member_at(claimed) || core.peers.view(claimed, is_wanted) == Some(true);
    let conflict = if presented.is_client_only() && is_node_address() {
        // Without this check, the client would be taken for the next incarnation whenever the real
        // node is slow to answer.
        ", but is a client-only certificate, and a member or seed has that address"
    } else if belongs_to_other_client(core, claimed, &presented) {
        ", but a client with different names has already used that address"
    } else {
        return Ok(());
    };
    Err(Refusal::Certificate {
        claimed: claimed.clone(),
        names: truncated_names(&presented) + conflict,
    })
}

/// Returns whether a client with a different certificate has already used a client address.
///
/// No certificate names a client address, and such an address cannot be dialled for verification,
/// so the address stays with the first client that used it.
fn belongs_to_other_client(core: &Core, address: &Address, presented: &PeerNames) -> bool {
    let Some(peer) = core.peers.get(address) else { return false };
    let view = peer.view();
    matches!(&view.identity.peer_names, Some(first) if address.is_nowhere() && !presented.supersedes(first))
}

async fn hand_over(core: Arc<Core>, accepted: AcceptedLink) {
    let peer = match peer_for(&core, &accepted) {
        Ok(peer) => peer,
        Err((refusal, message)) => {
            let AcceptedLink { hello, link: mut new_link, .. } = accepted;
            let host = new_link.remote_host.as_deref().unwrap_or_default();
            let error = LinkError::new(refusal.error_kind(), message);
            report(&core, &refusal, handshake_failure(&core, &hello, host, error));
            return send_refusal(&core, &mut new_link.writer, refusal).await;
        }
    };
    let Some(inputs) = &peer.inputs else { return };
    if inputs.send(Input::Accepted(Box::new(accepted), Arc::clone(&peer))).await.is_err() {
        tracing::debug!(
            peer = %peer.address,
            "dropped an accepted link because its association has ended"
        );
    }
}

/// Returns the peer for an accepted link, or the refusal and its message if the node cannot take
/// another peer.
fn peer_for(core: &Arc<Core>, accepted: &AcceptedLink) -> Result<Arc<Peer>, (Refusal, String)> {
    let AcceptedLink { hello, link: new_link, .. } = accepted;
    let is_client = hello.from.address().is_nowhere()
        || new_link.peer_names.as_ref().is_some_and(PeerNames::is_client_only);
    let uses_descriptor = !matches!(hello.to.scheme(), "quic" | "mem");
    if is_client && uses_descriptor && must_refuse_client(core.peers.len(), new_link.is_local) {
        return Err((Refusal::TooManyPeers, FD_SHORTAGE_MESSAGE.to_owned()));
    }
    core.peer_as(hello.from.address(), is_client).map_err(|error| match error {
        ResolveError::Stopped => (Refusal::Stopping, error.to_string()),
        _ => (Refusal::TooManyPeers, error.to_string()),
    })
}

/// Records that this node has dialled itself under another name. The UID distinguishes this case
/// from another node with the same address.
fn record_self_dial(core: &Core, hello: &Hello) {
    if hello.from == core.local() {
        core.peers.view(&hello.to, |peer| peer.view().identity.is_this_node = true);
    }
}

/// The backoff after the first accept error. The backoff doubles with each further error.
const MIN_BACKOFF: Duration = Duration::from_millis(5);
/// The maximum backoff after an accept error.
const MAX_BACKOFF: Duration = Duration::from_secs(1);
/// The time without accept errors after which the problem is cleared. A single success is not
/// enough: during a shortage of file descriptors, accepting succeeds whenever a descriptor is
/// closed.
const RECOVERY_PERIOD: Duration = Duration::from_secs(5);
/// The error message for a client that is refused for lack of file descriptors, although the peer
/// table has capacity.
const FD_SHORTAGE_MESSAGE: &str =
    "this node reserves its remaining file descriptors for other nodes (`ulimit -n`)";

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;
    use crate::Node;
    use crate::address::Endpoint;
    use crate::transport::InProcessNetwork;

    #[derive(Debug)]
    struct FailingListener(Endpoint, Arc<AtomicBool>);

    #[async_trait::async_trait]
    impl Listener for FailingListener {
        fn endpoint(&self) -> &Endpoint {
            &self.0
        }

        async fn accept(&mut self) -> Result<Link, TransportError> {
            if !self.1.load(Ordering::Relaxed) {
                std::future::pending::<()>().await;
            }
            let source = std::io::Error::other("too many open files");
            Err(TransportError::Unreachable { endpoint: self.0.clone(), source })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn accept_failure_is_reported_until_listener_recovers() {
        let node = Node::builder("Test").listen("mem://ada:1").seeds(["mem://ada:1"]);
        let node = node.transport(InProcessNetwork::new()).start().await.unwrap();
        node.cluster().when_up().await.unwrap();
        let core = node.core();
        let fails = Arc::new(AtomicBool::new(true));
        let listener =
            Box::new(FailingListener("mem://ada:2".parse().unwrap(), Arc::clone(&fails)));
        tokio::spawn(run(Arc::clone(core), handshake_slots(core), listener));
        for is_failing in [true, false] {
            fails.store(is_failing, Ordering::Relaxed);
            tokio::time::sleep(2 * RECOVERY_PERIOD).await;
            let problems = node.cluster().explain().await.unwrap().problems();
            let is_reported =
                matches!(&problems[..], [problem] if problem.contains("too many open files"));
            assert!(if is_failing { is_reported } else { problems.is_empty() }, "{problems:?}");
        }
    }
}
