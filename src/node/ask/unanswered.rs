//! Metrics of unanswered asks, and tracking of the actors whose asks time out.

use std::collections::HashMap;
use std::sync::Arc;
#[cfg(any(test, feature = "admin"))]
use std::time::Duration;
use std::time::Instant;

use crate::event::Reason;
use crate::node::ask::Answer;
use crate::node::clock::now;

/// Counts the asks to a peer that ended without a reply. Asks to built-in services are excluded.
#[derive(Debug, Clone, Default)]
pub(crate) struct Unanswered {
    failed: [u64; Reason::ALL.len()],
    late: u64,
    given_up: u64,
    actor_failed: u64,
    /// The actors whose latest asks timed out, each with the number of timeouts and the time of the
    /// last timeout.
    silent: HashMap<Arc<str>, (u64, Instant)>,
}

/// An actor whose latest asks timed out.
#[cfg(any(test, feature = "admin"))]
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SilentActor {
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
    pub(crate) fn note(&mut self, target: &Arc<str>, answer: Answer<'_>) {
        if !matches!(answer, Answer::Late) && !self.silent.is_empty() {
            self.silent.remove(target);
        }
        let count = match answer {
            Answer::Reply { .. } => None,
            _ if is_service(target) => None,
            Answer::Failed(reason) => self.failed.get_mut(reason as usize),
            Answer::ActorFailed(_) => Some(&mut self.actor_failed),
            Answer::Late => {
                self.note_silence(target);
                Some(&mut self.late)
            }
        };
        count.into_iter().for_each(|count| *count += 1);
    }

    /// Records an ask that was sent, but whose caller stopped waiting.
    pub(crate) fn note_given_up(&mut self, target: &str) {
        self.given_up += u64::from(!is_service(target));
    }

    /// Clears the list of unresponsive actors, because the peer has a new incarnation or is no
    /// longer a member.
    pub(crate) fn forget_silence(&mut self) {
        self.silent.clear();
    }

    fn note_silence(&mut self, target: &Arc<str>) {
        if self.silent.len() < MOST_SILENT || self.silent.contains_key(target) {
            let (asks, last) = self.silent.entry(Arc::clone(target)).or_insert((0, now()));
            (*asks, *last) = (*asks + 1, now());
        }
    }

    /// Returns the actors that have had an ask time out within the last minute, and have not
    /// answered since.
    #[cfg(any(test, feature = "admin"))]
    pub(crate) fn silent(&mut self, now: Instant) -> Vec<SilentActor> {
        self.silent.retain(|_, (_, last)| now < *last + LATELY);
        let actor = |(path, (asks, _)): (&Arc<str>, &(u64, Instant))| SilentActor {
            path: Arc::clone(path),
            asks: *asks,
        };
        self.silent.iter().map(actor).collect()
    }

    /// Adds the counts of another peer.
    pub(crate) fn add(&mut self, other: &Self) {
        self.late += other.late;
        self.given_up += other.given_up;
        self.actor_failed += other.actor_failed;
        self.failed.iter_mut().zip(other.failed).for_each(|(count, more)| *count += more);
    }

    pub(crate) fn counts(&self) -> UnansweredAsks {
        let failed = Reason::ALL.into_iter().zip(self.failed).filter(|(_, count)| *count > 0);
        UnansweredAsks {
            late: self.late,
            given_up: self.given_up,
            actor_failed: self.actor_failed,
            failed: failed.collect(),
        }
    }
}

/// Returns whether a path belongs to a built-in service.
fn is_service(target: &str) -> bool {
    target.starts_with("/system/")
}

/// The maximum number of unresponsive actors tracked per peer.
const MOST_SILENT: usize = 64;
/// How long an actor is reported as unresponsive after its last timeout.
#[cfg(any(test, feature = "admin"))]
const LATELY: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;

    const REPLY: Answer<'static> = Answer::Reply { wire_name: "x", codec: None, payload: &[] };

    #[test]
    fn an_actor_is_silent_from_a_late_ask_to_its_next_reply() {
        let (mut asks, till) = (Unanswered::default(), Arc::from("/user/till"));
        for _ in 0..3 {
            asks.note(&till, Answer::Late);
        }
        asks.note(&Arc::from("/system/state"), Answer::Late);
        assert_eq!(asks.silent(now()), [SilentActor { path: Arc::clone(&till), asks: 3 }]);
        asks.note(&till, REPLY);
        assert_eq!(asks.silent(now()), []);
        asks.note(&till, Answer::Late);
        asks.forget_silence();
        assert_eq!(asks.silent(now()), []);
        asks.note(&till, Answer::Late);
        assert_eq!(asks.silent(now() + LATELY), [], "nobody asks any more");
        assert_eq!(asks.counts(), UnansweredAsks { late: 5, ..UnansweredAsks::default() });
    }

    #[test]
    fn asks_without_a_reply_are_counted_by_reason() {
        let (mut asks, till) = (Unanswered::default(), Arc::from("/user/till"));
        for answer in [
            Answer::Failed(Reason::NoReply),
            Answer::Failed(Reason::NoReply),
            Answer::Failed(Reason::SchemaMismatch),
            Answer::ActorFailed("closed"),
            REPLY,
        ] {
            asks.note(&till, answer);
        }
        asks.note_given_up(&till);
        let mut all = Unanswered::default();
        all.add(&asks);
        all.add(&asks);
        let failed = vec![(Reason::NoReply, 4), (Reason::SchemaMismatch, 2)];
        assert_eq!(all.counts(), UnansweredAsks { late: 0, given_up: 2, actor_failed: 2, failed });
    }
}
