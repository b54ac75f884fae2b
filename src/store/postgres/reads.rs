//! Blocking read queries of the PostgreSQL backend. Each read is a single call to the server.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio_postgres::Row;

use super::batch::escape;
use super::link::{Arg, number};
use super::polling::names_arg;
use super::target::QUERY_TIMEOUT;
use super::{OUTAGE_TIMEOUT, PostgresBackend};
use crate::codec::Bytes;
use crate::store::backend::{Backend, Capabilities, LogStorage, OffsetStorage};
use crate::store::health::Health;
use crate::store::layouts::{self, Layouts};
use crate::store::{
    LaggingFollower, ParkedEntry, ParkedRun, Progress, ReadLimit, Record, RecordStamp, Snapshot,
    StoreError, StoredPosition, StoredRecord, Term, blocking, shared,
};

impl PostgresBackend {
    /// Runs a query and blocks until the rows arrive. Must be called only on a blocking thread.
    pub(super) fn query(
        self: &Arc<Self>,
        sql: &'static str,
        args: Vec<Arg>,
    ) -> Result<Vec<Row>, StoreError> {
        self.query_within(QUERY_TIMEOUT, sql, args)
    }

    /// Like [`Self::query`], for a result whose transfer may take up to `max_timeout`.
    fn query_within(
        self: &Arc<Self>,
        max_timeout: Duration,
        sql: &'static str,
        args: Vec<Arg>,
    ) -> Result<Vec<Row>, StoreError> {
        let backend = Arc::clone(self);
        let deadline = blocking::requested_at() + OUTAGE_TIMEOUT;
        self.block_on(async move {
            let rows = backend.rows_until(deadline, max_timeout, sql, &args).await;
            rows.map_err(|failure| backend.target.error(failure.reason()))
        })
    }

    /// Runs a query once, with a short timeout. Used for diagnostics, which must also work during
    /// an outage.
    fn query_once(
        self: &Arc<Self>,
        sql: &'static str,
        args: Vec<Arg>,
    ) -> Result<Vec<Row>, StoreError> {
        let backend = Arc::clone(self);
        self.block_on(async move {
            let rows = tokio::time::timeout(DIAGNOSTIC_TIMEOUT, async {
                let _permit = backend.read_permits.acquire().await;
                backend.rows_once(QUERY_TIMEOUT, sql, &args).await.ok()
            });
            rows.await
                .ok()
                .flatten()
                .ok_or_else(|| backend.target.error("the server is not responding"))
        })
    }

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

    /// Loads the names of these formats into the cache. The receiver of the records looks the names
    /// up later, in a context that must not block.
    pub(super) fn cache_formats(
        self: &Arc<Self>,
        formats: impl Iterator<Item = u16>,
    ) -> Result<(), StoreError> {
        for format in formats {
            self.format(format)?;
        }
        Ok(())
    }
}

impl Backend for Arc<PostgresBackend> {
    fn capabilities(&self) -> Capabilities {
        Capabilities { is_shared: true, may_lose_commits: true, has_clock: true }
    }

    fn health(&self) -> &Health {
        &self.health
    }

    fn layouts(&self) -> &Layouts {
        &self.layouts
    }

    fn about(&self, name: &str) -> Result<Option<String>, StoreError> {
        let rows = self.query(ABOUT, vec![Arg::text(name)])?;
        Ok(rows.first().map(|row| unescape(row.get(0))))
    }

    fn store_error(&self, reason: &str) -> StoreError {
        self.target.error(reason)
    }

    fn back_up(&self, _: &Path, _: &dyn Fn() -> bool) -> Result<(), StoreError> {
        Err(self
            .target
            .error("backup is not supported for PostgreSQL; use `pg_dump` or `pg_basebackup`"))
    }
}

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

impl OffsetStorage for Arc<PostgresBackend> {
    fn position(&self, key: &str) -> Result<StoredPosition, StoreError> {
        self.adopt_positions(key)?;
        let store = key.get(..16).unwrap_or(key);
        let rest = key.get(32..).unwrap_or_default();
        let args = vec![Arg::text(escape(key)), Arg::text(escape(store)), Arg::text(escape(rest))];
        let rows = self.query(POSITION, args)?;
        let this_term = rows.iter().find(|row| row.get::<_, bool>(0));
        let latest = rows.iter().max_by_key(|row| number(row, 1));
        let exact = latest.filter(|row| row.get::<_, Option<bool>>(3) == Some(true));
        let stamp = |row: &Row| RecordStamp { time: number(row, 1), number: number(row, 2) };
        let last = this_term.map_or(RecordStamp::NONE, stamp);
        Ok(StoredPosition { last, exact: exact.map(|row| number(row, 2)) })
    }

    fn read_confirmed(&self, journal: &str, follower: &str) -> Result<Option<u64>, StoreError> {
        let args = vec![Arg::text(escape(journal)), Arg::text(escape(follower))];
        Ok(self.query(READ_CONFIRMED, args)?.first().map(|row| number(row, 0)))
    }

    fn read_followers(&self, journal: &str) -> Result<Vec<String>, StoreError> {
        let rows = self.query(READ_FOLLOWERS, vec![Arg::text(escape(journal))])?;
        Ok(rows.iter().map(|row| unescape(row.get(0))).collect())
    }

    fn retry_generation(&self) -> u64 {
        self.cache.last_retry_request()
    }

    fn last_parked_run(&self, journal: &str, follower: &str) -> Result<ParkedRun, StoreError> {
        let args = vec![Arg::text(escape(journal)), Arg::text(escape(follower))];
        let parse_row = |row: &Row| ParkedRun { after: number(row, 0), last: number(row, 1) };
        Ok(self.query(LAST_PARKED_RUN, args)?.first().map(parse_row).unwrap_or_default())
    }

    fn parked(
        &self,
        journal: &str,
        follower: Option<&str>,
        limit: ReadLimit,
    ) -> Result<Vec<ParkedEntry>, StoreError> {
        let follower = Arg::maybe_text(follower.map(escape).as_deref());
        let args = vec![
            Arg::text(escape(journal)),
            follower,
            Arg::count(limit.records),
            Arg::count(limit.bytes),
        ];
        let parse_row = |row: Row| ParkedEntry {
            follower: unescape(row.get(0)),
            parked_at: number(&row, 1),
            reason: unescape(row.get(2)),
            record: record(&row, 3),
        };
        let parked: Vec<_> = self.query(PARKED, args)?.into_iter().map(parse_row).collect();
        self.cache_formats(parked.iter().map(|entry| entry.record.format))?;
        Ok(parked)
    }

    fn count_parked(
        &self,
        journal: &str,
        follower: &str,
        limit: usize,
    ) -> Result<usize, StoreError> {
        let args = vec![Arg::text(escape(journal)), Arg::text(escape(follower)), Arg::count(limit)];
        let count = self.query_once(COUNT_PARKED, args)?.first().map_or(0, |row| number(row, 0));
        Ok(usize::try_from(count).unwrap_or(usize::MAX))
    }

    fn next_retry(
        &self,
        journal: &str,
        follower: &str,
        except: &[u64],
    ) -> Result<Option<Record>, StoreError> {
        let args = vec![
            Arg::text(escape(journal)),
            Arg::text(escape(follower)),
            Arg::numbers(except.to_vec()),
        ];
        let record = self.query(NEXT_RETRY, args)?.first().map(|row| record(row, 0));
        self.cache_formats(record.iter().map(|record| record.format))?;
        Ok(record)
    }

    fn count_retries(&self, journal: &str, follower: &str) -> Result<u64, StoreError> {
        let args = vec![Arg::text(escape(journal)), Arg::text(escape(follower))];
        Ok(self.query(COUNT_RETRIES, args)?.first().map_or(0, |row| number(row, 0)))
    }

    fn lagging(&self, journals: &[Arc<str>]) -> Result<Vec<LaggingFollower>, StoreError> {
        let parse_row = |row: Row| {
            let journal = unescape(row.get(0));
            self.cache.advance_last(&journal, number(&row, 3));
            let follower = unescape(row.get(1)).into();
            let confirmed = number(&row, 2);
            LaggingFollower { journal: journal.into(), follower, confirmed }
        };
        Ok(self
            .query_once(LAGGING, vec![names_arg(journals)])?
            .into_iter()
            .map(parse_row)
            .collect())
    }

    fn receiver_progress(&self, journal: &str, receiver: &str) -> Result<Progress, StoreError> {
        let args = vec![Arg::text(escape(journal)), Arg::text(escape(receiver))];
        let parse_row = |row: &Row| {
            let missing: Vec<i64> = row.get(1);
            let unhandled = missing.into_iter().map(i64::unsigned_abs).collect();
            Progress { last: number(row, 0), unhandled }
        };
        Ok(self.query(RECEIVER_PROGRESS, args)?.first().map(parse_row).unwrap_or_default())
    }
}

pub(super) fn format_id(row: &Row, column: usize) -> u16 {
    u16::try_from(number(row, column)).unwrap_or(u16::MAX)
}

fn record(row: &Row, column: usize) -> Record {
    Record {
        number: number(row, column),
        time: number(row, column + 1),
        format: format_id(row, column + 2),
        message: Bytes(row.get(column + 3)),
    }
}

/// Reverses the escaping of [`escape`].
pub(super) fn unescape(text: &str) -> String {
    let mut unescaped = String::with_capacity(text.len());
    let mut rest = text.chars();
    while let Some(next) = rest.next() {
        unescaped.push(match next {
            '\\' if rest.next() == Some('0') => '\0',
            other => other,
        });
    }
    unescaped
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
pub(super) const ABOUT: &str = "SELECT value FROM tellwire.about WHERE name = $1";
const FIRST: &str = "SELECT number FROM tellwire.records WHERE journal = (SELECT id FROM \
    tellwire.journals WHERE name = $1) ORDER BY number LIMIT 1";
const FIRST_FORMAT: &str = "SELECT format FROM tellwire.journals WHERE name = $1";
const READ_CONFIRMED: &str = "SELECT c.number FROM tellwire.confirmed c \
    JOIN tellwire.journals j ON j.id = c.journal WHERE j.name = $1 AND c.follower = $2";
const READ_FOLLOWERS: &str = "SELECT c.follower FROM tellwire.confirmed c \
    JOIN tellwire.journals j ON j.id = c.journal WHERE j.name = $1";
const LAST_SURVIVING: &str = "SELECT number FROM tellwire.records WHERE journal = (SELECT id FROM \
    tellwire.journals WHERE name = $1) AND number <= $2 AND (time <= $3 OR $3 = 0) \
    ORDER BY number DESC LIMIT 1";
/// Selects the position for the key `$1`, and the latest position across all terms. Appending `'g'`
/// bounds the key range, because hexadecimal digits sort before that letter.
const POSITION: &str = "(SELECT true, time, number, exact FROM tellwire.handled WHERE key = $1) \
    UNION ALL (SELECT false, time, number, exact FROM tellwire.handled WHERE key >= $2 \
    AND key < $2 || 'g' AND substr(key, 33) = $3 ORDER BY time DESC LIMIT 1)";
const SNAPSHOT: &str = "SELECT s.number, coalesce(s.format, ''), s.state FROM tellwire.snapshots s \
    JOIN tellwire.journals j ON j.id = s.journal WHERE j.name = $1 AND s.name = $2";
const LAST_PARKED_RUN: &str = "SELECT c.skipped_after, c.skipped_to FROM tellwire.confirmed c \
    JOIN tellwire.journals j ON j.id = c.journal WHERE j.name = $1 AND c.follower = $2";
const PARKED: &str = "SELECT follower, at, why, number, time, format::int8, message FROM \
    (SELECT a.*, sum(octet_length(a.message)) OVER w AS bytes, row_number() OVER w AS place \
    FROM (SELECT a.* FROM tellwire.aside a JOIN tellwire.journals j ON j.id = a.journal \
    WHERE j.name = $1 AND ($2 IS NULL OR a.follower = $2) ORDER BY a.follower, a.number LIMIT $3) \
    a WINDOW w AS (ORDER BY a.follower, a.number)) a WHERE place = 1 OR bytes <= $4 \
    ORDER BY follower, number";
/// Selects the lagging followers that no node serves. The node that delivers to a follower holds
/// the lease `follow/<journal>/<follower>`.
const LAGGING: &str = "SELECT j.name, c.follower, c.number, last.number FROM tellwire.journals j \
    JOIN tellwire.confirmed c ON c.journal = j.id, LATERAL (SELECT r.number FROM tellwire.records \
    r WHERE r.journal = j.id ORDER BY r.number DESC LIMIT 1) last \
    WHERE j.name = ANY ($1) AND c.number < last.number AND NOT EXISTS (SELECT FROM tellwire.leases \
    l WHERE l.name = 'follow/' || j.name || '/' || c.follower AND l.until > now()) LIMIT 10000";
const DIAGNOSTIC_TIMEOUT: Duration = Duration::from_secs(1);
const COUNT_PARKED: &str = "SELECT count(*) FROM (SELECT FROM tellwire.aside a \
    JOIN tellwire.journals j ON j.id = a.journal WHERE j.name = $1 AND a.follower = $2 LIMIT $3) a";
const NEXT_RETRY: &str = "SELECT a.number, a.time, a.format::int8, a.message FROM tellwire.aside a \
    JOIN tellwire.journals j ON j.id = a.journal WHERE j.name = $1 AND a.follower = $2 \
    AND a.asked IS NOT NULL AND a.number <> ALL ($3) ORDER BY a.number LIMIT 1";
const COUNT_RETRIES: &str = "SELECT count(*) FROM tellwire.aside a \
    JOIN tellwire.journals j ON j.id = a.journal WHERE j.name = $1 AND a.follower = $2 \
    AND a.asked IS NOT NULL";
const RECEIVER_PROGRESS: &str = "SELECT d.last, d.lacks FROM tellwire.done d \
    JOIN tellwire.journals j ON j.id = d.journal WHERE j.name = $1 AND d.receiver = $2";
/// The maximum timeout for reading records, which allows for the largest record at 1 Mbit/s.
const MAX_READ_TIMEOUT: Duration = Duration::from_secs(160);
