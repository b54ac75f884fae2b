//! Long process pauses. A minority of members (the sleepers) is paused until it is removed, and
//! every member that saw the removal is then restarted or replaced. Regardless of how the sleepers
//! resume, they must not act as a cluster.

use tellwire::UniqueAddress;
use tellwire::membership::machine::Phase;
use tellwire::membership::member::MemberStatus;
use tellwire::testkit::cluster::{SimCluster, Start};

use crate::merging::{check, reunited};
use crate::{Run, draw, formed, millis, secs, status, wait};

#[test]
fn those_that_were_removed_in_their_sleep_never_go_on_by_themselves() {
    check("those_that_were_removed_in_their_sleep_never_go_on_by_themselves", |cluster| {
        let nodes = draw(cluster, 3..=9);
        formed(cluster, nodes)?;
        let mut awake: Vec<u16> = (1..=nodes).collect();
        cluster.rng().shuffle(&mut awake);
        let count = draw(cluster, 1..=(nodes - 1) / 2);
        let mut sleepers = awake.split_off(usize::from(nodes - count));
        for sleeper in &sleepers {
            wait(cluster, 0..=4_000)?;
            cluster.pause(*sleeper);
        }
        // Cut the links, so that no notice of the removal is queued for the sleepers.
        let pairs = sleepers.iter().flat_map(|sleeper| awake.iter().map(|it| (*sleeper, *it)));
        let pairs = Vec::from_iter(pairs);
        pairs.iter().for_each(|(sleeper, other)| cluster.cut(*sleeper, *other));
        cluster.run_for(secs(50))?;
        replace(cluster, &mut awake)?;
        pairs.iter().for_each(|(sleeper, other)| cluster.mend(*sleeper, *other));

        let before = incarnations(cluster, &awake);
        cluster.rng().shuffle(&mut sleepers);
        for sleeper in &sleepers {
            // The sleeper resumes fully connected, cut off from the nodes that were not paused, or
            // cut off from all nodes.
            let sides = usize::from(draw(cluster, 0..=2));
            for other in [&awake, &sleepers].into_iter().take(sides).flatten() {
                cluster.cut(*sleeper, *other);
            }
            cluster.resume(*sleeper);
            let until_next = draw(cluster, 0..=6_000);
            stay_out(cluster, &sleepers, until_next.into())?;
        }
        stay_out(cluster, &sleepers, 60_000)?;
        reunited(cluster)?;
        cluster.require("those that were awake stay", incarnations(cluster, &awake) == before)
    });
}

#[test]
fn sleepers_that_wake_end_nobody_of_a_cluster_that_was_formed_meanwhile() {
    check("sleepers_that_wake_end_nobody_of_a_cluster_that_was_formed_meanwhile", |cluster| {
        let nodes = draw(cluster, 3..=7);
        formed(cluster, nodes)?;
        let mut awake: Vec<u16> = (1..=nodes).collect();
        cluster.rng().shuffle(&mut awake);
        let count = draw(cluster, 1..=(nodes - 1) / 2);
        let sleepers = awake.split_off(usize::from(nodes - count));
        sleepers.iter().for_each(|sleeper| cluster.pause(*sleeper));
        awake.iter().for_each(|node| cluster.crash(*node));
        awake.iter().for_each(|node| cluster.restart(*node, Start::default(), &awake));
        cluster.run_for(secs(60))?;
        let before = incarnations(cluster, &awake);
        for sleeper in sleepers {
            cluster.resume(sleeper);
            wait(cluster, 0..=6_000)?;
        }
        reunited(cluster)?;
        cluster.require("those that were awake stay", incarnations(cluster, &awake) == before)
    });
}

fn incarnations(cluster: &SimCluster, nodes: &[u16]) -> Vec<Option<UniqueAddress>> {
    nodes.iter().map(|node| cluster.own(*node).cloned()).collect()
}

/// Replaces each node in turn, after a crash or a graceful leave. Every replacement except the
/// first may have a new address, which the sleepers do not know.
fn replace(cluster: &mut SimCluster, awake: &mut [u16]) -> Run {
    for place in 0..awake.len() {
        let node = awake[place];
        let seeds = Vec::from_iter(awake.iter().copied().filter(|it| *it != node));
        let how = draw(cluster, 0..=if place == 0 { 1 } else { 2 });
        if how > 0 {
            cluster.leave(node, node);
            cluster.run_for(secs(15))?;
            cluster.crash(node);
        }
        awake[place] = if how == 2 { node + 20 } else { node };
        cluster.restart(awake[place], Start::default(), &seeds);
        let is_up = |it: &SimCluster| status(it, seeds[0], awake[place]) == Some(MemberStatus::Up);
        cluster.run_until("the next one is up", secs(60), is_up)?;
        cluster.run_for(secs(5))?;
    }
    Ok(())
}

/// Runs the simulation for `time` milliseconds, and checks that no sleeper is a member of a cluster
/// that contains only sleepers.
fn stay_out(cluster: &mut SimCluster, sleepers: &[u16], time: u64) -> Run {
    for _ in 0..time.div_ceil(100) {
        cluster.run_for(millis(100))?;
        let goes_on = |node: &u16| {
            let Some(membership) = cluster.membership(*node) else { return false };
            let mut members = membership.gossip().members();
            membership.phase() == Phase::Member
                && members.all(|it| sleepers.contains(&it.node().address().port()))
        };
        let is_out = !sleepers.iter().any(goes_on);
        cluster.require("no sleeper goes on without those that have removed it", is_out)?;
    }
    Ok(())
}
