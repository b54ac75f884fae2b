//! With a lease backend, only the cluster that holds the backend's leases runs work.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tellwire::membership::Phase;
use tellwire::membership::downing::{Alone, KeepOldest};
use tellwire::node::NodeBuilder;
use tellwire::settings::Preset;
use tellwire::testkit::{Leases, Network};
use tokio::time::{Instant, sleep};

use super::healing::start_with_backend;
use super::succession::set_away;
use super::workload::{Polls, Target};
use super::{Cluster, SECOND};

/// Returns a configuration for nodes that share a connection to the lease backend.
fn sharing(leases: &Leases) -> impl Fn(usize, NodeBuilder) -> NodeBuilder + use<> {
    let leases = leases.clone();
    move |_, node| node.lease(leases.clone())
}

#[tokio::test(start_paused = true)]
async fn failover_does_not_wait_for_the_backend() {
    let leases = Leases::new();
    let cluster = Cluster::start_with(3, sharing(&leases)).await;
    let crash = async {
        leases.set_away(true);
        cluster.network.crash(0).await.unwrap();
    };
    assert!(cluster.time_failover((0, 2), crash).await < SECOND);
}

#[tokio::test(start_paused = true)]
async fn outage_of_the_backend_suspends_work_but_keeps_its_state() {
    let leases = Leases::new();
    let cluster = Cluster::start_with(3, sharing(&leases)).await;
    let node = cluster.node(2);
    let before = Target::Singleton.ask(&node).await;
    leases.set_away(true);
    sleep(4 * SECOND).await;
    assert_eq!(Target::Singleton.try_ask(&node, SECOND / 2).await, Some(before));
    sleep(6 * SECOND).await;
    assert_eq!(Target::Singleton.try_ask(&node, 50 * SECOND).await, None);
    leases.set_away(false);
    assert_eq!(Target::Singleton.try_ask(&node, 2 * SECOND).await, Some(before));
}

/// Guarantee: one-working-cluster.
#[tokio::test(start_paused = true)]
async fn only_one_of_two_clusters_runs_work_and_a_superseded_cluster_ends() {
    // The first cluster either finds the second cluster's lease, or only its changed token.
    for finds_holder in [true, false] {
        let leases = Leases::new();
        let first = Cluster::start_with(3, sharing(&leases)).await;
        let before = Target::Singleton.ask(&first.node(2)).await;
        let incarnation = first.node(0).unique_address();
        // A second cluster can form only while the first is cut off from the backend.
        leases.set_away(true);
        let mut second = Cluster::start_idle(1, sharing(&leases.another_way())).await;
        // Tokens are not comparable between clusters, so the second cluster's clock is set ahead.
        second.network.clock(0).unwrap().step_ahead(50 * SECOND);
        second.polls = first.polls.clone();
        second.polls.run_on(10, &second.node(0));
        assert_eq!(Target::Singleton.ask(&second.node(0)).await.host, 10);

        leases.set_away(!finds_holder);
        for _ in 0..10 {
            sleep(2 * SECOND).await;
            assert!(!first.serves(2).await);
        }
        assert_eq!(first.node(0).cluster().phase() == Phase::Member, !finds_holder);

        second.network.crash(0).await.unwrap();
        sleep(20 * SECOND).await;
        leases.set_away(false);
        sleep(20 * SECOND).await;
        assert_ne!(first.node(0).unique_address(), incarnation);
        first.wait_until_active(0..3).await;
        assert!(Target::Singleton.ask(&first.node(2)).await.token > before.token);
    }
}

#[tokio::test(start_paused = true)]
async fn cluster_without_the_backend_yields_to_a_seed_that_was_never_a_member() {
    let backend = Leases::new();
    let connections = Vec::from_iter((0..4).map(|_| backend.another_way()));
    let shared = connections.clone();
    let network = Network::builder(4).seeds(0..4).trace_lines(0).invariants(Vec::new());
    let network =
        network.each(move |number, node| node.preset(Preset::Lan).lease(shared[number].clone()));
    let cluster = Cluster { network: network.start().await.unwrap(), polls: Polls::default() };
    for node in 0..4 {
        cluster.network.crash(node).await.unwrap();
    }
    cluster.network.isolate(3).unwrap();
    for node in 0..3 {
        cluster.restart(node).await;
    }
    cluster.wait_until_active(0..3).await;
    sleep(5 * SECOND).await;
    assert!(cluster.serves(0).await);
    set_away(&connections[..3], true);
    cluster.restart(3).await;
    sleep(40 * SECOND).await;
    assert!(cluster.serves(3).await && !cluster.serves(0).await);
}

/// Guarantee: one-working-cluster.
#[tokio::test(start_paused = true)]
async fn cluster_without_the_backend_yields_to_a_seed_that_has_left() {
    let (cluster, connections) = start_with_backend(4).await;
    cluster.node(2).shutdown(30 * SECOND).await;
    sleep(5 * SECOND).await;
    cluster.network.isolate(2).unwrap();
    set_away(&connections, true);
    connections[2].set_away(false);
    cluster.restart(2).await;
    sleep(40 * SECOND).await;
    assert!(cluster.serves(2).await && !cluster.serves(0).await);
}

#[tokio::test(start_paused = true)]
async fn work_needs_the_backend_only_while_there_is_one_data_centre() {
    let leases = Leases::new();
    let is_south = Arc::new(AtomicBool::new(false));
    let (backend, is_south_now) = (leases.clone(), Arc::clone(&is_south));
    let cluster = Cluster::start_with(4, move |_, node| {
        let centre = if is_south_now.load(Ordering::Relaxed) { "south" } else { "north" };
        node.lease(backend.clone()).data_centre(centre)
    })
    .await;
    cluster.node(3).shutdown(30 * SECOND).await;
    let before = Target::Singleton.ask(&cluster.node(1)).await;
    let ask = async || Target::Singleton.try_ask(&cluster.node(1), SECOND).await;
    let keeps_serving = async |seconds| {
        for _ in 0..seconds {
            assert_eq!(ask().await, Some(before));
            sleep(SECOND).await;
        }
    };

    // The node of the second data centre hosts nothing, but has to answer claims.
    is_south.store(true, Ordering::Relaxed);
    let south = cluster.network.restart(3).await.unwrap();
    keeps_serving(10).await;
    assert!(!cluster.status(1).await.is_active());
    leases.set_away(true);
    keeps_serving(30).await;
    leases.set_away(false);

    tokio::join!(south.shutdown(30 * SECOND), keeps_serving(20));
    assert!(cluster.status(1).await.is_active());
    leases.set_away(true);
    sleep(10 * SECOND).await;
    assert_eq!(ask().await, None);
    leases.set_away(false);
    assert_eq!(Target::Singleton.ask(&cluster.node(1)).await, before);
}

#[tokio::test(start_paused = true)]
async fn cluster_without_a_roster_starts_work_without_the_backend() {
    for has_centres in [true, false] {
        let leases = Leases::new();
        let backend = leases.clone();
        let cluster = Cluster::start_idle(2, move |number, node| {
            let node = node.lease(backend.clone());
            if has_centres {
                node.data_centre(format!("c{number}"))
            } else {
                node.downing(KeepOldest::new(Alone::Keep))
            }
        })
        .await;
        leases.set_away(true);
        sleep(30 * SECOND).await;
        cluster.polls.run_on(0, &cluster.node(0));
        Target::Singleton.ask(&cluster.node(1)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn shutdown_retries_the_release_of_the_leases_until_its_deadline() {
    for (outage, is_released) in [(8, true), (60, false)] {
        let (cluster, connections) = start_with_backend(1).await;
        let backend = &connections[0];
        backend.set_away(true);
        let shutdown = async {
            let began = Instant::now();
            (cluster.node(0).shutdown(30 * SECOND).await, began.elapsed())
        };
        let restore = async {
            sleep(outage * SECOND).await;
            backend.set_away(false);
        };
        let ((report, time), ()) = tokio::join!(shutdown, restore);
        assert_eq!(report.is_clean(), is_released, "{report}");
        assert!(time < (outage.min(30) + 1) * SECOND, "{time:?}");
        if is_released {
            assert_eq!(
                ["cluster/Test", "roster/Test"].map(|name| backend.holder(name)),
                [None, None]
            );
        }
    }
}
