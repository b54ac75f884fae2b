//! The scan for the [types of IDs](crate::store::id_types).

use std::ops::Bound;

use redb::ReadTransaction;

use super::collections::{REVISIONS, ROWS};
use crate::store::StoreError;
use crate::store::id_types::{IdCursor, IdPage, IdQuery, MAX_SCANNED};
use crate::store::redb::offsets::parked::open_optional;
use crate::store::redb::schema::{DbError, RedbBackend};

impl RedbBackend {
    pub(crate) fn read_id_types(&self, query: &IdQuery) -> Result<IdPage, StoreError> {
        self.with_database(|database| scan(&database.begin_read()?, query))
    }
}

fn scan(read: &ReadTransaction, query: &IdQuery) -> Result<IdPage, DbError> {
    let mut page = IdPage::default();
    let Some((revisions, rows)) = open_optional(read, REVISIONS)?.zip(open_optional(read, ROWS)?)
    else {
        return Ok(page);
    };
    let after = Bound::Excluded((&*query.kind, &*query.after.key));
    for (index, entry) in revisions.range::<(&str, &str)>((after, Bound::Unbounded))?.enumerate() {
        let (entity, stamp) = entry?;
        let (kind, key) = entity.value();
        if *kind != *query.kind {
            break;
        }
        let (generation, _) = stamp.value();
        let [start, end] =
            [&[][..], &[u8::MAX][..]].map(|id| (kind, key, generation, &*query.collection, id));
        let mut range = rows.range(start..end)?;
        for row in [range.next(), range.next_back()].into_iter().flatten() {
            let (row_key, _) = row?;
            let (.., id) = row_key.value();
            page.types.extend(id.first());
        }
        if index + 1 == MAX_SCANNED {
            page.next = Some(IdCursor { slot: 0, key: key.to_owned() });
            break;
        }
    }
    Ok(page)
}
