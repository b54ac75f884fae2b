//! The tables of [stored messages](crate::store::pending).
//!
//! | table | key | value |
//! |---|---|---|
//! | `pending` | kind, key, due time, ID | the rest of the row |
//! | `pending by bucket` | kind, bucket, due time, ID | the key |
//! | `reminders` | kind, key, name | the due time and the ID |

use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use redb::{ReadableTable, Table, TableDefinition, WriteTransaction};

use crate::deterministic::HashSet;
use crate::store::pending::{
    Attributes, BUCKET_SHIFT, BucketQuery, DueBucket, DueKey, DueKeys, DueQuery, DueRows, DueScan,
    Horizon, IMMEDIATE, PARKED, PendingChange, PendingRow, RowStatus, bucket_of,
};
use crate::store::redb::offsets::parked::open_optional;
use crate::store::redb::schema::{ABOUT, DbError, RedbBackend, corrupted};
use crate::store::redb::writer::WriteTables;
use crate::store::{StoreError, WriteOp, slot_of};

pub(crate) const PENDING: TableDefinition<'_, RowKey<'_>, RowValue<'_>> =
    TableDefinition::new("pending");
pub(crate) const BY_BUCKET: TableDefinition<'_, BucketKey<'_>, &str> =
    TableDefinition::new("pending by bucket");
pub(crate) const REMINDERS: TableDefinition<'_, (&str, &str, &str), (u64, u64)> =
    TableDefinition::new("reminders");

pub(crate) type RowKey<'a> = (&'a str, &'a str, u64, u64);
pub(crate) type BucketKey<'a> = (&'a str, u16, u64, u64);
/// The name, scheduled time, recurrence, attempts, takeovers, error, format and message.
pub(crate) type RowValue<'a> =
    (Option<&'a str>, u64, Option<&'a str>, u32, u32, Option<&'a str>, &'a str, &'a [u8]);

/// The tables of stored messages in a write transaction.
pub(crate) struct PendingTables<'a> {
    rows: Table<'a, RowKey<'static>, RowValue<'static>>,
    by_bucket: Table<'a, BucketKey<'static>, &'static str>,
    reminders: Table<'a, (&'static str, &'static str, &'static str), (u64, u64)>,
    /// The last ID that this transaction has assigned.
    last_id: Option<u64>,
}

impl<'a> WriteTables<'a> {
    /// Returns whether the operation settles a row that no longer exists with the same due time.
    pub(crate) fn is_row_missing(&mut self, op: &WriteOp) -> Result<bool, DbError> {
        let WriteOp::Pending { kind, key, change: PendingChange::Settle { id, due, .. } } = op
        else {
            return Ok(false);
        };
        Ok(self.pending_tables()?.rows.get((&**kind, &**key, *due, *id))?.is_none())
    }

    pub(crate) fn change_pending(
        &mut self,
        kind: &str,
        key: &str,
        change: &PendingChange,
    ) -> Result<(), DbError> {
        let transaction = self.transaction;
        let tables = self.pending_tables()?;
        match change {
            PendingChange::Put(row) => tables.put(transaction, kind, key, row),
            PendingChange::Cancel { name } => tables.cancel(kind, key, name).map(drop),
            PendingChange::CancelAll => tables.cancel_all(kind, key),
            PendingChange::Settle { id, due, status } => {
                tables.settle((kind, key, *due, *id), status.as_ref())
            }
        }
    }

    /// Stores the last assigned ID. Must be called before the commit.
    pub(crate) fn finish_pending(&mut self) -> Result<(), DbError> {
        if let Some(last_id) = self.pending.as_ref().and_then(|tables| tables.last_id) {
            let mut about = self.transaction.open_table(ABOUT)?;
            about.insert(LAST_ID_KEY, &last_id.to_le_bytes()[..])?;
        }
        Ok(())
    }

    fn pending_tables(&mut self) -> Result<&mut PendingTables<'a>, DbError> {
        let tables = match self.pending.take() {
            Some(tables) => tables,
            None => PendingTables {
                rows: self.transaction.open_table(PENDING)?,
                by_bucket: self.transaction.open_table(BY_BUCKET)?,
                reminders: self.transaction.open_table(REMINDERS)?,
                last_id: None,
            },
        };
        Ok(self.pending.insert(tables))
    }
}

impl PendingTables<'_> {
    fn put(
        &mut self,
        transaction: &WriteTransaction,
        kind: &str,
        key: &str,
        row: &PendingRow,
    ) -> Result<(), DbError> {
        let previous = row.name.as_ref().map(|name| self.cancel(kind, key, name)).transpose()?;
        match previous.flatten().and_then(|previous| previous.set_again(row)) {
            Some(kept) => self.insert(kind, key, kept.id, &kept.status, &kept),
            None => {
                let id = self.next_id(transaction)?;
                self.insert(kind, key, id, &row.status, row)
            }
        }
    }

    fn next_id(&mut self, transaction: &WriteTransaction) -> Result<u64, DbError> {
        let last_id = match self.last_id {
            Some(last_id) => last_id,
            None => read_last_id(&transaction.open_table(ABOUT)?)?,
        };
        Ok(*self.last_id.insert(last_id + 1))
    }

    /// Deletes a reminder, and returns its row.
    fn cancel(&mut self, kind: &str, key: &str, name: &str) -> Result<Option<PendingRow>, DbError> {
        let found = self.reminders.get((kind, key, name))?.map(|entry| entry.value());
        found.map(|(due, id)| self.remove((kind, key, due, id))).transpose()
    }

    fn cancel_all(&mut self, kind: &str, key: &str) -> Result<(), DbError> {
        let mut cancelled = Vec::new();
        for entry in self.rows.range((kind, key, IMMEDIATE, 0)..=(kind, key, PARKED, u64::MAX))? {
            let (row_key, value) = entry?;
            let row = decode_row(row_key.value(), value.value());
            cancelled.extend(row.is_own_work().then_some((row.status.due, row.id)));
        }
        cancelled.into_iter().try_for_each(|(due, id)| self.remove((kind, key, due, id)).map(drop))
    }

    fn settle(&mut self, row_key: RowKey<'_>, status: Option<&RowStatus>) -> Result<(), DbError> {
        let (kind, key, due, id) = row_key;
        // An earlier operation of the same write may have cancelled the row.
        let Some(row) = self.rows.get(row_key)?.map(|value| decode_row(row_key, value.value()))
        else {
            return Ok(());
        };
        match status {
            Some(status) if status.due == due => {
                let format = row.attributes.append_to(&row.format);
                self.rows.insert(row_key, encode_row(status, &row, &format))?;
            }
            Some(status) => {
                self.remove(row_key)?;
                self.insert(kind, key, id, status, &row)?;
            }
            None => drop(self.remove(row_key)?),
        }
        Ok(())
    }

    /// Inserts the name, recurrence and message of `row` with the given ID and status.
    fn insert(
        &mut self,
        kind: &str,
        key: &str,
        id: u64,
        status: &RowStatus,
        row: &PendingRow,
    ) -> Result<(), DbError> {
        let format = row.attributes.append_to(&row.format);
        self.rows.insert((kind, key, status.due, id), encode_row(status, row, &format))?;
        self.by_bucket.insert((kind, bucket_of(key), status.due, id), key)?;
        if let Some(name) = &row.name {
            self.reminders.insert((kind, key, &**name), (status.due, id))?;
        }
        Ok(())
    }

    fn remove(&mut self, row_key: RowKey<'_>) -> Result<PendingRow, DbError> {
        let (kind, key, due, id) = row_key;
        let row = self.rows.remove(row_key)?.map(|value| decode_row(row_key, value.value()));
        let row = row.ok_or_else(|| corrupted(format!("the stored message {id} is missing")))?;
        self.by_bucket.remove((kind, bucket_of(key), due, id))?;
        if let Some(name) = &row.name {
            self.reminders.remove((kind, key, &**name))?;
        }
        Ok(row)
    }
}

impl RedbBackend {
    pub(crate) fn due_buckets(&self, query: &BucketQuery) -> Result<Vec<DueBucket>, StoreError> {
        let kind = &*query.kind;
        self.with_database(|database| {
            let mut buckets = Vec::<DueBucket>::new();
            let Some(table) = open_optional(&database.begin_read()?, BY_BUCKET)? else {
                return Ok(buckets);
            };
            while buckets.len() < query.limit {
                let next = buckets.last().map_or(0, |last| last.bucket.saturating_add(1));
                let mut rows = table.range((kind, next, 0, 0)..(kind, u16::MAX, 0, 0))?;
                let Some(entry) = rows.next() else { break };
                let (_, bucket, due, _) = entry?.0.value();
                buckets.push(DueBucket { bucket, due });
            }
            Ok(buckets)
        })
    }

    /// Runs a scan, and returns the rows that it has found.
    pub(crate) fn due_keys(&self, scan: &DueScan) -> Result<DueKeys, StoreError> {
        let kind = &*scan.kind;
        let except: HashSet<&str> = scan.except.iter().map(|key| &**key).collect();
        self.with_database(|database| {
            let transaction = database.begin_read()?;
            let Some(table) = open_optional(&transaction, BY_BUCKET)? else {
                return Ok(DueKeys::default());
            };
            let mut keys = Vec::new();
            for range in &scan.ranges {
                let bucket = range.slots.start() >> BUCKET_SHIFT;
                for list in lists(range.posts_after, range.reads_timed) {
                    let limit = keys.len() + scan.limit;
                    let (start, end) = (list.start, list.end);
                    let rows = (kind, bucket, start.0, start.1)..(kind, bucket, end.0, end.1);
                    for entry in table.range(rows)? {
                        let (bucket_key, key) = entry?;
                        let (_, _, due, id) = bucket_key.value();
                        if is_wanted(key.value(), &range.slots, &except) {
                            keys.push(DueKey { key: key.value().into(), due, id });
                        }
                        if keys.len() == limit {
                            break;
                        }
                    }
                }
            }
            let settled = read_last_id(&transaction.open_table(ABOUT)?)?;
            Ok(DueKeys { keys, horizon: Horizon { settled, next: None } })
        })
    }

    /// Returns the rows of an entity that are due at the time `now`.
    pub(crate) fn due_rows(&self, query: &DueQuery, now: u64) -> Result<DueRows, StoreError> {
        let (kind, key) = (&*query.kind, &*query.key);
        let except: HashSet<_> = query.except.iter().collect();
        self.with_database(|database| {
            let mut due = DueRows::default();
            let Some(table) = open_optional(&database.begin_read()?, PENDING)? else {
                return Ok(due);
            };
            for Range { start, end } in lists(Some(query.posts_after), true) {
                let entries =
                    table.range((kind, key, start.0, start.1)..(kind, key, end.0, end.1))?;
                let entries = entries.filter(|entry| {
                    !entry.as_ref().is_ok_and(|(row_key, _)| except.contains(&row_key.value().3))
                });
                let rows = entries.map(|entry| {
                    entry.map(|(row_key, value)| decode_row(row_key.value(), value.value()))
                });
                due.extend(rows, now)?;
            }
            Ok(due)
        })
    }
}

/// Returns the due times and IDs of the requested immediate rows and of the timed rows.
fn lists(posts_after: Option<u64>, has_timed: bool) -> impl Iterator<Item = Range<(u64, u64)>> {
    let first_timed = (IMMEDIATE + 1, 0);
    let posts = posts_after.map(|id| (IMMEDIATE, id.saturating_add(1))..first_timed);
    posts.into_iter().chain(has_timed.then_some(first_timed..(PARKED, 0)))
}

pub(crate) fn read_last_id(
    about: &impl ReadableTable<&'static str, &'static [u8]>,
) -> Result<u64, DbError> {
    let stored = about.get(LAST_ID_KEY)?;
    Ok(stored.and_then(|id| id.value().try_into().ok()).map_or(0, u64::from_le_bytes))
}

fn is_wanted(key: &str, slots: &RangeInclusive<u16>, except: &HashSet<&str>) -> bool {
    !except.contains(key) && slots.contains(&slot_of(key))
}

fn encode_row<'a>(status: &'a RowStatus, row: &'a PendingRow, format: &'a str) -> RowValue<'a> {
    let RowStatus { scheduled, attempts, takeovers, error, .. } = status;
    let name = row.name.as_deref();
    let recurrence = row.recurrence.as_deref();
    (name, *scheduled, recurrence, *attempts, *takeovers, error.as_deref(), format, &row.message)
}

fn decode_row(row_key: RowKey<'_>, value: RowValue<'_>) -> PendingRow {
    let (_, _, due, id) = row_key;
    let (name, scheduled, recurrence, attempts, takeovers, error, format, message) = value;
    let (format, attributes) = Attributes::split(format);
    PendingRow {
        id,
        name: name.map(Arc::from),
        status: RowStatus { due, scheduled, attempts, takeovers, error: error.map(str::to_owned) },
        recurrence: recurrence.map(str::to_owned),
        format,
        message: message.to_vec(),
        attributes,
    }
}

/// The key in `about` of the last ID of a stored message.
pub(crate) const LAST_ID_KEY: &str = "pending id";
