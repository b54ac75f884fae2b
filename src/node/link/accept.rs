//! The accept loop, and the start of the handshake on inbound links.
//!
//! The loop survives every accept error and waits 5 ms to 1 s before it tries again. A link has to
//! send its Hello within the handshake timeout and 16 KiB, or it is closed. The number of links
//! that are not activated yet is bounded (`max_handshakes`); those that say nothing give way to
//! others.

use std::fmt::Display;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, ReadBuf};

use crate::address::{Address, UniqueAddress};
use crate::association::control::{ASKING, ControlPdu, Hello, Refusal, VERSION, decode_pdu};
use crate::event::{CALLED_FROM, NodeEvent};
use crate::frame::{self, ClusterFrame, FrameFault};
use crate::node::core::Core;
use crate::node::error::ResolveError;
use crate::node::link::dial::places;
use crate::node::link::doubt::Doubt;
use crate::node::link::{HANDSHAKE_LIMIT, proof};
use crate::node::observers::log_own_fault;
use crate::node::observers::{Counters, LogLimit, NOBODY_ANSWERS, OF_CLIENT, OF_POSER};
use crate::node::peer::Peer;
use crate::node::peer::input::{
    AcceptedLink, Input, LinkReader, LinkWriter, NewLink, Shown, check_names, listed,
};
use crate::node::seats::{Seat, Seats, within_open_files};
use crate::transport::{
    Link, Listener, PeerNames, SPEAKS_TLS, TransportError, UNRESOLVED, with_causes,
};
use crate::wire::{FrameDecoder, FrameError, HelloPrefix, other_protocol};

/// Returns the seats for handshakes, which all listeners of a node share.
pub(crate) fn handshakes(core: &Core) -> Arc<Seats> {
    let (inbound, observe) = (&core.settings.inbound, &core.settings.observe);
    let limit = within_open_files((inbound.max_handshakes, "inbound.max_handshakes"));
    Seats::new("handshakes", limit.0, limit.1, observe.log_lines_per_second)
}

/// Accepts links until the node closes.
pub(crate) async fn run(core: Arc<Core>, handshakes: Arc<Seats>, mut listener: Box<dyn Listener>) {
    let closing = core.tasks.closing.clone();
    let mut pause = SHORTEST_PAUSE;
    let log = LogLimit::each_minute(core.settings.observe.log_lines_per_second);
    loop {
        // Biased: a closing node accepts no more links.
        let accepted = tokio::select! { biased;
            () = closing.cancelled() => return,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok(link) => {
                pause = SHORTEST_PAUSE;
                admit(&core, &handshakes, link);
                // Who has given way has to close its link before ever more are accepted.
                tokio::task::yield_now().await;
            }
            Err(TransportError::Closed) => return,
            Err(error) => {
                if let Some(held_back) = log.admit() {
                    let (at, why) = (listener.endpoint(), with_causes(&error));
                    tracing::error!(%at, why, held_back, "accepting failed; trying again");
                }
                tokio::time::sleep(pause).await;
                pause = (pause * 2).min(LONGEST_PAUSE);
            }
        }
    }
}

/// Starts the handshake of a link, unless too many are in progress.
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
                // The dials of a process outlast it while this one stands still.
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
                note_copied_address(&core, &hello, &remote, ANOTHER_ANSWERS);
                return tell_refusal(&core, &mut writer, refusal).await;
            }
            refuse(&core, &mut writer, Some((&hello, &remote)), refusal).await;
        }
        Err(HelloError::Version) => {
            let refusal = Refusal::Version { min: VERSION, max: VERSION };
            refuse(&core, &mut writer, None, refusal).await;
        }
        Err(HelloError::Silent) => tracing::trace!(remote, "a link ended without a word"),
        // The seats have said so.
        Err(HelloError::GaveWay) => Counters::add(&core.observers.counters.handshakes_refused, 1),
        Err(error) => {
            note_unheard(&core, &remote, &error);
            if matches!(error.other_protocol(), Some(it) if it.contains(SPEAKS_TLS)) {
                // Any plain text tells it that a node runs here. A proxy without one hangs up.
                let refusal = Refusal::Version { min: VERSION, max: VERSION };
                tell_refusal(&core, &mut writer, refusal).await;
            }
        }
    }
}

/// Reads and checks the Hello of a dialler. Returns it with what it has shown of the secret.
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
            // Who only looks who is here goes once it was told.
            exchanged.map_err(|error| if error.is_end() { HelloError::Silent } else { error })?
        }
        Err(refusal) => Err(refusal),
    };
    Ok((hello, checked))
}

/// Returns whether a dialler that is to be refused waits for no answer any more.
fn has_hung_up(reader: &mut LinkReader) -> bool {
    let mut byte = [0];
    let (mut read, mut context) = (ReadBuf::new(&mut byte), Context::from_waker(Waker::noop()));
    Pin::new(reader).poll_read(&mut context, &mut read).is_ready() && read.filled().is_empty()
}

/// Counts and reports a link that has brought no Hello.
fn note_unheard(core: &Core, remote: &str, error: &HelloError) {
    Counters::add(&core.observers.counters.handshakes_refused, 1);
    if let Some(protocol) = error.other_protocol() {
        alarm(core, remote, &protocol);
    } else if error.is_about_the_peer() {
        alarm(core, remote, error);
    } else if let Some(held_back) = admit_line(core, remote, error) {
        let why = error.to_string();
        tracing::warn!(remote, why, held_back, "a link ended before the other side said who it is");
    }
}

/// Lets a line about a link that broke through, once a minute for each host and reason. It is an
/// event too, since it is counted.
fn admit_line(core: &Core, remote: &str, error: &HelloError) -> Option<Option<u64>> {
    let why = format!("{}: {error}", host_of(remote));
    let event = NodeEvent::HandshakeRefused { peer: None, uid: None, why };
    if core.observers.repeats(&event, false) {
        return None;
    }
    core.observers.publish_event(event);
    core.log.admit()
}

/// Warns of a peer that is let in only because the secret is optional, once a minute for each host.
fn note_other_secret(core: &Core, hello: &Hello, remote: &str) {
    let (from, said) = (host_of(remote), "the peer has another shared secret");
    let why = format!("{from}: {said}");
    let event = NodeEvent::HandshakeRefused { peer: None, uid: None, why };
    let line = (!core.observers.repeats(&event, false)).then(|| core.log.admit());
    if let Some(held_back) = line.flatten() {
        tracing::warn!(peer = %hello.from, from, held_back, "{said}");
    }
}

/// Refuses a dialler that is not who it says. One with the address of another is named by its host.
async fn refuse_doubted(core: &Core, writer: &mut LinkWriter, from: (&Hello, &str), doubt: Doubt) {
    let heard = match doubt {
        Doubt::AnotherAnswers => ANOTHER_ANSWERS,
        Doubt::NobodyAnswers => NOBODY_ANSWERS,
        Doubt::Uid | Doubt::Taken => {
            return refuse(core, writer, Some(from), doubt.refusal()).await;
        }
    };
    note_copied_address(core, from.0, from.1, heard);
    tell_refusal(core, writer, doubt.refusal()).await;
}

/// Reports a node that is not at its address, unless it is this one, which looks there.
fn note_copied_address(core: &Core, hello: &Hello, remote: &str, heard: &str) {
    if hello.from != core.local() {
        Counters::add(&core.observers.counters.handshakes_refused, 1);
        let at = hello.from.address().endpoint();
        alarm(core, remote, &format_args!("it advertises {at}, {heard}"));
    }
}

/// Reports a dialler of which only the place is known.
fn alarm(core: &Core, remote: &str, why: &dyn Display) {
    let why = format!("{}: {why}", host_of(remote));
    core.observers.alarm(NodeEvent::HandshakeRefused { peer: None, uid: None, why });
}

/// Leaves the port out, or the number of a process at a Unix socket, so that a dialler who tries
/// again and again is logged once a minute.
fn host_of(remote: &str) -> &str {
    if remote.starts_with("process ") {
        return "a process";
    }
    remote.rsplit_once(':').map_or(remote, |(host, _)| host)
}

/// Returns whether a node that has dialled from a host is known not to be where it says. Its name
/// is looked up only if this node has to do with that address anyway: anybody can make one up.
async fn is_posing(core: &Core, node: &UniqueAddress, host: &str) -> bool {
    let at = node.address();
    if core.live_incarnation(at).is_some_and(|live| live != *node) {
        return true;
    }
    // That name leads nowhere, as this node has found out by itself.
    let is_gone =
        |peer: &Peer| peer.view().last_why.as_ref().is_some_and(|it| it.contains(UNRESOLVED));
    let places = match core.transports.get(at.scheme()) {
        Some(transport) if core.peers.get(at).is_some() => places(&**transport, at).await,
        _ => Vec::new(),
    };
    let is_nowhere = || core.peers.view(at, is_gone) == Some(true);
    is_elsewhere(at, host)
        || places.iter().all(|it| is_elsewhere(it, host)) && (!places.is_empty() || is_nowhere())
}

/// Returns whether an address is known to be on another machine than this host.
fn is_elsewhere(address: &Address, host: &str) -> bool {
    let ip =
        |host: &str| Some(host.trim_matches(['[', ']']).parse::<IpAddr>().ok()?.to_canonical());
    let both = ip(address.host()).zip(ip(host));
    both.is_some_and(|(one, other)| one != other && !(one.is_loopback() && other.is_loopback()))
}

/// Checks what a dialler claims.
fn check(core: &Core, hello: &Hello, names: Option<&PeerNames>) -> Result<(), Refusal> {
    core.identity().check(hello)?;
    let claimed = hello.from.address();
    check_names(names, claimed)?;
    let shown = names.cloned().unwrap_or_default();
    let but = if shown.are_of_client() && core.gossip.has_member_at(claimed) {
        // Else it would be taken for the next incarnation whenever that member is slow to answer.
        ", but is for clients alone, and a member has that address"
    } else if is_of_other_client(core, claimed, &shown) {
        ", but a client with other names has had that address"
    } else {
        return Ok(());
    };
    Err(Refusal::Certificate { claimed: claimed.clone(), names: listed(&shown) + but })
}

/// Returns whether a client with another certificate has had an address. No certificate names such
/// a one, nor can anybody be asked there, so it stays with who came first.
fn is_of_other_client(core: &Core, address: &Address, shown: &PeerNames) -> bool {
    let Some(peer) = core.peers.get(address) else { return false };
    let view = peer.view();
    matches!(&view.peer_names, Some(first) if address.is_nowhere() && !shown.succeed(first))
}

/// Reads the Hello, and nothing else.
async fn hello(
    reader: &mut LinkReader,
    decoder: &mut FrameDecoder,
) -> Result<(HelloPrefix, Hello), HelloError> {
    let hello = read_frame(reader, decoder, |frame| match frame {
        ClusterFrame::Hello(versions, body) => {
            if !(versions.min_version..=versions.max_version).contains(&VERSION) {
                return Err(HelloError::Version);
            }
            Ok((versions, decode_pdu(body).map_err(FrameFault::from)?))
        }
        _ => Err(FrameFault::OutOfTurn.into()),
    });
    let hello = hello.await;
    // Whoever only looks whether the port is open, as load balancers do, ends the link so.
    let was_silent = decoder.buffered() == 0;
    hello.map_err(|error| if was_silent && error.is_end() { HelloError::Silent } else { error })
}

/// Reads the next frame, and returns what `take` makes of it.
pub(super) async fn read_frame<T>(
    reader: &mut LinkReader,
    decoder: &mut FrameDecoder,
    take: impl Fn(ClusterFrame<'_>) -> Result<T, HelloError>,
) -> Result<T, HelloError> {
    loop {
        if let Some(raw) = decoder.next_frame().map_err(FrameFault::from)? {
            return take(ClusterFrame::parse(raw)?);
        }
        match reader.read(decoder.space()).await? {
            0 => return Err(HelloError::Ended),
            bytes => decoder.filled(bytes),
        }
    }
}

async fn hand_over(core: Arc<Core>, accepted: AcceptedLink) {
    let peer = match core.peer(accepted.hello.from.address()) {
        Ok(peer) => peer,
        Err(error) => {
            let refusal = match error {
                ResolveError::Stopped => Refusal::Stopping,
                _ => Refusal::TooManyPeers,
            };
            let AcceptedLink { hello, mut new, .. } = accepted;
            let why = with_caller(&core, &hello, new.caller.as_deref().unwrap_or_default(), &error);
            report(&core, Some(&hello), &refusal, why);
            return tell_refusal(&core, &mut new.writer, refusal).await;
        }
    };
    let Some(inputs) = &peer.inputs else { return };
    if inputs.send(Input::Accepted(accepted)).await.is_err() {
        tracing::debug!(peer = %peer.address, "a link for an association that has ended");
    }
}

/// Notes that this node has dialled itself under another name. The uid tells that from another node
/// with the same address.
fn note_own_dial(core: &Core, hello: &Hello) {
    if hello.from == core.local() {
        core.peers.view(&hello.to, |peer| peer.view().is_this_node = true);
    }
}

/// Refuses a handshake: tells the dialler why, and reports it as an event here.
async fn refuse(
    core: &Core,
    writer: &mut LinkWriter,
    from: Option<(&Hello, &str)>,
    refusal: Refusal,
) {
    let (hello, remote) = from.unzip();
    let is_asking = hello.is_some_and(|hello| match &refusal {
        Refusal::System { .. } => hello.from.address().system() == ASKING,
        // A client that has found this node by another name.
        Refusal::WrongTarget { .. } => hello.from.address().is_nowhere(),
        _ => false,
    });
    if is_asking {
        // It has what it wanted.
        return tell_refusal(core, writer, refusal).await;
    }
    let poser = match from.filter(|_| refusal.is_about_proof()) {
        Some((hello, remote)) if is_posing(core, &hello.from, host_of(remote)).await => from,
        _ => None,
    };
    if let Some((hello, remote)) = poser {
        // It has proved nothing, so that says nothing of the node whose address it names.
        let why = match refusal {
            Refusal::Certificate { .. } => refusal.to_string(),
            _ => format!("{refusal}; it calls itself {}", hello.from.address()),
        };
        report(core, Some(hello), &refusal, format!("{}: {why}{OF_POSER}", host_of(remote)));
        return tell_refusal(core, writer, refusal).await;
    }
    let why = match from {
        Some((hello, remote)) => with_caller(core, hello, host_of(remote), &refusal),
        None => refusal.to_string(),
    };
    // Where its address has a name, nobody knows whether that leads there.
    let dialler = tracing::warn_span!("dialled", from = remote.map(host_of));
    dialler.in_scope(|| report(core, hello, &refusal, why));
    tell_refusal(core, writer, refusal).await;
}

/// Adds to a reason from which host the dialler has called, unless its address is known here.
fn with_caller(core: &Core, hello: &Hello, host: &str, why: &dyn Display) -> String {
    match hello.from.address() {
        // The address of a client is another one each time.
        client if client.is_nowhere() => format!("{host}: {why}{OF_CLIENT}"),
        // So may that of a stranger be.
        node if core.peers.get(node).is_none() => format!("{why}{CALLED_FROM}{host}"),
        _ => why.to_string(),
    }
}

fn report(core: &Core, hello: Option<&Hello>, refusal: &Refusal, why: String) {
    Counters::add(&core.observers.counters.handshakes_refused, 1);
    let event = NodeEvent::HandshakeRefused {
        peer: hello.map(|hello| hello.from.address().clone()),
        uid: hello.map(|hello| hello.from.uid()),
        why,
    };
    core.observers.report(event, refusal.is_about_proof() || *refusal == Refusal::TooManyPeers);
}

pub(super) async fn tell_refusal(core: &Core, writer: &mut LinkWriter, refusal: Refusal) {
    let mut out = Vec::new();
    if let Err(fault) = frame::encode_control(&ControlPdu::Refuse(refusal), &mut out) {
        log_own_fault(&fault);
    }
    let told = async {
        writer.write_all(&out).await?;
        writer.shutdown().await
    };
    let limit = core.settings.association.handshake_timeout;
    if !matches!(tokio::time::timeout(limit, told).await, Ok(Ok(()))) {
        tracing::trace!("the refused peer did not listen");
    }
}

/// The reason why no valid Hello was read.
#[derive(Debug, thiserror::Error)]
pub(super) enum HelloError {
    #[error("no common version")]
    Version,
    /// The link ended before its first byte.
    #[error("nothing was said")]
    Silent,
    #[error("it was silent while others wanted to connect")]
    GaveWay,
    #[error(
        "it has not said who it is within {0:?}; if it is a node, large packets may be lost on the way (MTU)"
    )]
    Late(Duration),
    #[error("the link ended")]
    Ended,
    #[error(transparent)]
    Fault(#[from] FrameFault),
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

impl HelloError {
    /// Says what the peer speaks, if that is another protocol. Without the length that was read,
    /// which would make a new cause of all that a scanner tries.
    fn other_protocol(&self) -> Option<&'static str> {
        let Self::Fault(FrameFault::Frame(FrameError::TooLarge { length, .. })) = self else {
            return None;
        };
        Some(other_protocol(*length).unwrap_or(UNKNOWN_PROTOCOL))
    }

    /// Returns whether the peer is one that cannot be let in as it is, rather than a link that
    /// broke.
    fn is_about_the_peer(&self) -> bool {
        match self {
            Self::Version | Self::Fault(_) => true,
            Self::Io(error) => error.kind() == ErrorKind::PermissionDenied,
            Self::Ended | Self::Silent | Self::GaveWay | Self::Late(_) => false,
        }
    }

    /// Returns whether the other side has ended the link.
    fn is_end(&self) -> bool {
        let is_reset = |error: &std::io::Error| error.kind() == ErrorKind::ConnectionReset;
        matches!(self, Self::Ended) || matches!(self, Self::Io(error) if is_reset(error))
    }
}

const ANOTHER_ANSWERS: &str = "where another node answers";
/// What is said of a dialler whose first frame is larger than any Hello.
const UNKNOWN_PROTOCOL: &str = "the peer speaks another protocol than that of nodes";
/// The wait after the first accept error; it doubles with each further one.
const SHORTEST_PAUSE: Duration = Duration::from_millis(5);
/// The longest wait after an accept error.
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::host_of;

    #[test]
    fn the_processes_at_a_unix_socket_are_one_caller_as_the_ports_of_a_host_are() {
        assert_eq!(host_of("process 359"), host_of("process 366"));
        assert_eq!(["10.0.0.1:7", "[::1]:7"].map(host_of), ["10.0.0.1", "[::1]"]);
    }
}
