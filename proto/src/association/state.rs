//! The data of each state of the machine; the chart is in the module above.

use std::time::Instant;

use crate::address::Uid;
use crate::association::LinkId;
use crate::association::control::Terms;
use crate::association::liveness::Liveness;

/// What the machine knows in each state.
#[derive(Debug, Clone)]
pub(super) enum State {
    Idle,
    /// Dialing or Handshaking: up to one link of each direction competes.
    Pending(Pending),
    Up(Up),
    Draining(Draining),
    Backoff {
        until: Instant,
    },
}

/// The links that compete while none is active.
#[derive(Debug, Clone, Default)]
pub(super) struct Pending {
    pub(super) outgoing: Option<OutgoingLink>,
    pub(super) incoming: Option<IncomingLink>,
}

/// The link that this side dials.
#[derive(Debug, Clone)]
pub(super) struct OutgoingLink {
    pub(super) id: LinkId,
    pub(super) phase: DialPhase,
    /// The incarnation that was known when the Hello was sent.
    pub(super) known_before: Option<Uid>,
    pub(super) until: Instant,
}

/// How far the handshake of an outgoing link has come.
#[derive(Debug, Clone)]
pub(super) enum DialPhase {
    /// The transport is still connecting.
    Dialing,
    /// The Hello was sent.
    Greeted,
    /// The peer's Welcome has come.
    Welcomed(Terms),
}

/// A link that the peer dialled and that is not chosen (yet).
#[derive(Debug, Clone)]
pub(super) struct IncomingLink {
    pub(super) id: LinkId,
    /// The incarnation that dialled; unless it is the known one, nothing proves yet that it lives.
    pub(super) uid: Uid,
    pub(super) terms: Terms,
    pub(super) until: Instant,
}

/// The last phase: flush, say goodbye, hear the peer's goodbye.
#[derive(Debug, Clone)]
pub(super) struct Draining {
    pub(super) link: LinkId,
    pub(super) until: Instant,
    pub(super) has_said_goodbye: bool,
    pub(super) has_heard_goodbye: bool,
}

/// The active link, and a later one of the peer that may take its place.
#[derive(Debug, Clone)]
pub(super) struct Up {
    pub(super) link: LinkId,
    pub(super) since: Instant,
    /// Since when the peer was away before, until it has agreed to this link. One that has fenced
    /// this node dials it to see who is there, and hangs up: that is no return.
    pub(super) away_before: Option<Instant>,
    pub(super) liveness: Liveness,
    pub(super) incoming: Option<IncomingLink>,
}

/// The incarnation at the other end, and the number of the latest activation with it.
#[derive(Debug, Clone, Copy)]
pub(super) struct KnownPeer {
    pub(super) uid: Uid,
    pub(super) generation: u64,
}
