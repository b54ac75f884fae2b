//! Tests of the seeds that a cluster misses although they are no members.

use super::{KeepMajority, MembershipPdu, Profile, SECOND, Simulation, address, seeds, settings};
use crate::membership::downing::ByLease;
use crate::membership::seed_list::ListedSeed;

impl Simulation {
    /// Starts node 1 as a cluster with a lease backend, and the seeds 1 and 2.
    fn without_second_seed() -> Self {
        let mut sim = Self::new();
        sim.start_with_lease(1);
        sim.run(10);
        let id = sim.nodes[&1].poll_forming().unwrap();
        sim.with(1, |node, now| node.handle_may_form(now, id));
        sim
    }

    fn start_with_lease(&mut self, n: u16) {
        let strategy = ByLease(Box::new(KeepMajority::default()), None);
        self.launch(n, settings(), Profile::default(), Box::new(strategy));
        self.node(n).offer_failover();
        self.join(n, &[1, 2]).unwrap();
    }

    /// Returns whether node 1 needs the backend even after it has forgotten all losses.
    fn misses_a_seed(&self) -> bool {
        self.nodes[&1].may_be_succeeded(self.now + 7_200 * SECOND)
    }
}

#[test]
fn dismissed_seed_counts_again_once_it_has_asked_to_join() {
    let mut sim = Simulation::without_second_seed();
    assert!(sim.misses_a_seed());
    assert!(sim.node(1).handle_dismiss(&address(2)));
    sim.run(120);
    assert!(!sim.misses_a_seed());
    sim.drop_next = Some(|pdu| matches!(pdu, MembershipPdu::InitJoinAck { .. }));
    sim.start_with_lease(2);
    sim.crash(2);
    sim.run(5);
    assert!(sim.misses_a_seed());
}

#[test]
fn alias_is_excused_only_until_it_leads_to_a_member_again() {
    let mut sim = Simulation::without_second_seed();
    let alias_of = |nodes| vec![ListedSeed { address: address(9), nodes: seeds(nodes) }];
    sim.node(1).handle_listed_seeds(alias_of(&[2]));
    sim.start_with_lease(2);
    sim.run(20);
    assert!(!sim.misses_a_seed());
    sim.with(2, |node, now| node.handle_leave(now, &address(2))).unwrap();
    sim.run(5);
    sim.finish_handoffs();
    sim.run(20);
    assert_eq!(sim.members(1).len(), 1);
    // The name moves to an address at which no node has answered yet.
    sim.node(1).handle_listed_seeds(alias_of(&[]));
    sim.run(120);
    assert!(!sim.misses_a_seed());
    sim.node(1).handle_listed_seeds(alias_of(&[1]));
    sim.node(1).handle_listed_seeds(alias_of(&[]));
    assert_eq!(sim.nodes[&1].explain(sim.now).missed, [address(9)]);
}
