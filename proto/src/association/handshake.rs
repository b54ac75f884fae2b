//! Handshake handling of the association state machine: responses to a `Hello`, link selection, and
//! tracking of the peer's incarnation.
//!
//! The parent module documents the rules that this module implements.

use std::time::Instant;

use crate::address::{Uid, UniqueAddress};
use crate::association::control::{ControlPdu, Refusal, Terms, Welcome};
use crate::association::liveness::Liveness;
use crate::association::quarantine::FenceCause;
use crate::association::state::{
    DialPhase, IncomingLink, KnownPeer, OutgoingLink, Pending, State, Up,
};
use crate::association::{Action, Association, LinkId};
use crate::diagnostic::Code;
use crate::event::Reason;
use crate::link_error::{LinkError, LinkErrorKind};

impl Association {
    pub(super) fn on_welcome(&mut self, now: Instant, link: LinkId, welcome: &Welcome) {
        let outgoing = self
            .outgoing_mut(link)
            .filter(|outgoing| matches!(outgoing.phase, DialPhase::HelloSent));
        let Some(known_before) = outgoing.map(|outgoing| outgoing.known_before) else {
            return self.close_for_violation(now, link, "unsolicited handshake response");
        };
        if welcome.from.address() != &self.remote {
            return self.close_for_violation(
                now,
                link,
                "the node that answered has a different address",
            );
        }
        let uid = welcome.from.uid();
        if self.quarantine.contains(uid) {
            if !self.is_known(uid) {
                return self.close_for_violation(now, link, REPLACED);
            }
            self.close(link, QUARANTINED);
            self.on_outgoing_failed(now, quarantined_peer());
            return self.give_up_quarantined();
        }
        let is_later = known_before == self.peer.map(|peer| peer.uid);
        if !is_later && !self.is_known(uid) {
            return self.close_for_violation(
                now,
                link,
                "two nodes answered at the same address, and it is unknown which started later",
            );
        }
        self.record_incarnation(now, uid);
        if let Some(outgoing) = self.outgoing_mut(link) {
            outgoing.phase = DialPhase::WelcomeReceived(welcome.terms());
        }
        self.select_link(now);
    }

    pub(super) fn on_refuse(&mut self, now: Instant, link: LinkId, refusal: Refusal) {
        if self.outgoing_mut(link).is_none() {
            return self.close_for_violation(now, link, "unsolicited handshake refusal");
        }
        self.actions.push_back(Action::Refused { uid: None, why: refusal.clone() });
        self.close(link, "the peer refused the handshake");
        let is_final = !matches!(refusal, Refusal::Stopping | Refusal::TooManyPeers);
        self.on_outgoing_failed(now, refusal.to_error(&self.remote, self.identity.local.address()));
        self.is_refused = is_final;
        let message = refusal.of_peer(&self.remote, self.identity.local.address());
        if is_final && matches!(self.state, State::Backoff { .. }) {
            self.disconnected_since = None;
            let reason = Reason::HandshakeRefused;
            self.actions.push_back(Action::GiveUp { reason, why: message });
        }
    }

    pub(super) fn on_activate(
        &mut self,
        now: Instant,
        link: LinkId,
        generation: u64,
        received: u64,
    ) {
        if self.is_chooser() {
            let is_echo = self.active_link() == Some(link) && generation == self.generation();
            if !is_echo {
                return self.close_for_violation(
                    now,
                    link,
                    "unexpected link selection by the peer",
                );
            }
        } else {
            self.confirm_peer(now, link);
            // Accept any generation except 0. Links preserve order, so this is the chooser's latest
            // selection even if the number is lower than expected: the chooser may have forgotten
            // this node and restarted its count, or this node may have accepted a corrupted number
            // earlier.
            let Some(terms) = self.candidate_terms(link).filter(|_| generation > 0) else {
                return self.close_for_violation(
                    now,
                    link,
                    "unexpected link selection by the peer",
                );
            };
            self.fence(now, "the peer selected another link");
            self.activate(now, link, terms, generation);
        }
        // Both sides have agreed to the link.
        self.dial_at = None;
        if let State::Up(up) = &mut self.state {
            up.previously_disconnected_since = None;
        }
        self.actions.push_back(Action::Settle { received });
        if self.is_stopping {
            self.drain(now);
        }
    }

    pub(super) fn refusal_for(&self, uid: Uid) -> Option<Refusal> {
        if self.is_stopping {
            Some(Refusal::Stopping)
        } else if self.quarantine.contains(uid) {
            let is_known = self.is_known(uid);
            Some(if is_known { Refusal::Quarantined } else { Refusal::StaleIncarnation })
        } else {
            None
        }
    }

    pub(super) fn refuse(&mut self, link: LinkId, uid: Uid, refusal: Refusal) {
        let pdu = ControlPdu::Refuse(refusal.clone());
        self.actions.push_back(Action::Transmit { link, pdu });
        self.actions.push_back(Action::Refused { uid: Some(uid), why: refusal });
        self.close(link, "the handshake was refused");
    }

    /// Keeps an incoming link as a candidate for activation, and closes any earlier candidate.
    pub(super) fn hold_incoming(&mut self, incoming: IncomingLink) {
        let earlier = match &mut self.state {
            State::Up(up) => up.incoming.replace(incoming),
            State::Pending(pending) => pending.incoming.replace(incoming),
            State::Idle | State::Backoff { .. } => {
                self.state = State::Pending(Pending { outgoing: None, incoming: Some(incoming) });
                None
            }
            State::Draining(_) => Some(incoming),
        };
        if let Some(earlier) = earlier {
            self.close(earlier.id, "replaced by a newer link");
        }
    }

    /// Selects a link if this node is the chooser: the outgoing link if the dial succeeded, and the
    /// incoming link if the dial failed or none is in progress.
    pub(super) fn select_link(&mut self, now: Instant) {
        let State::Pending(pending) = &self.state else { return };
        if !self.is_chooser() {
            return;
        }
        let (link, terms) = match (&pending.outgoing, &pending.incoming) {
            (Some(OutgoingLink { id, phase: DialPhase::WelcomeReceived(terms), .. }), _) => {
                (*id, *terms)
            }
            (Some(_), _) | (None, None) => return,
            (None, Some(incoming)) if self.is_known(incoming.uid) => (incoming.id, incoming.terms),
            (None, Some(_)) => return,
        };
        let generation = self.generation().saturating_add(1);
        self.activate(now, link, terms, generation);
    }

    /// Treats a response on a pending incoming link as proof that the dialling incarnation is
    /// alive.
    pub(super) fn confirm_peer(&mut self, now: Instant, link: LinkId) {
        let incoming = match &self.state {
            State::Pending(pending) => pending.incoming.as_ref(),
            State::Up(up) => up.incoming.as_ref(),
            State::Idle | State::Draining(_) | State::Backoff { .. } => None,
        };
        if let Some(uid) = incoming.filter(|incoming| incoming.id == link).map(|link| link.uid) {
            self.record_incarnation(now, uid);
        }
    }

    pub(super) fn outgoing_mut(&mut self, link: LinkId) -> Option<&mut OutgoingLink> {
        match &mut self.state {
            State::Pending(pending) => {
                pending.outgoing.as_mut().filter(|outgoing| outgoing.id == link)
            }
            State::Idle | State::Up(_) | State::Draining(_) | State::Backoff { .. } => None,
        }
    }

    fn activate(&mut self, now: Instant, link: LinkId, terms: Terms, generation: u64) {
        let Some(peer) = &mut self.peer else { return };
        peer.generation = generation;
        let peer = UniqueAddress::new(self.remote.clone(), peer.uid);
        self.close_all_but(link);
        let previously_disconnected_since = self.disconnected_since.take();
        let liveness = Liveness::new(now);
        self.state = State::Up(Up {
            link,
            since: now,
            previously_disconnected_since,
            liveness,
            incoming: None,
        });
        (self.is_refused, self.give_up_after_pending) = (false, false);
        self.actions.push_back(Action::Activate { link, peer, terms, generation });
    }

    /// Records the peer's incarnation. If a different incarnation was known before, quarantines the
    /// previous incarnation.
    fn record_incarnation(&mut self, now: Instant, uid: Uid) {
        if let Some(known) = self.peer.filter(|known| known.uid != uid) {
            self.quarantine.fence(known.uid, FenceCause::Replaced);
            self.fence(now, "the peer restarted");
            self.close_links_of_others(uid);
            self.actions.push_back(Action::Incarnation {
                previous: UniqueAddress::new(self.remote.clone(), known.uid),
                current: UniqueAddress::new(self.remote.clone(), uid),
            });
            self.peer = None;
            // The failed dials so far concerned the previous incarnation.
            self.backoff.reset();
        }
        self.peer.get_or_insert(KnownPeer { uid, generation: 0 });
    }

    /// Closes the links whose handshake was with an incarnation other than `uid`.
    fn close_links_of_others(&mut self, uid: Uid) {
        let State::Pending(pending) = &mut self.state else { return };
        let outgoing = pending
            .outgoing
            .take_if(|outgoing| matches!(outgoing.phase, DialPhase::WelcomeReceived(_)));
        let incoming = pending.incoming.take_if(|incoming| incoming.uid != uid);
        let links = outgoing.map(|link| link.id).into_iter().chain(incoming.map(|link| link.id));
        for link in links {
            self.close(link, "the peer restarted");
        }
    }

    /// Closes the links whose handshake was with the incarnation `uid`.
    pub(super) fn close_links_of(&mut self, uid: Uid, is_known: bool) {
        let (outgoing, incoming) = match &mut self.state {
            State::Pending(pending) => (Some(&mut pending.outgoing), &mut pending.incoming),
            State::Up(up) => (None, &mut up.incoming),
            State::Idle | State::Draining(_) | State::Backoff { .. } => return,
        };
        let is_affected = |outgoing: &mut OutgoingLink| {
            is_known && matches!(outgoing.phase, DialPhase::WelcomeReceived(_))
        };
        let outgoing =
            outgoing.and_then(|outgoing| outgoing.take_if(is_affected)).map(|link| link.id);
        let incoming = incoming.take_if(|incoming| incoming.uid == uid).map(|link| link.id);
        for link in outgoing.into_iter().chain(incoming) {
            self.close(link, QUARANTINED);
        }
    }

    /// Gives up on the messages queued for a quarantined incarnation. If a pending link may still
    /// reach a newer incarnation, defers the decision until the pending links have failed.
    pub(super) fn give_up_quarantined(&mut self) {
        let has_no_link = matches!(self.state, State::Idle | State::Backoff { .. });
        self.give_up_after_pending = !has_no_link && self.disconnected_since.is_some();
        if has_no_link && self.disconnected_since.take().is_some() {
            let message = QUARANTINED.to_owned();
            self.actions.push_back(Action::GiveUp { reason: Reason::Quarantined, why: message });
        }
    }

    pub(super) fn is_quarantined(&self) -> bool {
        self.peer.is_some_and(|peer| self.quarantine.contains(peer.uid))
    }

    fn close_all_but(&mut self, chosen: LinkId) {
        let State::Pending(pending) = &mut self.state else { return };
        let outgoing = pending.outgoing.take().map(|link| link.id);
        let incoming = pending.incoming.take().map(|link| link.id);
        for link in outgoing.into_iter().chain(incoming).filter(|link| *link != chosen) {
            self.close(link, "the other link was selected");
        }
    }

    /// Returns the peer's handshake parameters if `link` is a candidate for activation.
    fn candidate_terms(&self, link: LinkId) -> Option<Terms> {
        let (outgoing, incoming) = match &self.state {
            State::Pending(pending) => (pending.outgoing.as_ref(), pending.incoming.as_ref()),
            State::Up(up) => (None, up.incoming.as_ref()),
            State::Idle | State::Draining(_) | State::Backoff { .. } => (None, None),
        };
        let outgoing = outgoing.filter(|outgoing| outgoing.id == link).and_then(|outgoing| {
            match outgoing.phase {
                DialPhase::WelcomeReceived(terms) => Some(terms),
                DialPhase::Dialing | DialPhase::HelloSent => None,
            }
        });
        outgoing.or_else(|| incoming.filter(|incoming| incoming.id == link).map(|link| link.terms))
    }

    fn active_link(&self) -> Option<LinkId> {
        match &self.state {
            State::Up(up) => Some(up.link),
            State::Draining(draining) => Some(draining.link),
            State::Idle | State::Pending(_) | State::Backoff { .. } => None,
        }
    }

    fn generation(&self) -> u64 {
        self.peer.map_or(0, |peer| peer.generation)
    }

    fn is_known(&self, uid: Uid) -> bool {
        self.peer.is_some_and(|peer| peer.uid == uid)
    }

    fn is_chooser(&self) -> bool {
        self.identity.local.address() < &self.remote
    }
}

/// Returns the error for a quarantined incarnation that has answered or dialled.
#[doc(hidden)]
pub fn quarantined_peer() -> LinkError {
    LinkError::new(LinkErrorKind::Refused, STAYS_OUT).with_code(Code::LinkQuarantined)
}

/// The close reason for the links of a quarantined incarnation.
#[doc(hidden)]
pub const QUARANTINED: &str = "the peer is quarantined until it rejoins or is restarted";
/// The error message for a quarantined incarnation that has answered or dialled.
#[doc(hidden)]
pub const STAYS_OUT: &str =
    "the peer is running, but is quarantined until it rejoins or is restarted";
/// The close reason for a link to an incarnation that still answers although another incarnation
/// has replaced it.
const REPLACED: &str = "the node that answered has been replaced by another node at its address; \
     if the replacement uses a duplicate address, stop the replacement and restart the \
     original node";
/// The nonce of the `Ping` that asks for proof of life on a pending link. The nonces of `liveness`
/// start at 1.
pub const PROOF_NONCE: u64 = 0;
