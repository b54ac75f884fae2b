//! Followers that go on without some records, and those that go back to some.
//!
//! | table | key | value |
//! |---|---|---|
//! | `skipped` | journal, follower | how far it was before the last records that were set aside in a row, and the last one of these |
//!
//! The store of a follower knows nothing of records that were set aside. If these are the last
//! ones, it looks like one that was put back from a backup.

use std::ops::RangeInclusive;
use std::sync::Arc;

use redb::{ReadableTable, TableDefinition};

use super::schema::Failure;
use super::writer::{Open, Writer};

pub(super) const SKIPPED: TableDefinition<'_, (u32, &str), (u64, u64)> =
    TableDefinition::new("skipped");

impl Writer {
    /// Notes that a follower has gone on from the first of these records behind the last one
    /// without handling any between.
    pub(super) fn skip(
        &mut self,
        open: &Open<'_>,
        (journal, follower): (&Arc<str>, &str),
        numbers: RangeInclusive<u64>,
    ) -> Result<(), Failure> {
        let Some(tail) = self.tail(open, journal)? else { return Ok(()) };
        let mut skipped = open.transaction.open_table(SKIPPED)?;
        let before = skipped.get((tail.journal, follower))?.map(|it| it.value());
        let row = before.filter(|(_, last)| last == numbers.start());
        let from = row.map_or(*numbers.start(), |(from, _)| from);
        skipped.insert((tail.journal, follower), (from, *numbers.end()))?;
        Ok(())
    }

    /// Has a follower get all records behind one again. Those of them that were set aside come with
    /// the others, if the journal still has them.
    pub(super) fn go_back(
        &mut self,
        open: &mut Open<'_>,
        (journal, follower): (&Arc<str>, &str),
        number: u64,
    ) -> Result<(), Failure> {
        let Some(tail) = self.tail(open, journal)? else { return Ok(()) };
        self.confirm(open, journal, follower, number)?;
        open.transaction.open_table(SKIPPED)?.remove((tail.journal, follower))?;
        let behind = (tail.journal, number + 1)..=(tail.journal, u64::MAX);
        let next = open.records.range(behind)?.next().transpose()?;
        let next = next.map_or(u64::MAX, |(key, _)| key.value().1);
        self.discard(open, (journal, follower), &(next..=u64::MAX)).map(drop)
    }
}
