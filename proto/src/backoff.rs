//! Exponential backoff, with optional jitter.

use std::time::Duration;

/// A sequence of delays that doubles from a minimum up to a maximum.
#[derive(Debug, Clone)]
pub struct Backoff {
    min: Duration,
    max: Duration,
    failures: u32,
}

impl Backoff {
    /// Creates a backoff whose first delay is `min`. No delay is longer than `max`.
    #[must_use]
    pub const fn new(min: Duration, max: Duration) -> Self {
        Self { min, max, failures: 0 }
    }

    /// Counts a failure and returns the delay before the next attempt.
    pub fn next_delay(&mut self) -> Duration {
        let delay = self.delay_after(self.failures);
        self.failures = self.failures.saturating_add(1);
        delay
    }

    /// Returns the delay after `failures` consecutive failures.
    #[must_use]
    pub fn delay_after(&self, failures: u32) -> Duration {
        self.min.saturating_mul(2u32.saturating_pow(failures)).min(self.max)
    }

    /// Returns whether a failure has been counted since the last reset.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.failures > 0
    }

    /// Returns the delay of [`next_delay`](Self::next_delay), randomly shortened by up to half. The
    /// jitter keeps nodes from retrying together after a common failure.
    pub fn next_jittered(&mut self, rng: &mut fastrand::Rng) -> Duration {
        let delay = self.next_delay();
        delay / 2 + delay.mul_f64(rng.f64() / 2.0)
    }

    /// Resets the delay to the minimum.
    pub fn reset(&mut self) {
        self.failures = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_maximum_until_reset() {
        let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(5));
        assert_eq!([(); 5].map(|()| backoff.next_delay().as_secs()), [1, 2, 4, 5, 5]);
        backoff.reset();
        assert_eq!(backoff.next_delay(), Duration::from_secs(1));
    }

    #[test]
    fn jittered_delays_double_up_to_maximum() {
        let mut rng = fastrand::Rng::with_seed(7);
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));
        for base_ms in [100, 200, 400, 800, 1000, 1000] {
            let delay = backoff.next_jittered(&mut rng);
            let base = Duration::from_millis(base_ms);
            assert!(delay >= base / 2 && delay <= base, "{delay:?} for {base:?}");
        }
        backoff.reset();
        assert!(backoff.next_jittered(&mut rng) <= Duration::from_millis(100));
    }

    #[test]
    fn many_failures_do_not_overflow() {
        let mut rng = fastrand::Rng::with_seed(7);
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));
        for _ in 0..1000 {
            assert!(backoff.next_jittered(&mut rng) <= Duration::from_secs(1));
        }
    }
}
