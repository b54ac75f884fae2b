//! Conversion of neutral rows into a file's tables. [`Table`] lists the columns.

use std::io;

use redb::{Key, ReadableTable, TableDefinition, Value, WriteTransaction};

use crate::deterministic::HashMap;
use crate::store::pending::bucket_of;
use crate::store::redb::entities::collections::{REVISIONS, ROWS};
use crate::store::redb::entities::indexes::{ENTRIES, ENTRIES_BY_KEY, INDEXES};
use crate::store::redb::entities::pending::{BY_BUCKET, PENDING, REMINDERS};
use crate::store::redb::entities::receipts::{BY_EXPIRY, RECEIPTS};
use crate::store::redb::entities::states::{ENTITIES, EPOCHS};
use crate::store::redb::log::ages::AGE_MARKS;
use crate::store::redb::log::terms::TERMS;
use crate::store::redb::offsets::exact::EXACT;
use crate::store::redb::offsets::gaps::GAPS;
use crate::store::redb::offsets::parked::{ACKS, PARKED, RETRIES};
use crate::store::redb::offsets::skipped::SKIPPED;
use crate::store::redb::schema::hashes::{
    AnnotatedValue, SNAPSHOT_SCHEMAS, STATE_SCHEMAS, format_number,
};
use crate::store::redb::schema::{
    CONFIRMED, DbError, FORMATS, HANDLED, JOURNALS, RECORDS, RecordHeader, SNAPSHOTS,
};
use crate::store::redb::sync::version_vector::{LOCAL_PART, PARTS, RUNS, read_parts};
use crate::store::transfer::{Row, Table};

/// Rows of one table on their way into a transaction.
#[derive(Clone, Copy)]
struct Batch<'a> {
    transaction: &'a WriteTransaction,
    rows: &'a [Row],
}

pub(super) fn insert(
    transaction: &WriteTransaction,
    table: Table,
    rows: &[Row],
) -> Result<(), DbError> {
    let batch = Batch { transaction, rows };
    match table {
        Table::Journals => {
            batch.fill(JOURNALS, |row| Ok((row.get(1)?, (row.get(0)?, row.get(2)?))))
        }
        Table::Records => batch.records(),
        Table::Terms => batch.fill(TERMS, |row| Ok(((row.get(0)?, row.get(1)?), row.get(2)?))),
        Table::Parts => batch.parts(),
        Table::Runs => batch.runs(),
        Table::Offsets => batch.offsets(),
        Table::Acks => {
            batch.fill(ACKS, |row| Ok(((row.get(0)?, row.get(1)?), (row.get(2)?, row.get(3)?))))
        }
        Table::Parked => batch.parked(),
        Table::Snapshots => batch.snapshots(),
        Table::AgeMarks => {
            batch.fill(AGE_MARKS, |row| Ok(((row.get(0)?, row.get(1)?), row.get(2)?)))
        }
        Table::Positions => batch.positions(),
        Table::Gaps => batch.gaps(),
        Table::Epochs => batch.fill(EPOCHS, |row| Ok(((row.get(0)?, row.get(1)?), row.get(2)?))),
        Table::States => batch.states(),
        Table::Rows => batch.fill(ROWS, |row| {
            let key = (row.get(0)?, row.get(1)?, row.get(2)?, row.get(3)?, row.get(4)?);
            Ok((key, (row.get(5)?, row.get(6)?)))
        }),
        Table::Messages => batch.messages(),
        Table::Receipts => batch.receipts(),
        Table::Indexes => batch.fill(INDEXES, |row| {
            Ok(((row.get(0)?, row.get(1)?), (row.get(2)?, row.get(3)?, row.get(4)?)))
        }),
        Table::IndexEntries => batch.index_entries(),
    }
}

impl<'a> Batch<'a> {
    fn records(self) -> Result<(), DbError> {
        let mut records = self.transaction.open_table(RECORDS)?;
        let mut number_of = self.formats()?;
        let mut value = Vec::new();
        for row in self.rows {
            let header = RecordHeader {
                time: row.get(2)?,
                end: row.get(3)?,
                origin_time: row.get(4)?,
                format: number_of(row.get(5)?)?,
            };
            header.encode(row.get(6)?, &mut value);
            records.insert((row.get(0)?, row.get(1)?), &*value)?;
        }
        Ok(())
    }

    fn parts(self) -> Result<(), DbError> {
        let mut parts = self.transaction.open_table(PARTS)?;
        for row in self.rows {
            let journal = row.get(0)?;
            let covered: Option<u64> = row.get(4)?;
            let highest = parts.range((journal, 0)..=(journal, u32::MAX))?.next_back();
            let highest = highest.transpose()?.map_or(LOCAL_PART, |(key, _)| key.value().1);
            let index = if covered.is_some() { LOCAL_PART } else { highest + 1 };
            let part = (row.get(1)?, row.get(2)?, row.get(3)?, covered.unwrap_or(0));
            parts.insert((journal, index), part)?;
        }
        Ok(())
    }

    fn runs(self) -> Result<(), DbError> {
        let parts = self.transaction.open_table(PARTS)?;
        let records = self.transaction.open_table(RECORDS)?;
        let mut current = None;
        let mut indexes = HashMap::default();
        self.fill(RUNS, |row| {
            let journal = row.get(0)?;
            if current.replace(journal) != Some(journal) {
                // The implicit local part has no runs, so its ID does not matter.
                let parts = read_parts(&parts, journal, 0)?.into_iter();
                indexes = parts.map(|(index, part)| (part.id, index)).collect();
            }
            let index = indexes.get(&row.get::<u128>(1)?);
            let index = index.ok_or_else(|| io::Error::other("a sync run has no part"))?;
            let [first, last, position]: [u64; 3] = [row.get(2)?, row.get(3)?, row.get(4)?];
            let record = records.get((journal, position + last.saturating_sub(first)))?;
            let header = record.and_then(|record| Some(RecordHeader::decode(record.value())?.0));
            let time = header.map_or(0, |header| header.origin_time);
            Ok(((journal, *index, last), (first, position, time)))
        })
    }

    fn offsets(self) -> Result<(), DbError> {
        let mut skipped = self.transaction.open_table(SKIPPED)?;
        self.fill(CONFIRMED, |row| {
            let key = (row.get(0)?, row.get(1)?);
            let run: (u64, u64) = (row.get(3)?, row.get(4)?);
            if run != (0, 0) {
                skipped.insert(key, run)?;
            }
            Ok((key, row.get(2)?))
        })
    }

    fn parked(self) -> Result<(), DbError> {
        let mut retries = self.transaction.open_table(RETRIES)?;
        let mut number_of = self.formats()?;
        self.fill(PARKED, |row| {
            let key = (row.get(0)?, row.get(1)?, row.get(2)?);
            if row.get(8)? {
                retries.insert(key, ())?;
            }
            Ok((key, (row.get(3)?, row.get(4)?, number_of(row.get(5)?)?, row.get(6)?, row.get(7)?)))
        })
    }

    fn snapshots(self) -> Result<(), DbError> {
        let mut schemas = self.transaction.open_table(SNAPSHOT_SCHEMAS)?;
        self.fill(SNAPSHOTS, |row| {
            let name = row.get(2)?;
            let number: u64 = row.get(3)?;
            let bytes = row.get(5)?;
            AnnotatedValue { key: (row.get(1)?, name), header: &number.to_le_bytes(), bytes }
                .annotate(&mut schemas, row.get(4)?)?;
            Ok(((row.get(0)?, name), (number, bytes)))
        })
    }

    fn positions(self) -> Result<(), DbError> {
        let mut exact = self.transaction.open_table(EXACT)?;
        self.fill(HANDLED, |row| {
            let key: &str = row.get(0)?;
            if let Some(is_exact) = row.get::<Option<bool>>(3)? {
                exact.insert(key, is_exact)?;
            }
            Ok((key, (row.get(1)?, row.get(2)?)))
        })
    }

    fn gaps(self) -> Result<(), DbError> {
        self.fill(GAPS, |row| {
            let mut bounds = row.get::<Vec<u64>>(1)?.into_iter();
            Ok((row.get(0)?, std::iter::from_fn(|| bounds.next().zip(bounds.next())).collect()))
        })
    }

    fn states(self) -> Result<(), DbError> {
        let mut stamps = Vec::new();
        for row in self.rows {
            if let Some(generation) = row.get::<Option<u64>>(6)? {
                stamps.push(((row.get(0)?, row.get(2)?), (generation, row.get(7)?)));
            }
        }
        // Without the table, commits skip the tables of collections.
        if !stamps.is_empty() {
            let mut revisions = self.transaction.open_table(REVISIONS)?;
            for (key, stamp) in stamps {
                revisions.insert(key, stamp)?;
            }
        }
        let mut schemas = self.transaction.open_table(STATE_SCHEMAS)?;
        self.fill(ENTITIES, |row| {
            let [kind, key, wire_name]: [&str; 3] = [row.get(0)?, row.get(2)?, row.get(3)?];
            let bytes = row.get(5)?;
            AnnotatedValue { key: (kind, key), header: wire_name.as_bytes(), bytes }
                .annotate(&mut schemas, row.get(4)?)?;
            Ok(((kind, row.get(1)?, key), (wire_name, bytes)))
        })
    }

    fn messages(self) -> Result<(), DbError> {
        let mut by_bucket = self.transaction.open_table(BY_BUCKET)?;
        let mut reminders = self.transaction.open_table(REMINDERS)?;
        self.fill(PENDING, |row| {
            let [kind, key, format]: [&str; 3] = [row.get(0)?, row.get(2)?, row.get(11)?];
            let [due, id, scheduled]: [u64; 3] = [row.get(3)?, row.get(4)?, row.get(6)?];
            let [name, recurrence, error] = [row.get(5)?, row.get(7)?, row.get(10)?];
            let [attempts, takeovers] = [row.get(8)?, row.get(9)?];
            by_bucket.insert((kind, bucket_of(key), due, id), key)?;
            if let Some(name) = name {
                reminders.insert((kind, key, name), (due, id))?;
            }
            let message = row.get(12)?;
            let value = (name, scheduled, recurrence, attempts, takeovers, error, format, message);
            Ok(((kind, key, due, id), value))
        })
    }

    fn receipts(self) -> Result<(), DbError> {
        self.fill(BY_EXPIRY, |row| Ok(((row.get(3)?, row.get(0)?, row.get(1)?, row.get(2)?), ())))?;
        self.fill(RECEIPTS, |row| {
            Ok(((row.get(0)?, row.get(1)?, row.get(2)?), (row.get(3)?, row.get(4)?, row.get(5)?)))
        })
    }

    fn index_entries(self) -> Result<(), DbError> {
        self.fill(ENTRIES, |row| Ok(((row.get(0)?, row.get(2)?, row.get(3)?, row.get(1)?), ())))?;
        self.fill(ENTRIES_BY_KEY, |row| {
            Ok(((row.get(0)?, row.get(1)?, row.get(2)?, row.get(3)?), ()))
        })
    }

    /// Returns a function that finds or assigns the number of a format.
    fn formats(self) -> Result<impl FnMut(&'a str) -> Result<u16, DbError>, DbError> {
        let mut table = self.transaction.open_table(FORMATS)?;
        let mut known = HashMap::<&str, u16>::default();
        Ok(move |format: &'a str| {
            if let Some(number) = known.get(format) {
                return Ok(*number);
            }
            let number = format_number(self.transaction, &mut table, format)?;
            known.insert(format, number);
            Ok(number)
        })
    }

    /// Inserts the key and the value that `convert` returns for each row.
    fn fill<K: Key + 'static, V: Value + 'static>(
        self,
        table: TableDefinition<'static, K, V>,
        mut convert: impl FnMut(&'a Row) -> Result<(K::SelfType<'a>, V::SelfType<'a>), DbError>,
    ) -> Result<(), DbError> {
        let mut table = self.transaction.open_table(table)?;
        for row in self.rows {
            let (key, value) = convert(row)?;
            table.insert(key, value)?;
        }
        Ok(())
    }
}
