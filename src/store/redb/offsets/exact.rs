//! Exact positions, used to detect that a follower's store was restored from a backup.
//!
//! A position is *exact* if the position covers everything that the local actor has handled. If a
//! journal's confirmed offset is ahead of an exact position, the follower's store must have been
//! restored.
//!
//! | table | key | value |
//! |---|---|---|
//! | `exact` | as in `handled` | whether the actor has handled nothing beyond its position in `handled` |
//!
//! A transaction commits an actor's work together with the position. Other positions are saved only
//! periodically, so they can lag after a crash. In a restored backup all positions are exact,
//! because any later work is lost.

use std::sync::Arc;

use redb::{Database, ReadableTable, Table, TableDefinition};

use crate::store::StoreError;
use crate::store::redb::cache::Metadata;
use crate::store::redb::schema::{ABOUT, DbError, HANDLED, RedbBackend};
use crate::store::redb::writer::WriteTables;

pub(crate) const EXACT: TableDefinition<'_, &str, bool> = TableDefinition::new("exact");

impl RedbBackend {
    /// Marks the store as a backup, so that the next `open` detects the restore.
    pub(crate) fn mark_as_backup(&self) -> Result<(), StoreError> {
        self.write(|database| {
            let write = database.begin_write()?;
            write.open_table(ABOUT)?.insert(BACKUP_KEY, &[1][..])?;
            Ok(write.commit()?)
        })
    }
}

impl Metadata {
    /// Updates the cached exactness after an actor's position has changed.
    pub(crate) fn update_exactness(&mut self, key: &Arc<str>, in_transaction: bool) {
        let previous = self.exact.get(key).copied();
        if let Some(exact) =
            next_exactness(previous, in_transaction).filter(|next| previous != Some(*next))
        {
            self.exact.insert(Arc::clone(key), exact);
        }
    }
}

impl<'a> WriteTables<'a> {
    /// Updates the stored exactness after an actor's position has changed.
    pub(crate) fn update_exactness(
        &mut self,
        key: &str,
        in_transaction: bool,
    ) -> Result<(), DbError> {
        let table = self.exact_table()?;
        let previous = table.get(key)?.map(|entry| entry.value());
        if let Some(exact) =
            next_exactness(previous, in_transaction).filter(|next| previous != Some(*next))
        {
            table.insert(key, exact)?;
        }
        Ok(())
    }

    pub(crate) fn exact_table(&mut self) -> Result<&mut Table<'a, &'static str, bool>, DbError> {
        let table = match self.exact.take() {
            Some(table) => table,
            None => self.transaction.open_table(EXACT)?,
        };
        Ok(self.exact.insert(table))
    }
}

/// Marks all positions as exact when a restored backup is opened for the first time. Returns
/// whether the store is such a backup.
pub(crate) fn finish_restore(database: &Database) -> Result<bool, DbError> {
    if database.begin_read()?.open_table(ABOUT)?.get(BACKUP_KEY)?.is_none() {
        return Ok(false);
    }
    let write = database.begin_write()?;
    {
        write.open_table(ABOUT)?.remove(BACKUP_KEY)?;
        let handled = write.open_table(HANDLED)?;
        let mut exact = write.open_table(EXACT)?;
        for position in handled.iter()? {
            exact.insert(position?.0.value(), true)?;
        }
    }
    write.commit()?;
    Ok(true)
}

/// Returns whether a new position is exact, given the exactness of the previous position, if known.
///
/// Once an actor that uses transactions handles a record outside a transaction, the position is
/// never exact again.
fn next_exactness(previous: Option<bool>, in_transaction: bool) -> Option<bool> {
    match previous {
        Some(is_exact) => Some(is_exact && in_transaction),
        None => in_transaction.then_some(true),
    }
}

/// The key in `about` that marks a backup until the first `open`.
const BACKUP_KEY: &str = "backup";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::backend::OffsetStorage;
    use crate::store::redb::transfer::copy::write_batch;
    use crate::store::redb::writer::Writer;
    use crate::store::{Write, WriteOp};

    #[test]
    fn position_is_exact_only_while_all_updates_are_transactional() {
        let tables = RedbBackend::in_memory();
        let mut writer = Writer::default();
        let mut save_position = |term: u8, number: u64, is_first: bool| {
            let key = format!("{:016x}{term:016x}\0visits\0/user/billing", 7).into();
            let ops = vec![WriteOp::SetPosition {
                key,
                time: 10 * number,
                number,
                gaps: Vec::new(),
                is_first,
                previous_committed: 0,
            }];
            writer.write_all(&tables, &mut vec![Write { ops, done: None }]);
            // The file must match the cache, even after being copied to a new file.
            let copy = tables.create_sibling().unwrap();
            let old = tables.with_database(|database| Ok(database.begin_read()?)).unwrap();
            write_batch(&copy, &Vec::new(), Some(&old)).unwrap();
            let copied =
                copy.with_database(|database| Metadata::read(&database.begin_read()?)).unwrap();
            assert_eq!(copied.exact, tables.cache.read().exact);
            tables.exact_positions().into_values().next()
        };
        assert_eq!(save_position(2, 1, false), None);
        assert_eq!(save_position(2, 2, true), Some(2));
        // The same position is saved again after the handler returns.
        assert_eq!(save_position(2, 2, false), Some(2));
        assert_eq!(save_position(2, 3, false), None);
        assert_eq!(save_position(2, 4, true), None);
        assert_eq!(save_position(1, 5, true), Some(5), "the journal continues in another term");
        assert_eq!(save_position(3, 6, false), None);
    }
}
