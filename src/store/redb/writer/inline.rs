//! The writer of a simulated run, which commits on the caller's thread.
//!
//! A writer thread would finish at an unpredictable point between the tasks of the run.

use std::sync::{Arc, Weak};
use std::time::Instant;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::AbortHandle;
use tokio::time::timeout;

use super::Writer;
use crate::deterministic::run::{self, Participant};
use crate::deterministic::watch;
use crate::store::clock::now;
use crate::store::redb::file::savepoint::Savepoint;
use crate::store::redb::schema::RedbBackend;
use crate::store::{Journals, Outcome, StoreError, Write, WriteError, WriteOp};

/// Applies each write immediately, in a transaction of its own.
pub(in crate::store) struct InlineWriter {
    backend: Arc<RedbBackend>,
    state: Mutex<State>,
    _run: Option<Participant>,
}

struct State {
    writer: Writer,
    /// The task that runs the next retention check, and the time of the check.
    timer: Option<(AbortHandle, Instant)>,
}

impl InlineWriter {
    /// Creates the writer of new tables in memory.
    pub(in crate::store) fn new(journals: Arc<Journals>, commits: watch::Sender<u64>) -> Arc<Self> {
        // Enter the run first, so that the ID of the store is not random.
        let run = run::enter();
        let backend = Arc::new(RedbBackend::in_memory());
        let writer = Writer::new(&backend, journals, commits);
        Arc::new(Self { backend, state: Mutex::new(State { writer, timer: None }), _run: run })
    }

    pub(in crate::store) fn tables(&self) -> &Arc<RedbBackend> {
        &self.backend
    }

    pub(in crate::store) fn write(
        self: &Arc<Self>,
        ops: Vec<WriteOp>,
    ) -> Result<Outcome, WriteError> {
        let (done, mut written) = oneshot::channel();
        self.commit(vec![Write { ops, done: Some(done) }]);
        let unanswered = |_| Err(self.backend.file_error("the write has no outcome").into());
        written.try_recv().unwrap_or_else(unanswered)
    }

    pub(in crate::store) fn revert_to(&self, savepoint: &Savepoint) -> Result<(), StoreError> {
        self.backend.revert_to(savepoint)?;
        self.state.lock().writer.reset_cache();
        Ok(())
    }

    fn commit(self: &Arc<Self>, mut writes: Vec<Write>) {
        let State { writer, timer } = &mut *self.state.lock();
        writer.write_all(&self.backend, &mut writes);
        let deadline = writer.next_deadline();
        if timer.as_ref().is_some_and(|(task, at)| Some(*at) == deadline && !task.is_finished()) {
            return;
        }
        if let Some((task, _)) = timer.take() {
            task.abort();
        }
        if let Some(deadline) = deadline.filter(|_| Handle::try_current().is_ok()) {
            let task = tokio::spawn(check_retention(Arc::downgrade(self), deadline));
            *timer = Some((task.abort_handle(), deadline));
        }
    }
}

async fn check_retention(writer: Weak<InlineWriter>, deadline: Instant) {
    let skips = run::current().map(|run| Arc::clone(&run.skips)).unwrap_or_default();
    while now() < deadline {
        drop(timeout(deadline.saturating_duration_since(now()), skips.notified()).await);
    }
    if let Some(writer) = writer.upgrade() {
        writer.commit(Vec::new());
    }
}
