//! The types of the IDs in [collections](super::collections).
//!
//! The first byte of an ID is its type, so a scan of the rows finds the types in use.
//!
//! A host may write rows before its scan has ended. Such a row is no evidence that the store had
//! rows of that type, so its entity gets an [unverified](Revision::is_unverified) revision.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::Arc;

use super::collections::Revision;
use super::layouts::StoredLayout;
use super::{Store, StoreError, WriteOp};
use crate::codec::format::layout_hash;

/// One step of a scan, which visits up to [`MAX_SCANNED`] entities of a kind.
#[derive(Debug, Clone)]
pub(crate) struct IdQuery {
    pub(crate) kind: Arc<str>,
    pub(crate) collection: Arc<str>,
    pub(crate) after: IdCursor,
}

/// The last entity that a scan has visited. The default precedes all entities.
#[derive(Debug, Clone, Default)]
pub(crate) struct IdCursor {
    /// The slot of the key, in a store that sorts entities by slot.
    pub(crate) slot: u64,
    pub(crate) key: String,
}

/// The answer to an [`IdQuery`]. The rows of forgotten entities do not count.
#[derive(Debug, Default)]
pub(crate) struct IdPage {
    /// The first bytes of the lowest and the highest ID of each entity.
    pub(crate) types: BTreeSet<u8>,
    /// Like `types`, without the entities that have an unverified revision.
    pub(crate) established: BTreeSet<u8>,
    /// The position of the next step, or `None` after the last entity.
    pub(crate) next: Option<IdCursor>,
}

/// The record that an entity had rows of a type before it got an unverified revision.
///
/// Each change of a record adds a numbered [layout](super::layouts) that no value refers to, so
/// the record needs no table of its own, and backups and copies keep it.
pub(crate) struct IdRecord(String);

impl IdPage {
    /// Adds an ID of an entity with this revision.
    pub(crate) fn add(&mut self, id: &[u8], revision: Revision) {
        self.types.extend(id.first());
        if !revision.is_unverified() {
            self.established.extend(id.first());
        }
    }
}

impl IdRecord {
    /// The text determines the names of the layouts, so it must be the same in every release.
    pub(crate) fn new(kind: &str, collection: &str, id_type: impl Display) -> Self {
        Self(format!("row IDs {id_type} {kind}/{collection}"))
    }

    /// Returns whether the record is set. May block.
    pub(crate) fn is_set(&self, store: &Store) -> Result<bool, StoreError> {
        Ok(self.changes(store)? % 2 == 1)
    }

    /// Returns the operation that sets or clears the record, if one is needed. May block.
    pub(crate) fn change(&self, store: &Store, to: bool) -> Result<Option<WriteOp>, StoreError> {
        let changes = self.changes(store)?;
        Ok(((changes % 2 == 1) != to).then(|| WriteOp::AddLayout(self.layout(changes))))
    }

    fn changes(&self, store: &Store) -> Result<u64, StoreError> {
        let mut count = 0;
        while store.backend().about(&StoredLayout::name(self.layout(count).hash))?.is_some() {
            count += 1;
        }
        Ok(count)
    }

    fn layout(&self, change: u64) -> StoredLayout {
        let text = format!("{} {change}", self.0);
        StoredLayout { hash: layout_hash(&text), text: text.into() }
    }
}

/// The number of entities that one [`IdQuery`] visits, which takes some milliseconds.
pub(crate) const MAX_SCANNED: usize = 1_000;
