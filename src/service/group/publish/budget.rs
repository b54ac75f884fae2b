//! The memory for messages that wait for a node's subscribers and clients.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Counts bytes towards `publish.max_queued_bytes`.
pub(super) struct Budget {
    used: AtomicUsize,
    limit: usize,
}

/// Bytes that count until the value is dropped.
pub(super) struct Charge {
    budget: Arc<Budget>,
    bytes: usize,
}

impl Budget {
    pub(super) fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self { used: AtomicUsize::new(0), limit })
    }

    /// Returns whether half of the budget is used. The rest is kept for readers that keep up.
    pub(super) fn is_tight(&self) -> bool {
        self.used.load(Ordering::Relaxed) >= self.limit / 2
    }

    /// Returns the most bytes that any queue may hold at present.
    pub(super) fn share(&self) -> usize {
        match self.used.load(Ordering::Relaxed) {
            used if used >= self.limit => 0,
            used if used >= self.limit / 2 => TIGHT_SHARE,
            _ => usize::MAX,
        }
    }

    pub(super) fn charge(self: &Arc<Self>, bytes: usize) -> Charge {
        self.used.fetch_add(bytes, Ordering::Relaxed);
        Charge { budget: Arc::clone(self), bytes }
    }
}

impl Charge {
    pub(super) fn set(&mut self, bytes: usize) {
        if bytes != self.bytes {
            self.budget.used.fetch_add(bytes.wrapping_sub(self.bytes), Ordering::Relaxed);
            self.bytes = bytes;
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.budget.used.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// The bytes that a queue may hold while the budget is tight: two batches.
const TIGHT_SHARE: usize = 64 * 1024;
