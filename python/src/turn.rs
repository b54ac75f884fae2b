//! The turns of Python entities, and the attempts of Python tasks.
//!
//! The entity service owns the encoded state. For each turn, Python receives the state and the
//! message, and returns the new state with the effects to commit.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use tellwire::bindings::{
    ContextExt, EncodedRows, LeaseGate, LimitSlot, Received, TaskIds, untimed,
};
use tellwire::entity::{GaveUp, StoredMessage};
use tellwire::node::{Context, Delivery, EffectError, Encoded, Envelope};
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

use crate::actor::Sender;
use crate::effect::{Effect, Limit, Message};
use crate::failure::Failure;
use crate::letter::{Letter, WeakLetter};
use crate::port::{Port, Success, run};
use crate::rows::{Declaration, Id, SpanOptions};
use crate::runtime::ProcessLocal;
use crate::trace::{CallerTrace, Headers, headers_of};

/// The handling of one message by an entity. Dropping an unfinished turn rolls it back.
#[pyclass(frozen)]
pub(crate) struct Turn {
    #[pyo3(get)]
    key: String,
    #[pyo3(get)]
    number: u64,
    /// The store's time at the start of the turn, since the Unix epoch.
    #[pyo3(get)]
    now: Duration,
    gate: LeaseGate,
    /// Closed when the entity no longer waits for this turn.
    is_awaited: watch::Receiver<()>,
    /// The wire name and the payload of the state before the turn.
    #[pyo3(get)]
    state: (String, Vec<u8>),
    /// The trace context of the message.
    #[pyo3(get)]
    trace: Option<Headers>,
    /// Dropped when Python begins the turn.
    queued: Option<oneshot::Sender<()>>,
    stored: Option<StoredMessage>,
    outcome: Result<Result<Encoded, GaveUp>, EffectError>,
    open: ProcessLocal<Mutex<Option<OpenTurn>>>,
}

/// What a turn releases at its end, because Python may keep the object.
struct OpenTurn {
    done: oneshot::Sender<Result<Commit, Rollback>>,
    task_ids: TaskIds,
    /// Present if the kind has collections.
    rows: Option<Arc<EncodedRows>>,
    /// Present if the turn is an attempt of a task with a limit.
    slot: Option<SlotUser>,
}

/// Makes an attempt count towards its limit while Python keeps the object; see [`SlotGuard`].
#[pyclass(frozen)]
pub(crate) struct Slot {
    _slot: ProcessLocal<SlotUser>,
}

/// Kept by each part of a handler that is still running.
type SlotUser = watch::Receiver<()>;

/// Keeps an attempt's share of its limit after the turn, until the handler has ended or
/// `stall_timeout` has passed. Python cannot stop a handler, which must not block its key for good.
struct SlotGuard {
    /// `None` only during `drop`.
    slot: Option<LimitSlot>,
    users: watch::Sender<()>,
    stall_timeout: Duration,
}

/// What a handler has done.
struct Commit {
    /// The state, if it has changed.
    state: Option<Encoded>,
    index_values: Vec<Vec<String>>,
    /// `None` after a refusal, which also discards the changes to rows.
    effects: Option<Vec<Effect>>,
    /// The trace that the effects continue.
    trace: Option<Headers>,
}

/// The failure of a handler.
struct Rollback {
    error: String,
    retry: Retry,
}

/// The retry that a failed attempt of a task has chosen.
enum Retry {
    WithBackoff,
    After(Duration),
    /// The handler has not run, because the task lacks this limit of its host.
    Under(Limit),
    Never,
}

/// Ends the message of a turn that the entity service drops, for example at its timeout. Python
/// cannot do that while its threads are blocked.
struct AbandonGuard<'a> {
    mailbox: &'a Sender,
    /// `None` once the handler has ended.
    letter: Option<WeakLetter>,
    awaiting: Option<watch::Sender<()>>,
}

impl Drop for AbandonGuard<'_> {
    fn drop(&mut self) {
        let Some(letter) = &self.letter else { return };
        letter.fail("the turn timed out, or was stopped on its node, before the handler finished");
        self.awaiting = None;
        self.mailbox.discard_abandoned();
    }
}

impl Drop for SlotGuard {
    fn drop(&mut self) {
        if self.users.is_closed() {
            return;
        }
        let Ok(runtime) = Handle::try_current() else { return };
        let slot = self.slot.take();
        let users = self.users.clone();
        let stall_timeout = self.stall_timeout;
        runtime.spawn(async move {
            if timeout(stall_timeout, users.closed()).await.is_err() {
                tracing::warn!(
                    ?stall_timeout,
                    "cancelled task is still running, and no longer counts towards its limit"
                );
            }
            drop(slot);
        });
    }
}

/// Has Python handle a message, and applies the result.
pub(crate) async fn run_turn(
    mailbox: &Sender,
    stall_timeout: Duration,
    state: &mut Encoded,
    message: Received,
    cx: &mut Context,
) -> Result<(), String> {
    let (done, result) = oneshot::channel();
    let (awaiting, is_awaited) = watch::channel(());
    let (queued, begun) = oneshot::channel();
    let rows = cx.rows_encoded().map(Arc::new);
    let task_ids = cx.task_ids();
    let slot_guard = cx.limit_slot().map(|slot| SlotGuard {
        slot: Some(slot),
        users: watch::Sender::new(()),
        stall_timeout,
    });
    let slot = slot_guard.as_ref().map(|guard| guard.users.subscribe());
    let open = OpenTurn { done, task_ids, rows: rows.clone(), slot };
    let turn = Turn {
        key: cx.entity().map(|entity| entity.key.to_string()).unwrap_or_default(),
        number: cx.entity().map_or(0, |entity| entity.number),
        now: cx.now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default(),
        gate: cx.lease_gate(),
        is_awaited,
        state: (state.wire_name.clone(), state.payload.clone()),
        trace: cx.trace_parent().map(headers_of),
        queued: Some(queued),
        stored: cx.stored().cloned(),
        outcome: cx.outcome_encoded(),
        open: ProcessLocal::new(Mutex::new(Some(open))),
    };
    let mut envelope = Envelope::default();
    envelope.sender = cx.sender().cloned().map(Arc::new);
    envelope.reply = cx.take_reply();
    let (letter, weak) = Letter::with_turn(Delivery::new(message, envelope), Box::new(turn));
    let mut guard = AbandonGuard { mailbox, letter: Some(weak), awaiting: Some(awaiting) };
    mailbox.push(letter);
    // A stored message must not use up its attempts while other handlers occupy all threads.
    if cx.stored().is_some() {
        drop(untimed(begun).await);
    }
    let result = result.await;
    guard.letter = None;
    let result = result.map_err(|_| "the handler was interrupted".to_owned())?;
    match result {
        Ok(commit) => commit.apply(state, rows, cx),
        Err(rollback) => Err(rollback.apply(cx).await),
    }
}

impl Commit {
    /// Stages the changes to rows and the effects, and replaces the state if it has changed.
    fn apply(
        self,
        state: &mut Encoded,
        rows: Option<Arc<EncodedRows>>,
        cx: &mut Context,
    ) -> Result<(), String> {
        if let Some(rows) = rows.filter(|_| self.effects.is_some()) {
            rows.stage(cx).map_err(|error| error.to_string())?;
        }
        let mut effects = self.effects.unwrap_or_default().into_iter();
        let staged =
            CallerTrace::new(self.trace).in_scope(|| effects.try_for_each(|it| it.stage(cx)));
        staged.map_err(|error| error.to_string())?;
        if let Some(changed) = self.state {
            *state = changed;
            cx.set_index_values(self.index_values);
        }
        Ok(())
    }
}

impl Rollback {
    /// Requests the chosen retry, and returns the handler's error.
    async fn apply(self, cx: &mut Context) -> String {
        match self.retry {
            Retry::WithBackoff => {}
            Retry::After(delay) => cx.retry_after(delay),
            Retry::Under(limit) => cx.apply_limit(limit.into()).await,
            Retry::Never => cx.give_up(),
        }
        self.error
    }
}

#[pymethods]
impl Turn {
    /// Returns the name, the number of missed occurrences, the attempt and the token of the
    /// stored message that is being handled.
    #[getter]
    fn stored(&self) -> Option<(Option<String>, u64, u32, u128)> {
        let stored = self.stored.as_ref()?;
        Some((
            stored.name.as_deref().map(str::to_owned),
            stored.missed,
            stored.attempt,
            stored.token,
        ))
    }

    /// Returns the time for which the stored message was scheduled, since the Unix epoch.
    #[getter]
    fn scheduled(&self) -> Option<Duration> {
        self.stored.as_ref()?.scheduled.duration_since(SystemTime::UNIX_EPOCH).ok()
    }

    #[getter]
    fn is_continuation(&self) -> bool {
        !matches!(self.outcome, Err(EffectError::NoOutcome))
    }

    /// Returns `True` and the reply, or `False` and the fields of `GaveUp`.
    fn outcome(&self, py: Python<'_>) -> PyResult<(bool, Py<PyAny>)> {
        Ok(match self.outcome.clone().map_err(|error| Failure::new("Error", error))? {
            Ok(reply) => (true, Success::Reply(reply).into_object(py)?),
            Err(end) => (false, (end.attempts, end.error, end.is_cancelled).into_py_any(py)?),
        })
    }

    /// Returns the ID for a task, after `started` tasks of the same kind.
    fn task_id(&self, kind: &str, started: u64, limit: Option<Limit>) -> PyResult<String> {
        let id = self.open.get()?.lock().as_ref().map(|open| match limit {
            Some(limit) => open.task_ids.nth_limited(kind, started, &limit.into()),
            None => open.task_ids.nth(kind, started),
        });
        Ok(id.ok_or_else(|| Failure::new("Error", "the turn has ended"))?.to_string())
    }

    /// Adds or replaces a row, or removes it without a value.
    fn set_row(&self, collection: &str, id: Id, value: Option<Message>) -> PyResult<()> {
        Ok(id.set(&*self.rows()?, collection, value.map(Encoded::from))?)
    }

    fn clear_rows(
        &self,
        py: Python<'_>,
        port: Option<&Port>,
        collection: Declaration,
    ) -> PyResult<Py<PyAny>> {
        run(py, port, collection.clear(self.rows()?))
    }

    fn list_rows(
        &self,
        py: Python<'_>,
        port: Option<&Port>,
        span: SpanOptions,
    ) -> PyResult<Py<PyAny>> {
        run(py, port, span.list(self.rows()?))
    }

    /// Returns whether the entity still waits for the handler.
    #[getter]
    pub(crate) fn is_awaited(&self) -> bool {
        self.is_awaited.has_changed().is_ok()
    }

    #[getter]
    fn has_lease(&self) -> bool {
        self.gate.is_open()
    }

    #[getter]
    fn may_run(&self) -> bool {
        self.has_lease() && self.is_awaited()
    }

    /// Waits until the handler may run, and returns `False` if it never will.
    fn resumed(&self, py: Python<'_>, port: Option<&Port>) -> PyResult<Py<PyAny>> {
        let gate = self.gate.clone();
        let mut is_awaited = self.is_awaited.clone();
        run(py, port, async move {
            Ok(Success::value(tokio::select! { biased;
                _ = is_awaited.changed() => false,
                () = gate.opened() => true,
            }))
        })
    }

    /// Waits until the entity no longer waits for the handler.
    fn abandoned(&self, py: Python<'_>, port: Option<&Port>) -> PyResult<Py<PyAny>> {
        let mut is_awaited = self.is_awaited.clone();
        run(py, port, async move {
            drop(is_awaited.changed().await);
            Ok(Success::Nothing)
        })
    }

    /// Ends the turn successfully.
    fn commit(
        &self,
        state: Option<Message>,
        index_values: Vec<Vec<String>>,
        effects: Option<Vec<Effect>>,
        trace: Option<Headers>,
    ) -> PyResult<()> {
        let state = state.map(Encoded::from);
        self.end(Ok(Commit { state, index_values, effects, trace }))
    }

    /// Returns the attempt's share of its limit, or `None` if the task has no limit.
    fn slot(&self) -> PyResult<Option<Slot>> {
        let slot = self.open.get()?.lock().as_ref().and_then(|open| open.slot.clone());
        Ok(slot.map(|slot| Slot { _slot: ProcessLocal::new(slot) }))
    }

    /// Ends the turn of a task without a limit, which then runs under `limit`.
    fn move_under(&self, limit: Limit) -> PyResult<()> {
        let error = "the task already has a limit".to_owned();
        self.end(Err(Rollback { error, retry: Retry::Under(limit) }))
    }

    /// Rolls the turn back.
    pub(crate) fn fail(&self, error: String) -> PyResult<()> {
        self.end(Err(Rollback { error, retry: Retry::WithBackoff }))
    }

    /// Fails the attempt of a task, which is retried after `delay`, or never without one.
    fn fail_attempt(&self, error: String, delay: Option<Duration>) -> PyResult<()> {
        self.end(Err(Rollback { error, retry: delay.map_or(Retry::Never, Retry::After) }))
    }
}

impl Turn {
    /// Starts the timeout of a stored message.
    pub(crate) fn begin(mut self) -> Self {
        drop(self.queued.take());
        self
    }

    fn rows(&self) -> PyResult<Arc<EncodedRows>> {
        let rows = self.open.get()?.lock().as_ref().and_then(|open| open.rows.clone());
        Ok(rows.ok_or_else(|| Failure::new("Error", "the turn has ended"))?)
    }

    fn end(&self, result: Result<Commit, Rollback>) -> PyResult<()> {
        // The entity may have been interrupted in the meantime, and has then failed its message.
        let open = self.open.get()?.lock().take();
        if let Some(open) = open {
            // Release the slot first, so that an ordinary end leaves nothing to wait for.
            drop(open.slot);
            drop(open.done.send(result));
        }
        Ok(())
    }
}
