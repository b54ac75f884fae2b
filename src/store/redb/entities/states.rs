//! Entity states and shard epochs.
//!
//! | table | key | value |
//! |---|---|---|
//! | `stays` | kind, shard | the shard's current epoch |
//! | `states` | kind, slot, key | the name of the format, and the encoded state |

use std::ops::RangeInclusive;
use std::sync::Arc;

use redb::{Database, ReadTransaction, ReadableTable, Table, TableDefinition};

use crate::format;
use crate::store::redb::offsets::parked::open_optional;
use crate::store::redb::schema::hashes::{AnnotatedValue, AnnotationTable, STATE_SCHEMAS};
use crate::store::redb::schema::{DbError, RedbBackend};
use crate::store::redb::writer::WriteTables;
use crate::store::{EncodedState, Outcome, StoreError, Version, WriteOp, slot_of};

pub(crate) const EPOCHS: TableDefinition<'_, (&str, u16), u64> = TableDefinition::new("stays");
pub(crate) const ENTITIES: TableDefinition<'_, (&str, u16, &str), (&str, &[u8])> =
    TableDefinition::new("states");
/// The legacy table of entity states, keyed by kind and key without a slot.
const LEGACY_ENTITIES: TableDefinition<'_, (&str, &str), (&str, &[u8])> =
    TableDefinition::new("entities");

/// Migrates entity states from the legacy table to the table with slots. Returns whether the legacy
/// table existed.
pub(crate) fn migrate_to_slots(database: &Database) -> Result<bool, DbError> {
    if open_optional(&database.begin_read()?, LEGACY_ENTITIES)?.is_none() {
        return Ok(false);
    }
    let write = database.begin_write()?;
    {
        let old = write.open_table(LEGACY_ENTITIES)?;
        let mut new = write.open_table(ENTITIES)?;
        for entry in old.iter()? {
            let (legacy_key, state) = entry?;
            let (kind, key) = legacy_key.value();
            new.insert((kind, slot_of(key), key), state.value())?;
        }
    }
    write.delete_table(LEGACY_ENTITIES)?;
    write.commit()?;
    Ok(true)
}

/// The tables of entity states in a write transaction.
pub(crate) struct EntityTables<'a> {
    epochs: Table<'a, (&'static str, u16), u64>,
    states: Table<'a, (&'static str, u16, &'static str), (&'static str, &'static [u8])>,
    schemas: AnnotationTable<'a>,
    /// The change in the total size of the states, in bytes.
    pub(crate) growth: i64,
}

impl<'a> WriteTables<'a> {
    /// Checks the operation's epoch, which acts as a fencing token. Returns a refusal if a later
    /// epoch has begun, or if an entity write uses an epoch that has not begun.
    pub(crate) fn check_epoch(&mut self, op: &WriteOp) -> Result<Option<Outcome>, DbError> {
        let (kind, shard, epoch, must_have_begun) = match op {
            WriteOp::BeginEpoch { kind, shard, epoch, .. } => (kind, *shard, *epoch, false),
            WriteOp::WriteEntity { kind, shard, epoch, .. }
            | WriteOp::CheckEntity { kind, shard, epoch, .. } => (kind, *shard, *epoch, true),
            _ => return Ok(None),
        };
        let epochs = &self.entity_tables()?.epochs;
        let highest = epochs.get((&**kind, shard))?.map_or(0, |entry| entry.value());
        let is_refused = highest > epoch || must_have_begun && highest < epoch;
        Ok(is_refused.then_some(Outcome::Refused { highest }))
    }

    /// Returns whether the operation concerns an entity whose stored state is not at the base
    /// version.
    pub(crate) fn is_stale(&mut self, op: &WriteOp) -> Result<bool, DbError> {
        let (WriteOp::WriteEntity { kind, key, base, .. }
        | WriteOp::CheckEntity { kind, key, base: Some(base), .. }) = op
        else {
            return Ok(false);
        };
        Ok(self.version(kind, key)? != *base)
    }

    pub(crate) fn version(&mut self, kind: &str, key: &str) -> Result<Version, DbError> {
        let stored = self.entity_tables()?.states.get((kind, slot_of(key), key))?;
        Ok(stored.map_or(Version::NONE, |stored| {
            let (format, state) = stored.value();
            Version::of(format, state)
        }))
    }

    pub(super) fn has_state(&mut self, kind: &str, key: &str) -> Result<bool, DbError> {
        Ok(self.entity_tables()?.states.get((kind, slot_of(key), key))?.is_some())
    }

    /// Stores a shard's epoch, or writes or deletes an entity's state. For a new epoch, the outcome
    /// is the version of the entity that the operation names.
    pub(crate) fn write_entity(&mut self, op: &WriteOp) -> Result<Outcome, DbError> {
        let tables = self.entity_tables()?;
        match op {
            WriteOp::BeginEpoch { kind, shard, epoch, key } => {
                tables.epochs.insert((&**kind, *shard), epoch)?;
                if let Some(key) = key {
                    return Ok(Outcome::Written(self.version(kind, key)?.0));
                }
            }
            WriteOp::WriteEntity { kind, key, state: Some((format, state)), .. } => {
                let (wire_name, hashes) = format::split(format);
                let row_key = (&**kind, slot_of(key), &**key);
                let previous = tables.states.insert(row_key, (wire_name, &**state))?;
                tables.growth += size(state) - previous.map_or(0, |row| size(row.value().1));
                let value =
                    AnnotatedValue { key: (kind, key), header: wire_name.as_bytes(), bytes: state };
                value.annotate(&mut tables.schemas, hashes)?;
            }
            WriteOp::WriteEntity { kind, key, state: None, .. } => {
                let previous = tables.states.remove((&**kind, slot_of(key), &**key))?;
                tables.growth -= previous.map_or(0, |row| size(row.value().1));
                tables.schemas.remove((&**kind, &**key))?;
            }
            _ => {}
        }
        Ok(Outcome::Written(0))
    }

    fn entity_tables(&mut self) -> Result<&mut EntityTables<'a>, DbError> {
        let tables = match self.entities.take() {
            Some(tables) => tables,
            None => EntityTables {
                epochs: self.transaction.open_table(EPOCHS)?,
                states: self.transaction.open_table(ENTITIES)?,
                schemas: self.transaction.open_table(STATE_SCHEMAS)?,
                growth: 0,
            },
        };
        Ok(self.entities.insert(tables))
    }
}

impl RedbBackend {
    /// Returns the stored state of an entity, if any.
    pub(crate) fn entity(
        &self,
        kind: &str,
        key: &Arc<str>,
    ) -> Result<Option<EncodedState>, StoreError> {
        self.with_database(|database| read_state(&database.begin_read()?, kind, key))
    }

    /// Returns up to `limit` entity keys from `slots`, ordered by slot and key. In the first slot,
    /// the listing starts after the key `after`.
    pub(crate) fn keys(
        &self,
        kind: &str,
        slots: &RangeInclusive<u16>,
        after: &str,
        limit: usize,
    ) -> Result<Vec<Arc<str>>, StoreError> {
        self.with_database(|database| {
            let mut keys = Vec::new();
            let Some(entities) = open_optional(&database.begin_read()?, ENTITIES)? else {
                return Ok(keys);
            };
            for entry in entities.range((kind, *slots.start(), after)..)? {
                let entry = entry?.0;
                let (entry_kind, slot, key) = entry.value();
                if entry_kind != kind || slot > *slots.end() || keys.len() == limit {
                    break;
                }
                if slot > *slots.start() || key > after {
                    keys.push(key.into());
                }
            }
            Ok(keys)
        })
    }
}

pub(crate) fn read_state(
    read: &ReadTransaction,
    kind: &str,
    key: &str,
) -> Result<Option<EncodedState>, DbError> {
    let Some(entities) = open_optional(read, ENTITIES)? else { return Ok(None) };
    let Some(entry) = entities.get((kind, slot_of(key), key))? else { return Ok(None) };
    let (wire_name, bytes) = entry.value();
    let value = AnnotatedValue { key: (kind, key), header: wire_name.as_bytes(), bytes };
    let hashes = value.annotation(read, STATE_SCHEMAS)?;
    Ok(Some((format::join(wire_name, hashes.as_deref()), bytes.to_vec())))
}

pub(super) fn size(state: &[u8]) -> i64 {
    i64::try_from(state.len()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn legacy_entity_states_are_migrated_to_slots() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("store");
        let golden = fs::read("tests/golden/store-2.lz4").unwrap();
        fs::write(&path, lz4_flex::decompress_size_prepended(&golden).unwrap()).unwrap();
        let database = Database::create(&path).unwrap();
        let write = database.begin_write().unwrap();
        let state = ("bincode:cart", &[1][..]);
        write.open_table(LEGACY_ENTITIES).unwrap().insert(("carts", "ada"), state).unwrap();
        write.commit().unwrap();
        drop(database);
        for _ in 0..2 {
            let store = RedbBackend::open(&path).unwrap();
            let found = store.entity("carts", &"ada".into()).unwrap();
            assert_eq!(found, Some(("bincode:cart".to_owned(), vec![1])));
        }
    }
}
