//! The limits on what a turn may add to a state.
//!
//! A stored state can be older than a limit. Such a state keeps working, because an entity whose
//! turns all fail could never be repaired by its own handler.

use super::indexes::Index;
use crate::node::Encoded;
use crate::service::entity::runtime::AnyActor;
use crate::service::entity::runtime::dispatch::task::Task;
use crate::service::entity::storage::persistence::{Entries, PersistError};

impl Task {
    /// Checks the result of a turn against the state before the turn.
    pub(crate) fn check_growth(
        &self,
        actor: &AnyActor,
        state: &Encoded,
        entries: Option<&Entries>,
    ) -> Result<(), PersistError> {
        self.check_size(state.payload.len())?;
        self.access.runtime.check_value_counts(entries, |index| self.was_oversized(index, actor))
    }

    fn check_size(&self, size: usize) -> Result<(), PersistError> {
        let previous = self.snapshot.as_ref().map_or(0, |state| state.payload.len());
        match self.access.runtime.turns.max_state_bytes {
            Some(limit) if size > limit.max(previous) => Err(PersistError::Unencodable(format!(
                "it has grown to {size} bytes, and `max_state_bytes` is {limit}"
            ))),
            _ => Ok(()),
        }
    }

    /// Returns whether the state had too many values in an index before the turn.
    fn was_oversized(&self, index: &Index, actor: &AnyActor) -> bool {
        let Some(codec) = &self.access.runtime.factory.codec else { return false };
        if let Some(previous) = (codec.previous_state)(actor) {
            return index.is_oversized(previous);
        }
        let unpack = |state| (codec.unpack)(&self.access.core, state).ok();
        let previous = self.snapshot.as_deref().and_then(unpack);
        previous.is_some_and(|previous| index.is_oversized((codec.state)(&previous)))
    }
}
