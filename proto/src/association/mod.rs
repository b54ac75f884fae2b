//! The state machine of one association, the logical connection to one peer address: it decides
//! when to dial, and which link carries users' frames.
//!
//! Floor 2: no IO, clock or randomness of its own. `handle_*` takes what happened, `poll_action`
//! returns what to do until it returns None, `poll_timeout` says when to call `handle_timeout`. It
//! knows links by number and never sees a user's frame; `node/link/driver.rs` owns the links and
//! carries the actions out. A Ping is answered by the link that brought it, whatever its state;
//! only the Pong of a link that is not active comes here.
//!
//! ```text
//!            demand                  dialled              Welcome/Hello + choice
//!   Idle ───────────────▶ Dialing ───────────▶ Handshaking ───────────────────▶ Up
//!    ▲ ▲                     │ failed               │ lost, late, refused        │ │
//!    │ │ given up            ▼                      │                  link lost │ │ stop
//!    │ └──────────────── Backoff ◀──────────────────┴────────────────────────────┘ ▼
//!    │                      └── waited, urged ──▶ Dialing                      Draining
//!    └────────────────────── goodbye heard, or late ◀──────────────────────────────┘
//! ```
//! A Hello from the peer leads from Idle, Dialing or Backoff to Handshaking.
//!
//! **Which link.** Both sides may dial at once, and a link may be dead for one side only. So a link
//! carries users' frames only after its *activation*, and the node with the smaller address (the
//! chooser) decides: its own dial if that succeeds, else the peer's. The peer keeps its own dial
//! open until the choice arrives. No user's frame is ever written to a link that is not chosen,
//! hence a race loses or reorders nothing. Activations are numbered per pair of incarnations. A
//! Hello names the last number its sender has seen. If that is the present activation, the sender
//! has lost that link, and the new one replaces it. If it is an earlier one, the Hello was sent
//! before the choice arrived, and its link waits unused until it closes. The peer obeys whatever
//! the number: a chooser that has forgotten it begins at 1 again, and both then count their frames
//! anew.
//!
//! **Incarnations.** Another uid at the same address belongs to a later process only if that
//! process has answered something that was sent since the known one was met: by its Activate, by
//! the Pong of a Ping on its waiting link, or by its Welcome to a Hello sent since. A Hello or
//! Welcome alone may be what a dead process left in flight. The incarnation that is replaced is
//! quarantined: its links are closed, and it is refused from then on.
//!
//! **Accounting.** Each activation carries how many frames its sender has received from the peer's
//! incarnation. Older links are fenced by then, so the difference to what was written is exactly
//! what was lost.
//!
//! **Quarantine.** The present incarnation may be quarantined from outside: its link is closed,
//! what waits for it is given up, and it is refused when it dials. New messages still cause dials,
//! with back-off, since a later incarnation may have taken its place. If the quarantined one
//! answers, the association is Quarantined again: Idle, with a peer that is refused.

mod checksummed;
pub mod control;
pub mod handshake;
mod lifetime;
mod liveness;
pub mod quarantine;
mod state;

use std::collections::VecDeque;
use std::fmt;
use std::time::{Duration, Instant};

use crate::address::{Address, Uid, UniqueAddress};
use crate::association::control::{ControlPdu, Hello, Identity, Refusal, SeenActivation, Terms};
use crate::association::handshake::{PROOF_NONCE, QUARANTINED};
use crate::association::lifetime::deadline;
use crate::association::quarantine::{FenceCause, Quarantine};
use crate::association::state::{DialPhase, Draining, IncomingLink, KnownPeer, Pending, State};
use crate::backoff::Backoff;
use crate::event::Reason;
use crate::link_error::{LinkError, LinkErrorKind};
use crate::settings::AssociationSettings;

/// The number of a link within its association.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct LinkId(u64);

/// What the driver is to do next.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(missing_docs, reason = "the fields are named after what they hold")]
pub enum Action {
    /// Dial the peer and report as this link.
    Dial { link: LinkId, timeout: Duration },
    /// Send the Hello on the link.
    Greet { link: LinkId, hello: Hello },
    /// Send the PDU on the link, stamped with what was received so far.
    Transmit { link: LinkId, pdu: ControlPdu },
    /// Let users' frames flow on this link, both ways; send the Activate first.
    Activate { link: LinkId, peer: UniqueAddress, terms: Terms, generation: u64 },
    /// Stop users' frames: the active link is fenced, which means that nothing it still brings is
    /// delivered.
    Deactivate { why: String },
    /// The peer has received so many frames over all links before the present one; the rest is
    /// lost.
    Settle { received: u64 },
    /// Another incarnation answers: what the old one held is gone.
    Incarnation { previous: UniqueAddress, current: UniqueAddress },
    /// This node has another identity: for the peer what the old one held is gone.
    Renewed,
    /// Turn what waits for the peer into dead letters.
    GiveUp { reason: Reason, why: String },
    /// Write what waits, then call `handle_flushed`.
    Flush { link: LinkId },
    /// Close the link after writing its last control frames.
    Close { link: LinkId, why: &'static str },
    /// A handshake was refused, by this side or the other.
    Refused { uid: Option<Uid>, why: Refusal },
    /// Nothing more will come: the association has stopped.
    Stopped,
}

/// The state of the association with one peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum AssociationState {
    /// Nothing to send, no link.
    Idle,
    /// A dial is in flight.
    Dialing,
    /// A link exists, but it is not chosen yet.
    Handshaking,
    /// Tells flow.
    Up,
    /// Writing what waits, before the end.
    Draining,
    /// Waiting before the next dial.
    Backoff,
    /// The known incarnation is never talked to again; a later one at the same address will be.
    Quarantined,
}

/// The state machine: one peer address, whatever its incarnations.
#[derive(Debug, Clone)]
pub struct Association {
    settings: AssociationSettings,
    identity: Identity,
    remote: Address,
    state: State,
    peer: Option<KnownPeer>,
    quarantine: Quarantine,
    backoff: Backoff,
    rng: fastrand::Rng,
    /// Since when a link is wanted and there is none; `give_up_after` counts from here.
    away_since: Option<Instant>,
    /// Whether what waits is given up with the links that are under way: its incarnation was
    /// quarantined while these could still lead to a later one.
    is_last_try: bool,
    /// When the next dial is due. Links of the peer that come to nothing do not put it off.
    dial_at: Option<Instant>,
    last_error: LinkError,
    /// Whether that is the peer's refusal, which says more than the end of a link that it dials.
    is_refused: bool,
    next_link: u64,
    is_stopping: bool,
    has_drained: bool,
    actions: VecDeque<Action>,
}

impl Association {
    /// Creates the association with a peer, without a link.
    pub fn new(
        settings: AssociationSettings,
        identity: Identity,
        remote: Address,
        seed: u64,
    ) -> Self {
        Self {
            backoff: Backoff::new(settings.backoff_min, settings.backoff_max),
            settings,
            identity,
            remote,
            state: State::Idle,
            peer: None,
            quarantine: Quarantine::default(),
            rng: fastrand::Rng::with_seed(seed),
            away_since: None,
            is_last_try: false,
            dial_at: None,
            last_error: LinkError::new(LinkErrorKind::Other, "nobody has answered yet"),
            is_refused: false,
            next_link: 0,
            is_stopping: false,
            has_drained: false,
            actions: VecDeque::new(),
        }
    }

    /// Returns a number for a link that the driver accepted.
    pub fn new_link(&mut self) -> LinkId {
        self.next_link += 1;
        LinkId(self.next_link)
    }

    /// Takes note that something waits for the peer. To be called whenever the queue stops being
    /// empty, in any state.
    pub fn handle_demand(&mut self, now: Instant) {
        if self.is_stopping {
            return;
        }
        match &self.state {
            State::Idle => {
                self.away_since.get_or_insert(now);
                self.dial(now);
            }
            State::Backoff { .. } | State::Pending(_) => {
                self.away_since.get_or_insert(now);
            }
            State::Up(_) | State::Draining(_) => {}
        }
    }

    /// Takes note that the peer may be back: if something waits for it, the back-off ends at once.
    ///
    /// The next back-off is as long as it would have been, so the caller limits how often this is
    /// called.
    pub fn handle_urge(&mut self, now: Instant) {
        if matches!(self.state, State::Backoff { .. }) && self.away_since.is_some() {
            self.dial(now);
        }
    }

    /// Takes a link that the dial gave.
    pub fn handle_dialled(&mut self, now: Instant, link: LinkId) {
        let until = deadline(now, self.settings.handshake_timeout);
        let seen =
            self.peer.map(|peer| SeenActivation { uid: peer.uid, generation: peer.generation });
        match self.outgoing_mut(link) {
            Some(outgoing) if matches!(outgoing.phase, DialPhase::Dialing) => {
                outgoing.phase = DialPhase::Greeted;
                outgoing.known_before = seen.map(|seen| seen.uid);
                outgoing.until = until;
                let hello = self.identity.hello(self.remote.clone(), seen);
                self.actions.push_back(Action::Greet { link, hello });
            }
            Some(_) | None => self.close(link, "the dial is no longer wanted"),
        }
    }

    /// Calls [`handle_dial_error`](Self::handle_dial_error) with an unclassified error.
    pub fn handle_dial_failed(&mut self, now: Instant, link: LinkId, why: String) {
        self.handle_dial_error(now, link, LinkError::new(LinkErrorKind::Other, why));
    }

    /// Handles the failure of a dial.
    pub fn handle_dial_error(&mut self, now: Instant, link: LinkId, error: LinkError) {
        if self.outgoing_mut(link).is_some() {
            self.outgoing_failed(now, error);
        } else if matches!(self.state, State::Backoff { .. }) {
            // The dial has timed out already, but its own error is more precise.
            self.last_error = error;
        }
    }

    /// Takes the Hello of a link that the peer dialled; the identity was checked before.
    pub fn handle_hello(&mut self, now: Instant, link: LinkId, hello: &Hello) {
        let uid = hello.from.uid();
        if let Some(refusal) = self.refusal(uid) {
            return self.refuse(link, uid, refusal);
        }
        let welcome = ControlPdu::Welcome(self.identity.welcome());
        self.actions.push_back(Action::Transmit { link, pdu: welcome });
        let until = deadline(now, self.settings.handshake_timeout);
        let incoming = IncomingLink { id: link, uid, terms: hello.terms(), until };
        let known = *self.peer.get_or_insert(KnownPeer { uid, generation: 0 });
        if known.uid != uid {
            let pdu = ControlPdu::Ping { nonce: PROOF_NONCE, received: 0 };
            self.actions.push_back(Action::Transmit { link, pdu });
            return self.hold_incoming(incoming);
        }
        let seen = hello.seen.filter(|seen| seen.uid == self.identity.local.uid());
        if seen.map_or(0, |seen| seen.generation) >= known.generation {
            self.fence(now, "the peer opened a new link");
        }
        self.hold_incoming(incoming);
        self.choose(now);
    }

    /// Takes a control PDU of a link.
    pub fn handle_control(&mut self, now: Instant, link: LinkId, pdu: ControlPdu) {
        match pdu {
            ControlPdu::Welcome(welcome) => self.welcomed(now, link, &welcome),
            ControlPdu::Refuse(why) => self.refused(now, link, why),
            ControlPdu::Activate { generation, received } => {
                self.activated(now, link, generation, received);
            }
            ControlPdu::Pong { .. } => self.pong(now, link),
            ControlPdu::Goodbye => self.goodbye(now, link),
            ControlPdu::Ping { .. }
            | ControlPdu::Received { .. }
            | ControlPdu::AskFailed { .. }
            | ControlPdu::Refused { .. }
            | ControlPdu::Codecs { .. }
            | ControlPdu::Credit { .. }
            | ControlPdu::Standing { .. } => {}
        }
    }

    /// Takes note that the active link brought a frame at `at`.
    pub fn handle_heard(&mut self, at: Instant) {
        if let State::Up(up) = &mut self.state {
            up.liveness.heard(at);
        }
    }

    /// Calls [`handle_link_error`](Self::handle_link_error) with an unclassified error.
    pub fn handle_link_lost(&mut self, now: Instant, link: LinkId, why: String) {
        self.handle_link_error(now, link, LinkError::new(LinkErrorKind::Other, why));
    }

    /// Handles the end of a link, whatever the cause.
    pub fn handle_link_error(&mut self, now: Instant, link: LinkId, error: LinkError) {
        match &mut self.state {
            State::Up(up) if up.link == link => self.active_lost(now, error),
            State::Up(up) => {
                up.incoming.take_if(|incoming| incoming.id == link);
            }
            State::Pending(pending) => {
                if pending.incoming.take_if(|incoming| incoming.id == link).is_some() {
                    if !self.is_refused {
                        self.last_error = error;
                    }
                    self.retry_without_links(now);
                } else if self.outgoing_mut(link).is_some() {
                    self.outgoing_failed(now, error);
                }
            }
            State::Draining(draining) if draining.link == link => self.stopped(),
            State::Draining(_) | State::Idle | State::Backoff { .. } => {}
        }
    }

    /// Takes note that nothing waits for the peer, and nothing that was written is in doubt: it is
    /// dialled again when something does.
    pub fn handle_settled(&mut self) {
        if matches!(self.state, State::Backoff { .. }) {
            self.away_since = None;
        }
    }

    /// Takes note that everything was written to the draining link.
    pub fn handle_flushed(&mut self, link: LinkId) {
        match &mut self.state {
            State::Draining(draining) if draining.link == link && !draining.has_said_goodbye => {
                draining.has_said_goodbye = true;
                self.actions.push_back(Action::Transmit { link, pdu: ControlPdu::Goodbye });
                self.stop_if_drained();
            }
            _ => {}
        }
    }

    /// Ends the association in order; `queued` frames wait for the peer.
    pub fn handle_stop(&mut self, now: Instant, queued: usize) {
        if self.is_stopping {
            return;
        }
        self.is_stopping = true;
        match &self.state {
            State::Up(_) => self.drain(now),
            State::Pending(_) if queued > 0 => {}
            State::Pending(_) => {
                self.close_pending("this node stops");
                self.stopped();
            }
            State::Idle | State::Backoff { .. } => self.stopped(),
            State::Draining(_) => {}
        }
    }

    /// Quarantines the incarnation: it is never talked to again, and what waits for it is given up.
    pub fn handle_quarantine(&mut self, now: Instant, uid: Uid, cause: FenceCause) {
        self.quarantine.fence(uid, cause);
        let is_known = self.peer.get_or_insert(KnownPeer { uid, generation: 0 }).uid == uid;
        if is_known {
            self.fence(now, QUARANTINED);
        }
        self.close_links_of(uid, is_known);
        match self.state {
            State::Draining(Draining { link, .. }) if is_known => {
                self.actions.push_back(Action::Deactivate { why: QUARANTINED.to_owned() });
                self.close(link, QUARANTINED);
                self.stopped();
            }
            State::Pending(_) => self.retry_without_links(now),
            State::Idle | State::Backoff { .. } | State::Up(_) | State::Draining(_) => {}
        }
        if is_known {
            self.give_up_quarantined();
        }
    }

    /// Asks the peer what it has received, and tells what came from it: the link is about to close.
    pub fn handle_settling(&mut self, now: Instant) {
        if let State::Up(up) = &mut self.state {
            let pdu = ControlPdu::Ping { nonce: up.liveness.ask(now), received: 0 };
            self.actions.push_back(Action::Transmit { link: up.link, pdu });
        }
    }

    /// Takes another identity of this node, which begins anew as if its process had restarted:
    /// links are closed, and what waits goes out on the next one.
    pub fn handle_renewal(&mut self, now: Instant, identity: Identity) {
        self.identity = identity;
        self.quarantine.keep_final();
        if self.is_stopping {
            return;
        }
        self.fence(now, RENEWED);
        self.close_pending(RENEWED);
        self.peer = self.peer.map(|peer| KnownPeer { generation: 0, ..peer });
        self.actions.push_back(Action::Renewed);
        self.retry_without_links(now);
    }

    /// Acts on the time that has come.
    pub fn handle_timeout(&mut self, now: Instant) {
        if self.give_up_at().is_some_and(|at| now >= at) {
            return self.give_up(Reason::Unreachable);
        }
        match &mut self.state {
            State::Idle => {}
            State::Backoff { until } => {
                if self.away_since.is_some() && now >= *until {
                    self.dial(now);
                }
            }
            State::Draining(draining) => {
                if now >= draining.until {
                    let link = draining.link;
                    self.close(link, "the peer did not say goodbye in time");
                    self.stopped();
                }
            }
            State::Pending(_) => self.pending_timeout(now),
            State::Up(_) => self.up_timeout(now),
        }
    }

    /// Returns the time at which `handle_timeout` is to be called.
    pub fn poll_timeout(&self) -> Option<Instant> {
        let by_state = match &self.state {
            State::Idle => None,
            State::Backoff { until } => self.away_since.map(|_| *until),
            State::Draining(draining) => Some(draining.until),
            State::Pending(pending) => {
                let outgoing = pending.outgoing.as_ref().map(|link| link.until);
                let incoming = pending.incoming.as_ref().map(|link| link.until);
                outgoing.into_iter().chain(incoming).min()
            }
            State::Up(up) => {
                let incoming = up.incoming.as_ref().map(|link| link.until);
                let (ping, dead) = (self.settings.ping_interval, self.settings.liveness_timeout);
                incoming.into_iter().chain([up.liveness.due(ping, dead)]).min()
            }
        };
        by_state.into_iter().chain(self.give_up_at()).min()
    }

    /// Returns the next thing to do.
    pub fn poll_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// Returns the incarnation of the peer if there is a link to it, be it in its handshake. A
    /// Hello of another one may end that incarnation for good.
    #[doc(hidden)]
    pub fn linked(&self) -> Option<Uid> {
        let uid = self.peer?.uid;
        let is_linked = match &self.state {
            State::Up(_) | State::Draining(_) => true,
            State::Pending(Pending { outgoing, incoming }) => {
                matches!(outgoing, Some(link) if matches!(link.phase, DialPhase::Welcomed(_)))
                    || matches!(incoming, Some(link) if link.uid == uid)
            }
            State::Idle | State::Backoff { .. } => false,
        };
        is_linked.then_some(uid)
    }

    /// Returns the state, as snapshots show it.
    pub fn state(&self) -> AssociationState {
        match &self.state {
            State::Idle | State::Backoff { .. }
                if self.away_since.is_none() && self.is_quarantined() =>
            {
                AssociationState::Quarantined
            }
            State::Idle => AssociationState::Idle,
            // Nothing waits for the peer. The back-off only delays the dial of the next demand.
            State::Backoff { .. } if self.away_since.is_none() => AssociationState::Idle,
            State::Pending(Pending { outgoing: Some(outgoing), incoming: None })
                if matches!(outgoing.phase, DialPhase::Dialing) =>
            {
                AssociationState::Dialing
            }
            State::Pending(_) => AssociationState::Handshaking,
            State::Up(_) => AssociationState::Up,
            State::Draining(_) => AssociationState::Draining,
            State::Backoff { .. } => AssociationState::Backoff,
        }
    }

    /// Returns why there was no link, or none any more, the last time.
    pub fn last_why(&self) -> &str {
        self.last_error.message()
    }

    /// Returns the most recent failure of a dial or a link.
    pub fn last_error(&self) -> &LinkError {
        &self.last_error
    }

    /// Tells whether the association ended with both sides' goodbye, so that nothing written was
    /// lost.
    pub fn has_drained(&self) -> bool {
        self.has_drained
    }
}

impl fmt::Display for AssociationState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Idle => "idle",
            Self::Dialing => "dialling",
            Self::Handshaking => "in handshake",
            Self::Up => "up",
            Self::Draining => "draining",
            Self::Backoff => "waiting to dial again",
            Self::Quarantined => "quarantined",
        })
    }
}

/// Why the links of a node that begins anew are closed.
const RENEWED: &str = "this node begins anew";

#[cfg(test)]
mod tests;
