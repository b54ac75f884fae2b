//! Operator commands (leave, restart, join and down) before, during and after partitions. The
//! consequences must not exceed those documented in `docs/internals/membership.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tellwire::UniqueAddress;
use tellwire::membership::event::ClusterEvent;
use tellwire::membership::machine::Phase;
use tellwire::membership::member::{Member, MemberStatus};
use tellwire::testkit::cluster::{Failure, SimCluster, Start};

use crate::merging::{check, reunited};
use crate::partitions::part;
use crate::{Run, agreed, draw, formed, running, secs, status, wait};

#[test]
fn whoever_leaves_or_restarts_the_majority_goes_on_and_never_both_sides() {
    check("whoever_leaves_or_restarts_the_majority_goes_on_and_never_both_sides", |cluster| {
        let mut people = People::with_cluster(cluster)?;
        people.leave_and_restart(cluster, 3_000)?;
        let parted = Parted::now(cluster, &people);
        people.leave_and_restart(cluster, 3_000)?;
        // A leaving member can complete its departure until a member is found unreachable.
        let passed = cluster.elapsed() - parted.since;
        cluster.run_for(secs(9).saturating_sub(passed))?;
        let mut staying = parted.majority(cluster);
        staying.retain(|node| !people.sent_off.contains(node));
        cluster.run_for(secs(60))?;
        let going_on = parted.sides.iter().filter(|side| !parted.present(cluster, side).is_empty());
        let is_one = going_on.count() <= 1;
        cluster.require("one side goes on at most", is_one)?;
        let is_there = parted.present(cluster, &staying) == staying;
        cluster.require("the majority goes on", is_there)?;
        people.come_together(cluster)
    });
}

#[test]
fn who_leaves_in_a_partition_ends_the_membership_of_nobody_else() {
    check("who_leaves_in_a_partition_ends_the_membership_of_nobody_else", |cluster| {
        formed(cluster, 5)?;
        let before = incarnations(cluster);
        cluster.split(&[&[1, 2], &[3, 4, 5]]);
        wait(cluster, 0..=12_000)?;
        cluster.leave(5, 5);
        cluster.run_for(secs(60))?;
        cluster.require("it has left", !running(cluster).contains(&5))?;
        cluster.require("the others go on", are_as(cluster, &before, &[3, 4]))?;
        reunited(cluster)
    });
}

#[test]
fn who_has_left_holds_nobody_up_if_those_that_saw_it_off_are_gone() {
    check("who_has_left_holds_nobody_up_if_those_that_saw_it_off_are_gone", |cluster| {
        formed(cluster, 5)?;
        let leaver = draw(cluster, 2..=5);
        cluster.leave(leaver, leaver);
        let is_exiting = |it: &SimCluster| status(it, 1, leaver) == Some(MemberStatus::Exiting);
        cluster.run_until("the leader lets it exit", secs(30), is_exiting)?;
        let rest: Vec<_> = (2..=5).filter(|node| *node != leaver).collect();
        cluster.split(&[&[1, leaver], &rest]);
        wait(cluster, 500..=8_000)?;
        cluster.crash(1);
        cluster.end_faults();
        agreed(cluster, secs(60))?;
        cluster.require("the others go on", running(cluster) == rest)
    });
}

#[test]
fn those_that_form_a_cluster_anew_follow_no_lost_leader_and_miss_no_leaver() {
    check("those_that_form_a_cluster_anew_follow_no_lost_leader_and_miss_no_leaver", |cluster| {
        formed(cluster, 5)?;
        wait(cluster, 3_000..=10_000)?;
        cluster.pause(5);
        cluster.leave(1, 1);
        let is_known = |it: &SimCluster| {
            (2..=4).all(|node| status(it, node, 1) == Some(MemberStatus::Leaving))
        };
        cluster.run_until("three know that it leaves", secs(20), is_known)?;
        cluster.crash(1);
        (2..=5).for_each(|node| cluster.isolate(node));
        cluster.resume(5);
        cluster.run_for(secs(40))?;
        let is_before = |it: &&ClusterEvent| !matches!(it, ClusterEvent::Downed(_));
        let names_leader = |it: &ClusterEvent| matches!(it, ClusterEvent::LeaderChanged(Some(_)));
        let has_leader = cluster.events(3).skip_while(is_before).any(names_leader);
        cluster.require("nobody leads for one that is alone and Down", !has_leader)?;
        reunited(cluster)?;
        let missed = cluster.membership(3).map(|it| it.explain(cluster.now()).missing);
        cluster.require("nobody is missed", missed.is_some_and(|it| it.is_empty()))
    });
}

#[test]
fn downing_each_other_by_hand_costs_the_smaller_side_only() {
    check("downing_each_other_by_hand_costs_the_smaller_side_only", |cluster| {
        let nodes = draw(cluster, 3..=7);
        formed(cluster, nodes)?;
        let before = incarnations(cluster);
        let [here, there] = part(cluster, nodes);
        wait(cluster, 0..=5_000)?;
        there.iter().for_each(|node| cluster.down(here[0], *node));
        here.iter().for_each(|node| cluster.down(there[0], *node));
        // Once the partition heals, any node that is not yet removed learns that it was downed, so
        // wait for the removals.
        wait(cluster, 20_000..=60_000)?;
        reunited(cluster)?;
        let mut halves = [here, there].into_iter().filter(|side| side.len() * 2 >= before.len());
        let is_kept = halves.any(|side| are_as(cluster, &before, &side));
        cluster.require("the larger side goes on", is_kept)
    });
}

#[test]
fn a_majority_that_is_downed_by_hand_joins_those_that_are_left() {
    check("a_majority_that_is_downed_by_hand_joins_those_that_are_left", |cluster| {
        formed(cluster, 5)?;
        let before = incarnations(cluster);
        let by = draw(cluster, 1..=2);
        (3..=5).for_each(|node| cluster.down(by, node));
        reunited(cluster)?;
        cluster.require("those that are left go on", are_as(cluster, &before, &[1, 2]))?;
        cluster.require("nobody is lost", running(cluster).len() == 5)
    });
}

#[test]
fn more_than_half_are_a_cluster_whoever_of_them_is_restarted_or_downed() {
    check("more_than_half_are_a_cluster_whoever_of_them_is_restarted_or_downed", |cluster| {
        let nodes = 2 * draw(cluster, 1..=3) + 1;
        formed(cluster, nodes)?;
        wait(cluster, 3_000..=10_000)?;
        let mut here: Vec<u16> = (1..=nodes).collect();
        cluster.rng().shuffle(&mut here);
        let gone = here.split_off(usize::from(nodes / 2) + 1);
        let is_cut = draw(cluster, 0..=1) == 0;
        if is_cut {
            cluster.split(&[&here, &gone]);
        } else {
            gone.iter().for_each(|node| cluster.crash(*node));
        }
        // Until the missing nodes are found unreachable, they may have learned of any restart or
        // downing on this side.
        cluster.run_for(secs(8))?;
        for _ in 0..draw(cluster, 1..=2) {
            wait(cluster, 0..=6_000)?;
            match draw(cluster, 0..=1) {
                0 => cluster.restart(here[0], Start::default(), &here[1..]),
                _ => cluster.down(here[1], here[0]),
            }
        }
        cluster.run_for(secs(120))?;
        let is_whole = |cluster: &SimCluster| {
            let known = |node: &u16| cluster.gossip(*node).map(|it| it.members().count());
            here.iter().all(|node| is_member(cluster, *node) && known(node) == Some(here.len()))
        };
        cluster.require("those that are there are a cluster", is_whole(cluster))?;
        let is_one = !gone.iter().any(|node| is_member(cluster, *node));
        cluster.require("the others are none", is_one)?;
        reunited(cluster)
    });
}

#[test]
fn after_a_total_loss_one_node_can_be_told_to_go_on() {
    check("after_a_total_loss_one_node_can_be_told_to_go_on", |cluster| {
        formed(cluster, 5)?;
        (1..=3).for_each(|node| cluster.crash(node));
        cluster.run_for(secs(60))?;
        let is_told = cluster.name_seeds(4, &[4, 5]).is_ok();
        cluster.require("it takes the order", is_told)?;
        agreed(cluster, secs(15))
    });
}

#[test]
fn whatever_people_order_those_that_stay_become_one_cluster() {
    check("whatever_people_order_those_that_stay_become_one_cluster", |cluster| {
        let mut people = People::with_cluster(cluster)?;
        for _ in 0..draw(cluster, 3..=12) {
            match draw(cluster, 0..=5) {
                0 => drop(part(cluster, people.nodes)),
                1 => cluster.recover(),
                _ => people.order_anything(cluster),
            }
            wait(cluster, 0..=10_000)?;
        }
        people.come_together(cluster)
    });
}

#[test]
fn whoever_is_told_to_form_a_cluster_while_others_do_they_become_one() {
    check("whoever_is_told_to_form_a_cluster_while_others_do_they_become_one", |cluster| {
        let nodes = draw(cluster, 3..=7);
        // The first seed may be permanently absent.
        let first = draw(cluster, 1..=2);
        for node in first..=nodes {
            cluster.boot([node], &[1, 2, 3]);
            wait(cluster, 0..=3_000)?;
        }
        if draw(cluster, 0..=1) == 0 {
            part(cluster, nodes);
        }
        for _ in 0..draw(cluster, 1..=6) {
            let [node, other] = [(); 2].map(|()| draw(cluster, first..=nodes));
            order_to_join(cluster, node, other);
            wait(cluster, 0..=6_000)?;
        }
        cluster.recover();
        let is_waiting = !running(cluster).iter().any(|node| is_member(cluster, *node));
        if is_waiting {
            // The command may be refused, because an earlier command may have been identical.
            drop(cluster.name_seeds(nodes, &[nodes]));
        }
        cluster.run_for(secs(10))?;
        reunited(cluster)?;
        cluster.require("nobody is lost", running(cluster).len() == usize::from(nodes - first + 1))
    });
}

#[test]
fn who_is_told_to_join_stays_out_until_it_reaches_all_members_and_ends_nobody() {
    let name = "who_is_told_to_join_stays_out_until_it_reaches_all_members_and_ends_nobody";
    check(name, |cluster| {
        let nodes = draw(cluster, 2..=6);
        formed(cluster, nodes)?;
        let (before, newcomer) = (incarnations(cluster), nodes + 1);
        let mut members: Vec<u16> = (1..=nodes).collect();
        cluster.rng().shuffle(&mut members);
        let missed = usize::from(draw(cluster, 1..=nodes - 1));
        members[..missed].iter().for_each(|node| cluster.cut(*node, newcomer));
        cluster.boot([newcomer], &[NOBODY]);
        wait(cluster, 0..=5_000)?;
        let told = [newcomer, members[missed]];
        let first = usize::from(draw(cluster, 0..=1));
        let is_told = cluster.name_seeds(newcomer, &told[first..]);
        cluster.require("it takes the order", is_told.is_ok())?;
        for _ in 0..60 {
            cluster.run_for(secs(1))?;
            cluster.require("it stays out", !is_member(cluster, newcomer))?;
        }
        cluster.require("all members go on", are_as(cluster, &before, &members))?;
        reunited(cluster)?;
        cluster.require("it gets in", is_member(cluster, newcomer))
    });
}

/// Commands a node to form a cluster, to join `other`, or to join a nonexistent node by mistake.
fn order_to_join(cluster: &mut SimCluster, node: u16, other: u16) {
    let seed = [node, other, NOBODY][usize::from(draw(cluster, 0..=2))];
    // Ignore the result, because the node may already be a member or be joining through the same
    // seed.
    drop(cluster.name_seeds(node, &[seed]));
}

/// A node that is never started.
const NOBODY: u16 = 99;

/// The simulated operators of a cluster.
struct People {
    nodes: u16,
    /// The initial incarnations, which every member knows to be `Up`.
    founders: BTreeMap<u16, UniqueAddress>,
    /// The nodes that were asked to leave since their last start.
    sent_off: BTreeSet<u16>,
}

impl People {
    fn with_cluster(cluster: &mut SimCluster) -> Result<Self, Failure> {
        let nodes = draw(cluster, 3..=7);
        formed(cluster, nodes)?;
        wait(cluster, 3_000..=10_000)?;
        Ok(Self { nodes, founders: incarnations(cluster), sent_off: BTreeSet::new() })
    }

    /// Issues up to two leave or restart commands, as in a rolling restart, and waits up to `pause`
    /// milliseconds after each.
    fn leave_and_restart(&mut self, cluster: &mut SimCluster, pause: u64) -> Run {
        for _ in 0..draw(cluster, 0..=2) {
            let node = draw(cluster, 1..=self.nodes);
            match draw(cluster, 0..=3) {
                0 => self.restart(cluster, node),
                _ => self.leave(cluster, node),
            }
            wait(cluster, 0..=pause)?;
        }
        Ok(())
    }

    fn order_anything(&mut self, cluster: &mut SimCluster) {
        let [node, other] = [(); 2].map(|()| draw(cluster, 1..=self.nodes));
        match draw(cluster, 0..=7) {
            0 | 1 => self.restart(cluster, node),
            2 => self.leave(cluster, node),
            3 => cluster.leave(other, node),
            4 => cluster.down(other, node),
            5 | 6 => order_to_join(cluster, node, other),
            _ => drop(cluster.name_seeds(node, &[node, other])),
        }
    }

    fn restart(&mut self, cluster: &mut SimCluster, node: u16) {
        self.sent_off.remove(&node);
        let others: Vec<_> = (1..=self.nodes).filter(|seed| *seed != node).collect();
        cluster.restart(node, Start::default(), &others);
    }

    fn leave(&mut self, cluster: &mut SimCluster, node: u16) {
        if running(cluster).contains(&node) {
            self.sent_off.insert(node);
            cluster.leave(node, node);
        }
    }

    /// Ends all faults, and waits until the nodes that were not asked to leave form a single
    /// cluster.
    ///
    /// If too many nodes have left, the remaining nodes wait for them, so this function commands a
    /// remaining node to form a cluster.
    fn come_together(&self, cluster: &mut SimCluster) -> Run {
        cluster.end_faults();
        cluster.run_for(secs(30))?;
        let left = running(cluster);
        let is_out = self.sent_off.iter().all(|node| !left.contains(node));
        cluster.require("who was asked to leave stays out", is_out)?;
        let waits = !left.iter().any(|node| is_member(cluster, *node));
        if waits {
            // A node whose membership has just ended refuses the command.
            let is_told = left.iter().any(|node| cluster.name_seeds(*node, &[*node]).is_ok());
            cluster.require("one of them takes the order", is_told || left.is_empty())?;
        }
        reunited(cluster)
    }
}

/// A snapshot of the cluster at the start of a partition.
struct Parted {
    since: Duration,
    sides: [Vec<u16>; 2],
    before: BTreeMap<u16, UniqueAddress>,
    /// The nodes that every member is certain to count in a downing decision.
    voters: Vec<u16>,
    /// The number of nodes that at least one member may count in a downing decision.
    most_votes: usize,
}

impl Parted {
    fn now(cluster: &mut SimCluster, people: &People) -> Self {
        let members = running(cluster).into_iter().filter(|node| is_member(cluster, *node));
        let known: Vec<_> = members.filter_map(|node| cluster.gossip(node)).collect();
        let may_count =
            |it: &&Member| it.up_number().is_some() && it.status() != MemberStatus::Down;
        let all = known.iter().flat_map(|gossip| gossip.members()).filter(may_count);
        let all: BTreeSet<_> = all.map(Member::node).collect();
        let counts = |it: &Member| it.status().takes_part();
        let is_sure = |(_, node): &(&u16, &UniqueAddress)| {
            known.iter().all(|gossip| gossip.member(node).is_some_and(counts))
        };
        let voters = people.founders.iter().filter(is_sure).map(|(node, _)| *node).collect();
        let (since, most_votes) = (cluster.elapsed(), all.len());
        let before = incarnations(cluster);
        Self { since, sides: part(cluster, people.nodes), before, voters, most_votes }
    }

    /// Returns the nodes in `of` that are still members with the same incarnation.
    fn present(&self, cluster: &SimCluster, of: &[u16]) -> Vec<u16> {
        let is_there = |node: &u16| are_as(cluster, &self.before, &[*node]);
        of.iter().copied().filter(is_there).collect()
    }

    /// Returns the voters of the side that has a majority regardless of any updates that either
    /// side missed. Returns an empty list if there is no such side.
    fn majority(&self, cluster: &SimCluster) -> Vec<u16> {
        let mut votes = self.sides.iter().map(|side| {
            let mut there = self.present(cluster, side);
            there.retain(|node| self.voters.contains(node));
            there
        });
        votes.find(|side| side.len() * 2 > self.most_votes).unwrap_or_default()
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
fn are_as(cluster: &SimCluster, before: &BTreeMap<u16, UniqueAddress>, nodes: &[u16]) -> bool {
    nodes.iter().all(|node| is_member(cluster, *node) && cluster.own(*node) == before.get(node))
}
