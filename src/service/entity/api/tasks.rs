//! Tasks: requests to stateless entities, each of which has its token as its key.

use std::fmt::{self, Display};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sha2::{Digest, Sha256};

use super::builder::EntitiesBuilder;
use super::encoded::EncodedEntity;
use super::requests::EncodedRequest;
use super::typed::PersistentEntity;
use crate::codec::RemoteMessage;
use crate::node::core::Core;
use crate::node::{Actor, Context, EffectError, Encoded, Node, Received};
use crate::service::entity::storage::persistence::token_of;
use crate::service::entity::storage::request::{CANCEL, TASK};
use crate::store::WriteOp;
use crate::store::pending::PendingChange;

/// A durable step that an entity starts without waiting for it, such as a call to a payment
/// provider.
///
/// Host the tasks with [`Node::tasks_of`], and start one with [`Context::start_task`]. One value
/// runs all tasks of the kind on a node, concurrently.
///
/// A task survives crashes and restarts, and may therefore run more than once. Its entity receives
/// exactly one outcome.
///
/// # Examples
///
/// ```
/// use tellwire::entity::Task;
/// use tellwire::prelude::*;
///
/// struct Charge;
///
/// impl Task for Charge {
///     const KIND: &'static str = "charge";
///     type Input = u64;
///     type Output = bool;
///     type Error = BoxError;
///
///     async fn run(&self, cents: u64, token: u128, _: &mut Context) -> Result<bool, BoxError> {
///         charge_card(cents, &format!("{token:032x}")).await
///     }
/// }
/// # async fn charge_card(_: u64, _: &str) -> Result<bool, BoxError> { Ok(true) }
/// ```
#[doc(alias = "activity")]
pub trait Task: Send + Sync + 'static {
    /// The name of the kind, which no entity kind may share. It is part of the stored data, and
    /// must not change.
    const KIND: &'static str;
    /// The input, which is stored until the task ends.
    type Input: RemoteMessage + Sync;
    /// The result. A permanent failure, such as a declined card, is an output too.
    ///
    /// If an output cannot be encoded or exceeds 1 MiB, the task gives up without a retry.
    type Output: RemoteMessage;
    /// The error of an attempt that is worth retrying.
    type Error: Display;

    /// Makes one attempt. `token` is the same for all attempts of a task, so pass it to the other
    /// system as an idempotency key.
    ///
    /// The future is dropped at a cancellation, at the `turn_timeout`, or when a shutdown cannot
    /// wait any longer.
    fn run(
        &self,
        input: Self::Input,
        token: u128,
        cx: &mut Context,
    ) -> impl Future<Output = Result<Self::Output, Self::Error>> + Send;
}

/// Identifies a started task. Store the ID in the entity's state to cancel the task later.
///
/// The ID is displayed and serialized as `kind/key`, where the key is the token in hexadecimal.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TaskId {
    kind: String,
    token: u128,
}

/// Creates IDs for [`Context::start_task_encoded`], for a handler that needs an ID before it can
/// reach its context. The IDs are valid only in the turn that has called [`Context::task_ids`].
pub struct TaskIds {
    core: Arc<Core>,
    /// The token of the stored message that is being handled.
    cause: Option<u128>,
}

debug_by!(TaskIds, |ids| cause: ids.cause);

/// The entity that runs one task.
struct Runner<T>(Arc<T>);

impl Node {
    /// Returns a builder for hosting a kind of [`Task`].
    ///
    /// The builder needs `persist_in`, with the store of the entities that start the tasks. The
    /// most useful options are `max_in_flight`, `max_attempts`, `retry_delay`, `turn_timeout` and
    /// `role`.
    pub fn tasks_of<T: Task>(
        &self,
        task: T,
    ) -> EntitiesBuilder<T::Input, impl Actor<T::Input> + use<T>> {
        let task = Arc::new(task);
        let mut builder = self.entities_of(move |_| Runner(Arc::clone(&task)));
        builder.options.turns.is_task = true;
        builder.turn_timeout(DEFAULT_TIMEOUT)
    }

    /// Like [`tasks_of`](Self::tasks_of), for inputs that stay encoded, as in
    /// [`entities_encoded`](Self::entities_encoded).
    ///
    /// Each attempt is a turn without a state. The handler finds its token in [`Context::stored`],
    /// and replies with the output.
    pub fn tasks_encoded<H: EncodedEntity>(
        &self,
        kind: &str,
        wire_names: Vec<String>,
        handler: H,
    ) -> EntitiesBuilder<Received, impl Actor<Received> + use<H>> {
        let no_state = Encoded { wire_name: String::new(), payload: Vec::new() };
        let mut builder =
            self.entities_encoded(kind, no_state, wire_names, Runner(Arc::new(handler)));
        builder.options.turns.is_task = true;
        builder.turn_timeout(DEFAULT_TIMEOUT)
    }
}

impl Context {
    /// Starts a task once this turn is committed. The entity keeps handling other messages.
    ///
    /// When the task ends, this entity receives the continuation `then`, and reads the output with
    /// [`outcome`](Self::outcome). If no node hosts the kind, the task waits in the store.
    ///
    /// A task can start a further task, but receives no continuation: the outcome is discarded, and
    /// reported as `entity.outcome_discarded`.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`request`](Self::request). Nothing is staged.
    pub fn start_task<T: Task>(
        &mut self,
        input: &T::Input,
        then: &impl RemoteMessage,
    ) -> Result<TaskId, EffectError> {
        let payload = self.encode_request(input, then)?;
        let task = self.task_ids().nth(T::KIND, self.started_tasks(T::KIND));
        self.post_task(&task, payload)?;
        Ok(task)
    }

    /// Like [`start_task`](Self::start_task), but with already encoded messages, and a new ID from
    /// [`task_ids`](Self::task_ids).
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`request`](Self::request).
    pub fn start_task_encoded(
        &mut self,
        task: &TaskId,
        request: EncodedRequest,
    ) -> Result<(), EffectError> {
        let payload = self.wrap_encoded(request)?;
        self.post_task(task, payload)
    }

    /// Returns the source of IDs for the tasks of this turn.
    #[must_use]
    pub fn task_ids(&self) -> TaskIds {
        TaskIds { core: Arc::clone(self.core()), cause: self.stored().map(|cause| cause.token) }
    }

    /// Cancels a task once this turn is committed: its host drops the running attempt, and starts
    /// no further attempt. Has no effect on a task that has ended.
    ///
    /// The task still has exactly one outcome: its output if it has finished first, and otherwise
    /// [`GaveUp`](crate::entity::GaveUp). No attempt runs after the outcome, so start a
    /// compensation from the continuation.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`post`](Self::post). Nothing is staged.
    pub fn cancel_task(&mut self, task: TaskId) -> Result<(), EffectError> {
        self.post_internal(&self.resolve_entity(&task.kind, &task.key()), CANCEL, Vec::new(), None)
    }

    fn post_task(&mut self, task: &TaskId, payload: Vec<u8>) -> Result<(), EffectError> {
        let runner = self.resolve_entity(&task.kind, &task.key());
        self.post_internal(&runner, TASK, payload, Some(task.token))
    }

    /// Counts the tasks of a kind that this turn has started.
    fn started_tasks(&self, task_kind: &str) -> u64 {
        let is_match = |op: &&WriteOp| {
            let WriteOp::Pending { kind, change: PendingChange::Put(row), .. } = op else {
                return false;
            };
            **kind == *task_kind && row.format == TASK
        };
        self.staged_ops().iter().filter(is_match).count() as u64
    }
}

impl TaskIds {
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
        TaskId { kind: kind.to_owned(), token: token_of(digest.chain_update(kind)) }
    }
}

impl TaskId {
    /// Returns the token that [`Task::run`] receives. A compensation can use the token to name a
    /// call whose response was lost.
    #[must_use]
    pub fn token(&self) -> u128 {
        self.token
    }

    fn key(&self) -> String {
        format!("{:032x}", self.token)
    }

    /// Reads a displayed ID. Returns `None` if the text is not of the form `kind/key`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (kind, key) = text.rsplit_once('/')?;
        Some(Self { kind: kind.to_owned(), token: u128::from_str_radix(key, 16).ok()? })
    }
}

impl Display for TaskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.kind, self.key())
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

impl<T: Task> PersistentEntity for Runner<T> {
    const KIND: &'static str = T::KIND;
    type State = ();
    type Message = T::Input;
    type Reply = T::Output;
    type Error = String;

    async fn handle(
        &mut self,
        _: &mut (),
        input: T::Input,
        cx: &mut Context,
    ) -> Result<T::Output, String> {
        let token = begin_attempt(cx)?;
        self.0.run(input, token, cx).await.map_err(|error| format!("{error:#}"))
    }
}

impl<H: EncodedEntity> EncodedEntity for Runner<H> {
    async fn handle(
        &self,
        state: &mut Encoded,
        input: Received,
        cx: &mut Context,
    ) -> Result<(), String> {
        begin_attempt(cx)?;
        self.0.handle(&mut state.clone(), input, cx).await
    }
}

/// Makes the entity leave memory after the attempt, and returns the token of the task.
fn begin_attempt(cx: &mut Context) -> Result<u128, &'static str> {
    cx.stop();
    let request = cx.stored().filter(|_| cx.is_ask());
    Ok(request.ok_or("a task can only be started with `start_task`")?.token)
}

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5 * 60);
