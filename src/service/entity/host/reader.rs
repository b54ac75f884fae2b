//! Answers the reads of a readable kind from its store, each in a task of its own.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::timeout_at;

use super::inbox::InboxTarget;
use super::states::States;
use crate::event::Reason;
use crate::node::clock::deadline_after;
use crate::node::core::Core;
use crate::node::{Envelope, ReplyTo};
use crate::service::entity::pdu::rows::{ReadRows, RowSelection};
use crate::service::entity::pdu::states::{
    LONG_POLL, Read, ReadAnswer, Refusal, Rows, Subject, Versioned,
};
use crate::service::entity::routing::reference::EntityRef;

/// The reads of one kind on this host.
pub(crate) struct Reader {
    target: InboxTarget,
    /// The byte budgets for unanswered reads and long polls. Observers cannot crowd out reads.
    read_budget: Arc<Semaphore>,
    poll_budget: Arc<Semaphore>,
    /// Limit the queries that compete with the reads of entities, and the memory for their results.
    state_queries: Semaphore,
    page_queries: Semaphore,
    row_queries: Semaphore,
}

struct Call {
    reader: Arc<Reader>,
    core: Arc<Core>,
    key: Arc<str>,
    read: Read,
    is_from_client: bool,
    asker: ReplyTo,
}

impl Reader {
    pub(crate) fn new(target: InboxTarget) -> Arc<Self> {
        Arc::new(Self {
            target,
            read_budget: Arc::new(Semaphore::new(BUDGET_BYTES)),
            poll_budget: Arc::new(Semaphore::new(BUDGET_BYTES)),
            state_queries: Semaphore::new(MAX_STATE_QUERIES),
            page_queries: Semaphore::new(MAX_PAGE_QUERIES),
            row_queries: Semaphore::new(MAX_ROW_QUERIES),
        })
    }

    pub(super) fn accept(self: &Arc<Self>, read: Read, envelope: Envelope) {
        let bytes = envelope.bytes();
        let (Some(core), Some(key), Some(asker)) =
            (self.target.core.upgrade(), envelope.key, envelope.reply)
        else {
            return;
        };
        let (budget, overhead) = match read.subject {
            Subject::State | Subject::Rows(_) => (&self.read_budget, TASK_BYTES),
            Subject::Change { .. } => (&self.poll_budget, TASK_BYTES),
            Subject::Page { .. } => (&self.read_budget, BUDGET_BYTES / MAX_WAITING_PAGES),
        };
        let cost = u32::try_from(bytes + overhead).unwrap_or(u32::MAX);
        let Ok(permit) = Arc::clone(budget).try_acquire_many_owned(cost) else {
            if let Some(held_back) = core.log.admit() {
                let kind = &self.target.kind.name;
                tracing::warn!(%kind, held_back, "refusing a read, because too many are waiting");
            }
            return asker.reply_from_service(&ReadAnswer::Refused(Refusal::TooMany));
        };
        let is_from_client = envelope.source.is_some_and(|source| source.is_from_client());
        let call = Call {
            reader: Arc::clone(self),
            core: Arc::clone(&core),
            key,
            read,
            is_from_client,
            asker,
        };
        core.tasks.spawn(async move {
            call.run().await;
            drop(permit);
        });
    }
}

impl Call {
    async fn run(self) {
        let is_poll = matches!(self.read.subject, Subject::Change { .. });
        let mut is_leaving = self.reader.target.runtime.observers.is_leaving.subscribe();
        let leaving = async { drop(is_leaving.wait_for(|is_leaving| *is_leaving).await) };
        let mut answer = tokio::select! {
            biased;
            () = self.asker.cancelled() => ReadAnswer::Moved,
            () = leaving, if is_poll => ReadAnswer::Moved,
            answer = self.answer() => answer.unwrap_or_else(ReadAnswer::Refused),
        };
        // A failure is not a dead letter at a caller that has stopped waiting.
        if self.asker.is_cancelled() || !is_poll && matches!(answer, ReadAnswer::Moved) {
            self.asker.fail(Reason::MailboxGone);
        } else {
            // A forwarded answer is checked too, because a client may have a lower limit.
            answer.omit_oversized(self.asker.max_service_reply());
            self.asker.reply_from_service(&answer);
        }
    }

    async fn answer(&self) -> Result<ReadAnswer, Refusal> {
        let InboxTarget { kind, runtime, .. } = &self.reader.target;
        // Until the cluster has chosen its store, the local store may be the wrong one.
        let states =
            kind.router.store_in_use().and_then(|_| States::new(&self.core, kind, runtime));
        let Some(states) = states else { return Ok(self.forward().await) };
        match &self.read.subject {
            Subject::State => self.state(&states).await.map(ReadAnswer::State),
            Subject::Change { version } => self.change(&states, *version).await,
            Subject::Page { selection, max_bytes } => {
                let _permit = self.reader.page_queries.acquire().await;
                self.check_backlog()?;
                let max_bytes = self.asker.peer().max_message().min(*max_bytes);
                states
                    .page(selection.clone(), &self.read.accepted, max_bytes)
                    .await
                    .map(ReadAnswer::Page)
            }
            Subject::Rows(selection) => {
                let _permit = self.reader.row_queries.acquire().await;
                self.check_backlog()?;
                let max_bytes = self.asker.peer().max_message().min(selection.max_bytes);
                let bounded = RowSelection { max_bytes, ..selection.clone() };
                let (hides_rows, rows) = tokio::try_join!(
                    states.hides_rows(&self.key, &selection.collection),
                    states.rows(&self.key, bounded, &self.read.accepted),
                )?;
                Ok(ReadAnswer::Page(if hides_rows { Rows::of_another_type() } else { rows }))
            }
        }
    }

    async fn state(&self, states: &States) -> Result<Versioned, Refusal> {
        let _permit = self.reader.state_queries.acquire().await;
        self.check_backlog()?;
        Ok(states.get(&self.key, &self.read.accepted).await?)
    }

    async fn version(&self, states: &States) -> Result<u64, Refusal> {
        let _permit = self.reader.state_queries.acquire().await;
        let kind = Arc::clone(&states.kind.name);
        Ok(states.store.session().version(kind, Arc::clone(&self.key)).await?.0)
    }

    async fn change(&self, states: &States, version: u64) -> Result<ReadAnswer, Refusal> {
        // The subscription precedes the read, so that no commit falls between them.
        let Some(mut watch) = states.runtime.watch_commits(&self.key) else {
            return Ok(self.forward().await);
        };
        let deadline = deadline_after(LONG_POLL);
        // Most polls find the state unchanged, unless a commit has woken them.
        let mut may_have_changed = self.version(states).await? != version;
        loop {
            if may_have_changed {
                let state = self.state(states).await?;
                if state.version != version {
                    return Ok(ReadAnswer::State(state));
                }
            }
            match timeout_at(deadline.into(), watch.commits.changed()).await {
                Ok(Ok(())) => may_have_changed = true,
                Ok(Err(_)) => return Ok(ReadAnswer::Moved),
                Err(_) => return Ok(ReadAnswer::Unchanged),
            }
        }
    }

    /// Passes a client's read on to the owner. A member finds the owner by itself.
    async fn forward(&self) -> ReadAnswer {
        if !self.is_from_client {
            return ReadAnswer::Moved;
        }
        let kind = &self.reader.target.kind;
        let owner =
            EntityRef::new(&self.core, Some(Arc::clone(&kind.router)), &kind.name, &self.key);
        let answer = if let Subject::Rows(selection) = &self.read.subject {
            let read =
                ReadRows { accepted: self.read.accepted.clone(), selection: selection.clone() };
            owner.ask(&read, FORWARD_TIMEOUT).await
        } else {
            owner.ask(&self.read, FORWARD_TIMEOUT).await
        };
        answer.unwrap_or(ReadAnswer::Moved)
    }

    /// Fails if the caller's node has too many unread replies.
    fn check_backlog(&self) -> Result<(), Refusal> {
        if self.asker.is_paused() { Err(Refusal::TooMany) } else { Ok(()) }
    }
}

/// Each of the two budgets, which suffices for about 32,000 calls.
const BUDGET_BYTES: usize = 128 << 20;

/// The approximate memory of a waiting call, in bytes.
const TASK_BYTES: usize = 4_096;

/// The number of waiting pages that use up the budget, which is a few seconds of work.
const MAX_WAITING_PAGES: usize = 1_024;

const MAX_STATE_QUERIES: usize = 256;
const MAX_PAGE_QUERIES: usize = 2;
const MAX_ROW_QUERIES: usize = 32;
const FORWARD_TIMEOUT: Duration = Duration::from_secs(60);
