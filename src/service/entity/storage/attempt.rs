//! What the handler of a task and its host tell each other about one attempt.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::limit::Limit;
use crate::node::EntityId;

/// One attempt of a task. The host keeps a reference, because a task's context ends with its turn.
pub(crate) struct Attempt {
    /// The entity that has started the task.
    pub(crate) sender: EntityId,
    /// Present if the task has a limit.
    pub(crate) slot: Option<LimitSlot>,
    /// Called when the handler begins.
    pub(crate) on_begin: Option<OnBegin>,
    pub(crate) retry: Mutex<Retry>,
    /// The host's own limit, under which a task without a limit has to be moved before it runs.
    pub(crate) host_limit: Mutex<Option<Limit>>,
    /// Drops the handler, once `host_limit` is set.
    pub(crate) moving: CancellationToken,
}

/// An attempt's share of the concurrency of its limit. The share is free when the attempt has ended
/// and all clones are dropped.
#[derive(Debug, Clone)]
pub struct LimitSlot {
    pub(crate) _guard: Arc<dyn Debug + Send + Sync>,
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
