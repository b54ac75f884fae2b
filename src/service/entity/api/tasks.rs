//! Tasks: requests to stateless entities. The key of a task is its token, or the key that the
//! tasks of a limit share.

use std::fmt::Display;
use std::future::{Future, pending};
use std::sync::Arc;
use std::time::Duration;

use super::builder::EntitiesBuilder;
use super::encoded::{ContextExt, EncodedEntity, entities_encoded};
use super::task_id::TaskId;
use super::typed::PersistentEntity;
use crate::codec::RemoteMessage;
use crate::node::{Actor, Context, EffectError, Encoded, EntityId, Node, Received};
use crate::service::entity::storage::attempt::Retry;
use crate::service::entity::storage::limit::Limit;
use crate::service::entity::storage::request::{CANCEL, Cancellation, Request, TASK, traced};
use crate::store::WriteOp;
use crate::store::pending::{Attributes, PendingChange};
use crate::time::unix_ms;

/// A durable step that an entity starts without waiting for it, such as a call to a payment
/// provider.
///
/// Host the tasks with [`Node::tasks_of`], and start one with [`Context::start_task`]. One value
/// runs all tasks of the kind on a node, concurrently.
///
/// A task survives crashes and restarts, and may therefore run more than once. Its entity receives
/// exactly one outcome.
///
/// Tasks without a [limit](Self::limit) are placed by hash, and have no order. To balance by load,
/// let the task ask a group. To record progress in the entity, put the entity's key into the input,
/// and tell the entity.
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

    /// Returns the limit of a task that the entity `sender` starts. By default, only the hosts'
    /// `max_in_flight` limits the tasks.
    ///
    /// The sender calls this function, and stores the limit with the task. A change of the numbers
    /// thus applies to the tasks that start afterwards. The result should depend only on the input
    /// and on the sender's kind and key. If a task is stored without a limit, as by a build that
    /// declares none, the host calls the function too, and moves the task under its own limit, with
    /// one more commit. The task keeps its token and its [`TaskId`]. To find a moved task, a
    /// cancellation searches the kind's limited tasks.
    fn limit(input: &Self::Input, sender: &EntityId) -> Option<Limit> {
        let _ = (input, sender);
        None
    }

    /// Makes one attempt. `token` is the same for all attempts of a task, so pass it to the other
    /// system as an idempotency key.
    ///
    /// The future is dropped at a cancellation, at the `turn_timeout`, or when a shutdown cannot
    /// wait any longer. Before returning an error, an attempt can call [`Context::retry_after`] or
    /// [`Context::give_up`].
    fn run(
        &self,
        input: Self::Input,
        token: u128,
        cx: &mut Context,
    ) -> impl Future<Output = Result<Self::Output, Self::Error>> + Send;
}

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
}

/// Like [`tasks_of`](Node::tasks_of), for inputs that stay encoded, as in
/// [`entities_encoded`].
///
/// Each attempt is a turn without a state. The handler finds its token in [`Context::stored`],
/// and replies with the output.
pub fn tasks_encoded<H: EncodedEntity>(
    node: &Node,
    kind: &str,
    wire_names: Vec<String>,
    handler: H,
) -> EntitiesBuilder<Received, impl Actor<Received> + use<H>> {
    let no_state = Encoded { wire_name: String::new(), payload: Vec::new() };
    let mut builder = entities_encoded(node, kind, no_state, wire_names, Runner(Arc::new(handler)));
    builder.options.turns.is_task = true;
    builder.turn_timeout(DEFAULT_TIMEOUT)
}

impl Context {
    /// Starts a task once this turn is committed. The entity keeps handling other messages.
    ///
    /// When the task ends, this entity receives the continuation `then`, and reads the output with
    /// [`outcome`](Self::outcome). If no node hosts the kind, the task waits in the store.
    ///
    /// The outcome reaches this entity like that of a [request](Self::request).
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`request`](Self::request). Nothing is staged.
    pub fn start_task<T: Task>(
        &mut self,
        input: &T::Input,
        then: &impl RemoteMessage,
    ) -> Result<TaskId, EffectError> {
        crate::format::check_storable::<T::Output>()?;
        let request = self.encode_request(input, then)?;
        let limit = self.entity().and_then(|sender| T::limit(input, sender));
        let (ids, started) = (self.task_ids(), self.started_tasks(T::KIND));
        let task = match &limit {
            Some(limit) => ids.nth_limited(T::KIND, started, limit),
            None => ids.nth(T::KIND, started),
        };
        self.post_task(&task, request, limit.as_ref())?;
        Ok(task)
    }

    /// Cancels a task once this turn is committed: its host drops the running attempt, and starts
    /// no further attempt. Has no effect on a task that has ended.
    ///
    /// The task still has exactly one outcome: its output if it has finished first, and otherwise
    /// [`GaveUp`](crate::entity::GaveUp). No attempt runs after the outcome, so start a
    /// compensation from the continuation.
    ///
    /// A cancellation can end any code that yields to tokio, but not code that blocks its thread.
    /// If no node hosts the kind, the task waits in the store although it is cancelled.
    ///
    /// A task that is waiting for `max_in_flight` does not run, and gets its outcome without
    /// waiting for a free slot. The outcome is delayed until a slot is free only if the host misses
    /// the notice of the cancellation, as in a crash, or if more than 4,096 cancellations are in
    /// progress.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`post`](Self::post). Nothing is staged.
    pub fn cancel_task(&mut self, task: TaskId) -> Result<(), EffectError> {
        let runner = self.resolve_entity(&task.kind, &task.key());
        if task.shared_key.is_none() {
            return self.post_internal(&runner, CANCEL, Vec::new(), traced());
        }
        let cancellation = Cancellation { is_erased: false };
        self.post_row(&runner, cancellation.row(task.token, unix_ms(self.now())))
    }

    /// Sets the delay until the next attempt if this attempt of a task fails, as the HTTP header
    /// `Retry-After` does. The delay replaces the backoff, and lasts from 100 ms to a year.
    ///
    /// The failure does not count towards `max_attempts`, unless the delays that the task has
    /// chosen add up to more than a day. The failure always raises the attempt's number and
    /// [`GaveUp::attempts`](crate::entity::GaveUp::attempts). If the task has a [`Limit`], no task
    /// with the same key starts during the delay. Outside a task, the call has no effect.
    pub fn retry_after(&mut self, delay: Duration) {
        self.set_retry(Retry::After(delay));
    }

    /// Ends the task without a retry if this attempt fails. The outcome is
    /// [`GaveUp`](crate::entity::GaveUp), with the error of the attempt.
    ///
    /// Outside a task, the call has no effect.
    pub fn give_up(&mut self) {
        self.set_retry(Retry::Never);
    }

    /// Chooses the retry, unless the attempt has given up.
    pub(super) fn set_retry(&self, retry: Retry) {
        let Some(attempt) = self.attempt() else { return };
        let mut chosen = attempt.retry.lock();
        if *chosen != Retry::Never {
            *chosen = retry;
        }
    }

    /// If the current task has no limit, has the host drop the handler, and run the task under
    /// `limit` instead.
    pub(super) async fn move_under_limit(&mut self, limit: Limit) {
        let Some(attempt) = self.attempt().filter(|attempt| attempt.slot.is_none()) else { return };
        *attempt.host_limit.lock() = Some(limit);
        attempt.moving.cancel();
        pending().await
    }

    pub(super) fn post_task(
        &mut self,
        task: &TaskId,
        request: Request,
        limit: Option<&Limit>,
    ) -> Result<(), EffectError> {
        let quota = limit.map(|limit| limit.quota);
        let runner = self.resolve_entity(&task.kind, &task.key());
        let attributes = Attributes { token: Some(task.token), ..traced() };
        self.post_internal(&runner, TASK, Request { quota, ..request }.encode(), attributes)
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
        let unlimited = cx.attempt().filter(|attempt| attempt.slot.is_none());
        if let Some(limit) = unlimited.and_then(|attempt| T::limit(&input, &attempt.sender)) {
            cx.move_under_limit(limit).await;
        }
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
    if let Some(on_begin) = cx.attempt().and_then(|attempt| attempt.on_begin.as_ref()) {
        on_begin();
    }
    let request = cx.stored().filter(|_| cx.is_ask());
    Ok(request.ok_or("a task can only be started with `start_task`")?.token)
}

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5 * 60);
