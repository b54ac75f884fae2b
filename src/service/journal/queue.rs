//! The work queue of a worker group: records that are not assigned to any member.
//!
//! An idle member takes the next records, and failed records wait out a backoff. While both untried
//! and repeated records are waiting, each class gets half of the members' time. Time is divided
//! instead of attempts, because a failed attempt may cost a thousand times as much as a good
//! record.
//!
//! A member that fails fast is idle most often, and would use up the attempts of good records. Such
//! a member therefore gets a record's last attempt only after all healthier members have tried the
//! record. If the member has already tried the record, all other members must try it first. Earlier
//! attempts never wait for another member, because the other members may be slow and the failing
//! member may have recovered.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::retry::{Crashes, RetryPolicy};
use super::source::MAX_BATCH_BYTES;
use crate::service::redelivery::{BACKOFF, MAX_BACKOFF};
use crate::store::Record;

/// The unassigned records, ordered by number.
#[derive(Default)]
pub(super) struct Queue {
    records: BTreeMap<u64, QueueEntry>,
    bytes: usize,
    /// The time that members have spent on untried records since both classes began to wait.
    untried_time: Duration,
    /// The time that members have spent on repeated records in the same period.
    repeated_time: Duration,
}

/// The failure history of one record.
#[derive(Clone, Copy, Default)]
pub(super) struct Attempts {
    pub(super) count: u32,
    /// The bit mask of the members that have failed on the record.
    pub(super) failed_members: u64,
    /// How often the link to a member was lost while the member had the record.
    pub(super) crashes: Crashes,
}

impl Attempts {
    /// Returns whether the record belongs to the repeated class. A repeated record is delivered
    /// alone, and is charged to that class's time.
    pub(super) fn is_repeated(self) -> bool {
        self.count > 0 || self.crashes.is_suspect()
    }
}

/// The scheduling information about a member that takes records from the queue.
#[derive(Clone, Copy)]
pub(super) struct Assignee {
    /// The bit that identifies the member in a mask. With more than 64 members, some members share
    /// a bit.
    pub(super) bit: u64,
    /// The mask of all members that are expected to be idle soon.
    pub(super) candidates: u64,
    /// The subset of `candidates` that has recently been healthier than this member.
    pub(super) healthier: u64,
    /// Whether the member's node already has a record that is suspected of crashing processes. A
    /// second suspect on the same node would be blamed for the same crash.
    pub(super) has_suspect: bool,
    /// Whether the member has failed too often for the records to be the cause.
    pub(super) always_fails: bool,
    /// Identifies the last attempt of a record. Set only if the member has just failed.
    pub(super) last_attempt_policy: Option<RetryPolicy>,
}

impl Assignee {
    fn may_repeat(self, attempts: Attempts) -> bool {
        let is_last =
            self.last_attempt_policy.is_some_and(|policy| policy.is_last_attempt(attempts.count));
        let must_try_first =
            if attempts.failed_members & self.bit == 0 { self.healthier } else { self.candidates };
        (!is_last || attempts.failed_members & must_try_first == must_try_first)
            && !(self.has_suspect && attempts.crashes.is_suspect())
    }
}

struct QueueEntry {
    record: Record,
    attempts: Attempts,
    backoff_until: Option<Instant>,
}

impl Queue {
    /// Adds a record without a backoff. The record is either new, or was returned without a failed
    /// attempt.
    pub(super) fn add(&mut self, record: Record, attempts: Attempts) {
        self.insert(QueueEntry { record, attempts, backoff_until: None });
    }

    /// Adds a record that has just failed. The backoff grows with each attempt.
    pub(super) fn add_failed(&mut self, record: Record, attempts: Attempts) {
        let delay = BACKOFF.delay_after(attempts.count.saturating_sub(1));
        let delay = if attempts.crashes.is_culprit() { MAX_BACKOFF } else { delay };
        let backoff_until = Some(Instant::now() + delay);
        self.insert(QueueEntry { record, attempts, backoff_until });
    }

    fn insert(&mut self, entry: QueueEntry) {
        self.bytes += entry.record.size();
        self.records.insert(entry.record.number, entry);
    }

    /// Charges the time that a member spent on a batch to the repeated or the untried class.
    pub(super) fn charge(&mut self, is_repeated: bool, time: Duration) {
        let time = time.max(MIN_CHARGE);
        if is_repeated {
            self.repeated_time += time
        } else {
            self.untried_time =
                (self.untried_time + time).min(self.repeated_time + MAX_RETRY_CREDIT)
        }
    }

    /// Returns whether the next assignment should be a repeated record instead of untried records.
    ///
    /// `has_external_retry` means that a retry is waiting outside this queue. A member that
    /// `always_fails` prefers untried records, because the member would only use up the attempts of
    /// a repeated record.
    pub(super) fn should_repeat_next(
        &mut self,
        has_external_retry: bool,
        always_fails: bool,
    ) -> bool {
        let has_untried = self.first_untried().is_some();
        let has_due = has_external_retry || self.next_due(|_| true).is_some();
        let has_credit = self.repeated_time < self.untried_time;
        if has_untried && has_due {
            return has_credit && !always_fails;
        }
        let is_out_of_turn = if has_credit { has_untried } else { has_due };
        if is_out_of_turn {
            // A class without waiting records does not accumulate credit.
            (self.untried_time, self.repeated_time) = (Duration::ZERO, Duration::ZERO);
        }
        has_due
    }

    /// Returns whether a repeated record is due that the member `assignee` may attempt.
    pub(super) fn has_due_for(&self, assignee: Assignee) -> bool {
        self.next_due(|attempts| assignee.may_repeat(attempts)).is_some()
    }

    fn first_untried(&self) -> Option<&QueueEntry> {
        self.records.values().find(|entry| !entry.attempts.is_repeated())
    }

    /// Returns the repeated record that has been due the longest, among those that `predicate`
    /// accepts.
    fn next_due(&self, predicate: impl Fn(Attempts) -> bool) -> Option<&QueueEntry> {
        let now = Instant::now();
        let is_due = |entry: &&QueueEntry| {
            entry.attempts.is_repeated()
                && entry.backoff_until.is_none_or(|deadline| deadline <= now)
                && predicate(entry.attempts)
        };
        self.records.values().filter(is_due).min_by_key(|entry| entry.backoff_until)
    }

    /// Removes and returns up to `limit` untried records, or a single repeated record. A repeated
    /// record is delivered alone, so that no other record waits behind it.
    ///
    /// A member that fails on every record gets the newest untried record, because the oldest
    /// records may be a series of bad records. This happens after a restart, when previously failed
    /// records count as untried.
    pub(super) fn take(
        &mut self,
        limit: usize,
        prefer_repeated: bool,
        assignee: Assignee,
    ) -> Vec<(Record, Attempts)> {
        let untried = || {
            if assignee.always_fails {
                self.records.values().rev().find(|entry| !entry.attempts.is_repeated())
            } else {
                self.first_untried()
            }
        };
        let due = prefer_repeated
            .then(|| self.next_due(|attempts| assignee.may_repeat(attempts)))
            .flatten();
        let Some(first) = due.or_else(untried) else { return Vec::new() };
        let number = first.record.number;
        let mut bytes = 0;
        let limit = if first.attempts.is_repeated() { 1 } else { limit.max(1) };
        let following = self.records.range(number..).map(|(_, entry)| entry);
        let same_class = following
            .filter(|entry| entry.attempts.is_repeated() == first.attempts.is_repeated())
            .take(limit)
            .take_while(|entry| {
                bytes += entry.record.size();
                entry.record.number == number || bytes <= MAX_BATCH_BYTES
            });
        let numbers: Vec<_> = same_class.map(|entry| entry.record.number).collect();
        let taken = numbers.iter().filter_map(|number| self.records.remove(number));
        let taken: Vec<_> = taken.map(|entry| (entry.record, entry.attempts)).collect();
        self.bytes -= taken.iter().map(|(record, _)| record.size()).sum::<usize>();
        taken
    }

    pub(super) fn len(&self) -> usize {
        self.records.len()
    }

    /// Returns whether the queue is full, in which case no more records should be read.
    pub(super) fn is_full(&self) -> bool {
        self.records.len() >= MAX_QUEUED_RECORDS || self.bytes >= MAX_QUEUED_BYTES
    }

    /// Returns the lowest record number in the queue.
    pub(super) fn first(&self) -> Option<u64> {
        self.records.keys().next().copied()
    }

    pub(super) fn numbers(&self) -> impl Iterator<Item = u64> {
        self.records.keys().copied()
    }

    /// Returns the time until the next backoff expires, or `None` if no record is backing off.
    pub(super) fn next_backoff_expiry(&self) -> Option<Duration> {
        let now = Instant::now();
        let deadlines = self.records.values().filter_map(|entry| entry.backoff_until);
        deadlines.filter(|deadline| *deadline > now).min().map(|deadline| deadline - now)
    }
}

/// The number of queued records, and their size in bytes, at which reading pauses.
pub(super) const MAX_QUEUED_RECORDS: usize = 4_096;
const MAX_QUEUED_BYTES: usize = 4 << 20;
/// The minimum time charged for a batch, so that the classes alternate regardless of the clock's
/// resolution.
const MIN_CHARGE: Duration = Duration::from_micros(100);
/// The maximum credit that repeated records accumulate for the time spent on untried records.
const MAX_RETRY_CREDIT: Duration = Duration::from_secs(10);
