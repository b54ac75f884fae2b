//! Reads of [stored messages](crate::store::pending). `pending.sql` defines the table.

use std::sync::Arc;

use tokio_postgres::Row;

use super::PostgresBackend;
use super::batch::escape;
use super::entities::{Queue, Request};
use super::link::{Arg, number};
use super::reads::unescape;
use crate::store::pending::{
    DueKey, DueRows, DueScan, MAX_ROW_BYTES, MAX_ROWS, PendingRow, RowStatus, Timed,
};

/// A request for the due rows of an entity.
pub(super) struct ReadDue {
    pub(super) kind: Arc<str>,
    pub(super) key: Arc<str>,
}

impl Request for DueScan {
    type Response = Timed<Vec<DueKey>>;
    const SQL: &str = "SELECT * FROM tellwire.due_keys_3($1, $2, $3, $4, $5)";
    const MAX_BATCH: usize = 1;

    fn queue(backend: &PostgresBackend) -> &Queue<Self> {
        &backend.due_scans
    }

    fn args(batch: &[&Self]) -> Vec<Arg> {
        let args = |scan: &&Self| {
            [
                Arg::text(escape(&scan.kind)),
                Arg::numbers(scan.ranges.iter().map(|slots| (*slots.start()).into()).collect()),
                Arg::numbers(scan.ranges.iter().map(|slots| (*slots.end()).into()).collect()),
                Arg::count(scan.limit),
                Arg::texts(scan.except.iter().map(|key| escape(key)).collect()),
            ]
        };
        batch.iter().flat_map(args).collect()
    }

    fn parse_row(row: &Row) -> Self::Response {
        let keys = array::<&str>(row, 1).map(|key| unescape(key).into());
        let found = keys.zip(numbers(row, 2)).map(|(key, due)| DueKey { key, due });
        Timed { value: found.collect(), server_time: Some(number(row, 0)) }
    }
}

impl Request for ReadDue {
    type Response = Timed<DueRows>;
    const SQL: &str = "SELECT * FROM tellwire.due_rows_3($1, $2, $3, $4, $5)";
    const MAX_BATCH: usize = 1_024;

    fn queue(backend: &PostgresBackend) -> &Queue<Self> {
        &backend.due_reads
    }

    fn args(batch: &[&Self]) -> Vec<Arg> {
        vec![
            Arg::texts(batch.iter().map(|read| escape(&read.kind)).collect()),
            Arg::texts(batch.iter().map(|read| escape(&read.key)).collect()),
            Arg::count(MAX_ROWS),
            Arg::count(MAX_ROW_BYTES),
            Arg::count(MAX_RESULT_BYTES),
        ]
    }

    fn parse_row(row: &Row) -> Self::Response {
        let next_due = row.try_get::<_, i64>(1).ok().map(i64::unsigned_abs);
        let rows = parse_rows(row).unwrap_or_default();
        Timed { value: DueRows { rows, next_due }, server_time: Some(number(row, 0)) }
    }
}

/// Parses the arrays that `due_rows_3` returns, each of which has one element per row.
fn parse_rows(row: &Row) -> Option<Vec<PendingRow>> {
    let counter = |count: u64| u32::try_from(count).unwrap_or(u32::MAX);
    let mut names = array::<Option<&str>>(row, 3);
    let mut dues = numbers(row, 4);
    let mut scheduled = numbers(row, 5);
    let mut attempts = numbers(row, 6).map(counter);
    let mut takeovers = numbers(row, 7).map(counter);
    let mut errors = array::<Option<&str>>(row, 8);
    let mut recurrences = array::<Option<&str>>(row, 9);
    let mut formats = array::<&str>(row, 10);
    let mut messages = array::<Vec<u8>>(row, 11);
    let parse = |id| {
        Some(PendingRow {
            id,
            name: names.next()?.map(|name| unescape(name).into()),
            status: RowStatus {
                due: dues.next()?,
                scheduled: scheduled.next()?,
                attempts: attempts.next()?,
                takeovers: takeovers.next()?,
                error: errors.next()?.map(unescape),
            },
            recurrence: recurrences.next()?.map(unescape),
            format: unescape(formats.next()?),
            message: messages.next()?,
        })
    };
    numbers(row, 2).map(parse).collect()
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
