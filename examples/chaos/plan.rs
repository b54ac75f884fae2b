//! Fault schedule generation. A given seed always produces the same faults, in the same order and
//! with the same timing.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

/// An endless sequence of random episodes.
#[derive(Debug)]
pub(crate) struct Plan {
    rng: fastrand::Rng,
    nodes: usize,
    next_number: u64,
}

/// A group of faults that overlap or follow each other closely.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Episode {
    pub(crate) number: u64,
    pub(crate) faults: Vec<Fault>,
    pub(crate) after: AfterEpisode,
    /// Whether the episode is a single partition of a healthy cluster. Exactly one side must
    /// survive such a partition.
    pub(crate) is_clean: bool,
}

/// A single fault of an episode.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Fault {
    /// The start time, relative to the start of the episode.
    pub(crate) offset: Duration,
    pub(crate) duration: Duration,
    pub(crate) kind: FaultKind,
}

/// The kind of a fault.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum FaultKind {
    /// The process is killed, and restarted at the same address when the fault ends.
    Kill(usize),
    /// The process is suspended.
    Pause(usize),
    /// The given nodes are partitioned from the other nodes.
    Partition(BTreeSet<usize>),
    /// All outgoing traffic of the node is blocked.
    Mute(usize),
    /// Traffic from the first node to the second node is blocked.
    MuteTo(usize, usize),
    /// The node's traffic is delayed and throttled in both directions.
    Slow(usize, LinkSpeed),
    /// Every link of the node is reset.
    Reset(usize),
    /// Every link of the node is reset, and new connections are refused.
    Refuse(usize),
}

/// The latency, jitter and bandwidth limit of a slow link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LinkSpeed {
    pub(crate) latency: Duration,
    pub(crate) jitter: Duration,
    /// The limit in bytes per second, for each direction of each link.
    pub(crate) bandwidth: u64,
}

/// The step after the last fault of an episode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AfterEpisode {
    /// The next episode starts after this delay, whether or not the cluster has recovered.
    Delay(Duration),
    /// The cluster must fully recover before the next episode.
    Recover,
}

/// The duration class of a fault, relative to the cluster's reaction times.
#[derive(Clone, Copy)]
enum DurationClass {
    /// Too short for the failure detector to mark a member unreachable.
    Undetected,
    /// Long enough to be detected, but usually too short for downing.
    Detected,
    /// Long enough for downing.
    Long,
}

impl Plan {
    /// Creates a plan from `seed`. If `nodes` is `None`, the seed also determines the number of
    /// nodes.
    pub(crate) fn new(seed: u64, nodes: Option<usize>) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed);
        let random_nodes = rng.usize(MIN_NODES..=MAX_NODES);
        Self { rng, nodes: nodes.unwrap_or(random_nodes), next_number: 1 }
    }

    /// Returns the number of nodes.
    pub(crate) fn nodes(&self) -> usize {
        self.nodes
    }

    /// Generates the next episode.
    pub(crate) fn next_episode(&mut self) -> Episode {
        let number = self.next_number;
        self.next_number += 1;
        let roll = self.rng.u8(..100);
        let is_clean = roll < 15;
        let faults = match roll {
            0..15 => vec![self.partition()],
            15..30 => vec![self.fault(DurationClass::Long)],
            30..50 => vec![self.short_fault()],
            50..88 => (0..self.rng.usize(2..=3)).map(|_| self.short_fault()).collect(),
            _ => (0..self.rng.usize(4..=7)).map(|_| self.any_fault()).collect(),
        };
        let after = match self.rng.u8(..10) {
            0..4 if !is_clean => AfterEpisode::Delay(self.random_millis(500, 4_000)),
            _ => AfterEpisode::Recover,
        };
        Episode { number, faults, after, is_clean }
    }

    fn partition(&mut self) -> Fault {
        let duration = self.random_duration(DurationClass::Long);
        let kind = self.random_partition();
        Fault { offset: Duration::ZERO, duration, kind }
    }

    fn short_fault(&mut self) -> Fault {
        let class =
            if self.rng.bool() { DurationClass::Undetected } else { DurationClass::Detected };
        self.fault(class)
    }

    /// Generates a fault for an episode with many faults. A third of these faults are long.
    fn any_fault(&mut self) -> Fault {
        if self.rng.u8(..3) == 0 { self.fault(DurationClass::Long) } else { self.short_fault() }
    }

    fn fault(&mut self, class: DurationClass) -> Fault {
        let offset = self.random_millis(0, 3_000);
        let duration = self.random_duration(class);
        let node = self.random_node();
        let kind = match self.rng.u8(..16) {
            0..4 => FaultKind::Kill(node),
            4..6 => FaultKind::Pause(node),
            6..8 => self.random_partition(),
            8 => FaultKind::Mute(node),
            9 => FaultKind::MuteTo(node, self.other_than(node)),
            10..12 => FaultKind::Slow(node, self.random_speed()),
            12..14 => FaultKind::Reset(node),
            _ => FaultKind::Refuse(node),
        };
        let duration = if matches!(kind, FaultKind::Reset(_)) { Duration::ZERO } else { duration };
        Fault { offset, duration, kind }
    }

    fn random_duration(&mut self, class: DurationClass) -> Duration {
        match class {
            DurationClass::Undetected => self.random_millis(100, 1_200),
            DurationClass::Detected => self.random_millis(2_000, 5_000),
            DurationClass::Long => MIN_LONG_FAULT + self.random_millis(0, 6_000),
        }
    }

    fn random_partition(&mut self) -> FaultKind {
        let nodes = self.nodes;
        let mut all: Vec<usize> = (0..nodes).collect();
        self.rng.shuffle(&mut all);
        FaultKind::Partition(all.into_iter().take(self.rng.usize(1..nodes)).collect())
    }

    fn random_speed(&mut self) -> LinkSpeed {
        let latency = self.random_millis(20, 300);
        let jitter = self.random_millis(0, 200);
        LinkSpeed { latency, jitter, bandwidth: self.rng.u64(100..=1_000) * 1_024 }
    }

    fn random_node(&mut self) -> usize {
        self.rng.usize(..self.nodes)
    }

    fn other_than(&mut self, node: usize) -> usize {
        (node + self.rng.usize(1..self.nodes)) % self.nodes
    }

    fn random_millis(&mut self, min: u64, max: u64) -> Duration {
        Duration::from_millis(self.rng.u64(min..=max))
    }
}

impl FaultKind {
    /// Returns the name of the kind without its parameters, for statistics.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Kill(_) => "kill",
            Self::Pause(_) => "pause",
            Self::Partition(_) => "partition",
            Self::Mute(_) | Self::MuteTo(..) => "one-way",
            Self::Slow(..) => "slow",
            Self::Reset(_) => "reset",
            Self::Refuse(_) => "refuse",
        }
    }
}

impl Fault {
    /// Returns whether the fault lasts long enough for a downing decision.
    pub(crate) fn outlasts_downing(&self) -> bool {
        self.duration >= MIN_LONG_FAULT
    }
}

impl fmt::Display for Episode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "episode {}:", self.number)?;
        for Fault { offset, duration, kind } in &self.faults {
            write!(f, " at {offset:?} for {duration:?} {kind};")?;
        }
        match self.after {
            AfterEpisode::Delay(delay) => write!(f, " continue after {delay:?}"),
            AfterEpisode::Recover => f.write_str(" wait for recovery"),
        }
    }
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Kill(node) => write!(f, "kill {node}"),
            Self::Pause(node) => write!(f, "pause {node}"),
            Self::Partition(group) => write!(f, "partition {group:?} from the others"),
            Self::Mute(node) => write!(f, "mute {node}"),
            Self::MuteTo(from, to) => write!(f, "mute {from} towards {to}"),
            Self::Slow(node, LinkSpeed { latency, jitter, bandwidth }) => {
                write!(f, "slow {node} by {latency:?} + {jitter:?}, {} KiB/s", bandwidth / 1_024)
            }
            Self::Reset(node) => write!(f, "reset {node}"),
            Self::Refuse(node) => write!(f, "refuse {node}"),
        }
    }
}

const MIN_NODES: usize = 5;
const MAX_NODES: usize = 9;
/// The minimum duration of a long fault. The duration exceeds the sum of failure detection, the
/// wait for a stable view, and the timeout for downing all members if the view never stabilizes.
const MIN_LONG_FAULT: Duration = Duration::from_secs(16);

#[cfg(test)]
mod tests {
    use super::*;

    fn schedule(seed: u64) -> Vec<String> {
        let mut plan = Plan::new(seed, None);
        (0..200).map(|_| plan.next_episode().to_string()).collect()
    }

    #[test]
    fn seed_determines_schedule() {
        assert_eq!(schedule(7), schedule(7));
        assert_ne!(schedule(7), schedule(8));
    }

    #[test]
    fn faults_cover_all_kinds_and_target_existing_nodes() {
        let mut plan = Plan::new(1, Some(5));
        let faults: Vec<Fault> = (0..200).flat_map(|_| plan.next_episode().faults).collect();
        let kinds: BTreeSet<&str> = faults.iter().map(|fault| fault.kind.name()).collect();
        assert_eq!(kinds.len(), 7, "{kinds:?}");
        for fault in faults {
            match fault.kind {
                FaultKind::Partition(group) => {
                    assert!((1..5).contains(&group.len()) && group.iter().all(|node| *node < 5))
                }
                FaultKind::MuteTo(from, to) => assert!(from != to && from < 5 && to < 5),
                FaultKind::Kill(node)
                | FaultKind::Pause(node)
                | FaultKind::Mute(node)
                | FaultKind::Slow(node, _)
                | FaultKind::Reset(node)
                | FaultKind::Refuse(node) => assert!(node < 5),
            }
        }
    }
}
