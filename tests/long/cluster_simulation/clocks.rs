//! Timing faults: process pauses, delayed PDUs and clock skew.

use tellwire::membership::event::StopCause;
use tellwire::testkit::cluster::{NetworkSettings, Seeds, SimCluster, SimSettings, Start, Wire};

use crate::{
    check, form_cluster, millis, none_downed, random, run_for_random, running, secs, wait_agreed,
};

/// Guarantee: lossy-network.
#[test]
fn no_member_is_removed_in_hour_of_loss_jitter_and_pauses() {
    Seeds::from_environment(HOUR_TEST_SEEDS).run(
        "no_member_is_removed_in_hour_of_loss_jitter_and_pauses",
        |seed| {
            let network = NetworkSettings::default().with_delay(millis(20), millis(200));
            let settings = SimSettings::seeded(seed).with_network(network.with_loss(0.05));
            let mut cluster = SimCluster::new(settings.with_wire(Wire::Passed));
            form_cluster(&mut cluster, 7)?;
            let end = cluster.elapsed() + secs(3_600);
            while cluster.elapsed() < end {
                let node = random(&mut cluster, 1..=7);
                cluster.pause(node);
                cluster.run_for(secs(2))?;
                cluster.resume(node);
                run_for_random(&mut cluster, 2_000..=10_000)?;
            }
            wait_agreed(&mut cluster, secs(30))?;
            let is_intact = running(&cluster).len() == 7 && none_downed(&cluster);
            cluster.require("no member was removed", is_intact)
        },
    );
}

#[test]
fn member_removed_during_pause_stops_on_resume() {
    check("member_removed_during_pause_stops_on_resume", |cluster| {
        let nodes = random(cluster, 3..=7);
        form_cluster(cluster, nodes)?;
        let paused = random(cluster, 1..=nodes);
        cluster.pause(paused);
        cluster.run_for(secs(90))?;
        cluster.resume(paused);
        let has_stopped = |cluster: &SimCluster| cluster.stop_cause(paused).is_some();
        cluster.run_until("the resumed member stops", secs(60), has_stopped)?;
        let cause = cluster.stop_cause(paused);
        cluster
            .require("the stop cause is not a graceful leave", cause != Some(StopCause::Left))?;
        wait_agreed(cluster, secs(30))?;
        cluster.require(
            "all other members are running",
            running(cluster).len() == usize::from(nodes - 1),
        )
    });
}

#[test]
fn member_removed_during_pause_does_not_take_over_from_restarted_node() {
    check("member_removed_during_pause_does_not_take_over_from_restarted_node", |cluster| {
        form_cluster(cluster, 3)?;
        cluster.pause(1);
        // Isolate the node, so that no PDU about its removal is queued for delivery after the
        // pause.
        cluster.isolate(1);
        cluster.run_for(secs(90))?;
        cluster.crash(3);
        cluster.restart(2, Start::default(), &[1, 2]);
        cluster.recover();
        cluster.resume(1);
        cluster.run_until("the resumed member stops", secs(60), |cluster| {
            cluster.stop_cause(1).is_some()
        })
    });
}

#[test]
fn wall_clock_skew_of_years_is_harmless() {
    check("wall_clock_skew_of_years_is_harmless", |cluster| {
        for node in 1..=5 {
            let start = with_random_wall_clock(cluster);
            cluster.start(node, start);
            cluster.join(node, &[1, 2]);
        }
        wait_agreed(cluster, secs(60))?;
        for _ in 0..3 {
            let node = random(cluster, 1..=5);
            if cluster.rng().bool() {
                cluster.leave(node, node);
                let is_gone = |cluster: &SimCluster| !running(cluster).contains(&node);
                cluster.run_until("the node has left", secs(60), is_gone)?;
            } else {
                cluster.crash(node);
            }
            run_for_random(cluster, 0..=20_000)?;
            let start = with_random_wall_clock(cluster);
            let seeds = (1..=5).filter(|seed| *seed != node);
            cluster.restart(node, start, &seeds.collect::<Vec<_>>());
            wait_agreed(cluster, secs(90))?;
        }
        cluster.require("all nodes are running", running(cluster).len() == 5)
    });
}

/// Returns start options with a wall clock set to a random time in the fifty or so years after
/// 1970.
fn with_random_wall_clock(cluster: &mut SimCluster) -> Start {
    let wall = secs(cluster.rng().u64(0..1_700_000_000));
    Start::default().with_wall_clock(wall)
}

/// The default number of random seeds for the hour-long scenario.
const HOUR_TEST_SEEDS: u64 = 2;
