//! Journal reads: records, formats, snapshots and terms.

use std::sync::Arc;
use std::time::Duration;

use tokio_postgres::Row;

use crate::store::backend::LogStorage;
use crate::store::postgres::PostgresBackend;
use crate::store::postgres::connection::link::{Arg, number};
use crate::store::postgres::reads::{format_id, unescape};
use crate::store::postgres::writer::batch::escape;
use crate::store::{
    ReadLimit, RecordStamp, Snapshot, StoreError, StoredRecord, Term, layouts, shared,
};

impl LogStorage for Arc<PostgresBackend> {
    fn read(
        &self,
        journal: &str,
        after: u64,
        limit: ReadLimit,
    ) -> Result<Vec<StoredRecord>, StoreError> {
        let mut records = self.read_from(journal, after, limit)?;
        records.retain(|record| record.number > after);
        Ok(records)
    }

    fn read_after_checked(
        &self,
        journal: &str,
        after: RecordStamp,
        limit: ReadLimit,
    ) -> Result<Option<Vec<StoredRecord>>, StoreError> {
        let records = self.read_from(journal, after.number, limit)?;
        Ok(shared::records_after(self, &self.cache, journal, after, records))
    }

    fn last_surviving(&self, journal: &str, up_to: RecordStamp) -> Result<u64, StoreError> {
        let args =
            vec![Arg::text(escape(journal)), Arg::number(up_to.number), Arg::number(up_to.time)];
        Ok(self.query(LAST_SURVIVING, args)?.first().map_or(0, |row| number(row, 0)))
    }

    fn read_first_format(&self, journal: &str) -> Result<Option<Arc<str>>, StoreError> {
        let rows = self.query(FIRST_FORMAT, vec![Arg::text(escape(journal))])?;
        let format = rows.first().and_then(|row| row.get::<_, Option<&str>>(0));
        if let Some(format) = format {
            self.cache.set_first_format(journal, format);
        }
        Ok(format.map(Into::into))
    }

    fn read_last(&self, journal: &str) -> Result<u64, StoreError> {
        let rows = self.query(super::polling::LASTS, vec![Arg::texts(vec![escape(journal)])])?;
        let last = rows.first().map_or(0, |row| number(row, 1));
        self.cache.advance_last(journal, last);
        Ok(last)
    }

    fn first(&self, journal: &str) -> Result<u64, StoreError> {
        let rows = self.query(FIRST, vec![Arg::text(escape(journal))])?;
        Ok(rows.first().map_or(1, |row| number(row, 0).max(1)))
    }

    fn format(&self, number: u16) -> Result<Arc<str>, StoreError> {
        if let Some(name) = self.cache.format(number) {
            return Ok(name);
        }
        let sql = "SELECT label FROM tellwire.formats WHERE id = $1";
        let rows = self.query(sql, vec![Arg::number(number.into())])?;
        let missing = || self.target.error(format!("format {number} does not exist"));
        let name = layouts::complete(self, rows.first().ok_or_else(missing)?.get(0))?.into();
        self.cache.insert_format(number, &name);
        Ok(name)
    }

    fn snapshot(&self, journal: &str, name: &str) -> Result<Option<Snapshot>, StoreError> {
        let args = vec![Arg::text(escape(journal)), Arg::text(escape(name))];
        let snapshot = |row: &Row| Snapshot {
            number: number(row, 0),
            format: unescape(row.get(1)),
            state: row.get(2),
        };
        Ok(self.query(SNAPSHOT, args)?.first().map(snapshot))
    }

    fn term(&self, journal: &str, number: u64) -> Result<Term, StoreError> {
        self.read_term(journal, number)
    }
}

impl PostgresBackend {
    /// Reads like [`LogStorage::read`], but also returns the record `from`, without its message.
    fn read_from(
        self: &Arc<Self>,
        journal: &str,
        from: u64,
        limit: ReadLimit,
    ) -> Result<Vec<StoredRecord>, StoreError> {
        let name = Arg::text(escape(journal));
        let records = limit.records.clamp(1, MAX_READ_RECORDS);
        let args = vec![name, Arg::number(from), Arg::count(records), Arg::count(limit.bytes)];
        let stored = |row: Row| StoredRecord {
            number: number(&row, 0),
            time: number(&row, 1),
            origin_time: number(&row, 2),
            format: format_id(&row, 3),
            message: row.get(4),
        };
        let rows = self.query_within(MAX_READ_TIMEOUT, READ, args)?;
        let records: Vec<_> = rows.into_iter().map(stored).collect();
        // Retention removes only a prefix of a journal, so a gap means corruption.
        if let Some(pair) = records.windows(2).find(|pair| pair[0].number + 1 != pair[1].number) {
            let reason =
                format!("the record after {} in journal `{journal}` is missing", pair[0].number);
            return Err(StoreError::Damaged { path: self.target.name.clone().into(), why: reason });
        }
        let formats = records.chunk_by(|one, next| one.format == next.format);
        self.cache_formats(formats.map(|chunk| chunk[0].format))?;
        if let Some(last) = records.last() {
            self.cache.advance_last(journal, last.number);
        }
        Ok(records)
    }
}

/// The upper bound on the number of records per read, regardless of the requested number.
const MAX_READ_RECORDS: usize = 1 << 30;
/// Reads up to `$3` records and `$4` bytes after record `$2`. The server enforces the byte limit,
/// so no excess data is transferred. The first row is record `$2` itself, if still retained.
///
/// The query first finds the last record that fits, so that the server reads no excess records.
/// Without table statistics, the server may examine `$3` records, but never all remaining records.
const READ: &str = "WITH journal AS (SELECT id FROM tellwire.journals WHERE name = $1 \
        AND format <> 'tellwire:deleted'), \
    next AS (SELECT number, upto - octet_length(message) AS before FROM tellwire.records \
        WHERE journal = (SELECT id FROM journal) AND number > $2 ORDER BY number LIMIT 1), \
    beyond AS (SELECT coalesce((SELECT it.number FROM tellwire.records it \
        WHERE it.journal = (SELECT id FROM journal) AND it.number > next.number \
        AND it.number < next.number + $3 AND it.upto - next.before > $4 \
        ORDER BY it.number LIMIT 1), next.number + $3) AS number FROM next) \
    SELECT number, time, written, format::int8, CASE WHEN number > $2 THEN message ELSE '' END \
    FROM tellwire.records WHERE journal = (SELECT id FROM journal) AND number >= $2 \
    AND number < coalesce((SELECT number FROM beyond), $2 + 1) ORDER BY number";
const FIRST: &str = "SELECT number FROM tellwire.records WHERE journal = (SELECT id FROM \
    tellwire.journals WHERE name = $1) ORDER BY number LIMIT 1";
const FIRST_FORMAT: &str = "SELECT format FROM tellwire.journals WHERE name = $1";
const LAST_SURVIVING: &str = "SELECT number FROM tellwire.records WHERE journal = (SELECT id FROM \
    tellwire.journals WHERE name = $1) AND number <= $2 AND (time <= $3 OR $3 = 0) \
    ORDER BY number DESC LIMIT 1";
const SNAPSHOT: &str = "SELECT s.number, coalesce(s.format, ''), s.state FROM tellwire.snapshots s \
    JOIN tellwire.journals j ON j.id = s.journal WHERE j.name = $1 AND s.name = $2";
/// The maximum timeout for reading records, which allows for the largest record at 1 Mbit/s.
const MAX_READ_TIMEOUT: Duration = Duration::from_secs(160);
