//! Tests of persistent entities during database outages, and when two clusters use the same
//! database.

use std::time::Duration;

use tellwire::Node;
use tellwire::diagnostic::Code;
use tellwire::entity::Entities;
use tellwire::node::Context;
use tellwire::testkit::{DatabaseConnection, Network, SimulatedDatabase};
use tokio::time::{Instant, sleep};

use super::{WAIT, dead_letters, settle, start};
use crate::diagnostics::{expect_one, explained};

const KEYS: usize = 40;

fn host(node: &Node, connection: &DatabaseConnection) -> Entities {
    let add = async |sum: &mut u64, number: u64, cx: &mut Context| {
        *sum += number;
        drop(cx.reply(sum));
    };
    let builder = node.entities_with("s", 0_u64, add).shards(16);
    builder.persist_in(&connection.store()).remembered().start().unwrap()
}

async fn add_to_all(node: &Node, number: u64) -> Vec<u64> {
    let mut sums = Vec::new();
    for key in 0..KEYS {
        sums.push(node.entity("s", &key.to_string()).ask(&number, 10 * WAIT).await.unwrap());
    }
    sums
}

fn tell_all(node: &Node, times: u64) {
    for key in (0..times).flat_map(|_| 0..KEYS) {
        node.entity("s", &key.to_string()).tell(&1_u64).unwrap();
    }
}

/// Starts two hosts, and sets the sum of every key to 1.
async fn start_two() -> (Network, Vec<Entities>, [DatabaseConnection; 2]) {
    let (network, _hosts) = start(2).await;
    let database = SimulatedDatabase::new().latency(Duration::from_millis(1));
    let connections = [database.connect(), database.connect()];
    let nodes = network.nodes();
    let hosts = vec![host(&nodes[0], &connections[0]), host(&nodes[1], &connections[1])];
    settle(&hosts, &[8, 8]).await;
    assert_eq!(add_to_all(&nodes[0], 1).await, [1; KEYS]);
    (network, hosts, connections)
}

/// Guarantee: database-loss.
#[tokio::test(start_paused = true)]
async fn host_without_its_database_hands_off_its_shards_and_queues() {
    let (network, hosts, connections) = start_two().await;
    let nodes = network.nodes();
    connections[1].cut();
    let started_at = Instant::now();
    tell_all(&nodes[0], 10);
    settle(&hosts, &[0, 16]).await;
    assert!(started_at.elapsed() < Duration::from_secs(15), "{:?}", started_at.elapsed());
    expect_one(&explained(&nodes[1]).await, Code::EntityStoreUnreachable, "s");

    // Only the turns that were waiting for their commit have failed.
    let sums = add_to_all(&nodes[0], 0).await;
    assert!(sums.iter().all(|sum| [10, 11].contains(sum)), "{sums:?}");
    sleep(WAIT).await;
    let reported: u64 = nodes[0].stats().refused_by_peers.iter().map(|(_, count)| count).sum();
    assert_eq!(sums.iter().sum::<u64>() + reported, 11 * KEYS as u64);

    connections[1].restore();
    settle(&hosts, &[8, 8]).await;
    assert_eq!(add_to_all(&nodes[1], 0).await, sums);
}

#[tokio::test(start_paused = true)]
async fn general_outage_moves_no_shard_and_loses_no_tell() {
    let (network, hosts, connections) = start_two().await;
    let node = network.node(0).unwrap();
    let shards = || hosts.iter().map(Entities::shards).collect::<Vec<_>>();
    let before = shards();
    for connection in &connections {
        connection.cut();
    }
    tell_all(&node, 3);
    sleep(Duration::from_secs(24)).await;
    // Nodes never reconnect at the same instant.
    connections[0].restore();
    sleep(Duration::from_secs(2)).await;
    connections[1].restore();
    assert_eq!(add_to_all(&node, 0).await, [4; KEYS]);
    sleep(4 * WAIT).await;
    assert_eq!((shards(), dead_letters(&network)), (before, 0));
}

#[tokio::test(start_paused = true)]
async fn repeated_general_outages_move_no_shard() {
    let (_network, hosts, connections) = start_two().await;
    let shards = || hosts.iter().map(Entities::shards).collect::<Vec<_>>();
    let before = shards();
    for _ in 0..8 {
        for connection in &connections {
            connection.cut();
        }
        sleep(Duration::from_secs(6)).await;
        // One host reconnects first, so the other host cannot hand off in return.
        connections[0].restore();
        sleep(Duration::from_millis(100)).await;
        connections[1].restore();
        sleep(Duration::from_millis(400)).await;
    }
    sleep(WAIT).await;
    assert_eq!(shards(), before);
}

/// Guarantee: second-cluster-waits.
#[tokio::test(start_paused = true)]
async fn second_cluster_waits_until_the_first_has_stopped() {
    for is_graceful in [true, false] {
        let database = SimulatedDatabase::new();
        let (blue, _hosts) = start(1).await;
        let blue_node = blue.node(0).unwrap();
        let blue_connection = database.connect();
        let _blue_host = host(&blue_node, &blue_connection);
        assert_eq!(add_to_all(&blue_node, 1).await, [1; KEYS]);

        let green = Network::builder(1).seed(8).seeds([0]).start().await.unwrap();
        let green_node = green.node(0).unwrap();
        let green_host = host(&green_node, &database.connect());
        sleep(6 * WAIT).await;
        assert_eq!(add_to_all(&blue_node, 1).await, [2; KEYS]);
        assert_eq!(green_host.shards(), []);
        expect_one(&explained(&green_node).await, Code::EntityStoreConflict, "s");

        if is_graceful {
            assert!(blue_node.shutdown(2 * WAIT).await.is_clean());
        } else {
            blue_connection.cut();
            blue.crash(0).await.unwrap();
        }
        let started_at = Instant::now();
        assert_eq!(add_to_all(&green_node, 1).await, [3; KEYS]);
        let limit = Duration::from_secs(if is_graceful { 3 } else { 9 });
        assert!(started_at.elapsed() < limit, "{:?}", started_at.elapsed());
        green_node.shutdown(2 * WAIT).await;
    }
}

/// Guarantee: second-cluster-waits.
#[tokio::test(start_paused = true)]
async fn cluster_that_has_lost_the_lease_stops_its_entities() {
    let database = SimulatedDatabase::new();
    let (blue, _hosts) = start(1).await;
    let blue_node = blue.node(0).unwrap();
    let blue_connection = database.connect();
    let blue_host = host(&blue_node, &blue_connection);
    assert_eq!(add_to_all(&blue_node, 1).await, [1; KEYS]);
    let green = Network::builder(1).seed(8).seeds([0]).start().await.unwrap();
    let green_node = green.node(0).unwrap();
    let _green_host = host(&green_node, &database.connect());

    blue_connection.cut();
    assert_eq!(add_to_all(&green_node, 1).await, [2; KEYS]);
    blue_connection.restore();
    sleep(WAIT).await;
    assert_eq!((blue_host.shards(), blue_host.local_count()), (vec![], 0));
    green_node.shutdown(2 * WAIT).await;
    assert_eq!(add_to_all(&blue_node, 0).await, [2; KEYS]);
}
