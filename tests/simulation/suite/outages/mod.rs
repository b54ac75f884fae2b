//! Runs a small application under lasting faults, outsiders and lost commits, and checks what must
//! hold while those faults last. The variables of the [suite](super) apply.
//!
//! The application has only the accounts, counters, singletons and follower, on two to six hosts
//! with a lease backend. Besides `Exclusivity`, `OneCluster` and `Progress`, a run checks
//! `Liveness`, `Precedence` and `Independence`. `Liveness` applies after a fault has lasted for two
//! minutes, and lapses once an outsider has had the database to itself for 6 s.
//!
//! Some seeds use only a database URL, a named data centre, or a host without failover. After lost
//! commits, two clusters may overlap for 10 s, and `Durability` does not apply. A run with a host
//! without failover checks neither `Liveness`, `Exclusivity` nor `OneCluster`.

mod checks;

use std::collections::BTreeMap;

use tellwire::testkit::cluster::Seeds;
use tellwire::testkit::{Faults, Simulation};

use super::{HEALING_TIME, application, logs};

/// The settings of the hosts in a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Settings {
    Default,
    /// The hosts have only the URL of their database.
    Database,
    NamedDataCentre,
    /// The first host has turned failover off, so the cluster has no roster.
    OneWithoutFailover,
}

/// Guarantee: database-failover.
#[test]
fn cluster_serves_while_faults_last() {
    run(Seeds::from_environment(FAULT_GROUPS as u64).range());
}

/// In these seeds, a joiner is new to a partition, only young members or only a joiner reach the
/// database, an outsider reconnects first, a named data centre loses its first seed, and the only
/// node with the database reaches only part of the cluster.
#[test]
fn cluster_serves_in_rare_constellations() {
    run([151, 54, 20, 156, 69, 26, 366, 1295, 2306]);
}

fn run(seeds: impl IntoIterator<Item = u64>) {
    logs::install();
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for seed in seeds {
        let uses_directory = Settings::of(seed) == Settings::Database;
        groups.entry((seed % FAULT_GROUPS as u64, uses_directory)).or_default().push(seed);
    }
    let mut failed = Vec::new();
    for ((group, uses_directory), seeds) in groups {
        let simulation = simulation(faults_of(group));
        let simulation = if uses_directory { simulation.through_database() } else { simulation };
        for failure in simulation.failures(seeds, async |world| checks::run(&world).await) {
            eprintln!("{:?}: {failure}\n", Settings::of(failure.seed()));
            failed.push(failure.seed());
        }
    }
    assert!(failed.is_empty(), "failed seeds: {failed:?}");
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
            Settings::NamedDataCentre => builder.data_centre("north"),
            Settings::OneWithoutFailover if world.host() == Some(1) => {
                builder.setting("failover.enabled", "false")?
            }
            Settings::Default | Settings::Database | Settings::OneWithoutFailover => builder,
        })
    })
}

impl Settings {
    fn of(seed: u64) -> Self {
        match seed / FAULT_GROUPS as u64 % 10 {
            0 | 7 => Self::Database,
            4 => Self::NamedDataCentre,
            8 => Self::OneWithoutFailover,
            _ => Self::Default,
        }
    }
}

const FAULT_GROUPS: usize = 6;
