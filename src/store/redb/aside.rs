//! What a store has beside the records of its journals: those that followers have failed with too
//! often, and who has which of the last ones.
//!
//! These tables are made when they are needed. Earlier versions of the library leave them alone.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use redb::{
    Key, ReadOnlyTable, ReadTransaction, ReadableTable, TableDefinition, TableError, Value,
};

use super::schema::{Failure, Tables, number_of};
use super::writer::{Open, Writer};
use crate::codec::Bytes;
use crate::store::clock::present;
use crate::store::{Aside, Record, Step, StoreError};

/// Journal, follower and number of a record.
type Place = (u32, &'static str, u64);

/// When and why it was set aside, its format, its time, and the encoded message.
pub(super) const ASIDE: TableDefinition<'_, Place, (u64, &str, u16, u64, &[u8])> =
    TableDefinition::new("aside");
/// Those that are to be tried again.
pub(super) const ASKED: TableDefinition<'_, Place, ()> = TableDefinition::new("asked");
/// By journal and receiver, the record up to which it has all, and those that it lacks all the
/// same.
pub(super) const DONE: TableDefinition<'_, (u32, &str), (u64, Vec<u64>)> =
    TableDefinition::new("done");

impl Writer {
    /// Does a step that leaves the records of the journal alone, and returns how many were set
    /// aside of those that it is about.
    pub(super) fn take_aside(&mut self, open: &Open<'_>, step: &Step) -> Result<u64, Failure> {
        match step {
            Step::SetAside { journal, follower, record, why, after } => {
                self.set_aside(open, (journal, follower), record, why)?;
                let skip = |after| self.skip(open, (journal, follower), after..=record.number);
                after.map_or(Ok(0), skip)
            }
            Step::TryAgain { journal, follower, numbers } => {
                self.try_again(open, (journal, follower), numbers)
            }
            Step::Discard { journal, follower, numbers } => {
                self.discard(open, (journal, follower), numbers)
            }
            Step::Done { journal, receiver, done, .. } => {
                self.note_done(open, (journal, receiver), done.as_ref()).map(|()| 0)
            }
            _ => Ok(0),
        }
    }

    fn set_aside(
        &mut self,
        open: &Open<'_>,
        (journal, follower): (&Arc<str>, &str),
        record: &Record,
        why: &str,
    ) -> Result<(), Failure> {
        let Some(tail) = self.tail(open, journal)? else { return Ok(()) };
        let place = (tail.journal, follower, record.number);
        let Record { time, format, message: Bytes(message), .. } = record;
        let mut aside = open.transaction.open_table(ASIDE)?;
        aside.insert(place, (present(), why, *format, *time, &**message))?;
        open.transaction.open_table(ASKED)?.remove(place)?;
        Ok(())
    }

    /// Has records tried again, and returns how many are there.
    fn try_again(
        &mut self,
        open: &Open<'_>,
        (journal, follower): (&Arc<str>, &str),
        numbers: &RangeInclusive<u64>,
    ) -> Result<u64, Failure> {
        let Some(tail) = self.tail(open, journal)? else { return Ok(0) };
        let (aside, mut count) = (open.transaction.open_table(ASIDE)?, 0);
        let mut asked = open.transaction.open_table(ASKED)?;
        let place = |number| (tail.journal, follower, number);
        for entry in aside.range(place(*numbers.start())..=place(*numbers.end()))? {
            asked.insert(entry?.0.value(), ())?;
            count += 1;
        }
        Ok(count)
    }

    /// Removes records that were set aside, and returns how many.
    pub(super) fn discard(
        &mut self,
        open: &Open<'_>,
        (journal, follower): (&Arc<str>, &str),
        numbers: &RangeInclusive<u64>,
    ) -> Result<u64, Failure> {
        let Some(tail) = self.tail(open, journal)? else { return Ok(0) };
        let (mut aside, mut count) = (open.transaction.open_table(ASIDE)?, 0);
        let place = |number| (tail.journal, follower, number);
        let places = || place(*numbers.start())..=place(*numbers.end());
        aside.retain_in(places(), |_, _| {
            count += 1;
            false
        })?;
        open.transaction.open_table(ASKED)?.retain_in(places(), |_, ()| false)?;
        Ok(count)
    }

    pub(super) fn note_done(
        &mut self,
        open: &Open<'_>,
        (journal, receiver): (&Arc<str>, &str),
        done: Option<&(u64, Vec<u64>)>,
    ) -> Result<(), Failure> {
        let Some(tail) = self.tail(open, journal)? else { return Ok(()) };
        let (mut table, key) = (open.transaction.open_table(DONE)?, (tail.journal, receiver));
        match done {
            Some(done) => table.insert(key, done)?,
            None => table.remove(key)?,
        };
        Ok(())
    }
}

impl Tables {
    /// Returns the first records of a journal that were set aside, for one follower or for all, up
    /// to a number of them and of bytes, but one at least.
    pub(crate) fn aside(
        &self,
        journal: &str,
        follower: Option<&str>,
        most: (usize, usize),
    ) -> Result<Vec<Aside>, StoreError> {
        let all: Vec<Aside> = self.with(|database| {
            let read = database.begin_read()?;
            let (journal, table) = (number_of(&read, journal)?, optional(&read, ASIDE)?);
            let Some((journal, table)) = journal.zip(table) else { return Ok(Vec::new()) };
            let (mut all, mut bytes) = (Vec::new(), 0);
            let first = (journal, follower.unwrap_or_default(), 0);
            for entry in table.range(first..(journal + 1, "", 0))? {
                let (place, value) = entry?;
                let ((_, whose, number), (at, why, format, time, message)) =
                    (place.value(), value.value());
                bytes += message.len();
                let is_others = follower.is_some_and(|it| it != whose);
                if is_others || all.len() >= most.0 || (!all.is_empty() && bytes > most.1) {
                    break;
                }
                let record = Record { number, time, format, message: Bytes(message.to_vec()) };
                let (follower, why) = (whose.to_owned(), why.to_owned());
                all.push(Aside { follower, at, why, record });
            }
            Ok(all)
        })?;
        // Who shows them asks for the names, and may not wait then.
        all.iter().for_each(|aside| drop(self.format(aside.record.format)));
        Ok(all)
    }

    /// Counts the records that were set aside for a follower, but no more than `most`.
    #[cfg(feature = "admin")]
    pub(crate) fn count_aside(
        &self,
        journal: &str,
        follower: &str,
        most: usize,
    ) -> Result<usize, StoreError> {
        self.with(|database| {
            let read = database.begin_read()?;
            let (journal, table) = (number_of(&read, journal)?, optional(&read, ASIDE)?);
            let Some((journal, table)) = journal.zip(table) else { return Ok(0) };
            let places = (journal, follower, 0)..=(journal, follower, u64::MAX);
            Ok(table.range(places)?.take(most).count())
        })
    }

    /// Returns the next record that a follower is to try again.
    pub(crate) fn asked(
        &self,
        journal: &str,
        follower: &str,
        but: &[u64],
    ) -> Result<Option<Record>, StoreError> {
        let record = self.with(|database| {
            let read = database.begin_read()?;
            let Some(journal) = number_of(&read, journal)? else { return Ok(None) };
            let (aside, asked) = (optional(&read, ASIDE)?, optional(&read, ASKED)?);
            let Some((aside, asked)) = aside.zip(asked) else { return Ok(None) };
            let places = (journal, follower, 0)..=(journal, follower, u64::MAX);
            let mut numbers = asked.range(places)?.map(|place| place.map(|it| it.0.value().2));
            let next = numbers.find(|number| !number.as_ref().is_ok_and(|it| but.contains(it)));
            let Some(number) = next.transpose()? else { return Ok(None) };
            Ok(aside.get((journal, follower, number))?.map(|value| {
                let (_, _, format, time, message) = value.value();
                Record { number, time, format, message: Bytes(message.to_vec()) }
            }))
        })?;
        // Who gets it asks for the name, and may not wait then.
        record.iter().for_each(|record| drop(self.format(record.format)));
        Ok(record)
    }

    /// Counts the records that a follower is to try again.
    pub(crate) fn count_asked(&self, journal: &str, follower: &str) -> Result<u64, StoreError> {
        self.with(|database| {
            let read = database.begin_read()?;
            let (journal, table) = (number_of(&read, journal)?, optional(&read, ASKED)?);
            let Some((journal, table)) = journal.zip(table) else { return Ok(0) };
            Ok(table.range((journal, follower, 0)..=(journal, follower, u64::MAX))?.count() as u64)
        })
    }

    /// Returns a number that grows whenever something is to be tried again.
    pub(crate) fn asked_times(&self) -> u64 {
        self.asked_times.load(Ordering::Acquire)
    }

    /// Returns the record up to which a receiver has all, and those that it lacks all the same.
    pub(crate) fn done(
        &self,
        journal: &str,
        receiver: &str,
    ) -> Result<(u64, Vec<u64>), StoreError> {
        self.with(|database| {
            let read = database.begin_read()?;
            let (journal, table) = (number_of(&read, journal)?, optional(&read, DONE)?);
            let Some((journal, table)) = journal.zip(table) else { return Ok((0, Vec::new())) };
            Ok(table.get((journal, receiver))?.map(|done| done.value()).unwrap_or_default())
        })
    }
}

/// Opens a table that a store has only if it was needed before.
pub(super) fn optional<K: Key + 'static, V: Value + 'static>(
    read: &ReadTransaction,
    table: TableDefinition<'_, K, V>,
) -> Result<Option<ReadOnlyTable<K, V>>, Failure> {
    match read.open_table(table) {
        Ok(table) => Ok(Some(table)),
        Err(TableError::TableDoesNotExist(_)) => Ok(None),
        Err(error) => Err(error.into()),
    }
}
