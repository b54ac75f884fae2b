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
pub(super) struct Alone {
    /// The time since which this leaving host has been waiting for a command.
    since: Option<Instant>,
    /// Whether this host has handed off shards without a command since its last report.
    has_given: bool,
    /// The round-robin offset, which ensures that a shard refused by one host is offered to the
    /// next.
    turn: usize,
}

impl Alone {
    pub(super) fn ordered(&mut self) {
        self.since = None;
    }

    pub(super) fn reported(&mut self) {
        self.has_given = false;
    }

    pub(super) fn has_given(&self) -> bool {
        self.has_given
    }
}

impl Host {
    /// Hands off a batch of shards if this host is leaving and has received no command for 3 s.
    ///
    /// `heirs` are the candidates for ownership: the hosts with the same offer.
    pub fn give_unasked(
        &mut self,
        now: Instant,
        heirs: &[UniqueAddress],
        steps: &mut Vec<HostStep>,
    ) {
        if !self.is_leaving || now < *self.alone.since.get_or_insert(now) + SILENCE {
            return;
        }
        let is_there =
            |it: &UniqueAddress| self.view.members.get(it).is_some_and(|it| it.is_reachable);
        if self.hand_offs.iter().any(|hand_off| !hand_off.is_pausing() && is_there(&hand_off.to)) {
            return;
        }
        let heirs: Vec<_> = heirs.iter().filter(|it| **it != self.own && is_there(it)).collect();
        self.alone.turn += 1;
        let next = heirs.iter().cycle().skip(self.alone.turn % heirs.len().max(1));
        let mut given = BTreeMap::<UniqueAddress, BTreeMap<u16, u64>>::new();
        for ((shard, number), heir) in self.open_shards().take(BATCH).zip(next) {
            let number = number.max(self.floor).saturating_add(1);
            given.entry((*heir).clone()).or_default().insert(shard, number);
        }
        for (to, shards) in given {
            self.alone.has_given = true;
            self.begin(now, shards, &to, steps);
        }
    }
}

/// How long a leaving host waits for a command. A running coordinator repeats its commands every
/// second.
const SILENCE: Duration = Duration::from_secs(3);
/// The maximum number of shards per batch.
const BATCH: usize = 256;
