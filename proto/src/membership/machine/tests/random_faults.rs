//! Randomized fault injection: partitions, pauses, crashes, restarts and leaves. The surviving
//! members must converge in the end.
//!
//! `TELLWIRE_SEED` sets the first seed, and `TELLWIRE_SEEDS` the number of seeds.

use super::{
    BTreeMap, ClusterId, Duration, MemberStatus, Phase, Simulation, UniqueAddress, address,
};

const ALL: [u16; 6] = [1, 2, 3, 4, 5, 6];

/// A simulated network with randomly injected faults.
struct FaultInjector {
    seed: u64,
    rng: fastrand::Rng,
    sim: Simulation,
    /// The latest status that each node has seen for each member.
    latest_statuses: BTreeMap<(UniqueAddress, UniqueAddress), MemberStatus>,
}

impl FaultInjector {
    fn new(seed: u64) -> Self {
        let rng = fastrand::Rng::with_seed(seed);
        Self { seed, rng, sim: Simulation::formed(&ALL), latest_statuses: BTreeMap::new() }
    }

    fn inject_fault(&mut self) {
        let rng = &mut self.rng;
        let sim = &mut self.sim;
        let a = rng.u16(1..7);
        let b = rng.u16(1..7);
        let fault = rng.u8(..8);
        eprintln!(
            "seed {}, {:?}: fault {fault} on nodes {a} and {b}",
            self.seed,
            sim.now - sim.start
        );
        match fault {
            0 if a != b => drop(sim.cut_links.insert((a, b))),
            1 => {
                let (left, right) = ALL.split_at(rng.usize(1..6));
                sim.partition(left, right);
            }
            2 => sim.heal(),
            3 if sim.nodes.contains_key(&a) => sim.crash(a),
            4 | 5 => {
                sim.paused.remove(&a);
                sim.start(a, &[1, 2]);
            }
            6 if sim.nodes.contains_key(&a) => {
                sim.with(a, |node, now| node.handle_leave(now, &address(b))).unwrap_or_default();
            }
            _ => drop(sim.paused.insert(a)),
        }
    }

    fn advance(&mut self) {
        let time = Duration::from_millis(self.rng.u64(0..15_000));
        self.sim.run_for(time);
        self.sim.finish_handoffs();
        self.check_statuses();
        for n in ALL {
            if self.rng.bool() && self.sim.paused.contains(&n) {
                self.sim.resume(n);
            }
        }
    }

    /// Asserts that no status moves backward.
    fn check_statuses(&mut self) {
        for node in self.sim.nodes.values() {
            for member in node.state().members() {
                let key = (node.own().clone(), member.node().clone());
                let previous = self.latest_statuses.insert(key, member.status());
                assert!(previous.is_none_or(|previous| previous <= member.status()), "{member:?}");
            }
        }
    }

    /// Clears all faults, and waits for the surviving members to converge.
    fn settle(&mut self) {
        self.sim.heal();
        for n in self.sim.paused.clone() {
            self.sim.resume(n);
        }
        for _ in 0..120 {
            self.sim.run(1);
            self.sim.finish_handoffs();
            self.check_statuses();
        }
    }

    /// Returns the members of each remaining cluster. There may be several clusters if a first seed
    /// was partitioned.
    fn clusters(&self) -> BTreeMap<Option<ClusterId>, Vec<u16>> {
        let mut clusters: BTreeMap<_, Vec<u16>> = BTreeMap::new();
        for (n, node) in &self.sim.nodes {
            match node.phase() {
                Phase::Member => clusters.entry(node.cluster()).or_default().push(*n),
                Phase::Joining => {}
                Phase::Stopped(_) => assert_eq!(node.poll_timeout(), None),
                Phase::Idle | Phase::Exiting => panic!("{n} is {:?}", node.phase()),
            }
        }
        clusters
    }
}

#[test]
fn survivors_converge_after_random_faults() {
    let number = |name| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let first = number("TELLWIRE_SEED").unwrap_or(0);
    for seed in first..first + number("TELLWIRE_SEEDS").unwrap_or(6) {
        let mut injector = FaultInjector::new(seed);
        for _ in 0..injector.rng.u32(2..12) {
            injector.inject_fault();
            injector.advance();
        }
        injector.settle();
        for nodes in injector.clusters().values() {
            for n in nodes {
                eprintln!("{}", injector.sim.nodes[n].explain(injector.sim.now));
            }
            injector.sim.assert_converged(nodes);
        }
    }
}
