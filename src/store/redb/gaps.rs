//! Gaps in positions: the records that local actors have skipped without handling them.
//!
//! | table | key | value |
//! |---|---|---|
//! | `gaps` | as in `handled` | the first and last record number of each skipped range |
//!
//! The table is created on demand, and earlier releases ignore the table.

use std::sync::Arc;

use redb::{ReadableTable, Table, TableDefinition};

use super::cache::Contents;
use super::schema::Failure;
use super::writer::Open;
use crate::store::{Gaps, Position};

pub(super) const GAPS: TableDefinition<'_, &str, Gaps> = TableDefinition::new("gaps");

impl<'a> Open<'a> {
    /// Returns the position of an actor, or `None` if the actor has handled no records.
    pub(super) fn position(&mut self, key: &str) -> Result<Option<Position>, Failure> {
        let Some(last) = self.handled.get(key)?.map(|it| it.value()) else { return Ok(None) };
        let gaps = self.gaps()?.get(key)?.map(|it| it.value()).unwrap_or_default();
        Ok(Some(Position { last, gaps }))
    }

    pub(super) fn gaps(&mut self) -> Result<&mut Table<'a, &'static str, Gaps>, Failure> {
        let table = match self.gaps.take() {
            Some(table) => table,
            None => self.transaction.open_table(GAPS)?,
        };
        Ok(self.gaps.insert(table))
    }
}

impl Contents {
    /// Merges `more` into the cached position of an actor.
    pub(super) fn note_handled(&mut self, key: &Arc<str>, more: &Position, by_transaction: bool) {
        let position = self.handled.entry(Arc::clone(key)).or_default();
        let before = position.last;
        position.join(more);
        if position.last != before {
            self.note_exact(key, by_transaction);
        }
    }
}
