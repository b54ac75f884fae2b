//! Failure detectors, which suspect peers that fall silent: [`FailureDetector`], and its two kinds
//! [`PhiAccrual`] and [`Deadline`].
//!
//! A detector watches one incarnation of one peer. It is told when heartbeats arrive and says, for
//! any later time, whether the silence since then is still ordinary. It has no clock, sends nothing
//! and accuses nobody: that is for [`Heartbeats`](super::heartbeat::Heartbeats), which owns one
//! detector per peer it monitors.
//!
//! ```text
//! silence since the last sign of life
//! 0 ─────────── mean ─────────── mean + acceptable pause ── y · deviation ──▶
//!     available: phi grows slowly        phi < threshold    │ phi ≥ threshold: unavailable
//! ```
//!
//! Phi is the negative decimal logarithm of the chance that a heartbeat comes later still, the past
//! intervals being normally distributed (Hayashibara et al., "The φ accrual failure detector",
//! 2004). At phi 8 one silence in 10⁸ is suspected wrongly, as far as the past tells about the
//! future; the acceptable pause is for what it does not tell.
//!
//! Any traffic of a peer ends a silence, but only heartbeats have a rhythm: intervals are taken
//! between heartbeats.

use std::collections::VecDeque;
use std::fmt;
use std::num::NonZeroUsize;
use std::time::{Duration, Instant};

/// A judge of the silence of one peer.
///
/// Times may come in any order: one that lies before the latest known changes nothing.
///
/// ```
/// use std::time::{Duration, Instant};
/// use tellwire::membership::detector::{Deadline, FailureDetector};
///
/// let start = Instant::now();
/// let mut detector = Deadline::new(Duration::from_secs(1), Duration::from_secs(3));
/// detector.heartbeat(start);
/// assert!(detector.is_available(start + Duration::from_millis(3_999)));
/// assert!(!detector.is_available(start + Duration::from_secs(4)));
/// ```
pub trait FailureDetector: fmt::Debug + Send {
    /// Makes a detector with the same settings and no history, for another peer.
    fn fresh(&self) -> Box<dyn FailureDetector>;

    /// Notes a heartbeat at `now`; the first one begins the monitoring.
    fn heartbeat(&mut self, now: Instant);

    /// Notes another sign of life at `now`: it ends a silence and tells nothing about the rhythm of
    /// heartbeats.
    fn traffic(&mut self, now: Instant);

    /// Returns whether a heartbeat was ever noted; without one every silence is ordinary.
    fn is_monitoring(&self) -> bool;

    /// Returns whether the silence until `now` is ordinary.
    fn is_available(&self, now: Instant) -> bool;

    /// Measures the silence until `now`: 0 is none, and from 1 on the peer is unavailable. Never
    /// NaN, may be infinite.
    fn suspicion(&self, now: Instant) -> f64;
}

/// The settings of the phi accrual failure detector
/// ([`DetectorSettings::Phi`](super::settings::DetectorSettings::Phi)).
///
/// Values outside their range are clamped.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct PhiSettings {
    /// Suspicion level (phi) at which a peer becomes unreachable. Use 12 where machines often
    /// stall.
    ///
    /// Default: 8. Range: 1 to 100.
    pub threshold: f64,
    /// Number of recent heartbeat intervals in the estimate. Each costs 8 bytes.
    ///
    /// Default: 1,000. Range: 1 to 1,000,000.
    pub max_samples: NonZeroUsize,
    /// Lower bound of the standard deviation. Without a bound, a short delay after very regular
    /// heartbeats would look like a crash.
    ///
    /// Default: 100 ms. Range: 1 ms to 24 h.
    pub min_deviation: Duration,
    /// Silence tolerated beyond the usual interval. Detection takes this much longer.
    ///
    /// Default: 3 s. Range: at most 24 h.
    pub acceptable_pause: Duration,
    /// Interval assumed until the first samples arrive. Set this to `heartbeat.interval`.
    ///
    /// Default: 1 s. Range: 1 ms to 24 h.
    pub first_estimate: Duration,
}

impl Default for PhiSettings {
    fn default() -> Self {
        Self {
            threshold: 8.0,
            max_samples: NonZeroUsize::MIN.saturating_add(999),
            min_deviation: Duration::from_millis(100),
            acceptable_pause: Duration::from_secs(3),
            first_estimate: Duration::from_secs(1),
        }
    }
}

impl PhiSettings {
    /// Returns the silence after which a peer with an even rhythm is unavailable: 4.523 s by
    /// default.
    ///
    /// From a crash to the accusation up to one heartbeat interval passes before that silence
    /// begins to count, and up to one interval more until it is looked at.
    #[must_use]
    pub fn detection_time(&self) -> Duration {
        self.detection_time_at(self.min_deviation)
    }

    /// Returns the same for a peer that was heard once and never again: 5.306 s by default.
    #[must_use]
    pub fn first_detection_time(&self) -> Duration {
        self.detection_time_at(self.min_deviation.max(self.first_estimate / 4))
    }

    fn detection_time_at(&self, deviation: Duration) -> Duration {
        let seconds = deviation.as_secs_f64() * deviations_at_threshold(self.threshold);
        let margin = Duration::try_from_secs_f64(seconds.max(0.0)).unwrap_or(Duration::MAX);
        self.first_estimate.saturating_add(self.acceptable_pause).saturating_add(margin)
    }

    fn clamped(mut self) -> Self {
        self.threshold = clamp_threshold(self.threshold);
        self.max_samples = self.max_samples.min(MAX_SAMPLES);
        self.min_deviation = self.min_deviation.clamp(MIN_DURATION, MAX_DURATION);
        self.first_estimate = self.first_estimate.clamp(MIN_DURATION, MAX_DURATION);
        self.acceptable_pause = self.acceptable_pause.min(MAX_DURATION);
        self
    }
}

/// The phi accrual failure detector: suspects a peer by how unlikely its silence is, given the
/// intervals between its past heartbeats.
///
/// The default for members: it adapts to slow and uneven links, where a [`Deadline`] has to be set
/// by hand.
#[derive(Debug, Clone)]
pub struct PhiAccrual {
    settings: PhiSettings,
    history: History,
    /// The last heartbeat: intervals are measured from it.
    last_heartbeat: Option<Instant>,
    /// The last sign of life of any kind: the silence is measured from it.
    last_activity: Option<Instant>,
}

impl PhiAccrual {
    /// Makes a detector without a history.
    #[must_use]
    pub fn new(settings: PhiSettings) -> Self {
        let settings = settings.clamped();
        let history = History::new(settings.max_samples);
        Self { settings, history, last_heartbeat: None, last_activity: None }
    }

    /// Returns phi of the silence until `now`: 0 before the first heartbeat, infinite when it is
    /// past all measure.
    #[must_use]
    pub fn phi(&self, now: Instant) -> f64 {
        self.last_activity.map_or(0.0, |last_activity| self.phi_since(last_activity, now))
    }

    fn phi_since(&self, last: Instant, now: Instant) -> f64 {
        let silence = millis(now.saturating_duration_since(last));
        let expected = self.history.mean() + millis(self.settings.acceptable_pause);
        let deviation = self.history.deviation().max(millis(self.settings.min_deviation));
        phi(silence, expected, deviation)
    }

    /// Remembers the interval that ends `now`, unless it was an outage: that must not make the next
    /// one look ordinary.
    fn record_interval(&mut self, last: Instant, now: Instant) {
        if self.phi_since(last, now) < self.settings.threshold {
            self.history.push(now.saturating_duration_since(last));
        }
    }
}

impl FailureDetector for PhiAccrual {
    fn fresh(&self) -> Box<dyn FailureDetector> {
        Box::new(Self::new(self.settings.clone()))
    }

    fn heartbeat(&mut self, now: Instant) {
        match self.last_heartbeat {
            Some(last) if now < last => return,
            Some(last) => self.record_interval(last, now),
            None => self.history.seed(self.settings.first_estimate),
        }
        self.last_heartbeat = Some(now);
        self.last_activity = self.last_activity.max(self.last_heartbeat);
    }

    fn traffic(&mut self, now: Instant) {
        self.last_activity = self.last_activity.map(|last_activity| last_activity.max(now));
    }

    fn is_monitoring(&self) -> bool {
        self.last_heartbeat.is_some()
    }

    fn is_available(&self, now: Instant) -> bool {
        self.phi(now) < self.settings.threshold
    }

    fn suspicion(&self, now: Instant) -> f64 {
        self.phi(now) / self.settings.threshold
    }
}

/// The detector with a fixed time-out: suspects a peer that long after its last sign of life.
///
/// For heartbeats too rare to have a rhythm, and for tests.
#[derive(Debug, Clone)]
pub struct Deadline {
    limit: Duration,
    last_activity: Option<Instant>,
}

impl Deadline {
    /// Makes a detector that allows a silence of less than one heartbeat interval plus the
    /// acceptable pause.
    #[must_use]
    pub fn new(interval: Duration, acceptable_pause: Duration) -> Self {
        let limit = interval.saturating_add(acceptable_pause).max(MIN_DURATION);
        Self { limit, last_activity: None }
    }

    fn silence(&self, now: Instant) -> Duration {
        self.last_activity
            .map_or(Duration::ZERO, |last_activity| now.saturating_duration_since(last_activity))
    }
}

impl FailureDetector for Deadline {
    fn fresh(&self) -> Box<dyn FailureDetector> {
        Box::new(Self { limit: self.limit, last_activity: None })
    }

    fn heartbeat(&mut self, now: Instant) {
        self.last_activity = self.last_activity.max(Some(now));
    }

    fn traffic(&mut self, now: Instant) {
        self.last_activity = self.last_activity.map(|last_activity| last_activity.max(now));
    }

    fn is_monitoring(&self) -> bool {
        self.last_activity.is_some()
    }

    fn is_available(&self, now: Instant) -> bool {
        self.silence(now) < self.limit
    }

    fn suspicion(&self, now: Instant) -> f64 {
        self.silence(now).as_secs_f64() / self.limit.as_secs_f64()
    }
}

/// The latest intervals with their sums, in whole microseconds so that the sums stay exact for
/// ever.
#[derive(Debug, Clone)]
struct History {
    max_samples: usize,
    samples: VecDeque<u64>,
    sum: u128,
    sum_of_squares: u128,
}

impl History {
    fn new(max_samples: NonZeroUsize) -> Self {
        let max_samples = max_samples.get();
        Self { max_samples, samples: VecDeque::new(), sum: 0, sum_of_squares: 0 }
    }

    /// Starts with two intervals whose mean is `estimate` and whose deviation is a quarter of it.
    fn seed(&mut self, estimate: Duration) {
        self.push(estimate - estimate / 4);
        self.push(estimate + estimate / 4);
    }

    fn push(&mut self, interval: Duration) {
        while self.samples.len() >= self.max_samples {
            let Some(oldest) = self.samples.pop_front().map(u128::from) else { break };
            self.sum -= oldest;
            self.sum_of_squares -= oldest * oldest;
        }
        let sample = u64::try_from(interval.min(MAX_DURATION * 2).as_micros()).unwrap_or(u64::MAX);
        self.samples.push_back(sample);
        self.sum += u128::from(sample);
        self.sum_of_squares += u128::from(sample) * u128::from(sample);
    }

    /// Returns the mean in milliseconds, 0 without samples.
    fn mean(&self) -> f64 {
        self.sum as f64 / self.count() as f64 / MICROS_PER_MILLI
    }

    /// Returns the standard deviation of the whole population in milliseconds, 0 without samples.
    fn deviation(&self) -> f64 {
        // Subtracted as integers: as floats, two close large numbers would leave noise.
        let scaled = self.count() * self.sum_of_squares - self.sum * self.sum;
        (scaled as f64).sqrt() / self.count() as f64 / MICROS_PER_MILLI
    }

    fn count(&self) -> u128 {
        self.samples.len().max(1) as u128
    }
}

/// Returns phi of a silence: the normal distribution's tail by a logistic approximation good to 1
/// in 7 000.
fn phi(silence: f64, expected: f64, deviation: f64) -> f64 {
    let y = (silence - expected) / deviation;
    let e = (-y * slope(y)).exp();
    // Two forms of one value, each exact where the other has lost its digits. The chance is never
    // above 1.
    let probability = if y > 0.0 { e / (1.0 + e) } else { 1.0 - 1.0 / (1.0 + e) };
    (-probability.log10()).max(0.0)
}

/// Returns how many deviations above the expected a silence is when its phi is `threshold`.
fn deviations_at_threshold(threshold: f64) -> f64 {
    let target = (10f64.powf(clamp_threshold(threshold)) - 1.0).ln();
    let mut low = 0.0;
    let mut high = target;
    for _ in 0..BISECTION_STEPS {
        let middle = (low + high) / 2.0;
        if middle * slope(middle) < target { low = middle } else { high = middle }
    }
    high
}

/// Brings a threshold into its range; NaN becomes the least.
fn clamp_threshold(threshold: f64) -> f64 {
    if threshold.is_nan() {
        return MIN_THRESHOLD;
    }
    threshold.clamp(MIN_THRESHOLD, MAX_THRESHOLD)
}

fn slope(y: f64) -> f64 {
    1.5976 + 0.070566 * y * y
}

fn millis(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1_000.0
}

/// Least threshold: below it every late heartbeat would be an accusation.
const MIN_THRESHOLD: f64 = 1.0;
/// Greatest threshold, well below the phi at which floats end.
const MAX_THRESHOLD: f64 = 100.0;
/// Least time reckoned with, which keeps divisors away from zero.
const MIN_DURATION: Duration = Duration::from_millis(1);
/// Longest time reckoned with; with `MAX_SAMPLES` it keeps the exact sums within 128 bits.
const MAX_DURATION: Duration = Duration::from_secs(24 * 60 * 60);
const MAX_SAMPLES: NonZeroUsize = NonZeroUsize::MIN.saturating_add(999_999);
const MICROS_PER_MILLI: f64 = 1_000.0;
/// Halvings after which the floats between two bounds are used up.
const BISECTION_STEPS: u32 = 64;

#[cfg(test)]
mod tests;
