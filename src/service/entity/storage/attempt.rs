//! What the handler of a task and its host tell each other about one attempt.

use std::time::Duration;

use parking_lot::Mutex;

use crate::node::EntityId;

/// One attempt of a task. The host keeps a reference, because a task's context ends with its turn.
pub(crate) struct Attempt {
    /// The entity that has started the task.
    pub(crate) sender: EntityId,
    /// Whether the task was started with a limit.
    pub(crate) is_limited: bool,
    /// Called when the handler begins.
    pub(crate) on_begin: Option<OnBegin>,
    pub(crate) retry: Mutex<Retry>,
}

pub(crate) type OnBegin = Box<dyn Fn() + Send + Sync>;

/// What happens if an attempt fails.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Retry {
    #[default]
    WithBackoff,
    After(Duration),
    Never,
}
