//! Runs a whole application under all kinds of events, and checks [`Property`].
//!
//! | Variable | Effect |
//! |---|---|
//! | `TELLWIRE_SEEDS=5000`, `TELLWIRE_SEED=17` | Selects the seeds |
//! | `TELLWIRE_PROPERTY=healing` | Fails on this property alone, even if the failure is known |
//! | `TELLWIRE_LOG=info` | Prints the log of each seed |

mod application;
mod ledger;
mod logs;
mod probes;
mod properties;
mod workload;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tellwire::testkit::cluster::Seeds;
use tellwire::testkit::simulation::{BoxError, Failure, FailureKind, Scenario};
use tellwire::testkit::{Faults, Simulation, World};

use self::ledger::Ledger;
use self::properties::{GRACEFUL, KNOWN_FAILURES, Property};

/// The configuration of a run. Consecutive seeds take the configurations in turn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Configuration {
    faults: Faults,
    has_lease_backend: bool,
    has_roster: bool,
}

/// What the suite has seen so far.
#[derive(Default)]
struct Tally {
    /// The seeds that have violated each property in a known way.
    known: RefCell<BTreeMap<Property, BTreeSet<u64>>>,
    /// The seeds in which a host was removed, or replaced at another address.
    with_lost_hosts: RefCell<BTreeSet<u64>>,
}

/// Notes whether a run has lost a host, also if `settle` ends the run.
struct LostHosts<'a>(&'a World, &'a Tally);

/// The kinds of events that a run may have. Some properties hold only within one of these groups.
const FAULT_GROUPS: [Faults; 7] = [
    Faults::ALL,
    Faults::ORDINARY,
    Faults::FAILURES,
    Faults::DEGRADATION,
    Faults::DATABASE,
    GRACEFUL,
    Faults::CRASH_LOOPS,
];
const CONFIGURATIONS: u64 = 2 * FAULT_GROUPS.len() as u64;

impl Configuration {
    fn of(seed: u64) -> Self {
        let index = usize::try_from(seed % CONFIGURATIONS).unwrap();
        let faults = FAULT_GROUPS[index % FAULT_GROUPS.len()];
        Self { faults, has_lease_backend: index < FAULT_GROUPS.len(), has_roster: true }
    }

    fn simulation(self) -> Simulation {
        let simulation = Simulation::new(1, application::start)
            .upgrade_to(application::start)
            .without_operator();
        let simulation = simulation.hosts(1..=7).faults(self.faults).settle_timeout(HEALING_TIME);
        let simulation = simulation.configure(move |builder, world| {
            let is_exclusive =
                self.has_lease_backend && world.host().is_some() && world.seed() % 5 == 4;
            let builder = builder.setting("failover.enabled", &self.has_roster.to_string())?;
            Ok(builder
                .setting("failover.exclusive", &(is_exclusive && self.has_roster).to_string())?)
        });
        if self.has_lease_backend { simulation } else { simulation.without_lease_backend() }
    }
}

#[test]
fn properties_hold_apart_from_known_failures() {
    let seeds = Seeds::from_environment(CONFIGURATIONS).range();
    let tally = Tally::default();
    logs::install();
    let mut failed = Vec::new();
    for configuration in seeds.clone().take(2 * FAULT_GROUPS.len()).map(Configuration::of) {
        let seeds = seeds.clone().filter(|seed| Configuration::of(*seed) == configuration);
        let simulation = configuration.simulation();
        for failure in simulation.failures(seeds, async |world| check(&world, &tally).await) {
            if is_unexpected(&failure, &tally) {
                eprintln!("{failure}\n");
                failed.push(failure.seed());
            }
        }
    }
    let known = tally.known.take();
    for (property, seeds) in &known {
        let examples: Vec<_> = seeds.iter().take(12).collect();
        eprintln!("known failure of {property:?} in {} seeds, such as {examples:?}", seeds.len());
    }
    assert!(failed.is_empty(), "failed seeds: {failed:?}");
    if seeds.end - seeds.start >= SEEDS_TO_FIND_ALL {
        let missing: Vec<_> =
            KNOWN_FAILURES.iter().filter(|each| !known.contains_key(each)).collect();
        assert!(missing.is_empty(), "no seed violates {missing:?}; update `KNOWN_FAILURES`");
    }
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

/// Runs the workload and the final checks, and returns the first violation that is not known.
async fn check(world: &World, tally: &Tally) -> Result<(), BoxError> {
    let _logs = logs::capture(world);
    let ledger = world.shared::<Ledger>();
    let verdict = || {
        for (property, text) in ledger.violations() {
            if is_reported(property, world.scenario(), tally) {
                return Err(format!("{property:?} is violated: {text}").into());
            }
        }
        Ok(())
    };
    workload::run(world).await;
    verdict()?;
    properties::check_gaps(world, || longest_gap_without_roster(world.scenario()));
    verdict()?;
    let lost_hosts = LostHosts(world, tally);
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
            gap.replace(world.shared::<Ledger>().longest_gap().1);
            Ok(())
        });
        result.unwrap();
        gap.into_inner()
    };
    std::thread::scope(|scope| scope.spawn(repeat).join().unwrap())
}

fn is_unexpected(failure: &Failure, tally: &Tally) -> bool {
    let property = match failure.kind() {
        _ if !failure.is_reproducible() => return true,
        FailureKind::NotHealed => Property::Healing,
        FailureKind::Parked => Property::NeverParked,
        FailureKind::Overdue => Property::Progress,
        _ => return true,
    };
    is_reported(property, failure.scenario(), tally)
}

/// Returns whether a violation fails the suite. Otherwise adds the violation to the tally.
fn is_reported(property: Property, scenario: &Scenario, tally: &Tally) -> bool {
    let is_reported = match std::env::var("TELLWIRE_PROPERTY") {
        Ok(name) => Property::named(&name) == property,
        Err(_) => {
            let has_lost_hosts = tally.with_lost_hosts.borrow().contains(&scenario.seed());
            let may_stay_down = has_lost_hosts
                || !Configuration::of(scenario.seed()).has_lease_backend
                    && scenario.faults().contains(Faults::CRASHES);
            !KNOWN_FAILURES.contains(&property) || property == Property::Healing && !may_stay_down
        }
    };
    if !is_reported {
        tally.known.borrow_mut().entry(property).or_default().insert(scenario.seed());
    }
    is_reported
}

impl Drop for LostHosts<'_> {
    fn drop(&mut self) {
        let Self(world, tally) = self;
        let current = BTreeSet::from_iter(world.hosts());
        if !world.shared::<Ledger>().entries().hosts.is_subset(&current) {
            tally.with_lost_hosts.borrow_mut().insert(world.seed());
        }
    }
}

/// The number of seeds within which the suite must find each known failure.
const SEEDS_TO_FIND_ALL: u64 = 1_000;
/// How long the cluster may take to serve again after the faults have ended.
const HEALING_TIME: Duration = Duration::from_secs(60);
