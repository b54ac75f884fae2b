//! Turns: runs one handler, and commits or rolls back what it has done.
//!
//! A rollback restores the state from its encoding before the turn, which is also needed to detect
//! whether the state has changed. A kind without a store uses a clone instead, if its state
//! implements `Clone`.

use std::future::{Future, pending};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::sync::Arc;

use tokio::task::unconstrained;

use super::access::Access;
use super::commit::{Change, Pipeline, drive};
use super::timeout::{Call, within};
use crate::diagnostic::Code;
use crate::event::{OneLine, Reason};
use crate::node::actor::entity::Handled;
use crate::node::actor::staged::{EntityHost, Failure, FinishedTurn};
use crate::node::{Context, Envelope};
use crate::service::entity::error::report;
use crate::service::entity::runtime::EntityRuntime;
use crate::service::entity::runtime::actor::BoxFuture;
use crate::service::entity::runtime::dispatch::message::AnyMessage;
use crate::service::entity::runtime::dispatch::shard::Cached;
use crate::service::entity::runtime::dispatch::task::{Absence, Task};
use crate::service::entity::runtime::factory::Cloner;
use crate::service::entity::storage::collections::RowView;
use crate::service::entity::storage::persistence::{IndexValues, PersistError, Writes};

/// What a turn handles, if that is not a queued message.
pub(crate) struct Input {
    /// `None` for the start hook.
    pub(crate) message: Option<AnyMessage>,
    pub(crate) envelope: Envelope,
    /// The writes that consume a stored message or store a reply. They precede the handler's own
    /// effects.
    pub(crate) consume: Option<Writes>,
    /// Completes if the handler must be dropped, because its task has been cancelled.
    pub(crate) cancellation: Option<BoxFuture<'static, ()>>,
}

/// A turn whose handler is about to run, or is running.
pub(crate) struct OpenTurn {
    pub(crate) cached: Cached,
    consume: Option<Writes>,
    /// Whether an error from the handler discards the turn.
    must_succeed: bool,
    call: Call,
}

/// The reason why a handler was dropped.
pub(crate) enum Interruption {
    /// A handoff, a shutdown, or the cancellation of a task.
    Cancelled {
        has_begun: bool,
    },
    TimedOut,
}

/// The outcome of a turn. Its commit may still be in flight.
pub(crate) enum TurnEnd {
    Succeeded,
    /// The handler failed, and its effects were discarded.
    Failed(Failure),
    /// The commit has failed, with this error.
    NotCommitted(PersistError),
    /// The handler was cancelled by a handoff or a shutdown, or together with its task.
    Interrupted,
}

/// The end of a turn. Only the cases that are rare or wait for the store need a future.
#[must_use]
pub(crate) enum Ending<'a> {
    Done(TurnEnd),
    Waiting(BoxFuture<'a, TurnEnd>),
}

impl Input {
    pub(crate) fn start() -> Self {
        Self { message: None, envelope: Envelope::default(), consume: None, cancellation: None }
    }

    pub(crate) fn new(message: AnyMessage, envelope: Envelope) -> Self {
        Self { message: Some(message), envelope, consume: None, cancellation: None }
    }
}

impl EntityRuntime {
    /// Returns the cloner if turns roll back to a clone of the state.
    fn cloner(&self) -> Option<&dyn Cloner> {
        self.factory.codec.as_ref().filter(|_| self.store.is_none())?.cloner.as_deref()
    }
}

impl Task {
    /// Runs a turn of an entity that has been activated.
    pub(crate) async fn turn(&mut self, cx: &mut Context, input: Input) -> TurnEnd {
        let Input { message, envelope, consume, cancellation } = input;
        let Some(mut turn) = self.begin_turn(consume) else { return TurnEnd::Interrupted };
        if message.is_none() {
            turn.must_succeed = true;
            turn.call = Call::StartHook;
        }
        let handled = {
            let handle = self.access.runtime.factory.vtable.handle;
            let mut handling = handle(&mut turn.cached.actor, cx, message, envelope);
            let cancellation = cancellation.unwrap_or_else(|| Box::pin(pending()));
            tokio::select! { biased;
                handled = self.run_handler(handling.as_mut()) => handled,
                () = unconstrained(cancellation) => Err(Interruption::Cancelled { has_begun: true }),
            }
        };
        match self.end_turn(cx, turn, handled) {
            Ending::Done(end) => end,
            Ending::Waiting(end) => end.await,
        }
    }

    /// Takes the actor for a turn, and records the state to which a rollback returns.
    pub(crate) fn begin_turn(&mut self, consume: Option<Writes>) -> Option<OpenTurn> {
        let cached = self.cached.take()?;
        let runtime = &self.access.runtime;
        if let Some(cloner) = runtime.cloner() {
            self.clone = catch_unwind(AssertUnwindSafe(|| cloner.save(&cached.actor))).ok();
        } else if self.snapshot.is_none() {
            let state = runtime.encode_state(&self.access.core, &cached.actor);
            self.snapshot = state.unwrap_or_default();
            self.indexed = self.stored_index_values(&cached);
        }
        if let Some(rows) = &self.rows {
            self.align_rows(rows, &cached);
        }
        let must_succeed = runtime.commits().is_some();
        Some(OpenTurn { cached, consume, must_succeed, call: Call::Handler })
    }

    /// Returns the index values of the cached state, if the stored entries are known to match them.
    fn stored_index_values(&self, cached: &Cached) -> Option<Arc<IndexValues>> {
        if !cached.has_current_entries {
            return None;
        }
        let entries = self.access.runtime.entries_of(&cached.actor, None).ok().flatten()?;
        Some(entries.values)
    }

    /// Polls a handler while the node has a lease, until the handler ends or is cancelled.
    pub(crate) async fn run_handler(
        &mut self,
        handling: Pin<&mut (dyn Future<Output = Handled> + Send + '_)>,
    ) -> Result<Handled, Interruption> {
        let timeout = &self.access.runtime.turns.timeout;
        let mut has_begun = false;
        let handled = {
            let handling = pin!(async {
                has_begun = true;
                within(timeout, handling).await.ok_or(Interruption::TimedOut)
            });
            let pass = self.pass;
            let gated = self.access.core.gate.guard(move || Some(pass), handling);
            drive(&mut self.pipeline, pin!(self.cancel.run_until_cancelled(gated))).await
        };
        handled.unwrap_or(Err(Interruption::Cancelled { has_begun }))
    }

    /// Commits or rolls back what a handler has done.
    pub(crate) fn end_turn<'a>(
        &'a mut self,
        cx: &'a mut Context,
        turn: OpenTurn,
        handled: Result<Handled, Interruption>,
    ) -> Ending<'a> {
        let OpenTurn { mut cached, mut consume, must_succeed, call } = turn;
        if let Some(error) = self.rows.as_deref().and_then(RowView::end_turn) {
            if !matches!(handled, Err(Interruption::Cancelled { .. })) {
                return Ending::Waiting(self.end_after_failed_read(cx, cached, &handled, error));
            }
        }
        let handled = match handled {
            Ok(Handled::Stops { deletes_state: true }) => self.check_forget(cx, &cached.actor),
            Ok(handled) => handled,
            Err(Interruption::TimedOut) => {
                let text = self.access.report_timeout(call);
                let failure = Failure { reason: Reason::Panicked, text };
                cx.fail_aborted(&failure.text);
                drop(cx.finish_turn());
                self.cached = Some(cached);
                return Ending::Waiting(Box::pin(self.recover(failure)));
            }
            Err(Interruption::Cancelled { has_begun }) => {
                cx.fail_unfinished(has_begun);
                drop((cx.finish_turn(), cached));
                return Ending::Waiting(Box::pin(self.abandon()));
            }
        };
        let (mut finished, effects) = cx.finish_turn();
        let failure =
            finished.failure.take().filter(|_| must_succeed || handled == Handled::Failed);
        let failure = failure.or_else(|| self.prepare_commit(&mut cached, &finished, &mut consume));
        let recorded = match failure {
            Some(failure) if handled == Handled::Failed => Err(self.report_panic(failure)),
            Some(failure) => self.roll_back(&mut cached, finished, failure),
            None => self.record(&cached, finished, effects, consume, handled),
        };
        cached.has_current_entries |= self.indexed.is_some();
        self.cached = Some(cached);
        match recorded {
            Ok(end) if handled == Handled::Continues && self.may_defer_commit() => {
                Ending::Done(end)
            }
            Ok(end) => Ending::Waiting(Box::pin(self.conclude(cx, end, handled))),
            Err(failure) => Ending::Waiting(Box::pin(self.recover(failure))),
        }
    }

    /// Ends a turn whose handler was cancelled, and may have left the state half changed.
    async fn abandon(&mut self) -> TurnEnd {
        self.flush().await;
        self.mark_stopped(Absence::Stopped);
        TurnEnd::Interrupted
    }

    /// Restores the state after a refusal, and adds a reply that has to be stored. Returns the
    /// failure of either step.
    fn prepare_commit(
        &mut self,
        cached: &mut Cached,
        finished: &FinishedTurn,
        consume: &mut Option<Writes>,
    ) -> Option<Failure> {
        let text = if finished.is_refused && !self.restore(cached) {
            "failed to restore the state after a refusal".to_owned()
        } else {
            consume.as_mut()?.add_reply().err()?
        };
        Some(Failure { reason: Reason::NoReply, text })
    }

    /// Adds a successful turn to the next commit. Fails if the state cannot be stored.
    fn record(
        &mut self,
        cached: &Cached,
        mut finished: FinishedTurn,
        effects: Writes,
        consume: Option<Writes>,
        handled: Handled,
    ) -> Result<TurnEnd, Failure> {
        let forgets = handled == Handled::Stops { deletes_state: true };
        let mut change = Change::default();
        if forgets {
            self.snapshot = None;
            change.state = Some(None);
        } else if self.access.runtime.cloner().is_some() {
            self.clone = None;
        } else if !finished.is_refused {
            let is_required =
                self.rows.as_ref().is_some_and(|rows| rows.needs_state(effects.ops()));
            self.add_state(cached, &mut change, is_required)
                .map_err(|error| self.report_unstorable(&mut finished, &error))?;
        }
        change.writes = if consume.is_some() || forgets {
            let mut writes = consume.unwrap_or_default();
            writes.append_effects(effects, forgets.then_some(&self.access.entity));
            writes
        } else {
            effects
        };
        self.cancelled = self.cancelled.max(change.writes.cancelled());
        change.held = finished.held;
        change.timers = finished.timers;
        self.stage(Some(cached), change);
        Ok(TurnEnd::Succeeded)
    }

    /// Adds the state and its index entries to a change, if the state is required or differs from
    /// the snapshot.
    fn add_state(
        &mut self,
        cached: &Cached,
        change: &mut Change,
        is_required: bool,
    ) -> Result<(), PersistError> {
        let Access { runtime, core, entity, .. } = &self.access;
        let state = runtime.encode_state(core, &cached.actor)?;
        let Some(state) =
            state.filter(|state| is_required || Some(&**state) != self.snapshot.as_deref())
        else {
            return Ok(());
        };
        self.access.check_decodes(&state, &cached.actor)?;
        if state.payload.len() > LARGE_STATE_BYTES && runtime.store.is_some() {
            let message = "a state exceeds 256 KiB, and each change writes all of it";
            let detail = format!("`{}` has {} bytes", OneLine(&entity.key), state.payload.len());
            report(core, &runtime.kind, Code::EntityStateLarge, message, detail);
        }
        change.entries = runtime.entries_of(&cached.actor, self.indexed.as_deref())?;
        self.check_growth(&cached.actor, &state, change.entries.as_ref())?;
        self.indexed = change.entries.as_ref().map(|entries| Arc::clone(&entries.values));
        change.state = Some(Some(state.share()));
        self.snapshot = Some(state);
        Ok(())
    }

    fn report_unstorable(&self, finished: &mut FinishedTurn, error: &PersistError) -> Failure {
        self.access.report_unstorable(error);
        if let Some(held) = finished.held.take() {
            held.release(Err(error));
        }
        Failure { reason: Reason::NoReply, text: error.to_string() }
    }

    /// Discards the effects of a handler that has returned an error. Fails if the state cannot be
    /// restored.
    fn roll_back(
        &mut self,
        cached: &mut Cached,
        finished: FinishedTurn,
        failure: Failure,
    ) -> Result<TurnEnd, Failure> {
        let mut held = finished.held;
        if let Some(held) = &mut held {
            held.roll_back(&failure.text);
        }
        // The error may depend on earlier turns, so it waits for their commit like a reply.
        self.stage(Some(cached), Change { held, ..Change::default() });
        if self.restore(cached) { Ok(TurnEnd::Failed(failure)) } else { Err(failure) }
    }

    /// Resets the state to the clone or the snapshot, and returns whether that has succeeded.
    fn restore(&mut self, cached: &mut Cached) -> bool {
        if let Some((cloner, clone)) = self.access.runtime.cloner().zip(self.clone.take()) {
            cloner.restore(&mut cached.actor, clone);
            return true;
        }
        let Some(codec) = &self.access.runtime.factory.codec else { return true };
        let restore = |state| (codec.restore)(&mut cached.actor, &self.access.core, state);
        self.snapshot.as_deref().map(restore).is_some_and(|restored| restored.is_ok())
    }

    /// Passes a change to the pipeline, or applies it immediately if it has nothing to wait for.
    pub(crate) fn stage(&mut self, cached: Option<&Cached>, change: Change) {
        let access = &self.access;
        if self.pipeline.is_none() && (access.runtime.store.is_none() || change.is_read_only()) {
            access.change_timers(change.timers);
            if let Some(held) = change.held {
                held.release(Ok::<_, PersistError>(()));
            }
            return;
        }
        let new =
            || Box::new(Pipeline::new(access.clone(), self.cancel.clone(), self.rows.clone()));
        self.pipeline.get_or_insert_with(new).push(cached.map(|cached| cached.version), change);
    }

    /// Returns whether the next message may be handled before the earlier turns are committed.
    fn may_defer_commit(&self) -> bool {
        let is_enabled = self.access.runtime.turns.groups_commits;
        self.pipeline.as_ref().is_none_or(|pipeline| is_enabled && pipeline.has_capacity())
    }

    /// Waits for the commit of a turn, and then stops the actor if the handler has asked for it.
    async fn conclude(&mut self, cx: &mut Context, end: TurnEnd, handled: Handled) -> TurnEnd {
        if let Err(error) = self.try_flush().await {
            return TurnEnd::NotCommitted(error);
        }
        if let Handled::Stops { deletes_state } = handled {
            self.run_stop_hook(cx).await;
            let is_forgotten = deletes_state && matches!(end, TurnEnd::Succeeded);
            if is_forgotten {
                self.end_subscriptions();
            }
            self.stop_actor(if is_forgotten { Absence::Retired } else { Absence::Stopped }).await;
        }
        end
    }

    /// Gets rid of a state that is half changed or cannot be encoded.
    async fn recover(&mut self, failure: Failure) -> TurnEnd {
        self.flush().await;
        let runtime = &self.access.runtime;
        // Without a store, the snapshot is the only good copy of the state.
        let is_kept = runtime.store.is_none() && runtime.factory.codec.is_some();
        if let Some(mut cached) = self.cached.take() {
            let is_restored = is_kept && self.restore(&mut cached);
            self.cached = Some(cached);
            if !is_restored {
                self.stop_actor(Absence::Stopped).await;
            }
        }
        TurnEnd::Failed(failure)
    }

    fn report_panic(&self, failure: Failure) -> Failure {
        let detail = format!("most recently `{}`", self.access.entity.key);
        let kind = &self.access.runtime.kind;
        report(&self.access.core, kind, Code::EntityPanicked, "a handler has panicked", detail);
        failure
    }

    /// Waits until all turns are committed. After a failed commit, the actor is dropped.
    pub(crate) async fn flush(&mut self) {
        // The senders of the affected messages have been notified.
        drop(self.try_flush().await);
    }

    pub(crate) async fn try_flush(&mut self) -> Result<(), PersistError> {
        let Some(pipeline) = self.pipeline.take() else { return Ok(()) };
        match pipeline.finish().await {
            Ok(version) => {
                if let (Some(cached), Some(version)) = (&mut self.cached, version) {
                    cached.version = version;
                    if let Some(rows) = &self.rows {
                        cached.actor.set_revision(rows.committed());
                    }
                }
                Ok(())
            }
            Err(error) => {
                self.failed_commit = Some(Box::new(error.clone()));
                self.stop_actor(Absence::Stopped).await;
                Err(error)
            }
        }
    }
}

/// The size in bytes above which a stored state is reported.
const LARGE_STATE_BYTES: usize = 256 << 10;
