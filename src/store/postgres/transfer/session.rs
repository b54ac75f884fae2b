//! A dedicated connection with blocking calls, which sends and receives neutral rows.

use std::fmt::Display;
use std::future::poll_fn;
use std::pin::pin;
use std::time::Duration;

use futures_core::Stream;
use tokio::time::timeout;

use super::tables::{Column, Mapping};
use crate::store::StoreError;
use crate::store::postgres::PostgresBackend;
use crate::store::postgres::connection::link::{Arg, Failure, Link, number};
use crate::store::postgres::reads::unescape;
use crate::store::postgres::writer::batch::escape;
use crate::store::transfer::{InvalidColumn, Row, Sink, Value};

/// The connection is not pooled, because a borrower would run inside its transaction. Dropping the
/// session rolls the transaction back.
pub(super) struct Session<'a> {
    pub(super) backend: &'a PostgresBackend,
    link: Link,
}

impl<'a> Session<'a> {
    pub(super) fn open(backend: &'a PostgresBackend) -> Result<Self, StoreError> {
        let link = backend.runtime.block_on(backend.target.connect());
        Ok(Self { backend, link: link.map_err(|failure| backend.target.error(failure.reason()))? })
    }

    pub(super) fn begin(&self, mode: &str) -> Result<(), StoreError> {
        self.wait(self.link.execute(&self.backend.target, &format!("BEGIN {mode}; {SETTINGS}")))
    }

    pub(super) fn query(
        &self,
        sql: &str,
        args: &[Arg],
    ) -> Result<Vec<tokio_postgres::Row>, StoreError> {
        self.wait(self.link.commit_within(&self.backend.target, STEP_TIMEOUT, sql, args))
    }

    pub(super) fn number(&self, sql: &str) -> Result<u64, StoreError> {
        Ok(self.query(sql, &[])?.first().map_or(0, |row| number(row, 0)))
    }

    pub(super) fn set_about(&self, name: &str, value: impl Display) -> Result<(), StoreError> {
        self.query(SET_ABOUT, &[Arg::text(name), Arg::text(value.to_string())]).map(drop)
    }

    /// Passes the rows of `source` to `sink`. The socket's backpressure bounds the memory.
    pub(super) fn stream(
        &self,
        mapping: &Mapping,
        source: &str,
        args: &[Arg],
        sink: Sink<'_>,
    ) -> Result<(), StoreError> {
        let target = &self.backend.target;
        let mut rows = pin!(self.wait(self.link.stream(target, &mapping.select(source), args))?);
        // The sink runs outside `wait`, because it may wait for another database.
        while let Some(row) = self.wait(async {
            let next = poll_fn(|cx| rows.as_mut().poll_next(cx)).await;
            next.transpose().map_err(|error| target.call_failure(&error))
        })? {
            sink(to_neutral(&row, mapping).map_err(|error| self.error(error))?)?;
        }
        Ok(())
    }

    pub(super) fn error(&self, reason: impl Display) -> StoreError {
        self.backend.target.error(reason.to_string())
    }

    fn wait<T>(&self, call: impl Future<Output = Result<T, Failure>>) -> Result<T, StoreError> {
        let result = self.backend.runtime.block_on(async { timeout(STEP_TIMEOUT, call).await });
        let result = result.unwrap_or(Err(Failure::TimedOut(STEP_TIMEOUT)));
        result.map_err(|failure| self.error(failure.reason()))
    }
}

/// Returns one column of the rows as an array.
pub(super) fn column_arg(rows: &[Row], index: usize, column: Column) -> Result<Arg, InvalidColumn> {
    let rows = rows.iter();
    let text = |row: &Row| Ok(row.get::<Option<&str>>(index)?.map(escape));
    let bytes = |row: &Row| row.get(index).map(<[u8]>::to_vec);
    Ok(match column {
        Column::Number => {
            Arg::maybe_numbers(rows.map(|row| row.get(index)).collect::<Result<Vec<_>, _>>()?)
        }
        Column::Text | Column::Format => {
            Arg::maybe_texts(rows.map(text).collect::<Result<Vec<_>, _>>()?)
        }
        Column::Bytes => Arg::messages(rows.map(bytes).collect::<Result<_, _>>()?),
    })
}

fn to_neutral(row: &tokio_postgres::Row, mapping: &Mapping) -> Result<Row, tokio_postgres::Error> {
    let mut values = Vec::with_capacity(mapping.columns.len());
    for (index, (column, _)) in mapping.columns.iter().enumerate() {
        let value = match column {
            Column::Number => {
                row.try_get::<_, Option<i64>>(index)?.map(|_| Value::Number(number(row, index)))
            }
            Column::Text | Column::Format => {
                row.try_get::<_, Option<&str>>(index)?.map(unescape).map(Value::Text)
            }
            Column::Bytes => row.try_get::<_, Option<_>>(index)?.map(Value::Bytes),
        };
        values.push(value.unwrap_or(Value::Null));
    }
    Ok(Row(values))
}

/// A statement lasts as long as the other store needs for a whole table, so the timeouts are turned
/// off, as in `pg_dump`. Only PostgreSQL 17 and later have `transaction_timeout`. Reading in index
/// order avoids a sort, and JIT compilation would take longer than most statements.
const SETTINGS: &str = "SET LOCAL application_name = 'tellwire transfer'; \
    SET LOCAL statement_timeout = 0; SET LOCAL idle_in_transaction_session_timeout = 0; \
    SET LOCAL lock_timeout = 0; SET LOCAL enable_sort = off; SET LOCAL jit = off; \
    SELECT set_config('transaction_timeout', '0', true) \
    WHERE current_setting('transaction_timeout', true) IS NOT NULL";
/// `careful_2` makes the commit durable, whatever the server's default.
const SET_ABOUT: &str = "INSERT INTO tellwire.about SELECT $1, $2 FROM tellwire.careful_2('5s') \
    ON CONFLICT (name) DO UPDATE SET value = excluded.value";
/// The longest wait for a response, which must allow for counting the largest table.
const STEP_TIMEOUT: Duration = Duration::from_secs(600);
