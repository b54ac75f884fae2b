//! Failure detectors: the [`FailureDetector`] trait and its implementations, [`PhiAccrual`] and
//! [`Deadline`].
//!
//! A detector monitors a single incarnation of a peer. The caller records the arrival times of
//! heartbeats, and can then ask whether the peer counts as available at a given time. A detector
//! reads no clock, sends nothing and reports nothing. [`Heartbeats`](super::heartbeat::Heartbeats)
//! owns a detector for each monitored peer, and sends the heartbeats and reports the results.
//!
//! ```text
//! silence since the last sign of life
//! 0 ─────────── mean ─────────── mean + acceptable pause ── y · deviation ──▶
//!     available: phi grows slowly        phi < threshold    │ phi ≥ threshold: unavailable
//! ```
//!
//! Phi is the negative base-10 logarithm of the probability that the next heartbeat arrives even
//! later, assuming normally distributed intervals (Hayashibara et al., "The φ accrual failure
//! detector", 2004). At a threshold of 8, the probability of a false positive is 1 in 10⁸, provided
//! that future intervals resemble past intervals. The acceptable pause allows for delays that the
//! history does not predict.
//!
//! Any traffic from the peer resets the silence, but only heartbeats arrive regularly, so only the
//! intervals between heartbeats are sampled.

use std::collections::VecDeque;
use std::fmt;
use std::num::NonZeroUsize;
use std::time::{Duration, Instant};

/// A failure detector for a single peer.
///
/// Timestamps may be recorded in any order. A timestamp before the latest known one has no effect.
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
    /// Creates a detector with the same settings and no history, for another peer.
    fn fresh(&self) -> Box<dyn FailureDetector>;

    /// Records a heartbeat at `now`. The first heartbeat starts the monitoring.
    fn heartbeat(&mut self, now: Instant);

    /// Records other traffic at `now`. Traffic resets the silence, but does not affect the estimate
    /// of the heartbeat interval.
    fn traffic(&mut self, now: Instant);

    /// Returns whether a heartbeat has been recorded. Until then, the peer always counts as
    /// available.
    fn is_monitoring(&self) -> bool;

    /// Returns whether the peer counts as available at `now`.
    fn is_available(&self, now: Instant) -> bool;

    /// Returns the suspicion level at `now`, where 0 means no suspicion and 1 or more means
    /// unavailable. The result may be infinite, but is never NaN.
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
    /// Returns the silence after which a peer with regular heartbeats becomes unavailable: 4.523 s
    /// by default.
    ///
    /// The silence is measured from the peer's last sign of life, and is evaluated once per round.
    /// The time from a crash to the unreachability report can therefore differ by up to a heartbeat
    /// interval in either direction.
    #[must_use]
    pub fn detection_time(&self) -> Duration {
        self.detection_time_at(self.min_deviation)
    }

    /// Returns the detection time for a peer that fell silent after its first heartbeat: 5.306 s by
    /// default.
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

/// The phi accrual failure detector, which suspects a peer according to how improbable its silence
/// is, given the past heartbeat intervals.
///
/// This is the default detector. It adapts to slow and irregular links, whereas a [`Deadline`] must
/// be tuned manually.
#[derive(Debug, Clone)]
pub struct PhiAccrual {
    settings: PhiSettings,
    history: History,
    /// The time of the last heartbeat, from which the next interval is measured.
    last_heartbeat: Option<Instant>,
    /// The time of the last heartbeat or other traffic, from which the silence is measured.
    last_activity: Option<Instant>,
}

impl PhiAccrual {
    /// Creates a detector with no history.
    #[must_use]
    pub fn new(settings: PhiSettings) -> Self {
        let settings = settings.clamped();
        let history = History::new(settings.max_samples);
        Self { settings, history, last_heartbeat: None, last_activity: None }
    }

    /// Returns phi at `now`. The result is 0 before the first heartbeat, and infinite once the
    /// probability underflows.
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

    /// Records the interval that ends at `now`, unless the interval was an outage. Sampling an
    /// outage would make the next outage look normal.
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

/// A failure detector with a fixed timeout, measured from the peer's last sign of life.
///
/// This detector suits tests, and heartbeats that are too rare for a statistical estimate.
#[derive(Debug, Clone)]
pub struct Deadline {
    limit: Duration,
    last_activity: Option<Instant>,
}

impl Deadline {
    /// Creates a detector whose timeout is the heartbeat interval plus the acceptable pause.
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

/// A sliding window of heartbeat intervals, with running sums. Samples are whole microseconds, so
/// the sums accumulate no rounding error.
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

    /// Adds two initial samples with a mean of `estimate` and a standard deviation of a quarter of
    /// `estimate`.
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

    /// Returns the mean in milliseconds, or 0 if there are no samples.
    fn mean(&self) -> f64 {
        self.sum as f64 / self.count() as f64 / MICROS_PER_MILLI
    }

    /// Returns the population standard deviation in milliseconds, or 0 if there are no samples.
    fn deviation(&self) -> f64 {
        // Subtract as integers, because floats would lose precision to catastrophic cancellation.
        let scaled = self.count() * self.sum_of_squares - self.sum * self.sum;
        (scaled as f64).sqrt() / self.count() as f64 / MICROS_PER_MILLI
    }

    fn count(&self) -> u128 {
        self.samples.len().max(1) as u128
    }
}

/// Computes phi with a logistic approximation of the normal distribution's tail. The error of the
/// approximation is about 1 in 7,000.
fn phi(silence: f64, expected: f64, deviation: f64) -> f64 {
    let y = (silence - expected) / deviation;
    let e = (-y * slope(y)).exp();
    // The two forms are mathematically equal, and each is numerically stable where the other is
    // not. The probability never exceeds 1.
    let probability = if y > 0.0 { e / (1.0 + e) } else { 1.0 - 1.0 / (1.0 + e) };
    (-probability.log10()).max(0.0)
}

/// Returns by how many standard deviations a silence must exceed the expected interval for phi to
/// reach `threshold`.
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

/// Clamps a threshold to its range. NaN becomes the minimum.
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

/// The minimum threshold. With a lower value, every late heartbeat would mark the peer unreachable.
const MIN_THRESHOLD: f64 = 1.0;
/// The maximum threshold, well below the phi at which the probability underflows.
const MAX_THRESHOLD: f64 = 100.0;
/// The minimum duration used in calculations, which prevents division by zero.
const MIN_DURATION: Duration = Duration::from_millis(1);
/// The maximum duration used in calculations. Together with `MAX_SAMPLES`, the limit keeps the sums
/// within 128 bits.
const MAX_DURATION: Duration = Duration::from_secs(24 * 60 * 60);
const MAX_SAMPLES: NonZeroUsize = NonZeroUsize::MIN.saturating_add(999_999);
const MICROS_PER_MILLI: f64 = 1_000.0;
/// The number of bisection steps, which is enough to exhaust the precision of an `f64`.
const BISECTION_STEPS: u32 = 64;

#[cfg(test)]
mod tests;
