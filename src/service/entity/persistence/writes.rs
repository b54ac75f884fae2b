//! The durable effects of one or more turns, as operations of the store.

use std::sync::Arc;

use crate::node::Entity;
use crate::node::actor::staged::FinishedTurn;
use crate::store::WriteOp;
use crate::store::pending::PendingChange;

/// The writes that are committed together with an entity's state, in order.
#[derive(Default)]
pub(in crate::service::entity) struct Writes {
    ops: Vec<WriteOp>,
    bytes: usize,
    after_commit: Vec<Box<dyn FnOnce() + Send + Sync>>,
}

impl Writes {
    /// Takes the effects that a handler has staged.
    pub(in crate::service::entity) fn take(finished: &mut FinishedTurn) -> Self {
        let writes = finished.writes.take().and_then(|writes| writes.downcast().ok());
        writes.map(|writes| *writes).unwrap_or_default()
    }

    pub(in crate::service::entity) fn push(&mut self, op: WriteOp) {
        self.bytes += op.size();
        self.ops.push(op);
    }

    pub(in crate::service::entity) fn append(&mut self, later: Self) {
        self.bytes += later.bytes;
        self.ops.extend(later.ops);
        self.after_commit.extend(later.after_commit);
    }

    pub(in crate::service::entity) fn cancel_reminders(&mut self, entity: &Entity) {
        let kind = Arc::clone(&entity.kind);
        let key = Arc::clone(&entity.key);
        self.push(WriteOp::Pending { kind, key, change: PendingChange::CancelAll });
    }

    /// Returns whether the writes set or cancel a reminder.
    pub(in crate::service::entity) fn changes_reminders(&self) -> bool {
        self.ops.iter().any(|op| match op {
            WriteOp::Pending { change: PendingChange::Put(row), .. } => row.name.is_some(),
            WriteOp::Pending { change, .. } => !matches!(change, PendingChange::Settle { .. }),
            _ => false,
        })
    }

    /// Runs `action` if and when the writes are known to be committed.
    pub(in crate::service::entity) fn after_commit(
        &mut self,
        action: impl FnOnce() + Send + Sync + 'static,
    ) {
        self.after_commit.push(Box::new(action));
    }

    pub(in crate::service::entity) fn committed(self) {
        self.after_commit.into_iter().for_each(|action| action());
    }

    pub(in crate::service::entity) fn ops(&self) -> &[WriteOp] {
        &self.ops
    }

    pub(in crate::service::entity) fn is_empty(&self) -> bool {
        self.ops.is_empty()
    }

    pub(in crate::service::entity) fn len(&self) -> usize {
        self.ops.len()
    }

    pub(in crate::service::entity) fn bytes(&self) -> usize {
        self.bytes
    }
}
