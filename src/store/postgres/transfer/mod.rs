//! The database's side of a [transfer](crate::store::transfer).
//!
//! An export or import is one transaction on a connection of its own. Nothing is retried, because a
//! broken connection ends the transaction.

pub(super) mod presence;
mod schema;
mod session;
mod tables;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;

use self::presence::OTHER_SESSION;
use self::schema::Schema;
use self::session::{Session, column_arg};
use self::tables::{Column, Mapping};
use super::PostgresBackend;
use super::connection::link::{Arg, number};
use super::reads::unescape;
use super::schema::init::VERSION;
use super::writer::batch::escape;
use crate::store::StoreError;
use crate::store::identity::{Identity, UNFINISHED_VERSION};
use crate::store::layouts::StoredLayout;
use crate::store::transfer::{
    CopyError, Engine, Exporter, Importer, Orphans, Row, Scope, Sink, Table, Transfer,
    USE_CHECK_INTERVAL, USE_CHECKS,
};

/// An open transaction.
struct Transaction<'a> {
    session: Session<'a>,
    schema: Schema,
    scope: Scope,
}

impl Transfer for Arc<PostgresBackend> {
    fn engine(&self) -> Engine {
        Engine::Postgres
    }

    fn identity(&self) -> &Identity {
        &self.identity
    }

    fn check_unused(&self) -> Result<Option<String>, CopyError> {
        let session = Session::open(self)?;
        let mut other = String::new();
        for _ in 0..USE_CHECKS {
            let own = Arg::numbers(self.runtime.block_on(self.own_sessions()));
            let Some(row) = session.query(OTHER_SESSION, &[own])?.pop() else {
                return standby_warning(&session);
            };
            other = row.get(0);
            if !row.get::<_, bool>(1) {
                return Ok(standby_warning(&session)?.or(Some(format!("{other}, {UNIDENTIFIED}"))));
            }
            thread::sleep(USE_CHECK_INTERVAL);
        }
        Err(CopyError::in_use(self, other))
    }

    fn export(&self, scope: Scope) -> Result<Box<dyn Exporter + '_>, StoreError> {
        let session = Session::open(self)?;
        session.begin("ISOLATION LEVEL REPEATABLE READ READ ONLY")?;
        Ok(Box::new(Transaction { schema: Schema::read(&session)?, session, scope }))
    }

    fn import(&self) -> Result<Box<dyn Importer + '_>, StoreError> {
        let session = Session::open(self)?;
        self.identity.mark_unfinished();
        session.set_about("version", UNFINISHED_VERSION)?;
        session.begin("READ WRITE")?;
        // The index entries are copied, so the trigger on the states must not add placeholders.
        session.query("SELECT set_config('tellwire.writes_entries', 'on', true)", &[])?;
        // An interrupted import is rolled back, but a node may have written just before the mark.
        for mapping in Table::ALL.iter().copied().filter_map(Mapping::of) {
            session.query(&format!("DELETE FROM tellwire.{}", mapping.name), &[])?;
        }
        Ok(Box::new(Transaction { schema: Schema::read(&session)?, session, scope: Scope::Native }))
    }
}

impl PostgresBackend {
    /// Returns the server's process IDs for the pooled connections of this handle.
    async fn own_sessions(&self) -> Vec<u64> {
        let mut sessions = Vec::new();
        for link in self.pool.links() {
            // A broken connection has no session.
            let rows = link.rows(&self.target, "SELECT pg_backend_pid()::int8", &[]).await;
            sessions.extend(rows.iter().flatten().map(|row| number(row, 0)));
        }
        sessions
    }
}

impl Transaction<'_> {
    /// Runs a query of `table`. No index finds the state of a row without the slot, so a nested
    /// loop would read all states of the kind for each row.
    fn planned_for<T>(
        &self,
        table: Table,
        query: impl FnOnce() -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        if table != Table::Rows {
            return query();
        }
        self.session.query(SET_PLAN, &[Arg::text("off"), Arg::text("on")])?;
        let output = query()?;
        self.session.query(SET_PLAN, &[Arg::text("on"), Arg::text("off")])?;
        Ok(output)
    }
}

impl Exporter for Transaction<'_> {
    fn count(&self, table: Table) -> Result<u64, StoreError> {
        let Some(mapping) = self.schema.mapping(table) else { return Ok(0) };
        let sql = format!("SELECT count(*) FROM {}", mapping.source(table, self.scope));
        self.planned_for(table, || self.session.number(&sql))
    }

    fn read(&self, table: Table, sink: Sink<'_>) -> Result<(), StoreError> {
        let Some(mapping) = self.schema.mapping(table) else { return Ok(()) };
        let source = mapping.source(table, self.scope);
        self.planned_for(table, || self.session.stream(&mapping, &source, &[], sink))
    }

    fn read_states(&self, kind: &str, sink: Sink<'_>) -> Result<(), StoreError> {
        let Some(states) = self.schema.mapping(Table::States) else { return Ok(()) };
        let source = "tellwire.entities it WHERE it.kind = $1";
        self.session.stream(&states, source, &[Arg::text(escape(kind))], sink)
    }

    fn read_rows(&self, kind: &str, sink: Sink<'_>) -> Result<(), StoreError> {
        let Some(rows) = self.schema.mapping(Table::Rows) else { return Ok(()) };
        let source = format!("{} AND it.kind = $1", rows.source(Table::Rows, self.scope));
        let args = [Arg::text(escape(kind))];
        self.planned_for(Table::Rows, || self.session.stream(&rows, &source, &args, sink))
    }

    fn orphans(&self, limit: usize) -> Result<Orphans, StoreError> {
        if self.schema.mapping(Table::Rows).is_none() {
            return Ok(Orphans::default());
        }
        let query = || self.session.query(ORPHANS, &[Arg::count(limit)]);
        let rows = self.planned_for(Table::Rows, query)?;
        Ok(Orphans {
            count: rows.first().map_or(0, |row| number(row, 1)),
            first: rows.iter().map(|row| unescape(row.get(0))).collect(),
        })
    }

    fn kinds_with_states(&self, limit: usize) -> Result<Vec<String>, StoreError> {
        if self.schema.mapping(Table::States).is_none() {
            return Ok(Vec::new());
        }
        // Each step skips all states of one kind.
        let sql = "WITH RECURSIVE kinds (kind) AS (SELECT min(kind) FROM tellwire.entities \
            UNION ALL SELECT (SELECT min(it.kind) FROM tellwire.entities it \
                WHERE it.kind > kinds.kind) FROM kinds WHERE kinds.kind IS NOT NULL) \
            SELECT kind FROM kinds WHERE kind IS NOT NULL LIMIT $1";
        let rows = self.session.query(sql, &[Arg::count(limit)])?;
        Ok(rows.iter().map(|row| unescape(row.get(0))).collect())
    }

    fn layouts(&self) -> Result<Vec<StoredLayout>, StoreError> {
        let rows = self.session.query("SELECT name, value FROM tellwire.about", &[])?;
        Ok(rows
            .iter()
            .filter_map(|row| StoredLayout::parse(row.get(0), &unescape(row.get(1))))
            .collect())
    }

    fn last_message_id(&self) -> Result<u64, StoreError> {
        self.schema.last_id_query().map_or(Ok(0), |query| self.session.number(&query))
    }

    fn finish(self: Box<Self>) -> Result<(), CopyError> {
        let in_snapshot = self.session.number(LAST_WRITE)?;
        self.session.query("COMMIT", &[])?;
        if self.session.number(LAST_WRITE)? > in_snapshot {
            return Err(CopyError::in_use(self.session.backend, "it was written during the copy"));
        }
        Ok(())
    }
}

impl Importer for Transaction<'_> {
    fn write(&mut self, table: Table, rows: &[Row]) -> Result<(), StoreError> {
        let Some(mapping) = Mapping::of(table) else { return Ok(()) };
        let mut args = Vec::new();
        for (index, (column, _)) in mapping.columns.iter().enumerate() {
            if *column == Column::Format {
                let formats =
                    BTreeSet::<&str>::from_iter(rows.iter().flat_map(|row| row.get(index)));
                let formats = Arg::texts(formats.into_iter().map(escape).collect());
                self.session.query("SELECT tellwire.name_2('{}', '{}', $1)", &[formats])?;
            }
            args.push(column_arg(rows, index, *column).map_err(|error| self.session.error(error))?);
        }
        self.session.query(&mapping.insert(table), &args).map(drop)
    }

    fn write_layouts(&mut self, layouts: &[StoredLayout]) -> Result<(), StoreError> {
        let write = |layout: &StoredLayout| {
            self.session.set_about(&StoredLayout::name(layout.hash), escape(&layout.text))
        };
        layouts.iter().try_for_each(write)
    }

    fn read_back(&mut self) -> Result<&dyn Exporter, StoreError> {
        // Without statistics, the server would plan for empty tables.
        for mapping in Table::ALL.iter().copied().filter_map(Mapping::of) {
            if self.session.query(IS_OWNER, &[Arg::text(mapping.name)])?.pop().is_some() {
                self.session.query(&format!("ANALYZE tellwire.{}", mapping.name), &[])?;
            }
        }
        Ok(self)
    }

    fn finish(self: Box<Self>, id: u128, last_message_id: u64) -> Result<(), StoreError> {
        let session = &self.session;
        let id = format!("{id:032x}");
        session.query(ADD_LOCAL_PARTS, &[Arg::text(&id)])?;
        // Only the owner may set a sequence directly, but any role may advance it past a row.
        session.query(ADD_LAST_MESSAGE, &[Arg::number(last_message_id)])?;
        session.query("SELECT tellwire.check_ids_4(), tellwire.advance_ids_2()", &[])?;
        session.query("DELETE FROM tellwire.pending WHERE kind = '/' AND key = ''", &[])?;
        session.set_about("id", id)?;
        session.set_about("copied", 1)?;
        session.set_about("version", VERSION)?;
        session.query("COMMIT", &[])?;
        session.backend.is_copy.store(true, Ordering::Release);
        Ok(())
    }
}

/// Returns a warning if the session's server is a standby.
fn standby_warning(session: &Session<'_>) -> Result<Option<String>, CopyError> {
    let is_standby = session.number("SELECT pg_is_in_recovery()::int::int8")? == 1;
    Ok(is_standby.then(|| STANDBY.to_owned()))
}

const UNIDENTIFIED: &str =
    "and cannot be identified; if it belongs to a node, stop the node and copy again";
const STANDBY: &str = "the server is a standby, which may lag and does not show the nodes of the \
    primary; the copy lacks their later writes";
/// Every write of a node adds a row to `batches`.
const LAST_WRITE: &str =
    "SELECT (extract(epoch FROM max(time)) * 1000000)::int8 FROM tellwire.batches";
const IS_OWNER: &str = "SELECT 1 FROM pg_tables \
    WHERE schemaname = 'tellwire' AND tablename = $1 AND pg_has_role(tableowner, 'USAGE')";
/// Adds the local parts that [`Table::Parts`] omits.
const ADD_LOCAL_PARTS: &str = "INSERT INTO tellwire.parts (journal, id, last, time, covered) \
    SELECT j.id, $1, 0, 0, 0 FROM tellwire.journals j WHERE j.format <> 'tellwire:deleted' \
    AND NOT EXISTS (SELECT FROM tellwire.parts WHERE journal = j.id AND covered IS NOT NULL)";
const ADD_LAST_MESSAGE: &str = "INSERT INTO tellwire.pending \
    (kind, key, due, id, bucket, slot, scheduled, format, message) \
    VALUES ('/', '', 0, $1, 0, 0, 0, '', '')";
const SET_PLAN: &str =
    "SELECT set_config('enable_nestloop', $1, true), set_config('enable_sort', $2, true)";
const ORPHANS: &str = "SELECT kind || '/' || key, count(*) OVER () \
    FROM (SELECT kind, key, generation FROM tellwire.rows \
        EXCEPT SELECT kind, key, generation FROM tellwire.entities \
        EXCEPT SELECT kind, key, generation FROM tellwire.dropped) it \
    GROUP BY kind, key ORDER BY kind, key LIMIT $1";
