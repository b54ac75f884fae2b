//! Delivery of stored messages: an entity reads its due reminders and posts, and handles each in a
//! turn whose commit also consumes the row.
//!
//! A turn that fails is rolled back, and the row is retried with a backoff until it is parked.
//!
//! A handler may also crash its process, which leaves no trace in the row. A row that was already
//! due when its shard opened is therefore marked before its handler runs. A row that is found
//! marked runs alone, so that further crashes are not blamed on other rows, and is parked after
//! [`MAX_TAKEOVERS`].

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use sha2::{Digest, Sha256};
use tokio::sync::OwnedMutexGuard;
use tokio::time::timeout;

use super::access::Access;
use super::activation::ActivationError;
use super::commit::Change;
use super::task::Task;
use super::turn::{Input, TurnEnd};
use crate::backoff::Backoff;
use crate::event::{DeadLetter, OneLine, Reason};
use crate::format;
use crate::node::actor::staged::{Failure, StoredMessage};
use crate::node::clock::now;
use crate::node::{Actor, Context, Envelope};
use crate::service::entity::dispatcher::{Dispatcher, Ticket};
use crate::service::entity::effects::timed;
use crate::service::entity::persistence::{PersistError, Writes};
use crate::service::entity::store_clock::elapsed_ms;
use crate::service::entity::{backlog, hints};
use crate::store::pending::{
    DueRows, IMMEDIATE, PARKED, PendingChange, PendingRow, RowStatus, SCHEDULE_NAME,
};
use crate::store::{WriteOp, slot_of};
use crate::time::{Recurrence, system_time};

/// The end of a delivery because of the store or a handoff. The rows remain, and no attempt is
/// counted.
struct Abandoned;

impl<T: Send + 'static, A: Actor<T>> Task<T, A> {
    /// Handles some of the entity's due messages.
    pub(super) async fn deliver(&mut self, cx: &mut Context, ticket: Ticket) {
        let Some(dispatcher) = self.access.runtime.dispatcher.clone() else { return };
        self.has_failed_commit = false;
        let delivered = self.deliver_due(cx, &dispatcher).await;
        if let (Ok(next_due), Ok(())) = (delivered, self.settle().await) {
            ticket.finish(next_due);
        }
    }

    /// Returns the time at which the entity's next message is due.
    async fn deliver_due(
        &mut self,
        cx: &mut Context,
        dispatcher: &Arc<Dispatcher>,
    ) -> Result<Option<u64>, Abandoned> {
        let began = now();
        let mut isolation = None;
        let mut due = self.read_due(dispatcher).await?;
        for turns in 0.. {
            let Some(mut row) = due.rows.pop() else { break };
            if turns > 0 && (turns == MAX_TURNS || !self.may_deliver_more(began)) {
                return Ok(Some(IMMEDIATE));
            }
            if self.needs_mark(&row, dispatcher) && !self.isolate(&mut row, &mut isolation).await? {
                continue;
            }
            let activated = if self.is_ready() { Ok(()) } else { self.activate(cx).await };
            if self.has_failed_commit {
                return Err(Abandoned);
            } else if activated.is_ok() && row.name.is_some() && self.has_changed_reminders {
                // The row may have been cancelled or replaced since it was read.
                due = self.read_due(dispatcher).await?;
                let index = due.rows.iter().position(|current| current.id == row.id);
                let Some(index) = index else { continue };
                row = due.rows.remove(index);
            }
            self.deliver_row(cx, dispatcher, row, activated).await?;
            if isolation.is_some() {
                self.settle().await?;
            }
        }
        Ok(due.next_due)
    }

    /// Reads the due rows after committing all earlier turns. The last row comes first.
    async fn read_due(&mut self, dispatcher: &Dispatcher) -> Result<DueRows, Abandoned> {
        self.settle().await?;
        self.has_changed_reminders = false;
        let read = self.cancel.run_until_cancelled(self.access.read_due(dispatcher)).await;
        let mut due = read.and_then(Result::ok).ok_or(Abandoned)?;
        if dispatcher.clock.skew().is_some() {
            due.rows.retain(|row| row.status.due == IMMEDIATE);
        }
        // Timed rows come first. Otherwise a stream of posts would delay reminders.
        due.rows.sort_by_key(|row| row.status.due == IMMEDIATE);
        due.rows.reverse();
        for row in &mut due.rows {
            if row.status.takeovers == 0 && self.needs_mark(row, dispatcher) {
                self.mark(row);
            }
        }
        self.settle().await?;
        Ok(due)
    }

    /// Waits for all commits, and fails if any commit of this delivery has failed. Later posts must
    /// not overtake the affected rows.
    async fn settle(&mut self) -> Result<(), Abandoned> {
        self.flush().await;
        if self.has_failed_commit { Err(Abandoned) } else { Ok(()) }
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

    /// Returns whether an earlier owner may have crashed while handling the row, and this owner has
    /// not counted that yet.
    fn needs_mark(&self, row: &PendingRow, dispatcher: &Dispatcher) -> bool {
        let since = due_since(&row.status);
        let needs_mark = self.access.with_shard(|local| {
            since.saturating_add(elapsed_ms(local.opened_at)) < dispatcher.clock.now()
                && !local.marked.contains(&row.id)
        });
        needs_mark == Some(true)
    }

    fn mark(&mut self, row: &mut PendingRow) {
        self.access.with_shard(|local| local.marked.insert(row.id));
        row.status.takeovers += 1;
        let writes = self.access.settle_row(row, Some(row.status.clone()));
        self.stage(None, Change { writes, ..Change::default() });
    }

    /// Prepares a row that an earlier owner has marked. Returns `false` if the row has been parked.
    async fn isolate(
        &mut self,
        row: &mut PendingRow,
        isolation: &mut Option<Option<OwnedMutexGuard<()>>>,
    ) -> Result<bool, Abandoned> {
        self.settle().await?;
        let dispatcher = self.access.runtime.dispatcher.clone().ok_or(Abandoned)?;
        if row.status.takeovers + 1 >= MAX_TAKEOVERS {
            let text = "several hosts in a row stopped without completing it".to_owned();
            let failure = Failure { reason: Reason::ActorStopped, text };
            self.give_up(&dispatcher, row, &failure, None);
            return Ok(false);
        }
        if isolation.is_none() {
            // A stuck handler must not hold back all other suspects.
            let lock = timeout(MAX_ISOLATION_WAIT, Arc::clone(&dispatcher.isolation).lock_owned());
            *isolation = Some(self.cancel.run_until_cancelled(lock).await.ok_or(Abandoned)?.ok());
        }
        self.mark(row);
        self.settle().await?;
        Ok(true)
    }

    async fn deliver_row(
        &mut self,
        cx: &mut Context,
        dispatcher: &Arc<Dispatcher>,
        row: PendingRow,
        activated: Result<(), ActivationError>,
    ) -> Result<(), Abandoned> {
        let Access { runtime, core, entity, .. } = &self.access;
        let is_declared = dispatcher.options.schedules.contains_key(&entity.key);
        if row.name.as_deref() == Some(SCHEDULE_NAME) && !is_declared {
            tracing::info!(?entity, "deleting a schedule that this host does not declare");
            let writes = self.access.finish_row(&row, None);
            self.stage(None, Change { writes, ..Change::default() });
            return Ok(());
        }
        let recurrence = row.recurrence.as_deref().map(Recurrence::parse).transpose();
        let undecodable = |text| Failure { reason: Reason::Undecodable, text };
        let message = match activated {
            Ok(()) => {
                recurrence.clone().and_then(|_| runtime.decode(core, &row.format, &row.message))
            }
            Err(ActivationError::Store(_) | ActivationError::Interrupted) => return Err(Abandoned),
            Err(error) => Err(error.to_string()),
        };
        let recurrence = recurrence.unwrap_or_default();
        let end = match message {
            Ok(message) => {
                self.handle_row(cx, dispatcher, &row, recurrence.as_ref(), message).await
            }
            Err(error) => TurnEnd::Failed(undecodable(error)),
        };
        match end {
            TurnEnd::Succeeded => {}
            TurnEnd::Failed(failure) => self.retry(dispatcher, &row, &failure, recurrence.as_ref()),
            TurnEnd::NotCommitted(_) | TurnEnd::Interrupted => return Err(Abandoned),
        }
        Ok(())
    }

    async fn handle_row(
        &mut self,
        cx: &mut Context,
        dispatcher: &Arc<Dispatcher>,
        row: &PendingRow,
        recurrence: Option<&Recurrence>,
        message: T,
    ) -> TurnEnd {
        let now = dispatcher.clock.now();
        let advance = recurrence.map(|recurrence| recurrence.advance(row.status.scheduled, now));
        cx.staged().stored = Some(Box::new(StoredMessage {
            name: row.name.clone().filter(|name| **name != *SCHEDULE_NAME),
            scheduled: system_time(row.status.scheduled),
            missed: advance.map_or(0, |advance| advance.missed),
            attempt: row.status.attempts.saturating_add(1),
            token: self.access.token(row),
        }));
        let mut consume = self.access.finish_row(row, advance.map(|advance| timed(advance.next)));
        let lateness = now.saturating_sub(due_since(&row.status));
        let dispatcher = Arc::clone(dispatcher);
        consume.after_commit(move || {
            dispatcher.counters.delivered.fetch_add(1, Ordering::Relaxed);
            dispatcher.counters.lateness_ms.fetch_add(lateness, Ordering::Relaxed);
        });
        let input = Input { consume: Some(consume), ..Input::new(message, Envelope::default()) };
        self.turn(cx, input).await
    }

    /// Counts a failed attempt, and schedules the next attempt if there is one.
    fn retry(
        &mut self,
        dispatcher: &Arc<Dispatcher>,
        row: &PendingRow,
        failure: &Failure,
        recurrence: Option<&Recurrence>,
    ) {
        let attempts = row.status.attempts.saturating_add(1);
        if attempts >= dispatcher.options.max_attempts {
            return self.give_up(dispatcher, row, failure, recurrence);
        }
        let delay = BACKOFF.delay_after(row.status.attempts);
        let delay = u64::try_from(delay.as_millis()).unwrap_or(0);
        let jitter = self.access.core.entropy.next_u64() % (delay / 2 + 1);
        let due = dispatcher.clock.now() + delay - jitter;
        let mut writes = self.access.finish_row(row, Some(failed(row, due, failure)));
        let dispatcher = Arc::clone(dispatcher);
        writes
            .after_commit(move || _ = dispatcher.counters.retried.fetch_add(1, Ordering::Relaxed));
        self.stage(None, Change { writes, ..Change::default() });
    }

    /// Parks a row, or moves a recurring reminder to its next occurrence. Both are dead letters.
    fn give_up(
        &mut self,
        dispatcher: &Arc<Dispatcher>,
        row: &PendingRow,
        failure: &Failure,
        recurrence: Option<&Recurrence>,
    ) {
        let now = dispatcher.clock.now();
        let next = recurrence.map(|recurrence| recurrence.advance(row.status.scheduled, now).next);
        let status = next.map_or_else(|| failed(row, PARKED, failure), timed);
        let Access { runtime, core, entity, .. } = &self.access;
        let mut letter = DeadLetter::new(failure.reason);
        letter.target = Some(runtime.path.clone());
        letter.manifest = Some(format::wire_name(&row.format).to_owned());
        let outcome = if next.is_some() { "skipped an occurrence" } else { "was parked" };
        let key = OneLine(&entity.key);
        let error = OneLine(&failure.text);
        letter.detail = Some(format!("stored message {} of `{key}` {outcome}: {error}", row.id));
        let mut writes = self.access.finish_row(row, Some(status));
        let dispatcher = Arc::clone(dispatcher);
        let core = Arc::clone(core);
        writes.after_commit(move || {
            dispatcher.counters.exhausted.fetch_add(1, Ordering::Relaxed);
            if next.is_none() {
                backlog::request_poll(&core);
            }
            core.observers.dead_letter(letter.reason, 1, || letter);
        });
        self.stage(None, Change { writes, ..Change::default() });
    }
}

impl<T: Send + 'static, A: Actor<T>> Access<T, A> {
    /// Tells the dispatchers about the rows that a commit has stored.
    pub(super) fn announce(&self, writes: Writes) {
        let mut last_post = None;
        for op in writes.ops() {
            let WriteOp::Pending { kind, key, change } = op else { continue };
            let due = match change {
                PendingChange::Put(row) => row.status.due,
                PendingChange::Settle { due, status: Some(status), .. } if status.due != *due => {
                    status.due
                }
                _ => continue,
            };
            if *kind == self.entity.kind && *key == self.entity.key {
                self.runtime.dispatcher.iter().for_each(|own| own.hint(slot_of(key), due));
            } else if last_post.replace((kind, key, due)) != Some((kind, key, due)) {
                hints::notify_owner(&self.core, kind, key, due);
            }
        }
        writes.committed();
    }

    async fn read_due(&self, dispatcher: &Dispatcher) -> Result<DueRows, PersistError> {
        let Some(store) = &self.runtime.store else { return Ok(DueRows::default()) };
        self.runtime.membership.wait_until_confirmed().await;
        let mut entity = self.entity.clone();
        loop {
            match store.due_rows(&self.core, (self.shard, &entity), &dispatcher.clock).await {
                Err(PersistError::Fenced(epoch)) => self.advance_epoch(&mut entity, epoch)?,
                read => return read,
            }
        }
    }

    /// Returns the write that updates a row, or deletes it.
    fn settle_row(&self, row: &PendingRow, status: Option<RowStatus>) -> Writes {
        let change = PendingChange::Settle { id: row.id, due: row.status.due, status };
        let mut writes = Writes::default();
        let kind = Arc::clone(&self.entity.kind);
        writes.push(WriteOp::Pending { kind, key: Arc::clone(&self.entity.key), change });
        writes
    }

    /// Like [`settle_row`](Self::settle_row), for the outcome of an attempt.
    fn finish_row(&self, row: &PendingRow, status: Option<RowStatus>) -> Writes {
        let mut writes = self.settle_row(row, status);
        if row.status.takeovers > 0 {
            let access = self.clone();
            let id = row.id;
            writes.after_commit(move || _ = access.with_shard(|local| local.marked.remove(&id)));
        }
        writes
    }

    /// Returns the idempotency token of a row. A database can reuse an ID after a restore or a
    /// failover, so the token also depends on the entity and the scheduled time.
    fn token(&self, row: &PendingRow) -> u128 {
        let store = self.runtime.store.as_ref().map_or(0, |store| store.id());
        let digest = Sha256::new()
            .chain_update(store.to_le_bytes())
            .chain_update(row.id.to_le_bytes())
            .chain_update(row.status.scheduled.to_le_bytes())
            .chain_update(&*self.entity.kind)
            .chain_update("/")
            .chain_update(&*self.entity.key);
        digest.finalize().into_iter().take(16).fold(0, |token, byte| token << 8 | u128::from(byte))
    }
}

/// Returns the time since which a row has been due.
fn due_since(status: &RowStatus) -> u64 {
    if status.due == IMMEDIATE { status.scheduled } else { status.due }
}

/// Returns the status of a row after a failed attempt.
fn failed(row: &PendingRow, due: u64, failure: &Failure) -> RowStatus {
    RowStatus {
        due,
        scheduled: row.status.scheduled,
        attempts: row.status.attempts.saturating_add(1),
        takeovers: 0,
        error: Some(failure.text.chars().take(MAX_ERROR_CHARS).collect()),
    }
}

/// The delays between attempts, before jitter.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));
/// The number of consecutive hosts that may stop during a message before it is parked.
const MAX_TAKEOVERS: u32 = 4;
/// The maximum number of turns before the entity makes way for other entities.
const MAX_TURNS: usize = 64;
/// How long stored messages may delay the entity's mailbox, apart from a single slow turn.
const TIME_SLICE: Duration = Duration::from_millis(50);
/// How long a suspect message waits for the other suspects.
const MAX_ISOLATION_WAIT: Duration = Duration::from_secs(10);
/// The length at which a stored error is cut off.
const MAX_ERROR_CHARS: usize = 1_024;
