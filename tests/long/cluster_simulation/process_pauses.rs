//! Long process pauses. A minority of members is paused until it is removed, and every member that
//! saw the removal is then restarted or replaced. Regardless of how the paused members resume, they
//! must not act as a cluster.

use tellwire::UniqueAddress;
use tellwire::membership::machine::Phase;
use tellwire::membership::member::MemberStatus;
use tellwire::testkit::cluster::{SimCluster, Start};

use crate::merging::{check, heal_and_converge};
use crate::{TestResult, form_cluster, millis, random, run_for_random, secs, status};

#[test]
fn members_removed_during_pause_never_act_as_cluster() {
    check("members_removed_during_pause_never_act_as_cluster", |cluster| {
        let nodes = random(cluster, 3..=9);
        form_cluster(cluster, nodes)?;
        let mut active: Vec<u16> = (1..=nodes).collect();
        cluster.rng().shuffle(&mut active);
        let count = random(cluster, 1..=(nodes - 1) / 2);
        let mut paused = active.split_off(usize::from(nodes - count));
        for paused_node in &paused {
            run_for_random(cluster, 0..=4_000)?;
            cluster.pause(*paused_node);
        }
        // Cut the links, so that no notice of the removal is queued for the paused members.
        let pairs =
            paused.iter().flat_map(|paused_node| active.iter().map(|other| (*paused_node, *other)));
        let pairs = Vec::from_iter(pairs);
        for &(paused_node, other) in &pairs {
            cluster.cut(paused_node, other);
        }
        cluster.run_for(secs(50))?;
        replace(cluster, &mut active)?;
        for &(paused_node, other) in &pairs {
            cluster.mend(paused_node, other);
        }

        let before = incarnations(cluster, &active);
        cluster.rng().shuffle(&mut paused);
        for paused_node in &paused {
            // The member resumes fully connected, cut off from the nodes that were not paused, or
            // cut off from all nodes.
            let sides = usize::from(random(cluster, 0..=2));
            for other in [&active, &paused].into_iter().take(sides).flatten() {
                cluster.cut(*paused_node, *other);
            }
            cluster.resume(*paused_node);
            let until_next = random(cluster, 0..=6_000);
            check_no_paused_cluster(cluster, &paused, until_next.into())?;
        }
        check_no_paused_cluster(cluster, &paused, 60_000)?;
        heal_and_converge(cluster)?;
        cluster.require(
            "the members that were not paused keep their identities",
            incarnations(cluster, &active) == before,
        )
    });
}

#[test]
fn resumed_members_down_no_member_of_cluster_formed_meanwhile() {
    check("resumed_members_down_no_member_of_cluster_formed_meanwhile", |cluster| {
        let nodes = random(cluster, 3..=7);
        form_cluster(cluster, nodes)?;
        let mut active: Vec<u16> = (1..=nodes).collect();
        cluster.rng().shuffle(&mut active);
        let count = random(cluster, 1..=(nodes - 1) / 2);
        let paused = active.split_off(usize::from(nodes - count));
        for &paused_node in &paused {
            cluster.pause(paused_node);
        }
        for &node in &active {
            cluster.crash(node);
        }
        for &node in &active {
            cluster.restart(node, Start::default(), &active);
        }
        cluster.run_for(secs(60))?;
        let before = incarnations(cluster, &active);
        for paused_node in paused {
            cluster.resume(paused_node);
            run_for_random(cluster, 0..=6_000)?;
        }
        heal_and_converge(cluster)?;
        cluster.require(
            "the members that were not paused keep their identities",
            incarnations(cluster, &active) == before,
        )
    });
}

fn incarnations(cluster: &SimCluster, nodes: &[u16]) -> Vec<Option<UniqueAddress>> {
    nodes.iter().map(|node| cluster.own(*node).cloned()).collect()
}

/// Replaces each node in turn, after a crash or a graceful leave. Every replacement except the
/// first may have a new address, which the paused members do not know.
fn replace(cluster: &mut SimCluster, active: &mut [u16]) -> TestResult {
    for index in 0..active.len() {
        let node = active[index];
        let seeds = Vec::from_iter(active.iter().copied().filter(|other| *other != node));
        let mode = random(cluster, 0..=if index == 0 { 1 } else { 2 });
        if mode > 0 {
            cluster.leave(node, node);
            cluster.run_for(secs(15))?;
            cluster.crash(node);
        }
        active[index] = if mode == 2 { node + 20 } else { node };
        cluster.restart(active[index], Start::default(), &seeds);
        let is_up = |cluster: &SimCluster| {
            status(cluster, seeds[0], active[index]) == Some(MemberStatus::Up)
        };
        cluster.run_until("the replacement is Up", secs(60), is_up)?;
        cluster.run_for(secs(5))?;
    }
    Ok(())
}

/// Runs the simulation for `duration_ms` milliseconds, and checks that no paused node is a member
/// of a cluster that contains only paused nodes.
fn check_no_paused_cluster(
    cluster: &mut SimCluster,
    paused: &[u16],
    duration_ms: u64,
) -> TestResult {
    for _ in 0..duration_ms.div_ceil(100) {
        cluster.run_for(millis(100))?;
        let acts_as_cluster = |node: &u16| {
            let Some(membership) = cluster.membership(*node) else { return false };
            let mut members = membership.gossip().members();
            membership.phase() == Phase::Member
                && members.all(|member| paused.contains(&member.node().address().port()))
        };
        let is_safe = !paused.iter().any(acts_as_cluster);
        cluster.require(
            "no resumed member acts as a cluster without the members that removed it",
            is_safe,
        )?;
    }
    Ok(())
}
