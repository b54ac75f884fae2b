//! The queue of a subscription. All subscriptions of a group share the messages in their queues.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;

use super::budget::{Budget, Charge};
use super::item::{Formats, Messages};

pub(super) struct Queue {
    pub(super) id: u64,
    capacity: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// No gap follows another gap.
    entries: VecDeque<Entry>,
    bytes: usize,
    waker: Option<Waker>,
    /// Whether the subscriber has left the entries untouched since the last check.
    is_stalled: bool,
    is_closed: bool,
}

pub(super) enum Entry {
    Run(Arc<Run>),
    Gap,
}

/// Consecutive messages of a type.
pub(super) struct Run {
    pub(super) formats: Formats,
    pub(super) items: Box<[u8]>,
    _charge: Charge,
}

/// The subscribers to wake when the value is dropped. A waker can run any code, so the value must
/// outlive the lock of the table.
#[derive(Default)]
pub(super) struct Wakers(Vec<Waker>);

impl Run {
    /// Copies the messages for this number of queues.
    pub(super) fn new(messages: Messages<'_>, queues: usize, budget: &Arc<Budget>) -> Arc<Self> {
        let Messages { formats, items, .. } = messages;
        let bytes = RUN_BYTES + items.len() + formats.size() + queues * 2 * size_of::<Entry>();
        let charge = budget.charge(bytes);
        Arc::new(Self { formats: formats.clone(), items: items.into(), _charge: charge })
    }

    fn size(&self) -> usize {
        RUN_BYTES + self.items.len()
    }
}

impl Queue {
    pub(super) fn new(id: u64, capacity: usize) -> Arc<Self> {
        Arc::new(Self { id, capacity, state: Mutex::default() })
    }

    /// Appends a run, and drops the oldest runs beyond the capacity or `share`. The newest run
    /// stays even if it is larger.
    pub(super) fn push(&self, run: &Arc<Run>, share: usize, wakers: &mut Wakers) {
        let mut state = self.state.lock();
        state.trim(self.capacity.min(share).saturating_sub(run.size()));
        state.bytes += run.size();
        state.entries.push_back(Entry::Run(Arc::clone(run)));
        wakers.0.extend(state.waker.take());
    }

    pub(super) fn push_gap(&self, wakers: &mut Wakers) {
        let mut state = self.state.lock();
        if !matches!(state.entries.back(), Some(Entry::Gap)) {
            state.entries.push_back(Entry::Gap);
        }
        wakers.0.extend(state.waker.take());
    }

    /// Replaces all messages by a gap, if the subscriber has taken none since the last call.
    pub(super) fn clear_if_stalled(&self) {
        let mut state = self.state.lock();
        if state.is_stalled {
            state.trim(0);
            state.entries.shrink_to_fit();
        }
        state.is_stalled = state.bytes > 0;
    }

    /// Ends the queue after its current entries.
    pub(super) fn close(&self, wakers: &mut Wakers) {
        let mut state = self.state.lock();
        state.is_closed = true;
        wakers.0.extend(state.waker.take());
    }

    pub(super) fn poll_pop(&self, cx: &Context<'_>) -> Poll<Option<Entry>> {
        let mut state = self.state.lock();
        state.is_stalled = false;
        let entry = state.pop();
        if entry.is_some() || state.is_closed {
            return Poll::Ready(entry);
        }
        state.entries.shrink_to(RETAINED_ENTRIES);
        state.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}

impl State {
    fn pop(&mut self) -> Option<Entry> {
        let entry = self.entries.pop_front()?;
        if let Entry::Run(run) = &entry {
            self.bytes -= run.size();
        }
        Some(entry)
    }

    /// Replaces the oldest runs by a gap, so that at most `bytes` remain.
    fn trim(&mut self, bytes: usize) {
        if self.bytes <= bytes {
            return;
        }
        while self.bytes > bytes && self.pop().is_some() {}
        if !matches!(self.entries.front(), Some(Entry::Gap)) {
            self.entries.push_front(Entry::Gap);
        }
    }
}

impl Drop for Wakers {
    fn drop(&mut self) {
        for waker in self.0.drain(..) {
            waker.wake();
        }
    }
}

/// The memory that a run takes in addition to its items.
const RUN_BYTES: usize = 96;
/// The room for entries that an empty queue keeps.
const RETAINED_ENTRIES: usize = 64;
