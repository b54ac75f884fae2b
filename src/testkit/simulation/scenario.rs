//! The plan of a run, which a seed determines before the run begins.
//!
//! Each event carries all its random choices, so that removing one event changes no other.

use std::ops::Range;
use std::time::Duration;

use fastrand::Rng;

use super::{Faults, Simulation};
use crate::store::simulated::CommitFault;

/// The seed, the hosts and the planned events of a run, for [`Simulation::replay`].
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
    kind: Faults,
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
    CrashLoop { times: u32, uptime: Duration, downtime: Duration },
    Pause(Duration),
    Partition(Shape, Duration),
    FullRestart { gap: Duration },
    DatabaseOutage(Scope, Duration),
    SlowDatabase { delay: Duration, duration: Duration },
    FailedCommit(CommitFault),
    Operation(Operation, Pace),
    Passivation,
    SlowLinks { scope: Scope, delay: Duration, duration: Duration },
    Overload { stall: Duration, duration: Duration },
    ClockStep { by: Duration, is_ahead: bool, duration: Duration },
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

    pub(super) fn generate(simulation: &Simulation, seed: u64, horizon: Horizon) -> Self {
        let mut generator = Generator { rng: Rng::with_seed(seed), simulation, horizon };
        let hosts = generator.rng.usize(simulation.hosts.clone());
        let kinds = generator.kinds();
        let count = generator.rng.usize(1..=MAX_EVENTS);
        let events = (0..count).filter_map(|index| generator.event(&kinds, index)).collect();
        Self { seed, hosts, events }
    }
}

struct Generator<'a> {
    rng: Rng,
    simulation: &'a Simulation,
    horizon: Horizon,
}

impl Generator<'_> {
    /// Chooses the kinds of this run. With all kinds in every run, the frequent kinds would mask
    /// the bugs that need a long series of another kind.
    fn kinds(&mut self) -> Vec<Faults> {
        let mut kinds: Vec<_> = self.simulation.faults.kinds().collect();
        self.rng.shuffle(&mut kinds);
        kinds.truncate(self.pick([1, 2, 3, 5, usize::MAX]));
        kinds
    }

    fn event(&mut self, kinds: &[Faults], index: usize) -> Option<Event> {
        let kind = *self.rng.choice(kinds)?;
        let time = self.horizon.time.mul_f64(self.rng.f64());
        let commit = (self.horizon.commits > 0).then(|| self.rng.u64(1..=self.horizon.commits));
        let trigger = match (commit, self.rng.u8(..10)) {
            (_, _) if kind == Faults::FAILED_COMMITS => Trigger::Commit(commit?),
            (Some(commit), 0..5) => Trigger::Commit(commit),
            // Only an earlier event can change the membership.
            (_, 5..7) if index > 0 => {
                Trigger::MembershipChange { after: time, delay: self.millis(1..2_000) }
            }
            _ => Trigger::Time(time),
        };
        Some(Event {
            kind,
            trigger,
            position: self.rng.usize(..1 << 16),
            action: self.action(kind)?,
        })
    }

    fn action(&mut self, kind: Faults) -> Option<Action> {
        let scope = self.pick([Scope::OneHost, Scope::AllHosts]);
        let outage = self.millis(300..40_000);
        let duration = self.millis(3_000..40_000);
        Some(match kind {
            Faults::CRASHES => Action::Crash(self.crash()),
            Faults::CRASH_LOOPS => Action::CrashLoop {
                times: self.rng.u32(2..=12),
                uptime: self.millis(1_000..8_000),
                downtime: self.millis(200..3_000),
            },
            Faults::PAUSES => Action::Pause(self.millis(200..30_000)),
            Faults::PARTITIONS => Action::Partition(self.shape(), outage),
            Faults::FULL_RESTARTS => Action::FullRestart { gap: self.millis(10..3_000) },
            Faults::DATABASE_OUTAGES => Action::DatabaseOutage(scope, outage),
            Faults::SLOW_DATABASE => Action::SlowDatabase { delay: self.millis(20..750), duration },
            Faults::FAILED_COMMITS => Action::FailedCommit(self.pick([
                CommitFault::Lost,
                CommitFault::Unanswered,
                CommitFault::Refused,
            ])),
            Faults::PASSIVATION => Action::Passivation,
            Faults::SLOW_HOSTS if self.rng.bool() => {
                Action::Overload { stall: self.millis(50..600), duration }
            }
            Faults::SLOW_HOSTS => {
                Action::SlowLinks { scope: Scope::OneHost, delay: self.millis(50..600), duration }
            }
            Faults::SLOW_NETWORK => {
                Action::SlowLinks { scope: Scope::AllHosts, delay: self.millis(20..400), duration }
            }
            Faults::CLOCK_SKEW => Action::ClockStep {
                by: self.millis(500..30 * 86_400_000),
                is_ahead: self.rng.bool(),
                duration: self.millis(5_000..90_000),
            },
            _ => return self.operation(kind, scope),
        })
    }

    fn operation(&mut self, kind: Faults, scope: Scope) -> Option<Action> {
        let count = self.rng.usize(1..=3);
        let mut pace = Pace {
            deadline: Duration::from_secs(self.pick([10, 30])),
            surges: self.rng.bool(),
            gap: self.millis(1..10_000),
            grace_period: None,
        };
        let operation = match kind {
            Faults::RESTARTS => Operation::Restart(scope),
            Faults::DEPLOYS => Operation::Deploy {
                rollback_after: self.pick([None, Some(count), Some(usize::MAX)]),
            },
            Faults::SCALING => self.pick([Operation::ScaleOut(count), Operation::ScaleIn(count)]),
            Faults::EXPIRED_GRACE_PERIODS => {
                pace = Pace {
                    deadline: Pace::default().deadline,
                    grace_period: Some(self.millis(500..10_000)),
                    ..pace
                };
                self.pick([Operation::ScaleIn(count), Operation::Restart(scope)])
            }
            _ => return None,
        };
        Some(Action::Operation(operation, pace))
    }

    fn crash(&mut self) -> Crash {
        Crash {
            hosts: self.pick([1, 1, 1, 2, usize::MAX]),
            is_silent: self.rng.u8(..3) == 0,
            keeps_commit: self.rng.bool(),
            changes_address: self.rng.u8(..3) == 0 && self.simulation.has_lease_backend,
            downtime: self.millis(100..40_000),
        }
    }

    fn shape(&mut self) -> Shape {
        let split = Shape::Split(self.rng.usize(1..=3));
        self.pick([Shape::Unplugged, split, split, Shape::Outbound, Shape::Inbound, Shape::OneLink])
    }

    fn pick<T: Copy, const N: usize>(&mut self, choices: [T; N]) -> T {
        choices[self.rng.usize(..N)]
    }

    /// Draws a number of milliseconds, with about the same probability for each power of two.
    fn millis(&mut self, range: Range<u64>) -> Duration {
        loop {
            let bits = self.rng.u32(range.start.ilog2()..=range.end.ilog2());
            let millis = self.rng.u64(1 << bits..2 << bits);
            if range.contains(&millis) {
                return Duration::from_millis(millis);
            }
        }
    }
}

/// The maximum number of events in a run.
pub(super) const MAX_EVENTS: usize = 8;
