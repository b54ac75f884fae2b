//! Journal reads: records, formats, snapshots and terms.

use std::sync::Arc;

use super::terms::TERMS;
use crate::store::backend::{JournalCache, LogStorage};
use crate::store::layouts;
use crate::store::redb::offsets::parked::open_optional;
use crate::store::redb::schema::hashes::{AnnotatedValue, SNAPSHOT_SCHEMAS, read_format};
use crate::store::redb::schema::{
    RECORDS, RecordHeader, RedbBackend, SNAPSHOTS, check_contiguous, corrupted, journal_number,
    missing_record,
};
use crate::store::{ReadLimit, RecordStamp, Snapshot, StoreError, StoredRecord, Term};

impl LogStorage for RedbBackend {
    fn read(
        &self,
        journal: &str,
        after: u64,
        limit: ReadLimit,
    ) -> Result<Vec<StoredRecord>, StoreError> {
        // Read the number before the transaction starts, so that the transaction contains the
        // record.
        let last = self.last(journal);
        let records = self.with_database(|database| {
            let read = database.begin_read()?;
            let Some(journal) = journal_number(&read, journal)? else { return Ok(Vec::new()) };
            let table = read.open_table(RECORDS)?;
            let mut records = Vec::new();
            let mut bytes = 0;
            let mut previous = after;
            for record in table.range((journal, after.saturating_add(1))..=(journal, u64::MAX))? {
                let (key, value) = record?;
                let (_, number) = key.value();
                check_contiguous(&table, journal, previous, number)?;
                previous = number;
                let Some((header, message)) = RecordHeader::decode(value.value()) else {
                    return Err(corrupted(format!("record {number} is too short")));
                };
                bytes += message.len();
                if !records.is_empty() && bytes > limit.bytes {
                    return Ok(records);
                }
                records.push(StoredRecord {
                    number,
                    time: header.time,
                    origin_time: header.origin_time,
                    format: header.format,
                    message: message.to_vec(),
                });
                if records.len() >= limit.records {
                    return Ok(records);
                }
            }
            if previous < last { Err(missing_record(previous)) } else { Ok(records) }
        })?;
        for records in records.chunk_by(|previous, next| previous.format == next.format) {
            // Fill the cache, because the caller looks up formats in a context that must not block.
            // The caller's lookup reports any error again.
            drop(self.format(records[0].format));
        }
        Ok(records)
    }

    fn read_after_checked(
        &self,
        journal: &str,
        after: RecordStamp,
        limit: ReadLimit,
    ) -> Result<Option<Vec<StoredRecord>>, StoreError> {
        self.read(journal, after.number, limit).map(Some)
    }

    fn last_surviving(&self, journal: &str, up_to: RecordStamp) -> Result<u64, StoreError> {
        self.with_database(|database| {
            let read = database.begin_read()?;
            let Some(journal) = journal_number(&read, journal)? else { return Ok(0) };
            let records = read.open_table(RECORDS)?;
            for record in records.range((journal, 0)..=(journal, up_to.number))?.rev() {
                let (key, value) = record?;
                let header = RecordHeader::decode(value.value());
                if up_to.time == 0 || header.is_some_and(|(header, _)| header.time <= up_to.time) {
                    return Ok(key.value().1);
                }
            }
            Ok(0)
        })
    }

    fn read_first_format(&self, journal: &str) -> Result<Option<Arc<str>>, StoreError> {
        Ok(self.first_format(journal))
    }

    fn read_last(&self, journal: &str) -> Result<u64, StoreError> {
        Ok(self.last(journal))
    }

    fn first(&self, journal: &str) -> Result<u64, StoreError> {
        self.with_database(|database| {
            let read = database.begin_read()?;
            let Some(journal) = journal_number(&read, journal)? else { return Ok(1) };
            let records = read.open_table(RECORDS)?;
            let first = records.range((journal, 0)..=(journal, u64::MAX))?.next().transpose()?;
            Ok(first.map_or(1, |(key, _)| key.value().1))
        })
    }

    fn format(&self, number: u16) -> Result<Arc<str>, StoreError> {
        if let Some(name) = self.cache.read().formats.get(&number) {
            return Ok(Arc::clone(name));
        }
        let stored = self.with_database(|database| {
            let missing = || corrupted(format!("format {number} is missing"));
            read_format(&database.begin_read()?, number)?.ok_or_else(missing)
        })?;
        let name: Arc<str> = layouts::complete(self, stored)?.into();
        self.cache.write().formats.insert(number, Arc::clone(&name));
        Ok(name)
    }

    fn snapshot(&self, journal: &str, name: &str) -> Result<Option<Snapshot>, StoreError> {
        self.with_database(|database| {
            let read = database.begin_read()?;
            let Some(id) = journal_number(&read, journal)? else { return Ok(None) };
            let Some(entry) = read.open_table(SNAPSHOTS)?.get((id, name))? else { return Ok(None) };
            let (number, bytes) = entry.value();
            let value =
                AnnotatedValue { key: (journal, name), header: &number.to_le_bytes(), bytes };
            let format = value.annotation(&read, SNAPSHOT_SCHEMAS)?.unwrap_or_default();
            Ok(Some(Snapshot { number, format, state: bytes.to_vec() }))
        })
    }

    fn term(&self, journal: &str, number: u64) -> Result<Term, StoreError> {
        self.with_database(|database| {
            let initial_term = Term { id: self.identity.id(), ..Term::default() };
            let read = database.begin_read()?;
            let Some(journal) = journal_number(&read, journal)? else { return Ok(initial_term) };
            let Some(terms) = open_optional(&read, TERMS)? else { return Ok(initial_term) };
            let containing =
                terms.range((journal, 0)..=(journal, number))?.next_back().transpose()?;
            let next = terms.range((journal, number + 1)..=(journal, u64::MAX))?.next();
            let (first, id) =
                containing.map_or((0, self.identity.id()), |(key, id)| (key.value().1, id.value()));
            Ok(Term { id, first, until: next.transpose()?.map(|(key, _)| key.value().1) })
        })
    }
}
