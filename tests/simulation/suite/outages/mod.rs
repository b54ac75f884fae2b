//! Runs a small application under lasting faults, outsiders and lost commits, and checks what must
//! hold while those faults last. The variables of the [suite](super) apply.

mod checks;
mod known;

use std::cell::RefCell;
use std::collections::BTreeMap;

use tellwire::testkit::cluster::Seeds;
use tellwire::testkit::{Faults, Simulation};

use self::known::KnownFailure;
use super::{HEALING_TIME, application, logs};

/// The settings of the hosts in a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Settings {
    Default,
    Exclusive,
    NamedDataCentre,
    /// The first host has turned failover off, so the cluster has no roster.
    OneWithoutFailover,
}

/// The seeds that have met each known failure.
type Findings = RefCell<BTreeMap<KnownFailure, Vec<u64>>>;

#[test]
fn cluster_serves_while_faults_last() {
    let findings = run(Seeds::from_environment(FAULT_GROUPS as u64).range());
    for (failure, seeds) in findings {
        eprintln!("known failure {failure:?}: seeds {seeds:?}");
    }
}

/// A fix must remove its entry from the list, so that the suite then requires the property.
#[test]
fn known_failures_still_occur() {
    for (failure, seed) in known::EXAMPLES {
        let findings = run(seed..seed + 1);
        assert!(findings.contains_key(&failure), "seed {seed} no longer shows {failure:?}");
    }
}

/// Runs the seeds, and returns their known failures. Panics after any other failure.
fn run(seeds: std::ops::Range<u64>) -> BTreeMap<KnownFailure, Vec<u64>> {
    logs::install();
    let findings = Findings::default();
    let mut failed = Vec::new();
    for first in seeds.clone().take(FAULT_GROUPS) {
        let seeds = (first..seeds.end).step_by(FAULT_GROUPS);
        let test = async |world| checks::run(&world, &findings).await;
        for failure in simulation(faults_of(first)).failures(seeds, test) {
            eprintln!("{:?}: {failure}\n", Settings::of(failure.seed()));
            failed.push(failure.seed());
        }
    }
    let findings = findings.into_inner();
    assert!(failed.is_empty(), "failed seeds: {failed:?}; known failures: {findings:?}");
    findings
}

fn faults_of(seed: u64) -> Faults {
    let joins = Faults::SCALING | Faults::RESTARTS;
    match seed % FAULT_GROUPS as u64 {
        0 | 1 => Faults::LASTING_FAULTS,
        2 => Faults::LASTING_FAULTS | Faults::GROUP_OUTAGES | Faults::CRASHES | joins,
        3 => Faults::OUTSIDERS | Faults::GROUP_OUTAGES | Faults::SCALING,
        4 => Faults::EARLY_FAULTS,
        _ => Faults::DATA_LOSS | Faults::PARTITIONS | Faults::CRASHES,
    }
}

fn simulation(faults: Faults) -> Simulation {
    let simulation = Simulation::new(1, application::start_core).without_operator();
    let simulation = simulation.hosts(2..=6).faults(faults).settle_timeout(2 * HEALING_TIME);
    simulation.configure(|builder, world| {
        Ok(match Settings::of(world.seed()) {
            _ if world.host().is_none_or(|host| world.outsiders().contains(&host)) => builder,
            Settings::Exclusive => builder.setting("failover.exclusive", "true")?,
            Settings::NamedDataCentre => builder.data_centre("north"),
            Settings::OneWithoutFailover if world.host() == Some(1) => {
                builder.setting("failover.enabled", "false")?
            }
            Settings::Default | Settings::OneWithoutFailover => builder,
        })
    })
}

impl Settings {
    fn of(seed: u64) -> Self {
        match seed / FAULT_GROUPS as u64 % 10 {
            2 | 6 => Self::Exclusive,
            4 => Self::NamedDataCentre,
            8 => Self::OneWithoutFailover,
            _ => Self::Default,
        }
    }
}

const FAULT_GROUPS: usize = 6;
