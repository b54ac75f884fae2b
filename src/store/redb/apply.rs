//! Write operations: applies each `Step` of a write to the tables.

use std::sync::Arc;
use std::time::Duration;

use redb::ReadableTable;

use super::schema::{Failure, Head, SNAPSHOTS};
use super::schema_hashes::{SNAPSHOT_SCHEMAS, Value};
use super::skipped::SKIPPED;
use super::writer::{Open, Tail, Writer};
use crate::store::clock::present;
use crate::store::{Outcome, Position, Step, snapshot_follower};

impl Writer {
    /// Applies all steps, or none if a precondition fails: the record was already handled, the
    /// shard epoch or entity version is stale, or the next record number is unexpected.
    pub(super) fn apply(
        &mut self,
        open: &mut Open<'_>,
        steps: &[Step],
    ) -> Result<Outcome, Failure> {
        for step in steps {
            if let Step::Handled { key, time, number, is_first: true, .. } = step {
                if open.position(key)?.is_some_and(|it| it.has((*time, *number))) {
                    return Ok(Outcome::WasHandled);
                }
            }
            if let Some(refused) = open.check_stay(step)? {
                return Ok(refused);
            }
            if open.is_stale(step)? {
                return Ok(Outcome::Stale);
            }
            if let Step::Expect { journal, number } = step {
                let highest = self.tail(open, journal)?.map_or(0, |tail| tail.last);
                if highest + 1 != *number {
                    return Ok(Outcome::Refused { highest });
                }
            }
        }
        let mut outcome = Outcome::Written(0);
        for step in steps {
            let done = self.apply_step(open, step)?;
            outcome = if done == Outcome::Written(0) { outcome } else { done };
        }
        Ok(outcome)
    }

    fn apply_step(&mut self, open: &mut Open<'_>, step: &Step) -> Result<Outcome, Failure> {
        match step {
            Step::Append { journal, format, message } => {
                return self.append(open, journal, *format, message).map(Outcome::Written);
            }
            Step::Merge { journal, formats, passed } => {
                return self.merge(open, journal, formats, passed);
            }
            Step::SetAside { journal, follower, record, why, after } => {
                self.set_aside(open, (journal, follower), record, why)?;
                let skip = |after| self.skip(open, (journal, follower), after..=record.number);
                after.map_or(Ok(()), skip)
            }
            Step::TryAgain { journal, follower, numbers } => {
                return self.try_again(open, (journal, follower), numbers).map(Outcome::Written);
            }
            Step::Discard { journal, follower, numbers } => {
                return self.discard(open, (journal, follower), numbers).map(Outcome::Written);
            }
            Step::Done { journal, receiver, done, .. } => {
                self.note_done(open, (journal, receiver), done.as_ref())
            }
            Step::Expect { .. } | Step::Probe => Ok(()),
            Step::Stay { .. } | Step::Entity { .. } => open.keep_entity(step),
            Step::Confirm { journal, follower, number, .. } => {
                self.confirm(open, journal, follower, *number)
            }
            Step::GoBack { journal, follower, number } => {
                self.go_back(open, (journal, follower), *number)
            }
            Step::Forget { journal, follower } => self.forget_follower(open, journal, follower),
            Step::Handled { key, time, number, gaps, is_first, .. } => {
                let more = Position { last: (*time, *number), gaps: gaps.clone() };
                self.note_handled(open, key, &more, *is_first)
            }
            Step::Trim => self.trim_positions(open),
            Step::Keep { journal, .. } => self.tidy_soon(open, journal),
            Step::Split { journal, part, after, new } => {
                self.split(open, journal, *part, *after, *new)
            }
            Step::Snapshot { journal, name, number, format, state } => {
                self.keep_snapshot(open, journal, name, (*number, format, state))
            }
        }?;
        Ok(Outcome::Written(0))
    }

    pub(super) fn confirm(
        &mut self,
        open: &mut Open<'_>,
        journal: &Arc<str>,
        follower: &str,
        number: u64,
    ) -> Result<(), Failure> {
        if let Some(tail) = self.tail(open, journal)? {
            open.confirmed.insert((tail.journal, follower), number)?;
        }
        Ok(())
    }

    fn forget_follower(
        &mut self,
        open: &mut Open<'_>,
        journal: &Arc<str>,
        follower: &str,
    ) -> Result<(), Failure> {
        let Some(tail) = self.tail(open, journal)? else { return Ok(()) };
        open.confirmed.remove((tail.journal, follower))?;
        open.transaction.open_table(SKIPPED)?.remove((tail.journal, follower))?;
        self.discard(open, (journal, follower), &(0..=u64::MAX))?;
        self.note_done(open, (journal, follower), None)
    }

    /// Merges `more` into the stored position of a local actor.
    fn note_handled(
        &mut self,
        open: &mut Open<'_>,
        key: &str,
        more: &Position,
        by_transaction: bool,
    ) -> Result<(), Failure> {
        let known = open.position(key)?;
        if known.is_none() {
            self.make_room_for_term(open, key)?;
            self.forgotten.remove(key);
        }
        let mut position = known.clone().unwrap_or_default();
        position.join(more);
        if known.as_ref().is_none_or(|known| known.last != position.last) {
            open.handled.insert(key, position.last)?;
            open.note_exact(key, by_transaction)?;
        }
        if known.unwrap_or_default().gaps != position.gaps {
            open.gaps()?.insert(key, position.gaps)?;
        }
        Ok(())
    }

    /// Schedules a retention check of the journal in the current commit.
    fn tidy_soon(&mut self, open: &Open<'_>, journal: &Arc<str>) -> Result<(), Failure> {
        self.tail(open, journal)?;
        self.journals.get_mut(journal).into_iter().for_each(|tail| tail.tidied = None);
        Ok(())
    }

    fn keep_snapshot(
        &mut self,
        open: &mut Open<'_>,
        journal: &Arc<str>,
        name: &str,
        (number, format, state): (u64, &str, &[u8]),
    ) -> Result<(), Failure> {
        let Some(tail) = self.tail(open, journal)? else { return Ok(()) };
        let mut snapshots = open.transaction.open_table(SNAPSHOTS)?;
        snapshots.insert((tail.journal, name), (number, state))?;
        let value = Value { key: (journal, name), header: &number.to_le_bytes(), bytes: state };
        value.annotate(open.transaction, SNAPSHOT_SCHEMAS, Some(format))?;
        self.confirm(open, journal, &snapshot_follower(name), number)
    }

    fn append(
        &mut self,
        open: &mut Open<'_>,
        journal: &Arc<str>,
        name: (&'static str, &'static str),
        message: &[u8],
    ) -> Result<u64, Failure> {
        let format = self.format(open, name)?;
        let tail = self.tail_or_new(open, journal)?;
        Ok(self.push(open, journal, tail, (format, None), message)?.last)
    }

    /// Appends an encoded message and returns the new tail. For a record from another store,
    /// `written` is the original timestamp.
    pub(super) fn push(
        &mut self,
        open: &mut Open<'_>,
        journal: &Arc<str>,
        tail: Tail,
        (format, written): (u16, Option<u64>),
        message: &[u8],
    ) -> Result<Tail, Failure> {
        if tail.last == tail.before {
            self.begin_term(open, &tail)?;
        }
        // Timestamps increase strictly, even if the clock was set back.
        let present = present();
        let time = present.max(tail.head.time + 1 + tail.lead);
        let is_ahead = note_clock(journal, tail.head.time.saturating_sub(present), tail.is_ahead);
        let (end, written) = (tail.head.end + message.len() as u64, written.unwrap_or(time));
        let head = Head { time, end, format, written };
        let tail = Tail { last: tail.last + 1, head, lead: 0, is_ahead, ..tail };
        head.write(message, &mut self.value);
        open.records.insert((tail.journal, tail.last), &*self.value)?;
        if tail.last == 1 {
            let name = open.formats.get(format)?.map(|it| it.value().to_owned());
            open.journals.insert(&**journal, (tail.journal, &*name.unwrap_or_default()))?;
        }
        self.journals.insert(Arc::clone(journal), tail);
        Ok(tail)
    }

    /// Returns the tail of a journal, or allocates a journal number and an empty tail. The journal
    /// is created in the tables with its first record.
    pub(super) fn tail_or_new(
        &mut self,
        open: &mut Open<'_>,
        journal: &Arc<str>,
    ) -> Result<Tail, Failure> {
        if let Some(tail) = self.tail(open, journal)? {
            return Ok(tail);
        }
        if self.highest == 0 {
            for other in open.journals.iter()? {
                self.highest = self.highest.max(other?.1.value().0);
            }
        }
        self.highest += 1;
        let number = self.highest;
        let head = Head { time: 0, end: 0, format: 0, written: 0 };
        Ok(Tail {
            journal: number,
            last: 0,
            before: 0,
            head,
            lead: 0,
            is_ahead: false,
            tidied: None,
        })
    }

    /// Returns the tail of a journal, or `None` if the journal has no records.
    pub(super) fn tail(
        &mut self,
        open: &Open<'_>,
        journal: &Arc<str>,
    ) -> Result<Option<Tail>, Failure> {
        if let Some(tail) = self.journals.get(journal) {
            return Ok(Some(*tail));
        }
        let Some(number) = open.journals.get(&**journal)?.map(|it| it.value().0) else {
            return Ok(None);
        };
        let last = open.records.range((number, 0)..=(number, u64::MAX))?.next_back().transpose()?;
        let last = last.and_then(|(key, value)| Some((key.value().1, Head::of(value.value())?.0)));
        let Some((last, head)) = last else { return Ok(None) };
        let behind = head.time.saturating_sub(present());
        let is_ahead = note_clock(journal, behind, false);
        // Copies of a file are distinguished by their timestamps. While the clock is behind, all
        // copies would choose the same next timestamp, so add a random offset.
        let lead = if behind > 0 { fastrand::u64(..LONGEST_LEAD) } else { 0 };
        let tail = Tail { journal: number, last, before: last, head, lead, is_ahead, tidied: None };
        self.journals.insert(Arc::clone(journal), tail);
        Ok(Some(tail))
    }

    /// Returns the number of a format, assigning a number to a new format.
    fn format(
        &mut self,
        open: &mut Open<'_>,
        name: (&'static str, &'static str),
    ) -> Result<u16, Failure> {
        if let Some(number) = self.formats.get(&name) {
            return Ok(*number);
        }
        let number = open.format_number(&wire_name(name))?;
        self.formats.insert(name, number);
        Ok(number)
    }
}

fn wire_name((codec, manifest): (&str, &str)) -> String {
    format!("{codec}:{manifest}")
}

/// Logs a warning when the clock falls more than `SET_BACK` behind the last record. `behind` is in
/// microseconds.
///
/// Returns the next value of `was_ahead`, which suppresses further warnings until the clock has
/// caught up.
fn note_clock(journal: &str, behind: u64, was_ahead: bool) -> bool {
    if behind > SET_BACK && !was_ahead {
        let behind = Duration::from_micros(behind);
        tracing::warn!(%journal, ?behind, "the clock is behind the last record, whose time goes on");
    }
    behind > SET_BACK || was_ahead && behind > 0
}

/// The upper bound, in microseconds, of the random offset added to the first timestamp of a run
/// while the clock is behind.
///
/// Two copies of a file choose the same timestamp with a probability of one in a million. With a
/// larger bound, each restart would push timestamps further ahead of the clock.
const LONGEST_LEAD: u64 = 1_000_000;
/// The number of microseconds by which the clock may lag behind the last record before a warning is
/// logged.
pub(super) const SET_BACK: u64 = 60_000_000;
