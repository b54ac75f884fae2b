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

use super::follow::{BACKOFF, LONGEST_PAUSE};
use super::retry::{Crashes, RetryPolicy};
use super::source::MOST_BYTES;
use crate::store::Record;

/// The unassigned records, ordered by number.
#[derive(Default)]
pub(super) struct Queue {
    records: BTreeMap<u64, Waiting>,
    bytes: usize,
    /// The time that members have spent on untried records since both classes began to wait.
    on_untried: Duration,
    /// The time that members have spent on repeated records in the same period.
    on_repeated: Duration,
}

/// The failure history of one record.
#[derive(Clone, Copy, Default)]
pub(super) struct Tries {
    pub(super) count: u32,
    /// The bit mask of the members that have failed on the record.
    pub(super) by: u64,
    /// How often the link to a member was lost while the member had the record.
    pub(super) crashes: Crashes,
}

impl Tries {
    /// Returns whether the record belongs to the repeated class. A repeated record is delivered
    /// alone, and is charged to that class's time.
    pub(super) fn is_repeated(self) -> bool {
        self.count > 0 || self.crashes.is_suspect()
    }
}

/// The scheduling information about a member that takes records from the queue.
#[derive(Clone, Copy)]
pub(super) struct Taker {
    /// The bit that identifies the member in a mask. With more than 64 members, some members share
    /// a bit.
    pub(super) bit: u64,
    /// The mask of all members that are expected to be idle soon.
    pub(super) all: u64,
    /// The subset of `all` that has recently been healthier than this member.
    pub(super) better: u64,
    /// Whether the member's node already has a record that is suspected of crashing processes. A
    /// second suspect on the same node would be blamed for the same crash.
    pub(super) has_suspect: bool,
    /// Whether the member has failed too often for the records to be the cause.
    pub(super) fails_with_all: bool,
    /// Identifies the last attempt of a record. Set only if the member has just failed.
    pub(super) last_try: Option<RetryPolicy>,
}

impl Taker {
    fn may_repeat(self, tries: Tries) -> bool {
        let is_last = self.last_try.is_some_and(|policy| policy.is_last_attempt(tries.count));
        let before = if tries.by & self.bit == 0 { self.better } else { self.all };
        (!is_last || tries.by & before == before)
            && !(self.has_suspect && tries.crashes.is_suspect())
    }
}

struct Waiting {
    record: Record,
    tries: Tries,
    rests_until: Option<Instant>,
}

impl Queue {
    /// Adds a record without a backoff. The record is either new, or was returned without a failed
    /// attempt.
    pub(super) fn add(&mut self, record: Record, tries: Tries) {
        self.put(Waiting { record, tries, rests_until: None });
    }

    /// Adds a record that has just failed. The backoff grows with each attempt.
    pub(super) fn add_failed(&mut self, record: Record, tries: Tries) {
        let pause = BACKOFF.delay_after(tries.count.saturating_sub(1));
        let pause = if tries.crashes.is_to_blame() { LONGEST_PAUSE } else { pause };
        let rests_until = Some(Instant::now() + pause);
        self.put(Waiting { record, tries, rests_until });
    }

    fn put(&mut self, waiting: Waiting) {
        self.bytes += waiting.record.size();
        self.records.insert(waiting.record.number, waiting);
    }

    /// Charges the time that a member spent on a batch to the repeated or the untried class.
    pub(super) fn spent(&mut self, is_repeated: bool, time: Duration) {
        let time = time.max(LEAST_SPENT);
        match is_repeated {
            true => self.on_repeated += time,
            false => self.on_untried = (self.on_untried + time).min(self.on_repeated + MOST_OWED),
        }
    }

    /// Returns whether the next assignment should be a repeated record instead of untried records.
    ///
    /// `has_other` means that a retry is waiting outside this queue. A member that `fails_with_all`
    /// prefers untried records, because the member would only use up the attempts of a repeated
    /// record.
    pub(super) fn repeats_next(&mut self, has_other: bool, fails_with_all: bool) -> bool {
        let has_untried = self.untried().is_some();
        let has_due = has_other || self.due(|_| true).is_some();
        let is_owed = self.on_repeated < self.on_untried;
        if has_untried && has_due {
            return is_owed && !fails_with_all;
        }
        let is_out_of_turn = if is_owed { has_untried } else { has_due };
        if is_out_of_turn {
            // A class without waiting records does not accumulate credit.
            (self.on_untried, self.on_repeated) = (Duration::ZERO, Duration::ZERO);
        }
        has_due
    }

    /// Returns whether a repeated record is due that the member `who` may attempt.
    pub(super) fn has_due_for(&self, who: Taker) -> bool {
        self.due(|tries| who.may_repeat(tries)).is_some()
    }

    fn untried(&self) -> Option<&Waiting> {
        self.records.values().find(|it| !it.tries.is_repeated())
    }

    /// Returns the repeated record that has been due the longest, among those that `is_meant`
    /// accepts.
    fn due(&self, is_meant: impl Fn(Tries) -> bool) -> Option<&Waiting> {
        let now = Instant::now();
        let is_due = |it: &&Waiting| {
            it.tries.is_repeated()
                && it.rests_until.is_none_or(|at| at <= now)
                && is_meant(it.tries)
        };
        self.records.values().filter(is_due).min_by_key(|it| it.rests_until)
    }

    /// Removes and returns up to `most` untried records, or a single repeated record. A repeated
    /// record is delivered alone, so that no other record waits behind it.
    ///
    /// A member that fails on every record gets the newest untried record, because the oldest
    /// records may be a series of bad records. This happens after a restart, when previously failed
    /// records count as untried.
    pub(super) fn take(&mut self, most: usize, repeats: bool, who: Taker) -> Vec<(Record, Tries)> {
        let untried = || match who.fails_with_all {
            true => self.records.values().rev().find(|it| !it.tries.is_repeated()),
            false => self.untried(),
        };
        let due = repeats.then(|| self.due(|tries| who.may_repeat(tries))).flatten();
        let Some(first) = due.or_else(untried) else { return Vec::new() };
        let (number, mut bytes) = (first.record.number, 0);
        let most = if first.tries.is_repeated() { 1 } else { most.max(1) };
        let behind = self.records.range(number..).map(|(_, it)| it);
        let alike = behind
            .filter(|it| it.tries.is_repeated() == first.tries.is_repeated())
            .take(most)
            .take_while(|it| {
                bytes += it.record.size();
                it.record.number == number || bytes <= MOST_BYTES
            });
        let numbers: Vec<_> = alike.map(|it| it.record.number).collect();
        let taken = numbers.iter().filter_map(|number| self.records.remove(number));
        let taken: Vec<_> = taken.map(|it| (it.record, it.tries)).collect();
        self.bytes -= taken.iter().map(|(record, _)| record.size()).sum::<usize>();
        taken
    }

    pub(super) fn len(&self) -> usize {
        self.records.len()
    }

    /// Returns whether the queue is full, in which case no more records should be read.
    pub(super) fn is_full(&self) -> bool {
        self.records.len() >= MOST_WAITING || self.bytes >= MOST_WAITING_BYTES
    }

    /// Returns the lowest record number in the queue.
    pub(super) fn first(&self) -> Option<u64> {
        self.records.keys().next().copied()
    }

    pub(super) fn numbers(&self) -> impl Iterator<Item = u64> {
        self.records.keys().copied()
    }

    /// Returns the time until the next backoff expires, or `None` if no record is backing off.
    pub(super) fn rest(&self) -> Option<Duration> {
        let now = Instant::now();
        let ends = self.records.values().filter_map(|it| it.rests_until);
        ends.filter(|at| *at > now).min().map(|at| at - now)
    }
}

/// The number of queued records, and their size in bytes, at which reading pauses.
pub(super) const MOST_WAITING: usize = 4_096;
const MOST_WAITING_BYTES: usize = 4 << 20;
/// The minimum time charged for a batch, so that the classes alternate regardless of the clock's
/// resolution.
const LEAST_SPENT: Duration = Duration::from_micros(100);
/// The maximum credit that repeated records accumulate for the time spent on untried records.
const MOST_OWED: Duration = Duration::from_secs(10);
