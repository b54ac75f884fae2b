//! Adding, confirming and removing followers.

use std::sync::Arc;

use redb::ReadableTable;

use super::skipped::SKIPPED;
use crate::store::new_follower_marker;
use crate::store::redb::schema::DbError;
use crate::store::redb::writer::{WriteTables, Writer};

impl Writer {
    /// Stores a new follower, and the journal if necessary. Returns the follower's offset.
    pub(crate) fn register_follower(
        &mut self,
        tables: &mut WriteTables<'_>,
        journal: &Arc<str>,
        follower: &str,
    ) -> Result<u64, DbError> {
        if tables.journals.get(&**journal)?.is_none() {
            let number = self.tail_or_new(tables, journal)?.journal;
            tables.journals.insert(&**journal, (number, ""))?;
        }
        let stored = self.add_follower(tables, journal, follower, 0)?;
        if stored.is_none() {
            self.write_acks(tables, journal, follower, Some(&new_follower_marker()))?;
        }
        Ok(stored.unwrap_or(0))
    }

    /// Stores a follower unless it exists. Returns its previous offset.
    pub(crate) fn add_follower(
        &mut self,
        tables: &mut WriteTables<'_>,
        journal: &Arc<str>,
        follower: &str,
        number: u64,
    ) -> Result<Option<u64>, DbError> {
        let Some(tail) = self.tail(tables, journal)? else { return Ok(None) };
        let stored = tables.confirmed.get((tail.journal, follower))?.map(|entry| entry.value());
        if stored.is_none() {
            tables.confirmed.insert((tail.journal, follower), number)?;
        }
        Ok(stored)
    }

    pub(crate) fn confirm(
        &mut self,
        tables: &mut WriteTables<'_>,
        journal: &Arc<str>,
        follower: &str,
        number: u64,
    ) -> Result<(), DbError> {
        if let Some(tail) = self.tail(tables, journal)? {
            tables.confirmed.insert((tail.journal, follower), number)?;
        }
        Ok(())
    }

    /// Returns 1 if the follower existed, and otherwise 0.
    pub(crate) fn remove_follower(
        &mut self,
        tables: &mut WriteTables<'_>,
        journal: &Arc<str>,
        follower: &str,
    ) -> Result<u64, DbError> {
        let Some(tail) = self.tail(tables, journal)? else { return Ok(0) };
        let has_existed = tables.confirmed.remove((tail.journal, follower))?.is_some();
        tables.transaction.open_table(SKIPPED)?.remove((tail.journal, follower))?;
        self.discard(tables, journal, follower, &(0..=u64::MAX))?;
        self.write_acks(tables, journal, follower, None)?;
        Ok(has_existed.into())
    }
}
