//! Parked records and out-of-order acknowledgements.
//!
//! The tables hold the records for which a follower has used up all attempts, and track which of
//! the latest records each receiver has handled. The tables are created on demand.

use std::ops::RangeInclusive;
use std::sync::Arc;

use redb::{
    Key, ReadOnlyTable, ReadTransaction, ReadableTable, TableDefinition, TableError, Value,
};

use crate::codec::Bytes;
use crate::store::clock::wall_micros;
use crate::store::redb::schema::DbError;
use crate::store::redb::writer::{WriteTables, Writer};
use crate::store::{Progress, Record};

/// The key of a parked record: journal, follower and record number.
type ParkedKey = (u32, &'static str, u64);

/// Parked records. The value holds the time of parking, the reason, and the record's format,
/// timestamp and encoded message.
pub(crate) const PARKED: TableDefinition<'_, ParkedKey, (u64, &str, u16, u64, &[u8])> =
    TableDefinition::new("aside");
/// The parked records that are queued for a retry.
pub(crate) const RETRIES: TableDefinition<'_, ParkedKey, ()> = TableDefinition::new("asked");
/// Maps a journal and receiver to the highest record handled, and the earlier records that are
/// still outstanding.
pub(crate) const ACKS: TableDefinition<'_, (u32, &str), (u64, Vec<u64>)> =
    TableDefinition::new("done");

impl Writer {
    pub(crate) fn park(
        &mut self,
        tables: &WriteTables<'_>,
        journal: &Arc<str>,
        follower: &str,
        record: &Record,
        reason: &str,
    ) -> Result<(), DbError> {
        let Some(tail) = self.tail(tables, journal)? else { return Ok(()) };
        let key = (tail.journal, follower, record.number);
        let Record { time, format, message: Bytes(message), .. } = record;
        let mut parked = tables.transaction.open_table(PARKED)?;
        parked.insert(key, (wall_micros(), reason, *format, *time, &**message))?;
        tables.transaction.open_table(RETRIES)?.remove(key)?;
        Ok(())
    }

    /// Queues the parked records in `numbers` for a retry, and returns their count.
    pub(crate) fn queue_retry(
        &mut self,
        tables: &WriteTables<'_>,
        journal: &Arc<str>,
        follower: &str,
        numbers: &RangeInclusive<u64>,
    ) -> Result<u64, DbError> {
        let Some(tail) = self.tail(tables, journal)? else { return Ok(0) };
        let parked = tables.transaction.open_table(PARKED)?;
        let mut count = 0;
        let mut retries = tables.transaction.open_table(RETRIES)?;
        let key = |number| (tail.journal, follower, number);
        for entry in parked.range(key(*numbers.start())..=key(*numbers.end()))? {
            retries.insert(entry?.0.value(), ())?;
            count += 1;
        }
        Ok(count)
    }

    /// Deletes the parked records in `numbers`, and returns their count.
    pub(crate) fn discard(
        &mut self,
        tables: &WriteTables<'_>,
        journal: &Arc<str>,
        follower: &str,
        numbers: &RangeInclusive<u64>,
    ) -> Result<u64, DbError> {
        let Some(tail) = self.tail(tables, journal)? else { return Ok(0) };
        let mut parked = tables.transaction.open_table(PARKED)?;
        let mut count = 0;
        let key = |number| (tail.journal, follower, number);
        let keys = || key(*numbers.start())..=key(*numbers.end());
        parked.retain_in(keys(), |_, _| {
            count += 1;
            false
        })?;
        tables.transaction.open_table(RETRIES)?.retain_in(keys(), |_, ()| false)?;
        Ok(count)
    }

    pub(crate) fn write_acks(
        &mut self,
        tables: &WriteTables<'_>,
        journal: &Arc<str>,
        receiver: &str,
        progress: Option<&Progress>,
    ) -> Result<(), DbError> {
        let Some(tail) = self.tail(tables, journal)? else { return Ok(()) };
        let mut table = tables.transaction.open_table(ACKS)?;
        let key = (tail.journal, receiver);
        match progress {
            Some(Progress { last, unhandled }) => table.insert(key, (*last, unhandled.clone()))?,
            None => table.remove(key)?,
        };
        Ok(())
    }
}

/// Opens a table that is created on demand. Returns `None` if the table does not exist.
pub(crate) fn open_optional<K: Key + 'static, V: Value + 'static>(
    read: &ReadTransaction,
    table: TableDefinition<'_, K, V>,
) -> Result<Option<ReadOnlyTable<K, V>>, DbError> {
    match read.open_table(table) {
        Ok(table) => Ok(Some(table)),
        Err(TableError::TableDoesNotExist(_)) => Ok(None),
        Err(error) => Err(error.into()),
    }
}
