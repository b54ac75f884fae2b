//! The writer of a simulated run, which commits on the caller's thread.
//!
//! A writer thread would finish at an unpredictable point between the tasks of the run.

use std::sync::{Arc, Weak};
use std::time::Instant;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::AbortHandle;

use super::schema::RedbBackend;
use super::writer::Writer;
use crate::deterministic::run::Participant;
use crate::deterministic::watch;
use crate::store::{Journals, Write};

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
    pub(in crate::store) fn new(
        backend: Arc<RedbBackend>,
        journals: Arc<Journals>,
        commits: watch::Sender<u64>,
        run: Option<Participant>,
    ) -> Self {
        let writer = Writer::new(&backend, journals, commits);
        Self { backend, state: Mutex::new(State { writer, timer: None }), _run: run }
    }

    pub(in crate::store) fn write(self: &Arc<Self>, write: Write) {
        self.commit(vec![write]);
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
    tokio::time::sleep_until(deadline.into()).await;
    if let Some(writer) = writer.upgrade() {
        writer.commit(Vec::new());
    }
}
