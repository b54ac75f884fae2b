//! Whether a store knows all that the actors here have handled of what they follow. If it does, and
//! a journal believes that one has come further, the store was put back from a backup.
//!
//! | table | key | value |
//! |---|---|---|
//! | `exact` | as in `handled` | whether the actor has come no further than its position there |
//!
//! A transaction notes what an actor does together with its position. Other positions are noted
//! from time to time, so a crash leaves some that are not exact. In a backup that is put back all
//! are: what was done since is gone.

use std::sync::Arc;

use redb::{Database, ReadableTable, Table, TableDefinition};

use super::cache::Contents;
use super::schema::{ABOUT, Failure, HANDLED, Tables};
use super::writer::Open;
use crate::store::StoreError;

pub(super) const EXACT: TableDefinition<'_, &str, bool> = TableDefinition::new("exact");

impl Tables {
    /// Has the next one who opens this store know that it is a backup which was put back.
    pub(super) fn mark_as_backup(&self) -> Result<(), StoreError> {
        self.write(|database| {
            let write = database.begin_write()?;
            write.open_table(ABOUT)?.insert(BACKUP, &[1][..])?;
            Ok(write.commit()?)
        })
    }
}

impl Contents {
    /// Notes another position of an actor.
    pub(super) fn note_exact(&mut self, key: &Arc<str>, by_transaction: bool) {
        let known = self.exact.get(key).copied();
        if let Some(exact) = next(known, by_transaction).filter(|next| known != Some(*next)) {
            self.exact.insert(Arc::clone(key), exact);
        }
    }
}

impl<'a> Open<'a> {
    /// Notes another position of an actor.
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

/// Notes in a backup that was put back, when it is opened for the first time, that all its
/// positions are exact. Returns whether it is such a one.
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

/// Returns whether a position is exact, by whether the one before was, if that is known. An actor
/// that does some of its work outside of transactions never has one again.
fn next(known: Option<bool>, by_transaction: bool) -> Option<bool> {
    match known {
        Some(is_exact) => Some(is_exact && by_transaction),
        None => by_transaction.then_some(true),
    }
}

/// What `about` has in a backup that nobody has opened.
const BACKUP: &str = "backup";

#[cfg(test)]
mod tests {
    use super::super::copying::add;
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
            // What the file has, also after it has moved.
            let copy = tables.beside().unwrap();
            let old = tables.with(|database| Ok(database.begin_read()?)).unwrap();
            add(&copy, &Vec::new(), Some(&old)).unwrap();
            let copied = copy.with(|database| Contents::read(&database.begin_read()?)).unwrap();
            assert_eq!(copied.exact, tables.known.contents().exact);
            tables.exact().into_values().next()
        };
        assert_eq!(note(2, 1, false), None);
        assert_eq!(note(2, 2, true), Some(2));
        // The same one once more, when the actor has returned.
        assert_eq!(note(2, 2, false), Some(2));
        assert_eq!(note(2, 3, false), None);
        assert_eq!(note(2, 4, true), None);
        assert_eq!(note(1, 5, true), Some(5), "the journal goes on in another term");
        assert_eq!(note(3, 6, false), None);
    }
}
