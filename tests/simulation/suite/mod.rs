//! Runs a whole application under all kinds of events, and checks [`Property`].
//!
//! | Variable | Effect |
//! |---|---|
//! | `TELLWIRE_SEEDS=5000`, `TELLWIRE_SEED=17` | Selects the seeds |
//! | `TELLWIRE_PROPERTY=healing` | Fails on this property alone |
//! | `TELLWIRE_LOG=info` | Prints the log of each seed |
//!
//! The application has in-memory and persistent entities, posts, reminders, schedules, deletion, a
//! follower, singletons, groups, streams and a client. It runs on one to seven hosts, with and
//! without a lease backend, and without an operator. Some properties hold only under one group of
//! events. For example, only ordinary operations such as deploys must lose no tell. Successive
//! seeds therefore use different groups.
//!
//! `calendar`, `campaigns`, `limits`, `outages` and `publish` are separate applications. `billing`,
//! `payments`, `statements` and `tickets` each add a feature and its checks to the main
//! application.
//!
//! Only `campaigns` deploys changed types. The suite does not use shared state, death watch or
//! cron. No index is retired, and each index build fits into one page. The suite does not replace
//! `tests/durable/sharding/simulation.rs`, which aims faults at the steps of a handoff and accounts
//! for every tell, or the random test of entities without a roster.

mod application;
mod billing;
mod calendar;
mod campaigns;
mod ledger;
mod limits;
mod logs;
mod outages;
mod payments;
mod probes;
mod properties;
mod publish;
mod statements;
mod tickets;
mod workload;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use tellwire::BoxError;
use tellwire::testkit::cluster::Seeds;
use tellwire::testkit::simulation::{Failure, FailureKind, Scenario};
use tellwire::testkit::{Faults, Simulation, World};

use self::ledger::Ledger;
use self::properties::{GRACEFUL, Property};

/// The configuration of a run. Consecutive seeds take the configurations in turn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Configuration {
    faults: Faults,
    has_lease_backend: bool,
    has_roster: bool,
    /// Whether the hosts have only the URL of their database.
    uses_directory: bool,
}

/// The seeds in which a host was removed, or replaced at another address.
#[derive(Default)]
struct SeedsWithLostHosts(RefCell<BTreeSet<u64>>);

/// Notes whether a run has lost a host, also if `settle` ends the run.
struct LostHosts<'a>(&'a World, &'a SeedsWithLostHosts);

/// The kinds of events that a run may have. Some properties hold only within one of these groups.
const FAULT_GROUPS: [Faults; 8] = [
    Faults::ALL,
    Faults::ORDINARY,
    Faults::FAILURES,
    Faults::DEGRADATION,
    Faults::DATABASE,
    GRACEFUL,
    Faults::CRASH_LOOPS,
    Faults::GROUP_OUTAGES,
];
const CONFIGURATIONS: u64 = 2 * FAULT_GROUPS.len() as u64;

impl Configuration {
    fn of(seed: u64) -> Self {
        let index = usize::try_from(seed % CONFIGURATIONS).unwrap();
        let faults = FAULT_GROUPS[index % FAULT_GROUPS.len()];
        let has_lease_backend = index < FAULT_GROUPS.len();
        let uses_directory = has_lease_backend && seed % 5 == 3;
        Self { faults, has_lease_backend, has_roster: true, uses_directory }
    }

    fn simulation(self) -> Simulation {
        let simulation = Simulation::new(1, application::start)
            .upgrade_to(application::start)
            .without_operator();
        let simulation = simulation.hosts(1..=7).faults(self.faults).settle_timeout(HEALING_TIME);
        let simulation = simulation.configure(move |builder, _| {
            Ok(builder.setting("failover.enabled", &self.has_roster.to_string())?)
        });
        if self.uses_directory && self.has_roster {
            return simulation.through_database();
        }
        if self.has_lease_backend { simulation } else { simulation.without_lease_backend() }
    }
}

/// Guarantee: single-instance.
#[test]
fn properties_hold() {
    let seeds = Seeds::from_environment(CONFIGURATIONS).range();
    let lost = SeedsWithLostHosts::default();
    logs::install();
    let mut failed = Vec::new();
    let mut configurations = Vec::new();
    for configuration in seeds.clone().map(Configuration::of) {
        if configurations.contains(&configuration) {
            continue;
        }
        configurations.push(configuration);
        let seeds = seeds.clone().filter(|seed| Configuration::of(*seed) == configuration);
        let simulation = configuration.simulation();
        for failure in simulation.failures(seeds, async |world| check(&world, &lost).await) {
            if is_unexpected(&failure, &lost) {
                eprintln!("{failure}\n");
                failed.push(failure.seed());
            }
        }
    }
    assert!(failed.is_empty(), "failed seeds: {failed:?}");
}

#[test]
fn seeds_give_the_same_trace_twice() {
    for seed in Seeds::from_environment(3).range() {
        let traces = RefCell::new(Vec::new());
        let simulation = Configuration::of(seed).simulation();
        let test = async |world: World| {
            workload::run(&world).await;
            traces.borrow_mut().push((world.scenario().clone(), world.trace()));
            Ok(())
        };
        if let Some(failure) = simulation.failures([seed], test).next() {
            panic!("{failure}");
        }
        let (scenario, first) = traces.borrow_mut().pop().unwrap();
        simulation.replay(&scenario, test).unwrap();
        let (_, second) = traces.borrow_mut().pop().unwrap();
        let difference = first.lines().zip(second.lines()).find(|(first, second)| first != second);
        assert_eq!((difference, first.len()), (None, second.len()), "seed {seed}");
    }
}

/// Runs the workload and the final checks, and returns the first violation.
async fn check(world: &World, lost: &SeedsWithLostHosts) -> Result<(), BoxError> {
    let _logs = logs::capture(world);
    let ledger = world.shared::<Ledger>();
    let verdict = || {
        for (property, text) in ledger.violations() {
            if is_required(property, world.seed(), lost) {
                return Err(format!("{property:?} is violated: {text}").into());
            }
        }
        Ok(())
    };
    workload::run(world).await;
    verdict()?;
    properties::check_gaps(world, || longest_gap_without_roster(world.scenario()));
    verdict()?;
    let lost_hosts = LostHosts(world, lost);
    world.settle().await;
    drop(lost_hosts);
    properties::check_end(world).await;
    verdict()
}

/// Repeats a run without a roster, on another thread because a thread has only one runtime.
fn longest_gap_without_roster(scenario: &Scenario) -> Duration {
    let configuration = Configuration { has_roster: false, ..Configuration::of(scenario.seed()) };
    let repeat = || {
        let gap = RefCell::default();
        let result = configuration.simulation().replay(scenario, async |world| {
            workload::run(&world).await;
            gap.replace(world.shared::<Ledger>().longest_gap_without_backlog().1);
            Ok(())
        });
        result.unwrap();
        gap.into_inner()
    };
    std::thread::scope(|scope| scope.spawn(repeat).join().unwrap())
}

fn is_unexpected(failure: &Failure, lost: &SeedsWithLostHosts) -> bool {
    let property = match failure.kind() {
        _ if !failure.is_reproducible() => return true,
        FailureKind::NotHealed => Property::Healing,
        FailureKind::Parked => Property::NeverParked,
        FailureKind::Overdue => Property::Progress,
        _ => return true,
    };
    is_required(property, failure.seed(), lost)
}

/// Returns whether a property must hold for a seed.
fn is_required(property: Property, seed: u64, lost: &SeedsWithLostHosts) -> bool {
    let has_lease_backend = Configuration::of(seed).has_lease_backend;
    let applies = match property {
        Property::Healing => has_lease_backend || !lost.0.borrow().contains(&seed),
        Property::OneCluster => has_lease_backend,
        _ => true,
    };
    applies && is_selected(property)
}

fn is_selected(property: Property) -> bool {
    std::env::var("TELLWIRE_PROPERTY").ok().is_none_or(|name| Property::named(&name) == property)
}

fn loses_commits(world: &World) -> bool {
    let faults = world.scenario().faults();
    faults.without(Faults::DATA_LOSS) != faults
}

impl Drop for LostHosts<'_> {
    fn drop(&mut self) {
        let Self(world, lost) = self;
        let current = BTreeSet::from_iter(world.hosts());
        if !world.shared::<Ledger>().entries().hosts.is_subset(&current) {
            lost.0.borrow_mut().insert(world.seed());
        }
    }
}

/// How long the cluster may take to serve again after the faults have ended.
const HEALING_TIME: Duration = Duration::from_secs(60);
