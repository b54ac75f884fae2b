//! Consumer offsets: reads of the followers' offsets, their parked records, and the positions of
//! local actors.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use redb::{Key, ReadOnlyTable, TableDefinition, Value};

use super::parked::{ACKS, PARKED, RETRIES, open_optional};
use super::skipped::SKIPPED;
use crate::codec::Bytes;
use crate::deterministic::HashMap;
use crate::store::backend::{JournalCache, LogStorage, OffsetStorage};
use crate::store::redb::schema::{DbError, RedbBackend, journal_number};
use crate::store::{
    LaggingFollower, ParkedEntry, ParkedRun, Position, Progress, ReadLimit, Record, RecordStamp,
    StoreError, StoredPosition, eq_ignoring_term, key_without_term, was_handled,
};

impl OffsetStorage for RedbBackend {
    fn positions(&self) -> HashMap<Arc<str>, Position> {
        self.cache.read().positions.clone()
    }

    fn exact_positions(&self) -> HashMap<String, u64> {
        let metadata = self.cache.read();
        let mut latest = HashMap::<String, (u64, &Arc<str>, u64)>::default();
        for (key, Position { last: RecordStamp { time, number }, .. }) in &metadata.positions {
            let Some(base_key) = key_without_term(key) else { continue };
            let last = latest.entry(base_key).or_insert((*time, key, *number));
            *last = (*last).max((*time, key, *number));
        }
        let is_exact = |key: &Arc<str>| metadata.exact.get(key) == Some(&true);
        let exact = latest.into_iter().filter(|(_, (_, key, _))| is_exact(key));
        exact.map(|(base_key, (_, _, number))| (base_key, number)).collect()
    }

    fn position(&self, key: &str) -> Result<StoredPosition, StoreError> {
        let metadata = self.cache.read();
        let terms = metadata.positions.iter().filter(|(other, _)| eq_ignoring_term(other, key));
        let latest = terms.max_by_key(|(_, position)| position.last.time);
        let exact = latest.filter(|(key, _)| metadata.exact.get(*key) == Some(&true));
        let Position { last, gaps } = metadata.positions.get(key).cloned().unwrap_or_default();
        Ok(StoredPosition { last, gaps, exact: exact.map(|(_, position)| position.last.number) })
    }

    fn first_position_past(
        &self,
        key: &str,
        record: RecordStamp,
    ) -> Result<Option<String>, StoreError> {
        let metadata = self.cache.read();
        let past = metadata.positions.iter().filter(|(other, position)| {
            eq_ignoring_term(other, key) && was_handled(position.last, record)
        });
        Ok(past.min_by_key(|(_, position)| position.last).map(|(key, _)| key.to_string()))
    }

    fn read_confirmed(&self, journal: &str, follower: &str) -> Result<Option<u64>, StoreError> {
        Ok(self.confirmed(journal, follower))
    }

    fn read_followers(&self, journal: &str) -> Result<Vec<String>, StoreError> {
        Ok(self.followers(journal))
    }

    fn retry_generation(&self) -> u64 {
        self.retry_generation.load(Ordering::Acquire)
    }

    fn last_parked_run(&self, journal: &str, follower: &str) -> Result<ParkedRun, StoreError> {
        self.with_table(journal, SKIPPED, |journal, table| {
            let stored = table.get((journal, follower))?.map(|entry| entry.value());
            let (after, last) = stored.unwrap_or_default();
            Ok(ParkedRun { after, last })
        })
    }

    fn parked(
        &self,
        journal: &str,
        follower: Option<&str>,
        limit: ReadLimit,
    ) -> Result<Vec<ParkedEntry>, StoreError> {
        let parked: Vec<ParkedEntry> = self.with_table(journal, PARKED, |journal, table| {
            let mut parked = Vec::new();
            let mut bytes = 0;
            let first = (journal, follower.unwrap_or_default(), 0);
            for entry in table.range(first..(journal + 1, "", 0))? {
                let (key, value) = entry?;
                let (_, owner, number) = key.value();
                let (parked_at, reason, format, time, message) = value.value();
                bytes += message.len();
                let is_other_follower = follower.is_some_and(|follower| follower != owner);
                if is_other_follower
                    || parked.len() >= limit.records
                    || (!parked.is_empty() && bytes > limit.bytes)
                {
                    break;
                }
                let record = Record { number, time, format, message: Bytes(message.to_vec()) };
                let follower = owner.to_owned();
                let reason = reason.to_owned();
                parked.push(ParkedEntry { follower, parked_at, reason, record });
            }
            Ok(parked)
        })?;
        // Fill the cache, because the caller looks up formats in a context that must not block.
        for entry in &parked {
            drop(self.format(entry.record.format));
        }
        Ok(parked)
    }

    fn count_parked(
        &self,
        journal: &str,
        follower: &str,
        limit: usize,
    ) -> Result<usize, StoreError> {
        self.with_table(journal, PARKED, |journal, table| {
            let keys = (journal, follower, 0)..=(journal, follower, u64::MAX);
            Ok(table.range(keys)?.take(limit).count())
        })
    }

    fn next_retry(
        &self,
        journal: &str,
        follower: &str,
        excluded: &[u64],
    ) -> Result<Option<Record>, StoreError> {
        let record = self.with_database(|database| {
            let read = database.begin_read()?;
            let Some(journal) = journal_number(&read, journal)? else { return Ok(None) };
            let parked = open_optional(&read, PARKED)?;
            let retries = open_optional(&read, RETRIES)?;
            let Some((parked, retries)) = parked.zip(retries) else { return Ok(None) };
            let keys = (journal, follower, 0)..=(journal, follower, u64::MAX);
            let mut numbers =
                retries.range(keys)?.map(|entry| entry.map(|entry| entry.0.value().2));
            let next = numbers
                .find(|number| !number.as_ref().is_ok_and(|number| excluded.contains(number)));
            let Some(number) = next.transpose()? else { return Ok(None) };
            Ok(parked.get((journal, follower, number))?.map(|value| {
                let (_, _, format, time, message) = value.value();
                Record { number, time, format, message: Bytes(message.to_vec()) }
            }))
        })?;
        // Fill the cache, because the caller looks up formats in a context that must not block.
        if let Some(record) = &record {
            drop(self.format(record.format));
        }
        Ok(record)
    }

    fn count_retries(&self, journal: &str, follower: &str) -> Result<u64, StoreError> {
        self.with_table(journal, RETRIES, |journal, table| {
            Ok(table.range((journal, follower, 0)..=(journal, follower, u64::MAX))?.count() as u64)
        })
    }

    fn lagging(&self, journals: &[Arc<str>]) -> Result<Vec<LaggingFollower>, StoreError> {
        let mut followers = Vec::new();
        for journal in journals {
            let Some(info) = self.journal(journal) else { continue };
            let lagging = info.confirmed.iter().filter(|(_, confirmed)| **confirmed < info.last);
            followers.extend(lagging.map(|(follower, confirmed)| LaggingFollower {
                journal: Arc::clone(journal),
                follower: Arc::clone(follower),
                confirmed: *confirmed,
            }));
        }
        Ok(followers)
    }

    fn receiver_progress(&self, journal: &str, receiver: &str) -> Result<Progress, StoreError> {
        self.with_table(journal, ACKS, |journal, table| {
            let stored = table.get((journal, receiver))?.map(|entry| entry.value());
            let (last, unhandled) = stored.unwrap_or_default();
            Ok(Progress { last, unhandled })
        })
    }
}

impl RedbBackend {
    /// Passes the number of a journal and an optional table to `read`. Returns the default if the
    /// journal has no records or the table does not exist.
    fn with_table<K: Key + 'static, V: Value + 'static, T: Default>(
        &self,
        journal: &str,
        table: TableDefinition<'_, K, V>,
        read: impl Fn(u32, ReadOnlyTable<K, V>) -> Result<T, DbError>,
    ) -> Result<T, StoreError> {
        self.with_database(|database| {
            let transaction = database.begin_read()?;
            let found =
                journal_number(&transaction, journal)?.zip(open_optional(&transaction, table)?);
            found.map_or_else(|| Ok(T::default()), |(journal, table)| read(journal, table))
        })
    }
}
