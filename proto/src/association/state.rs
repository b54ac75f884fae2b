//! Per-state data of the association state machine. The parent module has the state chart.

use std::time::Instant;

use crate::address::Uid;
use crate::association::LinkId;
use crate::association::control::Terms;
use crate::association::liveness::Liveness;

/// The internal state of the machine, with the data of each state.
#[derive(Debug, Clone)]
pub(super) enum State {
    Idle,
    /// `Dialing` or `Handshaking`, with at most one candidate link in each direction.
    Pending(Pending),
    Up(Up),
    Draining(Draining),
    Backoff {
        until: Instant,
    },
}

/// The candidate links while no link is active.
#[derive(Debug, Clone, Default)]
pub(super) struct Pending {
    pub(super) outgoing: Option<OutgoingLink>,
    pub(super) incoming: Option<IncomingLink>,
}

/// A link dialled by this node.
#[derive(Debug, Clone)]
pub(super) struct OutgoingLink {
    pub(super) id: LinkId,
    pub(super) phase: DialPhase,
    /// The peer's known incarnation at the time when the `Hello` was sent.
    pub(super) known_before: Option<Uid>,
    pub(super) until: Instant,
}

/// The handshake progress of an outgoing link.
#[derive(Debug, Clone)]
pub(super) enum DialPhase {
    /// The transport is still connecting.
    Dialing,
    /// The `Hello` has been sent.
    HelloSent,
    /// The peer's `Welcome` has arrived.
    WelcomeReceived(Terms),
}

/// A link dialled by the peer that has not been activated.
#[derive(Debug, Clone)]
pub(super) struct IncomingLink {
    pub(super) id: LinkId,
    /// The UID of the dialler. If the UID differs from the known incarnation, the dialler has not
    /// yet proved to be alive.
    pub(super) uid: Uid,
    pub(super) terms: Terms,
    pub(super) until: Instant,
}

/// Graceful shutdown in progress: the machine flushes the link, sends `Goodbye`, and waits for the
/// peer's `Goodbye`.
#[derive(Debug, Clone)]
pub(super) struct Draining {
    pub(super) link: LinkId,
    pub(super) until: Instant,
    pub(super) goodbye_sent: bool,
    pub(super) goodbye_received: bool,
}

/// The active link, and possibly a newer incoming link that may replace the active link.
#[derive(Debug, Clone)]
pub(super) struct Up {
    pub(super) link: LinkId,
    pub(super) since: Instant,
    /// The previous value of `disconnected_since`, kept until the peer has confirmed this link.
    ///
    /// A peer that has quarantined this node still dials to check for a new incarnation, and then
    /// disconnects. Such a link must not reset the `give_up_after` timer.
    pub(super) previously_disconnected_since: Option<Instant>,
    pub(super) liveness: Liveness,
    pub(super) incoming: Option<IncomingLink>,
}

/// The peer's known incarnation, and the generation of the latest activation with that incarnation.
#[derive(Debug, Clone, Copy)]
pub(super) struct KnownPeer {
    pub(super) uid: Uid,
    pub(super) generation: u64,
}
