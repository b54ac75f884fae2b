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

use super::cache::Contents;
use super::schema::{ABOUT, Failure, HANDLED, Tables};
use super::writer::Open;
use crate::store::StoreError;

pub(super) const EXACT: TableDefinition<'_, &str, bool> = TableDefinition::new("exact");

impl Tables {
    /// Marks the store as a backup, so that the next `open` detects the restore.
    pub(super) fn mark_as_backup(&self) -> Result<(), StoreError> {
        self.write(|database| {
            let write = database.begin_write()?;
            write.open_table(ABOUT)?.insert(BACKUP, &[1][..])?;
            Ok(write.commit()?)
        })
    }
}

impl Contents {
    /// Updates the cached exactness after an actor's position has changed.
    pub(super) fn note_exact(&mut self, key: &Arc<str>, by_transaction: bool) {
        let known = self.exact.get(key).copied();
        if let Some(exact) = next(known, by_transaction).filter(|next| known != Some(*next)) {
            self.exact.insert(Arc::clone(key), exact);
        }
    }
}

impl<'a> Open<'a> {
    /// Updates the stored exactness after an actor's position has changed.
    pub(super) fn note_exact(&mut self, key: &str, by_transaction: bool) -> Result<(), Failure> {
        let table = self.exact()?;
        let known = table.get(key)?.map(|it| it.value());
        if let Some(exact) = next(known, by_transaction).filter(|next| known != Some(*next)) {
            table.insert(key, exact)?;
        }
        Ok(())
    }

    pub(super) fn exact(&mut self) -> Result<&mut Table<'a, &'static str, bool>, Failure> {
        let table = match self.exact.take() {
            Some(table) => table,
            None => self.transaction.open_table(EXACT)?,
        };
        Ok(self.exact.insert(table))
    }
}

/// Marks all positions as exact when a restored backup is opened for the first time. Returns
/// whether the store is such a backup.
pub(super) fn enter_backup(database: &Database) -> Result<bool, Failure> {
    if database.begin_read()?.open_table(ABOUT)?.get(BACKUP)?.is_none() {
        return Ok(false);
    }
    let write = database.begin_write()?;
    {
        write.open_table(ABOUT)?.remove(BACKUP)?;
        let (handled, mut exact) = (write.open_table(HANDLED)?, write.open_table(EXACT)?);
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
fn next(known: Option<bool>, by_transaction: bool) -> Option<bool> {
    match known {
        Some(is_exact) => Some(is_exact && by_transaction),
        None => by_transaction.then_some(true),
    }
}

/// The key in `about` that marks a backup until the first `open`.
const BACKUP: &str = "backup";

#[cfg(test)]
mod tests {
    use super::super::copy::add;
    use super::super::writer::Writer;
    use super::*;
    use crate::store::backend::OffsetStorage;
    use crate::store::{Step, Write};

    #[test]
    fn a_position_is_exact_as_long_as_all_are_noted_by_transactions() {
        let (tables, mut writer) = (Tables::in_memory(), Writer::default());
        let mut note = |term: u8, number: u64, is_first: bool| {
            let key = format!("{:016x}{term:016x}\0visits\0/user/billing", 7).into();
            let steps = vec![Step::Handled {
                key,
                time: 10 * number,
                number,
                gaps: Vec::new(),
                is_first,
                behind: 0,
            }];
            writer.write_all(&tables, &mut vec![Write { steps, done: None }]);
            // The file must match the cache, even after being copied to a new file.
            let copy = tables.beside().unwrap();
            let old = tables.with(|database| Ok(database.begin_read()?)).unwrap();
            add(&copy, &Vec::new(), Some(&old)).unwrap();
            let copied = copy.with(|database| Contents::read(&database.begin_read()?)).unwrap();
            assert_eq!(copied.exact, tables.known.contents().exact);
            tables.exact().into_values().next()
        };
        assert_eq!(note(2, 1, false), None);
        assert_eq!(note(2, 2, true), Some(2));
        // The same position is saved again after the handler returns.
        assert_eq!(note(2, 2, false), Some(2));
        assert_eq!(note(2, 3, false), None);
        assert_eq!(note(2, 4, true), None);
        assert_eq!(note(1, 5, true), Some(5), "the journal goes on in another term");
        assert_eq!(note(3, 6, false), None);
    }
}
