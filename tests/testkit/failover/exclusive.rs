//! Exclusive mode, in which a roster also needs a lease from the lease backend.

use tellwire::membership::Phase;
use tellwire::node::NodeBuilder;
use tellwire::testkit::Leases;
use tokio::time::sleep;

use super::workload::Target;
use super::{Cluster, SECOND};

/// Returns a configuration for exclusive nodes that share a connection to the lease backend.
fn exclusive(leases: &Leases) -> impl Fn(usize, NodeBuilder) -> NodeBuilder + use<> {
    let leases = leases.clone();
    move |_, node| node.lease(leases.clone()).setting("failover.exclusive", "true").unwrap()
}

#[tokio::test(start_paused = true)]
async fn failover_does_not_wait_for_the_backend() {
    let cluster = Cluster::start_with(3, exclusive(&Leases::new())).await;
    let crash = async { cluster.network.crash(0).await.unwrap() };
    assert!(cluster.time_failover((0, 2), crash).await < SECOND);
}

#[tokio::test(start_paused = true)]
async fn outage_of_the_backend_suspends_work_but_keeps_its_state() {
    let leases = Leases::new();
    let cluster = Cluster::start_with(3, exclusive(&leases)).await;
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

#[tokio::test(start_paused = true)]
async fn only_one_of_two_clusters_runs_work_and_a_superseded_cluster_ends() {
    let leases = Leases::new();
    let first = Cluster::start_with(3, exclusive(&leases)).await;
    let before = Target::Singleton.ask(&first.node(2)).await;
    let incarnation = first.node(0).unique_address();
    // A second cluster can form only while the first is cut off from the backend.
    leases.set_away(true);
    let other_connection = leases.another_way();
    let mut second = Cluster::start_idle(1, exclusive(&other_connection)).await;
    // Tokens are not comparable between clusters, so the second cluster's clock is set ahead.
    second.network.clock(0).unwrap().step_ahead(50 * SECOND);
    second.polls = first.polls.clone();
    second.polls.run_on(10, &second.node(0));
    assert_eq!(Target::Singleton.ask(&second.node(0)).await.host, 10);

    leases.set_away(false);
    assert_eq!(Target::Singleton.try_ask(&first.node(2), 30 * SECOND).await, None);
    assert_eq!(first.node(0).cluster().phase(), Phase::Member);

    // The first cluster regains the lease, but its states are outdated by now.
    second.network.crash(0).await.unwrap();
    sleep(20 * SECOND).await;
    assert_ne!(first.node(0).unique_address(), incarnation);
    first.wait_until_active(0..3).await;
    assert!(Target::Singleton.ask(&first.node(2)).await.token > before.token);
}
