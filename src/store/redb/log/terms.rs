//! Terms: identify the program run that appended each record.
//!
//! Followers identify a record by term, number and timestamp. A journal restored from a backup
//! reuses the numbers of the lost records, and even uses earlier timestamps if the clock is behind.
//! The new records are still distinguishable, because they belong to a new term.
//!
//! | table | key | value |
//! |---|---|---|
//! | `terms` | journal, first record | the term ID: the upper half of the store ID, followed by 64 random bits |
//!
//! Records before the first term use the store ID as their term ID.

use redb::{ReadableTable, TableDefinition};

use crate::deterministic::fill_random;
use crate::store::redb::schema::DbError;
use crate::store::redb::writer::{Tail, WriteTables, Writer};

pub(crate) const TERMS: TableDefinition<'_, (u32, u64), u128> = TableDefinition::new("terms");

impl Writer {
    /// Starts this run's term in a journal, beginning with the next record.
    pub(crate) fn begin_term(
        &mut self,
        tables: &WriteTables<'_>,
        tail: &Tail,
    ) -> Result<(), DbError> {
        if self.term == 0 {
            let mut random = [0; 8];
            fill_random(&mut random)?;
            self.term = self.store & STORE_ID_MASK | u128::from(u64::from_le_bytes(random));
        }
        let mut terms = tables.transaction.open_table(TERMS)?;
        terms.insert((tail.journal, tail.last + 1), self.term)?;
        Ok(())
    }

    /// Removes the terms whose records have all been deleted.
    pub(crate) fn remove_terms(
        tables: &WriteTables<'_>,
        tail: &Tail,
        first_retained: u64,
    ) -> Result<(), DbError> {
        let mut terms = tables.transaction.open_table(TERMS)?;
        let retained_term =
            terms.range((tail.journal, 0)..=(tail.journal, first_retained))?.next_back();
        let retained_term = retained_term.transpose()?.map_or(0, |(key, _)| key.value().1);
        terms.retain_in((tail.journal, 0)..(tail.journal, retained_term), |_, _| false)?;
        Ok(())
    }

    /// Evicts an actor's oldest position in a journal if the actor already has `MAX_TERMS`
    /// positions there. Called before adding a position for a new term.
    pub(crate) fn evict_oldest_term(
        &mut self,
        tables: &mut WriteTables<'_>,
        key: &str,
    ) -> Result<(), DbError> {
        let (Some(store), Some(suffix)) = (key.get(..16), key.get(32..)) else { return Ok(()) };
        let mut count = 0;
        let mut oldest = None::<(u64, String)>;
        // All hexadecimal digits sort before `g`.
        for position in tables.handled.range(store..&*format!("{store}g"))? {
            let (other, value) = position?;
            if other.value().get(32..) == Some(suffix) {
                let time = value.value().0;
                count += 1;
                if oldest.as_ref().is_none_or(|(oldest_time, _)| time < *oldest_time) {
                    oldest = Some((time, other.value().to_owned()));
                }
            }
        }
        if let Some((_, oldest)) = oldest.filter(|_| count >= MAX_TERMS) {
            self.evict_position(tables, &oldest)?;
        }
        Ok(())
    }
}

/// The bits of a term ID that identify the store.
const STORE_ID_MASK: u128 = !0 << 64;
/// The maximum number of terms per journal for which an actor's position is stored.
const MAX_TERMS: usize = 10_000;
