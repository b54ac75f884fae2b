//! Simulated link conditions: latency, loss, corruption and cuts.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::num::NonZeroU64;
use std::time::Duration;

use super::NetworkError;
use crate::wire::FrameKind;

/// The delay, loss and corruption applied to one direction of a link. The default applies no
/// faults.
///
/// Probabilities range from 0 (never) to 1 (always). The outcome for each frame is derived from the
/// network's random seed.
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct Conditions {
    /// The one-way delay of every byte. The default is 0 and the maximum is 1 h. Timers round up to
    /// whole milliseconds.
    pub latency: Duration,
    /// The maximum of a uniformly distributed delay that is added to the latency. Bytes stay in
    /// order. The default is 0 and the maximum is 1 h.
    pub jitter: Duration,
    /// The bandwidth in bytes per second. Unlimited by default.
    pub bandwidth: Option<NonZeroU64>,
    /// The probability that a frame is lost, by frame kind. The default is 0 for all kinds.
    ///
    /// TCP never drops individual frames from a stream. Use this setting to simulate losses that a
    /// protocol must tolerate for other reasons, such as dropped gossip.
    pub frame_loss: BTreeMap<FrameKind, f64>,
    /// The probability that the link breaks, in both directions at once, instead of delivering a
    /// frame. The default is 0.
    pub link_loss: f64,
    /// The probability that a single bit of a frame is flipped. The default is 0.
    pub corruption: f64,
}

impl Conditions {
    pub(super) fn check(&self) -> Result<(), NetworkError> {
        let is_probability = |value: &f64| (0.0..=1.0).contains(value);
        ensure("latency", self.latency <= MAX_DELAY)?;
        ensure("jitter", self.jitter <= MAX_DELAY)?;
        ensure("frame_loss", self.frame_loss.values().all(is_probability))?;
        ensure("link_loss", is_probability(&self.link_loss))?;
        ensure("corruption", is_probability(&self.corruption))
    }
}

fn ensure(field: &'static str, in_range: bool) -> Result<(), NetworkError> {
    if in_range { Ok(()) } else { Err(NetworkError::OutOfRange { what: field }) }
}

/// A direction from one node to another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Direction {
    pub(super) from: usize,
    pub(super) to: usize,
}

impl Direction {
    /// Returns the opposite direction.
    pub(super) fn reverse(self) -> Self {
        Self { from: self.to, to: self.from }
    }

    pub(super) fn touches(self, node: usize) -> bool {
        self.from == node || self.to == node
    }
}

impl fmt::Display for Direction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}>{}", self.from, self.to)
    }
}

/// The current link conditions and cuts of a network.
#[derive(Debug, Default)]
pub(super) struct NetworkRules {
    pub(super) default_conditions: Conditions,
    pub(super) overrides: BTreeMap<Direction, Conditions>,
    pub(super) cuts: BTreeSet<Direction>,
    pub(super) ignored: BTreeSet<FrameKind>,
    /// Whether the network has been dropped.
    pub(super) is_closed: bool,
}

impl NetworkRules {
    pub(super) fn conditions(&self, direction: Direction) -> &Conditions {
        self.overrides.get(&direction).unwrap_or(&self.default_conditions)
    }

    pub(super) fn is_open(&self, direction: Direction) -> bool {
        self.is_closed || !self.cuts.contains(&direction)
    }

    /// Returns the probability that a frame of this kind is lost.
    pub(super) fn frame_loss(&self, direction: Direction, kind: FrameKind) -> f64 {
        if self.ignored.contains(&kind) {
            return 1.0;
        }
        self.conditions(direction).frame_loss.get(&kind).copied().unwrap_or(0.0)
    }
}

const MAX_DELAY: Duration = Duration::from_secs(3600);
