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

use super::hello::{HelloError, hello};
use super::refuse::{
    failure_of, host_of, note_copied_address, note_other_secret, note_unheard, refuse,
    refuse_doubted, report, tell_refusal,
};
use crate::address::Address;
use crate::association::control::{Hello, Refusal, VERSION};
use crate::backoff::Backoff;
use crate::diagnostic::{Code, Diagnostic};
use crate::node::admission::{Seat, Seats};
use crate::node::clock::{now, sleep_until};
use crate::node::core::Core;
use crate::node::error::ResolveError;
use crate::node::fd_limit::{are_kept_from_client, within_open_files};
use crate::node::link::identity_check::Doubt;
use crate::node::link::{HANDSHAKE_LIMIT, proof};
use crate::node::observers::Counters;
use crate::node::peer::Peer;
use crate::node::peer::input::{
    AcceptedLink, Input, LinkReader, LinkWriter, NewLink, Shown, check_names, listed,
};
use crate::transport::{Link, LinkError, Listener, PeerNames, TransportError, with_causes};
use crate::wire::FrameDecoder;

/// Creates the pool of handshake slots that all listeners of a node share.
pub(crate) fn handshakes(core: &Core) -> Arc<Seats> {
    let (inbound, observe) = (&core.settings.inbound, &core.settings.observe);
    let limit = within_open_files((inbound.max_handshakes, "inbound.max_handshakes"));
    Seats::new("handshakes", limit.0, limit.1, observe.log_lines_per_second)
}

/// Accepts links until the node starts closing.
pub(crate) async fn run(core: Arc<Core>, handshakes: Arc<Seats>, mut listener: Box<dyn Listener>) {
    let closing = core.tasks.closing.clone();
    let mut backoff = Backoff::new(SHORTEST_PAUSE, LONGEST_PAUSE);
    // The time of the last accept error, for as long as the problem is active.
    let mut failed_at = None;
    loop {
        // Biased: a closing node accepts no more links.
        let accepted = tokio::select! { biased;
            () = closing.cancelled() => return,
            () = sleep_until(failed_at.map(|at| at + FAILS_FOR)) => {
                failed_at = None;
                core.diagnostics().clear(Code::NodeAcceptFailed, core.address());
                continue;
            }
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok(link) => {
                backoff.reset();
                admit(&core, &handshakes, link);
                // Let an evicted handshake close its link before more links are accepted.
                tokio::task::yield_now().await;
            }
            Err(TransportError::Closed) => return,
            Err(error) => {
                let message = format!("accepts no links: {}", with_causes(&error));
                let problem = Diagnostic::new(Code::NodeAcceptFailed, core.address(), message);
                core.diagnostics().raise(problem.with_detail(listener.endpoint()));
                failed_at = Some(now());
                tokio::time::sleep(backoff.next_delay()).await;
            }
        }
    }
}

/// Starts the handshake of a link, unless too many handshakes are in progress.
fn admit(core: &Arc<Core>, handshakes: &Arc<Seats>, link: Link) {
    let Some(seat) = handshakes.take(host_of(link.remote())) else {
        Counters::add(&core.observers.counters.handshakes_refused, 1);
        return;
    };
    let task = handshake(Arc::clone(core), link, seat);
    core.tasks.spawn(task);
}

async fn handshake(core: Arc<Core>, mut link: Link, seat: Seat) {
    let (remote, peer_names) = (link.remote().to_owned(), link.peer_names().cloned());
    let is_local = link.is_local();
    let bulk = link.take_bulk_stream();
    let (mut reader, mut writer) = link.split();
    let mut decoder = FrameDecoder::new(HANDSHAKE_LIMIT);
    let limit = core.settings.association.handshake_timeout;
    let greeted = greet(&core, peer_names.as_ref(), &mut reader, &mut writer, &mut decoder);
    let heard = tokio::select! { biased;
        heard = tokio::time::timeout(limit, greeted) => {
            heard.unwrap_or(Err(HelloError::Late(limit)))
        }
        () = seat.lost() => Err(HelloError::GaveWay),
    };
    match heard {
        Ok((hello, Ok(shown))) => {
            seat.keep();
            let beside = core.linked_at(hello.from.address());
            if let Some(doubt) = core.doubt(&hello.from, peer_names.is_some()).await {
                // While this process is paused, connections from a process that has since exited
                // can wait in the accept queue. Do not report such connections.
                if !matches!(doubt, Doubt::Uid) && has_hung_up(&mut reader) {
                    return;
                }
                return refuse_doubted(&core, &mut writer, (&hello, &remote), doubt).await;
            }
            if shown == Shown::Other {
                note_other_secret(&core, &hello, &remote);
            }
            let (handshake, caller) = (Some(seat), Some(host_of(&remote).to_owned()));
            let new = NewLink {
                reader,
                writer,
                bulk,
                decoder,
                handshake,
                peer_names,
                shown,
                caller,
                is_local,
            };
            hand_over(core, AcceptedLink { hello, beside, new }).await;
        }
        Ok((hello, Err(refusal))) => {
            note_own_dial(&core, &hello);
            if refusal == Refusal::OwnAddress && hello.to == *core.address() {
                note_copied_address(&core, &hello, &remote, &Doubt::AnotherAnswers);
                return tell_refusal(&core, &mut writer, refusal).await;
            }
            refuse(&core, &mut writer, (&hello, &remote), refusal).await;
        }
        Err(HelloError::Silent) => tracing::trace!(remote, "a link ended without a word"),
        // `Seats` has already logged the eviction.
        Err(HelloError::GaveWay) => Counters::add(&core.observers.counters.handshakes_refused, 1),
        Err(error) => {
            // Any plaintext answer shows the dialler that a node runs here. A proxy without a node
            // behind it closes the connection instead.
            let is_answered = error.is_tls() || matches!(error, HelloError::Version(..));
            note_unheard(&core, &remote, error);
            if is_answered {
                let refusal = Refusal::Version { min: VERSION, max: VERSION };
                tell_refusal(&core, &mut writer, refusal).await;
            }
        }
    }
}

/// Reads and validates a dialler's `Hello`. Returns the `Hello` with the result of the shared
/// secret exchange, or with the reason for a refusal.
async fn greet(
    core: &Core,
    names: Option<&PeerNames>,
    reader: &mut LinkReader,
    writer: &mut LinkWriter,
    decoder: &mut FrameDecoder,
) -> Result<(Hello, Result<Shown, Refusal>), HelloError> {
    let (versions, hello) = hello(reader, decoder).await?;
    let checked = match check(core, &hello, names) {
        Ok(()) => {
            let exchanged =
                proof::exchange(core, (versions, &hello), reader, writer, decoder).await;
            // A dialler that only checks this node's identity disconnects after the challenge,
            // which is not an error.
            exchanged.map_err(|error| if error.is_end() { HelloError::Silent } else { error })?
        }
        Err(refusal) => Err(refusal),
    };
    Ok((hello, checked))
}

/// Returns whether a dialler that is about to be refused has already closed the connection.
fn has_hung_up(reader: &mut LinkReader) -> bool {
    let mut byte = [0];
    let (mut read, mut context) = (ReadBuf::new(&mut byte), Context::from_waker(Waker::noop()));
    Pin::new(reader).poll_read(&mut context, &mut read).is_ready() && read.filled().is_empty()
}

/// Validates the identity that a dialler claims in its `Hello`.
fn check(core: &Core, hello: &Hello, names: Option<&PeerNames>) -> Result<(), Refusal> {
    core.identity().check(hello)?;
    let claimed = hello.from.address();
    check_names(names, claimed)?;
    let shown = names.cloned().unwrap_or_default();
    let is_sought = |peer: &Peer| peer.view().is_sought();
    let is_of_node =
        || core.gossip.has_member_at(claimed) || core.peers.view(claimed, is_sought) == Some(true);
    let but = if shown.are_of_client() && is_of_node() {
        // Without this check, the client would be taken for the next incarnation whenever the real
        // node is slow to answer.
        ", but is for clients alone, and a member or seed has that address"
    } else if is_of_other_client(core, claimed, &shown) {
        ", but a client with other names has had that address"
    } else {
        return Ok(());
    };
    Err(Refusal::Certificate { claimed: claimed.clone(), names: listed(&shown) + but })
}

/// Returns whether a client with a different certificate has already used a client address.
///
/// No certificate names a client address, and such an address cannot be dialled for verification,
/// so the address stays with the first client that used it.
fn is_of_other_client(core: &Core, address: &Address, shown: &PeerNames) -> bool {
    let Some(peer) = core.peers.get(address) else { return false };
    let view = peer.view();
    matches!(&view.peer_names, Some(first) if address.is_nowhere() && !shown.succeed(first))
}

async fn hand_over(core: Arc<Core>, accepted: AcceptedLink) {
    let peer = match place_for(&core, &accepted) {
        Ok(peer) => peer,
        Err((refusal, why)) => {
            let AcceptedLink { hello, mut new, .. } = accepted;
            let host = new.caller.as_deref().unwrap_or_default();
            let error = LinkError::new(refusal.error_kind(), why);
            report(&core, &refusal, failure_of(&core, &hello, host, error));
            return tell_refusal(&core, &mut new.writer, refusal).await;
        }
    };
    let Some(inputs) = &peer.inputs else { return };
    if inputs.send(Input::Accepted(accepted, Arc::clone(&peer))).await.is_err() {
        tracing::debug!(peer = %peer.address, "a link for an association that has ended");
    }
}

/// Returns the peer for an accepted link, or the refusal and its message if the node cannot take
/// another peer.
fn place_for(core: &Arc<Core>, accepted: &AcceptedLink) -> Result<Arc<Peer>, (Refusal, String)> {
    let AcceptedLink { hello, new, .. } = accepted;
    let is_client = hello.from.address().is_nowhere()
        || new.peer_names.as_ref().is_some_and(PeerNames::are_of_client);
    let takes_file = !matches!(hello.to.scheme(), "quic" | "mem");
    if is_client && takes_file && are_kept_from_client(core.peers.len(), new.is_local) {
        return Err((Refusal::TooManyPeers, FEW_FILES.to_owned()));
    }
    core.peer_as(hello.from.address(), is_client).map_err(|error| match error {
        ResolveError::Stopped => (Refusal::Stopping, error.to_string()),
        _ => (Refusal::TooManyPeers, error.to_string()),
    })
}

/// Records that this node has dialled itself under another name. The UID distinguishes this case
/// from another node with the same address.
fn note_own_dial(core: &Core, hello: &Hello) {
    if hello.from == core.local() {
        core.peers.view(&hello.to, |peer| peer.view().is_this_node = true);
    }
}

/// The backoff after the first accept error. The backoff doubles with each further error.
const SHORTEST_PAUSE: Duration = Duration::from_millis(5);
/// The maximum backoff after an accept error.
const LONGEST_PAUSE: Duration = Duration::from_secs(1);
/// The time without accept errors after which the problem is cleared. A single success is not
/// enough: during a shortage of file descriptors, accepting succeeds whenever a descriptor is
/// closed.
const FAILS_FOR: Duration = Duration::from_secs(5);
/// The error message for a client that is refused for lack of file descriptors, although the peer
/// table has capacity.
const FEW_FILES: &str = "this node keeps the last files that it may open for nodes (`ulimit -n`)";

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;
    use crate::Node;
    use crate::address::Endpoint;
    use crate::transport::InProcessNetwork;

    #[derive(Debug)]
    struct Failing(Endpoint, Arc<AtomicBool>);

    #[async_trait::async_trait]
    impl Listener for Failing {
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
    async fn a_node_that_accepts_no_links_says_why_for_as_long_as_that_lasts() {
        let node = Node::builder("Test").listen("mem://ada:1").seeds(["mem://ada:1"]);
        let node = node.transport(InProcessNetwork::new()).start().await.unwrap();
        node.cluster().when_up().await.unwrap();
        let (core, fails) = (node.core(), Arc::new(AtomicBool::new(true)));
        let listener = Box::new(Failing("mem://ada:2".parse().unwrap(), Arc::clone(&fails)));
        tokio::spawn(run(Arc::clone(core), handshakes(core), listener));
        for is_failing in [true, false] {
            fails.store(is_failing, Ordering::Relaxed);
            tokio::time::sleep(2 * FAILS_FOR).await;
            let said = node.cluster().explain().await.unwrap().problems();
            let is_said = matches!(&said[..], [it] if it.contains("too many open files"));
            assert!(if is_failing { is_said } else { said.is_empty() }, "{said:?}");
        }
    }
}
