//! Link pacing: computes the arrival times of in-flight bytes from latency, jitter and bandwidth.

use std::num::NonZeroU64;
use std::time::Duration;

use tokio::time::Instant;

/// Computes arrival times for one direction of a link. Bytes are never reordered.
#[derive(Debug)]
pub(super) struct Pacer {
    /// The time at which transmission of the last byte finishes, given the bandwidth.
    sent_at: Instant,
    /// The arrival time of the last byte.
    due: Instant,
}

impl Pacer {
    pub(super) fn new() -> Self {
        let now = Instant::now();
        Self { sent_at: now, due: now }
    }

    /// Returns the arrival time of `length` bytes sent now: `delay` after their transmission
    /// finishes, but not before earlier bytes arrive.
    pub(super) fn due(
        &mut self,
        length: usize,
        delay: Duration,
        bandwidth: Option<NonZeroU64>,
    ) -> Instant {
        let send_time = bandwidth.map_or(Duration::ZERO, |rate| {
            let nanos = u128::from(1_000_000_000_u32) * length as u128 / u128::from(rate.get());
            Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
        });
        self.sent_at = self.sent_at.max(Instant::now()) + send_time;
        self.due = self.due.max(self.sent_at + delay);
        self.due
    }
}

/// A chunk of bytes in flight to the reader of a link.
#[derive(Debug)]
pub(super) struct InFlight {
    /// The earliest time at which the bytes may be delivered.
    pub(super) due: Instant,
    /// The chunk's data. An empty chunk marks the end of the stream.
    pub(super) bytes: Vec<u8>,
    /// The number of bytes already delivered.
    pub(super) sent: usize,
}

impl InFlight {
    pub(super) fn new(due: Instant, bytes: Vec<u8>) -> Self {
        Self { due, bytes, sent: 0 }
    }

    /// Returns the bytes not yet delivered.
    pub(super) fn remaining(&self) -> &[u8] {
        self.bytes.get(self.sent..).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn bytes_are_sent_sequentially_and_never_reordered() {
        let mut pacer = Pacer::new();
        let now = Instant::now();
        let ms = Duration::from_millis;
        let rate = NonZeroU64::new(1_000);
        assert_eq!(pacer.due(100, ms(50), rate), now + ms(150));
        assert_eq!(pacer.due(100, ms(20), rate), now + ms(220));
        assert_eq!(
            pacer.due(0, ms(0), None),
            now + ms(220),
            "bytes must not overtake earlier bytes"
        );
        tokio::time::advance(ms(300)).await;
        assert_eq!(
            pacer.due(100, ms(0), rate),
            now + ms(400),
            "an idle link must not accumulate bandwidth"
        );
    }
}
