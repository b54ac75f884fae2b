//! The commit pipeline of an entity: stores the changes of its turns, and then releases their
//! replies.
//!
//! ```text
//! turn ─▶ open batch ─▶ commit in flight ─▶ replies, timers, hints
//! ```
//!
//! At most one commit is in flight. The turns that end in the meantime form the next batch (group
//! commit). If a commit fails, all later turns fail too, because they have seen its state.
//!
//! Every commit is fenced by the shard's epoch, and is a compare-and-set on the stored state and
//! on the revision of its rows.
//!
//! A turn that changes and stages nothing writes nothing. Its reply or its error still waits for
//! the earlier turns, because it may reveal uncommitted state.

use std::future::{Future, poll_fn};
use std::mem;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::access::Access;
use super::timeout::poll_unconstrained;
use crate::node::Encoded;
use crate::node::actor::staged::HeldTurn;
use crate::node::actor::timers::TimerChange;
use crate::node::clock::now;
use crate::service::entity::storage::collections::RowView;
use crate::service::entity::storage::persistence::{
    Commit, Entries, PersistError, Version, Writes, version_of,
};

/// The result of one turn.
#[derive(Default)]
pub(crate) struct Change {
    pub(crate) held: Option<HeldTurn>,
    /// The new state if it has changed. The inner `None` deletes the state.
    pub(crate) state: Option<Option<Arc<Encoded>>>,
    pub(crate) entries: Option<Entries>,
    pub(crate) writes: Writes,
    pub(crate) timers: Vec<TimerChange>,
}

/// A function that receives the result of a commit.
pub(crate) type Waiter = Box<dyn FnOnce(Result<(), &PersistError>) + Send>;

/// The uncommitted turns of an entity. The pipeline makes progress only while it is polled.
pub(crate) struct Pipeline {
    access: Arc<Access>,
    cancel: CancellationToken,
    /// The version of the stored state after the last commit, if a turn has depended on it.
    version: Option<Version>,
    /// Present if the commits may change rows.
    rows: Option<Arc<RowView>>,
    open: Option<Batch>,
    in_flight: Option<CommitFuture>,
    /// The error of a failed commit.
    error: Option<PersistError>,
}

/// The turns that share a commit.
struct Batch {
    began: Instant,
    turns: usize,
    held: Vec<HeldTurn>,
    waiters: Vec<Waiter>,
    state: Option<Option<Arc<Encoded>>>,
    entries: Option<Entries>,
    writes: Writes,
    timers: Vec<TimerChange>,
}

type CommitFuture = Pin<Box<dyn Future<Output = Result<Option<Version>, PersistError>> + Send>>;

impl Change {
    pub(crate) fn is_read_only(&self) -> bool {
        self.state.is_none() && self.writes.is_empty()
    }
}

/// Awaits a handler. Whenever the handler has to wait, the earlier turns are committed, because
/// the handler may be waiting for one of their replies.
pub(crate) fn drive<F: Future>(
    pipeline: &mut Option<Box<Pipeline>>,
    mut handler: Pin<&mut F>,
) -> impl Future<Output = F::Output> {
    poll_fn(move |cx| {
        let output = handler.as_mut().poll(cx);
        if let Some(pipeline) = pipeline {
            if output.is_pending() || pipeline.is_overdue() {
                _ = poll_unconstrained(cx, |cx| pipeline.poll(cx));
            }
        }
        output
    })
}

impl Pipeline {
    pub(crate) fn new(
        access: Access,
        cancel: CancellationToken,
        rows: Option<Arc<RowView>>,
    ) -> Self {
        let access = Arc::new(access);
        Self { access, cancel, version: None, rows, open: None, in_flight: None, error: None }
    }

    /// Adds a turn. `version` is that of the state which the entity had when it was last idle.
    pub(crate) fn push(&mut self, version: Option<Version>, change: Change) {
        if let Some(error) = &self.error {
            if let Some(held) = change.held {
                held.release(Err(error));
            }
            return;
        }
        self.version = self.version.or(version);
        if let Some(rows) = &self.rows {
            let stores_state = matches!(change.state, Some(Some(_)));
            rows.stage(change.writes.ops(), stores_state, || self.access.core.entropy.next_u64());
        }
        let batch = self.open.get_or_insert_with(Batch::new);
        batch.turns += 1;
        batch.held.extend(change.held);
        if change.state.is_some() {
            let was_unchanged = batch.entries.as_ref().is_none_or(|entries| entries.is_unchanged);
            batch.state = change.state;
            batch.entries = change.entries;
            if let Some(entries) = &mut batch.entries {
                entries.is_unchanged &= was_unchanged;
            }
        }
        batch.writes.append(change.writes);
        batch.timers.extend(change.timers);
    }

    /// Calls `waiter` when all turns so far are committed, or have failed.
    pub(crate) fn push_waiter(&mut self, waiter: Waiter) {
        match &self.error {
            Some(error) => waiter(Err(error)),
            None => self.open.get_or_insert_with(Batch::new).waiters.push(waiter),
        }
    }

    /// Returns whether a turn of the actor has been added.
    pub(crate) fn has_turns(&self) -> bool {
        self.version.is_some()
    }

    /// Returns whether another turn may be added before [`finish`](Self::finish).
    pub(crate) fn has_capacity(&self) -> bool {
        let has_capacity = |batch: &Batch| {
            let counts = [batch.turns, batch.waiters.len(), batch.writes.len(), batch.timers.len()];
            counts.iter().all(|count| *count < MAX_BATCH_ITEMS)
                && batch.writes.bytes() < MAX_BATCH_BYTES
        };
        self.error.is_none() && self.open.as_ref().is_none_or(has_capacity)
    }

    /// Commits all turns. Returns the new version of the stored state, if any turn has used it.
    pub(crate) async fn finish(mut self: Box<Self>) -> Result<Option<Version>, PersistError> {
        poll_fn(|cx| self.poll(cx)).await;
        self.error.map_or(Ok(self.version), Err)
    }

    /// Returns whether the pipeline needs polling, although no handler has had to wait.
    fn is_overdue(&self) -> bool {
        let is_old = |batch: &Batch| batch.began + MAX_BATCH_DELAY <= now();
        self.in_flight.is_some() || self.open.as_ref().is_some_and(is_old)
    }

    /// Drives the commits, and is ready when no turn is left.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            if let Some(in_flight) = &mut self.in_flight {
                let result = ready!(in_flight.as_mut().poll(cx));
                self.in_flight = None;
                match result {
                    Ok(version) => {
                        self.version = version.or(self.version);
                        if let Some(rows) = &self.rows {
                            rows.end_commit();
                        }
                    }
                    Err(error) => self.fail(error),
                }
            }
            let Some(mut batch) = self.open.take() else { return Poll::Ready(()) };
            if let Some(rows) = self.rows.as_ref().filter(|_| self.has_turns()) {
                if batch.state.is_some() || !batch.writes.is_empty() {
                    batch.writes.prepend(rows.begin_commit());
                }
            }
            let commit = batch.commit(Arc::clone(&self.access), self.version, self.cancel.clone());
            self.in_flight = Some(Box::pin(commit));
        }
    }

    fn fail(&mut self, error: PersistError) {
        if let Some(batch) = self.open.take() {
            release(batch.held, batch.waiters, Err(&error));
        }
        self.error = Some(error);
    }
}

impl Batch {
    fn new() -> Self {
        Self {
            began: now(),
            turns: 0,
            held: Vec::new(),
            waiters: Vec::new(),
            state: None,
            entries: None,
            writes: Writes::default(),
            timers: Vec::new(),
        }
    }

    /// Writes the batch and releases its turns. Returns the new version if the state has changed.
    async fn commit(
        mut self,
        access: Arc<Access>,
        base: Option<Version>,
        cancel: CancellationToken,
    ) -> Result<Option<Version>, PersistError> {
        let state = self.state.as_ref().map(Option::as_deref);
        let result = if state.is_none() && self.writes.is_empty() {
            Ok(())
        } else {
            let commit =
                Commit { base, state, entries: self.entries.as_ref(), ops: self.writes.ops() };
            let cancelled = async {
                cancel.cancelled().await;
                sleep(COMMIT_GRACE).await;
            };
            tokio::select! { biased;
                result = access.commit(&commit) => result.map_err(PersistError::of_commit),
                () = cancelled => Err(PersistError::Cancelled),
            }
        };
        match &result {
            Ok(()) => {
                access.change_timers(mem::take(&mut self.timers));
                access.announce(mem::take(&mut self.writes));
            }
            Err(error) => access.log_commit_failure(error),
        }
        release(self.held, self.waiters, result.as_ref().map(drop));
        result.map(|()| state.map(version_of))
    }
}

/// Ends turns with the result of their commit.
fn release(turns: Vec<HeldTurn>, waiters: Vec<Waiter>, result: Result<(), &PersistError>) {
    for held in turns {
        held.release(result);
    }
    for waiter in waiters {
        waiter(result);
    }
}

impl Access {
    pub(crate) fn log_commit_failure(&self, error: &PersistError) {
        let error = error.to_string();
        if let Some(held_back) = self.core.log.admit_once((&self.runtime.kind, &error)) {
            tracing::warn!(entity = ?self.entity, error, held_back, "failed to persist entity state");
        }
    }
}

/// The number of turns, writes or timer changes at which a batch is full.
const MAX_BATCH_ITEMS: usize = 1_024;
/// The size of effects in bytes at which a batch is full.
const MAX_BATCH_BYTES: usize = 1 << 20;
/// The time after which a batch is committed, even if handlers keep running without waiting.
const MAX_BATCH_DELAY: Duration = Duration::from_millis(1);
/// The grace period for a commit whose turn was cancelled.
const COMMIT_GRACE: Duration = Duration::from_millis(100);
