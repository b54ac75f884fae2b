//! The error of starting a kind, and the reporting of later failures.

use std::fmt::Display;

use crate::diagnostic::{Code, Diagnostic, Subject};
use crate::node::RegisterError;
use crate::node::core::Core;
use crate::path::PathError;

/// The error returned when an entity kind cannot be started on this node. Nothing was started.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EntitiesError {
    /// The kind has already been started on this node.
    #[error("entity kind `{kind}` is already started on this node")]
    Taken {
        /// The name of the kind.
        kind: String,
    },
    /// The name of the kind is not a valid path segment.
    #[error("invalid entity kind name: {0}")]
    Name(#[from] PathError),
    /// The shard count is not a power of two from 16 to 16,384.
    #[error("invalid shard count {shards}; expected a power of two from 16 to 16384")]
    Shards {
        /// The requested shard count.
        shards: u16,
    },
    /// `tasks_of`, `remembered`, `takes_over_after`, `emits` or `schedule` was used without
    /// [`persist_in`](crate::entity::EntitiesBuilder::persist_in). These options require a store.
    #[error(
        "entity kind `{kind}` has no store, which tasks, `remembered`, `takes_over_after`, \
         `emits` and `schedule` require; call `persist_in` as well"
    )]
    #[doc(alias = "NotPersistent")]
    NotKept {
        /// The name of the kind.
        kind: String,
    },
    /// A journal that was passed to `emits` is not in the kind's store.
    #[error("entity kind `{kind}` and its journal `{journal}` must be in the same store")]
    OtherStore {
        /// The name of the kind.
        kind: String,
        /// The name of the journal.
        journal: String,
    },
    /// A schedule that was passed to `schedule` is invalid.
    #[error("invalid schedule for the key `{key}` of entity kind `{kind}`: {reason}")]
    Schedule {
        /// The name of the kind.
        kind: String,
        /// The key of the entity.
        key: String,
        /// What is wrong with the schedule.
        reason: String,
    },
    /// The kind's mailbox could not be registered on this node.
    #[error(transparent)]
    Register(RegisterError),
    /// This node has stopped.
    #[error("this node has stopped")]
    Stopped,
}

debug_in_words!(EntitiesError);

/// Reports a failure of an entity of this kind. The detail distinguishes the occurrences.
pub(crate) fn report(core: &Core, kind: &str, code: Code, message: &str, detail: impl Display) {
    let problem = Diagnostic::new(code, Subject::entities(kind), message);
    core.diagnostics().report(problem.on_node(core.address()).with_detail(detail));
}
