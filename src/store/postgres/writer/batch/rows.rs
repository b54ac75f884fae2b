//! The part of a batch that changes the rows of collections: `rows_7` in `collections.sql`.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::store::collections::{Revision, RowChange};
use crate::store::postgres::connection::link::Arg;
use crate::store::{EncodedState, slot_of};

#[derive(Default)]
pub(super) struct Rows {
    entities: Vec<Entity>,
    /// The last change of each row, by the entity's index, the collection and the ID.
    changes: BTreeMap<(usize, Arc<str>, Vec<u8>), Option<EncodedState>>,
}

struct Entity {
    write: i32,
    kind: Arc<str>,
    key: Arc<str>,
    base: Revision,
    new: Revision,
}

impl Rows {
    /// Adds a change. Each write concerns one entity, and an entity occurs at most once in a batch.
    pub(super) fn push(&mut self, write: i32, kind: Arc<str>, key: Arc<str>, change: RowChange) {
        match change {
            RowChange::Revise { base, new } => {
                self.entities.push(Entity { write, kind, key, base, new });
            }
            RowChange::Set { collection, id, value } => self.set(write, collection, id, value),
            RowChange::Remove { collection, ids } => {
                for id in ids {
                    self.set(write, Arc::clone(&collection), id, None);
                }
            }
        }
    }

    fn set(&mut self, write: i32, collection: Arc<str>, id: Vec<u8>, value: Option<EncodedState>) {
        if self.entities.last().is_some_and(|entity| entity.write == write) {
            self.changes.insert((self.entities.len() - 1, collection, id), value);
        }
    }

    pub(super) fn into_args(self) -> Vec<Arg> {
        if self.entities.is_empty() {
            return Vec::new();
        }
        let entities = || self.entities.iter();
        let owners = || self.changes.keys().map(|(index, ..)| &self.entities[*index]);
        let values = || self.changes.values().map(Option::as_ref);
        vec![
            Arg::indexes(entities().map(|entity| entity.write).collect()),
            Arg::escaped(entities().map(|entity| Some(&*entity.kind))),
            Arg::maybe_numbers(entities().map(|entity| Some(slot_of(&entity.key).into()))),
            Arg::escaped(entities().map(|entity| Some(&*entity.key))),
            Arg::maybe_numbers(entities().map(|entity| Some(entity.base.into()))),
            Arg::maybe_numbers(entities().map(|entity| Some(entity.new.into()))),
            Arg::indexes(owners().map(|entity| entity.write).collect()),
            Arg::escaped(owners().map(|entity| Some(&*entity.kind))),
            Arg::escaped(owners().map(|entity| Some(&*entity.key))),
            Arg::escaped(self.changes.keys().map(|(_, collection, _)| Some(&**collection))),
            Arg::maybe_messages(self.changes.keys().map(|(.., id)| Some(id))),
            Arg::escaped(values().map(|value| Some(&*value?.0))),
            Arg::maybe_messages(values().map(|value| Some(&value?.1))),
        ]
    }
}
