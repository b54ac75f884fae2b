//! The IDs of tasks, which name the key of a task's row and its token.

use std::fmt::{self, Display};
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sha2::{Digest, Sha256};

use crate::node::Context;
use crate::node::core::Core;
use crate::service::entity::storage::limit::{Limit, is_shared_key};
use crate::service::entity::storage::persistence::token_of;
use crate::service::entity::storage::request::TASK;

/// Identifies a started task. Store the ID in the entity's state to cancel the task later.
///
/// The ID is displayed and serialized as `kind/key`, where the key is the token in hexadecimal. The
/// ID of a task with a [`Limit`] is `kind/limit/key/token`, with the key of the limit.
///
/// The command `tellwire pending KIND KEY` shows the attempts and the last error of a task.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TaskId {
    pub(super) kind: String,
    pub(super) token: u128,
    /// The key of the task's row, if the task has a limit.
    pub(super) shared_key: Option<String>,
}

/// Creates the IDs of tasks, for a handler that needs an ID before it can reach its context. The
/// IDs are valid only in the turn for which this value was created.
pub struct TaskIds {
    core: Arc<Core>,
    /// The token of the stored message that is being handled.
    cause: Option<u128>,
}

debug_by!(TaskIds, |ids| cause: ids.cause);

impl TaskIds {
    pub(super) fn new(cx: &Context) -> Self {
        Self { core: Arc::clone(cx.core()), cause: cx.stored().map(|cause| cause.token) }
    }

    /// Returns the ID of a new task, after the turn has started `started` tasks of the same kind.
    ///
    /// Like that of a post, the token is derived from the token of the stored message that is being
    /// handled, if any, and thus survives a restore.
    #[must_use]
    pub fn nth(&self, kind: &str, started: u64) -> TaskId {
        let mut digest = Sha256::new().chain_update(TASK);
        if let Some(cause) = self.cause {
            digest.update(cause.to_le_bytes());
            digest.update(started.to_le_bytes());
        } else {
            let core = &self.core;
            for number in [core.clock.ms(), core.entropy.next_u64(), core.entropy.next_u64()] {
                digest.update(number.to_le_bytes());
            }
        }
        let token = token_of(digest.chain_update(kind));
        TaskId { kind: kind.to_owned(), token, shared_key: None }
    }

    /// Like [`nth`](Self::nth), for a task with a limit.
    #[must_use]
    pub fn nth_limited(&self, kind: &str, started: u64, limit: &Limit) -> TaskId {
        TaskId { shared_key: Some(limit.shared_key.clone()), ..self.nth(kind, started) }
    }
}

impl TaskId {
    /// Returns the token that [`Task::run`](super::tasks::Task::run) receives. A compensation can
    /// use the token to name a call whose response was lost.
    #[must_use]
    pub fn token(&self) -> u128 {
        self.token
    }

    /// Returns the key of the task's row.
    pub(super) fn key(&self) -> String {
        self.shared_key.clone().unwrap_or_else(|| format!("{:032x}", self.token))
    }

    /// Reads a displayed ID. Returns `None` if the text is not of the form `kind/key`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (rest, token) = text.rsplit_once('/')?;
        let limited = rest.split_once('/').filter(|(_, key)| is_shared_key(key));
        Some(Self {
            kind: limited.map_or(rest, |(kind, _)| kind).to_owned(),
            token: u128::from_str_radix(token, 16).ok()?,
            shared_key: limited.map(|(_, key)| key.to_owned()),
        })
    }
}

impl Display for TaskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kind, token, shared_key } = self;
        match shared_key {
            Some(key) => write!(f, "{kind}/{key}/{token:032x}"),
            None => write!(f, "{kind}/{token:032x}"),
        }
    }
}

// Not every format has 128-bit integers.
impl Serialize for TaskId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.to_string())
    }
}

impl<'de> Deserialize<'de> for TaskId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let invalid = || serde::de::Error::custom("invalid task ID; expected `kind/key`");
        Self::parse(&String::deserialize(deserializer)?).ok_or_else(invalid)
    }
}
