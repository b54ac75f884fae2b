//! Handoff without a coordinator: a leaving host chooses the new owners of its shards itself.
//!
//! This is necessary when the coordinator's node has crashed, and the next coordinator would start
//! after the shutdown deadline. Such a handoff is as safe as a delayed command from the previous
//! coordinator. The new epochs are below the number of the next query, so a member that has
//! answered that query refuses the shards.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::{Host, HostStep};
use crate::address::UniqueAddress;

/// The state of handoffs without a coordinator.
#[derive(Debug, Default)]
pub(super) struct UncoordinatedHandoff {
    /// The time since which this leaving host has been waiting for a command.
    waiting_since: Option<Instant>,
    /// Whether this host has handed off shards without a command since its last report.
    has_handed_off: bool,
    /// The round-robin offset, which ensures that a shard refused by one host is offered to the
    /// next.
    round_robin_offset: usize,
}

impl UncoordinatedHandoff {
    pub(super) fn record_command(&mut self) {
        self.waiting_since = None;
    }

    pub(super) fn record_report(&mut self) {
        self.has_handed_off = false;
    }

    pub(super) fn has_handed_off(&self) -> bool {
        self.has_handed_off
    }
}

impl Host {
    /// Hands off a batch of shards if this host is leaving and has received no command for 3 s.
    ///
    /// `candidates` are the candidates for ownership: the hosts with the same offer.
    pub fn give_unasked(
        &mut self,
        now: Instant,
        candidates: &[UniqueAddress],
        steps: &mut Vec<HostStep>,
    ) {
        if !self.is_leaving
            || now < *self.uncoordinated.waiting_since.get_or_insert(now) + COORDINATOR_TIMEOUT
        {
            return;
        }
        let is_reachable = |member: &UniqueAddress| {
            self.view.members.get(member).is_some_and(|info| info.is_reachable)
        };
        if self.handoffs.iter().any(|handoff| !handoff.is_pausing() && is_reachable(&handoff.to)) {
            return;
        }
        let candidates: Vec<_> = candidates
            .iter()
            .filter(|member| **member != self.local && is_reachable(member))
            .collect();
        self.uncoordinated.round_robin_offset += 1;
        let targets = candidates
            .iter()
            .cycle()
            .skip(self.uncoordinated.round_robin_offset % candidates.len().max(1));
        let mut handoffs = BTreeMap::<UniqueAddress, BTreeMap<u16, u64>>::new();
        for ((shard, epoch), target) in self.open_shards().take(MAX_BATCH_SHARDS).zip(targets) {
            let epoch = epoch.max(self.epoch_floor).saturating_add(1);
            handoffs.entry((*target).clone()).or_default().insert(shard, epoch);
        }
        for (to, shards) in handoffs {
            self.uncoordinated.has_handed_off = true;
            self.begin_handoff(now, shards, &to, steps);
        }
    }
}

/// How long a leaving host waits for a command. A running coordinator repeats its commands every
/// second.
const COORDINATOR_TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum number of shards per batch.
const MAX_BATCH_SHARDS: usize = 256;
