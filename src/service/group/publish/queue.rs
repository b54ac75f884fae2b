//! The queue of a subscription. All subscriptions of a group share the messages in their queues.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;

use super::budget::{Budget, Charge};
use super::item::{Formats, Messages};
use crate::deterministic::watch;

pub(super) struct Queue {
    pub(super) id: u64,
    capacity: usize,
    state: Mutex<State>,
}

struct State {
    /// `None` is a gap. No gap follows another gap.
    entries: VecDeque<Option<Arc<QueuedRun>>>,
    /// The memory of `entries` beyond what an empty queue keeps.
    charge: Charge,
    bytes: usize,
    waker: Option<Waker>,
    /// Whether the subscriber has left the entries untouched since the last check.
    is_stalled: bool,
    is_closed: bool,
}

pub(super) enum Entry {
    Run(Run),
    Gap,
}

/// Consecutive messages of a type.
#[derive(Clone)]
pub(super) struct Run {
    pub(super) formats: Formats,
    pub(super) items: Arc<[u8]>,
}

/// A run that counts towards the budget. The run that a subscriber is reading does not count,
/// because nothing could take it back.
pub(super) struct QueuedRun {
    run: Run,
    _charge: Charge,
}

/// The readers to wake when the value is dropped. A waker can run any code, so the value must
/// outlive the lock of the table.
#[derive(Default)]
pub(super) struct Wakers {
    subscribers: Vec<Waker>,
    pub(super) of_labels: Vec<Arc<watch::Sender<()>>>,
}

impl QueuedRun {
    pub(super) fn new(
        Messages { formats, items, .. }: Messages<'_>,
        budget: &Arc<Budget>,
    ) -> Arc<Self> {
        let charge = budget.charge(RUN_BYTES + items.len() + formats.size());
        Arc::new(Self {
            run: Run { formats: formats.clone(), items: items.into() },
            _charge: charge,
        })
    }

    fn size(&self) -> usize {
        RUN_BYTES + self.run.items.len()
    }
}

impl Queue {
    pub(super) fn new(id: u64, capacity: usize, budget: &Arc<Budget>) -> Arc<Self> {
        let state = State {
            entries: VecDeque::new(),
            charge: budget.charge(0),
            bytes: 0,
            waker: None,
            is_stalled: false,
            is_closed: false,
        };
        Arc::new(Self { id, capacity, state: Mutex::new(state) })
    }

    /// Appends a run, and drops the oldest runs beyond the capacity or `share`. The newest run
    /// stays even if it is larger. Without any share, only a subscriber that keeps up gets the run.
    pub(super) fn push(&self, run: &Arc<QueuedRun>, share: usize, wakers: &mut Wakers) {
        let mut state = self.state.lock();
        state.trim(self.capacity.min(share).saturating_sub(run.size()));
        if share > 0 || state.entries.is_empty() {
            state.bytes += run.size();
            state.entries.push_back(Some(Arc::clone(run)));
        }
        state.update_charge();
        wakers.subscribers.extend(state.waker.take());
    }

    pub(super) fn push_gap(&self, wakers: &mut Wakers) {
        let mut state = self.state.lock();
        if !matches!(state.entries.back(), Some(None)) {
            state.entries.push_back(None);
        }
        wakers.subscribers.extend(state.waker.take());
    }

    /// Replaces all messages by a gap, if the subscriber has taken none since the last call.
    pub(super) fn clear_if_stalled(&self) {
        let mut state = self.state.lock();
        if state.is_stalled {
            state.trim(0);
            state.update_charge();
        }
        state.is_stalled = state.bytes > 0;
    }

    /// Ends the queue after its current entries.
    pub(super) fn close(&self, wakers: &mut Wakers) {
        let mut state = self.state.lock();
        state.is_closed = true;
        wakers.subscribers.extend(state.waker.take());
    }

    pub(super) fn poll_pop(&self, cx: &Context<'_>) -> Poll<Option<Entry>> {
        let mut state = self.state.lock();
        state.is_stalled = false;
        let entry = state.pop();
        state.update_charge();
        if entry.is_some() || state.is_closed {
            return Poll::Ready(entry);
        }
        state.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}

impl State {
    fn pop(&mut self) -> Option<Entry> {
        let Some(queued) = self.entries.pop_front()? else { return Some(Entry::Gap) };
        self.bytes -= queued.size();
        Some(Entry::Run(queued.run.clone()))
    }

    /// Replaces the oldest runs by a gap, so that at most `bytes` remain.
    fn trim(&mut self, bytes: usize) {
        if self.bytes <= bytes {
            return;
        }
        while self.bytes > bytes && self.pop().is_some() {}
        if !matches!(self.entries.front(), Some(None)) {
            self.entries.push_front(None);
        }
    }

    fn update_charge(&mut self) {
        if self.entries.capacity() > RETAINED_ENTRIES.max(4 * self.entries.len()) {
            self.entries.shrink_to(2 * self.entries.len());
        }
        let entries = self.entries.capacity().saturating_sub(RETAINED_ENTRIES);
        self.charge.set(entries * size_of::<usize>());
    }
}

impl Drop for Wakers {
    fn drop(&mut self) {
        for waker in self.subscribers.drain(..) {
            waker.wake();
        }
        for changes in &self.of_labels {
            changes.send_replace(());
        }
    }
}

/// The memory that a run takes in addition to its items.
const RUN_BYTES: usize = 96;
/// The room for entries that an empty queue keeps.
const RETAINED_ENTRIES: usize = 64;
