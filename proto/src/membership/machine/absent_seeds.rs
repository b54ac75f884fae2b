//! Absent seeds: the listed seeds that are no members. Any seed may form a successor, so the
//! cluster misses such a seed even if no member has ever heard from it.
//!
//! Each member judges by its own seeds. A seed that has left gracefully or was dismissed is
//! *excused*, until it asks to join, is a member again, or has disappeared from the seeds.

use std::time::{Duration, Instant};

use litemap::LiteMap;

use super::non_member_diagnostics::is_same_host_and_port;
use super::{MAX_SEEDS, Membership};
use crate::address::Address;
use crate::membership::seed_list::ListedSeed;

/// What a node knows about the seeds that are no members.
#[derive(Debug, Default)]
pub(super) struct AbsentSeeds {
    /// The latest resolution of the seeds, or `None` while the seeds are as the joiner got them.
    resolved: Option<Vec<ListedSeed>>,
    /// The listed seeds that lead to no member, as of the latest `update_absent_seeds`.
    absent: Vec<ListedSeed>,
    /// The excused addresses, each with the time since which no seed has led to it.
    excused: LiteMap<Address, Option<Instant>>,
    next_probe: Option<Instant>,
}

#[doc(hidden)]
impl Membership {
    /// Replaces the seeds that this node expects to be members.
    pub fn handle_listed_seeds(&mut self, mut seeds: Vec<ListedSeed>) {
        seeds.truncate(MAX_SEEDS);
        self.absent_seeds.resolved = Some(seeds);
        self.update_absent_seeds();
    }

    /// Returns whether absent seeds count, and come from lookups whose results may change.
    #[must_use]
    pub fn has_changing_seeds(&self) -> bool {
        self.misses_seeds() && self.absent_seeds.resolved.is_some()
    }

    /// Determines the absent seeds, and ends the excuses of the addresses that lead to a member.
    pub(super) fn update_absent_seeds(&mut self) {
        if !self.misses_seeds() {
            return;
        }
        let is_member = |address: &Address| {
            let mut members = self.gossip.members();
            members.any(|member| is_same_host_and_port(member.node().address(), address))
        };
        let (present, absent): (Vec<_>, _) =
            self.listed_seeds().into_iter().partition(|seed| seed.addresses().any(is_member));
        self.absent_seeds.absent = absent;
        self.absent_seeds.excused.retain(|address, _| {
            !is_member(address) && present.iter().all(|seed| seed.address != *address)
        });
    }

    /// Forgets the excuses of addresses that are no longer listed, and probes absent aliases.
    pub(super) fn review_absent_seeds(&mut self, now: Instant) {
        self.update_absent_seeds();
        let AbsentSeeds { absent, excused, next_probe, .. } = &mut self.absent_seeds;
        for (address, unlisted_since) in excused.iter_mut() {
            let is_listed = absent.iter().any(|seed| leads_to(seed, address));
            *unlisted_since = (!is_listed).then(|| unlisted_since.unwrap_or(now));
        }
        excused.retain(|_, since| since.is_none_or(|since| now < since + UNLISTED_MEMORY));
        if next_probe.is_some_and(|due| now < due) {
            return;
        }
        *next_probe = Some(now + self.settings.join.probe_interval);
        // An alias may lead to another member by now, which only a handshake reveals. The regular
        // probes go to the nodes that have answered before.
        let aliases = absent.iter().map(|seed| &seed.address);
        let aliases: Vec<_> = aliases.filter(|seed| !self.joiner.has_seed(seed)).cloned().collect();
        for alias in self.rng.choose_multiple(aliases, MAX_PROBES) {
            self.probe(alias);
        }
    }

    /// Stops missing the seeds that lead to `node`.
    pub(super) fn excuse_seed(&mut self, node: &Address) {
        if self.misses_seeds() {
            for address in self.spellings_of(node) {
                self.absent_seeds.excuse(address);
            }
        }
    }

    /// Ends the excuses of the seeds that lead to `node`.
    pub(super) fn revoke_excuse(&mut self, node: &Address) {
        if !self.absent_seeds.excused.is_empty() {
            for address in self.spellings_of(node) {
                self.absent_seeds.excused.remove(&address);
            }
        }
    }

    /// Returns whether absent seeds count. In exclusive mode, work always needs the backend.
    fn misses_seeds(&self) -> bool {
        self.tracks_losses() && !self.settings.failover.exclusive
    }

    /// Returns the seeds, except those that a join command has added, which may be mistyped.
    fn listed_seeds(&self) -> Vec<ListedSeed> {
        let mut seeds = self.absent_seeds.resolved.clone().unwrap_or_else(|| {
            let unresolved =
                |seed: &Address| ListedSeed { address: seed.clone(), nodes: Vec::new() };
            self.joiner.other_seeds().map(unresolved).collect()
        });
        if !self.joiner.is_started_by_command {
            seeds.retain(|seed| !self.joiner.is_command_only_seed(&seed.address));
        }
        seeds
    }

    /// Returns `node` and the seeds that lead to it. A new member knows an absent seed only by its
    /// listed address.
    fn spellings_of(&self, node: &Address) -> Vec<Address> {
        let seeds = self.listed_seeds().into_iter().filter(|seed| leads_to(seed, node));
        seeds.map(|seed| seed.address).chain([node.clone()]).collect()
    }
}

impl AbsentSeeds {
    /// Returns the seeds that the cluster misses.
    pub(super) fn missed(&self) -> impl Iterator<Item = &ListedSeed> {
        self.absent.iter().filter(|seed| !self.excused.contains_key(&seed.address))
    }

    pub(super) fn excused(&self) -> impl Iterator<Item = &Address> {
        self.excused.keys()
    }

    /// Returns the state with which the next incarnation starts. An excused seed may return while
    /// this node is no member, so excuses do not carry over.
    pub(super) fn for_next_incarnation(self) -> Self {
        Self { resolved: self.resolved, ..Self::default() }
    }

    fn excuse(&mut self, address: Address) {
        if self.excused.len() >= MAX_EXCUSED {
            let absent = &self.absent;
            self.excused.retain(|address, _| absent.iter().any(|seed| seed.address == *address));
        }
        self.excused.insert(address, None);
    }
}

fn leads_to(seed: &ListedSeed, node: &Address) -> bool {
    seed.addresses().any(|address| is_same_host_and_port(address, node))
}

/// The maximum number of excused addresses, which is well above the maximum number of seeds.
pub(super) const MAX_EXCUSED: usize = 256;
/// For how long an address that is not listed stays excused. A lookup may lag or omit a seed for a
/// moment, but an address that returns later belongs to another node, such as a new pod.
const UNLISTED_MEMORY: Duration = Duration::from_secs(60);
/// The maximum number of aliases that are probed per round.
const MAX_PROBES: usize = 3;
