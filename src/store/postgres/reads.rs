//! Blocking read queries of the PostgreSQL backend. Each read is a single call to the server.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use tokio_postgres::Row;

use super::connection::link::{Arg, number};
use super::connection::settings::QUERY_TIMEOUT;
use super::{OUTAGE_TIMEOUT, PostgresBackend};
use crate::store::StoreError;
use crate::store::backend::{Backend, Capabilities, LogStorage};
use crate::store::blocking::ReadRequest;
use crate::store::health::Health;
use crate::store::id_types::{IdPage, IdQuery};
use crate::store::layouts::Layouts;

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
    pub(super) fn query_within(
        self: &Arc<Self>,
        max_timeout: Duration,
        sql: &'static str,
        args: Vec<Arg>,
    ) -> Result<Vec<Row>, StoreError> {
        let backend = Arc::clone(self);
        let ReadRequest { requested_at, abandoned } = ReadRequest::current();
        let deadline = requested_at + OUTAGE_TIMEOUT;
        self.block_on(async move {
            let rows = backend.rows_until(deadline, &abandoned, max_timeout, sql, &args).await;
            rows.map_err(|failure| backend.target.error(failure.reason()))
        })
    }

    /// Runs a query once, with a short timeout. Used for diagnostics, which must also work during
    /// an outage.
    pub(super) fn query_once(
        self: &Arc<Self>,
        sql: &'static str,
        args: Vec<Arg>,
    ) -> Result<Vec<Row>, StoreError> {
        let backend = Arc::clone(self);
        // The query outlives the wait, because only its own timeout cancels it on the server.
        let query = self.runtime.spawn(async move {
            let _permit = timeout(DIAGNOSTIC_TIMEOUT, backend.read_permits.acquire()).await.ok()?;
            backend.rows_once(QUERY_TIMEOUT, sql, &args).await.ok()
        });
        let rows = self.block_on(async move { Ok(timeout(DIAGNOSTIC_TIMEOUT, query).await) })?;
        let rows = rows.ok().and_then(Result::ok).flatten();
        rows.ok_or_else(|| self.target.error("the server is not responding"))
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

    fn about_once(&self, name: &str) -> Result<Option<String>, StoreError> {
        let rows = self.query_once(ABOUT, vec![Arg::text(name)])?;
        Ok(rows.first().map(|row| unescape(row.get(0))))
    }

    fn id_types(&self, query: &IdQuery) -> Result<IdPage, StoreError> {
        self.read_id_types(query)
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

pub(super) fn format_id(row: &Row, column: usize) -> u16 {
    u16::try_from(number(row, column)).unwrap_or(u16::MAX)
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

pub(super) const ABOUT: &str = "SELECT value FROM tellwire.about WHERE name = $1";
const DIAGNOSTIC_TIMEOUT: Duration = Duration::from_secs(1);
