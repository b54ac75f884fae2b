//! The plan of a run, which a seed determines before the run begins.
//!
//! Each event carries all its random choices, so that removing one event changes no other.

use std::time::Duration;

use super::Faults;
use crate::store::simulated::CommitFault;

/// The seed, the hosts and the planned events of a run, for
/// [`Simulation::replay`](super::Simulation::replay).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scenario {
    pub(super) seed: u64,
    pub(super) hosts: usize,
    pub(super) events: Vec<Event>,
}

/// The length of the test without events, up to its call of `settle`.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Horizon {
    pub(super) time: Duration,
    pub(super) commits: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Event {
    pub(super) kind: Faults,
    pub(super) trigger: Trigger,
    /// The position of the affected host in the deployment, modulo the number of hosts. An event
    /// that a commit triggers affects the committing host instead.
    pub(super) position: usize,
    pub(super) action: Action,
}

/// When an event happens. Times and commits are counted from the start of the test.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Trigger {
    Time(Duration),
    /// At this time after the first start of the hosts.
    Start(Duration),
    /// When the commit with this number reaches the database.
    Commit(u64),
    /// Shortly after the first change of the membership that follows the time `after`.
    MembershipChange {
        after: Duration,
        delay: Duration,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Crash(Crash),
    CrashLoop {
        times: u32,
        uptime: Duration,
        downtime: Duration,
    },
    Pause(Duration),
    Partition(Shape, Duration),
    FullRestart {
        gap: Duration,
    },
    DatabaseOutage(Scope, Duration),
    SlowDatabase {
        delay: Duration,
        duration: Duration,
    },
    FailedCommit(CommitFault),
    Operation(Operation, Pace),
    Passivation,
    SlowLinks {
        scope: Scope,
        delay: Duration,
        duration: Duration,
    },
    Overload {
        stall: Duration,
        duration: Duration,
    },
    ClockStep {
        by: Duration,
        is_ahead: bool,
        duration: Duration,
    },
    /// A host is cut off from all current and future hosts, but not from the database.
    Isolation {
        is_replaced: bool,
    },
    GroupOutage(GroupOutage),
    LongOutage(Duration),
    /// Without a duration, the clocks of the hosts step too.
    ServerClockStep {
        by: Duration,
        duration: Option<Duration>,
    },
    Outsider(Outsider),
    DataLoss(DataLoss),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct GroupOutage {
    pub(super) group: Group,
    pub(super) duration: Duration,
    /// The time over which the hosts return, and the seed of their order.
    pub(super) spread: Duration,
    pub(super) order: u64,
}

/// The hosts that lose the database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Group {
    /// All hosts and outsiders.
    All,
    /// Like `All`, because the server restarts.
    ServerRestart,
    /// This many of the oldest members, as when their zone fails.
    Oldest(usize),
    /// All but the isolated hosts, or else all but the host of the event.
    Connected,
    /// The host of the event, and the hosts whose bits are set.
    Random(u64),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outsider {
    Stray,
    SecondDeployment,
    RefusedJoiner,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct DataLoss {
    /// The period whose commits are lost.
    pub(super) lost: Duration,
    pub(super) downtime: Duration,
    /// Whether the server restarts. A standby has been running for a long time.
    pub(super) is_restore: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Crash {
    /// The number of hosts, or `usize::MAX` for all.
    pub(super) hosts: usize,
    /// Whether the machine dies, so that peers see silence instead of closed connections.
    pub(super) is_silent: bool,
    /// Whether the database stores the commit that triggers the crash.
    pub(super) keeps_commit: bool,
    pub(super) changes_address: bool,
    pub(super) downtime: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Shape {
    /// A host loses all its links, including those to the client and the database.
    Unplugged,
    /// This many hosts are cut off from the other hosts.
    Split(usize),
    /// A host's messages to other hosts are held back.
    Outbound,
    /// The messages of other hosts to a host are held back.
    Inbound,
    /// Two hosts cannot reach each other.
    OneLink,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    OneHost,
    AllHosts,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Operation {
    Restart(Scope),
    /// Rolls out the version that is not current, and rolls back after this many hosts.
    Deploy {
        rollback_after: Option<usize>,
    },
    ScaleOut(usize),
    ScaleIn(usize),
}

/// How an orchestrator stops and replaces hosts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Pace {
    /// The deadline that a host passes to `shutdown`.
    pub(super) deadline: Duration,
    /// Whether a replacement starts at a new address before the old host stops.
    pub(super) surges: bool,
    /// The time between one host becoming ready and the next step.
    pub(super) gap: Duration,
    /// The time after which a host that is still shutting down is killed.
    pub(super) grace_period: Option<Duration>,
}

impl Default for Pace {
    fn default() -> Self {
        let deadline = Duration::from_secs(30);
        Self { deadline, surges: false, gap: Duration::ZERO, grace_period: None }
    }
}

impl Scenario {
    /// Returns the seed.
    #[must_use]
    pub fn seed(&self) -> u64 {
        self.seed
    }

    /// Returns the initial number of hosts.
    #[must_use]
    pub fn hosts(&self) -> usize {
        self.hosts
    }

    /// Returns the kinds of the planned events, for checks that hold only under some kinds.
    #[must_use]
    pub fn faults(&self) -> Faults {
        self.events.iter().fold(Faults::NONE, |kinds, event| kinds | event.kind)
    }
}

/// The duration of a lasting fault. All other faults are much shorter.
pub(super) const LASTING: Duration = Duration::from_secs(300);
