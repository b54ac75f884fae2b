//! The addresses that the joiner contacts: seeds, seed names and other known nodes.

use std::time::Instant;

use super::{JoinStep, Joiner, Stage};
use crate::address::Address;
use crate::membership::seed_list::SeedList;
use crate::membership::sets::set_of;
use crate::membership::voters::MAX_REPORTS;

impl Joiner {
    /// Sets the initial seeds.
    pub(in crate::membership) fn set_seeds(&mut self, seeds: Vec<Address>) {
        self.seed_list = SeedList { begun: seeds, told: Vec::new() };
        self.reload_seeds();
    }

    /// Adds the seeds of a join command, replacing the seeds of any earlier command.
    pub(in crate::membership) fn add_seeds(&mut self, seeds: Vec<Address>) {
        self.command_only_seeds =
            seeds.iter().filter(|seed| !self.seed_list.begun.contains(seed)).cloned().collect();
        self.seed_list.told = seeds;
        self.reload_seeds();
    }

    /// Takes over the seeds of an earlier search. A formation command does not carry over.
    pub(in crate::membership) fn inherit_seeds(&mut self, previous: Self) {
        (self.seeds, self.seed_names, self.is_listed) =
            (previous.seeds, previous.seed_names, previous.is_listed);
        (self.seed_list.begun, self.command_only_seeds) =
            (previous.seed_list.begun, previous.command_only_seeds);
        self.is_started_by_command = previous.is_started_by_command;
        self.rule = previous.rule;
    }

    /// Replaces the seeds with their resolved addresses, and immediately contacts the new seeds.
    ///
    /// The seed timeout restarts, so that newly found seeds have time to answer before this node
    /// forms a cluster.
    pub(in crate::membership) fn handle_resolved_seeds(
        &mut self,
        now: Instant,
        seeds: Vec<Address>,
        seed_names: Vec<Address>,
    ) {
        self.seed_names = seed_names;
        if seeds == self.seeds {
            return;
        }
        if self.seeds.is_empty() && self.seed_list.begun.is_empty() {
            // These are the first seeds that the node learns of, so treat them as the configured
            // list.
            (self.is_listed, self.seed_list.begun) =
                (seeds.contains(&self.self_address), seeds.clone());
        }
        // The seed that failed authentication may have been removed from the list. If not, the
        // failure is reported again.
        self.has_auth_failure &= self.seeds.iter().all(|seed| seeds.contains(seed));
        let previous = std::mem::replace(&mut self.seeds, seeds);
        if let Stage::Asking { since, non_members, .. } = &mut self.stage {
            *since = now;
            non_members.retain(|seed| self.seeds.contains(seed));
            let new = self
                .seeds
                .iter()
                .filter(|seed| **seed != self.self_address && !previous.contains(seed));
            self.steps.extend(new.cloned().map(JoinStep::SendInitJoin));
            self.form_if_alone(now);
        }
    }

    /// Adds nodes to contact from the next round on, if this node is rejoining.
    pub(in crate::membership) fn refer_to<'a>(&mut self, nodes: impl Iterator<Item = &'a Address>) {
        let Some(rejoin) = &mut self.rejoin else { return };
        let own = &self.self_address;
        for node in nodes.filter(|node| *node != own && node.system() == own.system()) {
            if rejoin.referred.len() < MAX_REPORTS {
                rejoin.referred.insert(node.clone());
            }
        }
    }

    /// Returns the seeds other than this node.
    pub(in crate::membership) fn other_seeds(&self) -> impl Iterator<Item = &Address> {
        self.seeds.iter().filter(|seed| **seed != self.self_address)
    }

    /// Returns the seed that may form a cluster.
    pub(in crate::membership) fn first_seed(&self) -> Option<&Address> {
        self.seeds.first()
    }

    /// Returns whether `address` is a seed.
    pub(in crate::membership) fn has_seed(&self, address: &Address) -> bool {
        self.seeds.contains(address)
    }

    /// Returns whether a seed was listed only by a join command, and may therefore be mistyped.
    pub(in crate::membership) fn is_command_only_seed(&self, seed: &Address) -> bool {
        self.is_started_by_command || self.command_only_seeds.contains(seed)
    }

    /// Returns whether `seeds` equals the most recently given seed list, and the list is not a
    /// consumed formation command.
    pub(in crate::membership) fn is_latest(&self, seeds: &[Address]) -> bool {
        let is_consumed = self.seed_list.is_formation_requested(&self.self_address)
            && !self.has_formation_command;
        self.seed_list.latest() == seeds && !is_consumed
    }

    /// Returns whether this node has sent a request to `address`, so that a reply is expected.
    pub(in crate::membership) fn has_contacted(&self, address: &Address) -> bool {
        self.is_contacting(address) || self.contacts.contains(address)
    }

    /// Returns whether this node is currently asking `address` for admission.
    pub(in crate::membership) fn is_contacting(&self, address: &Address) -> bool {
        !matches!(self.stage, Stage::Idle) && self.targets().contains(address)
    }

    /// Returns the addresses to contact: the seeds in order, followed by the other known nodes.
    pub(super) fn targets(&self) -> Vec<Address> {
        let mut targets: Vec<_> = self.other_seeds().chain(&self.seed_names).cloned().collect();
        let seeds = set_of(targets.iter().cloned());
        let former = self.rejoin.iter().flat_map(|rejoin| rejoin.former().chain(&rejoin.referred));
        let others =
            set_of(former.chain(self.answers().contacts()).chain(&self.members_before_move));
        targets.extend(others.into_iter().filter(|address| !seeds.contains(*address)).cloned());
        targets
    }

    fn reload_seeds(&mut self) {
        self.seeds = self.seed_list.all(&self.self_address);
        self.seed_names.clear();
        self.is_listed = self.seeds.contains(&self.self_address)
            || self.seed_list.is_formation_requested(&self.self_address);
    }
}
