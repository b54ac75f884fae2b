//! The tables of [collections](crate::store::collections).
//!
//! | table | key | value |
//! |---|---|---|
//! | `revisions` | kind, key | the generation and the revision |
//! | `rows` | kind, key, generation, collection, ID | the format and the encoded value |
//! | `dropped` | kind, key, generation | nothing |

use std::sync::Arc;

use redb::{ReadTransaction, ReadableTable, Table, TableDefinition, TableHandle};

use super::states::{read_state, size};
use crate::store::collections::{
    MAX_PAGE_BYTES, MAX_SWEPT, Revision, RowChange, RowQuery, StoredRows, SweepScope,
};
use crate::store::redb::offsets::parked::open_optional;
use crate::store::redb::schema::{DbError, RedbBackend};
use crate::store::redb::writer::WriteTables;
use crate::store::{EncodedState, StoreError, WriteOp};

pub(crate) const REVISIONS: TableDefinition<'_, (&str, &str), (u64, u64)> =
    TableDefinition::new("revisions");
pub(crate) const ROWS: TableDefinition<'_, RowKey<'_>, (&str, &[u8])> =
    TableDefinition::new("rows");
pub(crate) const DROPPED: TableDefinition<'_, DroppedKey<'_>, ()> = TableDefinition::new("dropped");

pub(crate) type RowKey<'a> = (&'a str, &'a str, u64, &'a str, &'a [u8]);
type DroppedKey<'a> = (&'a str, &'a str, u64);

/// The tables of collections in a write transaction.
#[derive(Default)]
pub(crate) struct RowTables<'a> {
    open: Option<OpenTables<'a>>,
    /// Whether the file is known to have no such tables.
    is_absent: bool,
    /// The change in the total size of the values of rows that were overwritten, in bytes.
    pub(crate) growth: i64,
}

struct OpenTables<'a> {
    revisions: Table<'a, (&'static str, &'static str), (u64, u64)>,
    rows: Table<'a, RowKey<'static>, (&'static str, &'static [u8])>,
    dropped: Table<'a, DroppedKey<'static>, ()>,
}

impl<'a> WriteTables<'a> {
    /// Returns whether the operation expects another revision than the stored one.
    pub(crate) fn has_other_revision(&mut self, op: &WriteOp) -> Result<bool, DbError> {
        let WriteOp::Rows { kind, key, change: RowChange::Revise { base, .. } } = op else {
            return Ok(false);
        };
        Ok(self.stamp(kind, key)?.map_or(0, |(_, revision)| revision) != u64::from(*base))
    }

    pub(crate) fn change_rows(
        &mut self,
        kind: &str,
        key: &str,
        change: &RowChange,
    ) -> Result<(), DbError> {
        let generation = self.stamp(kind, key)?.map(|(generation, _)| generation);
        match (change, generation) {
            (RowChange::Revise { base, new }, _) if base != new && self.has_state(kind, key)? => {
                let stamp = (generation.unwrap_or((*new).into()), (*new).into());
                self.row_tables()?.revisions.insert((kind, key), stamp)?;
            }
            (RowChange::Set { collection, id, value }, Some(generation)) => {
                let rows = &mut self.row_tables()?.rows;
                let row_key = (kind, key, generation, &**collection, &**id);
                let Some((format, bytes)) = value else {
                    return Ok(rows.remove(row_key).map(drop)?);
                };
                let previous = rows.insert(row_key, (&**format, &**bytes))?;
                let growth = previous.map_or(0, |row| size(bytes) - size(row.value().1));
                self.rows.growth += growth;
            }
            (RowChange::Remove { collection, ids }, Some(generation)) => {
                let rows = &mut self.row_tables()?.rows;
                for id in ids {
                    rows.remove((kind, key, generation, &**collection, &**id))?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Drops the generation of an entity whose state the operation deletes.
    pub(crate) fn drop_rows(&mut self, op: &WriteOp) -> Result<(), DbError> {
        let WriteOp::WriteEntity { kind, key, state: None, .. } = op else { return Ok(()) };
        let Some((generation, _)) = self.stamp(kind, key)? else { return Ok(()) };
        let tables = self.row_tables()?;
        tables.revisions.remove((&**kind, &**key))?;
        tables.dropped.insert((&**kind, &**key, generation), ())?;
        Ok(())
    }

    pub(crate) fn sweep_rows(&mut self, scope: &SweepScope) -> Result<u64, DbError> {
        let Some(tables) = self.existing_row_tables()? else { return Ok(0) };
        let mut count = 0;
        while count < MAX_SWEPT {
            let Some((kind, key, generation)) = first_dropped(&tables.dropped, scope)? else {
                break;
            };
            let first = |generation| (&*kind, &*key, generation, "", &[][..]);
            let mut names = Vec::new();
            for row in tables.rows.range(first(generation)..first(generation + 1))? {
                let row = row?.0;
                let (.., collection, id) = row.value();
                names.push((collection.to_owned(), id.to_vec()));
                if count + names.len() == MAX_SWEPT {
                    break;
                }
            }
            for (collection, id) in &names {
                tables.rows.remove((&*kind, &*key, generation, &**collection, &**id))?;
            }
            count += names.len();
            if count < MAX_SWEPT {
                tables.dropped.remove((&*kind, &*key, generation))?;
                count += 1;
            }
        }
        Ok(count as u64)
    }

    /// Returns the generation and the revision of an entity, if it has had a row.
    fn stamp(&mut self, kind: &str, key: &str) -> Result<Option<(u64, u64)>, DbError> {
        let Some(tables) = self.existing_row_tables()? else { return Ok(None) };
        Ok(tables.revisions.get((kind, key))?.map(|stamp| stamp.value()))
    }

    fn existing_row_tables(&mut self) -> Result<Option<&mut OpenTables<'a>>, DbError> {
        if self.rows.open.is_none() && !self.rows.is_absent {
            if self.transaction.list_tables()?.any(|table| table.name() == REVISIONS.name()) {
                return self.row_tables().map(Some);
            }
            self.rows.is_absent = true;
        }
        Ok(self.rows.open.as_mut())
    }

    fn row_tables(&mut self) -> Result<&mut OpenTables<'a>, DbError> {
        let tables = match self.rows.open.take() {
            Some(tables) => tables,
            None => OpenTables {
                revisions: self.transaction.open_table(REVISIONS)?,
                rows: self.transaction.open_table(ROWS)?,
                dropped: self.transaction.open_table(DROPPED)?,
            },
        };
        Ok(self.rows.open.insert(tables))
    }
}

impl RedbBackend {
    pub(crate) fn entity_with_revision(
        &self,
        kind: &Arc<str>,
        key: &Arc<str>,
    ) -> Result<(Option<EncodedState>, Revision), StoreError> {
        self.with_database(|database| {
            let read = database.begin_read()?;
            let (_, revision) = read_stamp(&read, kind, key)?.unwrap_or_default();
            Ok((read_state(&read, kind, key)?, revision.into()))
        })
    }

    pub(crate) fn rows(&self, query: &RowQuery) -> Result<StoredRows, StoreError> {
        self.with_database(|database| read_rows(&database.begin_read()?, query))
    }

    pub(crate) fn has_dropped_rows(&self, scope: &SweepScope) -> Result<bool, StoreError> {
        self.with_database(|database| {
            let table = open_optional(&database.begin_read()?, DROPPED)?;
            table.map_or(Ok(false), |table| Ok(first_dropped(&table, scope)?.is_some()))
        })
    }
}

/// Returns the generation and the revision of an entity, if it has had a row.
pub(crate) fn read_stamp(
    read: &ReadTransaction,
    kind: &str,
    key: &str,
) -> Result<Option<(u64, u64)>, DbError> {
    let Some(revisions) = open_optional(read, REVISIONS)? else { return Ok(None) };
    Ok(revisions.get((kind, key))?.map(|stamp| stamp.value()))
}

fn read_rows(read: &ReadTransaction, query: &RowQuery) -> Result<StoredRows, DbError> {
    let RowQuery { kind, key, collection, start, end, is_reversed, limit } = query;
    let (generation, revision) = read_stamp(read, kind, key)?.unwrap_or_default();
    let mut stored = StoredRows { revision: revision.into(), ..StoredRows::default() };
    let Some(table) = open_optional(read, ROWS)?.filter(|_| start < end) else { return Ok(stored) };
    let [start, end] = [start, end].map(|id| (&**kind, &**key, generation, &**collection, &**id));
    let mut range = table.range(start..end)?;
    let mut bytes = 0;
    while let Some(row) = if *is_reversed { range.next_back() } else { range.next() } {
        let (row_key, row) = row?;
        let (format, value) = row.value();
        bytes += value.len();
        if stored.rows.len() >= *limit || bytes > MAX_PAGE_BYTES && !stored.rows.is_empty() {
            stored.has_more = true;
            break;
        }
        stored.rows.push((row_key.value().4.to_vec(), (format.to_owned(), value.to_vec())));
    }
    Ok(stored)
}

fn first_dropped(
    dropped: &impl ReadableTable<DroppedKey<'static>, ()>,
    scope: &SweepScope,
) -> Result<Option<(String, String, u64)>, DbError> {
    let first = match scope {
        Some((kind, key)) => {
            dropped.range((&**kind, &**key, 0)..=(&**kind, &**key, u64::MAX))?.next().transpose()?
        }
        None => dropped.first()?,
    };
    Ok(first.map(|(entry, _)| {
        let (kind, key, generation) = entry.value();
        (kind.to_owned(), key.to_owned(), generation)
    }))
}
