//! Separately formed clusters with `Islands::KeepApart`, which stay separate and report each other.

use std::ops::RangeInclusive;

use tellwire::membership::event::ClusterEvent;
use tellwire::membership::settings::{ClusterSettings, Islands};
use tellwire::testkit::cluster::{SimCluster, Start};

use crate::{
    check, cluster_count, has_emitted, random, run_for_random, running, secs, wait_agreed,
};

#[test]
fn seed_restarted_in_isolation_forms_island_that_is_reported() {
    check("seed_restarted_in_isolation_forms_island_that_is_reported", |cluster| {
        boot(cluster, 1..=5, &[1, 2]);
        wait_agreed(cluster, secs(60))?;
        cluster.split(&[&[1], &[2, 3, 4, 5]]);
        run_for_random(cluster, 0..=5_000)?;
        cluster.restart(1, keep_apart(), &[1, 2]);
        cluster.run_for(secs(60))?;
        cluster.require("there are two clusters", cluster_count(cluster) == 2)?;
        cluster.recover();
        cluster.run_until("both clusters report each other", secs(60), |cluster| {
            reports_island(cluster, 1) && (2..=5).any(|node| reports_island(cluster, node))
        })?;
        cluster.run_for(secs(30))?;
        cluster.require("the clusters do not merge", cluster_count(cluster) == 2)?;
        cluster.restart(1, keep_apart(), &[2, 3]);
        wait_agreed(cluster, secs(90))
    });
}

#[test]
fn two_clusters_commanded_to_join_each_other_stay_separate() {
    check("two_clusters_commanded_to_join_each_other_stay_separate", |cluster| {
        cluster.split(&[&[1, 2, 3], &[4, 5, 6]]);
        boot(cluster, 1..=3, &[1, 4]);
        boot(cluster, 4..=6, &[4, 1]);
        cluster.run_for(secs(30))?;
        cluster.recover();
        let left = random(cluster, 1..=3);
        let right = random(cluster, 4..=6);
        for (node, seed) in [(left, right), (right, left)] {
            let is_refused = cluster.try_join(node, &[seed]).is_err();
            cluster.require("a member refuses the join command", is_refused)?;
        }
        cluster.run_until("both clusters report each other", secs(60), |cluster| {
            let any =
                |mut nodes: RangeInclusive<u16>| nodes.any(|node| reports_island(cluster, node));
            any(1..=3) && any(4..=6)
        })?;
        cluster.run_for(secs(30))?;
        cluster.require("there are two clusters", cluster_count(cluster) == 2)?;
        cluster.require("all nodes are running", running(cluster).len() == 6)?;
        for node in 4..=6 {
            cluster.restart(node, keep_apart(), &[1, 2]);
        }
        wait_agreed(cluster, secs(90))
    });
}

/// Returns start options for a node whose cluster never merges with another cluster.
fn keep_apart() -> Start {
    let mut settings = ClusterSettings::default();
    settings.islands = Islands::KeepApart;
    Start::default().with_settings(settings)
}

fn boot(cluster: &mut SimCluster, nodes: RangeInclusive<u16>, seeds: &[u16]) {
    for node in nodes {
        cluster.start(node, keep_apart());
        cluster.join(node, seeds);
    }
}

fn reports_island(cluster: &SimCluster, node: u16) -> bool {
    has_emitted(cluster, node, |event| matches!(event, ClusterEvent::Island { .. }))
}
