//! Paged reads of states, and changes to [indexes](crate::store::indexes). `indexes.sql` defines
//! the tables.

use std::sync::Arc;

use tokio_postgres::Row;

use crate::store::indexes::{
    Fill, IndexChange, IndexGap, IndexStatus, IndexedState, MAX_RETIRED, PageQuery, PageResult,
    Scope, StatePage, StateRow, first_slot,
};
use crate::store::postgres::PostgresBackend;
use crate::store::postgres::connection::link::{Arg, number};
use crate::store::postgres::reads::unescape;
use crate::store::postgres::writer::batch::escape;
use crate::store::{StoreError, Version, slot_of};

impl PostgresBackend {
    pub(crate) async fn read_page(
        self: &Arc<Self>,
        query: PageQuery,
    ) -> Result<PageResult, StoreError> {
        let PageQuery { kind, scope, limit, max_bytes } = query;
        let mut args = vec![Arg::text(escape(&kind)), Arg::count(limit), Arg::count(max_bytes)];
        args.extend(scope_args(scope));
        Ok(parse_page(&self.inspect(PAGE, args).await?))
    }

    pub(crate) async fn read_indexes(
        self: &Arc<Self>,
        kind: &str,
    ) -> Result<Vec<IndexStatus>, StoreError> {
        let status = |row: &Row| IndexStatus {
            name: row.get::<_, &str>(0).into(),
            build: number(row, 1),
            cursor: row.get::<_, Option<&str>>(2).map(unescape),
            declared_at: number(row, 3),
        };
        Ok(self.inspect(INDEXES, vec![Arg::text(escape(kind))]).await?.iter().map(status).collect())
    }

    pub(crate) async fn read_entries(
        self: &Arc<Self>,
        kind: &str,
        name: &str,
        keys: &[String],
    ) -> Result<Vec<IndexedState>, StoreError> {
        let args = vec![
            Arg::text(escape(kind)),
            Arg::text(name),
            Arg::numbers(keys.iter().map(|key| slot_of(key).into()).collect()),
            Arg::texts(keys.iter().map(|key| escape(key)).collect()),
        ];
        let text = |value: &[u8]| String::from_utf8_lossy(value).into_owned();
        let state = |row: &Row| IndexedState {
            key: unescape(row.get(0)),
            version: Version(number(row, 1)),
            values: row.get::<_, Vec<&[u8]>>(2).into_iter().map(text).collect(),
        };
        Ok(self.inspect(ENTRIES, args).await?.iter().map(state).collect())
    }

    pub(crate) async fn write_index(
        self: &Arc<Self>,
        kind: &str,
        name: &str,
        change: IndexChange,
    ) -> Result<bool, StoreError> {
        let (step, build, time) = match change {
            IndexChange::Declare { build, now } => ("declare", build, now),
            IndexChange::Rebuild => ("rebuild", 0, 0),
            IndexChange::Retire { cutoff } => ("retire", 0, cutoff),
            IndexChange::Fill(fill) => return self.fill_index(kind, name, fill).await,
        };
        let mut args = vec![Arg::text(escape(kind)), Arg::text(name), Arg::text(step)];
        args.extend([Arg::number(build), Arg::number(time), Arg::count(MAX_RETIRED)]);
        Ok(self.inspect(CHANGE, args).await?.first().is_some_and(|row| row.get(0)))
    }

    async fn fill_index(
        self: &Arc<Self>,
        kind: &str,
        name: &str,
        mut fill: Fill,
    ) -> Result<bool, StoreError> {
        for _ in 0..MAX_FILL_ATTEMPTS {
            let rows = self.inspect(FILL, fill_args(kind, name, &fill)).await?;
            let locked: Option<Vec<String>> = rows.first().and_then(|row| row.get(0));
            let Some(locked) = locked else { return Ok(false) };
            if locked.is_empty() {
                return Ok(true);
            }
            fill.states.retain(|state| locked.contains(&escape(&state.key)));
        }
        Err(self.target.error("another transaction keeps a state locked"))
    }
}

/// Returns the entries of one state in the text form that `indexes.sql` describes.
pub(crate) fn entry_list<'a>(indexes: impl IntoIterator<Item = (&'a str, &'a [String])>) -> String {
    let mut list = String::new();
    for (name, values) in indexes {
        for value in values {
            list.extend([name, "=", &hex::encode(value.as_bytes()), " "]);
        }
    }
    list.pop();
    list
}

fn fill_args(kind: &str, name: &str, Fill { build, from, to, states }: &Fill) -> Vec<Arg> {
    vec![
        Arg::text(escape(kind)),
        Arg::text(name),
        Arg::number(*build),
        Arg::maybe_text(from.as_deref().map(escape).as_deref()),
        Arg::maybe_text(to.as_deref().map(escape).as_deref()),
        Arg::numbers(states.iter().map(|state| slot_of(&state.key).into()).collect()),
        Arg::texts(states.iter().map(|state| escape(&state.key)).collect()),
        Arg::numbers(states.iter().map(|state| state.version.0).collect()),
        Arg::texts(states.iter().map(|state| entry_list([(name, &*state.values)])).collect()),
    ]
}

fn scope_args(scope: Scope) -> [Arg; 6] {
    match scope {
        Scope::After(key) => [
            Arg::maybe_text(None),
            Arg::number(first_slot(&key).into()),
            Arg::texts(vec![escape(&key)]),
            Arg::messages(Vec::new()),
            Arg::flag(false),
            Arg::flag(false),
        ],
        Scope::Index(range) => [
            Arg::text(escape(&range.name)),
            Arg::number(0),
            Arg::texts(vec![escape(&range.low.1), escape(&range.high.1)]),
            Arg::messages(vec![range.low.0, range.high.0]),
            Arg::flag(range.is_reversed),
            Arg::flag(range.must_be_complete),
        ],
    }
}

fn parse_page(rows: &[Row]) -> PageResult {
    let mut page = StatePage::default();
    for row in rows {
        match row.get(0) {
            Some("unregistered") => return Err(IndexGap::Unregistered),
            Some("incomplete") => return Err(IndexGap::Incomplete),
            Some(_) => page.has_more = true,
            None => page.rows.push(StateRow {
                value: row.get(1),
                key: unescape(row.get(2)),
                state: (unescape(row.get(3)), row.get(4)),
            }),
        }
    }
    Ok(page)
}

const PAGE: &str = "SELECT * FROM tellwire.state_page_6($1, $2, $3, $4, $5, $6, $7, $8, $9)";
const INDEXES: &str =
    "SELECT name, build, cursor, declared_at FROM tellwire.indexes WHERE kind = $1 ORDER BY name";
const ENTRIES: &str = "SELECT wanted.key, stored.version, \
        ARRAY(SELECT it.value FROM tellwire.index_entries it \
            WHERE it.kind = $1 AND it.key = wanted.key AND it.name = $2 ORDER BY it.value) \
    FROM unnest($3, $4) wanted (slot, key), \
        LATERAL (SELECT tellwire.version_2(it.format, it.state) AS version \
            FROM tellwire.entities it \
            WHERE it.kind = $1 AND it.slot = wanted.slot AND it.key = wanted.key LIMIT 1) stored";
const CHANGE: &str = "SELECT tellwire.change_index_6($1, $2, $3, $4, $5, $6)";
const FILL: &str = "SELECT tellwire.fill_index_6($1, $2, $3, $4, $5, $6, $7, $8, $9)";

/// How often a fill tries the states that are locked. Each attempt is a commit, and so takes about
/// as long as a writer holds its locks.
const MAX_FILL_ATTEMPTS: usize = 200;
