//! Delayed acknowledgements: tell a peer how many of its tells and replies have arrived.
//!
//! When a link breaks, the peer counts unacknowledged messages as possibly lost. Acknowledgements
//! are normally piggybacked on other writes. The writer is woken solely for an acknowledgement only
//! if the acknowledgement is overdue or covers many messages, because the wakeup takes the thread
//! away from the actors that have just received messages. When inbound traffic stops, the link's
//! reader checks once more (`link/delayed_ack.rs`).
//!
//! If traffic stops with fewer than 64 unacknowledged messages, they wait for the next ping. A node
//! also acknowledges before it rejoins the cluster as a new incarnation.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Counts the tells and replies received from the peer's current incarnation.
///
/// Only the link that holds the gate increments the count, but the writer may read the count at any
/// time.
#[derive(Debug, Default)]
pub(crate) struct DelayedAck {
    received: AtomicU64,
    /// The part of `received` that has been acknowledged.
    acked: AtomicU64,
    /// The time of the last acknowledgement, in nanoseconds since the `Peer` was created.
    acked_at: AtomicU64,
}

impl DelayedAck {
    /// Returns the number of tells and replies received.
    pub(crate) fn received(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }

    /// Adds `count`. The caller must hold the gate, which rules out concurrent updates.
    pub(crate) fn add(&self, count: u64) {
        self.received.store(self.received() + count, Ordering::Relaxed);
    }

    /// Returns whether enough messages are unacknowledged to justify a timer on an idle link.
    pub(crate) fn needs_idle_timer(&self) -> bool {
        self.unacked() >= IDLE_TIMER_THRESHOLD
    }

    fn unacked(&self) -> u64 {
        self.received().saturating_sub(self.acked.load(Ordering::Relaxed))
    }

    /// Returns whether an acknowledgement should be sent. If `is_standalone` is set, the
    /// acknowledgement needs a separate write, and a higher threshold applies.
    pub(crate) fn is_due(&self, now: u64, is_standalone: bool) -> bool {
        let unacked = self.unacked();
        let elapsed = now.saturating_sub(self.acked_at.load(Ordering::Relaxed));
        let is_overdue = u128::from(elapsed) >= MAX_ACK_DELAY.as_nanos();
        unacked >= if is_standalone { WRITE_THRESHOLD } else { PIGGYBACK_THRESHOLD }
            || (unacked > 0 && is_overdue)
    }

    /// Returns the receive count, and marks the count as acknowledged at `now`.
    pub(crate) fn take_ack(&self, now: u64) -> u64 {
        let received = self.received();
        self.acked.store(received, Ordering::Relaxed);
        self.acked_at.store(now, Ordering::Relaxed);
        received
    }

    /// Resets the counts for a new incarnation.
    pub(crate) fn reset(&self) {
        self.received.store(0, Ordering::Relaxed);
        self.acked.store(0, Ordering::Relaxed);
    }
}

/// The number of unacknowledged messages that justifies piggybacking an acknowledgement.
const PIGGYBACK_THRESHOLD: u64 = 32;
/// The number of unacknowledged messages that justifies a timer on an idle link.
///
/// The value exceeds `PIGGYBACK_THRESHOLD`, so that sequential asks, whose replies carry
/// acknowledgements, never need the timer.
const IDLE_TIMER_THRESHOLD: u64 = 64;
/// The number of unacknowledged messages that justifies a separate write.
const WRITE_THRESHOLD: u64 = 16_384;
/// The time since the last acknowledgement after which a single unacknowledged message justifies a
/// write.
const MAX_ACK_DELAY: Duration = Duration::from_millis(10);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ack_is_due_after_threshold_or_max_delay() {
        let acks = DelayedAck::default();
        let max_delay = u64::try_from(MAX_ACK_DELAY.as_nanos()).unwrap();
        let due = |now| [false, true].map(|is_standalone| acks.is_due(now, is_standalone));
        assert_eq!(due(max_delay), [false, false], "no messages are unacknowledged");
        acks.add(1);
        assert_eq!((due(max_delay - 1), due(max_delay)), ([false, false], [true, true]));
        assert_eq!(acks.take_ack(max_delay), 1);
        acks.add(PIGGYBACK_THRESHOLD);
        assert_eq!(due(max_delay), [true, false]);
        acks.add(WRITE_THRESHOLD);
        assert_eq!(due(max_delay), [true, true]);
        acks.reset();
        assert_eq!(due(max_delay), [false, false]);
    }
}
