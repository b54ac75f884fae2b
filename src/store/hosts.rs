//! What a store knows about the nodes that host kinds of entities in it.

use super::layouts::StoredLayout;
use super::{Store, StoreError, WriteOp};
use crate::address::Address;
use crate::codec::format::layout_hash;

impl Store {
    /// Returns whether the data outlives this process, but no other process can use it meanwhile.
    pub(crate) fn is_file(&self) -> bool {
        self.backend().is_file()
    }

    /// Records that a node of this process hosts a kind in this store.
    pub(crate) fn add_host(&self, node: &Address) {
        self.backend().identity().add_host(node);
    }

    /// Returns whether another node of this process has hosted a kind in this store, as in a test.
    pub(crate) fn has_other_host(&self, node: &Address) -> bool {
        self.backend().identity().has_other_host(node)
    }

    /// Queues a durable record that the states of a kind are in another store. Returns `false` if
    /// the queue is full.
    pub(crate) fn mark_hosted_elsewhere(&self, kind: &str) -> bool {
        self.try_write(WriteOp::AddLayout(mark(kind)))
    }

    /// Returns whether the store has that record. May block.
    pub(crate) fn is_hosted_elsewhere(&self, kind: &str) -> Result<bool, StoreError> {
        Ok(self.backend().about(&StoredLayout::name(mark(kind).hash))?.is_some())
    }
}

/// Returns the record as a layout that no value uses, which every release keeps and ignores. The
/// text must therefore never change.
fn mark(kind: &str) -> StoredLayout {
    let text = format!("hosted elsewhere {kind}");
    StoredLayout { hash: layout_hash(&text), text: text.into() }
}
