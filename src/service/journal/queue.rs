//! The records of a group that no member has: who is free takes the next ones, and those that have
//! failed rest meanwhile. While both wait, untried records and repeated ones have the time of the
//! members in equal parts: a try may cost a thousand times what a good record does.
//!
//! Who fails fast is free most often, and would use up the tries of good records. So it does not
//! get the last try of one before those have had it that fare better, and all if it has had it
//! itself. No other try waits for anybody: the others may be slow, and it may be well again.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::follow::{BACKOFF, LONGEST_PAUSE};
use super::retry::{Crashes, RetryPolicy};
use super::source::MOST_BYTES;
use crate::store::Record;

/// Records without a member, by their numbers.
#[derive(Default)]
pub(super) struct Queue {
    records: BTreeMap<u64, Waiting>,
    bytes: usize,
    /// The time that members have spent on untried records, since both kinds wait.
    on_untried: Duration,
    /// And on repeated ones.
    on_repeated: Duration,
}

/// The failures of members with one record.
#[derive(Clone, Copy, Default)]
pub(super) struct Tries {
    pub(super) count: u32,
    /// The bits of these members.
    pub(super) by: u64,
    /// How often the link to a member has ended while that had it.
    pub(super) crashes: Crashes,
}

impl Tries {
    /// Returns whether the record comes alone, in the time that repeated ones have.
    pub(super) fn is_repeated(self) -> bool {
        self.count > 0 || self.crashes.is_suspect()
    }
}

/// A member that takes records.
#[derive(Clone, Copy)]
pub(super) struct Taker {
    /// What it is known by among 64 members; of more, some count as one.
    pub(super) bit: u64,
    /// The bits of all that will be free before long.
    pub(super) all: u64,
    /// The bits of those among them that have fared better lately.
    pub(super) better: u64,
    /// Whether a record is on its node that may be what ends processes. Another such one there
    /// would get the blame too.
    pub(super) has_suspect: bool,
    /// Whether its failures are too many to be the fault of the records.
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
    /// Adds a record that nobody has failed with since it was taken, if somebody had it before.
    pub(super) fn add(&mut self, record: Record, tries: Tries) {
        self.put(Waiting { record, tries, rests_until: None });
    }

    /// Adds a record that somebody has just failed with, and that rests longer each time.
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

    /// Notes the time that a member has spent on a batch.
    pub(super) fn spent(&mut self, is_repeated: bool, time: Duration) {
        let time = time.max(LEAST_SPENT);
        match is_repeated {
            true => self.on_repeated += time,
            false => self.on_untried = (self.on_untried + time).min(self.on_repeated + MOST_OWED),
        }
    }

    /// Returns whether a record is to be repeated next, and not an untried one taken. `has_other`
    /// says that one waits for that elsewhere. A member that `fails_with_all` would only use up its
    /// tries.
    pub(super) fn repeats_next(&mut self, has_other: bool, fails_with_all: bool) -> bool {
        let has_untried = self.untried().is_some();
        let has_due = has_other || self.due(|_| true).is_some();
        let is_owed = self.on_repeated < self.on_untried;
        if has_untried && has_due {
            return is_owed && !fails_with_all;
        }
        let is_out_of_turn = if is_owed { has_untried } else { has_due };
        if is_out_of_turn {
            // Time is not saved up by a kind that has no use for it.
            (self.on_untried, self.on_repeated) = (Duration::ZERO, Duration::ZERO);
        }
        has_due
    }

    /// Returns whether a record has rested that this member may try again.
    pub(super) fn has_due_for(&self, who: Taker) -> bool {
        self.due(|tries| who.may_repeat(tries)).is_some()
    }

    fn untried(&self) -> Option<&Waiting> {
        self.records.values().find(|it| !it.tries.is_repeated())
    }

    /// Returns the one that has waited longest for its next try, of those that are meant.
    fn due(&self, is_meant: impl Fn(Tries) -> bool) -> Option<&Waiting> {
        let now = Instant::now();
        let is_due = |it: &&Waiting| {
            it.tries.is_repeated()
                && it.rests_until.is_none_or(|at| at <= now)
                && is_meant(it.tries)
        };
        self.records.values().filter(is_due).min_by_key(|it| it.rests_until)
    }

    /// Takes the next untried records, up to so many, or one that is to be repeated. That comes
    /// alone, so that nothing waits behind it.
    ///
    /// A member that fails with all gets the newest: the next ones may be a row of bad ones, as
    /// after a restart, when those that have failed before count as untried.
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

    /// Returns whether no more are to be read for now.
    pub(super) fn is_full(&self) -> bool {
        self.records.len() >= MOST_WAITING || self.bytes >= MOST_WAITING_BYTES
    }

    /// Returns the number of the first one.
    pub(super) fn first(&self) -> Option<u64> {
        self.records.keys().next().copied()
    }

    pub(super) fn numbers(&self) -> impl Iterator<Item = u64> {
        self.records.keys().copied()
    }

    /// Returns how long it is until the next one has rested, if some do.
    pub(super) fn rest(&self) -> Option<Duration> {
        let now = Instant::now();
        let ends = self.records.values().filter_map(|it| it.rests_until);
        ends.filter(|at| *at > now).min().map(|at| at - now)
    }
}

/// Records that wait for members before no more are read, and their bytes.
pub(super) const MOST_WAITING: usize = 4_096;
const MOST_WAITING_BYTES: usize = 4 << 20;
/// What a batch counts as at least, so that the kinds take turns whatever the clock shows.
const LEAST_SPENT: Duration = Duration::from_micros(100);
/// How long repeated records may go first for the time that untried ones have had.
const MOST_OWED: Duration = Duration::from_secs(10);
