//! Random crashes, partitions, pauses, departures and manual downs under load.
//!
//! `TELLWIRE_SEEDS` runs more scenarios, and `TELLWIRE_SEED` replays a single scenario.

use std::time::Duration;

use fastrand::Rng;
use tellwire::testkit::Leases;
use tellwire::testkit::cluster::Seeds;
use tokio::task::JoinSet;
use tokio::time::{advance, sleep};

use super::workload::Target;
use super::{Cluster, LONG, SECOND};

#[test]
fn no_replaced_activation_is_polled_and_all_work_recovers() {
    Seeds::from_environment(6).run("failover::random_faults", |seed| {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_all().start_paused(true).build().unwrap().block_on(run_scenario(seed));
        Ok(())
    });
}

async fn run_scenario(seed: u64) {
    let mut rng = Rng::with_seed(seed);
    let size = rng.usize(3..=6);
    eprintln!("TELLWIRE_SEED={seed}: {size} nodes");
    // Restarts during a partition can form a second cluster, which only a lease prevents.
    let leases = Leases::new();
    let is_exclusive = rng.bool();
    let cluster = Cluster::start_with(size, move |_, node| {
        node.lease(leases.clone()).setting("failover.exclusive", &is_exclusive.to_string()).unwrap()
    })
    .await;
    let mut background = JoinSet::new();
    for _ in 0..12 {
        inject_fault(&cluster, &mut rng, &mut background).await;
        let longest = rng.choice([200, 2_000, 8_000]).unwrap();
        for node in cluster.network.nodes() {
            for target in rng.choose_multiple(Target::by_kind().concat(), 12) {
                let node = node.clone();
                let delay = Duration::from_millis(rng.u64(..longest));
                background.spawn(async move {
                    sleep(delay).await;
                    target.try_ask(&node, 5 * SECOND).await;
                });
            }
        }
        sleep(Duration::from_millis(rng.u64(..longest))).await;
        cluster.polls.verify();
    }
    cluster.network.recover();
    background.join_all().await;
    for node in (0..size).filter(|node| !cluster.network.is_live(*node)) {
        cluster.restart(node).await;
    }
    cluster.network.members().within(LONG).all_up(size).await;
    cluster.wait_until_active(0..size).await;
    for target in Target::by_kind().concat() {
        target.wait_until_moved(&cluster.node(0), usize::MAX).await;
    }
}

async fn inject_fault(cluster: &Cluster, rng: &mut Rng, background: &mut JoinSet<()>) {
    let network = &cluster.network;
    let node = rng.usize(..network.size());
    let other = (node + rng.usize(1..network.size())) % network.size();
    let fault = if network.is_live(node) { rng.u8(..10) } else { 0 };
    eprintln!("fault {fault} on {node} and {other}");
    match fault {
        0 => cluster.restart(node).await,
        1 => network.crash(node).await.unwrap(),
        2 => network.isolate(node).unwrap(),
        3 => network.split(&[&[node, other]]).unwrap(),
        4 => network.cut_one_way(node, other).unwrap(),
        5 => advance(Duration::from_millis(rng.u64(..6_000))).await,
        6 => drop(cluster.node(node).cluster().down(&network.address(other).unwrap()).await),
        7 => {
            let leaving = cluster.node(node);
            background.spawn(async move { _ = leaving.shutdown(10 * SECOND).await });
        }
        _ => network.recover(),
    }
}
