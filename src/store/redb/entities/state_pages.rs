//! Paged reads of entity states, in the order of their slots or of an index.

use std::ops::Bound::{Excluded, Unbounded};

use redb::ReadTransaction;

use super::indexes::{ENTRIES, INDEXES};
use super::states::{ENTITIES, read_state};
use crate::store::StoreError;
use crate::store::indexes::{
    IndexGap, IndexRange, PageQuery, PageResult, Scope, StatePage, StateRow, first_slot,
};
use crate::store::redb::offsets::parked::open_optional;
use crate::store::redb::schema::{DbError, RedbBackend};

/// The value and the key of each row of a page.
type Positions = Vec<(Vec<u8>, String)>;

impl RedbBackend {
    pub(crate) fn state_page(&self, query: &PageQuery) -> Result<PageResult, StoreError> {
        let PageQuery { kind, scope, limit, .. } = query;
        self.with_database(|database| {
            let read = database.begin_read()?;
            let positions = match scope {
                Scope::After(key) => keys_after(&read, kind, key, limit + 1)?,
                Scope::Index(range) => match gap(&read, kind, range)? {
                    Some(gap) => return Ok(Err(gap)),
                    None => entries_in(&read, kind, range, limit + 1)?,
                },
            };
            add_states(&read, query, positions).map(Ok)
        })
    }
}

fn add_states(
    read: &ReadTransaction,
    query: &PageQuery,
    positions: Positions,
) -> Result<StatePage, DbError> {
    let mut rows = Vec::new();
    let mut bytes = 0;
    for (value, key) in positions {
        if rows.len() == query.limit || bytes > query.max_bytes {
            return Ok(StatePage { rows, has_more: true });
        } else if let Some(state) = read_state(read, &query.kind, &key)? {
            bytes += state.1.len();
            rows.push(StateRow { value, key, state });
        }
    }
    Ok(StatePage { rows, has_more: false })
}

fn gap(
    read: &ReadTransaction,
    kind: &str,
    range: &IndexRange,
) -> Result<Option<IndexGap>, DbError> {
    let index = open_optional(read, INDEXES)?.map(|table| table.get((kind, &*range.name)));
    let Some(index) = index.transpose()?.flatten() else { return Ok(Some(IndexGap::Unregistered)) };
    let (_, cursor, _) = index.value();
    let placeholders = IndexRange::placeholders(&range.name, String::new());
    let is_refused = range.must_be_complete
        && (cursor.is_some() || !entries_in(read, kind, &placeholders, 1)?.is_empty());
    Ok(is_refused.then_some(IndexGap::Incomplete))
}

fn keys_after(
    read: &ReadTransaction,
    kind: &str,
    after: &str,
    limit: usize,
) -> Result<Positions, DbError> {
    let mut positions = Positions::new();
    let Some(table) = open_optional(read, ENTITIES)? else { return Ok(positions) };
    for row in table.range((Excluded((kind, first_slot(after), after)), Unbounded))?.take(limit) {
        let row = row?.0;
        let (row_kind, _, key) = row.value();
        if row_kind != kind {
            break;
        }
        positions.push((Vec::new(), key.to_owned()));
    }
    Ok(positions)
}

fn entries_in(
    read: &ReadTransaction,
    kind: &str,
    range: &IndexRange,
    limit: usize,
) -> Result<Positions, DbError> {
    let mut positions = Positions::new();
    let table = open_optional(read, ENTRIES)?.filter(|_| range.low < range.high);
    let Some(table) = table else { return Ok(positions) };
    let [low, high] = [&range.low, &range.high]
        .map(|(value, key)| Excluded((kind, &*range.name, &**value, &**key)));
    let mut rows = table.range((low, high))?;
    let next = || if range.is_reversed { rows.next_back() } else { rows.next() };
    for row in std::iter::from_fn(next).take(limit) {
        let row = row?.0;
        let (_, _, value, key) = row.value();
        positions.push((value.to_vec(), key.to_owned()));
    }
    Ok(positions)
}
