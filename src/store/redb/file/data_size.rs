//! The size of the data in a file, by which [compaction](super::compaction) is scheduled.
//!
//! The tables are listed from the file, so that every table counts. Measuring a table reads all of
//! its pages. Between measurements, the size is estimated from the row counts, which redb stores.

use redb::{
    ReadOnlyUntypedTable, ReadTransaction, ReadableTable, ReadableTableMetadata, TableHandle,
};

use crate::deterministic::HashMap;
use crate::store::StoreError;
use crate::store::redb::schema::{DbError, JOURNALS, RECORDS, RecordHeader, RedbBackend};

/// The latest measurements.
#[derive(Default)]
pub(crate) struct DataSize {
    records: TableSize,
    /// The tables other than the records, by name.
    tables: HashMap<String, TableSize>,
    /// The change in the size of the states and rows since the tables were measured, in bytes. The
    /// row counts do not show values that have shrunk.
    state_growth: i64,
}

#[derive(Clone, Copy, Default)]
struct TableSize {
    rows: u64,
    /// The total size of the rows, without the overhead of the table.
    bytes: u64,
}

/// The location of a record within its journal.
#[derive(Clone, Copy)]
struct RecordExtent {
    number: u64,
    /// The cumulative end offset, as in `RecordHeader::end`.
    end: u64,
    /// The size of the message in bytes.
    size: u64,
}

impl DataSize {
    pub(crate) fn record_growth(&mut self, bytes: i64) {
        self.state_growth = self.state_growth.saturating_add(bytes);
    }

    /// Measures the records, which reads two records per journal. Returns their number.
    pub(crate) fn measure_records(&mut self, backend: &RedbBackend) -> Result<u64, StoreError> {
        self.records = backend.with_database(|database| record_size(&database.begin_read()?))?;
        Ok(self.records.rows)
    }

    /// Measures all other tables, and returns the size of all data in bytes.
    pub(crate) fn measure_tables(&mut self, backend: &RedbBackend) -> Result<u64, StoreError> {
        let sizes = map_tables(backend, |name, table| {
            let size = TableSize { rows: table.len()?, bytes: table.stats()?.stored_bytes() };
            Ok((name.to_owned(), size))
        })?;
        self.tables = sizes.into_iter().collect();
        self.state_growth = 0;
        Ok(self.records.total() + self.measured_tables())
    }

    /// Estimates the size of all data in bytes. An estimate that is too low costs a measurement.
    pub(crate) fn estimate(&self, backend: &RedbBackend) -> Result<u64, StoreError> {
        let sizes = map_tables(backend, |name, table| {
            Ok(self.tables.get(name).copied().unwrap_or_default().scaled_to(table.len()?).total())
        })?;
        let mut bytes: u64 = sizes.into_iter().sum();
        if self.state_growth < 0 {
            bytes = bytes.min(self.measured_tables().saturating_add_signed(self.state_growth));
        }
        Ok(self.records.total() + bytes)
    }

    fn measured_tables(&self) -> u64 {
        self.tables.values().map(|size| size.total()).sum()
    }
}

impl TableSize {
    /// Returns the size of `rows` rows of the same average size.
    fn scaled_to(self, rows: u64) -> Self {
        Self { rows, bytes: self.bytes.checked_div(self.rows).unwrap_or(0).saturating_mul(rows) }
    }

    /// Returns the size in bytes, with the overhead.
    fn total(self) -> u64 {
        self.bytes + self.rows * ROW_OVERHEAD_BYTES
    }
}

/// Applies a function to the name and the contents of each table other than the records.
fn map_tables<T>(
    backend: &RedbBackend,
    map: impl Fn(&str, ReadOnlyUntypedTable) -> Result<T, DbError>,
) -> Result<Vec<T>, StoreError> {
    backend.with_database(|database| {
        let read = database.begin_read()?;
        let mut results = Vec::new();
        for table in read.list_tables()?.filter(|table| table.name() != RECORDS.name()) {
            results.push(map(table.name(), read.open_untyped_table(table.clone())?)?);
        }
        Ok(results)
    })
}

fn record_size(read: &ReadTransaction) -> Result<TableSize, DbError> {
    let table = read.open_table(RECORDS)?;
    let mut size = TableSize::default();
    for journal in read.open_table(JOURNALS)?.iter()? {
        let journal = journal?.1.value().0;
        let mut records = table.range((journal, 0)..=(journal, u64::MAX))?;
        let first = records.next().transpose()?;
        let last = records.next_back().transpose()?;
        let first = first.and_then(|(key, value)| record_extent(key.value().1, value.value()));
        let Some(first) = first else { continue };
        let last = last.and_then(|(key, value)| record_extent(key.value().1, value.value()));
        let last = last.unwrap_or(first);
        size.rows += last.number + 1 - first.number;
        size.bytes += last.end - first.end + first.size;
    }
    Ok(size)
}

/// Returns the extent of a stored record, or `None` if `value` is too short.
fn record_extent(number: u64, value: &[u8]) -> Option<RecordExtent> {
    let (header, message) = RecordHeader::decode(value)?;
    Some(RecordExtent { number, end: header.end, size: message.len() as u64 })
}

/// The approximate storage overhead per row, in bytes.
const ROW_OVERHEAD_BYTES: u64 = 64;
