//! The settings of the membership protocol: [`ClusterSettings`], with presets for one machine, a
//! local network and a wide-area network.
//!
//! The settings are validated once at startup. All members must agree on heartbeats, the failure
//! detector and downing; the cluster refuses a node whose values differ.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use super::detector::PhiSettings;
use super::detector::{Deadline, FailureDetector, PhiAccrual};
use super::downing::{DowningSettings, DowningStrategy, StableAfter, Unstable};
pub use super::failover::FailoverSettings;
pub use super::heartbeat::HeartbeatSettings;
pub use super::leader::Minimum;
use super::profile::Label;
use super::shared_settings::{SharedSettings, TooManySettings};
use crate::hash::fnv1a;
use crate::settings::{MAX_LEASE, MIN_LEASE, Preset};

/// The settings of the membership protocol.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct ClusterSettings {
    /// Interval between gossip rounds. A node sends its status to one member per round, and three
    /// times as often while a change is spreading.
    ///
    /// Default: 1 s. Range: 10 ms to 1 h.
    pub gossip_interval: Duration,
    /// Interval at which the leader promotes and removes members.
    ///
    /// Default: 1 s. Range: 10 ms to 1 h.
    pub leader_interval: Duration,
    /// How often heartbeats are sent, and to how many members.
    pub heartbeat: HeartbeatSettings,
    /// The failure detector, which marks a monitored member as unreachable.
    ///
    /// Default: [`DetectorSettings::Phi`].
    pub detector: DetectorSettings,
    /// When the downing strategy runs.
    pub downing: DowningSettings,
    /// How quickly singletons and entities move after a failure.
    pub failover: FailoverSettings,
    /// The cluster size required before any member becomes `Up`.
    ///
    /// The leader's value applies; members do not compare this setting. A crashed member counts
    /// toward the minimum until it is `Down`, and a leaving member until it is `Exiting`. A cluster
    /// that shrinks below the minimum does not promote restarted nodes, and `explain` warns of this
    /// in advance.
    pub minimum: Minimum,
    /// Time without convergence after which joining members become `WeaklyUp`.
    ///
    /// Default: 7 s; `None` means never.
    pub weakly_up_after: Option<Duration>,
    /// Timeouts for finding and joining a cluster.
    pub join: JoinSettings,
    /// The outcome when two clusters of the same system discover each other.
    ///
    /// Default: [`Islands::Reunite`].
    pub islands: Islands,
    /// How long a removed member is remembered. The value must exceed the longest partition from
    /// which a member can return. Each tombstone adds about 60 bytes to the full membership state.
    ///
    /// Default: 24 h. Range: 1 min to 30 days.
    pub tombstone_age: Duration,
    /// Number of outgoing membership messages in the queue. A queued full state costs only the name
    /// of its receiver.
    ///
    /// Default: 16,384. Range: at least 64.
    pub max_queued: usize,
}

impl Default for ClusterSettings {
    fn default() -> Self {
        Self {
            gossip_interval: Duration::from_secs(1),
            leader_interval: Duration::from_secs(1),
            heartbeat: HeartbeatSettings::default(),
            detector: DetectorSettings::default(),
            downing: DowningSettings::default(),
            failover: FailoverSettings::default(),
            minimum: Minimum::default(),
            weakly_up_after: Some(Duration::from_secs(7)),
            join: JoinSettings::default(),
            islands: Islands::default(),
            tombstone_age: Duration::from_secs(24 * 60 * 60),
            max_queued: 16_384,
        }
    }
}

impl From<Preset> for ClusterSettings {
    fn from(preset: Preset) -> Self {
        match preset {
            Preset::Local => Self::local(),
            Preset::Lan => Self::lan(),
            Preset::Wan => Self::wan(),
        }
    }
}

impl ClusterSettings {
    /// Returns the settings for processes on one machine, as in tests and examples. Intervals are
    /// a fifth of the defaults, so a crashed member is downed after about 4 s.
    #[must_use]
    pub fn local() -> Self {
        let ms = Duration::from_millis;
        let mut settings = Self {
            gossip_interval: ms(200),
            leader_interval: ms(200),
            weakly_up_after: Some(ms(1_400)),
            join: JoinSettings {
                seed_timeout: ms(1_000),
                ask_interval: ms(200),
                retry_after: ms(2_000),
                probe_interval: ms(2_000),
            },
            ..Self::default()
        };
        (settings.heartbeat.interval, settings.heartbeat.first_answer_within) =
            (ms(200), ms(1_000));
        let mut phi = PhiSettings::default();
        (phi.acceptable_pause, phi.first_estimate) = (ms(1_500), ms(200));
        settings.detector = DetectorSettings::Phi(phi);
        settings.downing.stable_after = StableAfter::Fixed(ms(2_000));
        settings.failover.silence = ms(1_500);
        settings
    }

    /// Returns the settings for a local network: the defaults. A crash is detected within 6 s and,
    /// in a cluster of ten, the member is downed 11 s later.
    #[must_use]
    pub fn lan() -> Self {
        Self::default()
    }

    /// Returns the settings for a wide-area network: a crash is detected within 16 s, and the
    /// member is downed 40 s later.
    ///
    /// Links between sites lose packets, change routes and stall for seconds, so the timeouts of
    /// [`lan`](Self::lan) would mark members as unreachable when they are only late.
    ///
    /// | Setting | Value | Reason |
    /// |---|---|---|
    /// | `heartbeat.interval` | 2 s | A round trip stays a small part of the interval, and traffic is halved |
    /// | `acceptable_pause` | 10 s | Outlasts a route change |
    /// | `min_deviation` | 300 ms | Delays vary more than on a local network |
    /// | `downing.stable_after` | 40 s | Both sides of a partition need longer to agree, and a short outage downs no member |
    /// | `failover.lease`, `failover.silence` | 3 s, 12 s | A lease spans several round trips, and a route change evicts no member |
    /// | `join.seed_timeout` | 20 s | Connecting can take 15 s, and the first seed must not form a cluster before the others can answer |
    /// | Gossip and leader intervals | As in `lan` | A status message is small, and changes already spread more slowly |
    ///
    /// All members must agree on heartbeats, the detector and downing, so use one preset throughout
    /// a cluster.
    #[must_use]
    pub fn wan() -> Self {
        let seconds = Duration::from_secs;
        let mut settings = Self {
            weakly_up_after: Some(seconds(20)),
            join: JoinSettings {
                seed_timeout: seconds(20),
                ask_interval: seconds(2),
                retry_after: seconds(30),
                probe_interval: seconds(30),
            },
            ..Self::default()
        };
        (settings.heartbeat.interval, settings.heartbeat.first_answer_within) =
            (seconds(2), seconds(5));
        let mut phi = PhiSettings::default();
        (phi.acceptable_pause, phi.first_estimate) = (seconds(10), seconds(2));
        phi.min_deviation = Duration::from_millis(300);
        settings.detector = DetectorSettings::Phi(phi);
        settings.downing.stable_after = StableAfter::Fixed(seconds(40));
        settings.failover.lease = seconds(3);
        settings.failover.silence = seconds(12);
        settings
    }

    /// Checks every setting against its range.
    ///
    /// # Errors
    /// [`ClusterSettingsError`] names the first setting that is out of range.
    pub fn check(&self) -> Result<(), ClusterSettingsError> {
        let interval_range = MIN_INTERVAL..=MAX_INTERVAL;
        let pause = match &self.detector {
            // The phi accrual detector clamps its own settings, so any valid value will do.
            DetectorSettings::Phi(_) => MIN_ACCEPTABLE_PAUSE,
            DetectorSettings::Deadline { acceptable_pause } => *acceptable_pause,
        };
        let ranges = [
            ("gossip_interval", self.gossip_interval, interval_range.clone()),
            ("leader_interval", self.leader_interval, interval_range.clone()),
            ("heartbeat.interval", self.heartbeat.interval, interval_range.clone()),
            ("detector.acceptable_pause", pause, MIN_ACCEPTABLE_PAUSE..=Duration::MAX),
            ("join.seed_timeout", self.join.seed_timeout, interval_range.clone()),
            ("join.ask_interval", self.join.ask_interval, interval_range.clone()),
            ("join.retry_after", self.join.retry_after, interval_range.clone()),
            ("join.probe_interval", self.join.probe_interval, interval_range),
            ("failover.lease", self.failover.lease, MIN_LEASE..=MAX_LEASE),
            ("failover.silence", self.failover.silence, MIN_SILENCE..=MAX_INTERVAL),
            ("failover.stray_wait", self.failover.stray_wait, Duration::ZERO..=MAX_INTERVAL),
            ("tombstone_age", self.tombstone_age, MIN_TOMBSTONE_AGE..=MAX_TOMBSTONE_AGE),
        ];
        if let Some((setting, value, range)) =
            ranges.into_iter().find(|(_, value, range)| !range.contains(value))
        {
            let (min, max) = range.into_inner();
            return Err(ClusterSettingsError::OutOfRange {
                knob: setting,
                value,
                least: min,
                most: max,
            });
        }
        if self.max_queued < MIN_QUEUED {
            return Err(ClusterSettingsError::QueueTooShort { length: self.max_queued });
        }
        Ok(())
    }

    /// Returns the silence after which a member is evicted. A program that has made failure
    /// detection or downing more tolerant than any preset keeps that tolerance.
    #[must_use]
    #[doc(hidden)]
    pub fn eviction_silence(&self) -> Duration {
        let pause = match &self.detector {
            DetectorSettings::Phi(phi) => phi.acceptable_pause,
            DetectorSettings::Deadline { acceptable_pause } => *acceptable_pause,
        };
        let stable_after = match self.downing.stable_after {
            StableAfter::Fixed(wait) if wait > pause.saturating_mul(4) => wait,
            StableAfter::Fixed(_) | StableAfter::Scaled => Duration::ZERO,
        };
        self.failover.silence.max(pause).max(stable_after).min(MAX_TOMBSTONE_AGE)
    }

    /// Returns the settings that must match on all members, including the downing strategy.
    #[must_use]
    #[doc(hidden)]
    pub fn shared(&self, strategy: &dyn DowningStrategy) -> SharedSettings {
        let interval = format_duration(self.heartbeat.interval);
        let monitored = self.heartbeat.monitored.to_string();
        let stable_after = match self.downing.stable_after {
            StableAfter::Scaled => "Scaled".to_owned(),
            StableAfter::Fixed(wait) => format!("Fixed({})", format_duration(wait)),
        };
        let unstable = match self.downing.unstable {
            Unstable::DownAll => "DownAll",
            Unstable::Wait => "Wait",
        };
        let texts = [
            // Without this key, a node of version 06f4296f refuses the settings.
            ("version", "2".to_owned()),
            ("heartbeat.interval+time", interval),
            ("heartbeat.monitored+members", monitored),
            ("downing.strategy+is", strategy.identity()),
            ("downing.stable-after+time", stable_after),
            ("downing.unstable+is", unstable.to_owned()),
        ];
        let values = self.detector.shared_values();
        let label = |(name, text): (&str, String)| (label(name), label(&text));
        let mut shared = BTreeMap::new();
        shared.extend(texts.into_iter().chain(values).map(label));
        if let Some(id) = strategy.lease_id() {
            let (name, id) = label(("lease.store+id", id.to_owned()));
            shared.insert(name, id);
        }
        shared.try_into().unwrap_or_else(|TooManySettings { .. }| SharedSettings::default())
    }
}

settings_serde! {
    ClusterSettings {
        gossip_interval: Time, leader_interval: Time, heartbeat: Nested, detector: Plain,
        downing: Nested, failover: Nested, minimum: Nested, weakly_up_after: TimeOrNever,
        join: Nested, islands: Plain, tombstone_age: Time, max_queued: Plain,
    }
    HeartbeatSettings { interval: Time, monitored: Plain, first_answer_within: Time }
    PhiSettings {
        threshold: Plain, max_samples: Plain, min_deviation: Time, acceptable_pause: Time,
        first_estimate: Time,
    }
    DowningSettings { stable_after: Plain, unstable: Plain }
    FailoverSettings {
        enabled: Plain, lease: Time, silence: Time, stray_wait: Time,
    }
    Minimum { members: Plain, of_role: Plain }
    JoinSettings { seed_timeout: Time, ask_interval: Time, retry_after: Time, probe_interval: Time }
}

/// The outcome when two clusters of the same system discover each other.
///
/// If any member has `KeepApart`, its cluster neither joins nor absorbs another cluster, and
/// forgets a manual join as soon as the other cluster answers.
///
/// `KeepApart` does not keep out individual nodes. A node outside any cluster joins wherever its
/// seeds or former members are. The node also joins a cluster that lists it as a seed or former
/// member, unless the node has `KeepApart` and remembers its own cluster. Do not give such clusters
/// each other's seeds. To dissolve a cluster that has formed by accident, stop all of its nodes
/// before restarting any.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Islands {
    /// Merge the clusters. The nodes of the smaller cluster (on a tie, the younger) join the other
    /// as new incarnations and keep their actors.
    #[default]
    Reunite,
    /// Keep both clusters running. Both report
    /// [`ClusterEvent::Island`](super::ClusterEvent::Island).
    KeepApart,
}

/// The failure detector, which marks a monitored member as unreachable.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum DetectorSettings {
    /// A phi accrual detector, which adapts to the observed heartbeat intervals.
    Phi(PhiSettings),
    /// A fixed timeout: the heartbeat interval plus `acceptable_pause` (at least 1 ms).
    Deadline {
        /// Silence tolerated beyond the heartbeat interval; at least 1 ms.
        #[serde(with = "crate::config::time_within")]
        acceptable_pause: Duration,
    },
}

impl Default for DetectorSettings {
    fn default() -> Self {
        Self::Phi(PhiSettings::default())
    }
}

impl DetectorSettings {
    /// Returns the individual values that determine when a member becomes unreachable.
    fn shared_values(&self) -> Vec<(&'static str, String)> {
        match self {
            Self::Phi(phi) => vec![
                ("detector+kind", "phi".to_owned()),
                ("detector+threshold", format!("{:.3}", phi.threshold)),
                ("detector+deviation", format_duration(phi.min_deviation)),
                ("detector+pause", format_duration(phi.acceptable_pause)),
            ],
            Self::Deadline { acceptable_pause } => vec![
                ("detector+kind", "deadline".to_owned()),
                ("detector+pause", format_duration(*acceptable_pause)),
            ],
        }
    }

    /// Creates a failure detector for the given heartbeat interval.
    #[must_use]
    #[doc(hidden)]
    pub fn detector(&self, interval: Duration) -> Box<dyn FailureDetector> {
        match self {
            Self::Phi(settings) => Box::new(PhiAccrual::new(settings.clone())),
            Self::Deadline { acceptable_pause } => {
                Box::new(Deadline::new(interval, *acceptable_pause))
            }
        }
    }

    /// Returns the silence after which a member with regular heartbeats is considered unreachable.
    #[must_use]
    pub fn detection_time(&self, interval: Duration) -> Duration {
        match self {
            Self::Phi(settings) => settings.detection_time(),
            Self::Deadline { acceptable_pause } => interval.saturating_add(*acceptable_pause),
        }
    }
}

/// Timeouts for finding and joining a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct JoinSettings {
    /// Time after which the first seed forms a cluster if no seed has reported an existing cluster.
    /// A longer timeout lowers the risk of a second cluster when the first seed restarts during a
    /// partition.
    ///
    /// Default: 5 s. Range: 10 ms to 1 h.
    pub seed_timeout: Duration,
    /// Interval between queries to the seeds, and between join requests.
    ///
    /// Default: 1 s. Range: 10 ms to 1 h.
    pub ask_interval: Duration,
    /// Time after which a joining node tries another member if the first has not admitted the node.
    ///
    /// Default: 10 s. Range: 10 ms to 1 h.
    pub retry_after: Duration,
    /// Interval at which a member probes seeds outside its cluster, in order to discover separately
    /// formed clusters.
    ///
    /// Default: 10 s. Range: 10 ms to 1 h.
    pub probe_interval: Duration,
}

impl Default for JoinSettings {
    fn default() -> Self {
        Self {
            seed_timeout: Duration::from_secs(5),
            ask_interval: Duration::from_secs(1),
            retry_after: Duration::from_secs(10),
            probe_interval: Duration::from_secs(10),
        }
    }
}

/// An invalid value in [`ClusterSettings`].
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ClusterSettingsError {
    /// A duration is outside its allowed range.
    #[error("{knob} is {value:?}; expected a value from {least:?} to {most:?}")]
    OutOfRange {
        /// The name of the setting.
        knob: &'static str,
        /// The configured value.
        value: Duration,
        /// The minimum allowed value.
        least: Duration,
        /// The maximum allowed value.
        most: Duration,
    },
    /// `max_queued` is too small for a single round of heartbeats and gossip.
    #[error("max_queued is {length}; expected at least {MIN_QUEUED}")]
    QueueTooShort {
        /// The configured value of `max_queued`.
        length: usize,
    },
}

debug_in_words!(ClusterSettingsError);

/// Formats a duration in the largest unit that fits, up to seconds, such as `1.5s`. Nodes compare
/// these strings, so the format must never change.
fn format_duration(duration: Duration) -> String {
    let nanos = duration.as_nanos();
    let units = [(1_000_000_000, "s"), (1_000_000, "ms"), (1_000, "µs")];
    let (unit, name) = units.into_iter().find(|(unit, _)| nanos >= *unit).unwrap_or((1, "ns"));
    let width = unit.ilog10() as usize;
    let fraction = format!("{:0width$}", nanos % unit);
    match fraction.trim_end_matches('0') {
        "" => format!("{}{name}", nanos / unit),
        fraction => format!("{}.{fraction}{name}", nanos / unit),
    }
}

/// Converts arbitrary text to a label. Each run of invalid characters between words becomes a dash.
/// A result that is empty or too long is truncated as needed and ends in a hash of the text.
fn label(text: &str) -> Label {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && !"._+-".contains(c));
    let mut sanitized = words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join("-");
    if sanitized.len() > MAX_LABEL_BYTES || sanitized.is_empty() {
        let hash = fnv1a(text.bytes());
        sanitized.truncate(MAX_LABEL_BYTES - 17);
        sanitized = format!("{sanitized}-{hash:016x}");
    }
    sanitized
        .parse()
        .unwrap_or_else(|_| unreachable!("the sanitized label contains only allowed characters"))
}

/// The minimum interval between rounds. Shorter intervals would only add load.
const MIN_INTERVAL: Duration = Duration::from_millis(10);
/// The maximum interval between rounds. A longer interval is almost certainly a mistake.
const MAX_INTERVAL: Duration = Duration::from_secs(60 * 60);
/// The minimum `acceptable_pause` of the deadline detector.
const MIN_ACCEPTABLE_PAUSE: Duration = Duration::from_millis(1);
/// The minimum `failover.silence`. A shorter time would evict members after one lost packet.
const MIN_SILENCE: Duration = Duration::from_millis(500);
/// The minimum retention of tombstones, which must outlive the messages still in flight.
const MIN_TOMBSTONE_AGE: Duration = Duration::from_secs(60);
/// The maximum retention of tombstones. A longer retention would only enlarge the cluster state.
const MAX_TOMBSTONE_AGE: Duration = Duration::from_secs(30 * 24 * 60 * 60);
/// The minimum capacity of the send queue: enough for one round of heartbeats and gossip.
const MIN_QUEUED: usize = 64;
/// The maximum length of a label, in bytes.
const MAX_LABEL_BYTES: usize = 64;

#[cfg(test)]
mod tests {
    use std::num::NonZeroUsize;

    use super::{
        BTreeMap, ClusterSettings, ClusterSettingsError, DetectorSettings, Duration, Label,
        format_duration, label,
    };
    use crate::membership::downing::{
        Alone, DownAll, KeepMajority, KeepOldest, StableAfter, StaticQuorum, Unstable,
    };
    use crate::membership::shared_settings::Admission;

    #[test]
    fn defaults_are_valid() {
        assert_eq!(ClusterSettings::default().check(), Ok(()));
    }

    #[test]
    fn presets_are_valid_and_increasingly_slow() {
        let presets = [ClusterSettings::local(), ClusterSettings::lan(), ClusterSettings::wan()];
        let times = presets.map(|preset| {
            assert_eq!(preset.check(), Ok(()));
            let detection = preset.detector.detection_time(preset.heartbeat.interval);
            let DetectorSettings::Phi(phi) = &preset.detector else { panic!("{preset:?}") };
            assert_eq!(phi.first_estimate, preset.heartbeat.interval);
            (detection, preset.downing.stable_after.for_members(10), preset.join.seed_timeout)
        });
        let [local, lan, wan] = times;
        assert!(local.0 < lan.0 && lan.0 < wan.0, "{times:?}");
        assert!(local.1 < lan.1 && lan.1 < wan.1, "{times:?}");
        assert!(local.2 < lan.2 && lan.2 < wan.2, "{times:?}");
    }

    #[test]
    fn shared_values_are_stable_across_versions() {
        let values = |settings: ClusterSettings, strategy: &dyn super::DowningStrategy| {
            let shared: BTreeMap<Label, Label> = settings.shared(strategy).into();
            shared.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>()
        };
        assert_eq!(
            values(ClusterSettings::default(), &KeepMajority::default()),
            [
                "detector+deviation=100ms",
                "detector+kind=phi",
                "detector+pause=3s",
                "detector+threshold=8.000",
                "downing.stable-after+time=Scaled",
                "downing.strategy+is=KeepMajority-role-None",
                "downing.unstable+is=DownAll",
                "heartbeat.interval+time=1s",
                "heartbeat.monitored+members=9",
                "version=2",
            ]
        );
        let deadline = DetectorSettings::Deadline { acceptable_pause: Duration::from_secs(3) };
        let mut other = ClusterSettings { detector: deadline, ..ClusterSettings::local() };
        other.downing.unstable = Unstable::Wait;
        assert_eq!(
            values(other, &StaticQuorum::new(NonZeroUsize::MIN).with_role("db")),
            [
                "detector+kind=deadline",
                "detector+pause=3s",
                "downing.stable-after+time=Fixed-2s",
                "downing.strategy+is=StaticQuorum-size-1-role-Some-db",
                "downing.unstable+is=Wait",
                "heartbeat.interval+time=200ms",
                "heartbeat.monitored+members=9",
                "version=2",
            ]
        );
        let oldest = values(ClusterSettings::wan(), &KeepOldest::new(Alone::Keep));
        assert!(oldest.contains(&"downing.strategy+is=KeepOldest-alone-Keep-role-None".to_owned()));
    }

    #[test]
    fn duration_format_matches_debug_output() {
        for nanos in
            [0, 1, 999, 1_000, 1_500, 200_000_000, 999_999_999, 1_500_000_000, 90_000_000_001]
        {
            let time = Duration::from_nanos(nanos);
            assert_eq!(format_duration(time), format!("{time:?}"));
        }
    }

    #[test]
    fn check_names_out_of_range_setting() {
        let mut settings = ClusterSettings::default();
        settings.join.ask_interval = Duration::ZERO;
        let result = settings.check();
        let Err(ClusterSettingsError::OutOfRange { knob: setting, value, .. }) = result else {
            panic!("{result:?}");
        };
        assert_eq!((setting, value), ("join.ask_interval", Duration::ZERO));
        let settings = ClusterSettings { max_queued: 3, ..ClusterSettings::default() };
        assert_eq!(settings.check(), Err(ClusterSettingsError::QueueTooShort { length: 3 }));
    }

    #[test]
    fn detector_and_downing_must_match_but_gossip_may_differ() {
        let base = ClusterSettings::default();
        let names = |other: &ClusterSettings, strategy: &dyn super::DowningStrategy| {
            let required = base.shared(&KeepMajority::default());
            match other.shared(strategy).check(&required) {
                Admission::Incompatible { names } => {
                    names.iter().map(ToString::to_string).collect::<Vec<_>>()
                }
                _ => Vec::new(),
            }
        };
        let mut other = base.clone();
        other.gossip_interval *= 2;
        other.minimum.members = 3;
        assert_eq!(names(&other, &KeepMajority::default()), [""; 0]);
        other.detector = DetectorSettings::Deadline { acceptable_pause: Duration::from_secs(3) };
        other.downing.stable_after = StableAfter::Fixed(Duration::from_secs(9));
        let all = ["detector", "downing.stable-after", "downing.strategy"];
        assert_eq!(names(&other, &DownAll), all);
    }

    #[test]
    fn distinct_texts_yield_distinct_labels() {
        let labels = ["", "a b", "{}", "ü", &"x".repeat(65), &"x".repeat(66)].map(label);
        let distinct: std::collections::BTreeSet<_> = labels.iter().collect();
        assert_eq!(distinct.len(), labels.len());
        assert_eq!(labels[1].as_str(), "a-b");
    }
}
