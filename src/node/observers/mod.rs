//! Observability: counts, logs and publishes dead letters and events.
//!
//! The counters are exact. The streams are bounded, and a lagging subscriber receives the number of
//! missed items. Log lines are throttled: identical dead letters are logged once per 10 s, followed
//! by a count, and refused syncs and unreadable gossip once a minute per peer.

mod counters;
mod streams;

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::sleep;

pub(crate) use self::counters::Counters;
use self::counters::ReasonCounters;
pub use self::counters::RoundTrips;
pub use self::streams::{DeadLetterStream, EventStream, Observed};
pub(crate) use self::streams::{Publisher, Subscription};
use crate::address::{Address, Uid};
use crate::diagnostic::Code;
use crate::event::{DeadLetter, NodeEvent, Reason};
use crate::logging::{Throttle, print_without_subscriber};
use crate::node::clock::now;
use crate::node::diagnostics::{HandshakeFailure, Registry};
use crate::path::ActorPath;
use crate::settings::ObserveSettings;
use crate::transport::LinkError;

/// Logs a warning, escaped to a single line.
pub(crate) fn log_warning(message: &str) {
    tracing::warn!("{}", crate::event::OneLine(message));
}

/// Logs an unexpected error. `context` states what failed, and is the log message.
pub(crate) fn log_error(error: &dyn std::fmt::Display, context: &str) {
    tracing::error!(%error, "{context}");
}

/// Logs that this node produced an invalid frame, which indicates a bug.
pub(crate) fn log_invalid_own_frame(error: &dyn std::fmt::Display) {
    log_error(error, "this node produced an invalid frame; this is a bug");
}

/// Counts and publishes dead letters and events.
#[derive(Debug)]
pub(crate) struct Observers {
    /// The address of the observed node.
    pub(crate) local: Address,
    pub(crate) counters: Counters,
    dead_letter_counts: ReasonCounters,
    refused_by_peers: ReasonCounters,
    dead_letters: Publisher<DeadLetter>,
    events: Publisher<NodeEvent>,
    /// The typed form of the events that report failed handshakes.
    pub(crate) handshakes: Publisher<HandshakeFailure>,
    pub(crate) diagnostics: Registry,
    /// Throttles log lines about events, separately from log lines about problems.
    event_throttle: Throttle,
    /// Throttles log lines about dead letters, so that a flood of dead letters does not hide the
    /// cause.
    dead_letter_throttle: Throttle,
    /// Suppresses log lines about duplicates of a recent dead letter.
    duplicate_throttle: Throttle,
    refused_ask_throttle: Throttle,
    last_dead_letter_logged_at: Mutex<Option<Instant>>,
    dead_letter_suppressed: Notify,
}

/// The period during which duplicates of a dead letter are not logged.
const DUPLICATE_SUPPRESSION_PERIOD: Duration = Duration::from_secs(10);

impl Observers {
    pub(crate) fn new(local: Address, settings: &ObserveSettings) -> Self {
        Self {
            local,
            counters: Counters::default(),
            dead_letter_counts: ReasonCounters::default(),
            refused_by_peers: ReasonCounters::default(),
            dead_letters: Publisher::new(settings.stream_capacity),
            events: Publisher::new(settings.stream_capacity),
            handshakes: Publisher::new(settings.stream_capacity),
            diagnostics: Registry::new(settings.log_lines_per_second),
            event_throttle: Throttle::new(settings.log_lines_per_second),
            dead_letter_throttle: Throttle::new(settings.log_lines_per_second),
            duplicate_throttle: Throttle::repeats_only(DUPLICATE_SUPPRESSION_PERIOD),
            refused_ask_throttle: Throttle::new(settings.log_lines_per_second),
            last_dead_letter_logged_at: Mutex::default(),
            dead_letter_suppressed: Notify::new(),
        }
    }

    /// Records a dead letter. `describe` is called only if the throttle admits a log line or the
    /// stream has a subscriber.
    pub(crate) fn dead_letter(
        &self,
        reason: Reason,
        count: u64,
        describe: impl FnOnce() -> DeadLetter,
    ) {
        self.dead_letter_counts.add(reason, count);
        // The caller of a cancelled ask wants it to be skipped, so there is nothing to warn about.
        if reason != Reason::Cancelled {
            self.publish(count, describe);
        } else if self.dead_letters.has_subscribers() {
            self.dead_letters.publish(describe());
        }
    }

    /// Records a dead letter that a peer reported.
    pub(crate) fn refused_by_peer(
        &self,
        reason: Reason,
        count: u64,
        describe: impl FnOnce() -> DeadLetter,
    ) {
        self.refused_by_peers.add(reason, count);
        self.publish(count, describe);
    }

    fn publish(&self, count: u64, describe: impl FnOnce() -> DeadLetter) {
        if count == 0 {
            return;
        }
        let admitted = self.dead_letter_throttle.admit();
        if admitted.is_none() {
            self.dead_letter_suppressed.notify_one();
            if !self.dead_letters.has_subscribers() {
                return;
            }
        }
        let letter = describe();
        if let Some(held_back) = admitted {
            self.log_dead_letter(&letter, count, held_back.unwrap_or_default());
        }
        self.dead_letters.publish(letter);
    }

    fn log_dead_letter(&self, letter: &DeadLetter, count: u64, held_back: u64) {
        let DeadLetter { reason, target, manifest, peer, detail, .. } = letter;
        self.duplicate_throttle.hold_back(held_back);
        let Some(held_back) =
            self.duplicate_throttle.admit_once((reason, target, manifest, peer, detail))
        else {
            return self.dead_letter_suppressed.notify_one();
        };
        *self.last_dead_letter_logged_at.lock() = Some(now());
        tracing::warn!(
            %reason, count, held_back,
            target_path = target.as_ref().map(tracing::field::display),
            manifest = manifest.as_deref(),
            peer = peer.as_ref().map(tracing::field::display),
            detail = detail.as_deref(),
            remedy = reason.remedy(),
            "dead letter"
        );
        match reason.remedy() {
            Some(remedy) => {
                print_without_subscriber(format_args!("dead letter: {letter} ({remedy})"));
            }
            None => print_without_subscriber(format_args!("dead letter: {letter}")),
        }
    }

    /// Logs that an ask of this node was refused, if the reason indicates a mistake. The caller's
    /// error holds only the reason, so this line supplies the path and the type.
    pub(crate) fn ask_refused(&self, reason: Reason, target: &ActorPath, manifest: &str) {
        let Some(remedy) = reason.remedy() else { return };
        let Some(held_back) = self.refused_ask_throttle.admit_once((reason, target, manifest))
        else {
            return;
        };
        tracing::warn!(%reason, target_path = %target, manifest, remedy, held_back, "ask refused");
        print_without_subscriber(format_args!("ask refused: {manifest} for {target}: {reason}"));
    }

    /// Logs the number of dead letters whose log lines were suppressed and have not been counted in
    /// another line.
    fn log_suppressed_dead_letters(&self) {
        let count =
            self.dead_letter_throttle.take_held_back() + self.duplicate_throttle.take_held_back();
        if count > 0 && self.last_dead_letter_logged_at.lock().is_some() {
            tracing::warn!("{count} more dead letters were not logged individually");
        }
    }

    /// Logs and publishes an event. A failure that recurs is logged once a minute.
    pub(crate) fn event(&self, event: NodeEvent) {
        use NodeEvent::{GaveUp, Introduced, QuarantinedBy};
        let admitted = match &event {
            GaveUp { peer, .. } => self.event_throttle.admit_once(("gave up", peer)),
            Introduced { .. } | QuarantinedBy { .. } => {
                self.event_throttle.admit_once(event.to_string())
            }
            _ => self.event_throttle.admit(),
        };
        match admitted {
            Some(held_back) => tracing::info!(held_back, "{event}"),
            None => tracing::debug!("{event}"),
        }
        self.events.publish(event);
    }

    /// Publishes an event without logging.
    pub(crate) fn publish_event(&self, event: NodeEvent) {
        self.events.publish(event);
    }

    /// Counts and publishes a failed handshake without logging.
    pub(crate) fn publish_handshake(&self, failure: HandshakeFailure) {
        Counters::add(&self.counters.handshakes_refused, 1);
        self.events.publish(failure.event());
        self.handshakes.publish(failure);
    }

    /// Records a failed handshake that an operator has to resolve.
    pub(crate) fn handshake_alarm(&self, failure: HandshakeFailure) {
        // A problem with this node's certificate is reported separately, and clears when the
        // certificate is renewed.
        if failure.error.code() == Code::NodeCertificate {
            return self.handshake_notice(failure);
        }
        self.diagnostics.report_handshake(failure.clone());
        self.publish_handshake(failure);
    }

    /// Calls [`handshake_alarm`](Self::handshake_alarm) for a failed handshake with a known peer.
    pub(crate) fn refused(&self, peer: &Address, uid: Option<Uid>, error: LinkError) {
        self.handshake_alarm(HandshakeFailure::of_peer(peer, uid, error));
    }

    /// Records a failed handshake that needs no action. The failure is logged once a minute for
    /// each peer.
    pub(crate) fn handshake_notice(&self, failure: HandshakeFailure) {
        let peer = failure.host().or(failure.peer.as_ref().map(Address::as_str));
        if let Some(held_back) = self.event_throttle.admit_once((peer, failure.error.summary())) {
            tracing::info!(held_back, "{}", failure.describe());
        }
        self.publish_handshake(failure);
    }

    pub(crate) fn dead_letters(&self) -> DeadLetterStream {
        DeadLetterStream::new(&self.dead_letters)
    }

    pub(crate) fn events(&self) -> EventStream {
        EventStream::new(&self.events)
    }

    /// Logs when problems expire and when bursts of dead letters end. Never returns.
    pub(crate) async fn run(&self) {
        let letters = async {
            loop {
                self.dead_letter_suppressed.notified().await;
                // If the burst continues, the next dead letter is logged before this sleep ends,
                // and that line includes the suppressed count.
                sleep(DUPLICATE_SUPPRESSION_PERIOD + Duration::from_secs(1)).await;
                let last = *self.last_dead_letter_logged_at.lock();
                if last.is_some_and(|at| now() >= at + DUPLICATE_SUPPRESSION_PERIOD) {
                    self.log_suppressed_dead_letters();
                }
            }
        };
        tokio::join!(biased; letters, self.diagnostics.run());
    }

    /// Closes the streams. Called once the node can produce no further events.
    pub(crate) fn close(&self) {
        self.log_suppressed_dead_letters();
        self.dead_letters.close();
        self.events.close();
        self.handshakes.close();
    }

    /// Returns the nonzero dead letter counts, by reason.
    pub(crate) fn dead_letter_counts(&self) -> Vec<(Reason, u64)> {
        self.dead_letter_counts.non_zero()
    }

    /// Returns the nonzero counts of messages that peers reported as refused, by reason.
    pub(crate) fn refused_by_peers(&self) -> Vec<(Reason, u64)> {
        self.refused_by_peers.non_zero()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn lagging_subscriber_gets_missed_count_and_counters_stay_exact() {
        let mut settings = ObserveSettings::default();
        (settings.stream_capacity, settings.log_lines_per_second) = (2, 0);
        let observers = Observers::new("mem://Test@here:1".parse().unwrap(), &settings);
        let mut stream = observers.dead_letters();
        for _ in 0..5 {
            observers.dead_letter(Reason::UnknownPath, 1, || DeadLetter::new(Reason::UnknownPath));
        }
        assert_eq!(stream.next().await, Some(Observed::Missed(3)));
        assert_eq!(observers.dead_letter_counts(), [(Reason::UnknownPath, 5)]);
    }
}
