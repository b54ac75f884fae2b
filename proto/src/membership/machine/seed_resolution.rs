//! Seed resolution results: replaces the configured seeds with the addresses that the nodes
//! advertise.

use std::time::Instant;

use super::{MAX_SEEDS, Membership};
use crate::address::Address;

impl Membership {
    /// Replaces the seeds that this node joined with by their resolved addresses.
    ///
    /// `nodes` contains addresses as the nodes advertise them. This node's own address counts like
    /// any other seed and may come first. In this case, a cluster is formed only after
    /// `seed_timeout`, because more nodes may be discovered until then.
    ///
    /// `names` are contacted too, but do not affect which seed is first, because a name may resolve
    /// to a different node each time. Seeds of other systems, and any seeds beyond the first 64,
    /// are ignored.
    pub fn handle_seeds(&mut self, now: Instant, nodes: Vec<Address>, names: Vec<Address>) {
        let system = self.own.address().system();
        let valid_seeds = |seeds: Vec<Address>| {
            seeds.into_iter().filter(|seed| seed.system() == system).take(MAX_SEEDS).collect()
        };
        let nodes = valid_seeds(nodes);
        let names = valid_seeds(names);
        self.joiner.handle_resolved_seeds(now, nodes, names);
        self.settle(now);
    }
}
