//! Gaps in positions: the records that local actors have skipped without handling them.
//!
//! | table | key | value |
//! |---|---|---|
//! | `gaps` | as in `handled` | the first and last record number of each skipped range |
//!
//! The table is created on demand.

use std::sync::Arc;

use redb::{ReadableTable, Table, TableDefinition};

use crate::store::position::{is_retry_of, retry_prefix};
use crate::store::redb::cache::Metadata;
use crate::store::redb::schema::DbError;
use crate::store::redb::writer::WriteTables;
use crate::store::{Gaps, Position, RecordStamp};

pub(crate) const GAPS: TableDefinition<'_, &str, Gaps> = TableDefinition::new("gaps");

impl<'a> WriteTables<'a> {
    /// Returns the position of an actor, or `None` if the actor has handled no records.
    pub(crate) fn position(&mut self, key: &str) -> Result<Option<Position>, DbError> {
        let last = self.handled.get(key)?.map(|entry| entry.value());
        let Some((time, number)) = last else { return Ok(None) };
        let gaps = self.gaps_table()?.get(key)?.map(|entry| entry.value()).unwrap_or_default();
        Ok(Some(Position { last: RecordStamp { time, number }, gaps }))
    }

    /// Returns whether an actor has handled a record, in order or in a committed retry.
    pub(crate) fn has_handled(&mut self, key: &str, record: RecordStamp) -> Result<bool, DbError> {
        let Some(position) = self.position(key)? else { return Ok(false) };
        if !position.has_skipped(record) {
            return Ok(position.contains(record));
        }
        let prefix = retry_prefix(record);
        // Hexadecimal digits sort before `g`.
        let end = format!("{prefix}g");
        for retry in self.handled.range(&*prefix..&*end)? {
            if is_retry_of(retry?.0.value(), key) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    pub(crate) fn gaps_table(&mut self) -> Result<&mut Table<'a, &'static str, Gaps>, DbError> {
        let table = match self.gaps.take() {
            Some(table) => table,
            None => self.transaction.open_table(GAPS)?,
        };
        Ok(self.gaps.insert(table))
    }
}

impl Metadata {
    /// Merges `update` into the cached position of an actor.
    pub(crate) fn update_position(
        &mut self,
        key: &Arc<str>,
        update: &Position,
        in_transaction: bool,
    ) {
        let position = self.positions.entry(Arc::clone(key)).or_default();
        let before = position.last;
        position.merge(update);
        if position.last != before {
            self.update_exactness(key, in_transaction);
        }
    }
}
