//! Reads and sweeps of [collections](crate::store::collections). `collections.sql` defines the
//! tables.

use std::mem;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio_postgres::Row;

use super::states::{MAX_STATE_BYTES, ReadState};
use crate::store::collections::{
    MAX_PAGE_BYTES, MAX_SWEPT, Revision, RowQuery, StoredRows, SweepScope,
};
use crate::store::postgres::PostgresBackend;
use crate::store::postgres::connection::link::{Arg, number};
use crate::store::postgres::connection::requests::{Queue, Request};
use crate::store::postgres::reads::unescape;
use crate::store::postgres::writer::batch::escape;
use crate::store::{EncodedState, StoreError, slot_of};

/// A request for the state of an entity and the revision of its rows.
pub(crate) struct ReadRevisedState(pub(crate) ReadState);

/// The escaped kind and key at which the current sweep continues. A sweep that starts there does
/// not pass the index entries of the generations that it has finished.
#[derive(Default)]
pub(crate) struct SweepCursor(Mutex<(String, String)>);

impl Request for ReadRevisedState {
    type Response = (Option<EncodedState>, Revision);
    const SQL: &str = "SELECT * FROM tellwire.read_states_7($1, $2, $3, $4)";
    const MAX_BATCH: usize = ReadState::MAX_BATCH;

    fn queue(backend: &PostgresBackend) -> &Queue<Self> {
        &backend.revised_state_reads
    }

    fn args(batch: &[&Self]) -> Vec<Arg> {
        ReadState::args(&Vec::from_iter(batch.iter().map(|read| &read.0)))
    }

    fn parse_row(row: &Row) -> Self::Response {
        (ReadState::parse_row(row), number(row, 2).into())
    }
}

impl Request for RowQuery {
    type Response = StoredRows;
    const SQL: &str = "SELECT * FROM tellwire.read_rows_7($1, $2, $3, $4, $5, $6, $7, $8, $9, $10)";
    const MAX_BATCH: usize = 256;

    fn queue(backend: &PostgresBackend) -> &Queue<Self> {
        &backend.row_reads
    }

    fn args(batch: &[&Self]) -> Vec<Arg> {
        let queries = || batch.iter();
        vec![
            Arg::escaped(queries().map(|query| Some(&*query.kind))),
            Arg::numbers(queries().map(|query| slot_of(&query.key).into()).collect()),
            Arg::escaped(queries().map(|query| Some(&*query.key))),
            Arg::escaped(queries().map(|query| Some(&*query.collection))),
            Arg::maybe_messages(queries().map(|query| Some(&query.start))),
            Arg::maybe_messages(queries().map(|query| Some(&query.end))),
            Arg::flags(queries().map(|query| query.is_reversed).collect()),
            Arg::numbers(queries().map(|query| query.limit as u64).collect()),
            Arg::count(MAX_PAGE_BYTES),
            Arg::count(MAX_STATE_BYTES),
        ]
    }

    /// Parses the row that ends a response.
    fn parse_row(row: &Row) -> Self::Response {
        StoredRows { revision: number(row, 3).into(), rows: Vec::new(), has_more: row.get(4) }
    }

    fn parse(result: &[Row]) -> Vec<Self::Response> {
        let mut responses = Vec::new();
        let mut rows = Vec::new();
        for row in result {
            match row.get(0) {
                Some(id) => rows.push((id, (unescape(row.get(1)), row.get(2)))),
                None => {
                    responses
                        .push(StoredRows { rows: mem::take(&mut rows), ..Self::parse_row(row) });
                }
            }
        }
        responses
    }
}

impl PostgresBackend {
    pub(crate) async fn read_has_dropped(
        self: &Arc<Self>,
        scope: SweepScope,
    ) -> Result<bool, StoreError> {
        // For all entities, the query would cost as much as the sweep.
        let Some((kind, key)) = scope else { return Ok(true) };
        Ok(!self.inspect(HAS_DROPPED, entity_args(&kind, &key)).await?.is_empty())
    }

    /// Deletes dropped rows. For a single entity, also deletes the rows that an SQL edit has left
    /// without a state; finding those of all entities would read the whole table.
    pub(crate) async fn sweep_rows(
        self: &Arc<Self>,
        scope: &SweepScope,
    ) -> Result<u64, StoreError> {
        let mut deleted = self.sweep_dropped(scope).await?;
        if let Some((kind, key)) = scope.as_ref().filter(|_| deleted < MAX_SWEPT as u64) {
            if !self.inspect(DROP_ORPHANS, entity_args(kind, key)).await?.is_empty() {
                deleted += self.sweep_dropped(scope).await?;
            }
        }
        Ok(deleted)
    }

    async fn sweep_dropped(self: &Arc<Self>, scope: &SweepScope) -> Result<u64, StoreError> {
        let (kind, key) = match scope {
            Some((kind, key)) => (escape(kind), escape(key)),
            None => mem::take(&mut *self.sweep.0.lock()),
        };
        let is_single = Arg::flag(scope.is_some());
        let args = vec![Arg::text(kind), Arg::text(key), is_single, Arg::count(MAX_SWEPT)];
        let rows = self.inspect(SWEEP, args).await?;
        let Some(row) = rows.first() else { return Ok(0) };
        let deleted = number(row, 2);
        if scope.is_none() && deleted >= MAX_SWEPT as u64 {
            *self.sweep.0.lock() = (row.get(0), row.get(1));
        }
        Ok(deleted)
    }
}

fn entity_args(kind: &str, key: &str) -> Vec<Arg> {
    vec![Arg::text(escape(kind)), Arg::text(escape(key)), Arg::number(slot_of(key).into())]
}

/// The rows of an entity that do not belong to its state.
macro_rules! stateless_rows {
    () => {
        "tellwire.rows WHERE kind = $1 AND key = $2 AND generation IS DISTINCT FROM \
         (SELECT generation FROM tellwire.entities WHERE kind = $1 AND slot = $3 AND key = $2)"
    };
}

const HAS_DROPPED: &str = concat!(
    "(SELECT FROM tellwire.dropped WHERE kind = $1 AND key = $2 ORDER BY generation LIMIT 1) \
     UNION ALL (SELECT FROM ",
    stateless_rows!(),
    " ORDER BY generation LIMIT 1) LIMIT 1"
);
const DROP_ORPHANS: &str = concat!(
    "INSERT INTO tellwire.dropped (kind, key, generation, slot) \
     SELECT DISTINCT kind, key, generation, $3 FROM ",
    stateless_rows!(),
    " ON CONFLICT DO NOTHING RETURNING 1"
);
const SWEEP: &str = "SELECT * FROM tellwire.sweep_rows_7($1, $2, $3, $4)";
