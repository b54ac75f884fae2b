//! What a store knows about the nodes that host kinds of entities in it.

use super::layouts::StoredLayout;
use super::{Store, StoreError, WriteOp};
use crate::address::Address;
use crate::codec::format::layout_hash;

/// Where a kind has been hosted at some time. A record is never removed.
#[derive(Debug, Clone, Copy)]
pub(crate) enum HostRecord {
    Here,
    Elsewhere,
}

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

    /// Queues a durable record about a kind. Returns `false` if the queue is full.
    pub(crate) fn record_hosting(&self, kind: &str, record: HostRecord) -> bool {
        self.try_write(WriteOp::AddLayout(record.layout(kind)))
    }

    /// Returns whether the store has a record about a kind. May block.
    pub(crate) fn has_hosting_record(
        &self,
        kind: &str,
        record: HostRecord,
    ) -> Result<bool, StoreError> {
        Ok(self.backend().about(&StoredLayout::name(record.layout(kind).hash))?.is_some())
    }
}

impl HostRecord {
    /// Returns the record as a layout that no value uses, which every release keeps and ignores.
    /// The text must therefore never change.
    fn layout(self, kind: &str) -> StoredLayout {
        let text = match self {
            Self::Here => format!("hosted here {kind}"),
            Self::Elsewhere => format!("hosted elsewhere {kind}"),
        };
        StoredLayout { hash: layout_hash(&text), text: text.into() }
    }
}
