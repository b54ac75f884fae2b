//! The queries with which a node [polls](crate::store::shared) for the writes of other nodes.

use std::sync::Arc;

use async_trait::async_trait;
use parking_lot::MappedRwLockReadGuard;
use tokio_postgres::Row;

use crate::store::backend::{DELETED_FORMAT, JournalCache, JournalInfo};
use crate::store::postgres::PostgresBackend;
use crate::store::postgres::connection::link::{Arg, number};
use crate::store::postgres::connection::settings::QUERY_TIMEOUT;
use crate::store::postgres::reads::unescape;
use crate::store::postgres::writer::batch::escape;
use crate::store::shared::{FollowerOffset, JournalRange, MetadataCache, SharedServer};

impl JournalCache for PostgresBackend {
    fn journal(&self, name: &str) -> Option<MappedRwLockReadGuard<'_, JournalInfo>> {
        self.cache.journal(name)
    }
}

#[async_trait]
impl SharedServer for PostgresBackend {
    fn cache(&self) -> &MetadataCache {
        &self.cache
    }

    async fn read_ends(&self, journals: &[Arc<str>]) -> Option<Vec<JournalRange>> {
        let rows = self.rows(LASTS, vec![names_arg(journals)]).await.ok()?;
        let parse_row = |row: &Row| JournalRange {
            last: number(row, 1),
            retry_request: number(row, 2),
            ..journal_of(row, 3)
        };
        Some(rows.iter().map(parse_row).collect())
    }

    async fn read_starts(&self, journals: &[Arc<str>]) -> Option<Vec<JournalRange>> {
        let rows = self.rows(FIRSTS, vec![names_arg(journals)]).await.ok()?;
        let parse_row = |row: &Row| JournalRange { first: number(row, 1), ..journal_of(row, 2) };
        Some(rows.iter().map(parse_row).collect())
    }

    async fn read_offsets(&self, journals: &[Arc<str>]) -> Option<Vec<FollowerOffset>> {
        let rows = self.rows(FOLLOWERS, vec![names_arg(journals)]).await.ok()?;
        let parse_row = |row: &Row| FollowerOffset {
            journal: unescape(row.get(0)),
            follower: unescape(row.get(1)).into(),
            confirmed: number(row, 2),
        };
        Some(rows.iter().map(parse_row).collect())
    }
}

impl PostgresBackend {
    /// Caches which of the given journals are deleted, because a deletion may be the reason why the
    /// server has refused a write.
    pub(crate) async fn find_deleted(&self, journals: &[Arc<str>]) {
        if journals.is_empty() {
            return;
        }
        let _permit = self.read_permits.acquire().await;
        let rows = self.rows_once(QUERY_TIMEOUT, FIRSTS, &[names_arg(journals)]).await;
        let ranges = rows.unwrap_or_default().into_iter().map(|row| journal_of(&row, 2));
        for range in ranges.filter(|range| range.is_deleted) {
            self.cache.set_deleted(&range.journal);
        }
    }
}

/// Parses the name of a journal in the first column, and its format in the column `format`.
fn journal_of(row: &Row, format: usize) -> JournalRange {
    let is_deleted = row.get::<_, Option<&str>>(format) == Some(DELETED_FORMAT);
    JournalRange { journal: unescape(row.get(0)), is_deleted, ..JournalRange::default() }
}

pub(crate) fn names_arg(journals: &[Arc<str>]) -> Arg {
    Arg::texts(journals.iter().map(|name| escape(name)).collect())
}

pub(crate) const LASTS: &str = "SELECT j.name, (SELECT r.number FROM tellwire.records r \
    WHERE r.journal = j.id ORDER BY r.number DESC LIMIT 1), \
    (SELECT max(a.asked) FROM tellwire.aside a WHERE a.journal = j.id AND a.asked IS NOT NULL), \
    j.format FROM tellwire.journals j WHERE j.name = ANY ($1)";
const FIRSTS: &str = "SELECT j.name, (SELECT r.number FROM tellwire.records r \
    WHERE r.journal = j.id ORDER BY r.number LIMIT 1), j.format \
    FROM tellwire.journals j WHERE j.name = ANY ($1)";
const FOLLOWERS: &str = "SELECT j.name, c.follower, c.number FROM tellwire.journals j \
    JOIN tellwire.confirmed c ON c.journal = j.id WHERE j.name = ANY ($1) LIMIT 10000";
