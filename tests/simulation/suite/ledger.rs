//! What the client was promised and what the handlers have seen, outside all simulated processes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, SystemTime};

use tellwire::membership::ClusterId;
use tokio::time::Instant;

use super::probes::Target;
use super::properties::Property;
use super::{payments, tickets};

#[derive(Default)]
pub(super) struct Ledger(Mutex<Entries>);

#[derive(Default)]
pub(super) struct Entries {
    /// The first violation of each property.
    violations: BTreeMap<Property, String>,
    /// The first violation of each property that holds only under ordinary operations.
    pub(super) costs: BTreeMap<Property, String>,
    /// The instance that was polled last, by name and cluster.
    polled: BTreeMap<(String, Option<ClusterId>), Instance>,
    /// The cluster that polled each name last, and the time at which it took over from another.
    running_in: BTreeMap<String, (ClusterId, Option<(ClusterId, Instant)>)>,
    /// The idempotency token of each credit.
    tokens: BTreeMap<u64, u128>,
    /// The longest time from the due time of a credit to its first attempt.
    pub(super) lateness: Duration,
    /// The events that the follower has delivered.
    pub(super) events: BTreeSet<u64>,
    /// The longest time for which each target did not answer.
    pub(super) gaps: BTreeMap<Target, Duration>,
    pub(super) promises: Promises,
    pub(super) payments: payments::History,
    pub(super) tickets: tickets::History,
    /// The hosts that have ever started.
    pub(super) hosts: BTreeSet<usize>,
    /// The number of times that a host has started.
    pub(super) starts: usize,
    /// How long two clusters may run the same work.
    pub(super) allowed_overlap: Duration,
    /// The first and the last time at which two clusters were seen in the latest overlap.
    overlap: Option<(Instant, Instant)>,
    /// Whether an outsider has had the database to itself for long enough to take over.
    pub(super) may_be_displaced: bool,
    pub(super) has_finished_work: bool,
    /// Whether the deployment has ever had a single host, whose restart must interrupt the service.
    pub(super) has_had_one_host: bool,
}

/// The requests that were acknowledged, and the tells that were accepted.
#[derive(Default, Clone)]
pub(super) struct Promises {
    pub(super) appends: BTreeSet<u64>,
    pub(super) told_appends: BTreeSet<u64>,
    pub(super) transfers: BTreeSet<u64>,
    pub(super) reminders: BTreeSet<u64>,
    pub(super) increments: u64,
    /// The orders whose payment was stored before their deadline.
    pub(super) paid_orders: Vec<String>,
    pub(super) forgotten_orders: Vec<String>,
}

/// An instance of an entity or a singleton.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Instance {
    pub(super) host: usize,
    pub(super) token: u64,
}

impl Ledger {
    pub(super) fn entries(&self) -> MutexGuard<'_, Entries> {
        self.0.lock().unwrap()
    }

    pub(super) fn violate(&self, property: Property, text: String) {
        self.entries().violations.entry(property).or_insert(text);
    }

    /// Records something that violates `property` if the run has only ordinary operations.
    pub(super) fn add_cost(&self, property: Property, text: String) {
        self.entries().costs.entry(property).or_insert(text);
    }

    pub(super) fn violations(&self) -> BTreeMap<Property, String> {
        self.entries().violations.clone()
    }

    pub(super) fn is_working(&self) -> bool {
        !self.entries().has_finished_work
    }

    /// Checks a poll. The guarantee holds within a cluster.
    pub(super) fn add_poll(&self, name: String, cluster: Option<ClusterId>, instance: Instance) {
        if let Some(cluster) = cluster {
            self.check_cluster(&name, cluster);
        }
        let last = self.entries().polled.insert((name.clone(), cluster), instance);
        if let Some(last) = last.filter(|last| *last != instance && last.token >= instance.token) {
            let text = format!("`{name}` was polled as {instance:?} after {last:?}");
            self.violate(Property::Exclusivity, text);
        }
    }

    /// Checks that two clusters do not take turns. A suspended cluster may resume much later.
    fn check_cluster(&self, name: &str, cluster: ClusterId) {
        let mut entries = self.entries();
        let (last, before) = entries.running_in.entry(name.to_owned()).or_insert((cluster, None));
        if *last == cluster {
            return;
        }
        let other = std::mem::replace(last, cluster);
        let earlier = before.replace((other, Instant::now()));
        if earlier.is_none_or(|(earlier, at)| earlier != cluster || at.elapsed() >= OVERLAP_TIME) {
            return;
        }
        let ongoing = entries.overlap.filter(|(_, last)| last.elapsed() < OVERLAP_TIME);
        let began = ongoing.map_or_else(Instant::now, |(began, _)| began);
        entries.overlap = Some((began, Instant::now()));
        if began.elapsed() >= entries.allowed_overlap {
            let text = format!("`{name}` runs in {cluster} and in {other}");
            entries.violations.entry(Property::OneCluster).or_insert(text);
        }
    }

    /// Checks an attempt to handle a stored message.
    pub(super) fn add_attempt(&self, id: u64, token: u128, due: SystemTime, now: SystemTime) {
        let earlier = self.entries().tokens.insert(id, token);
        if earlier.is_some_and(|earlier| earlier != token) {
            self.violate(Property::Durability, format!("credit {id} got a second token"));
        }
        match now.duration_since(due) {
            Ok(lateness) if earlier.is_none() => {
                let mut entries = self.entries();
                entries.lateness = entries.lateness.max(lateness);
            }
            Err(early) if early.duration() > CLOCK_ERROR => {
                let text = format!("credit {id} was handled {:?} early", early.duration());
                self.violate(Property::NeverEarly, text);
            }
            _ => {}
        }
    }

    pub(super) fn add_event(&self, id: u64) {
        self.entries().events.insert(id);
    }

    pub(super) fn add_gap(&self, target: Target, gap: Duration) {
        let mut entries = self.entries();
        let longest = entries.gaps.entry(target).or_default();
        *longest = gap.max(*longest);
    }

    pub(super) fn longest_gap(&self) -> (Target, Duration) {
        self.longest_gap_of(|_| true)
    }

    /// Returns the longest gap apart from those of accounts. On a slow host, an account also waits
    /// for its own backlog, which differs between any two runs.
    pub(super) fn longest_gap_without_backlog(&self) -> (Target, Duration) {
        self.longest_gap_of(|target| !matches!(target, Target::Account(_)))
    }

    fn longest_gap_of(&self, is_included: impl Fn(&Target) -> bool) -> (Target, Duration) {
        let gaps = self.entries().gaps.clone().into_iter();
        gaps.filter(|(target, _)| is_included(target)).max_by_key(|(_, gap)| *gap).unwrap()
    }
}

/// The largest error of a host's estimate of the database's time, which is the slowest round trip.
const CLOCK_ERROR: Duration = Duration::from_millis(1_600);
/// Longer than the time between two polls of a running singleton.
const OVERLAP_TIME: Duration = Duration::from_secs(1);
