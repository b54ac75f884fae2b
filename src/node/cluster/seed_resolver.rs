//! Seed name resolution: maps configured seeds to the addresses that nodes advertise. See
//! [`SeedResolver`].
//!
//! A configured seed can be an alias such as `localhost`, a DNS name with one address for each of
//! many nodes, or a load-balanced name that leads to a different node each time. Members identify
//! each other only by their advertised addresses, so such names must be resolved before they count
//! as seeds.

use std::collections::BTreeSet;

use litemap::LiteMap;

use crate::address::Address;
use crate::membership::machine::MAX_SEEDS;

/// The configured seeds, and the nodes that have answered at each seed.
#[derive(Debug)]
pub(crate) struct SeedResolver {
    own_address: Address,
    configured: Vec<Address>,
    /// The resolved addresses of each name at which a node with a different advertised address has
    /// answered.
    addresses: LiteMap<Address, BTreeSet<Address>>,
    /// The nodes that have answered at each name or resolved address, except nodes that advertise
    /// exactly the dialled address.
    answered: LiteMap<Address, BTreeSet<Address>>,
}

/// The resolved seeds, as reported to the membership.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ResolvedSeeds {
    /// The advertised addresses of the seeds, in an order that is the same on all nodes.
    pub(crate) nodes: Vec<Address>,
    /// The names that may lead to further nodes.
    pub(crate) aliases: Vec<Address>,
}

impl SeedResolver {
    pub(crate) fn new(own_address: Address) -> Self {
        let addresses = LiteMap::new();
        let answered = LiteMap::new();
        Self { own_address, configured: Vec::new(), addresses, answered }
    }

    /// Replaces the list of configured seeds, and keeps the results for the seeds that remain.
    pub(crate) fn set_configured(&mut self, configured: Vec<Address>) {
        self.configured = configured;
        self.addresses.retain(|name, _| self.configured.contains(name));
        self.prune_answers();
    }

    pub(crate) fn configured(&self) -> &[Address] {
        &self.configured
    }

    /// Records that the node advertising `answered` has answered at `asked`. Returns `false`, and
    /// records nothing, unless `asked` is a seed or one of a seed's resolved addresses.
    pub(crate) fn record_answer(&mut self, asked: &Address, answered: Address) -> bool {
        if !self.is_seed_address(asked) {
            return false;
        }
        let known = self.answered.entry(asked.clone()).or_default();
        if known.len() >= MAX_SEEDS {
            // The nodes behind a name change over time. The remaining nodes will answer again.
            known.clear();
        }
        known.insert(answered);
        true
    }

    /// Records the addresses to which a name currently resolves.
    pub(crate) fn set_addresses(&mut self, name: Address, addresses: Vec<Address>) {
        // Sort before truncating, because DNS servers shuffle their answers.
        let addresses: BTreeSet<_> = addresses.into_iter().collect();
        let addresses: BTreeSet<_> = addresses.into_iter().take(MAX_SEEDS).collect();
        // Ignore an empty result, so that a brief DNS outage does not remove the nodes.
        if addresses.is_empty() || !self.configured.contains(&name) {
            return;
        }
        let has_moved = self.addresses.get(&name).is_some_and(|before| *before != addresses);
        if let Some(known) = self.answered.get_mut(&name).filter(|_| has_moved) {
            known.clear();
        }
        self.addresses.insert(name, addresses);
        self.prune_answers();
    }

    /// Returns the configured seeds that are aliases rather than advertised addresses.
    pub(crate) fn aliases(&self) -> impl Iterator<Item = &Address> {
        self.configured.iter().filter(|name| self.answered.contains_key(name))
    }

    /// Returns the seeds, resolved as far as currently known.
    pub(crate) fn resolved(&self) -> ResolvedSeeds {
        let mut resolved = ResolvedSeeds::default();
        for seed in self.configured.iter().flat_map(|name| self.nodes_of(name)) {
            if !resolved.nodes.contains(&seed) {
                resolved.nodes.push(seed);
            }
        }
        let aliases = self.aliases().filter(|name| !resolved.nodes.contains(name));
        resolved.aliases = aliases.cloned().collect();
        resolved
    }

    fn nodes_of(&self, name: &Address) -> Vec<Address> {
        let Some(answered) = self.answered.get(name) else { return vec![name.clone()] };
        match self.addresses.get(name).filter(|addresses| addresses.len() > 1) {
            // Order the nodes by resolved address, so that every node that looks up the name gets
            // the same order.
            Some(addresses) => {
                addresses.iter().flat_map(|address| self.nodes_at(address)).collect()
            }
            None => self.with_own_last(answered),
        }
    }

    fn nodes_at(&self, address: &Address) -> Vec<Address> {
        self.answered
            .get(address)
            .map_or_else(|| vec![address.clone()], |nodes| self.with_own_last(nodes))
    }

    /// Returns `nodes` with this node last.
    ///
    /// An address that leads to several nodes shows each node a different subset, so more than one
    /// node could otherwise regard itself as the first seed.
    fn with_own_last(&self, nodes: &BTreeSet<Address>) -> Vec<Address> {
        let others = nodes.iter().filter(|node| **node != self.own_address);
        others.chain(nodes.get(&self.own_address)).cloned().collect()
    }

    fn is_seed_address(&self, address: &Address) -> bool {
        self.configured.contains(address)
            || self.addresses.values().any(|addresses| addresses.contains(address))
    }

    fn prune_answers(&mut self) {
        let mut answered = std::mem::take(&mut self.answered);
        answered.retain(|address, _| self.is_seed_address(address));
        self.answered = answered;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(host: &str) -> Address {
        Address::new("tcp", "Shop", host, 1).unwrap()
    }

    fn address_list(hosts: &[&str]) -> Vec<Address> {
        hosts.iter().map(|host| address(host)).collect()
    }

    /// Returns the resolver of the node `own_address` with the given seeds.
    fn resolver_with(own_address: &str, seeds: &[&str]) -> SeedResolver {
        let mut resolver = SeedResolver::new(address(own_address));
        resolver.set_configured(address_list(seeds));
        resolver
    }

    #[track_caller]
    fn assert_resolves(seeds: &SeedResolver, nodes: &[&str], aliases: &[&str]) {
        let resolved = seeds.resolved();
        assert_eq!(resolved.nodes, address_list(nodes));
        assert_eq!(resolved.aliases, address_list(aliases));
    }

    #[test]
    fn alias_resolves_to_answering_node_and_is_still_queried() {
        let mut seeds = resolver_with("c", &["localhost", "b"]);
        assert_resolves(&seeds, &["localhost", "b"], &[]);
        assert!(seeds.record_answer(&address("localhost"), address("a")));
        assert_resolves(&seeds, &["a", "b"], &["localhost"]);
        let resolved = seeds.resolved();
        assert!(!seeds.record_answer(&address("unknown"), address("evil")));
        assert!(
            !seeds.record_answer(&address("a"), address("evil")),
            "an advertised address does not become a seed address"
        );
        assert_eq!(seeds.resolved(), resolved);
    }

    #[test]
    fn name_with_several_addresses_resolves_in_sorted_order() {
        let mut seeds = resolver_with("b", &["shop"]);
        seeds.record_answer(&address("shop"), address("c"));
        seeds.set_addresses(address("shop"), address_list(&["10.0.0.3", "10.0.0.2", "10.0.0.1"]));
        assert_resolves(&seeds, &["10.0.0.1", "10.0.0.2", "10.0.0.3"], &["shop"]);
        seeds.record_answer(&address("10.0.0.1"), address("b"));
        seeds.record_answer(&address("10.0.0.2"), address("a"));
        assert_eq!(seeds.resolved().nodes, address_list(&["b", "a", "10.0.0.3"]));
        seeds.set_addresses(address("shop"), vec![]);
        assert_eq!(seeds.resolved().nodes.len(), 3, "an empty DNS result must be ignored");
        seeds.set_addresses(address("shop"), address_list(&["10.0.0.2", "10.0.0.4"]));
        assert_eq!(seeds.resolved().nodes, address_list(&["a", "10.0.0.4"]));
        seeds.set_addresses(address("shop"), address_list(&["10.0.0.5"]));
        assert_resolves(&seeds, &[], &["shop"]);
    }

    #[test]
    fn own_node_is_ordered_last_behind_load_balancer() {
        let mut seeds = resolver_with("a", &["balancer"]);
        seeds.record_answer(&address("balancer"), address("a"));
        assert_eq!(seeds.resolved().nodes, address_list(&["a"]));
        seeds.record_answer(&address("balancer"), address("b"));
        assert_eq!(seeds.resolved().nodes, address_list(&["b", "a"]));
    }

    #[test]
    fn new_seed_list_keeps_results_of_unchanged_seeds() {
        let mut seeds = resolver_with("c", &["x", "y"]);
        seeds.record_answer(&address("x"), address("a"));
        seeds.record_answer(&address("y"), address("b"));
        seeds.set_configured(address_list(&["z", "x"]));
        assert_resolves(&seeds, &["z", "a"], &["x"]);
    }
}
