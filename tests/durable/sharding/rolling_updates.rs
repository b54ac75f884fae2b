//! Tests of shard placement during rolling updates, and with mixed application versions.

use std::collections::BTreeMap;

use tellwire::node::NodeBuilder;
use tellwire::testkit::Network;

use super::{WAIT, add, add_to, dead_letters, host, settle};

/// Guarantee: rolling-update.
#[tokio::test(start_paused = true)]
async fn each_shard_moves_once_during_rolling_update() {
    const OLD: usize = 3;
    let version =
        |node, builder: NodeBuilder| builder.app_version(if node < OLD { "1" } else { "2" });
    let network = Network::builder(2 * OLD).seeds([0, 5]).each(version).start().await.unwrap();
    network.members().all_up(2 * OLD).await;
    let nodes = network.nodes();
    let mut hosts: Vec<_> = nodes[..OLD].iter().map(host).collect();
    settle(&hosts, &[21, 21, 22]).await;
    add_to(&nodes[0], 300, 1).await;
    let mut moves = BTreeMap::<u16, usize>::new();
    for new in &nodes[OLD..] {
        let before: BTreeMap<_, _> = hosts.iter().flat_map(|host| host.shards()).collect();
        hosts.push(host(new));
        hosts.remove(0).stop(WAIT).await;
        for (shard, epoch) in hosts.iter().flat_map(|host| host.shards()) {
            *moves.entry(shard).or_default() += usize::from(before[&shard] != epoch);
        }
    }
    assert!(moves.len() == 64 && moves.values().all(|moves| *moves == 1), "{moves:?}");
    assert!(add_to(&nodes[0], 300, 0).await.iter().all(|sum| *sum == 1));
    assert_eq!(dead_letters(&network), 0);
}

#[tokio::test(start_paused = true)]
async fn rollback_moves_no_shard_more_than_twice() {
    let version = |node, builder: NodeBuilder| {
        builder.app_version(if [3, 4].contains(&node) { "2" } else { "1" })
    };
    let network = Network::builder(7).seeds([0, 5]).each(version).start().await.unwrap();
    network.members().all_up(7).await;
    let nodes = network.nodes();
    let mut hosts: Vec<_> = nodes[..3].iter().map(host).collect();
    settle(&hosts, &[21, 21, 22]).await;
    add_to(&nodes[0], 300, 1).await;
    let mut moves = BTreeMap::<u16, usize>::new();
    // Two hosts are replaced by hosts of the new version, which are then replaced by two hosts of
    // the old version.
    for (next, node) in nodes.iter().enumerate().skip(3) {
        let before: BTreeMap<_, _> = hosts.iter().flat_map(|host| host.shards()).collect();
        hosts.push(host(node));
        let leaving = if next < 5 { 0 } else { 1 };
        hosts.remove(leaving).stop(WAIT).await;
        for (shard, epoch) in hosts.iter().flat_map(|host| host.shards()) {
            *moves.entry(shard).or_default() += usize::from(before[&shard] != epoch);
        }
    }
    assert!(moves.values().all(|moves| *moves <= 2), "{moves:?}");
    assert!(add_to(&nodes[0], 300, 0).await.iter().all(|sum| *sum == 1));
}

#[tokio::test(start_paused = true)]
async fn kind_restricted_to_data_centre_runs_only_there() {
    let centre =
        |node, builder: NodeBuilder| builder.data_centre(if node < 2 { "north" } else { "south" });
    let network = Network::builder(4).seeds([0, 2]).each(centre).start().await.unwrap();
    network.members().all_up(4).await;
    let nodes = network.nodes();
    let north = |node: &tellwire::Node| {
        node.entities_with("n", 0_u64, add)
            .in_memory()
            .shards(64)
            .data_centre("north")
            .start()
            .unwrap()
    };
    let hosts: Vec<_> = nodes.iter().map(north).collect();
    settle(&hosts, &[0, 0, 32, 32]).await;
    assert_eq!(nodes[3].entity("n", "a").ask::<u64, u64>(&1, WAIT).await, Ok(1));
}

#[tokio::test(start_paused = true)]
async fn hosts_of_one_version_are_balanced_beside_a_canary() {
    let version =
        |node, builder: NodeBuilder| builder.app_version(if node == 2 { "2" } else { "1" });
    let network = Network::builder(5).seeds([0]).each(version).start().await.unwrap();
    network.members().all_up(5).await;
    let nodes = network.nodes();
    let mut hosts: Vec<_> = nodes[..2].iter().map(host).collect();
    settle(&hosts, &[32, 32]).await;
    hosts.extend(nodes[2..].iter().map(host));
    settle(&hosts, &[0, 16, 16, 16, 16]).await;
    assert_eq!(hosts[2].shards(), []);
}
