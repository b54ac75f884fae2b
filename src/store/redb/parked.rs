//! Parked records and out-of-order acknowledgements.
//!
//! The tables hold the records for which a follower has used up all attempts, and track which of
//! the latest records each receiver has handled. The tables are created on demand, and earlier
//! releases ignore them.

use std::ops::RangeInclusive;
use std::sync::Arc;

use redb::{
    Key, ReadOnlyTable, ReadTransaction, ReadableTable, TableDefinition, TableError, Value,
};

use super::schema::Failure;
use super::writer::{Open, Writer};
use crate::codec::Bytes;
use crate::store::Record;
use crate::store::clock::present;

/// The key of a parked record: journal, follower and record number.
type Place = (u32, &'static str, u64);

/// Parked records. The value holds the time of parking, the reason, and the record's format,
/// timestamp and encoded message.
pub(super) const ASIDE: TableDefinition<'_, Place, (u64, &str, u16, u64, &[u8])> =
    TableDefinition::new("aside");
/// The parked records that are queued for a retry.
pub(super) const ASKED: TableDefinition<'_, Place, ()> = TableDefinition::new("asked");
/// Maps a journal and receiver to the highest record handled, and the earlier records that are
/// still outstanding.
pub(super) const DONE: TableDefinition<'_, (u32, &str), (u64, Vec<u64>)> =
    TableDefinition::new("done");

impl Writer {
    pub(super) fn set_aside(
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

    /// Queues the parked records in `numbers` for a retry, and returns their count.
    pub(super) fn try_again(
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

    /// Deletes the parked records in `numbers`, and returns their count.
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

/// Opens a table that is created on demand. Returns `None` if the table does not exist.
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
