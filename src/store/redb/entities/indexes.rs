//! The tables of [indexes](crate::store::indexes).
//!
//! | table | key | value |
//! |---|---|---|
//! | `indexes` | kind, name | the build, its cursor, and the time of the last declaration |
//! | `index entries` | kind, name, value, key | nothing |
//! | `index entries by key` | kind, key, name, value | nothing |

use redb::{ReadableTable, Table, TableDefinition};

use super::states::read_state;
use crate::store::indexes::{
    Fill, IndexChange, IndexStatus, IndexedState, MAX_RETIRED, PLACEHOLDER,
};
use crate::store::redb::offsets::parked::open_optional;
use crate::store::redb::schema::{DbError, RedbBackend};
use crate::store::redb::writer::WriteTables;
use crate::store::{StoreError, Version, WriteOp};

pub(crate) const INDEXES: TableDefinition<'_, (&str, &str), Status<'_>> =
    TableDefinition::new("indexes");
pub(crate) const ENTRIES: TableDefinition<'_, ByValue<'_>, ()> =
    TableDefinition::new("index entries");
pub(crate) const ENTRIES_BY_KEY: TableDefinition<'_, ByKey<'_>, ()> =
    TableDefinition::new("index entries by key");

type Status<'a> = (u64, Option<&'a str>, u64);
type ByValue<'a> = (&'a str, &'a str, &'a [u8], &'a str);
type ByKey<'a> = (&'a str, &'a str, &'a str, &'a [u8]);
type IndexTable<'a> = Table<'a, (&'static str, &'static str), Status<'static>>;

/// The tables of indexes in a write transaction, which are opened on first use.
#[derive(Default)]
pub(crate) struct IndexTables<'a> {
    registered: Option<IndexTable<'a>>,
    entries: Option<EntryTables<'a>>,
}

struct EntryTables<'a> {
    by_value: Table<'a, ByValue<'static>, ()>,
    by_key: Table<'a, ByKey<'static>, ()>,
}

impl<'a> WriteTables<'a> {
    /// Replaces the entries of the entity whose state `op` writes, if any.
    pub(crate) fn index_entity(&mut self, op: &WriteOp) -> Result<(), DbError> {
        let WriteOp::WriteEntity { kind, key, state, entries, .. } = op else { return Ok(()) };
        for IndexStatus { name, .. } in registered(self.index_table()?, kind)? {
            let mut known = entries.iter().flat_map(|entries| &*entries.values);
            let values: &[String] = match known.find(|(known, _)| *known == name) {
                _ if state.is_none() => &[],
                Some((_, values)) => values,
                None => &[PLACEHOLDER.to_owned()],
            };
            self.entry_tables()?.replace(kind, &name, key, values)?;
        }
        Ok(())
    }

    /// Changes an index, and returns whether the change has applied.
    pub(crate) fn change_index(
        &mut self,
        kind: &str,
        name: &str,
        change: &IndexChange,
    ) -> Result<bool, DbError> {
        let stored = self.index_table()?.get((kind, name))?.map(|row| status(name, row.value()));
        let row = match (change, &stored) {
            (IndexChange::Declare { build, now }, None) => (*build, Some(""), *now),
            (IndexChange::Declare { now, .. }, Some(index)) => {
                (index.build, index.cursor.as_deref(), *now)
            }
            (IndexChange::Rebuild, Some(index)) => (index.build + 1, Some(""), index.declared_at),
            (IndexChange::Fill(fill), Some(index))
                if index.build == fill.build && index.cursor == fill.from =>
            {
                self.fill(kind, name, fill)?;
                (index.build, fill.to.as_deref(), index.declared_at)
            }
            (IndexChange::Retire { cutoff }, Some(index)) if index.declared_at < *cutoff => {
                if self.entry_tables()?.delete_chunk(kind, name)? < MAX_RETIRED {
                    return Ok(self.index_table()?.remove((kind, name))?.is_some());
                }
                (index.build + 1, Some(""), index.declared_at)
            }
            _ => return Ok(false),
        };
        self.index_table()?.insert((kind, name), row)?;
        Ok(true)
    }

    fn fill(&mut self, kind: &str, name: &str, fill: &Fill) -> Result<(), DbError> {
        for state in &fill.states {
            if self.version(kind, &state.key)? == state.version {
                self.entry_tables()?.replace(kind, name, &state.key, &state.values)?;
            }
        }
        Ok(())
    }

    fn index_table(&mut self) -> Result<&mut IndexTable<'a>, DbError> {
        let table = self.indexes.registered.take();
        let table = table.map_or_else(|| self.transaction.open_table(INDEXES), Ok)?;
        Ok(self.indexes.registered.insert(table))
    }

    fn entry_tables(&mut self) -> Result<&mut EntryTables<'a>, DbError> {
        let tables = match self.indexes.entries.take() {
            Some(tables) => tables,
            None => EntryTables {
                by_value: self.transaction.open_table(ENTRIES)?,
                by_key: self.transaction.open_table(ENTRIES_BY_KEY)?,
            },
        };
        Ok(self.indexes.entries.insert(tables))
    }
}

impl EntryTables<'_> {
    fn replace(
        &mut self,
        kind: &str,
        name: &str,
        key: &str,
        values: &[String],
    ) -> Result<(), DbError> {
        let rows = self.by_key.range((kind, key, name, LOWEST)..(kind, key, name, HIGHEST))?;
        let stored = rows.map(|row| row.map(|(row, _)| row.value().3.to_vec()));
        let mut obsolete = stored.collect::<Result<Vec<_>, _>>()?;
        for value in values.iter().map(String::as_bytes) {
            if let Some(kept) = obsolete.iter().position(|stored| stored == value) {
                obsolete.swap_remove(kept);
            } else {
                self.by_value.insert((kind, name, value, key), ())?;
                self.by_key.insert((kind, key, name, value), ())?;
            }
        }
        obsolete.iter().try_for_each(|value| self.remove((kind, name, value, key)))
    }

    fn delete_chunk(&mut self, kind: &str, name: &str) -> Result<usize, DbError> {
        let rows = self.by_value.range((kind, name, LOWEST, "")..(kind, name, HIGHEST, ""))?;
        let mut chunk = Vec::new();
        for row in rows.take(MAX_RETIRED) {
            let row = row?.0;
            let (_, _, value, key) = row.value();
            chunk.push((value.to_vec(), key.to_owned()));
        }
        chunk.iter().try_for_each(|(value, key)| self.remove((kind, name, value, key)))?;
        Ok(chunk.len())
    }

    fn remove(&mut self, (kind, name, value, key): ByValue<'_>) -> Result<(), DbError> {
        self.by_value.remove((kind, name, value, key))?;
        self.by_key.remove((kind, key, name, value))?;
        Ok(())
    }
}

impl RedbBackend {
    /// Returns the registered indexes of a kind, sorted by name.
    pub(crate) fn indexes(&self, kind: &str) -> Result<Vec<IndexStatus>, StoreError> {
        self.with_database(|database| {
            let table = open_optional(&database.begin_read()?, INDEXES)?;
            table.map_or(Ok(Vec::new()), |table| registered(&table, kind))
        })
    }

    /// Returns the entries of some states in an index, with the states' versions in the same
    /// snapshot. Keys without a state are left out.
    pub(crate) fn index_entries(
        &self,
        kind: &str,
        name: &str,
        keys: &[String],
    ) -> Result<Vec<IndexedState>, StoreError> {
        self.with_database(|database| {
            let read = database.begin_read()?;
            let table = open_optional(&read, ENTRIES_BY_KEY)?;
            let mut states = Vec::new();
            for key in keys.iter().map(String::as_str) {
                let Some((format, bytes)) = read_state(&read, kind, key)? else { continue };
                let mut values = Vec::new();
                if let Some(table) = &table {
                    for row in table.range((kind, key, name, LOWEST)..(kind, key, name, HIGHEST))? {
                        values.push(String::from_utf8_lossy(row?.0.value().3).into_owned());
                    }
                }
                let version = Version::of(&format, &bytes);
                states.push(IndexedState { key: key.to_owned(), version, values });
            }
            Ok(states)
        })
    }
}

fn registered(
    table: &impl ReadableTable<(&'static str, &'static str), Status<'static>>,
    kind: &str,
) -> Result<Vec<IndexStatus>, DbError> {
    // Names are ASCII.
    let rows = table.range((kind, "")..(kind, "\u{80}"))?;
    let indexes = rows.map(|row| row.map(|(id, row)| status(id.value().1, row.value())));
    Ok(indexes.collect::<Result<_, _>>()?)
}

fn status(name: &str, (build, cursor, declared_at): Status<'_>) -> IndexStatus {
    IndexStatus { name: name.into(), build, cursor: cursor.map(str::to_owned), declared_at }
}

/// The bounds of all values, which are UTF-8.
const LOWEST: &[u8] = &[];
const HIGHEST: &[u8] = &[0xff];
