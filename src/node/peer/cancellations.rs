//! Cancelled asks: the asks from a peer whose callers have stopped waiting.
//!
//! A table of all unanswered asks would slow down every ask. The node records only the cancelled
//! correlation numbers instead, and an actor looks an ask up when the ask leaves the mailbox. This
//! also covers a `CANCEL` frame that overtakes its ask.
//!
//! The frame travels in the control lane, ahead of queued messages. A cancelled ask keeps its place
//! in the mailbox until the actor reaches it, and an ask that is not cancelled costs a single
//! atomic load.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::Peer;
use crate::deterministic::HashMap;

/// The cancelled asks of one peer.
#[derive(Default)]
pub(crate) struct Cancellations {
    /// The latest cancelled correlation number, or 0. Numbers count up, so later asks skip the
    /// lock.
    latest: AtomicU64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    cancelled: BTreeSet<u64>,
    /// Each listener is removed when the reply handle of its ask is dropped.
    listeners: HashMap<u64, Listener>,
}

/// What has to happen when an ask is cancelled.
#[derive(Default)]
struct Listener {
    /// Wakes the handler.
    token: Option<CancellationToken>,
    /// The peer and the correlation number of the ask that forwards the original ask.
    forwarded: Option<(Weak<Peer>, u64)>,
}

impl Cancellations {
    /// Returns whether the peer has cancelled an ask.
    #[inline]
    pub(crate) fn contains(&self, correlation: u64) -> bool {
        let latest = self.latest.load(Ordering::Acquire);
        latest != 0 && !is_after(correlation, latest) && self.look_up(correlation)
    }

    #[cold]
    fn look_up(&self, correlation: u64) -> bool {
        self.state.lock().cancelled.contains(&correlation)
    }

    /// Returns a token that is cancelled together with an ask.
    pub(super) fn token(&self, correlation: u64) -> CancellationToken {
        let mut state = self.state.lock();
        let listener = state.listeners.entry(correlation).or_default();
        let token = listener.token.get_or_insert_default().clone();
        if state.cancelled.contains(&correlation) {
            token.cancel();
        }
        token
    }

    /// Prepares for [`forward`](Self::forward), while the ask's reply handle still exists.
    pub(super) fn listen(&self, correlation: u64) {
        self.state.lock().listeners.entry(correlation).or_default();
    }

    /// Makes the cancellation of an ask also cancel the ask `forwarded` to the peer `to`.
    pub(crate) fn forward(&self, correlation: u64, to: &Arc<Peer>, forwarded: u64) {
        if let Some(listener) = self.state.lock().listeners.get_mut(&correlation) {
            listener.forwarded = Some((Arc::downgrade(to), forwarded));
        }
    }

    #[cold]
    pub(super) fn remove_listener(&self, correlation: u64) {
        self.state.lock().listeners.remove(&correlation);
    }

    /// Records a cancellation, and evicts the oldest records beyond `limit`.
    fn insert(&self, correlation: u64, limit: usize) -> Option<Listener> {
        let mut state = self.state.lock();
        state.cancelled.insert(correlation);
        while state.cancelled.len() > limit {
            state.cancelled.pop_first();
        }
        let latest = self.latest.load(Ordering::Relaxed);
        if latest == 0 || is_after(correlation, latest) {
            self.latest.store(correlation, Ordering::Release);
        }
        state.listeners.remove(&correlation)
    }
}

impl Peer {
    /// Handles a `CANCEL` frame from the peer.
    #[cold]
    pub(crate) fn handle_cancel(&self, correlation: u64) {
        // Journal records have the number 0, and no caller.
        if correlation == 0 {
            return;
        }
        let limit = self.unanswered.load(Ordering::Relaxed) + SPARE_RECORDS;
        let Some(listener) = self.cancellations.insert(correlation, limit) else { return };
        if let Some(token) = &listener.token {
            token.cancel();
        }
        if let Some((to, forwarded)) = listener.forwarded {
            if let Some(to) = to.upgrade() {
                to.cancel_ask(forwarded);
            }
        }
    }

    /// Removes a pending ask to the peer, and notifies the peer if the ask is on its way.
    ///
    /// An ask that still waits for credit is cancelled when it is released; see
    /// [`record_ask_positions`](Self::record_ask_positions).
    pub(crate) fn cancel_ask(&self, correlation: u64) {
        if self.asks.cancel(correlation) {
            self.send_cancel(correlation);
        }
    }

    #[cold]
    pub(super) fn send_cancel(&self, correlation: u64) {
        if self.outbox.offer_cancel(correlation).is_err() {
            tracing::trace!(peer = %self.address, "cancellation dropped; the control lane is full");
        }
    }
}

/// Compares two correlation numbers, which wrap around.
fn is_after(correlation: u64, other: u64) -> bool {
    other.wrapping_sub(correlation) > u64::MAX / 2
}

/// The number of records beyond the peer's unanswered asks, for asks that have not arrived yet.
const SPARE_RECORDS: usize = 4_096;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_newest_records_are_kept() {
        let cancellations = Cancellations::default();
        for correlation in [12, 10, 14] {
            cancellations.insert(correlation, 2);
        }
        let cancelled = (9..16).filter(|correlation| cancellations.contains(*correlation));
        assert_eq!(Vec::from_iter(cancelled), [12, 14]);
    }

    #[test]
    fn records_are_found_when_numbers_wrap_around() {
        let cancellations = Cancellations::default();
        for correlation in [u64::MAX, 1] {
            cancellations.insert(correlation, 2);
        }
        assert!(cancellations.contains(u64::MAX) && cancellations.contains(1));
        assert!(!cancellations.contains(2));
    }
}
