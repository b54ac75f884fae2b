//! Long-lasting partial partitions, in which downed nodes rejoin. Two clusters must never keep
//! running side by side.

use std::collections::BTreeSet;
use std::time::Duration;

use tellwire::membership::machine::Phase;
use tellwire::testkit::cluster::{SimCluster, Start};

use crate::merging::{check, check_with_seeds, heal_and_converge};
use crate::partitions::random_partition;
use crate::{TestResult, form_cluster, random, run_for_random, secs, status};

#[test]
fn downed_nodes_form_no_cluster_beside_surviving_one() {
    check("downed_nodes_form_no_cluster_beside_surviving_one", |cluster| {
        let cuts = if random(cluster, 0..=1) == 0 { &RING[..] } else { &ALL_BUT_CHAIN };
        check_single_survivor(cluster, cuts)
    });
}

#[test]
fn downed_nodes_form_cluster_after_surviving_one_crashes() {
    check("downed_nodes_form_cluster_after_surviving_one_crashes", |cluster| {
        form_cluster(cluster, 5)?;
        for (left, right) in RING {
            cluster.cut(left, right);
        }
        cluster.run_for(secs(60))?;
        let members = members(cluster);
        cluster.require("two members survive", members.len() == 2)?;
        for &node in &members {
            cluster.crash(node);
        }
        let has_members = |cluster: &SimCluster| !self::members(cluster).is_empty();
        cluster.run_until("the downed nodes form a cluster", secs(60), has_members)?;
        heal_and_converge(cluster)
    });
}

#[test]
fn single_cluster_survives_random_link_cuts() {
    check("single_cluster_survives_random_link_cuts", |cluster| {
        let cuts = random_cuts(cluster);
        check_single_survivor(cluster, &cuts)
    });
}

#[test]
fn shifting_partition_leaves_at_most_one_cluster() {
    check_with_seeds(
        "shifting_partition_leaves_at_most_one_cluster",
        &[404, 563, 1007],
        |cluster| {
            let size = random(cluster, 3..=7);
            form_cluster(cluster, size)?;
            run_for_random(cluster, 3_000..=6_000)?;
            let first = random_partition(cluster, size);
            let began = cluster.elapsed();
            run_for_random(cluster, 4_000..=20_000)?;
            let after = cluster.elapsed() - began;
            let second = random_partition(cluster, size);
            cluster.run_for(secs(60))?;
            let description = format!(
                "at most one cluster survives partition {first:?}, followed after {after:?} by \
             {second:?}"
            );
            let split_brain = max_split_brain(cluster, secs(20))?;
            cluster.require(&description, split_brain <= MAX_SPLIT_BRAIN)?;
            heal_and_converge(cluster)
        },
    );
}

#[test]
fn restart_during_partial_partition_forms_no_second_cluster() {
    check("restart_during_partial_partition_forms_no_second_cluster", |cluster| {
        let cuts = random_cuts(cluster);
        form_cluster(cluster, 5)?;
        for &(left, right) in &cuts {
            cluster.cut(left, right);
        }
        run_for_random(cluster, 0..=60_000)?;
        let node = random(cluster, 1..=5);
        let reaches = |one: u16, other: u16| !cuts.contains(&(one.min(other), one.max(other)));
        let is_alone = (1..=5).all(|other| other == node || !reaches(node, other));
        if !(node == 1 && is_alone) {
            cluster.restart(node, Start::default(), &[1, 2, 3, 4, 5]);
        }
        let split_brain = max_split_brain(cluster, secs(120))?;
        let description = format!(
            "one cluster survives cuts {cuts:?} and a restart of node {node} (split brain: \
             {split_brain:?})"
        );
        cluster.require(&description, split_brain <= MAX_SPLIT_BRAIN)?;
        heal_and_converge(cluster)
    });
}

/// Returns a random subset of the links between five nodes.
fn random_cuts(cluster: &mut SimCluster) -> Vec<(u16, u16)> {
    let pairs = (1..=5).flat_map(|left| (left + 1..=5).map(move |right| (left, right)));
    pairs.filter(|_| random(cluster, 0..=1) == 0).collect()
}

/// Forms a cluster of five nodes and cuts the given links for two minutes. Checks that a split
/// brain lasts for at most `MAX_SPLIT_BRAIN`.
fn check_single_survivor(cluster: &mut SimCluster, cuts: &[(u16, u16)]) -> TestResult {
    form_cluster(cluster, 5)?;
    run_for_random(cluster, 0..=10_000)?;
    for &(left, right) in cuts {
        cluster.cut(left, right);
    }
    let split_brain = max_split_brain(cluster, secs(120))?;
    cluster
        .require(&format!("one cluster survives cuts {cuts:?}"), split_brain <= MAX_SPLIT_BRAIN)?;
    heal_and_converge(cluster)
}

/// Runs the simulation for `time`, and returns the longest period with more than one cluster.
pub(crate) fn max_split_brain(
    cluster: &mut SimCluster,
    time: Duration,
) -> Result<Duration, crate::Failure> {
    let end = cluster.elapsed() + time;
    let mut since = None;
    let mut split_brain = Duration::ZERO;
    while cluster.elapsed() < end {
        cluster.run_for(secs(1))?;
        let now = cluster.elapsed();
        since = (side_count(cluster) > 1).then(|| since.unwrap_or(now));
        split_brain = split_brain.max(since.map_or(Duration::ZERO, |since| now - since));
    }
    Ok(split_brain)
}

/// Returns the number of separate groups of members. Two members are in the same group if either
/// lists the other.
fn side_count(cluster: &SimCluster) -> usize {
    let mut remaining = members(cluster);
    let knows = |one, other| status(cluster, one, other).is_some();
    let mut count = 0;
    while let Some(first) = remaining.pop_first() {
        count += 1;
        let mut side = vec![first];
        while let Some(node) = side.pop() {
            let is_connected = |other: &u16| knows(node, *other) || knows(*other, node);
            let (known, rest): (BTreeSet<_>, _) = remaining.into_iter().partition(is_connected);
            remaining = rest;
            side.extend(known);
        }
    }
    count
}

pub(crate) fn members(cluster: &SimCluster) -> BTreeSet<u16> {
    let is_member = |node: &u16| {
        cluster.membership(*node).is_some_and(|membership| membership.phase() == Phase::Member)
    };
    cluster.running().filter(is_member).collect()
}

/// Cuts that separate each node from the next node in a ring.
const RING: [(u16, u16); 5] = [(1, 2), (2, 3), (3, 4), (4, 5), (1, 5)];
/// Cuts that leave only the chain 3, 1, 4, 2, 5 connected.
const ALL_BUT_CHAIN: [(u16, u16); 6] = [(1, 2), (1, 5), (2, 3), (3, 4), (3, 5), (4, 5)];
/// The maximum time for which two clusters may coexist.
pub(crate) const MAX_SPLIT_BRAIN: Duration = secs(10);
