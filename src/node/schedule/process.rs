//! A simulated process: a set of tasks that can be paused and killed together.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Poll, Waker};

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use tracing::Span;

/// The tasks of one run of a simulated host.
#[derive(Debug)]
pub(crate) struct Process {
    state: Mutex<State>,
    killed: CancellationToken,
    /// The span that attributes log lines to the host.
    span: Span,
}

#[derive(Debug, Default)]
struct State {
    /// The number of overlapping pauses.
    pauses: usize,
    is_killed: bool,
    /// The tasks that were woken during the pause.
    waiting: Vec<Waker>,
}

impl Process {
    pub(crate) fn new(span: Span) -> Arc<Self> {
        Arc::new(Self { state: Mutex::default(), killed: CancellationToken::new(), span })
    }

    /// Spawns a task that is not polled during a pause, and is dropped when the process is killed.
    pub(crate) fn spawn(self: &Arc<Self>, task: Pin<Box<dyn Future<Output = ()> + Send>>) {
        let killed = self.killed.clone();
        tokio::spawn(killed.run_until_cancelled_owned(Arc::clone(self).schedule(task)));
    }

    /// Polls `task` only while the process is running. After a kill, the task never completes.
    pub(crate) fn schedule<T>(
        self: Arc<Self>,
        mut task: Pin<Box<dyn Future<Output = T> + Send>>,
    ) -> impl Future<Output = T> {
        poll_fn(move |cx| {
            let mut state = self.state.lock();
            if state.is_killed {
                return Poll::Pending;
            } else if state.pauses > 0 {
                state.waiting.push(cx.waker().clone());
                return Poll::Pending;
            }
            drop(state);
            self.span.in_scope(|| task.as_mut().poll(cx))
        })
    }

    pub(crate) fn pause(&self) {
        self.state.lock().pauses += 1;
    }

    /// Ends one pause.
    pub(crate) fn resume(&self) {
        let mut state = self.state.lock();
        state.pauses = state.pauses.saturating_sub(1);
        if state.pauses == 0 {
            for waker in state.waiting.drain(..) {
                waker.wake();
            }
        }
    }

    /// Drops all tasks without polling them again.
    pub(crate) fn kill(&self) {
        self.state.lock().is_killed = true;
        self.killed.cancel();
    }

    pub(crate) fn is_killed(&self) -> bool {
        self.state.lock().is_killed
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.state.lock().pauses > 0
    }
}
