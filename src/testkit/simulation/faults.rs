//! The kinds of events in a simulation.

use std::fmt;
use std::ops::BitOr;

/// A set of the kinds of events that a [`Simulation`](super::Simulation) may inject.
///
/// Each seed enables a random subset of the set, so that some runs repeat a single kind and others
/// combine many. Combine sets with `|`, and remove kinds with [`without`](Self::without).
///
/// ```
/// use tellwire::testkit::Faults;
///
/// let faults = Faults::ORDINARY.without(Faults::SCALING) | Faults::CRASHES;
/// assert!(faults.contains(Faults::DEPLOYS) && !faults.contains(Faults::SCALING));
/// ```
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Faults(u32);

/// Declares a constant for each kind, and the list of all kinds.
macro_rules! kinds {
    ($($(#[$doc:meta])* $name:ident = $bit:literal;)*) => {
        impl Faults {
            $($(#[$doc])* pub const $name: Self = Self(1 << $bit);)*
        }

        const KINDS: &[(Faults, &str)] = &[$((Faults::$name, stringify!($name))),*];
    };
}

kinds! {
    /// The processes or machines of one, two or all hosts die, for up to 40 s. The hosts return at
    /// the same or at new addresses.
    CRASHES = 0;
    /// A host crashes a few seconds after each start, up to 12 times.
    CRASH_LOOPS = 1;
    /// A host is frozen for up to 30 s.
    PAUSES = 2;
    /// Hosts cannot reach each other for up to 40 s: in one or both directions, on some or all
    /// links.
    PARTITIONS = 3;
    /// All hosts restart gracefully, without waiting for each other.
    FULL_RESTARTS = 4;
    /// One host or all hosts cannot reach the database, for up to 40 s.
    DATABASE_OUTAGES = 5;
    /// Each round trip to the database takes up to 1.5 s.
    SLOW_DATABASE = 6;
    /// A commit is lost, stored without a response, or refused.
    FAILED_COMMITS = 7;
    /// One host, or each host in turn, restarts gracefully with a deadline of 10 or 30 s.
    RESTARTS = 8;
    /// The [second version](super::Simulation::upgrade_to) is rolled out, and may be rolled back
    /// during or after the rollout. Without a second version, the first is deployed again.
    DEPLOYS = 9;
    /// Up to three hosts are added, or up to three hosts leave together.
    SCALING = 10;
    /// Hosts leave or restart, and are killed after a grace period of up to 10 s.
    EXPIRED_GRACE_PERIODS = 11;
    /// The idle persistent entities are passivated early.
    PASSIVATION = 12;
    /// A host's messages are delayed by up to 0.6 s, or its runtime stalls repeatedly for as long.
    SLOW_HOSTS = 13;
    /// All messages are delayed by up to 0.4 s.
    SLOW_NETWORK = 14;
    /// A host's wall clock is ahead or behind, by up to a month.
    CLOCK_SKEW = 15;
    /// Any group of hosts cannot reach the database for up to a minute, or the database restarts.
    /// The hosts reconnect up to 3 s apart.
    GROUP_OUTAGES = 16;
    /// A crash, a pause, a partition or a database outage lasts for five minutes, or until
    /// [`settle`](super::World::settle). See [`endure`](super::World::endure).
    LASTING_FAULTS = 17;
    /// A crash, a pause, a partition or a database outage begins in the first 3 s of the hosts,
    /// before the test.
    EARLY_FAULTS = 18;
    /// All hosts are down for up to two days, of which all but 20 s are skipped.
    LONG_OUTAGES = 19;
    /// The clock of the database is set up to five days ahead: temporarily, or for good together
    /// with the clocks of all hosts.
    CLOCK_STEPS = 20;
    /// A single node without the application uses the same system name and lease backend.
    STRAYS = 21;
    /// A single node runs the application on the same database, without a lease backend.
    SECOND_DEPLOYMENTS = 22;
    /// A node without the application keeps asking to join, with settings that do not match.
    REFUSED_JOINERS = 23;
    /// The database fails over, and loses the commits of up to 3 s.
    DATABASE_FAILOVERS = 24;
    /// The database is restored under running hosts, from a backup that is up to 40 s old.
    RESTORES = 25;
}

impl Faults {
    /// No events, for a plain and fast test.
    pub const NONE: Self = Self(0);
    /// Crashes, crash loops, pauses, partitions and full restarts.
    pub const FAILURES: Self = Self::CRASHES
        .with(Self::CRASH_LOOPS)
        .with(Self::PAUSES)
        .with(Self::PARTITIONS)
        .with(Self::FULL_RESTARTS);
    /// Outages of the database, slow commits and failed commits.
    pub const DATABASE: Self =
        Self::DATABASE_OUTAGES.with(Self::SLOW_DATABASE).with(Self::FAILED_COMMITS);
    /// Restarts, deploys, scaling, expired grace periods and passivation. Restarts, deploys and
    /// scaling happen one after another, as under an orchestrator.
    pub const ORDINARY: Self = Self::RESTARTS
        .with(Self::DEPLOYS)
        .with(Self::SCALING)
        .with(Self::EXPIRED_GRACE_PERIODS)
        .with(Self::PASSIVATION);
    /// Slow hosts, a slow network and clock skew.
    pub const DEGRADATION: Self = Self::SLOW_HOSTS.with(Self::SLOW_NETWORK).with(Self::CLOCK_SKEW);
    /// Group outages, lasting and early faults, long outages and clock steps. Not part of
    /// [`ALL`](Self::ALL).
    pub const SEVERE: Self = Self::GROUP_OUTAGES
        .with(Self::LASTING_FAULTS)
        .with(Self::EARLY_FAULTS)
        .with(Self::LONG_OUTAGES)
        .with(Self::CLOCK_STEPS);
    /// Strays, second deployments and refused joiners, which run until
    /// [`settle`](super::World::settle). Not part of [`ALL`](Self::ALL).
    pub const OUTSIDERS: Self =
        Self::STRAYS.with(Self::SECOND_DEPLOYMENTS).with(Self::REFUSED_JOINERS);
    /// Failovers and restores, which lose acknowledged commits. Not part of [`ALL`](Self::ALL).
    pub const DATA_LOSS: Self = Self::DATABASE_FAILOVERS.with(Self::RESTORES);
    /// The default: failures, faults of the database, ordinary operations and degradation.
    pub const ALL: Self =
        Self::FAILURES.with(Self::DATABASE).with(Self::ORDINARY).with(Self::DEGRADATION);

    /// Returns the kinds that are in this set but not in `other`.
    #[must_use]
    pub const fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// Returns whether this set has all kinds of `other`.
    #[must_use]
    pub const fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// Returns each kind of this set, as a set of its own.
    pub(super) fn kinds(self) -> impl Iterator<Item = Self> {
        KINDS.iter().map(|(kind, _)| *kind).filter(move |kind| self.contains(*kind))
    }

    const fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl BitOr for Faults {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        self.with(other)
    }
}

impl fmt::Debug for Faults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kinds = KINDS.iter().filter(|(kind, _)| self.contains(*kind));
        let names: Vec<_> = kinds.map(|(_, name)| *name).collect();
        write!(f, "Faults({})", names.join(" | "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_cover_every_kind() {
        let groups = Faults::ALL | Faults::SEVERE | Faults::OUTSIDERS | Faults::DATA_LOSS;
        assert_eq!(groups.kinds().count(), KINDS.len());
    }
}
