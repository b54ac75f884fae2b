//! Traffic shaping for one direction of a proxy: [`Flow`].

use std::num::{NonZeroU64, NonZeroUsize};
use std::time::Duration;

/// A direction of traffic through a proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// From the client that dialed the proxy to the target.
    ToTarget,
    /// From the target to the client that dialed the proxy.
    FromTarget,
}

/// The delay and corruption applied to one direction of traffic. The default applies no faults.
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct Flow {
    /// The one-way delay of every byte. The default is 0. Timers round up to whole milliseconds.
    pub latency: Duration,
    /// The maximum of a uniformly distributed delay that is added to the latency. Bytes stay in
    /// order. The default is 0.
    pub jitter: Duration,
    /// The bandwidth in bytes per second. Unlimited by default.
    pub bandwidth: Option<NonZeroU64>,
    /// If set, data is delivered a few bytes at a time. Disabled by default.
    pub drip: Option<Drip>,
    /// The probability that a single bit is flipped in each chunk of up to 16 KiB that the proxy
    /// reads. Ranges from 0 (never, the default) to 1 (always).
    pub corruption: f64,
}

/// Settings for delivering a few bytes at a time, so that the reader receives fragmented frames.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Drip {
    /// The maximum number of bytes per write.
    pub bytes: NonZeroUsize,
    /// The interval between writes.
    pub every: Duration,
}

impl Flow {
    /// Returns the latency plus a random jitter.
    pub(super) fn delay(&self, rng: &mut fastrand::Rng) -> Duration {
        self.latency.saturating_add(self.jitter.mul_f64(rng.f64()))
    }

    /// Flips a random bit with probability `corruption`.
    pub(super) fn corrupt(&self, bytes: &mut [u8], rng: &mut fastrand::Rng) {
        if rng.f64() >= self.corruption || bytes.is_empty() {
            return;
        }
        let offset = rng.usize(..bytes.len());
        let bit = rng.u8(..8);
        if let Some(byte) = bytes.get_mut(offset) {
            *byte ^= 1 << bit;
        }
    }
}
