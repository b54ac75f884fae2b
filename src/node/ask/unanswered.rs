//! Metrics of unanswered asks, and tracking of the actors whose asks time out.

use std::sync::Arc;
#[cfg(any(test, feature = "admin", feature = "entities"))]
use std::time::Duration;
use std::time::Instant;

use crate::deterministic::HashMap;
use crate::event::Reason;
use crate::node::ask::Answer;
use crate::node::clock::now;

/// Counts the asks to a peer that ended without a reply. Asks to built-in services are excluded.
#[derive(Debug, Clone, Default)]
pub(crate) struct Unanswered {
    failed: [u64; Reason::ALL.len()],
    timed_out: u64,
    cancelled: u64,
    actor_failed: u64,
    /// The actors whose latest asks timed out, each with the number of timeouts and the time of the
    /// last timeout.
    unresponsive: HashMap<Arc<str>, (u64, Instant)>,
}

/// An actor whose latest asks timed out.
#[cfg(any(test, feature = "admin", feature = "entities"))]
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct UnresponsiveActor {
    /// The actor's local path.
    pub(crate) path: Arc<str>,
    /// The number of asks that have timed out since the actor's last reply.
    pub(crate) asks: u64,
}

/// Counts of the asks that ended without a reply, by cause.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct UnansweredAsks {
    /// The number of asks that timed out.
    pub late: u64,
    /// The number of asks whose caller stopped waiting.
    pub given_up: u64,
    /// The number of asks that the actor failed with an error message.
    pub actor_failed: u64,
    /// The number of asks that failed for each `Reason`. Reasons with a count of zero are omitted.
    pub failed: Vec<(Reason, u64)>,
}

impl Unanswered {
    /// Records the outcome of an ask.
    pub(crate) fn record(&mut self, target: &Arc<str>, answer: Answer<'_>) {
        if !matches!(answer, Answer::TimedOut) && !self.unresponsive.is_empty() {
            self.unresponsive.remove(target);
        }
        let count = match answer {
            Answer::Reply(_) => None,
            _ if is_service(target) => None,
            Answer::Failed(reason) => self.failed.get_mut(reason as usize),
            Answer::ActorFailed(_) => Some(&mut self.actor_failed),
            Answer::TimedOut => {
                self.record_timeout(target);
                Some(&mut self.timed_out)
            }
        };
        if let Some(count) = count {
            *count += 1;
        }
    }

    /// Records an ask that was sent, but whose caller stopped waiting.
    pub(crate) fn record_cancelled(&mut self, target: &str) {
        self.cancelled += u64::from(!is_service(target));
    }

    /// Clears the list of unresponsive actors, because the peer has a new incarnation or is no
    /// longer a member.
    pub(crate) fn clear_unresponsive(&mut self) {
        self.unresponsive.clear();
    }

    fn record_timeout(&mut self, target: &Arc<str>) {
        if self.unresponsive.len() < MAX_UNRESPONSIVE || self.unresponsive.contains_key(target) {
            let (asks, last) = self.unresponsive.entry(Arc::clone(target)).or_insert((0, now()));
            (*asks, *last) = (*asks + 1, now());
        }
    }

    /// Returns the actors that have had an ask time out within the last minute, and have not
    /// answered since.
    #[cfg(any(test, feature = "admin", feature = "entities"))]
    pub(crate) fn unresponsive(&mut self, now: Instant) -> Vec<UnresponsiveActor> {
        self.unresponsive.retain(|_, (_, last)| now < *last + RETENTION);
        let actor = |(path, (asks, _)): (&Arc<str>, &(u64, Instant))| UnresponsiveActor {
            path: Arc::clone(path),
            asks: *asks,
        };
        self.unresponsive.iter().map(actor).collect()
    }

    /// Adds the counts of another peer.
    pub(crate) fn add(&mut self, other: &Self) {
        self.timed_out += other.timed_out;
        self.cancelled += other.cancelled;
        self.actor_failed += other.actor_failed;
        for (count, more) in self.failed.iter_mut().zip(other.failed) {
            *count += more;
        }
    }

    pub(crate) fn counts(&self) -> UnansweredAsks {
        let failed = Reason::ALL.into_iter().zip(self.failed).filter(|(_, count)| *count > 0);
        UnansweredAsks {
            late: self.timed_out,
            given_up: self.cancelled,
            actor_failed: self.actor_failed,
            failed: failed.collect(),
        }
    }
}

/// Returns whether a path belongs to a built-in service.
pub(super) fn is_service(target: &str) -> bool {
    target.starts_with("/system/")
}

/// The maximum number of unresponsive actors tracked per peer.
const MAX_UNRESPONSIVE: usize = 64;
/// How long an actor is reported as unresponsive after its last timeout.
#[cfg(any(test, feature = "admin", feature = "entities"))]
const RETENTION: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;

    const REPLY: Answer<'static> =
        Answer::Reply(crate::node::ask::EncodedReply::plain("x", None, &[]));

    #[test]
    fn actor_is_unresponsive_from_timeout_until_next_reply() {
        let mut asks = Unanswered::default();
        let till = Arc::from("/user/till");
        for _ in 0..3 {
            asks.record(&till, Answer::TimedOut);
        }
        asks.record(&Arc::from("/system/state"), Answer::TimedOut);
        assert_eq!(
            asks.unresponsive(now()),
            [UnresponsiveActor { path: Arc::clone(&till), asks: 3 }]
        );
        asks.record(&till, REPLY);
        assert_eq!(asks.unresponsive(now()), []);
        asks.record(&till, Answer::TimedOut);
        asks.clear_unresponsive();
        assert_eq!(asks.unresponsive(now()), []);
        asks.record(&till, Answer::TimedOut);
        assert_eq!(
            asks.unresponsive(now() + RETENTION),
            [],
            "the entry expires without further timeouts"
        );
        assert_eq!(asks.counts(), UnansweredAsks { late: 5, ..UnansweredAsks::default() });
    }

    #[test]
    fn asks_without_a_reply_are_counted_by_reason() {
        let mut asks = Unanswered::default();
        let till = Arc::from("/user/till");
        for answer in [
            Answer::Failed(Reason::NoReply),
            Answer::Failed(Reason::NoReply),
            Answer::Failed(Reason::SchemaMismatch),
            Answer::ActorFailed("closed"),
            REPLY,
        ] {
            asks.record(&till, answer);
        }
        asks.record_cancelled(&till);
        let mut total = Unanswered::default();
        total.add(&asks);
        total.add(&asks);
        let failed = vec![(Reason::NoReply, 4), (Reason::SchemaMismatch, 2)];
        assert_eq!(
            total.counts(),
            UnansweredAsks { late: 0, given_up: 2, actor_failed: 2, failed }
        );
    }
}
