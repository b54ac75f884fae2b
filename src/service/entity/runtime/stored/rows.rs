//! The rows of an entity's stored messages: reading, decoding and ending them.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use sha2::{Digest, Sha256};

use super::dispatcher::Dispatcher;
use crate::diagnostic::Code;
use crate::event::{DeadLetter, OneLine};
use crate::format;
use crate::node::EntityId;
use crate::node::actor::staged::Failure;
use crate::node::peer::reply_to::recorded::Recorder;
use crate::service::entity::error::report;
use crate::service::entity::runtime::dispatch::message::AnyMessage;
use crate::service::entity::runtime::turns::access::Access;
use crate::service::entity::storage::delays::last_error;
use crate::service::entity::storage::lifecycle::Transition;
use crate::service::entity::storage::limit::is_shared_key;
use crate::service::entity::storage::persistence::{PersistError, Writes, token_of};
use crate::service::entity::storage::request::{
    self, GaveUp, OUTCOME, Outcome, Request, RequestResult, Requester, is_request,
    outcome_attributes,
};
use crate::store::pending::{DueRows, PendingChange, PendingRow, RowStatus, SCHEDULE_NAME};
use crate::store::{WriteOp, slot_of};
use crate::time::Recurrence;

/// A row with its parsed schedule.
pub(crate) struct Due {
    pub(crate) row: PendingRow,
    recurrence: Result<Option<Recurrence>, String>,
}

/// The decoded content of a row.
pub(crate) struct Content {
    pub(crate) message: AnyMessage,
    /// Present if the message is a request or the input of a task.
    pub(crate) requester: Option<Requester>,
    /// Present if the message is a continuation.
    pub(crate) outcome: Option<RequestResult>,
}

impl Due {
    pub(crate) fn new(row: PendingRow) -> Self {
        Self { recurrence: row.recurrence.as_deref().map(Recurrence::parse).transpose(), row }
    }

    pub(crate) fn recurrence(&self) -> Option<&Recurrence> {
        self.recurrence.as_ref().ok()?.as_ref()
    }
}

impl Access {
    /// Tells the dispatchers about the rows that a commit has stored.
    pub(crate) fn announce(&self, writes: Writes) {
        let Some(dispatcher) = &self.runtime.dispatcher else { return };
        let mut last_post = None;
        for op in writes.ops() {
            let WriteOp::Pending { kind, key, change } = op else { continue };
            let due = match change {
                PendingChange::Put(row) if request::is_cancellation(&row.format) => {
                    dispatcher.hosts.notify_cancelled(&self.core, kind, key);
                    continue;
                }
                PendingChange::Put(row) => row.status.due,
                PendingChange::Settle { due, status: Some(status), .. } if status.due != *due => {
                    status.due
                }
                _ => continue,
            };
            if *kind == self.entity.kind && *key == self.entity.key {
                dispatcher.hint(slot_of(key), due);
            } else if last_post.replace((kind, key, due)) != Some((kind, key, due)) {
                dispatcher.hosts.notify_owner(&self.core, kind, key, due);
            }
        }
        writes.committed();
    }

    pub(crate) async fn read_due(
        &self,
        dispatcher: &Dispatcher,
        posts_after: u64,
        except: &[u64],
    ) -> Result<DueRows, PersistError> {
        let Some(store) = &self.runtime.store else { return Ok(DueRows::default()) };
        self.runtime.membership.wait_until_confirmed().await;
        let clock = &dispatcher.clock;
        let read = |entity| async move {
            store.due_rows((self.shard, &entity), posts_after, except, clock).await
        };
        self.in_current_epoch(read).await
    }

    /// Returns whether the row is a schedule that no host declares any more.
    fn is_undeclared(&self, dispatcher: &Dispatcher, row: &PendingRow) -> bool {
        let others = || dispatcher.hosts.others(&self.core, &self.entity.kind);
        row.name.as_deref() == Some(SCHEDULE_NAME)
            && !dispatcher.schedules.is_declared(&self.entity.key, &others())
    }

    pub(crate) fn decode_row(&self, Due { row, recurrence }: &Due) -> Result<Content, String> {
        let decode = |_| self.decode_content(row);
        recurrence.as_ref().map_err(String::clone).and_then(decode).inspect_err(|error| {
            self.report_failing("a stored message cannot be decoded, and is retried", row, error);
        })
    }

    fn decode_content(&self, row: &PendingRow) -> Result<Content, String> {
        let decode = |format: &str, bytes: &[u8]| {
            let message = self.runtime.decode(&self.core, format, bytes);
            message.map(|message| Content { message, requester: None, outcome: None })
        };
        if is_request(&row.format) {
            let Request { requester, message, .. } = Request::decode(&row.message)?;
            Ok(Content { requester: Some(requester), ..decode(&message.format, &message.bytes.0)? })
        } else if row.format == OUTCOME {
            let Outcome { then, result } = request::decode(&row.message)?;
            Ok(Content { outcome: Some(result), ..decode(&then.format, &then.bytes.0)? })
        } else {
            decode(&row.format, &row.message)
        }
    }

    /// Returns the recorder for the reply to a request, which `consume` posts as the outcome.
    pub(crate) fn expect_reply(
        &self,
        dispatcher: &Arc<Dispatcher>,
        row: &PendingRow,
        requester: Requester,
        consume: &mut Writes,
    ) -> Arc<Recorder> {
        let recorder = Recorder::new(requester.accepted.clone());
        let attributes = outcome_attributes(self.token(row), row.attributes.trace.clone());
        let dispatcher = Arc::clone(dispatcher);
        let post = move |reply| requester.post(Ok(reply), dispatcher.clock.now(), attributes);
        consume.expect_reply(Arc::clone(&recorder), post);
        recorder
    }

    /// If a transition would park a request, returns the writes that end the request instead.
    pub(crate) fn give_up(
        &self,
        dispatcher: &Arc<Dispatcher>,
        row: &PendingRow,
        transition: &Transition,
    ) -> Option<Writes> {
        let Transition::Exhausted(status) = transition else { return None };
        let requester = Requester::of(&row.format, &row.message)?;
        let error = last_error(status).unwrap_or_default().to_owned();
        let gave_up = GaveUp { attempts: status.attempts, error, is_cancelled: false };
        let attributes = outcome_attributes(self.token(row), row.attributes.trace.clone());
        let mut writes = self.finish_row(dispatcher, row, Transition::Removed);
        writes.push(requester.post(Err(gave_up), dispatcher.clock.now(), attributes));
        let dispatcher = Arc::clone(dispatcher);
        writes
            .after_commit(move || _ = dispatcher.counters.given_up.fetch_add(1, Ordering::Relaxed));
        Some(writes)
    }

    /// Returns whether a row is to be deleted instead of delivered, and reports the reason.
    pub(crate) fn is_unwanted(&self, dispatcher: &Dispatcher, row: &PendingRow) -> bool {
        if self.is_undeclared(dispatcher, row) {
            tracing::info!(entity = ?self.entity, "deleting a schedule that no host declares");
            return true;
        }
        // A store may hold a limited task whose sender was erased like the sender of a request.
        let is_limited = self.runtime.turns.is_task && is_shared_key(&self.entity.key);
        let sender = || Requester::of(&row.format, &row.message);
        is_limited && sender().is_some_and(|sender| sender.is_erased())
    }

    /// Returns whether a row is the outcome of a request that a task on an older node has sent.
    pub(crate) fn is_outcome_for_task(&self, row: &PendingRow) -> bool {
        self.runtime.turns.is_task && row.format == OUTCOME
    }

    pub(crate) fn report_failing(&self, message: &str, row: &PendingRow, error: &str) {
        let key = OneLine(&self.entity.key);
        let detail = format!("message {} of `{key}`: {}", row.id, OneLine(error));
        report(&self.core, &self.entity.kind, Code::EntityMessagesFailing, message, detail);
    }

    pub(crate) fn dead_letter(
        &self,
        row: &PendingRow,
        is_parked: bool,
        failure: &Failure,
    ) -> DeadLetter {
        let mut letter = DeadLetter::new(failure.reason);
        letter.target = Some(self.runtime.path.clone());
        letter.manifest = Some(format::wire_name(&row.format).to_owned());
        let outcome = if is_parked { "was parked" } else { "skipped an occurrence" };
        let key = OneLine(&self.entity.key);
        let error = OneLine(&failure.text);
        letter.detail = Some(format!("stored message {} of `{key}` {outcome}: {error}", row.id));
        letter
    }

    /// Returns the write that stores a transition of a row.
    pub(crate) fn settle_row(&self, row: &PendingRow, transition: Transition) -> Writes {
        let mut writes = Writes::default();
        if let Some(status) = transition.into_change() {
            let change = PendingChange::Settle { id: row.id, due: row.status.due, status };
            let kind = Arc::clone(&self.entity.kind);
            writes.push(WriteOp::Pending { kind, key: Arc::clone(&self.entity.key), change });
        }
        writes
    }

    /// Like [`settle_row`](Self::settle_row), for an outcome, which ends the row's mark.
    pub(crate) fn finish_row(
        &self,
        dispatcher: &Arc<Dispatcher>,
        row: &PendingRow,
        transition: Transition,
    ) -> Writes {
        let mut writes = self.settle_row(row, transition);
        if row.status.takeovers > 0 {
            let (dispatcher, key) = (Arc::clone(dispatcher), Arc::clone(&self.entity.key));
            let finished = row.id;
            writes.after_commit(move || dispatcher.marks.retain(&key, |id| id != finished));
        }
        writes
    }

    /// Returns the idempotency token of a row.
    pub(crate) fn token(&self, row: &PendingRow) -> u128 {
        let EntityId { kind, key, .. } = &self.entity;
        row.attributes.token.unwrap_or_else(|| self.default_token(kind, key, row.id, &row.status))
    }

    /// Returns the token of a row that has none among its attributes. A database can reuse an ID
    /// after a restore or a failover, so the token also depends on the entity and the scheduled
    /// time.
    pub(crate) fn default_token(&self, kind: &str, key: &str, id: u64, status: &RowStatus) -> u128 {
        let store = self.runtime.store.as_ref().map_or(0, |store| store.id());
        let digest = Sha256::new()
            .chain_update(store.to_le_bytes())
            .chain_update(id.to_le_bytes())
            .chain_update(status.scheduled.to_le_bytes())
            .chain_update(kind)
            .chain_update("/")
            .chain_update(key);
        token_of(digest)
    }
}
