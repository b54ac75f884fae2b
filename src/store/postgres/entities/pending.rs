//! Reads of [stored messages](crate::store::pending). `pending.sql` defines the table.

use std::ops::Range;
use std::sync::Arc;

use tokio_postgres::Row;

use crate::store::StoreError;
use crate::store::pending::{
    Attributes, BucketQuery, DueBucket, DueKey, DueKeys, DueQuery, DueRows, DueScan, Horizon,
    MAX_ROW_BYTES, MAX_ROWS, PendingRow, RowStatus, Timed,
};
use crate::store::postgres::PostgresBackend;
use crate::store::postgres::connection::link::{Arg, number};
use crate::store::postgres::connection::requests::{Queue, Request};
use crate::store::postgres::reads::unescape;
use crate::store::postgres::writer::batch::escape;

/// A request for the due rows of an entity.
pub(crate) struct ReadDue {
    pub(crate) kind: Arc<str>,
    pub(crate) key: Arc<str>,
    pub(crate) posts_after: u64,
}

/// The response to a scan.
pub(crate) struct Scanned {
    server_time: u64,
    keys: Vec<DueKey>,
    last_id: u64,
    /// The numbers of the transactions that may have been unfinished when the scan began.
    running: Range<u64>,
}

impl Scanned {
    pub(crate) fn with_horizon(self, previous: Horizon) -> Timed<DueKeys> {
        let horizon = previous.advance(self.last_id, self.running);
        Timed { value: DueKeys { keys: self.keys, horizon }, server_time: Some(self.server_time) }
    }
}

impl Request for BucketQuery {
    type Response = Timed<Vec<DueBucket>>;
    const SQL: &str = "SELECT tellwire.now_2() / 1000, found.buckets, found.dues \
        FROM unnest($1, $2) WITH ORDINALITY wanted (kind, most, place), \
        LATERAL tellwire.due_buckets_7(wanted.kind, wanted.most) found ORDER BY place";
    const MAX_BATCH: usize = 64;

    fn queue(backend: &PostgresBackend) -> &Queue<Self> {
        &backend.bucket_reads
    }

    fn args(batch: &[&Self]) -> Vec<Arg> {
        vec![
            Arg::escaped(batch.iter().map(|query| Some(&*query.kind))),
            Arg::numbers(batch.iter().map(|query| query.limit as u64).collect()),
        ]
    }

    fn parse_row(row: &Row) -> Self::Response {
        let parse = |(bucket, due)| Some(DueBucket { bucket: u16::try_from(bucket).ok()?, due });
        let value = numbers(row, 1).zip(numbers(row, 2)).filter_map(parse).collect();
        Timed { value, server_time: Some(number(row, 0)) }
    }
}

impl Request for DueScan {
    type Response = Scanned;
    const SQL: &str = "SELECT * FROM tellwire.due_keys_4($1, $2, $3, $4, $5, $6, $7)";
    const MAX_BATCH: usize = 1;

    fn queue(backend: &PostgresBackend) -> &Queue<Self> {
        &backend.due_scans
    }

    fn args(batch: &[&Self]) -> Vec<Arg> {
        let args = |scan: &&Self| {
            let ranges = || scan.ranges.iter();
            [
                Arg::text(escape(&scan.kind)),
                Arg::numbers(ranges().map(|range| (*range.slots.start()).into()).collect()),
                Arg::numbers(ranges().map(|range| (*range.slots.end()).into()).collect()),
                Arg::maybe_numbers(ranges().map(|range| range.posts_after)),
                Arg::flags(ranges().map(|range| range.reads_timed).collect()),
                Arg::count(scan.limit),
                Arg::texts(scan.except.iter().map(|key| escape(key)).collect()),
            ]
        };
        batch.iter().flat_map(args).collect()
    }

    fn parse_row(row: &Row) -> Self::Response {
        let keys = array::<&str>(row, 1).map(|key| unescape(key).into());
        let rows = keys.zip(numbers(row, 2)).zip(numbers(row, 3));
        Scanned {
            server_time: number(row, 0),
            keys: rows.map(|((key, due), id)| DueKey { key, due, id }).collect(),
            last_id: number(row, 4),
            running: number(row, 5)..number(row, 6),
        }
    }
}

impl Request for ReadDue {
    type Response = Timed<DueRows>;
    const SQL: &str = "SELECT * FROM tellwire.due_rows_6($1, $2, $3, $4, $5, $6)";
    const MAX_BATCH: usize = 1_024;

    fn queue(backend: &PostgresBackend) -> &Queue<Self> {
        &backend.due_reads
    }

    fn args(batch: &[&Self]) -> Vec<Arg> {
        vec![
            Arg::escaped(batch.iter().map(|read| Some(&*read.kind))),
            Arg::escaped(batch.iter().map(|read| Some(&*read.key))),
            Arg::numbers(batch.iter().map(|read| read.posts_after).collect()),
            Arg::count(MAX_ROWS),
            Arg::count(MAX_ROW_BYTES),
            Arg::count(MAX_RESULT_BYTES),
        ]
    }

    fn parse_row(row: &Row) -> Self::Response {
        let mut due = DueRows::default();
        add_row(&mut due, row);
        Timed { value: due, server_time: Some(number(row, 1)) }
    }

    fn parse(rows: &[Row]) -> Vec<Self::Response> {
        let entities = rows.chunk_by(|row, next| row.get::<_, i32>(0) == next.get::<_, i32>(0));
        let parse = |(first, others): (&Row, &[Row])| {
            let mut due = Self::parse_row(first);
            for row in others {
                add_row(&mut due.value, row);
            }
            due
        };
        entities.filter_map(<[Row]>::split_first).map(parse).collect()
    }
}

impl PostgresBackend {
    /// Reads the due rows of an entity. Concurrent reads that skip no rows share a query.
    pub(crate) async fn read_due_rows(
        self: &Arc<Self>,
        DueQuery { kind, key, posts_after, except, .. }: DueQuery,
    ) -> Result<Timed<DueRows>, StoreError> {
        if except.is_empty() {
            return self.request(ReadDue { kind, key, posts_after }).await;
        }
        let mut args = vec![Arg::text(escape(&kind)), Arg::text(escape(&key))];
        args.extend([Arg::number(posts_after), Arg::numbers(except)]);
        args.extend([MAX_ROWS, MAX_ROW_BYTES].map(Arg::count));
        let rows = self.inspect(DUE_ROWS_EXCEPT, args).await?;
        ReadDue::parse(&rows).pop().ok_or_else(|| self.target.error("the server returned no row"))
    }
}

/// Returns the columns of `due_rows_6`. A row beyond the limits of its list has no message.
const DUE_ROWS_EXCEPT: &str = "SELECT 1, present, id, name, due, scheduled, attempts, takeovers, \
        error, recurrence, format, CASE WHEN due <= present AND row_number() OVER list <= $5 \
            AND sum(octet_length(message)) OVER list - octet_length(message) < $6 THEN message END \
    FROM (SELECT tellwire.now_2() / 1000 AS present) clock LEFT JOIN (\
        (SELECT * FROM tellwire.pending WHERE kind = $1 AND key = $2 AND due = 0 AND id > $3 \
            AND id <> ALL ($4) ORDER BY due, id LIMIT $5 + 1) \
        UNION ALL \
        (SELECT * FROM tellwire.pending WHERE kind = $1 AND key = $2 \
            AND due BETWEEN 1 AND 9223372036854775806 AND id <> ALL ($4) \
            ORDER BY due, id LIMIT $5 + 1)) entry ON true \
    WINDOW list AS (PARTITION BY due > 0 ORDER BY due, id) ORDER BY due, id";

/// Adds a row from `due_rows_6` to the rows of its entity.
fn add_row(due: &mut DueRows, row: &Row) {
    let text = |column| row.get::<usize, Option<&str>>(column).map(unescape);
    let counter = |column| u32::try_from(number(row, column)).unwrap_or(u32::MAX);
    let Some(format) = text(10) else { return };
    let Some(message) = row.get(11) else { return due.note_due(number(row, 4)) };
    let (format, attributes) = Attributes::split(&format);
    due.rows.push(PendingRow {
        id: number(row, 2),
        name: text(3).map(Arc::from),
        status: RowStatus {
            due: number(row, 4),
            scheduled: number(row, 5),
            attempts: counter(6),
            takeovers: counter(7),
            error: text(8),
        },
        recurrence: text(9),
        format,
        message,
        attributes,
    });
}

/// Returns the elements of an array column, which is NULL instead of empty.
fn array<'a, T: tokio_postgres::types::FromSql<'a>>(
    row: &'a Row,
    column: usize,
) -> impl Iterator<Item = T> {
    row.try_get::<_, Vec<T>>(column).unwrap_or_default().into_iter()
}

fn numbers(row: &Row, column: usize) -> impl Iterator<Item = u64> {
    array::<i64>(row, column).map(i64::unsigned_abs)
}

/// The total size of messages, in bytes, after which a query answers no further requests. At
/// 1 Mbit/s, this amount still arrives within the query timeout.
const MAX_RESULT_BYTES: usize = 1 << 20;
