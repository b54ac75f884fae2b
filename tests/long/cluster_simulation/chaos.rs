//! Chaos tests: random faults at random times, reproducible from the random seed.

use tellwire::membership::machine::Phase;
use tellwire::testkit::cluster::{NetworkSettings, SimCluster, Start};

use crate::{
    check, form_cluster, millis, random, run_for_random, running, secs, settings, wait_agreed,
};

/// Guarantee: final-removal.
#[test]
fn survivors_agree_after_random_faults() {
    check("survivors_agree_after_random_faults", |cluster| {
        let nodes = random(cluster, 3..=7);
        form_cluster(cluster, nodes)?;
        for _ in 0..random(cluster, 3..=15) {
            random_action(cluster, nodes, other_nodes);
            run_for_random(cluster, 0..=8_000)?;
        }
        cluster.end_faults();
        cluster.run_for(secs(60))?;
        if has_member(cluster) { wait_agreed(cluster, secs(120)) } else { Ok(()) }
    });
}

#[test]
fn same_seed_produces_same_trace() {
    let run = |seed| -> Result<_, tellwire::testkit::cluster::Failure> {
        let mut cluster = SimCluster::new(settings(seed).with_trace_lines(1_000_000));
        form_cluster(&mut cluster, 5)?;
        for _ in 0..10 {
            random_action(&mut cluster, 5, other_nodes);
            run_for_random(&mut cluster, 0..=8_000)?;
        }
        let lines: Vec<_> = cluster.trace().lines().map(str::to_owned).collect();
        Ok((lines.join("\n"), cluster.trace().digest()))
    };
    for seed in 0..5 {
        let first = run(seed);
        let second = run(seed);
        let other = run(seed + 100);
        assert!(first.as_ref().is_ok_and(|(lines, _)| lines.lines().count() > 1_000), "{first:?}");
        assert!(first == second, "seed {seed} produced two different traces");
        assert_ne!(first.map(|trace| trace.1), other.map(|trace| trace.1));
    }
}

/// Applies a random action to the cluster. A restarted node uses `seeds(node, nodes)` as its seed
/// list.
pub(crate) fn random_action(cluster: &mut SimCluster, nodes: u16, seeds: fn(u16, u16) -> Vec<u16>) {
    let node = random(cluster, 1..=nodes);
    let other = random(cluster, 1..=nodes);
    match random(cluster, 0..=12) {
        0 => cluster.crash(node),
        1..=3 => cluster.restart(node, Start::default(), &seeds(node, nodes)),
        4 => cluster.pause(node),
        5 => {
            for node in 1..=nodes {
                cluster.resume(node);
            }
        }
        6 => {
            let mut all: Vec<u16> = (1..=nodes).collect();
            cluster.rng().shuffle(&mut all);
            let (left, right) = all.split_at(usize::from(random(cluster, 1..=nodes - 1)));
            cluster.split(&[left, right]);
        }
        7 => cluster.isolate(node),
        8 if node != other => cluster.cut_one_way(node, other),
        9 => cluster.leave(other, node),
        10 => {
            let delays = NetworkSettings::default().with_delay(millis(10), millis(300));
            cluster.set_network(delays.with_loss(0.1).with_duplication(0.1));
        }
        _ => cluster.recover(),
    }
}

/// Returns all other nodes as seeds, so that a restarted node is never the first seed and cannot
/// form a cluster.
fn other_nodes(node: u16, nodes: u16) -> Vec<u16> {
    (1..=nodes).filter(|seed| *seed != node).collect()
}

fn has_member(cluster: &SimCluster) -> bool {
    running(cluster).iter().any(|node| {
        cluster.membership(*node).is_some_and(|membership| membership.phase() == Phase::Member)
    })
}
