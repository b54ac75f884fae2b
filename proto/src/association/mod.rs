//! Association state machine. An association is the logical connection to a peer address; the
//! machine decides when to dial and which link carries user frames.
//!
//! The machine is in layer 2, and has no I/O, clock or source of randomness. The driver in
//! `node/link/driver.rs` owns the links. The driver reports events through the `handle_*` methods,
//! executes the actions from `poll_action` until that method returns `None`, and calls
//! `handle_timeout` at the time given by `poll_timeout`.
//!
//! The machine identifies links by number and never sees user frames. Each link answers a `Ping`
//! itself, in any state. A `Pong` is passed to the machine only if the link is not active.
//!
//! ```text
//!            demand                  dialled              Welcome/Hello + selection
//!   Idle ───────────────▶ Dialing ───────────▶ Handshaking ───────────────────▶ Up
//!    ▲ ▲                     │ failed               │ lost, timeout, refused     │ │
//!    │ │ given up            ▼                      │                  link lost │ │ stop
//!    │ └──────────────── Backoff ◀──────────────────┴────────────────────────────┘ ▼
//!    │                      └── timer, hint ──▶ Dialing                        Draining
//!    └─────────────── Goodbye received, or timeout ◀───────────────────────────────┘
//! ```
//!
//! A `Hello` from the peer moves the machine from `Idle`, `Dialing` or `Backoff` to `Handshaking`.
//!
//! # Link selection
//!
//! Both sides may dial simultaneously, and a link may be half-open. A link therefore carries user
//! frames only after its *activation*. The node with the lower address, the *chooser*, selects the
//! link: its own outgoing link if the dial succeeds, and otherwise the peer's link. The peer keeps
//! its outgoing link open until the selection arrives. User frames are never written to an
//! unselected link, so simultaneous dials neither lose nor reorder messages.
//!
//! Activations have a generation number, counted per pair of incarnations. A `Hello` carries the
//! latest generation that the dialler has seen:
//!
//! - If the generation is current, the dialler has lost the active link, and the new link replaces
//!   the active link.
//! - If the generation is older, the `Hello` was sent before the selection arrived, and the new
//!   link stays unused until it closes.
//!
//! The peer follows the chooser regardless of the generation. A chooser that has forgotten the peer
//! starts again at generation 1, and both sides then reset their frame counts.
//!
//! # Incarnations
//!
//! A `Hello` or `Welcome` with an unknown UID does not prove a restart, because a dead process may
//! have left the frame in flight. A new UID is accepted as a newer incarnation only after the
//! process has responded to a frame sent since this node met the known incarnation. The response
//! can be an `Activate`, the `Pong` to a `Ping` on the pending link, or the `Welcome` to a `Hello`
//! sent since then. The replaced incarnation is quarantined: its links are closed, and its
//! handshakes are refused.
//!
//! # Loss accounting
//!
//! Each `Activate` carries the number of frames that the sender has received from the peer's
//! incarnation. Older links are already fenced at that point, so the difference from the number of
//! frames written is exactly the number of lost frames.
//!
//! # Quarantine
//!
//! The caller can quarantine the current incarnation. The machine then closes the link, gives up on
//! the queued messages, and refuses the incarnation's handshakes. New messages still trigger dials,
//! with backoff, because a newer incarnation may have taken over the address. If the quarantined
//! incarnation answers, the association returns to `Quarantined`, which is the idle state with a
//! quarantined peer.

mod checksummed;
pub mod control;
pub mod handshake;
mod lifecycle;
mod liveness;
pub mod quarantine;
mod state;

use std::collections::VecDeque;
use std::fmt;
use std::time::{Duration, Instant};

use crate::address::{Address, Uid, UniqueAddress};
use crate::association::control::{ControlPdu, Hello, Identity, Refusal, SeenActivation, Terms};
use crate::association::handshake::{PROOF_NONCE, QUARANTINED};
use crate::association::lifecycle::deadline;
use crate::association::quarantine::{FenceCause, Quarantine};
use crate::association::state::{DialPhase, Draining, IncomingLink, KnownPeer, Pending, State};
use crate::backoff::Backoff;
use crate::event::Reason;
use crate::link_error::{LinkError, LinkErrorKind};
use crate::settings::AssociationSettings;

/// Identifies a link within an association.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct LinkId(u64);

/// An action that the driver must execute.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(missing_docs, reason = "the field names are self-explanatory")]
pub enum Action {
    /// Dial the peer, and report the result under this link id.
    Dial { link: LinkId, timeout: Duration },
    /// Send the `Hello` on the link.
    Greet { link: LinkId, hello: Hello },
    /// Send the PDU on the link, after filling in the current receive count.
    Transmit { link: LinkId, pdu: ControlPdu },
    /// Send an `Activate` on the link, then start exchanging user frames in both directions.
    Activate { link: LinkId, peer: UniqueAddress, terms: Terms, generation: u64 },
    /// Stop exchanging user frames. The active link is fenced: frames that still arrive on the link
    /// are not delivered.
    Deactivate { why: String },
    /// Account for losses. The peer has received `received` frames on all earlier links; the
    /// remaining frames written to those links are lost.
    Settle { received: u64 },
    /// The peer has a new incarnation. All state held by the previous incarnation is lost.
    Incarnation { previous: UniqueAddress, current: UniqueAddress },
    /// This node has a new identity. From the peer's perspective, all state of the previous
    /// incarnation is lost.
    Renewed,
    /// Turn the messages queued for the peer into dead letters.
    GiveUp { reason: Reason, why: String },
    /// Write all queued frames, then call `handle_flushed`.
    Flush { link: LinkId },
    /// Close the link after writing its remaining control frames.
    Close { link: LinkId, why: &'static str },
    /// Either side has refused a handshake.
    Refused { uid: Option<Uid>, why: Refusal },
    /// The association has stopped, and no further actions follow.
    Stopped,
}

/// The state of the association with a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum AssociationState {
    /// There is no link, and no message is waiting.
    Idle,
    /// A dial is in progress.
    Dialing,
    /// A link is connected, but has not been activated yet.
    Handshaking,
    /// A link is active and carries messages.
    Up,
    /// The association is writing its queued messages before closing.
    Draining,
    /// The association is waiting before the next dial.
    Backoff,
    /// The known incarnation of the peer is quarantined. A newer incarnation at the same address
    /// can connect.
    Quarantined,
}

/// The state machine for a peer address, across all of the peer's incarnations.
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
    /// The time since which a link has been needed but unavailable. `give_up_after` is measured
    /// from this time.
    disconnected_since: Option<Instant>,
    /// Whether to give up on the queued messages once the pending links have failed. Set if the
    /// peer was quarantined while pending links could still reach a newer incarnation.
    give_up_after_pending: bool,
    /// The time of the next dial. Failed incoming links do not postpone the dial.
    dial_at: Option<Instant>,
    last_error: LinkError,
    /// Whether `last_error` is a refusal by the peer. A refusal is more informative than the end of
    /// an incoming link, which therefore does not overwrite the error.
    is_refused: bool,
    next_link: u64,
    is_stopping: bool,
    has_drained: bool,
    actions: VecDeque<Action>,
}

impl Association {
    /// Creates an idle association with the peer at `remote`. `seed` seeds the backoff jitter.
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
            disconnected_since: None,
            give_up_after_pending: false,
            dial_at: None,
            last_error: LinkError::new(LinkErrorKind::Other, "no response from the peer yet"),
            is_refused: false,
            next_link: 0,
            is_stopping: false,
            has_drained: false,
            actions: VecDeque::new(),
        }
    }

    /// Allocates an id for a new link, such as a link that the driver has accepted.
    pub fn new_link(&mut self) -> LinkId {
        self.next_link += 1;
        LinkId(self.next_link)
    }

    /// Handles demand for a link, and dials if the association is idle. The driver must call this
    /// method, in any state, whenever the peer's queue becomes non-empty.
    pub fn handle_demand(&mut self, now: Instant) {
        if self.is_stopping {
            return;
        }
        match &self.state {
            State::Idle => {
                self.disconnected_since.get_or_insert(now);
                self.dial(now);
            }
            State::Backoff { .. } | State::Pending(_) => {
                self.disconnected_since.get_or_insert(now);
            }
            State::Up(_) | State::Draining(_) => {}
        }
    }

    /// Handles a hint that the peer may be reachable again. If messages are waiting, ends the
    /// current backoff and dials immediately.
    ///
    /// The hint does not change the length of the next backoff, so the caller must rate-limit the
    /// hints.
    pub fn handle_urge(&mut self, now: Instant) {
        if matches!(self.state, State::Backoff { .. }) && self.disconnected_since.is_some() {
            self.dial(now);
        }
    }

    /// Handles a successful dial by starting the handshake, or closes the link if the link is no
    /// longer needed.
    pub fn handle_dialled(&mut self, now: Instant, link: LinkId) {
        let until = deadline(now, self.settings.handshake_timeout);
        let seen =
            self.peer.map(|peer| SeenActivation { uid: peer.uid, generation: peer.generation });
        match self.outgoing_mut(link) {
            Some(outgoing) if matches!(outgoing.phase, DialPhase::Dialing) => {
                outgoing.phase = DialPhase::HelloSent;
                outgoing.known_before = seen.map(|seen| seen.uid);
                outgoing.until = until;
                let hello = self.identity.hello(self.remote.clone(), seen);
                self.actions.push_back(Action::Greet { link, hello });
            }
            Some(_) | None => self.close(link, "the dial is no longer needed"),
        }
    }

    /// Handles the failure of a dial.
    pub fn handle_dial_error(&mut self, now: Instant, link: LinkId, error: LinkError) {
        if self.outgoing_mut(link).is_some() {
            self.on_outgoing_failed(now, error);
        } else if matches!(self.state, State::Backoff { .. }) {
            // The machine has already timed out the dial, but the dial's own error is more precise.
            self.last_error = error;
        }
    }

    /// Handles the `Hello` on an incoming link. The caller must already have validated the `Hello`
    /// with `Identity::check`.
    pub fn handle_hello(&mut self, now: Instant, link: LinkId, hello: &Hello) {
        let uid = hello.from.uid();
        if let Some(refusal) = self.refusal_for(uid) {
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
        self.select_link(now);
    }

    /// Handles a control PDU received on a link.
    pub fn handle_control(&mut self, now: Instant, link: LinkId, pdu: ControlPdu) {
        match pdu {
            ControlPdu::Welcome(welcome) => self.on_welcome(now, link, &welcome),
            ControlPdu::Refuse(refusal) => self.on_refuse(now, link, refusal),
            ControlPdu::Activate { generation, received } => {
                self.on_activate(now, link, generation, received);
            }
            ControlPdu::Pong { .. } => self.on_pong(now, link),
            ControlPdu::Goodbye => self.on_goodbye(now, link),
            ControlPdu::Ping { .. }
            | ControlPdu::Received { .. }
            | ControlPdu::AskFailed { .. }
            | ControlPdu::Refused { .. }
            | ControlPdu::Codecs { .. }
            | ControlPdu::Credit { .. }
            | ControlPdu::Standing { .. }
            | ControlPdu::Stalled(_) => {}
        }
    }

    /// Records that a frame arrived on the active link at `at`.
    pub fn handle_heard(&mut self, at: Instant) {
        if let State::Up(up) = &mut self.state {
            up.liveness.record_frame(at);
        }
    }

    /// Handles the end of a link, whatever the cause.
    pub fn handle_link_error(&mut self, now: Instant, link: LinkId, error: LinkError) {
        match &mut self.state {
            State::Up(up) if up.link == link => self.on_active_link_lost(now, error),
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
                    self.on_outgoing_failed(now, error);
                }
            }
            State::Draining(draining) if draining.link == link => self.finish_stop(),
            State::Draining(_) | State::Idle | State::Backoff { .. } => {}
        }
    }

    /// Closes a link to a peer with which this node cannot work, and gives up on the queued
    /// messages. New messages still trigger dials, with backoff, because the peer may be replaced.
    pub fn handle_incompatible(&mut self, now: Instant, link: LinkId, error: LinkError) {
        let why = error.to_string();
        self.close(link, "the peer is incompatible");
        self.handle_link_error(now, link, error);
        self.is_refused = true;
        if matches!(self.state, State::Backoff { .. }) {
            self.disconnected_since = None;
            self.actions.push_back(Action::GiveUp { reason: Reason::HandshakeRefused, why });
        }
    }

    /// Records that no messages are queued for the peer and all written messages are accounted for.
    /// During a backoff, the machine then stops redialling until the next demand.
    pub fn handle_settled(&mut self) {
        if matches!(self.state, State::Backoff { .. }) {
            self.disconnected_since = None;
        }
    }

    /// Handles the completion of a flush on the draining link by sending `Goodbye`.
    pub fn handle_flushed(&mut self, link: LinkId) {
        match &mut self.state {
            State::Draining(draining) if draining.link == link && !draining.goodbye_sent => {
                draining.goodbye_sent = true;
                self.actions.push_back(Action::Transmit { link, pdu: ControlPdu::Goodbye });
                self.stop_if_drained();
            }
            _ => {}
        }
    }

    /// Starts a graceful shutdown. `queued` is the number of frames waiting to be sent to the peer.
    pub fn handle_stop(&mut self, now: Instant, queued: usize) {
        if self.is_stopping {
            return;
        }
        self.is_stopping = true;
        match &self.state {
            State::Up(_) => self.drain(now),
            State::Pending(_) if queued > 0 => {}
            State::Pending(_) => {
                self.close_pending("this node is shutting down");
                self.finish_stop();
            }
            State::Idle | State::Backoff { .. } => self.finish_stop(),
            State::Draining(_) => {}
        }
    }

    /// Quarantines the incarnation `uid`: refuses all further contact, and gives up on the messages
    /// queued for the incarnation.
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
                self.finish_stop();
            }
            State::Pending(_) => self.retry_without_links(now),
            State::Idle | State::Backoff { .. } | State::Up(_) | State::Draining(_) => {}
        }
        if is_known {
            self.give_up_quarantined();
        }
    }

    /// Sends a `Ping` on the active link, so that both sides exchange their receive counts before
    /// the link closes.
    pub fn handle_settling(&mut self, now: Instant) {
        if let State::Up(up) = &mut self.state {
            let pdu = ControlPdu::Ping { nonce: up.liveness.record_ping(now), received: 0 };
            self.actions.push_back(Action::Transmit { link: up.link, pdu });
        }
    }

    /// Switches to a new local identity, as if the process had restarted. All links are closed, and
    /// queued messages are sent on the next link.
    pub fn handle_renewal(&mut self, now: Instant, identity: Identity) {
        self.identity = identity;
        self.quarantine.keep_final();
        if self.is_stopping {
            return;
        }
        self.fence(now, REJOINING);
        self.close_pending(REJOINING);
        self.peer = self.peer.map(|peer| KnownPeer { generation: 0, ..peer });
        self.actions.push_back(Action::Renewed);
        self.retry_without_links(now);
    }

    /// Handles the timers that have expired by `now`.
    pub fn handle_timeout(&mut self, now: Instant) {
        if self.give_up_at().is_some_and(|at| now >= at) {
            return self.give_up(Reason::Unreachable);
        }
        match &mut self.state {
            State::Idle => {}
            State::Backoff { until } => {
                if self.disconnected_since.is_some() && now >= *until {
                    self.dial(now);
                }
            }
            State::Draining(draining) => {
                if now >= draining.until {
                    let link = draining.link;
                    self.close(link, "timed out waiting for the peer to confirm the disconnect");
                    self.finish_stop();
                }
            }
            State::Pending(_) => self.on_pending_timeout(now),
            State::Up(_) => self.on_up_timeout(now),
        }
    }

    /// Returns the time at which the driver must call `handle_timeout`, if any.
    pub fn poll_timeout(&self) -> Option<Instant> {
        let by_state = match &self.state {
            State::Idle => None,
            State::Backoff { until } => self.disconnected_since.map(|_| *until),
            State::Draining(draining) => Some(draining.until),
            State::Pending(pending) => {
                let outgoing = pending.outgoing.as_ref().map(|link| link.until);
                let incoming = pending.incoming.as_ref().map(|link| link.until);
                outgoing.into_iter().chain(incoming).min()
            }
            State::Up(up) => {
                let incoming = up.incoming.as_ref().map(|link| link.until);
                let ping_interval = self.settings.ping_interval;
                let liveness_timeout = self.settings.liveness_timeout;
                incoming
                    .into_iter()
                    .chain([up.liveness.next_check(ping_interval, liveness_timeout)])
                    .min()
            }
        };
        by_state.into_iter().chain(self.give_up_at()).min()
    }

    /// Returns the next action to execute, if any.
    pub fn poll_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// Returns the UID of the known incarnation if a link to the incarnation exists, even a link
    /// that is still in its handshake.
    ///
    /// Passing a `Hello` from a different incarnation to the machine may quarantine the linked
    /// incarnation permanently.
    #[doc(hidden)]
    pub fn linked(&self) -> Option<Uid> {
        let uid = self.peer?.uid;
        let is_linked = match &self.state {
            State::Up(_) | State::Draining(_) => true,
            State::Pending(Pending { outgoing, incoming }) => {
                matches!(outgoing, Some(link) if matches!(link.phase, DialPhase::WelcomeReceived(_)))
                    || matches!(incoming, Some(link) if link.uid == uid)
            }
            State::Idle | State::Backoff { .. } => false,
        };
        is_linked.then_some(uid)
    }

    /// Returns the state as reported in snapshots.
    pub fn state(&self) -> AssociationState {
        match &self.state {
            State::Idle | State::Backoff { .. }
                if self.disconnected_since.is_none() && self.is_quarantined() =>
            {
                AssociationState::Quarantined
            }
            State::Idle => AssociationState::Idle,
            // No messages are waiting. The backoff only delays the dial for the next demand.
            State::Backoff { .. } if self.disconnected_since.is_none() => AssociationState::Idle,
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

    /// Returns the most recent failure of a dial or a link.
    pub fn last_error(&self) -> &LinkError {
        &self.last_error
    }

    /// Returns whether both sides exchanged `Goodbye` at shutdown, in which case no written frame
    /// was lost.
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

/// The close reason for links when this node rejoins as a new incarnation.
const REJOINING: &str = "this node is rejoining with a new UID";

#[cfg(test)]
mod tests;
