//! Entity states and shard epochs.
//!
//! | table | key | value |
//! |---|---|---|
//! | `stays` | kind, shard | the shard's current epoch |
//! | `states` | kind, slot, key | the name of the format, and the encoded state |

use std::ops::RangeInclusive;
use std::sync::Arc;

use redb::{Database, ReadableTable, TableDefinition};

use super::parked::optional;
use super::schema::{Failure, Tables};
use super::schema_hashes::{STATE_SCHEMAS, Value};
use super::writer::Open;
use crate::format;
use crate::store::{KeptState, Outcome, Step, StoreError, Version, slot_of};

pub(super) const STAYS: TableDefinition<'_, (&str, u16), u64> = TableDefinition::new("stays");
pub(super) const ENTITIES: TableDefinition<'_, (&str, u16, &str), (&str, &[u8])> =
    TableDefinition::new("states");
/// The legacy table of entity states, keyed by kind and key without a slot.
const WITHOUT_SLOTS: TableDefinition<'_, (&str, &str), (&str, &[u8])> =
    TableDefinition::new("entities");

/// Migrates entity states from the legacy table to the table with slots. Returns whether the legacy
/// table existed.
pub(super) fn enter_slots(database: &Database) -> Result<bool, Failure> {
    if optional(&database.begin_read()?, WITHOUT_SLOTS)?.is_none() {
        return Ok(false);
    }
    let write = database.begin_write()?;
    {
        let (old, mut new) = (write.open_table(WITHOUT_SLOTS)?, write.open_table(ENTITIES)?);
        for entry in old.iter()? {
            let (place, state) = entry?;
            let (kind, key) = place.value();
            new.insert((kind, slot_of(key), key), state.value())?;
        }
    }
    write.delete_table(WITHOUT_SLOTS)?;
    write.commit()?;
    Ok(true)
}

impl Open<'_> {
    /// Checks the step's epoch, which acts as a fencing token. Returns a refusal if a later epoch
    /// has begun, or if an entity write uses an epoch that has not begun.
    pub(super) fn check_stay(&self, step: &Step) -> Result<Option<Outcome>, Failure> {
        let (kind, shard, number, is_begun) = match step {
            Step::Stay { kind, shard, number } => (kind, *shard, *number, false),
            Step::Entity { kind, shard, number, .. } => (kind, *shard, *number, true),
            _ => return Ok(None),
        };
        let stays = self.transaction.open_table(STAYS)?;
        let highest = stays.get((&**kind, shard))?.map_or(0, |it| it.value());
        let is_refused = highest > number || is_begun && highest < number;
        Ok(is_refused.then_some(Outcome::Refused { highest }))
    }

    /// Returns whether the step writes an entity whose stored state is not at the base version.
    pub(super) fn is_stale(&self, step: &Step) -> Result<bool, Failure> {
        let Step::Entity { kind, key, base, .. } = step else { return Ok(false) };
        let entities = self.transaction.open_table(ENTITIES)?;
        let version = entities.get((&**kind, slot_of(key), &**key))?.map(|stored| {
            let (format, state) = stored.value();
            Version::of(format, state)
        });
        Ok(version.unwrap_or(Version::NONE) != *base)
    }

    /// Stores a shard's epoch, or writes or deletes an entity's state.
    pub(super) fn keep_entity(&self, step: &Step) -> Result<(), Failure> {
        match step {
            Step::Stay { kind, shard, number } => {
                self.transaction.open_table(STAYS)?.insert((&**kind, *shard), number)?;
            }
            Step::Entity { kind, key, state: Some((format, state)), .. } => {
                let mut entities = self.transaction.open_table(ENTITIES)?;
                let (wire_name, hashes) = format::split(format);
                entities.insert((&**kind, slot_of(key), &**key), (wire_name, &**state))?;
                let value = Value { key: (kind, key), header: wire_name.as_bytes(), bytes: state };
                value.annotate(self.transaction, STATE_SCHEMAS, hashes)?;
            }
            Step::Entity { kind, key, state: None, .. } => {
                let mut entities = self.transaction.open_table(ENTITIES)?;
                entities.remove((&**kind, slot_of(key), &**key))?;
                self.transaction.open_table(STATE_SCHEMAS)?.remove((&**kind, &**key))?;
            }
            _ => {}
        }
        Ok(())
    }
}

impl Tables {
    /// Returns the stored state of an entity, if any.
    pub(crate) fn entity(
        &self,
        kind: &str,
        key: &Arc<str>,
    ) -> Result<Option<KeptState>, StoreError> {
        self.with(|database| {
            let read = database.begin_read()?;
            let Some(entities) = optional(&read, ENTITIES)? else { return Ok(None) };
            let Some(entry) = entities.get((kind, slot_of(key), &**key))? else { return Ok(None) };
            let (wire_name, bytes) = entry.value();
            let value = Value { key: (kind, key), header: wire_name.as_bytes(), bytes };
            let hashes = value.annotation(&read, STATE_SCHEMAS)?;
            Ok(Some((format::join(wire_name, hashes.as_deref()), bytes.to_vec())))
        })
    }

    /// Returns up to `most` entity keys from `slots`, ordered by slot and key. In the first slot,
    /// the listing starts after the key `behind`.
    pub(crate) fn keys(
        &self,
        kind: &str,
        (slots, behind): (&RangeInclusive<u16>, &str),
        most: usize,
    ) -> Result<Vec<Arc<str>>, StoreError> {
        self.with(|database| {
            let mut keys = Vec::new();
            let Some(entities) = optional(&database.begin_read()?, ENTITIES)? else {
                return Ok(keys);
            };
            for entry in entities.range((kind, *slots.start(), behind)..)? {
                let entry = entry?.0;
                let (of, slot, key) = entry.value();
                if of != kind || slot > *slots.end() || keys.len() == most {
                    break;
                }
                if slot > *slots.start() || key > behind {
                    keys.push(key.into());
                }
            }
            Ok(keys)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::store::Store;

    #[test]
    fn states_of_the_first_version_are_there_by_their_slots() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("store");
        let golden = fs::read("tests/golden/store-2.lz4").unwrap();
        fs::write(&path, lz4_flex::decompress_size_prepended(&golden).unwrap()).unwrap();
        let database = Database::create(&path).unwrap();
        let write = database.begin_write().unwrap();
        let state = ("bincode:cart", &[1][..]);
        write.open_table(WITHOUT_SLOTS).unwrap().insert(("carts", "ada"), state).unwrap();
        write.commit().unwrap();
        drop(database);
        for _ in 0..2 {
            let store = Store::open(&path).unwrap();
            let found = store.tables().local().unwrap().entity("carts", &"ada".into()).unwrap();
            assert_eq!(found, Some(("bincode:cart".to_owned(), vec![1])));
        }
    }
}
