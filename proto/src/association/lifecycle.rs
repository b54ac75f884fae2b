//! Connection lifecycle of the association state machine: dialling, backoff, timeouts and shutdown.

use std::time::{Duration, Instant};

use crate::association::control::ControlPdu;
use crate::association::liveness::LivenessAction;
use crate::association::state::{DialPhase, Draining, OutgoingLink, Pending, State};
use crate::association::{Action, Association, LinkId};
use crate::event::Reason;
use crate::link_error::{LinkError, LinkErrorKind};

impl Association {
    pub(super) fn dial(&mut self, now: Instant) {
        self.dial_at = None;
        let link = self.new_link();
        let timeout = self.settings.connect_timeout;
        let outgoing = OutgoingLink {
            id: link,
            phase: DialPhase::Dialing,
            known_before: None,
            until: deadline(now, timeout),
        };
        self.state = State::Pending(Pending { outgoing: Some(outgoing), incoming: None });
        self.actions.push_back(Action::Dial { link, timeout });
    }

    pub(super) fn on_pong(&mut self, now: Instant, link: LinkId) {
        self.confirm_peer(now, link);
        self.select_link(now);
    }

    pub(super) fn on_goodbye(&mut self, now: Instant, link: LinkId) {
        match &mut self.state {
            State::Up(up) if up.link == link => {
                self.actions.push_back(Action::Transmit { link, pdu: ControlPdu::Goodbye });
                self.fence(now, "the peer disconnected gracefully");
                self.close_pending("the peer disconnected gracefully");
                self.state = State::Idle;
                self.disconnected_since = None;
                let message = "the peer disconnected gracefully".to_owned();
                self.actions
                    .push_back(Action::GiveUp { reason: Reason::PeerStopped, why: message });
                if self.is_stopping {
                    self.finish_stop();
                }
            }
            State::Draining(draining) if draining.link == link => {
                draining.goodbye_received = true;
                self.stop_if_drained();
            }
            State::Idle
            | State::Pending(_)
            | State::Up(_)
            | State::Draining(_)
            | State::Backoff { .. } => {
                self.close_for_violation(now, link, "unexpected disconnect message");
            }
        }
    }

    /// Fences the active link, if any: closes the link and stops accepting its frames. A pending
    /// incoming link is kept.
    pub(super) fn fence(&mut self, now: Instant, reason: &'static str) {
        let State::Up(up) = &mut self.state else { return };
        let link = up.link;
        let incoming = up.incoming.take();
        self.disconnected_since.get_or_insert(up.previously_disconnected_since.unwrap_or(now));
        self.state = State::Pending(Pending { outgoing: None, incoming });
        self.actions.push_back(Action::Deactivate { why: reason.to_owned() });
        self.close(link, reason);
    }

    pub(super) fn on_active_link_lost(&mut self, now: Instant, error: LinkError) {
        let State::Up(up) = &mut self.state else { return };
        if now.saturating_duration_since(up.since) >= self.settings.backoff_max {
            self.backoff.reset();
        }
        let incoming = up.incoming.take();
        self.disconnected_since.get_or_insert(up.previously_disconnected_since.unwrap_or(now));
        self.state = State::Pending(Pending { outgoing: None, incoming });
        self.actions.push_back(Action::Deactivate { why: error.to_string() });
        self.last_error = error;
        self.retry_without_links(now);
    }

    pub(super) fn on_outgoing_failed(&mut self, now: Instant, error: LinkError) {
        self.last_error = error;
        self.is_refused = false;
        if let State::Pending(pending) = &mut self.state {
            pending.outgoing = None;
        }
        self.retry_without_links(now);
    }

    /// Continues after a link has ended. If other links remain, the chooser selects among them.
    /// Otherwise, backs off before the next dial, or becomes idle if no link is needed.
    pub(super) fn retry_without_links(&mut self, now: Instant) {
        if matches!(&self.state, State::Pending(Pending { outgoing: None, incoming: None })) {
            if self.is_stopping {
                return self.finish_stop();
            }
            let is_wanted = self.disconnected_since.is_some();
            self.state = if is_wanted { self.back_off(now) } else { State::Idle };
            if std::mem::take(&mut self.give_up_after_pending) && self.is_quarantined() {
                self.give_up_quarantined();
            }
        } else {
            self.select_link(now);
        }
    }

    pub(super) fn on_pending_timeout(&mut self, now: Instant) {
        let State::Pending(pending) = &mut self.state else { return };
        let incoming = pending.incoming.take_if(|link| now >= link.until).map(|link| link.id);
        let outgoing = pending.outgoing.as_ref().filter(|link| now >= link.until);
        let outgoing = outgoing.map(|link| (link.id, matches!(link.phase, DialPhase::Dialing)));
        if let Some(link) = incoming {
            self.close(link, "handshake timed out");
        }
        if let Some((link, was_dialling)) = outgoing {
            let reason = if was_dialling { "dial timed out" } else { HANDSHAKE_UNANSWERED };
            self.close(link, reason);
            self.on_outgoing_failed(now, timeout_error(reason));
        } else if incoming.is_some() {
            self.last_error = timeout_error("handshake timed out");
            self.retry_without_links(now);
        }
    }

    pub(super) fn on_up_timeout(&mut self, now: Instant) {
        let State::Up(up) = &mut self.state else { return };
        let expired = up.incoming.take_if(|link| now >= link.until).map(|link| link.id);
        let link = up.link;
        let ping_interval = self.settings.ping_interval;
        let liveness_timeout = self.settings.liveness_timeout;
        let action = up.liveness.check(now, ping_interval, liveness_timeout);
        if let Some(expired) = expired {
            self.close(expired, "handshake timed out");
        }
        match action {
            LivenessAction::Wait => {}
            LivenessAction::Ping(nonce) => {
                let pdu = ControlPdu::Ping { nonce, received: 0 };
                self.actions.push_back(Action::Transmit { link, pdu });
            }
            LivenessAction::Dead => {
                self.close(link, "liveness timeout: the peer was silent for too long");
                self.on_active_link_lost(
                    now,
                    timeout_error("liveness timeout: the peer was silent for too long"),
                );
            }
        }
    }

    pub(super) fn give_up_at(&self) -> Option<Instant> {
        if matches!(self.state, State::Idle | State::Draining(_)) {
            return None;
        }
        self.disconnected_since.map(|since| deadline(since, self.settings.give_up_after))
    }

    pub(super) fn give_up(&mut self, reason: Reason) {
        self.close_pending("gave up connecting to the peer");
        self.state = State::Idle;
        (self.disconnected_since, self.give_up_after_pending) = (None, false);
        self.backoff.reset();
        self.actions.push_back(Action::GiveUp { reason, why: self.last_error.to_string() });
        if self.is_stopping {
            self.finish_stop();
        }
    }

    pub(super) fn drain(&mut self, now: Instant) {
        let State::Up(up) = &mut self.state else { return };
        let link = up.link;
        let incoming = up.incoming.take();
        if let Some(incoming) = incoming {
            self.close(incoming.id, "this node is shutting down");
        }
        let until = deadline(now, self.settings.drain_timeout);
        self.state =
            State::Draining(Draining { link, until, goodbye_sent: false, goodbye_received: false });
        self.actions.push_back(Action::Flush { link });
    }

    pub(super) fn stop_if_drained(&mut self) {
        let State::Draining(draining) = &self.state else { return };
        if draining.goodbye_sent && draining.goodbye_received {
            let link = draining.link;
            self.has_drained = true;
            self.close(link, GRACEFUL_CLOSE);
            self.finish_stop();
        }
    }

    pub(super) fn finish_stop(&mut self) {
        self.is_stopping = true;
        self.state = State::Idle;
        self.actions.push_back(Action::Stopped);
    }

    /// Closes a link because of a protocol violation by the peer.
    pub(super) fn close_for_violation(&mut self, now: Instant, link: LinkId, reason: &'static str) {
        self.close(link, reason);
        self.handle_link_error(now, link, LinkError::new(LinkErrorKind::Other, reason));
    }

    pub(super) fn close(&mut self, link: LinkId, reason: &'static str) {
        self.actions.push_back(Action::Close { link, why: reason });
    }

    pub(super) fn close_pending(&mut self, reason: &'static str) {
        let State::Pending(pending) = &mut self.state else { return };
        let outgoing = pending.outgoing.take().map(|link| link.id);
        let incoming = pending.incoming.take().map(|link| link.id);
        for link in outgoing.into_iter().chain(incoming) {
            self.close(link, reason);
        }
    }

    fn back_off(&mut self, now: Instant) -> State {
        let latest = deadline(now, self.backoff.next_jittered(&mut self.rng));
        let until = self.dial_at.unwrap_or(latest).max(now).min(latest);
        self.dial_at = Some(until);
        State::Backoff { until }
    }
}

fn timeout_error(message: &str) -> LinkError {
    LinkError::new(LinkErrorKind::Timeout, message)
}

/// Returns `at + wait` without overflowing. A wait of `Duration::MAX` means no deadline.
pub(super) fn deadline(start: Instant, wait: Duration) -> Instant {
    start.checked_add(wait).unwrap_or_else(|| start + FAR_FUTURE)
}

/// The error message for a peer that accepts a connection but does not answer the `Hello`. The
/// small packets that open a connection may get through a path that drops the larger handshake
/// packets.
const HANDSHAKE_UNANSWERED: &str = "the node accepted the connection but did not answer the \
     handshake in time: its process is paused, or large packets are dropped in transit (MTU)";
/// The substitute for an unlimited wait: 30 years, which is longer than any node runs.
const FAR_FUTURE: Duration = Duration::from_secs(30 * 365 * 24 * 60 * 60);
/// The reason for closing a link after both sides have sent `Goodbye`.
pub(super) const GRACEFUL_CLOSE: &str = "both sides disconnected gracefully";
