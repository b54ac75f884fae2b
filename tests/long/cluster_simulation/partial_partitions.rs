//! Long-lasting partial partitions, in which downed nodes rejoin. Two clusters must never keep
//! running side by side.

use std::collections::BTreeSet;
use std::time::Duration;

use tellwire::membership::machine::Phase;
use tellwire::testkit::cluster::{SimCluster, Start};

use crate::merging::{check, check_also, reunited};
use crate::partitions::part;
use crate::{Run, draw, formed, secs, status, wait};

#[test]
fn who_goes_forms_no_cluster_beside_the_one_that_goes_on() {
    check("who_goes_forms_no_cluster_beside_the_one_that_goes_on", |cluster| {
        let cuts = if draw(cluster, 0..=1) == 0 { &RING[..] } else { &ALL_BUT_A_LINE };
        one_goes_on(cluster, cuts)
    });
}

#[test]
fn who_went_forms_a_cluster_when_the_one_that_went_on_has_ended() {
    check("who_went_forms_a_cluster_when_the_one_that_went_on_has_ended", |cluster| {
        formed(cluster, 5)?;
        RING.iter().for_each(|(left, right)| cluster.cut(*left, *right));
        cluster.run_for(secs(60))?;
        let members = members(cluster);
        cluster.require("two go on", members.len() == 2)?;
        members.iter().for_each(|node| cluster.crash(*node));
        let is_any = |cluster: &SimCluster| !self::members(cluster).is_empty();
        cluster.run_until("the others go on", secs(60), is_any)?;
        reunited(cluster)
    });
}

#[test]
fn whichever_pairs_are_cut_one_cluster_goes_on() {
    check("whichever_pairs_are_cut_one_cluster_goes_on", |cluster| {
        let cuts = any_cuts(cluster);
        one_goes_on(cluster, &cuts)
    });
}

#[test]
fn a_partition_that_moves_leaves_one_cluster_at_most() {
    check_also("a_partition_that_moves_leaves_one_cluster_at_most", &[404, 563, 1007], |cluster| {
        let size = draw(cluster, 3..=7);
        formed(cluster, size)?;
        wait(cluster, 3_000..=6_000)?;
        let first = part(cluster, size);
        let began = cluster.elapsed();
        wait(cluster, 4_000..=20_000)?;
        let (after, second) = (cluster.elapsed() - began, part(cluster, size));
        cluster.run_for(secs(60))?;
        let what = format!("one at most goes on of {first:?}, and after {after:?} {second:?}");
        let longest = longest_apart(cluster, secs(20))?;
        cluster.require(&what, longest <= MOMENT)?;
        reunited(cluster)
    });
}

#[test]
fn who_is_started_again_meanwhile_makes_no_second_cluster() {
    check("who_is_started_again_meanwhile_makes_no_second_cluster", |cluster| {
        let cuts = any_cuts(cluster);
        formed(cluster, 5)?;
        cuts.iter().for_each(|(left, right)| cluster.cut(*left, *right));
        wait(cluster, 0..=60_000)?;
        let node = draw(cluster, 1..=5);
        let reaches = |one: u16, other: u16| !cuts.contains(&(one.min(other), one.max(other)));
        let is_alone = (1..=5).all(|it| it == node || !reaches(node, it));
        if !(node == 1 && is_alone) {
            cluster.restart(node, Start::default(), &[1, 2, 3, 4, 5]);
        }
        let longest = longest_apart(cluster, secs(120))?;
        let what = format!("one goes on without {cuts:?}, and {node} started again {longest:?}");
        cluster.require(&what, longest <= MOMENT)?;
        reunited(cluster)
    });
}

/// Returns a random subset of the links between five nodes.
fn any_cuts(cluster: &mut SimCluster) -> Vec<(u16, u16)> {
    let pairs = (1..=5).flat_map(|left| (left + 1..=5).map(move |right| (left, right)));
    pairs.filter(|_| draw(cluster, 0..=1) == 0).collect()
}

/// Forms a cluster of five nodes and cuts the given links for two minutes. Checks that a split
/// brain lasts for at most `MOMENT`.
fn one_goes_on(cluster: &mut SimCluster, cuts: &[(u16, u16)]) -> Run {
    formed(cluster, 5)?;
    wait(cluster, 0..=10_000)?;
    cuts.iter().for_each(|(left, right)| cluster.cut(*left, *right));
    let longest = longest_apart(cluster, secs(120))?;
    cluster.require(&format!("one goes on without {cuts:?}"), longest <= MOMENT)?;
    reunited(cluster)
}

/// Runs the simulation for `time`, and returns the longest period with more than one cluster.
pub(crate) fn longest_apart(
    cluster: &mut SimCluster,
    time: Duration,
) -> Result<Duration, crate::Failure> {
    let (end, mut since, mut longest) = (cluster.elapsed() + time, None, Duration::ZERO);
    while cluster.elapsed() < end {
        cluster.run_for(secs(1))?;
        let now = cluster.elapsed();
        since = (side_count(cluster) > 1).then(|| since.unwrap_or(now));
        longest = longest.max(since.map_or(Duration::ZERO, |since| now - since));
    }
    Ok(longest)
}

/// Returns the number of separate groups of members. Two members are in the same group if either
/// lists the other.
fn side_count(cluster: &SimCluster) -> usize {
    let mut left = members(cluster);
    let knows = |one, other| status(cluster, one, other).is_some();
    let mut count = 0;
    while let Some(first) = left.pop_first() {
        count += 1;
        let mut side = vec![first];
        while let Some(node) = side.pop() {
            let is_here = |other: &u16| knows(node, *other) || knows(*other, node);
            let (known, rest): (BTreeSet<_>, _) = left.into_iter().partition(is_here);
            left = rest;
            side.extend(known);
        }
    }
    count
}

pub(crate) fn members(cluster: &SimCluster) -> BTreeSet<u16> {
    let is_member =
        |node: &u16| cluster.membership(*node).is_some_and(|it| it.phase() == Phase::Member);
    cluster.running().filter(is_member).collect()
}

/// Cuts that separate each node from the next node in a ring.
const RING: [(u16, u16); 5] = [(1, 2), (2, 3), (3, 4), (4, 5), (1, 5)];
/// Cuts that leave only the chain 3, 1, 4, 2, 5 connected.
const ALL_BUT_A_LINE: [(u16, u16); 6] = [(1, 2), (1, 5), (2, 3), (3, 4), (3, 5), (4, 5)];
/// The maximum time for which two clusters may coexist.
pub(crate) const MOMENT: Duration = secs(10);
