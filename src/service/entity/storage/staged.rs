//! The entity service's extension of a handler's [`Context`].
//!
//! The node is a lower layer, and cannot name the types of the entity service. A context therefore
//! has a single untyped slot, and only this module knows what the slot contains.

use std::mem;
use std::sync::Arc;

use super::attempt::Attempt;
use super::collections::RowView;
use super::persistence::Writes;
use super::request::RequestResult;
use crate::node::Context;
use crate::node::actor::staged::FinishedTurn;
use crate::store::WriteOp;

/// What a handler reads from the store and writes to the store, apart from its state.
#[derive(Default)]
pub(crate) struct Extension {
    /// The writes of the current turn.
    pub(crate) writes: Writes,
    /// The view of the entity's rows, if the kind has collections.
    pub(crate) rows: Option<Arc<RowView>>,
    /// The outcome of a request, if the current message is a continuation.
    pub(crate) outcome: Option<RequestResult>,
    /// Present while the handler makes an attempt of a task.
    pub(crate) attempt: Option<Arc<Attempt>>,
}

impl Context {
    /// Returns the extension, or `None` if no turn has needed the extension yet.
    pub(crate) fn extension(&self) -> Option<&Extension> {
        self.staged_ref().extension.as_ref()?.downcast_ref()
    }

    /// Returns the extension, which is allocated at its first use.
    pub(crate) fn extension_mut(&mut self) -> &mut Extension {
        let slot = self.staged().extension.get_or_insert_with(|| Box::new(Extension::default()));
        slot.downcast_mut().expect("only this function fills the slot")
    }

    /// Returns the operations that the current turn has staged.
    pub(crate) fn staged_ops(&self) -> &[WriteOp] {
        self.extension().map_or(&[], |extension| extension.writes.ops())
    }

    /// Returns the outcome of a request, if the current message is a continuation.
    pub(crate) fn staged_outcome(&self) -> Option<&RequestResult> {
        self.extension()?.outcome.as_ref()
    }

    /// Returns the attempt of a task that the handler is making, if any.
    pub(crate) fn attempt(&self) -> Option<&Attempt> {
        self.extension()?.attempt.as_deref()
    }

    /// Takes the effects of the handler that has just ended.
    pub(crate) fn finish_turn(&mut self) -> (FinishedTurn, Writes) {
        let writes = self.used_extension().map(|extension| {
            extension.outcome = None;
            extension.attempt = None;
            mem::take(&mut extension.writes)
        });
        (self.staged().finish(), writes.unwrap_or_default())
    }

    /// Rolls the turn back without failing the turn.
    pub(crate) fn refuse(&mut self) {
        if let Some(extension) = self.used_extension() {
            extension.writes = Writes::default();
        }
        self.staged().refuse();
        if let Some(held_back) = self.staged_outcome().and_then(|_| self.core().log.admit()) {
            let entity = self.entity();
            tracing::warn!(?entity, held_back, "a refused continuation discards its outcome");
        }
    }

    fn used_extension(&mut self) -> Option<&mut Extension> {
        self.staged().extension.as_mut()?.downcast_mut()
    }
}
