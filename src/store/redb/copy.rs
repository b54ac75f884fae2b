//! Incremental copying of a live store into another store, for backups and compaction.
//!
//! Records are copied in batches, and all other tables are copied with the last batch.
//!
//! ```text
//! records, some at a time ─▶ copy ◀─ all the rest, with the last of them
//! ```

use std::collections::HashMap;

use redb::{Key, ReadTransaction, ReadableTable, TableDefinition, Value, WriteTransaction};

use super::ages::{LOOKS, SEEN};
use super::entities::{ENTITIES, STAYS};
use super::exact::EXACT;
use super::gaps::GAPS;
use super::parked::{ASIDE, ASKED, DONE, optional};
use super::schema::{
    ABOUT, CONFIRMED, FORMATS, Failure, HANDLED, JOURNALS, RECORDS, SNAPSHOTS, Tables, check_next,
};
use super::schema_hashes::{SNAPSHOT_SCHEMAS, STATE_SCHEMAS};
use super::skipped::SKIPPED;
use super::terms::TERMS;
use super::version_vector::{PARTS, RUNS};
use crate::store::StoreError;

/// A batch of raw records, keyed by journal and record number.
type Copied = Vec<((u32, u64), Vec<u8>)>;

/// Returns the next batch of records after the numbers in `reached`, and whether the batch is the
/// last.
pub(super) fn lacking(
    old: &ReadTransaction,
    reached: &HashMap<u32, u64>,
) -> Result<(Copied, bool), Failure> {
    let (table, mut records, mut bytes) = (old.open_table(RECORDS)?, Copied::new(), 0);
    for journal in old.open_table(JOURNALS)?.iter()? {
        let journal = journal?.1.value().0;
        let mut before = reached.get(&journal).copied().unwrap_or(0);
        for record in table.range((journal, before + 1)..=(journal, u64::MAX))? {
            if bytes >= PART {
                return Ok((records, false));
            }
            let (key, value) = record?;
            check_next(&table, (journal, before), key.value().1)?;
            before = key.value().1;
            bytes += value.value().len();
            records.push((key.value(), value.value().to_vec()));
        }
    }
    Ok((records, true))
}

/// Commits a batch of records to the copy. For the last batch, `rest` is the transaction from which
/// to copy the other tables.
pub(super) fn add(
    to: &Tables,
    records: &Copied,
    rest: Option<&ReadTransaction>,
) -> Result<(), StoreError> {
    to.write(|new| {
        let new = new.begin_write()?;
        insert(&new, records)?;
        if let Some(old) = rest {
            copy_rest(old, &new)?;
        }
        Ok(new.commit()?)
    })
}

fn insert(new: &WriteTransaction, records: &Copied) -> Result<(), Failure> {
    let mut table = new.open_table(RECORDS)?;
    for (key, value) in records {
        table.insert(key, &**value)?;
    }
    Ok(())
}

/// Copies all tables except the records, and removes records that retention has deleted since they
/// were copied.
fn copy_rest(old: &ReadTransaction, new: &WriteTransaction) -> Result<(), Failure> {
    copy(old, new, ABOUT)?;
    copy(old, new, JOURNALS)?;
    copy(old, new, FORMATS)?;
    copy(old, new, CONFIRMED)?;
    copy(old, new, HANDLED)?;
    copy(old, new, EXACT)?;
    copy(old, new, GAPS)?;
    copy(old, new, SNAPSHOTS)?;
    copy(old, new, SNAPSHOT_SCHEMAS)?;
    copy(old, new, STATE_SCHEMAS)?;
    copy(old, new, PARTS)?;
    copy(old, new, RUNS)?;
    copy(old, new, ASIDE)?;
    copy(old, new, ASKED)?;
    copy(old, new, DONE)?;
    copy(old, new, SKIPPED)?;
    copy(old, new, SEEN)?;
    copy(old, new, LOOKS)?;
    copy(old, new, TERMS)?;
    copy(old, new, STAYS)?;
    copy(old, new, ENTITIES)?;
    let (table, mut copied) = (old.open_table(RECORDS)?, new.open_table(RECORDS)?);
    for journal in old.open_table(JOURNALS)?.iter()? {
        let journal = journal?.1.value().0;
        if let (Some(gone), Some(kept)) = (first(&copied, journal)?, first(&table, journal)?) {
            for number in gone..kept {
                copied.remove((journal, number))?;
            }
        }
    }
    Ok(())
}

/// Returns the number of the first record of a journal.
fn first(
    records: &impl ReadableTable<(u32, u64), &'static [u8]>,
    journal: u32,
) -> Result<Option<u64>, Failure> {
    let first = records.range((journal, 0)..=(journal, u64::MAX))?.next().transpose()?;
    Ok(first.map(|(key, _)| key.value().1))
}

fn copy<K: Key + 'static, V: Value + 'static>(
    old: &ReadTransaction,
    new: &WriteTransaction,
    table: TableDefinition<'static, K, V>,
) -> Result<(), Failure> {
    let Some(old) = optional(old, table)? else { return Ok(()) };
    new.delete_table(table)?;
    let mut copied = new.open_table(table)?;
    for entry in old.iter()? {
        let (key, value) = entry?;
        copied.insert(key.value(), value.value())?;
    }
    Ok(())
}

/// The size of a batch of records, in bytes.
const PART: usize = 1 << 20;
