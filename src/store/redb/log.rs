//! Journal reads: records, formats, snapshots and terms.

use std::sync::Arc;

use super::parked::optional;
use super::schema::{Head, RECORDS, SNAPSHOTS, Tables, check_next, corrupted, missing, number_of};
use super::schema_hashes::{SNAPSHOT_SCHEMAS, Value, read_format};
use super::terms::TERMS;
use crate::store::backend::{JournalCache, LogStorage};
use crate::store::{Snapshot, StoreError, Stored, Term};

impl LogStorage for Tables {
    fn read(
        &self,
        journal: &str,
        after: u64,
        most: (usize, usize),
    ) -> Result<Vec<Stored>, StoreError> {
        // Read the number before the transaction starts, so that the transaction contains the
        // record.
        let last = self.last(journal);
        let records = self.with(|database| {
            let read = database.begin_read()?;
            let Some(journal) = number_of(&read, journal)? else { return Ok(Vec::new()) };
            let table = read.open_table(RECORDS)?;
            let (mut records, mut bytes, mut before) = (Vec::new(), 0, after);
            for record in table.range((journal, after.saturating_add(1))..=(journal, u64::MAX))? {
                let (key, value) = record?;
                let (_, number) = key.value();
                check_next(&table, (journal, before), number)?;
                before = number;
                let Some((head, message)) = Head::of(value.value()) else {
                    return Err(corrupted(format!("record {number} is too short")));
                };
                bytes += message.len();
                if !records.is_empty() && bytes > most.1 {
                    return Ok(records);
                }
                records.push(Stored {
                    number,
                    time: head.time,
                    written: head.written,
                    format: head.format,
                    message: message.to_vec(),
                });
                if records.len() >= most.0 {
                    return Ok(records);
                }
            }
            if before < last { Err(missing(before)) } else { Ok(records) }
        })?;
        for records in records.chunk_by(|one, next| one.format == next.format) {
            // Fill the cache, because the caller looks up formats in a context that must not block.
            // The caller's lookup reports any error again.
            drop(self.format(records[0].format));
        }
        Ok(records)
    }

    fn first(&self, journal: &str) -> Result<u64, StoreError> {
        self.with(|database| {
            let read = database.begin_read()?;
            let Some(journal) = number_of(&read, journal)? else { return Ok(1) };
            let records = read.open_table(RECORDS)?;
            let first = records.range((journal, 0)..=(journal, u64::MAX))?.next().transpose()?;
            Ok(first.map_or(1, |(key, _)| key.value().1))
        })
    }

    fn format(&self, number: u16) -> Result<Arc<str>, StoreError> {
        if let Some(name) = self.known.contents().formats.get(&number) {
            return Ok(Arc::clone(name));
        }
        let name: Arc<str> = self.with(|database| {
            let missing = || corrupted(format!("there is no format {number}"));
            Ok(read_format(&database.begin_read()?, number)?.ok_or_else(missing)?.into())
        })?;
        self.known.contents_mut().formats.insert(number, Arc::clone(&name));
        Ok(name)
    }

    fn snapshot(&self, journal: &str, name: &str) -> Result<Option<Snapshot>, StoreError> {
        self.with(|database| {
            let read = database.begin_read()?;
            let Some(id) = number_of(&read, journal)? else { return Ok(None) };
            let Some(entry) = read.open_table(SNAPSHOTS)?.get((id, name))? else { return Ok(None) };
            let (number, bytes) = entry.value();
            let value = Value { key: (journal, name), header: &number.to_le_bytes(), bytes };
            let format = value.annotation(&read, SNAPSHOT_SCHEMAS)?.unwrap_or_default();
            Ok(Some(Snapshot { number, format, state: bytes.to_vec() }))
        })
    }

    fn term(&self, journal: &str, number: u64) -> Result<Term, StoreError> {
        self.with(|database| {
            let before = Term { id: self.id, ..Term::default() };
            let read = database.begin_read()?;
            let Some(journal) = number_of(&read, journal)? else { return Ok(before) };
            let Some(terms) = optional(&read, TERMS)? else { return Ok(before) };
            let own = terms.range((journal, 0)..=(journal, number))?.next_back().transpose()?;
            let next = terms.range((journal, number + 1)..=(journal, u64::MAX))?.next();
            let (first, id) = own.map_or((0, self.id), |(key, id)| (key.value().1, id.value()));
            Ok(Term { id, first, until: next.transpose()?.map(|(key, _)| key.value().1) })
        })
    }
}
