//! Joining during a partition. New nodes start, and some leave or crash before they are `Up`. The
//! new nodes must neither block the cluster permanently nor form a second cluster.

use std::collections::BTreeSet;

use tellwire::membership::member::MemberStatus;
use tellwire::testkit::cluster::{Failure, SimCluster, Start};

use crate::merging::{check, heal_and_converge};
use crate::partial_partitions::{MAX_SPLIT_BRAIN, max_split_brain, members};
use crate::partitions::random_partition;
use crate::{TestResult, form_cluster, random, run_for_random, running, secs, status};

#[test]
fn newcomers_do_not_change_which_partition_side_survives() {
    check("newcomers_do_not_change_which_partition_side_survives", |cluster| {
        let mut newcomers = Newcomers::form_initial_cluster(cluster)?;
        let mut founders: Vec<u16> = (1..=FOUNDERS).collect();
        cluster.rng().shuffle(&mut founders);
        let (smaller, larger) = founders.split_at(2);
        let before: Vec<_> = larger.iter().map(|node| cluster.own(*node).cloned()).collect();
        let mut minority_side = smaller.to_vec();
        let mut majority_side = larger.to_vec();
        for node in FOUNDERS + 1..=LAST_NODE {
            if random(cluster, 0..=2) == 0 { &mut majority_side } else { &mut minority_side }
                .push(node);
        }
        cluster.split(&[&minority_side, &majority_side]);
        newcomers.churn(cluster)?;
        cluster.run_for(secs(40))?;
        let survivors = members(cluster);
        cluster.require(
            "the smaller side is downed",
            !minority_side.iter().any(|node| survivors.contains(node)),
        )?;
        let now: Vec<_> = larger.iter().map(|node| cluster.own(*node).cloned()).collect();
        let is_kept = now == before && larger.iter().all(|node| survivors.contains(node));
        cluster.require("the larger side survives", is_kept)?;
        newcomers.check_not_blocked(cluster)?;
        heal_and_converge(cluster)
    });
}

#[test]
fn newcomers_during_partial_partition_do_not_block_cluster() {
    check("newcomers_during_partial_partition_do_not_block_cluster", |cluster| {
        let mut newcomers = Newcomers::form_initial_cluster(cluster)?;
        for _ in 0..random(cluster, 1..=3) {
            let [node, other] = [FOUNDERS, LAST_NODE].map(|last| random(cluster, 1..=last));
            if node != other {
                cluster.cut(node, other);
            }
            newcomers.churn(cluster)?;
        }
        cluster.run_for(secs(60))?;
        let split_brain = max_split_brain(cluster, secs(60))?;
        cluster.require("one cluster survives", split_brain <= MAX_SPLIT_BRAIN)?;
        newcomers.check_not_blocked(cluster)?;
        heal_and_converge(cluster)
    });
}

#[test]
fn newcomers_during_changing_partitions_end_in_single_cluster() {
    check("newcomers_during_changing_partitions_end_in_single_cluster", |cluster| {
        let mut newcomers = Newcomers::form_initial_cluster(cluster)?;
        for _ in 0..random(cluster, 2..=6) {
            let [node, other] = [(); 2].map(|()| random(cluster, 1..=LAST_NODE));
            match random(cluster, 0..=4) {
                0 => drop(random_partition(cluster, [FOUNDERS, LAST_NODE][usize::from(node % 2)])),
                1 if node != other => cluster.cut(node, other),
                2 if node != other => cluster.cut_one_way(node, other),
                3 => cluster.isolate(node),
                _ => cluster.recover(),
            }
            newcomers.churn(cluster)?;
        }
        cluster.end_faults();
        cluster.run_for(secs(60))?;
        newcomers.check_not_blocked(cluster)?;
        heal_and_converge(cluster)
    });
}

#[test]
fn newcomers_reaching_both_partition_sides_do_not_block_cluster() {
    check("newcomers_reaching_both_partition_sides_do_not_block_cluster", |cluster| {
        let mut newcomers = Newcomers::form_initial_cluster(cluster)?;
        random_partition(cluster, FOUNDERS);
        run_for_random(cluster, 0..=3_000)?;
        cluster.boot([LAST_NODE], &[1, 2, 3, 4, 5]);
        run_for_random(cluster, 0..=6_000)?;
        newcomers.ask_to_leave(cluster, LAST_NODE);
        if random(cluster, 0..=1) == 0 {
            newcomers.churn(cluster)?;
        }
        run_for_random(cluster, 0..=6_000)?;
        if random(cluster, 0..=2) != 0 {
            cluster.recover();
        }
        cluster.run_for(secs(60))?;
        newcomers.check_not_blocked(cluster)?;
        heal_and_converge(cluster)
    });
}

#[test]
fn newcomer_unknown_to_survivors_joins_them() {
    check("newcomer_unknown_to_survivors_joins_them", |cluster| {
        form_cluster(cluster, 2)?;
        cluster.cut(1, 2);
        cluster.boot([3], &[2]);
        cluster.run_until("the newcomer is admitted", secs(5), |cluster| {
            members(cluster).contains(&3)
        })?;
        cluster.restart(2, Start::default(), &[1, 3]);
        cluster.isolate(3);
        cluster.mend(1, 2);
        let is_back = |cluster: &SimCluster| status(cluster, 1, 2) == Some(MemberStatus::Up);
        cluster.run_until("the restarted node is Up", secs(20), is_back)?;
        cluster.recover();
        let before = cluster.own(2).cloned();
        cluster.leave(1, 1);
        let is_alone = |cluster: &SimCluster| {
            members(cluster).contains(&3)
                && cluster.gossip(3).is_some_and(|gossip| gossip.member_count() == 1)
        };
        cluster.run_until("the nodes agree", secs(90), |cluster| {
            cluster.agrees() || is_alone(cluster)
        })?;
        cluster.require("the newcomer forms no cluster of its own", !is_alone(cluster))?;
        cluster.require("the Up member keeps its identity", cluster.own(2) == before.as_ref())
    });
}

#[test]
fn rapid_joins_leaves_and_crashes_never_block_cluster() {
    check("rapid_joins_leaves_and_crashes_never_block_cluster", |cluster| {
        let mut newcomers = Newcomers::form_initial_cluster(cluster)?;
        for _ in 0..random(cluster, 4..=14) {
            let [node, other] = [FOUNDERS, LAST_NODE].map(|last| random(cluster, 1..=last));
            let seeds: Vec<_> = (1..=FOUNDERS).filter(|seed| *seed != other).collect();
            match random(cluster, 0..=13) {
                0 | 1 => {
                    drop(random_partition(cluster, [FOUNDERS, LAST_NODE][usize::from(node % 2)]))
                }
                2 if node != other => cluster.cut_one_way(node, other),
                3 => cluster.crash(node),
                4 => cluster.pause(other),
                5 => cluster.down(node, other),
                6 => cluster.leave(node, other),
                7 | 8 => newcomers.ask_to_leave(cluster, other),
                9..=11 => {
                    newcomers.asked_to_leave.remove(&other);
                    cluster.restart(other, Start::default(), &seeds);
                }
                _ => cluster.end_faults(),
            }
            let max_delay_ms = [500, 3_000, 8_000][usize::from(random(cluster, 0..=2))];
            run_for_random(cluster, 0..=max_delay_ms)?;
        }
        cluster.end_faults();
        cluster.run_for(secs(60))?;
        newcomers.check_not_blocked(cluster)?;
        // Too few nodes may be left to form a cluster.
        if members(cluster).is_empty() { Ok(()) } else { heal_and_converge(cluster) }
    });
}

/// The nodes that are started after the cluster was formed.
struct Newcomers {
    /// The nodes that were asked to leave since their last start.
    asked_to_leave: BTreeSet<u16>,
}

impl Newcomers {
    fn form_initial_cluster(cluster: &mut SimCluster) -> Result<Self, Failure> {
        form_cluster(cluster, FOUNDERS)?;
        run_for_random(cluster, 3_000..=10_000)?;
        Ok(Self { asked_to_leave: BTreeSet::new() })
    }

    /// Starts some new nodes, and makes some of them leave or crash, at intervals of a few seconds.
    fn churn(&mut self, cluster: &mut SimCluster) -> TestResult {
        for _ in 0..random(cluster, 1..=6) {
            let node = random(cluster, FOUNDERS + 1..=LAST_NODE);
            let founder = random(cluster, 1..=FOUNDERS);
            match random(cluster, 0..=5) {
                _ if !running(cluster).contains(&node) => {
                    self.asked_to_leave.remove(&node);
                    cluster.boot([node], &[1, 2, 3, 4, 5]);
                }
                0 => cluster.crash(node),
                1 => cluster.leave(founder, node),
                _ => self.ask_to_leave(cluster, node),
            }
            run_for_random(cluster, 0..=4_000)?;
        }
        Ok(())
    }

    fn ask_to_leave(&mut self, cluster: &mut SimCluster, node: u16) {
        self.asked_to_leave.insert(node);
        cluster.leave(node, node);
    }

    /// Checks that all members become `Up`, and that every node that was asked to leave has
    /// stopped.
    fn check_not_blocked(&self, cluster: &mut SimCluster) -> TestResult {
        let is_settled = |cluster: &SimCluster| {
            let mut known = members(cluster).into_iter().filter_map(|node| cluster.gossip(node));
            known.all(|gossip| gossip.members().all(|member| member.status() == MemberStatus::Up))
        };
        cluster.run_until("all members are Up", secs(30), is_settled)?;
        let have_stopped = !running(cluster).iter().any(|node| self.asked_to_leave.contains(node));
        cluster.require("the nodes that were asked to leave have stopped", have_stopped)
    }
}

/// The number of nodes in the initial cluster.
const FOUNDERS: u16 = 5;
/// The highest node number of a new node.
const LAST_NODE: u16 = 9;
