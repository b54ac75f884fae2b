//! Derives the scenario of a run from its seed.

use std::ops::Range;
use std::time::Duration;

use fastrand::Rng;

use super::scenario::{
    Action, Crash, DataLoss, Event, Group, GroupOutage, Horizon, LASTING, Operation, Outsider,
    Pace, Scenario, Scope, Shape, Trigger,
};
use super::{Faults, Simulation};
use crate::store::simulated::CommitFault;

impl Scenario {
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
            (_, _) if kind == Faults::EARLY_FAULTS => Trigger::Start(self.millis(1..3_000)),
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
            _ if Faults::ORDINARY.contains(kind) => return self.operation(kind, scope),
            _ => return self.rare_action(kind),
        })
    }

    fn rare_action(&mut self, kind: Faults) -> Option<Action> {
        let downtime = self.millis(500..20_000);
        Some(match kind {
            Faults::GROUP_OUTAGES => {
                let duration = self.millis(4_000..60_000);
                self.group_outage(duration)
            }
            Faults::LASTING_FAULTS => self.lasting_fault(),
            Faults::EARLY_FAULTS => {
                let kinds =
                    [Faults::CRASHES, Faults::PAUSES, Faults::PARTITIONS, Faults::DATABASE_OUTAGES];
                let kind = self.pick(kinds);
                return self.action(kind);
            }
            Faults::LONG_OUTAGES => Action::LongOutage(self.millis(HOUR_MS..48 * HOUR_MS)),
            Faults::CLOCK_STEPS => Action::ServerClockStep {
                by: self.millis(24 * HOUR_MS..120 * HOUR_MS),
                duration: self.rng.bool().then(|| self.millis(5_000..90_000)),
            },
            Faults::STRAYS => Action::Outsider(Outsider::Stray),
            Faults::SECOND_DEPLOYMENTS => Action::Outsider(Outsider::SecondDeployment),
            Faults::REFUSED_JOINERS => Action::Outsider(Outsider::RefusedJoiner),
            Faults::DATABASE_FAILOVERS => Action::DataLoss(DataLoss {
                lost: self.millis(50..3_000),
                downtime,
                is_restore: false,
            }),
            Faults::RESTORES => Action::DataLoss(DataLoss {
                lost: self.millis(3_000..40_000),
                downtime,
                is_restore: true,
            }),
            _ => return None,
        })
    }

    fn lasting_fault(&mut self) -> Action {
        match self.rng.u8(..8) {
            0 => Action::Crash(Crash {
                hosts: self.pick([1, 1, 2]),
                downtime: LASTING,
                ..self.crash()
            }),
            1 => Action::Pause(LASTING),
            2 => Action::Partition(self.shape(), LASTING),
            3 | 4 => Action::Isolation { is_replaced: self.rng.u8(..3) > 0 },
            _ => self.group_outage(LASTING),
        }
    }

    fn group_outage(&mut self, duration: Duration) -> Action {
        let oldest = Group::Oldest(self.pick([1, 2, 3, 3]));
        let random = Group::Random(self.rng.u64(..));
        let all = self.pick([Group::All, Group::All, Group::ServerRestart]);
        // A lasting outage of all hosts would leave nothing to check.
        let common = if duration < LASTING { all } else { Group::Connected };
        Action::GroupOutage(GroupOutage {
            group: self.pick([oldest, random, Group::Connected, common, common]),
            duration,
            spread: self.millis(500..3_000),
            order: self.rng.u64(..),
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
const MAX_EVENTS: usize = 8;
const HOUR_MS: u64 = 3_600_000;
