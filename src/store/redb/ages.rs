//! How old records are, whatever one of their times says.
//!
//! Times go on from the last record, so one from a clock that was ahead makes those of all later
//! records wrong. So a record that has come while this process runs is as old as this process has
//! known it. An earlier one is as old as its time says by the earliest time of day that any look at
//! the clock has given, or as a mark says, which is left when times are ahead of the clock. The
//! store keeps that look for as long as the machine runs, so a clock that was set ahead since then
//! makes nothing old. One from a clock that was behind has the time of the record before, and is
//! taken for as old by later processes.

use std::collections::VecDeque;
use std::time::Duration;

use redb::{ReadableTable, TableDefinition};

use super::apply::SET_BACK;
use super::schema::{Failure, Head};
use super::writer::{Open, Tail, Writer};
use crate::store::clock::{boot, micros, present, uptime};

/// The time of day, by all looks at the clock of this process, and the earliest one of those before
/// it.
#[derive(Default)]
pub(super) struct Day {
    /// The time of the first look, and the earliest and latest begin of the other clock.
    looks: Option<(Duration, u64, u64)>,
    /// The begin that the store has.
    pub(super) kept: Option<u64>,
}

/// What this process knows of the age of the records of one journal.
#[derive(Default)]
pub(super) struct Ages {
    /// Last records, and when each was the last one.
    seen: VecDeque<(u64, Duration)>,
    /// The last one that was seen for as long as records are kept.
    old: u64,
    /// The last one that has a mark.
    marked: u64,
}

/// The time of day at which a record was there, by its journal and its number.
pub(super) const SEEN: TableDefinition<'_, (u32, u64), u64> = TableDefinition::new("seen");
/// The first look at the clock and the earliest begin that one gave, while the machine runs.
pub(super) const LOOKS: TableDefinition<'_, u128, (u64, u64)> = TableDefinition::new("looks");

impl Writer {
    /// Returns the first record that is younger than `time`, or the last one.
    pub(super) fn first_young(
        &mut self,
        open: &Open<'_>,
        tail: &Tail,
        time: Duration,
        first: u64,
    ) -> Result<u64, Failure> {
        let Some(uptime) = uptime() else { return Ok(first) };
        self.keep_look(open)?;
        let ages = self.ages.entry(tail.journal).or_default();
        let mut old = ages.look(tail.last, uptime, time);
        if let Some((earliest, latest)) = self.day.look(uptime, time) {
            let since = earliest.saturating_sub(micros(time));
            let mut marks = open.transaction.open_table(SEEN)?;
            for mark in marks.range((tail.journal, 0)..=(tail.journal, u64::MAX))? {
                let (key, at) = mark?;
                old = if at.value() < since { old.max(key.value().1) } else { old };
            }
            let is_ahead = tail.head.time > latest + SET_BACK;
            if let Some(number) = is_ahead.then(|| ages.unmarked()).flatten() {
                marks.insert((tail.journal, number), latest)?;
                self.marks += 1;
            }
            old = old.max(last_before(open, tail, first, since)?);
        }
        Ok(first.max(old + 1).min(tail.last))
    }

    /// Exchanges looks at the clock with the store, for the processes that open it later. One that
    /// is behind the last record is no help to them: the clock is about to be set, or those times
    /// are wrong.
    pub(super) fn keep_look(&mut self, open: &Open<'_>) -> Result<(), Failure> {
        let (Some(boot), Some(uptime)) = (boot(), uptime()) else { return Ok(()) };
        let mut kept = open.transaction.open_table(LOOKS)?;
        if self.day.kept.is_none() {
            let before = kept.get(boot)?.map(|it| it.value());
            self.day.kept = before.map(|(first, begin)| self.day.hear(first, begin));
        }
        let (begin, present) = (begin(uptime), present());
        let is_behind = self.journals.values().any(|tail| tail.head.time > present + SET_BACK);
        if !is_behind && self.day.kept.is_none_or(|kept| begin + SET_BACK < kept) {
            let first = self.day.looks.map_or(uptime, |(first, ..)| first);
            kept.retain(|_, _| false)?;
            kept.insert(boot, (micros(first), begin))?;
            self.day.kept = Some(begin);
            self.marks += 1;
        }
        Ok(())
    }

    /// Removes the marks of records that are gone.
    pub(super) fn forget_marks(open: &Open<'_>, tail: &Tail, until: u64) -> Result<(), Failure> {
        let mut marks = open.transaction.open_table(SEEN)?;
        marks.retain_in((tail.journal, 0)..(tail.journal, until), |_, _| false)?;
        Ok(())
    }
}

/// Returns the last of the records from before this process whose time is before another one; 0 if
/// there is none.
fn last_before(open: &Open<'_>, tail: &Tail, first: u64, since: u64) -> Result<u64, Failure> {
    let (mut low, mut high) = (first, tail.before + 1);
    while low < high {
        let middle = low + (high - low) / 2;
        let record = open.records.get((tail.journal, middle))?;
        let head = record.and_then(|it| Some(Head::of(it.value())?.0));
        if head.is_some_and(|head| head.time < since) { low = middle + 1 } else { high = middle }
    }
    Ok(low - 1)
}

/// Returns the time of day at which the other clock began, if this one is right.
fn begin(uptime: Duration) -> u64 {
    present().saturating_sub(micros(uptime))
}

impl Day {
    /// Takes in a look of another process; returns the begin that it gave.
    fn hear(&mut self, first: u64, begin: u64) -> u64 {
        let first = Duration::from_micros(first);
        let (other, earliest, latest) = self.looks.unwrap_or((first, begin, begin));
        self.looks = Some((first.min(other), earliest.min(begin), latest.max(begin)));
        begin
    }

    /// Returns the earliest and the latest that it can be, once there was time to set a clock that
    /// was wrong when the machine started.
    fn look(&mut self, uptime: Duration, time: Duration) -> Option<(u64, u64)> {
        let begin = begin(uptime);
        let (first, earliest, latest) = self.looks.get_or_insert((uptime, begin, begin));
        (*earliest, *latest) = (begin.min(*earliest), begin.max(*latest));
        let is_settled = uptime.saturating_sub(*first) >= time.min(SET_AFTER);
        is_settled.then_some((*earliest + micros(uptime), *latest + micros(uptime)))
    }
}

impl Ages {
    /// Notes the last record, and returns the last one that was seen so long ago.
    fn look(&mut self, last: u64, uptime: Duration, time: Duration) -> u64 {
        let since = |at: Duration| uptime.saturating_sub(at);
        let is_due = |(number, at): &(u64, Duration)| *number < last && since(*at) >= time / MOST;
        if self.seen.back().is_none_or(is_due) && last > self.old {
            self.seen.push_back((last, uptime));
        }
        while let Some((number, _)) = self.seen.front().filter(|(_, at)| since(*at) >= time) {
            self.old = *number;
            self.seen.pop_front();
        }
        self.old
    }

    /// Returns the last record that was seen, unless it has a mark.
    fn unmarked(&mut self) -> Option<u64> {
        let (number, _) = self.seen.back().filter(|(number, _)| *number > self.marked)?;
        self.marked = *number;
        Some(*number)
    }
}

/// The time in which a machine that has started hears from others what time it is.
const SET_AFTER: Duration = Duration::from_secs(300);
/// Looks that are remembered while a record is kept, at most.
const MOST: u32 = 1_000;
