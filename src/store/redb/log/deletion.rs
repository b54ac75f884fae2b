//! Journal deletion. The row in `journals` stays, with [`DELETED_FORMAT`] as its format, so that
//! neither the name nor the journal number is used again.

use std::ops::RangeBounds;
use std::sync::Arc;

use redb::{Key, ReadableTable, Table, Value};

use super::ages::AGE_MARKS;
use super::terms::TERMS;
use crate::store::DELETED_FORMAT;
use crate::store::redb::offsets::parked::{ACKS, PARKED, RETRIES};
use crate::store::redb::offsets::skipped::SKIPPED;
use crate::store::redb::schema::hashes::SNAPSHOT_SCHEMAS;
use crate::store::redb::schema::{DbError, SNAPSHOTS};
use crate::store::redb::sync::version_vector::{PARTS, RUNS};
use crate::store::redb::writer::{WriteTables, Writer};

/// The rows that one commit has removed.
#[derive(Default)]
struct Chunk {
    rows: u64,
    bytes: usize,
}

impl Writer {
    /// Marks a journal as deleted, and removes a bounded number of its rows. Returns their count.
    pub(crate) fn delete_chunk(
        &mut self,
        tables: &mut WriteTables<'_>,
        journal: &Arc<str>,
    ) -> Result<u64, DbError> {
        let stored = tables.journals.get(&**journal)?.map(|entry| entry.value().0);
        let is_empty = self.tail(tables, journal)?.is_some_and(|tail| tail.last == 0);
        // The name of a journal that never had a record stays free.
        let Some(id) = stored.filter(|_| !is_empty) else { return Ok(0) };
        tables.journals.insert(&**journal, (id, DELETED_FORMAT))?;
        self.journals.remove(journal);
        self.ages.remove(&id);

        let transaction = tables.transaction;
        let next = id + 1;
        let next_name = format!("{journal}\0");
        let names = (&**journal, "")..(&*next_name, "");
        let mut chunk = Chunk::default();
        chunk.remove(&mut tables.confirmed, (id, "")..(next, ""))?;
        chunk.remove(&mut transaction.open_table(SNAPSHOTS)?, (id, "")..(next, ""))?;
        chunk.remove(&mut transaction.open_table(SNAPSHOT_SCHEMAS)?, names)?;
        chunk.remove(&mut transaction.open_table(ACKS)?, (id, "")..(next, ""))?;
        chunk.remove(&mut transaction.open_table(SKIPPED)?, (id, "")..(next, ""))?;
        chunk.remove(&mut transaction.open_table(RETRIES)?, (id, "", 0)..(next, "", 0))?;
        chunk.remove(&mut transaction.open_table(PARKED)?, (id, "", 0)..(next, "", 0))?;
        chunk.remove(&mut tables.records, (id, 0)..(next, 0))?;
        chunk.remove(&mut transaction.open_table(RUNS)?, (id, 0, 0)..(next, 0, 0))?;
        chunk.remove(&mut transaction.open_table(PARTS)?, (id, 0)..(next, 0))?;
        chunk.remove(&mut transaction.open_table(TERMS)?, (id, 0)..(next, 0))?;
        chunk.remove(&mut transaction.open_table(AGE_MARKS)?, (id, 0)..(next, 0))?;
        self.deleted_records += chunk.rows;
        Ok(chunk.rows)
    }

    pub(crate) fn is_deleted(
        &self,
        tables: &WriteTables<'_>,
        journal: &str,
    ) -> Result<bool, DbError> {
        // A deleted journal has no cached tail.
        Ok(!self.journals.contains_key(journal)
            && tables.journals.get(journal)?.is_some_and(|entry| entry.value().1 == DELETED_FORMAT))
    }
}

impl Chunk {
    /// Removes rows from the start of `range` until the chunk is full.
    fn remove<'k, K: Key + 'static, V: Value + 'static>(
        &mut self,
        table: &mut Table<'_, K, V>,
        range: impl RangeBounds<K::SelfType<'k>> + Clone + 'k,
    ) -> Result<(), DbError> {
        // A range deletion would allocate new pages for each row until the whole range is deleted.
        while self.rows < MAX_ROWS && self.bytes < MAX_BYTES {
            let key = match table.range(range.clone())?.next().transpose()? {
                Some((key, value)) => {
                    self.bytes += V::as_bytes(&value.value()).as_ref().len();
                    K::as_bytes(&key.value()).as_ref().to_vec()
                }
                None => break,
            };
            table.remove(K::from_bytes(&key))?;
            self.rows += 1;
        }
        Ok(())
    }
}

/// The limits of a chunk, which bound the delay for the other writes of the store.
const MAX_ROWS: u64 = 2_048;
const MAX_BYTES: usize = 32 << 20;
