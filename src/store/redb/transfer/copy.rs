//! Incremental copying of a live store into another store, for backups and compaction.
//!
//! Records are copied in batches, and all other tables are copied with the last batch.
//!
//! ```text
//! record batches ─▶ copy ◀─ other tables, with the last batch
//! ```

use redb::{Key, ReadTransaction, ReadableTable, TableDefinition, Value, WriteTransaction};

use crate::deterministic::HashMap;
use crate::store::StoreError;
use crate::store::redb::entities::collections::{DROPPED, REVISIONS, ROWS};
use crate::store::redb::entities::indexes::{ENTRIES, ENTRIES_BY_KEY, INDEXES};
use crate::store::redb::entities::pending::{BY_BUCKET, PENDING, REMINDERS};
use crate::store::redb::entities::receipts::{BY_EXPIRY, RECEIPTS};
use crate::store::redb::entities::states::{ENTITIES, EPOCHS};
use crate::store::redb::log::ages::{AGE_MARKS, CLOCK_SAMPLES};
use crate::store::redb::log::terms::TERMS;
use crate::store::redb::offsets::exact::EXACT;
use crate::store::redb::offsets::gaps::GAPS;
use crate::store::redb::offsets::parked::{ACKS, PARKED, RETRIES, open_optional};
use crate::store::redb::offsets::skipped::SKIPPED;
use crate::store::redb::schema::hashes::{SNAPSHOT_SCHEMAS, STATE_SCHEMAS};
use crate::store::redb::schema::{
    ABOUT, CONFIRMED, DbError, FORMATS, HANDLED, JOURNALS, RECORDS, RedbBackend, SNAPSHOTS,
    check_contiguous,
};
use crate::store::redb::sync::version_vector::{PARTS, RUNS};

/// A batch of raw records, keyed by journal and record number.
type RecordBatch = Vec<((u32, u64), Vec<u8>)>;

/// Returns the next batch of records after the numbers in `last_copied`, and whether the batch is
/// the last.
pub(crate) fn next_batch(
    old: &ReadTransaction,
    last_copied: &HashMap<u32, u64>,
) -> Result<(RecordBatch, bool), DbError> {
    let table = old.open_table(RECORDS)?;
    let mut records = RecordBatch::new();
    let mut bytes = 0;
    for journal in old.open_table(JOURNALS)?.iter()? {
        let journal = journal?.1.value().0;
        let mut previous = last_copied.get(&journal).copied().unwrap_or(0);
        for record in table.range((journal, previous + 1)..=(journal, u64::MAX))? {
            if bytes >= BATCH_BYTES {
                return Ok((records, false));
            }
            let (key, value) = record?;
            check_contiguous(&table, journal, previous, key.value().1)?;
            previous = key.value().1;
            bytes += value.value().len();
            records.push((key.value(), value.value().to_vec()));
        }
    }
    Ok((records, true))
}

/// Commits a batch of records to the copy. For the last batch, `rest` is the transaction from which
/// to copy the other tables.
pub(crate) fn write_batch(
    target: &RedbBackend,
    records: &RecordBatch,
    rest: Option<&ReadTransaction>,
) -> Result<(), StoreError> {
    target.write(|new| {
        let new = new.begin_write()?;
        insert_records(&new, records)?;
        if let Some(old) = rest {
            copy_other_tables(old, &new)?;
        }
        Ok(new.commit()?)
    })
}

fn insert_records(new: &WriteTransaction, records: &RecordBatch) -> Result<(), DbError> {
    let mut table = new.open_table(RECORDS)?;
    for (key, value) in records {
        table.insert(key, &**value)?;
    }
    Ok(())
}

/// Copies all tables except the records, and removes records that retention has deleted since they
/// were copied.
fn copy_other_tables(old: &ReadTransaction, new: &WriteTransaction) -> Result<(), DbError> {
    copy_table(old, new, ABOUT)?;
    copy_table(old, new, JOURNALS)?;
    copy_table(old, new, FORMATS)?;
    copy_table(old, new, CONFIRMED)?;
    copy_table(old, new, HANDLED)?;
    copy_table(old, new, EXACT)?;
    copy_table(old, new, GAPS)?;
    copy_table(old, new, SNAPSHOTS)?;
    copy_table(old, new, SNAPSHOT_SCHEMAS)?;
    copy_table(old, new, STATE_SCHEMAS)?;
    copy_table(old, new, PARTS)?;
    copy_table(old, new, RUNS)?;
    copy_table(old, new, PARKED)?;
    copy_table(old, new, RETRIES)?;
    copy_table(old, new, ACKS)?;
    copy_table(old, new, SKIPPED)?;
    copy_table(old, new, AGE_MARKS)?;
    copy_table(old, new, CLOCK_SAMPLES)?;
    copy_table(old, new, TERMS)?;
    copy_table(old, new, EPOCHS)?;
    copy_table(old, new, ENTITIES)?;
    copy_table(old, new, PENDING)?;
    copy_table(old, new, BY_BUCKET)?;
    copy_table(old, new, REMINDERS)?;
    copy_table(old, new, RECEIPTS)?;
    copy_table(old, new, BY_EXPIRY)?;
    copy_table(old, new, INDEXES)?;
    copy_table(old, new, ENTRIES)?;
    copy_table(old, new, ENTRIES_BY_KEY)?;
    copy_table(old, new, REVISIONS)?;
    copy_table(old, new, ROWS)?;
    copy_table(old, new, DROPPED)?;
    let table = old.open_table(RECORDS)?;
    let mut copied = new.open_table(RECORDS)?;
    for journal in old.open_table(JOURNALS)?.iter()? {
        let journal = journal?.1.value().0;
        let Some(first_copied) = first_number(&copied, journal)? else { continue };
        // A deleted journal retains no record.
        for number in first_copied..first_number(&table, journal)?.unwrap_or(u64::MAX) {
            if copied.remove((journal, number))?.is_none() {
                break;
            }
        }
    }
    Ok(())
}

/// Returns the number of the first record of a journal.
fn first_number(
    records: &impl ReadableTable<(u32, u64), &'static [u8]>,
    journal: u32,
) -> Result<Option<u64>, DbError> {
    let first = records.range((journal, 0)..=(journal, u64::MAX))?.next().transpose()?;
    Ok(first.map(|(key, _)| key.value().1))
}

fn copy_table<K: Key + 'static, V: Value + 'static>(
    old: &ReadTransaction,
    new: &WriteTransaction,
    table: TableDefinition<'static, K, V>,
) -> Result<(), DbError> {
    let Some(old) = open_optional(old, table)? else { return Ok(()) };
    new.delete_table(table)?;
    let mut copied = new.open_table(table)?;
    for entry in old.iter()? {
        let (key, value) = entry?;
        copied.insert(key.value(), value.value())?;
    }
    Ok(())
}

/// The size of a batch of records, in bytes.
const BATCH_BYTES: usize = 1 << 20;
