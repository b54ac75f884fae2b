//! Operator commands (leave, restart, join and down) before, during and after partitions. The
//! consequences must not exceed those documented for `Cluster::join` and `Cluster::down`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tellwire::UniqueAddress;
use tellwire::membership::event::ClusterEvent;
use tellwire::membership::machine::Phase;
use tellwire::membership::member::{Member, MemberStatus};
use tellwire::testkit::cluster::{Failure, SimCluster, Start};

use crate::merging::{check, heal_and_converge};
use crate::partitions::random_partition;
use crate::{TestResult, form_cluster, random, run_for_random, running, secs, status, wait_agreed};

#[test]
fn only_majority_survives_partition_despite_leaves_and_restarts() {
    check("only_majority_survives_partition_despite_leaves_and_restarts", |cluster| {
        let mut operators = Operators::with_cluster(cluster)?;
        operators.leave_and_restart(cluster, 3_000)?;
        let partition = PartitionSnapshot::split(cluster, &operators);
        operators.leave_and_restart(cluster, 3_000)?;
        // A leaving member can complete its departure until a member is found unreachable.
        let elapsed = cluster.elapsed() - partition.since;
        cluster.run_for(secs(9).saturating_sub(elapsed))?;
        let mut staying = partition.majority(cluster);
        staying.retain(|node| !operators.asked_to_leave.contains(node));
        cluster.run_for(secs(60))?;
        let surviving =
            partition.sides.iter().filter(|side| !partition.survivors(cluster, side).is_empty());
        let is_one = surviving.count() <= 1;
        cluster.require("at most one side survives", is_one)?;
        let has_survived = partition.survivors(cluster, &staying) == staying;
        cluster.require("the majority survives", has_survived)?;
        operators.recover_and_converge(cluster)
    });
}

#[test]
fn leaving_during_partition_downs_no_other_majority_member() {
    check("leaving_during_partition_downs_no_other_majority_member", |cluster| {
        form_cluster(cluster, 5)?;
        let before = incarnations(cluster);
        cluster.split(&[&[1, 2], &[3, 4, 5]]);
        run_for_random(cluster, 0..=12_000)?;
        cluster.leave(5, 5);
        cluster.run_for(secs(60))?;
        cluster.require("the member has left", !running(cluster).contains(&5))?;
        cluster
            .require("the other members survive", same_incarnations(cluster, &before, &[3, 4]))?;
        heal_and_converge(cluster)
    });
}

#[test]
fn exited_member_does_not_block_cluster_after_leader_crashes() {
    check("exited_member_does_not_block_cluster_after_leader_crashes", |cluster| {
        form_cluster(cluster, 5)?;
        let leaver = random(cluster, 2..=5);
        cluster.leave(leaver, leaver);
        let is_exiting =
            |cluster: &SimCluster| status(cluster, 1, leaver) == Some(MemberStatus::Exiting);
        cluster.run_until("the leader moves the member to Exiting", secs(30), is_exiting)?;
        let rest: Vec<_> = (2..=5).filter(|node| *node != leaver).collect();
        cluster.split(&[&[1, leaver], &rest]);
        run_for_random(cluster, 500..=8_000)?;
        cluster.crash(1);
        cluster.end_faults();
        wait_agreed(cluster, secs(60))?;
        cluster.require("the other members survive", running(cluster) == rest)
    });
}

#[test]
fn rejoining_nodes_report_no_stale_leader_or_missing_leaver() {
    check("rejoining_nodes_report_no_stale_leader_or_missing_leaver", |cluster| {
        form_cluster(cluster, 5)?;
        run_for_random(cluster, 3_000..=10_000)?;
        cluster.pause(5);
        cluster.leave(1, 1);
        let is_known = |cluster: &SimCluster| {
            (2..=4).all(|node| status(cluster, node, 1) == Some(MemberStatus::Leaving))
        };
        cluster.run_until("three members see node 1 as Leaving", secs(20), is_known)?;
        cluster.crash(1);
        for node in 2..=5 {
            cluster.isolate(node);
        }
        cluster.resume(5);
        cluster.run_for(secs(40))?;
        let is_before = |event: &&ClusterEvent| !matches!(event, ClusterEvent::Downed(_));
        let names_leader =
            |event: &ClusterEvent| matches!(event, ClusterEvent::LeaderChanged(Some(_)));
        let has_leader = cluster.events(3).skip_while(is_before).any(names_leader);
        cluster.require("an isolated, downed node reports no leader", !has_leader)?;
        heal_and_converge(cluster)?;
        let missing =
            cluster.membership(3).map(|membership| membership.explain(cluster.now()).missing);
        cluster
            .require("no member is reported missing", missing.is_some_and(|nodes| nodes.is_empty()))
    });
}

#[test]
fn mutual_manual_downing_affects_only_smaller_side() {
    check("mutual_manual_downing_affects_only_smaller_side", |cluster| {
        let nodes = random(cluster, 3..=7);
        form_cluster(cluster, nodes)?;
        let before = incarnations(cluster);
        let [left, right] = random_partition(cluster, nodes);
        run_for_random(cluster, 0..=5_000)?;
        for &node in &right {
            cluster.down(left[0], node);
        }
        for &node in &left {
            cluster.down(right[0], node);
        }
        // Once the partition heals, any node that is not yet removed learns that it was downed, so
        // wait for the removals.
        run_for_random(cluster, 20_000..=60_000)?;
        heal_and_converge(cluster)?;
        let mut halves = [left, right].into_iter().filter(|side| side.len() * 2 >= before.len());
        let is_kept = halves.any(|side| same_incarnations(cluster, &before, &side));
        cluster.require("the larger side survives", is_kept)
    });
}

#[test]
fn manually_downed_majority_rejoins_remaining_members() {
    check("manually_downed_majority_rejoins_remaining_members", |cluster| {
        form_cluster(cluster, 5)?;
        let before = incarnations(cluster);
        let operator_node = random(cluster, 1..=2);
        for node in 3..=5 {
            cluster.down(operator_node, node);
        }
        heal_and_converge(cluster)?;
        cluster.require(
            "the remaining members survive",
            same_incarnations(cluster, &before, &[1, 2]),
        )?;
        cluster.require("all nodes are running", running(cluster).len() == 5)
    });
}

#[test]
fn majority_stays_cluster_despite_restart_or_downing_of_member() {
    check("majority_stays_cluster_despite_restart_or_downing_of_member", |cluster| {
        let nodes = 2 * random(cluster, 1..=3) + 1;
        form_cluster(cluster, nodes)?;
        run_for_random(cluster, 3_000..=10_000)?;
        let mut majority: Vec<u16> = (1..=nodes).collect();
        cluster.rng().shuffle(&mut majority);
        let minority = majority.split_off(usize::from(nodes / 2) + 1);
        let is_cut = random(cluster, 0..=1) == 0;
        if is_cut {
            cluster.split(&[&majority, &minority]);
        } else {
            for &node in &minority {
                cluster.crash(node);
            }
        }
        // Until the missing nodes are found unreachable, they may have learned of any restart or
        // downing on this side.
        cluster.run_for(secs(8))?;
        for _ in 0..random(cluster, 1..=2) {
            run_for_random(cluster, 0..=6_000)?;
            match random(cluster, 0..=1) {
                0 => cluster.restart(majority[0], Start::default(), &majority[1..]),
                _ => cluster.down(majority[1], majority[0]),
            }
        }
        cluster.run_for(secs(120))?;
        let is_intact = |cluster: &SimCluster| {
            let known = |node: &u16| cluster.gossip(*node).map(|gossip| gossip.members().count());
            majority
                .iter()
                .all(|node| is_member(cluster, *node) && known(node) == Some(majority.len()))
        };
        cluster.require("the majority forms a cluster", is_intact(cluster))?;
        let is_one = !minority.iter().any(|node| is_member(cluster, *node));
        cluster.require("the minority forms no cluster", is_one)?;
        heal_and_converge(cluster)
    });
}

#[test]
fn node_can_be_commanded_to_form_cluster_after_majority_loss() {
    check("node_can_be_commanded_to_form_cluster_after_majority_loss", |cluster| {
        form_cluster(cluster, 5)?;
        for node in 1..=3 {
            cluster.crash(node);
        }
        cluster.run_for(secs(60))?;
        let is_accepted = cluster.name_seeds(4, &[4, 5]).is_ok();
        cluster.require("the node accepts the command", is_accepted)?;
        wait_agreed(cluster, secs(15))
    });
}

#[test]
fn remaining_nodes_form_single_cluster_after_random_commands() {
    check("remaining_nodes_form_single_cluster_after_random_commands", |cluster| {
        let mut operators = Operators::with_cluster(cluster)?;
        for _ in 0..random(cluster, 3..=12) {
            match random(cluster, 0..=5) {
                0 => drop(random_partition(cluster, operators.nodes)),
                1 => cluster.recover(),
                _ => operators.random_command(cluster),
            }
            run_for_random(cluster, 0..=10_000)?;
        }
        operators.recover_and_converge(cluster)
    });
}

#[test]
fn concurrent_form_and_join_commands_end_in_single_cluster() {
    check("concurrent_form_and_join_commands_end_in_single_cluster", |cluster| {
        let nodes = random(cluster, 3..=7);
        // The first seed may be permanently absent.
        let first = random(cluster, 1..=2);
        for node in first..=nodes {
            cluster.boot([node], &[1, 2, 3]);
            run_for_random(cluster, 0..=3_000)?;
        }
        if random(cluster, 0..=1) == 0 {
            random_partition(cluster, nodes);
        }
        for _ in 0..random(cluster, 1..=6) {
            let [node, other] = [(); 2].map(|()| random(cluster, first..=nodes));
            command_join(cluster, node, other);
            run_for_random(cluster, 0..=6_000)?;
        }
        cluster.recover();
        let is_waiting = !running(cluster).iter().any(|node| is_member(cluster, *node));
        if is_waiting {
            // The command may be refused, because an earlier command may have been identical.
            drop(cluster.name_seeds(nodes, &[nodes]));
        }
        cluster.run_for(secs(10))?;
        heal_and_converge(cluster)?;
        cluster.require(
            "all nodes are running",
            running(cluster).len() == usize::from(nodes - first + 1),
        )
    });
}

#[test]
fn commanded_joiner_waits_until_it_reaches_all_members() {
    let name = "commanded_joiner_waits_until_it_reaches_all_members";
    check(name, |cluster| {
        let nodes = random(cluster, 2..=6);
        form_cluster(cluster, nodes)?;
        let before = incarnations(cluster);
        let newcomer = nodes + 1;
        let mut members: Vec<u16> = (1..=nodes).collect();
        cluster.rng().shuffle(&mut members);
        let unreachable = usize::from(random(cluster, 1..=nodes - 1));
        for &node in &members[..unreachable] {
            cluster.cut(node, newcomer);
        }
        cluster.boot([newcomer], &[ABSENT_NODE]);
        run_for_random(cluster, 0..=5_000)?;
        let seeds = [newcomer, members[unreachable]];
        let first = usize::from(random(cluster, 0..=1));
        let outcome = cluster.name_seeds(newcomer, &seeds[first..]);
        cluster.require("the node accepts the command", outcome.is_ok())?;
        for _ in 0..60 {
            cluster.run_for(secs(1))?;
            cluster.require("the newcomer is not admitted", !is_member(cluster, newcomer))?;
        }
        cluster.require("all members survive", same_incarnations(cluster, &before, &members))?;
        heal_and_converge(cluster)?;
        cluster.require("the newcomer is admitted", is_member(cluster, newcomer))
    });
}

/// Commands a node to form a cluster, to join `other`, or to join a nonexistent node by mistake.
fn command_join(cluster: &mut SimCluster, node: u16, other: u16) {
    let seed = [node, other, ABSENT_NODE][usize::from(random(cluster, 0..=2))];
    // Ignore the result, because the node may already be a member or be joining through the same
    // seed.
    drop(cluster.name_seeds(node, &[seed]));
}

/// A node that is never started.
const ABSENT_NODE: u16 = 99;

/// The simulated operators of a cluster.
struct Operators {
    nodes: u16,
    /// The initial incarnations, which every member knows to be `Up`.
    founders: BTreeMap<u16, UniqueAddress>,
    /// The nodes that were asked to leave since their last start.
    asked_to_leave: BTreeSet<u16>,
}

impl Operators {
    fn with_cluster(cluster: &mut SimCluster) -> Result<Self, Failure> {
        let nodes = random(cluster, 3..=7);
        form_cluster(cluster, nodes)?;
        run_for_random(cluster, 3_000..=10_000)?;
        Ok(Self { nodes, founders: incarnations(cluster), asked_to_leave: BTreeSet::new() })
    }

    /// Issues up to two leave or restart commands, as in a rolling restart, and waits up to
    /// `max_delay_ms` milliseconds after each.
    fn leave_and_restart(&mut self, cluster: &mut SimCluster, max_delay_ms: u64) -> TestResult {
        for _ in 0..random(cluster, 0..=2) {
            let node = random(cluster, 1..=self.nodes);
            match random(cluster, 0..=3) {
                0 => self.restart(cluster, node),
                _ => self.leave(cluster, node),
            }
            run_for_random(cluster, 0..=max_delay_ms)?;
        }
        Ok(())
    }

    fn random_command(&mut self, cluster: &mut SimCluster) {
        let [node, other] = [(); 2].map(|()| random(cluster, 1..=self.nodes));
        match random(cluster, 0..=7) {
            0 | 1 => self.restart(cluster, node),
            2 => self.leave(cluster, node),
            3 => cluster.leave(other, node),
            4 => cluster.down(other, node),
            5 | 6 => command_join(cluster, node, other),
            _ => drop(cluster.name_seeds(node, &[node, other])),
        }
    }

    fn restart(&mut self, cluster: &mut SimCluster, node: u16) {
        self.asked_to_leave.remove(&node);
        let others: Vec<_> = (1..=self.nodes).filter(|seed| *seed != node).collect();
        cluster.restart(node, Start::default(), &others);
    }

    fn leave(&mut self, cluster: &mut SimCluster, node: u16) {
        if running(cluster).contains(&node) {
            self.asked_to_leave.insert(node);
            cluster.leave(node, node);
        }
    }

    /// Ends all faults, and waits until the nodes that were not asked to leave form a single
    /// cluster.
    ///
    /// If too many nodes have left, the remaining nodes wait for them, so this function commands a
    /// remaining node to form a cluster.
    fn recover_and_converge(&self, cluster: &mut SimCluster) -> TestResult {
        cluster.end_faults();
        cluster.run_for(secs(30))?;
        let remaining = running(cluster);
        let have_stopped = self.asked_to_leave.iter().all(|node| !remaining.contains(node));
        cluster.require("the nodes that were asked to leave have stopped", have_stopped)?;
        let are_waiting = !remaining.iter().any(|node| is_member(cluster, *node));
        if are_waiting {
            // A node whose membership has just ended refuses the command.
            let is_accepted =
                remaining.iter().any(|node| cluster.name_seeds(*node, &[*node]).is_ok());
            cluster.require(
                "a remaining node accepts the command",
                is_accepted || remaining.is_empty(),
            )?;
        }
        heal_and_converge(cluster)
    }
}

/// A snapshot of the cluster at the start of a partition.
struct PartitionSnapshot {
    since: Duration,
    sides: [Vec<u16>; 2],
    before: BTreeMap<u16, UniqueAddress>,
    /// The nodes that every member is certain to count in a downing decision.
    voters: Vec<u16>,
    /// The number of nodes that at least one member may count in a downing decision.
    max_votes: usize,
}

impl PartitionSnapshot {
    fn split(cluster: &mut SimCluster, operators: &Operators) -> Self {
        let members = running(cluster).into_iter().filter(|node| is_member(cluster, *node));
        let known: Vec<_> = members.filter_map(|node| cluster.gossip(node)).collect();
        let may_count = |member: &&Member| {
            member.up_number().is_some() && member.status() != MemberStatus::Down
        };
        let all = known.iter().flat_map(|gossip| gossip.members()).filter(may_count);
        let all: BTreeSet<_> = all.map(Member::node).collect();
        let counts = |member: &Member| member.status().takes_part();
        let is_certain = |(_, node): &(&u16, &UniqueAddress)| {
            known.iter().all(|gossip| gossip.member(node).is_some_and(counts))
        };
        let voters = operators.founders.iter().filter(is_certain).map(|(node, _)| *node).collect();
        let since = cluster.elapsed();
        let max_votes = all.len();
        let before = incarnations(cluster);
        Self { since, sides: random_partition(cluster, operators.nodes), before, voters, max_votes }
    }

    /// Returns the nodes in `nodes` that are still members with the same incarnation.
    fn survivors(&self, cluster: &SimCluster, nodes: &[u16]) -> Vec<u16> {
        let is_unchanged = |node: &u16| same_incarnations(cluster, &self.before, &[*node]);
        nodes.iter().copied().filter(is_unchanged).collect()
    }

    /// Returns the voters of the side that has a majority regardless of any updates that either
    /// side missed. Returns an empty list if there is no such side.
    fn majority(&self, cluster: &SimCluster) -> Vec<u16> {
        let mut votes = self.sides.iter().map(|side| {
            let mut side_voters = self.survivors(cluster, side);
            side_voters.retain(|node| self.voters.contains(node));
            side_voters
        });
        votes.find(|side| side.len() * 2 > self.max_votes).unwrap_or_default()
    }
}

fn is_member(cluster: &SimCluster, node: u16) -> bool {
    let phase = cluster.membership(node).map(|membership| membership.phase());
    matches!(phase, Some(Phase::Member | Phase::Exiting))
}

fn incarnations(cluster: &SimCluster) -> BTreeMap<u16, UniqueAddress> {
    cluster.running().filter_map(|node| Some((node, cluster.own(node)?.clone()))).collect()
}

/// Returns whether these nodes are members as the same incarnations as before.
fn same_incarnations(
    cluster: &SimCluster,
    before: &BTreeMap<u16, UniqueAddress>,
    nodes: &[u16],
) -> bool {
    nodes.iter().all(|node| is_member(cluster, *node) && cluster.own(*node) == before.get(node))
}
