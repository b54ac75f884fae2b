//! Conversion of a file's tables into neutral rows.

use redb::{
    Key, ReadOnlyTable, ReadTransaction, ReadableTable, ReadableTableMetadata, TableDefinition,
};

use crate::deterministic::HashMap;
use crate::store::layouts::StoredLayout;
use crate::store::redb::entities::collections::{ROWS, RowKey, read_stamp};
use crate::store::redb::entities::indexes::{ENTRIES_BY_KEY, INDEXES};
use crate::store::redb::entities::pending::{PENDING, read_last_id};
use crate::store::redb::entities::receipts::RECEIPTS;
use crate::store::redb::entities::states::{ENTITIES, EPOCHS};
use crate::store::redb::log::ages::AGE_MARKS;
use crate::store::redb::log::terms::TERMS;
use crate::store::redb::offsets::exact::EXACT;
use crate::store::redb::offsets::gaps::GAPS;
use crate::store::redb::offsets::parked::{ACKS, PARKED, RETRIES, open_optional};
use crate::store::redb::offsets::skipped::SKIPPED;
use crate::store::redb::schema::hashes::{
    AnnotatedValue, SNAPSHOT_SCHEMAS, STATE_SCHEMAS, read_format, read_layouts,
};
use crate::store::redb::schema::{
    ABOUT, CONFIRMED, DbError, FORMATS, HANDLED, JOURNALS, RECORDS, RecordHeader, RedbBackend,
    SNAPSHOTS, corrupted,
};
use crate::store::redb::sync::version_vector::{LOCAL_PART, PARTS, RUNS};
use crate::store::transfer::{CopyError, Exporter, Row, Sink, Table, Value};
use crate::store::{DELETED_FORMAT, StoreError, slot_of};

pub(super) struct FileExporter<'a> {
    backend: &'a RedbBackend,
    read: ReadTransaction,
}

/// The rows of a table. An entry without a neutral row is `None`.
struct Rows<'a> {
    count: u64,
    entries: Box<dyn Iterator<Item = Entry> + 'a>,
}

type Entry = Result<Option<Row>, DbError>;

/// Creates an [`Entry`] from its values.
macro_rules! row {
    ($($value:expr),+) => { Ok(Some(Row(vec![$(Value::from($value)),+]))) };
}

impl Exporter for FileExporter<'_> {
    fn count(&self, table: Table) -> Result<u64, StoreError> {
        Ok(self.check(self.rows(table))?.count)
    }

    fn read(&self, table: Table, sink: Sink<'_>) -> Result<(), StoreError> {
        let live = self.check(table.belongs_to_journal().then(|| self.journals()).transpose())?;
        let is_live = |row: &Row| {
            live.as_ref().is_none_or(|live| row.get(0).is_ok_and(|id: u32| live.contains_key(&id)))
        };
        for entry in self.check(self.rows(table))?.entries {
            self.check(entry)?.filter(is_live).map_or(Ok(()), &mut *sink)?;
        }
        Ok(())
    }

    fn read_states(&self, kind: &str, sink: Sink<'_>) -> Result<(), StoreError> {
        let Some(table) = self.check(open_optional(&self.read, ENTITIES))? else { return Ok(()) };
        let next_kind = format!("{kind}\0");
        for entry in self.check(table.range((kind, 0, "")..(&*next_kind, 0, "")))? {
            let (key, value) = self.check(entry)?;
            self.check(self.state(key.value(), value.value()))?.map_or(Ok(()), &mut *sink)?;
        }
        Ok(())
    }

    fn read_rows(&self, kind: &str, sink: Sink<'_>) -> Result<(), StoreError> {
        let Some(table) = self.check(open_optional(&self.read, ROWS))? else { return Ok(()) };
        let next_kind = format!("{kind}\0");
        let [start, end] = [kind, &next_kind].map(|kind| (kind, "", 0, "", &[][..]));
        for entry in self.check(table.range(start..end))? {
            let (key, value) = self.check(entry)?;
            self.check(self.row(key.value(), value.value()))?.map_or(Ok(()), &mut *sink)?;
        }
        Ok(())
    }

    fn kinds_with_states(&self, limit: usize) -> Result<Vec<String>, StoreError> {
        let mut kinds = Vec::new();
        let Some(table) = self.check(open_optional(&self.read, ENTITIES))? else {
            return Ok(kinds);
        };
        while kinds.len() < limit {
            let next_kind = kinds.last().map_or_else(String::new, |kind| format!("{kind}\0"));
            let mut entries = self.check(table.range((&*next_kind, 0, "")..))?;
            let Some(entry) = entries.next() else { break };
            kinds.push(self.check(entry)?.0.value().0.to_owned());
        }
        Ok(kinds)
    }

    fn layouts(&self) -> Result<Vec<StoredLayout>, StoreError> {
        self.check(read_layouts(&self.read))
    }

    fn last_message_id(&self) -> Result<u64, StoreError> {
        self.check(read_last_id(&self.check(self.read.open_table(ABOUT))?))
    }

    fn finish(self: Box<Self>) -> Result<(), CopyError> {
        Ok(())
    }
}

impl<'a> FileExporter<'a> {
    pub(super) fn new(backend: &'a RedbBackend) -> Result<Self, StoreError> {
        Ok(Self { backend, read: backend.begin_verified_read()? })
    }

    fn rows(&self, table: Table) -> Result<Rows<'_>, DbError> {
        match table {
            Table::Journals => self.map(JOURNALS, |name, (id, format)| row![id, name, format]),
            Table::Records => self.records(),
            Table::Terms => self.map(TERMS, |(journal, first), id| row![journal, first, id]),
            Table::Parts => self.parts(),
            Table::Runs => self.runs(),
            Table::Offsets => self.offsets(),
            Table::Acks => self.map(ACKS, |(journal, receiver), (last, unhandled)| {
                row![journal, receiver, last, unhandled]
            }),
            Table::Parked => self.parked(),
            Table::Snapshots => self.snapshots(),
            Table::AgeMarks => {
                self.map(AGE_MARKS, |(journal, number), time| row![journal, number, time])
            }
            Table::Positions => self.positions(),
            Table::Gaps => self.map(GAPS, |key, gaps| {
                row![key, Vec::from_iter(gaps.into_iter().flat_map(<[u64; 2]>::from))]
            }),
            Table::Epochs => self.map(EPOCHS, |(kind, shard), epoch| row![kind, shard, epoch]),
            Table::States => self.map(ENTITIES, |key, value| self.state(key, value)),
            Table::Rows => self.map(ROWS, |key, value| self.row(key, value)),
            Table::Messages => self.messages(),
            Table::Receipts => self.map(RECEIPTS, |(kind, key, id), (expires, format, reply)| {
                row![kind, key, id, expires, format, reply]
            }),
            Table::Indexes => self.map(INDEXES, |(kind, name), (build, cursor, declared_at)| {
                row![kind, name, build, cursor, declared_at]
            }),
            Table::IndexEntries => self.map(ENTRIES_BY_KEY, |(kind, key, name, value), ()| {
                row![kind, key, name, value, slot_of(key)]
            }),
        }
    }

    fn records(&self) -> Result<Rows<'_>, DbError> {
        let format_of = self.formats()?;
        self.map(RECORDS, move |(journal, number), value| {
            let too_short = || corrupted(format!("record {number} is too short"));
            let (header, message) = RecordHeader::decode(value).ok_or_else(too_short)?;
            let RecordHeader { time, end, format, origin_time } = header;
            row![journal, number, time, end, origin_time, format_of(format)?, message]
        })
    }

    fn parts(&self) -> Result<Rows<'_>, DbError> {
        self.map(PARTS, |(journal, index), (id, last, time, covered)| {
            let covered = (index == LOCAL_PART).then_some(covered);
            if covered == Some(0) { Ok(None) } else { row![journal, id, last, time, covered] }
        })
    }

    fn runs(&self) -> Result<Rows<'_>, DbError> {
        let parts = self.read.open_table(PARTS)?;
        self.map(RUNS, move |(journal, index, last), (first, position, _)| {
            let missing = || corrupted(format!("the part of record {position} is missing"));
            let (part, ..) = parts.get((journal, index))?.ok_or_else(missing)?.value();
            row![journal, part, first, last, position]
        })
    }

    fn offsets(&self) -> Result<Rows<'_>, DbError> {
        let skipped = open_optional(&self.read, SKIPPED)?;
        self.map(CONFIRMED, move |(journal, follower), number| {
            let (after, last) = look_up(skipped.as_ref(), (journal, follower))?.unwrap_or((0, 0));
            row![journal, follower, number, after, last]
        })
    }

    fn parked(&self) -> Result<Rows<'_>, DbError> {
        let format_of = self.formats()?;
        let retries = open_optional(&self.read, RETRIES)?;
        self.map(PARKED, move |key, (parked_at, reason, format, time, message)| {
            let (journal, follower, number) = key;
            let format = format_of(format)?;
            let is_retried = look_up(retries.as_ref(), key)?.is_some();
            row![journal, follower, number, parked_at, reason, format, time, message, is_retried]
        })
    }

    fn snapshots(&self) -> Result<Rows<'_>, DbError> {
        let journals = self.journals()?;
        self.map(SNAPSHOTS, move |(id, name), (number, bytes)| {
            let Some(journal) = journals.get(&id) else { return Ok(None) };
            let value =
                AnnotatedValue { key: (journal, name), header: &number.to_le_bytes(), bytes };
            let format = value.annotation(&self.read, SNAPSHOT_SCHEMAS)?;
            row![id, &**journal, name, number, format.as_deref(), bytes]
        })
    }

    fn positions(&self) -> Result<Rows<'_>, DbError> {
        let exact = open_optional(&self.read, EXACT)?;
        self.map(HANDLED, move |key, (time, number)| {
            row![key, time, number, look_up(exact.as_ref(), key)?]
        })
    }

    fn state(&self, (kind, slot, key): (&str, u16, &str), value: (&str, &[u8])) -> Entry {
        let (wire_name, bytes) = value;
        let value = AnnotatedValue { key: (kind, key), header: wire_name.as_bytes(), bytes };
        let hashes = value.annotation(&self.read, STATE_SCHEMAS)?;
        let (generation, revision) = read_stamp(&self.read, kind, key)?.unzip();
        row![kind, slot, key, wire_name, hashes.as_deref(), bytes, generation, revision]
    }

    fn row(&self, row_key: RowKey<'_>, (format, bytes): (&str, &[u8])) -> Entry {
        let (kind, key, generation, collection, id) = row_key;
        if read_stamp(&self.read, kind, key)?.is_none_or(|(current, _)| current != generation) {
            return Ok(None);
        }
        row![kind, key, generation, collection, id, format, bytes]
    }

    fn messages(&self) -> Result<Rows<'_>, DbError> {
        self.map(PENDING, |(kind, key, due, id), value| {
            let (name, scheduled, recurrence, attempts, takeovers, error, format, message) = value;
            let slot = slot_of(key);
            row![
                kind, slot, key, due, id, name, scheduled, recurrence, attempts, takeovers, error,
                format, message
            ]
        })
    }

    /// Returns the names of the journals that are not deleted, by number.
    fn journals(&self) -> Result<HashMap<u32, String>, DbError> {
        let mut names = HashMap::default();
        for entry in self.read.open_table(JOURNALS)?.iter()? {
            let (name, value) = entry?;
            let (id, format) = value.value();
            names.extend((format != DELETED_FORMAT).then(|| (id, name.value().to_owned())));
        }
        Ok(names)
    }

    /// Returns a function that looks up a format by its number.
    fn formats(&self) -> Result<impl Fn(u16) -> Result<Value, DbError> + use<>, DbError> {
        let mut formats = HashMap::default();
        for entry in self.read.open_table(FORMATS)?.iter()? {
            let number = entry?.0.value();
            formats.extend(read_format(&self.read, number)?.map(|format| (number, format)));
        }
        Ok(move |number| {
            let missing = || corrupted(format!("format {number} is missing"));
            formats.get(&number).cloned().map(Value::Text).ok_or_else(missing)
        })
    }

    fn map<'r, K: Key + 'static, V: redb::Value + 'static>(
        &self,
        table: TableDefinition<'static, K, V>,
        convert: impl Fn(K::SelfType<'_>, V::SelfType<'_>) -> Entry + 'r,
    ) -> Result<Rows<'r>, DbError> {
        let Some(table) = open_optional(&self.read, table)? else {
            return Ok(Rows { count: 0, entries: Box::new(std::iter::empty()) });
        };
        let entries = table.range::<K::SelfType<'static>>(..)?.map(move |entry| {
            let (key, value) = entry?;
            convert(key.value(), value.value())
        });
        Ok(Rows { count: table.len()?, entries: Box::new(entries) })
    }

    fn check<T>(&self, result: Result<T, impl Into<DbError>>) -> Result<T, StoreError> {
        result.map_err(|error| self.backend.db_error(error))
    }
}

fn look_up<K: Key + 'static, V: for<'v> redb::Value<SelfType<'v> = V> + 'static>(
    table: Option<&ReadOnlyTable<K, V>>,
    key: K::SelfType<'_>,
) -> Result<Option<V>, DbError> {
    let Some(table) = table else { return Ok(None) };
    Ok(table.get(key)?.map(|entry| entry.value()))
}
