//! Seed name resolution: maps configured seeds to the addresses that nodes advertise. See
//! [`Spellings`].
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
pub(crate) struct Spellings {
    own: Address,
    written: Vec<Address>,
    /// The resolved addresses of each name at which a node with a different advertised address has
    /// answered.
    places: LiteMap<Address, BTreeSet<Address>>,
    /// The nodes that have answered at each name or resolved address, except nodes that advertise
    /// exactly the dialled address.
    answered: LiteMap<Address, BTreeSet<Address>>,
}

/// The resolved seeds, as reported to the membership.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct FoundSeeds {
    /// The advertised addresses of the seeds, in an order that is the same on all nodes.
    pub(crate) nodes: Vec<Address>,
    /// The names that may lead to further nodes.
    pub(crate) names: Vec<Address>,
}

impl Spellings {
    pub(crate) fn new(own: Address) -> Self {
        let (places, answered) = (LiteMap::new(), LiteMap::new());
        Self { own, written: Vec::new(), places, answered }
    }

    /// Replaces the list of configured seeds, and keeps the results for the seeds that remain.
    pub(crate) fn write(&mut self, written: Vec<Address>) {
        self.written = written;
        self.places.retain(|name, _| self.written.contains(name));
        self.forget_strangers();
    }

    pub(crate) fn written(&self) -> &[Address] {
        &self.written
    }

    /// Records that the node advertising `answered` has answered at `asked`. Returns `false`, and
    /// records nothing, unless `asked` is a seed or one of a seed's resolved addresses.
    pub(crate) fn introduce(&mut self, asked: &Address, answered: Address) -> bool {
        if !self.is_spelling(asked) {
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
    pub(crate) fn place(&mut self, name: Address, places: Vec<Address>) {
        // Sort before truncating, because DNS servers shuffle their answers.
        let places: BTreeSet<_> = places.into_iter().collect();
        let places: BTreeSet<_> = places.into_iter().take(MAX_SEEDS).collect();
        // Ignore an empty result, so that a brief DNS outage does not remove the nodes.
        if places.is_empty() || !self.written.contains(&name) {
            return;
        }
        let has_moved = self.places.get(&name).is_some_and(|before| *before != places);
        if let Some(known) = self.answered.get_mut(&name).filter(|_| has_moved) {
            known.clear();
        }
        self.places.insert(name, places);
        self.forget_strangers();
    }

    /// Returns the configured seeds that are aliases rather than advertised addresses.
    pub(crate) fn names(&self) -> impl Iterator<Item = &Address> {
        self.written.iter().filter(|name| self.answered.contains_key(name))
    }

    /// Returns the seeds, resolved as far as currently known.
    pub(crate) fn found(&self) -> FoundSeeds {
        let mut found = FoundSeeds::default();
        for seed in self.written.iter().flat_map(|name| self.nodes_of(name)) {
            if !found.nodes.contains(&seed) {
                found.nodes.push(seed);
            }
        }
        let names = self.names().filter(|name| !found.nodes.contains(name));
        found.names = names.cloned().collect();
        found
    }

    fn nodes_of(&self, name: &Address) -> Vec<Address> {
        let Some(answered) = self.answered.get(name) else { return vec![name.clone()] };
        match self.places.get(name).filter(|places| places.len() > 1) {
            // Order the nodes by resolved address, so that every node that looks up the name gets
            // the same order.
            Some(places) => places.iter().flat_map(|place| self.nodes_at(place)).collect(),
            None => self.in_turns(answered),
        }
    }

    fn nodes_at(&self, place: &Address) -> Vec<Address> {
        self.answered.get(place).map_or_else(|| vec![place.clone()], |nodes| self.in_turns(nodes))
    }

    /// Returns `nodes` with this node last.
    ///
    /// An address that leads to several nodes shows each node a different subset, so more than one
    /// node could otherwise regard itself as the first seed.
    fn in_turns(&self, nodes: &BTreeSet<Address>) -> Vec<Address> {
        let others = nodes.iter().filter(|node| **node != self.own);
        others.chain(nodes.get(&self.own)).cloned().collect()
    }

    fn is_spelling(&self, address: &Address) -> bool {
        self.written.contains(address) || self.places.values().any(|all| all.contains(address))
    }

    fn forget_strangers(&mut self) {
        let mut answered = std::mem::take(&mut self.answered);
        answered.retain(|address, _| self.is_spelling(address));
        self.answered = answered;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(host: &str) -> Address {
        Address::new("tcp", "Shop", host, 1).unwrap()
    }

    fn all(hosts: &[&str]) -> Vec<Address> {
        hosts.iter().map(|host| at(host)).collect()
    }

    /// Returns the resolver of the node `own` with the given seeds.
    fn written(own: &str, seeds: &[&str]) -> Spellings {
        let mut spellings = Spellings::new(at(own));
        spellings.write(all(seeds));
        spellings
    }

    #[test]
    fn another_spelling_is_replaced_by_the_answer_and_asked_on() {
        let mut seeds = written("c", &["localhost", "b"]);
        assert_eq!(seeds.found(), FoundSeeds { nodes: all(&["localhost", "b"]), names: vec![] });
        assert!(seeds.introduce(&at("localhost"), at("a")));
        let found = FoundSeeds { nodes: all(&["a", "b"]), names: all(&["localhost"]) };
        assert_eq!(seeds.found(), found);
        assert!(!seeds.introduce(&at("stranger"), at("evil")));
        assert!(!seeds.introduce(&at("a"), at("evil")), "answers are no spellings");
        assert_eq!(seeds.found(), found);
    }

    #[test]
    fn a_name_of_many_has_all_its_places_in_one_order() {
        let mut seeds = written("b", &["shop"]);
        seeds.introduce(&at("shop"), at("c"));
        seeds.place(at("shop"), all(&["10.0.0.3", "10.0.0.2", "10.0.0.1"]));
        let places = all(&["10.0.0.1", "10.0.0.2", "10.0.0.3"]);
        assert_eq!(seeds.found(), FoundSeeds { nodes: places, names: all(&["shop"]) });
        seeds.introduce(&at("10.0.0.1"), at("b"));
        seeds.introduce(&at("10.0.0.2"), at("a"));
        assert_eq!(seeds.found().nodes, all(&["b", "a", "10.0.0.3"]));
        seeds.place(at("shop"), vec![]);
        assert_eq!(seeds.found().nodes.len(), 3, "a silent name server changes nothing");
        seeds.place(at("shop"), all(&["10.0.0.2", "10.0.0.4"]));
        assert_eq!(seeds.found().nodes, all(&["a", "10.0.0.4"]));
        seeds.place(at("shop"), all(&["10.0.0.5"]));
        assert_eq!(seeds.found(), FoundSeeds { nodes: vec![], names: all(&["shop"]) });
    }

    #[test]
    fn one_place_that_leads_to_several_nodes_makes_none_of_them_the_first() {
        let mut seeds = written("a", &["balancer"]);
        seeds.introduce(&at("balancer"), at("a"));
        assert_eq!(seeds.found().nodes, all(&["a"]));
        seeds.introduce(&at("balancer"), at("b"));
        assert_eq!(seeds.found().nodes, all(&["b", "a"]));
    }

    #[test]
    fn another_list_keeps_what_is_known_of_the_same_seeds() {
        let mut seeds = written("c", &["x", "y"]);
        seeds.introduce(&at("x"), at("a"));
        seeds.introduce(&at("y"), at("b"));
        seeds.write(all(&["z", "x"]));
        assert_eq!(seeds.found(), FoundSeeds { nodes: all(&["z", "a"]), names: all(&["x"]) });
    }
}
