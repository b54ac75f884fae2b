//! Which run of a program has appended a record: its term.
//!
//! Followers know records by that, and by their numbers and times. A journal that went back to a
//! backup appends records with the numbers of lost ones, and if its clock is behind, with earlier
//! times too. But it does so in another term.
//!
//! | table | key | value |
//! |---|---|---|
//! | `terms` | journal, first record | id: the first half is that of the store's id, the rest is random |
//!
//! Records before the first term go by the id of the store.

use std::io;

use redb::{ReadableTable, TableDefinition};

use super::schema::Failure;
use super::writer::{Open, Tail, Writer};

pub(super) const TERMS: TableDefinition<'_, (u32, u64), u128> = TableDefinition::new("terms");

impl Writer {
    /// Notes that all records behind the last one are of this run.
    pub(super) fn begin_term(&mut self, open: &Open<'_>, tail: &Tail) -> Result<(), Failure> {
        if self.term == 0 {
            let mut random = [0; 8];
            getrandom::fill(&mut random).map_err(io::Error::other)?;
            self.term = self.store & OF_STORE | u128::from(u64::from_le_bytes(random));
        }
        let mut terms = open.transaction.open_table(TERMS)?;
        terms.insert((tail.journal, tail.last + 1), self.term)?;
        Ok(())
    }

    /// Removes the terms all of whose records are gone.
    pub(super) fn forget_terms(
        open: &Open<'_>,
        tail: &Tail,
        first_kept: u64,
    ) -> Result<(), Failure> {
        let mut terms = open.transaction.open_table(TERMS)?;
        let kept = terms.range((tail.journal, 0)..=(tail.journal, first_kept))?.next_back();
        let kept = kept.transpose()?.map_or(0, |(key, _)| key.value().1);
        terms.retain_in((tail.journal, 0)..(tail.journal, kept), |_, _| false)?;
        Ok(())
    }

    /// Forgets the oldest position of an actor in a journal that has had many terms, before it gets
    /// another one.
    pub(super) fn make_room_for_term(
        &mut self,
        open: &mut Open<'_>,
        key: &str,
    ) -> Result<(), Failure> {
        let (Some(store), Some(place)) = (key.get(..16), key.get(32..)) else { return Ok(()) };
        let (mut count, mut oldest) = (0, None::<(u64, String)>);
        // All digits are before the letter.
        for position in open.handled.range(store..&*format!("{store}g"))? {
            let (other, value) = position?;
            if other.value().get(32..) == Some(place) {
                let time = value.value().0;
                count += 1;
                if oldest.as_ref().is_none_or(|(least, _)| time < *least) {
                    oldest = Some((time, other.value().to_owned()));
                }
            }
        }
        if let Some((_, oldest)) = oldest.filter(|_| count >= MOST_TERMS) {
            self.forget_position(open, &oldest)?;
        }
        Ok(())
    }
}

/// The part of the id of a term that says whose it is.
const OF_STORE: u128 = !0 << 64;
/// Terms of one journal in which it is known how far an actor has come.
const MOST_TERMS: usize = 10_000;
