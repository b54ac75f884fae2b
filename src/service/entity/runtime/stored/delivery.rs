//! Delivery of stored messages: an entity reads its due reminders and posts, and handles each in a
//! turn whose commit also consumes the row.
//!
//! The [lifecycle](crate::service::entity::storage::lifecycle) decides what happens to a row. This
//! module carries out those decisions.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tokio_util::sync::CancellationToken;

use super::cancellation::RunningTask;
use super::dispatcher::{Dispatcher, Ticket};
use super::limited::Limited;
use super::rows::{Content, Due};
use crate::event::Reason;
use crate::node::actor::staged::{Failure, StoredMessage};
use crate::node::clock::now;
use crate::node::peer::reply_to::recorded::Recorder;
use crate::node::{Context, EntityId, Envelope};
use crate::service::entity::runtime::actor::BoxFuture;
use crate::service::entity::runtime::dispatch::activation::ActivationError;
use crate::service::entity::runtime::dispatch::task::Task;
use crate::service::entity::runtime::turns::commit::Change;
use crate::service::entity::runtime::turns::turn::{Input, TurnEnd};
use crate::service::entity::storage::agenda::Rest;
use crate::service::entity::storage::attempt::{Attempt, Retry};
use crate::service::entity::storage::lifecycle::{
    Admission, CRASHED, Event, FailureKind, Life, Lineup, Transition, due_since,
};
use crate::service::entity::storage::limit::is_shared_key;
use crate::service::entity::storage::parked;
use crate::service::entity::storage::persistence::{Cancelled, Writes};
use crate::service::entity::storage::request::Requester;
use crate::service::entity::storage::store_clock::elapsed_ms;
use crate::store::pending::{DueRows, IMMEDIATE, PARKED, PendingRow, SCHEDULE_NAME};
use crate::time::{Recurrence, system_time};
use crate::trace::Trace;

/// One pass over the due messages of an entity.
pub(super) struct Delivery<'a> {
    dispatcher: &'a Arc<Dispatcher>,
    key: &'a Arc<str>,
    role: Role<'a>,
    began: Instant,
    /// The time at which the entity's shard has opened, on the clock of the store.
    opened_at: u64,
    /// Whether each message has its own commit, so that a rejected commit can be attributed.
    commits_singly: bool,
    /// The ID of the last post that has had an outcome.
    last_post: u64,
}

/// What the entity of a delivery is.
pub(super) enum Role<'a> {
    Entity,
    Task(Arc<RunningTask>),
    /// One of the concurrent attempts of a shared key.
    Attempt(&'a Limited),
}

/// The end of a delivery because of the store or a handoff. The rows remain, and no attempt is
/// counted.
pub(super) struct Abandoned;

struct FailedAttempt {
    failure: Failure,
    kind: FailureKind,
}

impl FailedAttempt {
    fn before_handler(reason: Reason, text: String) -> Self {
        Self { failure: Failure { reason, text }, kind: FailureKind::BeforeHandler }
    }

    fn of_handler(failure: Failure) -> Self {
        Self { failure, kind: FailureKind::Handler }
    }

    /// Parks the outcome at once. As an input, its continuation would run the task again.
    fn outcome_for_task() -> Self {
        let text = "a task cannot receive an outcome; start the next step from an entity, and \
                    discard this message";
        let failure = Failure { reason: Reason::Undecodable, text: text.to_owned() };
        Self { failure, kind: FailureKind::Permanent }
    }
}

impl<'a> Delivery<'a> {
    /// `opened_at` is the time at which the entity's shard has opened.
    pub(super) fn new(
        dispatcher: &'a Arc<Dispatcher>,
        key: &'a Arc<str>,
        role: Role<'a>,
        opened_at: Instant,
    ) -> Self {
        let opened_at = dispatcher.clock.now().saturating_sub(elapsed_ms(opened_at));
        Self { dispatcher, key, role, began: now(), opened_at, commits_singly: false, last_post: 0 }
    }

    fn life<'r>(&self, row: &'r PendingRow, recurrence: Option<&'r Recurrence>) -> Life<'r> {
        let is_marked_here = self.dispatcher.marks.contains(self.key, row.id, &row.status);
        Life { status: &row.status, recurrence, is_marked_here }
    }

    pub(super) fn admission(&self, row: &PendingRow) -> Admission {
        self.life(row, None).admission(self.opened_at)
    }

    fn is_task_cancelled(&self) -> bool {
        matches!(&self.role, Role::Task(task) if task.is_cancelled())
    }

    /// Returns a future that completes when the task in the row `id` has a cancellation, or has to
    /// be moved under its host's limit.
    fn cancellation(&self, id: u64, attempt: Option<&Attempt>) -> Option<BoxFuture<'static, ()>> {
        match &self.role {
            Role::Entity => None,
            Role::Task(task) => {
                let cancelled = Arc::clone(task).cancelled(id);
                let moving = attempt.map(|attempt| attempt.moving.clone()).unwrap_or_default();
                Some(Box::pin(async move { _ = moving.run_until_cancelled(cancelled).await }))
            }
            Role::Attempt(limited) => Some(Box::pin(limited.cancel.clone().cancelled_owned())),
        }
    }

    /// Returns what a task's handler learns about its attempt, unless the entity is no task.
    fn attempt(&self, requester: &Requester) -> Option<Arc<Attempt>> {
        let limited = match self.role {
            Role::Entity => return None,
            Role::Task(_) => None,
            Role::Attempt(limited) => Some(limited),
        };
        Some(Arc::new(Attempt {
            sender: EntityId::new(requester.kind.as_str().into(), requester.key.as_str().into(), 0),
            slot: limited.map(Limited::slot),
            on_begin: limited.map(Limited::on_begin),
            retry: Retry::default().into(),
            host_limit: None.into(),
            moving: CancellationToken::new(),
        }))
    }

    fn after(&self, due: &Due, event: Event<'_>) -> Transition {
        self.life(&due.row, due.recurrence()).after(event, self.dispatcher.clock.now())
    }
}

impl Task {
    /// Handles some of the entity's due messages.
    pub(crate) async fn deliver(&mut self, cx: &mut Context, ticket: Ticket) {
        let Some(dispatcher) = self.access.runtime.dispatcher.clone() else { return };
        let Some(ticket) = ticket.start().filter(|_| !dispatcher.is_halted()) else { return };
        let Some(opened_at) = self.access.with_shard(|local| local.opened_at) else { return };
        if dispatcher.tasks.is_some() && is_shared_key(ticket.key()) {
            return Box::pin(self.start_attempts(&dispatcher, ticket, opened_at)).await;
        }
        for commits_singly in [false, true] {
            self.failed_commit = None;
            let role =
                RunningTask::register(&self.access, &dispatcher).map_or(Role::Entity, Role::Task);
            let mut delivery = Delivery::new(&dispatcher, ticket.key(), role, opened_at);
            delivery.commits_singly = commits_singly;
            let rest = self.deliver_due(cx, &ticket, &mut delivery).await;
            if let (Ok(rest), Ok(())) = (rest, self.settle().await) {
                let last_post = delivery.last_post;
                return ticket.finish(last_post, rest);
            } else if self.take_rejection().is_none() {
                return;
            }
        }
    }

    /// Gives one row an outcome, and commits the outcome.
    pub(super) async fn deliver_alone(
        &mut self,
        cx: &mut Context,
        delivery: &Delivery<'_>,
        mut row: PendingRow,
    ) -> Result<(), Abandoned> {
        if delivery.admission(&row) == Admission::MarkWithBatch {
            self.mark(delivery, &mut row);
            self.settle().await?;
        }
        let admission = delivery.admission(&row);
        let delivered = self.deliver_row(cx, delivery, Due::new(row), admission, true).await;
        self.settle().await.and(delivered.map(drop))
    }

    async fn deliver_due(
        &mut self,
        cx: &mut Context,
        ticket: &Ticket,
        delivery: &mut Delivery<'_>,
    ) -> Result<Rest, Abandoned> {
        let mut lineup = self.read_due(ticket, delivery).await?;
        let mut turns = 0;
        while let Some(row) = lineup.pop(delivery.dispatcher.clock.now()) {
            if turns > 0 && (turns == MAX_TURNS || !self.may_deliver_more(delivery.began)) {
                return Ok(Rest::Due(Some(IMMEDIATE)));
            }
            let post = (row.status.due == IMMEDIATE).then_some(row.id);
            let admission = delivery.admission(&row);
            if admission == Admission::Isolate && !ticket.isolate() {
                return Ok(Rest::Suspect);
            }
            if self.deliver_row(cx, delivery, Due::new(row), admission, lineup.is_empty()).await? {
                delivery.last_post = post.unwrap_or(delivery.last_post);
                turns += 1;
            } else {
                lineup = self.read_due(ticket, delivery).await?;
            }
        }
        Ok(Rest::Due(lineup.next_due()))
    }

    /// Reads the due rows after committing all earlier turns.
    async fn read_due(
        &mut self,
        ticket: &Ticket,
        delivery: &Delivery<'_>,
    ) -> Result<Lineup, Abandoned> {
        let dispatcher = delivery.dispatcher;
        let mut due = loop {
            self.settle().await?;
            self.cancelled = Cancelled::Nothing;
            let read = self.access.read_due(dispatcher, ticket.posts_after(), &[]);
            let read = self.cancel.run_until_cancelled(read).await;
            let due = read.and_then(Result::ok).ok_or(Abandoned)?;
            let Role::Task(task) = &delivery.role else { break due };
            let ended = self.cancel.run_until_cancelled(task.end_if_cancelled(&due)).await;
            let Some(writes) = ended.and_then(Result::ok).ok_or(Abandoned)? else { break due };
            self.stage(None, Change { writes, ..Change::default() });
        };
        if !DueRows::is_full(&due.rows) {
            dispatcher.marks.retain_rows(ticket.key(), &due.rows);
        }
        if dispatcher.clock.skew().is_some() {
            due.rows.retain(|row| row.status.due == IMMEDIATE);
        }
        for row in &mut due.rows {
            if delivery.admission(row) == Admission::MarkWithBatch {
                self.mark(delivery, row);
            }
        }
        self.settle().await?;
        Ok(Lineup::new(due))
    }

    /// Waits for all commits, and fails if any commit of this delivery has failed. Later posts must
    /// not overtake the affected rows.
    pub(super) async fn settle(&mut self) -> Result<(), Abandoned> {
        self.flush().await;
        if self.failed_commit.is_some() { Err(Abandoned) } else { Ok(()) }
    }

    /// Takes the error of the failed commit, if the store has rejected its content.
    fn take_rejection(&mut self) -> Option<Failure> {
        let error = self.failed_commit.take_if(|error| error.is_rejection());
        error.map(|error| Failure { reason: Reason::ActorStopped, text: error.to_string() })
    }

    /// Returns `false` if a handoff or the mailbox has to come first.
    fn may_deliver_more(&self, began: Instant) -> bool {
        let key = &self.access.entity.key;
        let may_continue = self.access.with_shard(|local| {
            let has_mail = local.queue(key).is_some_and(|(queue, _)| !queue.is_empty());
            local.is_open_in(self.access.entity.number)
                && !(has_mail && began + TIME_SLICE <= now())
        });
        may_continue == Some(true) && !self.access.core.is_finishing()
    }

    fn mark(&mut self, delivery: &Delivery<'_>, row: &mut PendingRow) {
        let Transition::Updated(status) = delivery.life(row, None).after(Event::Mark, 0) else {
            return;
        };
        let (dispatcher, key) = (Arc::clone(delivery.dispatcher), Arc::clone(delivery.key));
        if dispatcher.marks.insert(&key, row.id, &status) {
            let mut writes = self.access.settle_row(row, Transition::Updated(status.clone()));
            let id = row.id;
            row.status = status.clone();
            writes.after_commit(move || dispatcher.marks.confirm(key, id, status));
            self.stage(None, Change { writes, ..Change::default() });
        }
    }

    /// Gives a row an outcome. Returns `false` if the row may have been cancelled since it was
    /// read.
    async fn deliver_row(
        &mut self,
        cx: &mut Context,
        delivery: &Delivery<'_>,
        mut due: Due,
        admission: Admission,
        is_last: bool,
    ) -> Result<bool, Abandoned> {
        if self.cancelled.may_include(&due.row) {
            return Ok(false);
        } else if self.access.is_unwanted(delivery.dispatcher, &due.row) {
            self.conclude_row(delivery, &due, Event::Cancel, None);
            return Ok(true);
        } else if self.access.is_outcome_for_task(&due.row) {
            self.conclude_attempt(delivery, &due, FailedAttempt::outcome_for_task());
            return Ok(true);
        } else if admission == Admission::GiveUp {
            let failure = Failure { reason: Reason::ActorStopped, text: CRASHED.to_owned() };
            self.conclude_row(delivery, &due, Event::TooManyCrashes, Some(&failure));
            return Ok(true);
        }
        let is_suspect = matches!(admission, Admission::MarkAlone | Admission::Isolate);
        if is_suspect {
            self.mark(delivery, &mut due.row);
        }
        let is_single = is_suspect || delivery.commits_singly || due.row.status.attempts > 0;
        if is_single || !self.is_ready() {
            self.settle().await?;
        }
        let is_first = self.pipeline.is_none();
        let activated = if self.is_ready() { Ok(()) } else { self.activate(cx).await };
        let failure = match activated {
            Ok(()) if self.failed_commit.is_some() => None,
            Ok(()) if self.cancelled.may_include(&due.row) => return Ok(false),
            Ok(()) => match self.handle_row(cx, delivery, &due).await {
                Err(Abandoned) if delivery.is_task_cancelled() => return Ok(false),
                handled => handled?,
            },
            Err(ActivationError::Store(error)) if error.is_rejection() => {
                Some(FailedAttempt::before_handler(Reason::ActorStopped, error.to_string()))
            }
            Err(ActivationError::Store(_) | ActivationError::Interrupted) => return Err(Abandoned),
            Err(error) => {
                Some(FailedAttempt::before_handler(Reason::Undecodable, error.to_string()))
            }
        };
        if is_single || is_first && is_last {
            self.flush().await;
        }
        let rejection = if is_first { self.take_rejection() } else { None };
        if self.failed_commit.is_some() {
            return Err(Abandoned);
        } else if let Some(failed) = failure.or(rejection.map(FailedAttempt::of_handler)) {
            self.conclude_attempt(delivery, &due, failed);
        }
        if is_suspect {
            self.settle().await?;
        }
        Ok(true)
    }

    /// Runs the handler. Returns the failure of the attempt, apart from that of its commit.
    async fn handle_row(
        &mut self,
        cx: &mut Context,
        delivery: &Delivery<'_>,
        due: &Due,
    ) -> Result<Option<FailedAttempt>, Abandoned> {
        let row = &due.row;
        let Content { message, requester, outcome } = match self.access.decode_row(due) {
            Ok(content) => content,
            Err(text) => return Ok(Some(FailedAttempt::before_handler(Reason::Undecodable, text))),
        };
        let now = delivery.dispatcher.clock.now();
        let scheduled = row.status.scheduled;
        let token = self.access.token(row);
        cx.staged().stored = Some(Box::new(StoredMessage {
            name: row.name.clone().filter(|name| **name != *SCHEDULE_NAME),
            scheduled: system_time(scheduled),
            missed: due.recurrence().map_or(0, |rule| rule.advance(scheduled, now).missed),
            attempt: row.status.attempts.saturating_add(1),
            token,
        }));
        let attempt = requester.as_ref().and_then(|requester| delivery.attempt(requester));
        cx.extension_mut().outcome = outcome;
        cx.extension_mut().attempt.clone_from(&attempt);
        let mut consume = self.writes_of_success(delivery, due, now);
        consume.set_cause(token);
        let trace = row.attributes.trace.split_first_chunk();
        let trace = trace.map(|(bytes, state)| Trace::read(bytes, state)).unwrap_or_default();
        let recorder = requester.map(|requester| {
            self.access.expect_reply(delivery.dispatcher, row, requester, &mut consume)
        });
        let local = self.access.core.peers.local();
        let reply = recorder.as_ref().map(|recorder| recorder.reply_to(local));
        let input = Input {
            message: Some(message),
            envelope: Envelope { reply, trace, ..Envelope::default() },
            consume: Some(consume),
            cancellation: delivery.cancellation(row.id, attempt.as_deref()),
        };
        match self.turn(cx, input).await {
            TurnEnd::Succeeded | TurnEnd::NotCommitted(_) => Ok(None),
            TurnEnd::Failed(failure) => {
                let retry = attempt.map(|attempt| *attempt.retry.lock());
                if let (Role::Attempt(limited), Some(Retry::After(delay))) = (&delivery.role, retry)
                {
                    limited.pause(token, delay);
                }
                let kind = failure_kind(row, retry, recorder.as_deref());
                Ok(Some(FailedAttempt { failure, kind }))
            }
            TurnEnd::Interrupted => {
                let limit = attempt.and_then(|attempt| attempt.host_limit.lock().take());
                let moved = |limit| self.access.move_under(delivery.dispatcher, row, &limit);
                let writes = limit.and_then(moved).ok_or(Abandoned)?;
                self.stage(None, Change { writes, ..Change::default() });
                Ok(None)
            }
        }
    }

    /// Returns the writes that consume a row, for the commit of a turn that succeeds.
    fn writes_of_success(&self, delivery: &Delivery<'_>, due: &Due, now: u64) -> Writes {
        let success = delivery.life(&due.row, due.recurrence()).after(Event::Success, now);
        let mut writes = self.access.finish_row(delivery.dispatcher, &due.row, success);
        let lateness = now.saturating_sub(due_since(&due.row.status));
        let dispatcher = Arc::clone(delivery.dispatcher);
        writes.after_commit(move || {
            dispatcher.counters.delivered.fetch_add(1, Ordering::Relaxed);
            dispatcher.counters.lateness_ms.fetch_add(lateness, Ordering::Relaxed);
        });
        writes
    }

    fn conclude_attempt(&mut self, delivery: &Delivery<'_>, due: &Due, failed: FailedAttempt) {
        let FailedAttempt { failure, kind } = failed;
        if delivery.life(&due.row, due.recurrence()).waits_after(kind) {
            let message = "a recurring reminder is waiting, because its handler cannot run";
            self.access.report_failing(message, &due.row, &failure.text);
        }
        let Dispatcher { max_attempts, ref backoff, .. } = **delivery.dispatcher;
        let random = self.access.core.entropy.next_u64();
        let event = Event::Failure { error: &failure.text, kind, max_attempts, backoff, random };
        self.conclude_row(delivery, due, event, Some(&failure));
    }

    /// Stages an outcome other than a success, with its counter and its dead letter.
    fn conclude_row(
        &mut self,
        delivery: &Delivery<'_>,
        due: &Due,
        event: Event<'_>,
        failure: Option<&Failure>,
    ) {
        let has_crashed = matches!(event, Event::TooManyCrashes);
        let transition = delivery.after(due, event);
        if let Some(writes) = self.access.give_up(delivery.dispatcher, &due.row, &transition) {
            return self.stage(None, Change { writes, ..Change::default() });
        }
        let letter = match (&transition, failure) {
            (Transition::Exhausted(status), Some(failure)) => {
                let is_parked = status.due == PARKED;
                if has_crashed && !is_parked {
                    let message = "a recurring reminder is paused after crashes";
                    self.access.report_failing(message, &due.row, CRASHED);
                }
                Some(self.access.dead_letter(&due.row, is_parked, failure))
            }
            _ => None,
        };
        let is_retried = failure.is_some() && letter.is_none();
        let mut writes = self.access.finish_row(delivery.dispatcher, &due.row, transition);
        let (dispatcher, core) = (Arc::clone(delivery.dispatcher), Arc::clone(&self.access.core));
        writes.after_commit(move || {
            dispatcher.counters.retried.fetch_add(is_retried.into(), Ordering::Relaxed);
            if let Some(letter) = letter {
                dispatcher.counters.exhausted.fetch_add(1, Ordering::Relaxed);
                parked::request_poll(&core);
                core.observers.dead_letter(letter.reason, 1, || letter);
            }
        });
        self.stage(None, Change { writes, ..Change::default() });
    }
}

/// Decides how a row continues after its handler has failed. Only a task has a `retry`.
fn failure_kind(row: &PendingRow, retry: Option<Retry>, reply: Option<&Recorder>) -> FailureKind {
    match retry {
        // An entity's next reply may differ, and its failed turns have no effect.
        Some(_) if reply.is_some_and(Recorder::is_unstorable) => FailureKind::Permanent,
        Some(Retry::Never) => FailureKind::Permanent,
        // Without its own token, the row would derive another one from its new time.
        Some(Retry::After(delay)) if row.attributes.token.is_some() => FailureKind::Delayed(delay),
        _ => FailureKind::Handler,
    }
}

/// The maximum number of turns before the entity makes way for other entities.
const MAX_TURNS: usize = 64;
/// How long stored messages may delay the entity's mailbox, apart from a single slow turn.
const TIME_SLICE: Duration = Duration::from_millis(50);
