//! Delayed acknowledgements (*receipts*): tell a peer how many of its tells and replies have
//! arrived.
//!
//! When a link breaks, the peer counts unacknowledged messages as possibly lost. Acknowledgements
//! are normally piggybacked on other writes. The writer is woken solely for an acknowledgement only
//! if the acknowledgement is overdue or covers many messages, because the wakeup takes the thread
//! away from the actors that have just received messages. When inbound traffic stops, the link's
//! reader checks once more (`link/delayed_ack.rs`).

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Counts the tells and replies received from the peer's current incarnation.
///
/// Only the link that holds the gate increments the count, but the writer may read the count at any
/// time.
#[derive(Debug, Default)]
pub(crate) struct Receipts {
    received: AtomicU64,
    /// The part of `received` that has been acknowledged.
    told: AtomicU64,
    /// The time of the last acknowledgement, in nanoseconds since the `Peer` was created.
    told_at: AtomicU64,
}

impl Receipts {
    /// Returns the number of tells and replies received.
    pub(crate) fn received(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }

    /// Adds `count`. The caller must hold the gate, which rules out concurrent updates.
    pub(crate) fn add(&self, count: u64) {
        self.received.store(self.received() + count, Ordering::Relaxed);
    }

    /// Returns whether enough messages are unacknowledged to justify a timer on an idle link.
    pub(crate) fn are_worth_a_look(&self) -> bool {
        self.untold() >= WORTH_A_LOOK
    }

    fn untold(&self) -> u64 {
        self.received().saturating_sub(self.told.load(Ordering::Relaxed))
    }

    /// Returns whether an acknowledgement should be sent. If `alone` is set, the acknowledgement
    /// needs a separate write, and a higher threshold applies.
    pub(crate) fn is_due(&self, now: u64, alone: bool) -> bool {
        let untold = self.untold();
        let waited = now.saturating_sub(self.told_at.load(Ordering::Relaxed));
        let is_late = u128::from(waited) >= LATE.as_nanos();
        untold >= if alone { WORTH_A_WRITE } else { WORTH_BYTES } || (untold > 0 && is_late)
    }

    /// Returns the receive count, and marks the count as acknowledged at `now`.
    pub(crate) fn tell(&self, now: u64) -> u64 {
        let received = self.received();
        self.told.store(received, Ordering::Relaxed);
        self.told_at.store(now, Ordering::Relaxed);
        received
    }

    /// Resets the counts for a new incarnation.
    pub(crate) fn reset(&self) {
        self.received.store(0, Ordering::Relaxed);
        self.told.store(0, Ordering::Relaxed);
    }
}

/// The number of unacknowledged messages that justifies piggybacking an acknowledgement.
const WORTH_BYTES: u64 = 32;
/// The number of unacknowledged messages that justifies a timer on an idle link.
///
/// The value exceeds `WORTH_BYTES`, so that sequential asks, whose replies carry acknowledgements,
/// never need the timer.
const WORTH_A_LOOK: u64 = 64;
/// The number of unacknowledged messages that justifies a separate write.
const WORTH_A_WRITE: u64 = 16_384;
/// The time since the last acknowledgement after which a single unacknowledged message justifies a
/// write.
const LATE: Duration = Duration::from_millis(10);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_receipt_is_due_when_it_tells_much_or_is_late() {
        let (receipts, late) = (Receipts::default(), u64::try_from(LATE.as_nanos()).unwrap());
        let due = |now| [false, true].map(|alone| receipts.is_due(now, alone));
        assert_eq!(due(late), [false, false], "there is nothing");
        receipts.add(1);
        assert_eq!((due(late - 1), due(late)), ([false, false], [true, true]));
        assert_eq!(receipts.tell(late), 1);
        receipts.add(WORTH_BYTES);
        assert_eq!(due(late), [true, false]);
        receipts.add(WORTH_A_WRITE);
        assert_eq!(due(late), [true, true]);
        receipts.reset();
        assert_eq!(due(late), [false, false]);
    }
}
