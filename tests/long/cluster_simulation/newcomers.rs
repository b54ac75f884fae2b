//! Joining during a partition. New nodes start, and some leave or crash before they are `Up`. The
//! new nodes must neither block the cluster permanently nor form a second cluster.

use std::collections::BTreeSet;

use tellwire::membership::member::MemberStatus;
use tellwire::testkit::cluster::{Failure, SimCluster, Start};

use crate::merging::{check, reunited};
use crate::partial_partitions::{MOMENT, longest_apart, members};
use crate::partitions::part;
use crate::{Run, draw, formed, running, secs, status, wait};

#[test]
fn newcomers_in_a_partition_neither_save_the_smaller_side_nor_end_the_larger() {
    check("newcomers_in_a_partition_neither_save_the_smaller_side_nor_end_the_larger", |cluster| {
        let mut newcomers = Newcomers::beside_founders(cluster)?;
        let mut founders: Vec<u16> = (1..=FOUNDERS).collect();
        cluster.rng().shuffle(&mut founders);
        let (smaller, larger) = founders.split_at(2);
        let before: Vec<_> = larger.iter().map(|node| cluster.own(*node).cloned()).collect();
        let (mut here, mut there) = (smaller.to_vec(), larger.to_vec());
        for node in FOUNDERS + 1..=LAST {
            if draw(cluster, 0..=2) == 0 { &mut there } else { &mut here }.push(node);
        }
        cluster.split(&[&here, &there]);
        newcomers.come_and_go(cluster)?;
        cluster.run_for(secs(40))?;
        let left = members(cluster);
        cluster.require("the smaller side ends", !here.iter().any(|node| left.contains(node)))?;
        let now: Vec<_> = larger.iter().map(|node| cluster.own(*node).cloned()).collect();
        let is_kept = now == before && larger.iter().all(|node| left.contains(node));
        cluster.require("the larger side goes on", is_kept)?;
        newcomers.hold_nobody_up(cluster)?;
        reunited(cluster)
    });
}

#[test]
fn newcomers_among_cut_links_hold_nobody_up() {
    check("newcomers_among_cut_links_hold_nobody_up", |cluster| {
        let mut newcomers = Newcomers::beside_founders(cluster)?;
        for _ in 0..draw(cluster, 1..=3) {
            let [one, other] = [FOUNDERS, LAST].map(|last| draw(cluster, 1..=last));
            if one != other {
                cluster.cut(one, other);
            }
            newcomers.come_and_go(cluster)?;
        }
        cluster.run_for(secs(60))?;
        let longest = longest_apart(cluster, secs(60))?;
        cluster.require("one cluster goes on", longest <= MOMENT)?;
        newcomers.hold_nobody_up(cluster)?;
        reunited(cluster)
    });
}

#[test]
fn newcomers_while_cuts_come_and_go_become_one_cluster_with_the_rest() {
    check("newcomers_while_cuts_come_and_go_become_one_cluster_with_the_rest", |cluster| {
        let mut newcomers = Newcomers::beside_founders(cluster)?;
        for _ in 0..draw(cluster, 2..=6) {
            let [one, other] = [(); 2].map(|()| draw(cluster, 1..=LAST));
            match draw(cluster, 0..=4) {
                0 => drop(part(cluster, [FOUNDERS, LAST][usize::from(one % 2)])),
                1 if one != other => cluster.cut(one, other),
                2 if one != other => cluster.cut_one_way(one, other),
                3 => cluster.isolate(one),
                _ => cluster.recover(),
            }
            newcomers.come_and_go(cluster)?;
        }
        cluster.end_faults();
        cluster.run_for(secs(60))?;
        newcomers.hold_nobody_up(cluster)?;
        reunited(cluster)
    });
}

#[test]
fn newcomers_that_reach_both_sides_of_a_partition_hold_nobody_up() {
    check("newcomers_that_reach_both_sides_of_a_partition_hold_nobody_up", |cluster| {
        let mut newcomers = Newcomers::beside_founders(cluster)?;
        part(cluster, FOUNDERS);
        wait(cluster, 0..=3_000)?;
        cluster.boot([LAST], &[1, 2, 3, 4, 5]);
        wait(cluster, 0..=6_000)?;
        newcomers.send_off(cluster, LAST);
        if draw(cluster, 0..=1) == 0 {
            newcomers.come_and_go(cluster)?;
        }
        wait(cluster, 0..=6_000)?;
        if draw(cluster, 0..=2) != 0 {
            cluster.recover();
        }
        cluster.run_for(secs(60))?;
        newcomers.hold_nobody_up(cluster)?;
        reunited(cluster)
    });
}

#[test]
fn a_newcomer_of_which_nobody_has_heard_joins_those_that_stay() {
    check("a_newcomer_of_which_nobody_has_heard_joins_those_that_stay", |cluster| {
        formed(cluster, 2)?;
        cluster.cut(1, 2);
        cluster.boot([3], &[2]);
        cluster.run_until("it is let in", secs(5), |it| members(it).contains(&3))?;
        cluster.restart(2, Start::default(), &[1, 3]);
        cluster.isolate(3);
        cluster.mend(1, 2);
        let is_back = |it: &SimCluster| status(it, 1, 2) == Some(MemberStatus::Up);
        cluster.run_until("the other one is back", secs(20), is_back)?;
        cluster.recover();
        let before = cluster.own(2).cloned();
        cluster.leave(1, 1);
        let is_alone = |it: &SimCluster| {
            members(it).contains(&3) && it.gossip(3).is_some_and(|it| it.member_count() == 1)
        };
        cluster.run_until("they agree", secs(90), |it| it.agrees() || is_alone(it))?;
        cluster.require("the newcomer makes no cluster of its own", !is_alone(cluster))?;
        cluster.require("who was Up goes on", cluster.own(2) == before.as_ref())
    });
}

#[test]
fn whoever_comes_goes_or_crashes_within_seconds_nobody_waits_for_good() {
    check("whoever_comes_goes_or_crashes_within_seconds_nobody_waits_for_good", |cluster| {
        let mut newcomers = Newcomers::beside_founders(cluster)?;
        for _ in 0..draw(cluster, 4..=14) {
            let [one, other] = [FOUNDERS, LAST].map(|last| draw(cluster, 1..=last));
            let seeds: Vec<_> = (1..=FOUNDERS).filter(|seed| *seed != other).collect();
            match draw(cluster, 0..=13) {
                0 | 1 => drop(part(cluster, [FOUNDERS, LAST][usize::from(one % 2)])),
                2 if one != other => cluster.cut_one_way(one, other),
                3 => cluster.crash(one),
                4 => cluster.pause(other),
                5 => cluster.down(one, other),
                6 => cluster.leave(one, other),
                7 | 8 => newcomers.send_off(cluster, other),
                9..=11 => {
                    newcomers.sent_off.remove(&other);
                    cluster.restart(other, Start::default(), &seeds);
                }
                _ => cluster.end_faults(),
            }
            let longest = [500, 3_000, 8_000][usize::from(draw(cluster, 0..=2))];
            wait(cluster, 0..=longest)?;
        }
        cluster.end_faults();
        cluster.run_for(secs(60))?;
        newcomers.hold_nobody_up(cluster)?;
        // Too few nodes may be left to form a cluster.
        if members(cluster).is_empty() { Ok(()) } else { reunited(cluster) }
    });
}

/// The nodes that are started after the cluster was formed.
struct Newcomers {
    /// The nodes that were asked to leave since their last start.
    sent_off: BTreeSet<u16>,
}

impl Newcomers {
    fn beside_founders(cluster: &mut SimCluster) -> Result<Self, Failure> {
        formed(cluster, FOUNDERS)?;
        wait(cluster, 3_000..=10_000)?;
        Ok(Self { sent_off: BTreeSet::new() })
    }

    /// Starts some new nodes, and makes some of them leave or crash, at intervals of a few seconds.
    fn come_and_go(&mut self, cluster: &mut SimCluster) -> Run {
        for _ in 0..draw(cluster, 1..=6) {
            let (node, founder) = (draw(cluster, FOUNDERS + 1..=LAST), draw(cluster, 1..=FOUNDERS));
            match draw(cluster, 0..=5) {
                _ if !running(cluster).contains(&node) => {
                    self.sent_off.remove(&node);
                    cluster.boot([node], &[1, 2, 3, 4, 5]);
                }
                0 => cluster.crash(node),
                1 => cluster.leave(founder, node),
                _ => self.send_off(cluster, node),
            }
            wait(cluster, 0..=4_000)?;
        }
        Ok(())
    }

    fn send_off(&mut self, cluster: &mut SimCluster, node: u16) {
        self.sent_off.insert(node);
        cluster.leave(node, node);
    }

    /// Checks that all members become `Up`, and that every node that was asked to leave has
    /// stopped.
    fn hold_nobody_up(&self, cluster: &mut SimCluster) -> Run {
        let is_settled = |cluster: &SimCluster| {
            let mut known = members(cluster).into_iter().filter_map(|node| cluster.gossip(node));
            known.all(|gossip| gossip.members().all(|it| it.status() == MemberStatus::Up))
        };
        cluster.run_until("all members are Up", secs(30), is_settled)?;
        let is_out = !running(cluster).iter().any(|node| self.sent_off.contains(node));
        cluster.require("who was asked to leave has ended", is_out)
    }
}

/// The number of nodes in the initial cluster.
const FOUNDERS: u16 = 5;
/// The highest node number of a new node.
const LAST: u16 = 9;
