//! Skipping parked records, and rewinding a follower's offset.
//!
//! | table | key | value |
//! |---|---|---|
//! | `skipped` | journal, follower | the offset before the latest sequence of consecutively parked records, and the last record of the sequence |
//!
//! A follower's own store does not know about parked records. If the latest records were parked,
//! the follower's store lags behind the offset, and without this table would appear to have been
//! restored from a backup.

use std::ops::RangeInclusive;
use std::sync::Arc;

use redb::{ReadableTable, TableDefinition};

use crate::store::redb::schema::DbError;
use crate::store::redb::writer::{WriteTables, Writer};

pub(crate) const SKIPPED: TableDefinition<'_, (u32, &str), (u64, u64)> =
    TableDefinition::new("skipped");

impl Writer {
    /// Records that a follower's offset advanced from the start to the end of `numbers` without any
    /// record being handled.
    pub(crate) fn skip(
        &mut self,
        tables: &WriteTables<'_>,
        journal: &Arc<str>,
        follower: &str,
        numbers: RangeInclusive<u64>,
    ) -> Result<(), DbError> {
        let Some(tail) = self.tail(tables, journal)? else { return Ok(()) };
        let mut skipped = tables.transaction.open_table(SKIPPED)?;
        let stored = skipped.get((tail.journal, follower))?.map(|entry| entry.value());
        let row = stored.filter(|(_, last)| last == numbers.start());
        let from = row.map_or(*numbers.start(), |(from, _)| from);
        skipped.insert((tail.journal, follower), (from, *numbers.end()))?;
        Ok(())
    }

    /// Rewinds a follower's offset to `number`, so that all later records are redelivered.
    ///
    /// Later parked records are unparked and redelivered with the other records, if the journal
    /// still retains them.
    pub(crate) fn rewind(
        &mut self,
        tables: &mut WriteTables<'_>,
        journal: &Arc<str>,
        follower: &str,
        number: u64,
    ) -> Result<(), DbError> {
        let Some(tail) = self.tail(tables, journal)? else { return Ok(()) };
        self.confirm(tables, journal, follower, number)?;
        tables.transaction.open_table(SKIPPED)?.remove((tail.journal, follower))?;
        let later = (tail.journal, number + 1)..=(tail.journal, u64::MAX);
        let next = tables.records.range(later)?.next().transpose()?;
        let next = next.map_or(u64::MAX, |(key, _)| key.value().1);
        self.discard(tables, journal, follower, &(next..=u64::MAX)).map(drop)
    }
}
