//! Reads of follower offsets, parked records and the positions of local actors.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use redb::{Key, ReadOnlyTable, TableDefinition, Value};

use super::parked::{ASIDE, ASKED, DONE, optional};
use super::schema::{Failure, Tables, number_of};
use super::skipped::SKIPPED;
use crate::codec::Bytes;
use crate::store::backend::{JournalCache, LogStorage, OffsetStorage};
use crate::store::{Aside, Behind, Position, Record, StoreError, of_any_term};

impl OffsetStorage for Tables {
    fn handled(&self) -> HashMap<Arc<str>, Position> {
        self.known.contents().handled.clone()
    }

    fn exact(&self) -> HashMap<String, u64> {
        let contents = self.known.contents();
        let mut latest = HashMap::<String, (u64, &Arc<str>, u64)>::new();
        for (key, Position { last: (time, number), .. }) in &contents.handled {
            let Some(place) = of_any_term(key) else { continue };
            let last = latest.entry(place).or_insert((*time, key, *number));
            *last = (*last).max((*time, key, *number));
        }
        let is_exact = |key: &Arc<str>| contents.exact.get(key) == Some(&true);
        let exact = latest.into_iter().filter(|(_, (_, key, _))| is_exact(key));
        exact.map(|(place, (_, _, number))| (place, number)).collect()
    }

    fn asked_times(&self) -> u64 {
        self.asked_times.load(Ordering::Acquire)
    }

    fn skipped(&self, journal: &str, follower: &str) -> Result<(u64, u64), StoreError> {
        self.with_table(journal, SKIPPED, |journal, table| {
            Ok(table.get((journal, follower))?.map(|it| it.value()).unwrap_or_default())
        })
    }

    fn aside(
        &self,
        journal: &str,
        follower: Option<&str>,
        most: (usize, usize),
    ) -> Result<Vec<Aside>, StoreError> {
        let all: Vec<Aside> = self.with_table(journal, ASIDE, |journal, table| {
            let (mut all, mut bytes) = (Vec::new(), 0);
            let first = (journal, follower.unwrap_or_default(), 0);
            for entry in table.range(first..(journal + 1, "", 0))? {
                let (place, value) = entry?;
                let ((_, whose, number), (at, why, format, time, message)) =
                    (place.value(), value.value());
                bytes += message.len();
                let is_others = follower.is_some_and(|it| it != whose);
                if is_others || all.len() >= most.0 || (!all.is_empty() && bytes > most.1) {
                    break;
                }
                let record = Record { number, time, format, message: Bytes(message.to_vec()) };
                let (follower, why) = (whose.to_owned(), why.to_owned());
                all.push(Aside { follower, at, why, record });
            }
            Ok(all)
        })?;
        // Fill the cache, because the caller looks up formats in a context that must not block.
        all.iter().for_each(|aside| drop(self.format(aside.record.format)));
        Ok(all)
    }

    #[cfg(feature = "admin")]
    fn count_aside(&self, journal: &str, follower: &str, most: usize) -> Result<usize, StoreError> {
        self.with_table(journal, ASIDE, |journal, table| {
            let places = (journal, follower, 0)..=(journal, follower, u64::MAX);
            Ok(table.range(places)?.take(most).count())
        })
    }

    fn asked(
        &self,
        journal: &str,
        follower: &str,
        but: &[u64],
    ) -> Result<Option<Record>, StoreError> {
        let record = self.with(|database| {
            let read = database.begin_read()?;
            let Some(journal) = number_of(&read, journal)? else { return Ok(None) };
            let (aside, asked) = (optional(&read, ASIDE)?, optional(&read, ASKED)?);
            let Some((aside, asked)) = aside.zip(asked) else { return Ok(None) };
            let places = (journal, follower, 0)..=(journal, follower, u64::MAX);
            let mut numbers = asked.range(places)?.map(|place| place.map(|it| it.0.value().2));
            let next = numbers.find(|number| !number.as_ref().is_ok_and(|it| but.contains(it)));
            let Some(number) = next.transpose()? else { return Ok(None) };
            Ok(aside.get((journal, follower, number))?.map(|value| {
                let (_, _, format, time, message) = value.value();
                Record { number, time, format, message: Bytes(message.to_vec()) }
            }))
        })?;
        // Fill the cache, because the caller looks up formats in a context that must not block.
        record.iter().for_each(|record| drop(self.format(record.format)));
        Ok(record)
    }

    fn count_asked(&self, journal: &str, follower: &str) -> Result<u64, StoreError> {
        self.with_table(journal, ASKED, |journal, table| {
            Ok(table.range((journal, follower, 0)..=(journal, follower, u64::MAX))?.count() as u64)
        })
    }

    fn behind(&self, journals: &[Arc<str>]) -> Result<Vec<Behind>, StoreError> {
        let mut behind = Vec::new();
        for journal in journals {
            let Some(info) = self.journal(journal) else { continue };
            let lagging = info.confirmed.iter().filter(|(_, confirmed)| **confirmed < info.last);
            behind.extend(lagging.map(|(follower, confirmed)| Behind {
                journal: Arc::clone(journal),
                follower: Arc::clone(follower),
                confirmed: *confirmed,
            }));
        }
        Ok(behind)
    }

    fn done(&self, journal: &str, receiver: &str) -> Result<(u64, Vec<u64>), StoreError> {
        self.with_table(journal, DONE, |journal, table| {
            Ok(table.get((journal, receiver))?.map(|done| done.value()).unwrap_or_default())
        })
    }
}

impl Tables {
    /// Passes the number of a journal and an optional table to `read`. Returns the default if the
    /// journal has no records or the table does not exist.
    fn with_table<K: Key + 'static, V: Value + 'static, T: Default>(
        &self,
        journal: &str,
        table: TableDefinition<'_, K, V>,
        read: impl Fn(u32, ReadOnlyTable<K, V>) -> Result<T, Failure>,
    ) -> Result<T, StoreError> {
        self.with(|database| {
            let transaction = database.begin_read()?;
            let found = number_of(&transaction, journal)?.zip(optional(&transaction, table)?);
            found.map_or_else(|| Ok(T::default()), |(journal, table)| read(journal, table))
        })
    }
}
