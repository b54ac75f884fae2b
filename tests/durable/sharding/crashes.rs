//! Tests of entity failover after crashes and partitions: each lost entity restarts once, and the
//! other entities keep running.

use std::time::Duration;

use tellwire::diagnostic::Code;
use tellwire::entity::EntityRef;
use tellwire::node::NodeBuilder;
use tellwire::settings::Preset;
use tellwire::testkit::Network;
use tokio::time::{Instant, sleep};

use super::{
    DELAY_UNIT, WAIT, add, add_to, host, join, reset_checker, settle, shard_counts, start,
    start_without_roster,
};
use crate::diagnostics::{assert_mentions, expect_one, explained};

/// Guarantee: entity-restart.
#[tokio::test(start_paused = true)]
async fn entities_of_crashed_node_restart_and_others_keep_running() {
    let (network, mut hosts) = start_without_roster(5).await;
    settle(&hosts, &[12, 13, 13, 13, 13]).await;
    let nodes = network.nodes();
    assert!(add_to(&nodes[0], 1_000, 1).await.iter().all(|sum| *sum == 1));
    // The coordinator runs on node 0, the oldest member.
    for crashed in [4, 0] {
        let owner_of = |key: &usize| nodes[1].entity("k", &key.to_string()).location();
        let lost = (0..).find(|key| owner_of(key) == Some(nodes[crashed].address())).unwrap();
        let unaffected = (0..).find(|key| owner_of(key) == Some(nodes[2].address())).unwrap();
        network.crash(crashed).await.unwrap();
        let started_at = Instant::now();
        let entity = nodes[1].entity("k", &lost.to_string());
        let pending = tokio::spawn(async move { entity.ask::<u64, u64>(&1, 20 * WAIT).await });
        while !pending.is_finished() {
            let asked_at = Instant::now();
            let sum = nodes[1].entity("k", &unaffected.to_string()).ask::<u64, u64>(&0, WAIT).await;
            assert_eq!(sum, Ok(1));
            assert!(asked_at.elapsed() < Duration::from_millis(10), "{:?}", asked_at.elapsed());
            sleep(Duration::from_millis(100)).await;
        }
        assert_eq!(pending.await.unwrap(), Ok(1), "the entity restarts with its initial state");
        assert!(
            started_at.elapsed() > Duration::from_secs(5),
            "failover must wait until the lost node would have stopped its entities"
        );
        assert!(started_at.elapsed() < Duration::from_secs(60), "{:?}", started_at.elapsed());
    }
    let survivors = [hosts.remove(1), hosts.remove(1), hosts.remove(1)];
    settle(&survivors, &[21, 21, 22]).await;
}

#[tokio::test(start_paused = true)]
async fn in_flight_ask_fails_as_soon_as_entity_has_new_owner() {
    let (network, hosts) = start(3).await;
    settle(&hosts, &[21, 21, 22]).await;
    let nodes = network.nodes();
    let owner_of = |key: &usize| nodes[1].entity("k", &key.to_string()).location();
    // The coordinator also runs on node 0.
    let key = (0..).find(|key| owner_of(key) == Some(nodes[0].address())).unwrap();
    let entity = nodes[1].entity("k", &key.to_string());
    let ask = |entity: EntityRef| {
        tokio::spawn(async move {
            let result = entity.ask::<u64, u64>(&(3_600_000 * DELAY_UNIT), 100 * WAIT).await;
            (result, Instant::now())
        })
    };
    let pending = ask(entity.clone());
    sleep(Duration::from_millis(100)).await;
    network.crash(0).await.unwrap();
    let crashed_at = Instant::now();
    let (result, failed_at) = pending.await.unwrap();
    assert!(result.unwrap_err().may_have_run());
    // The crashed turn never recorded its end in `OwnershipChecker`.
    reset_checker();
    let retry = entity.ask::<u64, u64>(&1, 20 * WAIT).await;
    assert_eq!(retry, Ok(1));
    let failed = failed_at - crashed_at;
    let answered = crashed_at.elapsed();
    assert!(
        answered < Duration::from_secs(30) && failed < Duration::from_secs(25),
        "{failed:?} {answered:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn tells_are_buffered_while_only_sender_cannot_reach_owner() {
    let (network, hosts) = start(5).await;
    settle(&hosts, &[12, 13, 13, 13, 13]).await;
    let nodes = network.nodes();
    let owner_of = |key: &usize| nodes[1].entity("k", &key.to_string()).location();
    let key = (0..).find(|key| owner_of(key) == Some(nodes[4].address())).unwrap().to_string();
    assert_eq!(nodes[1].entity("k", &key).ask::<u64, u64>(&1, WAIT).await, Ok(1));
    network.cut(1, 4).unwrap();
    sleep(Duration::from_secs(3)).await;
    for _ in 0..100 {
        nodes[1].entity("k", &key).tell(&1_u64).unwrap();
    }
    assert_eq!(nodes[2].entity("k", &key).ask::<u64, u64>(&1, WAIT).await, Ok(2));
    sleep(Duration::from_secs(2)).await;
    network.recover();
    assert_eq!(nodes[1].entity("k", &key).ask::<u64, u64>(&0, 10 * WAIT).await, Ok(102));
}

#[tokio::test(start_paused = true)]
async fn minority_stops_entities_before_majority_restarts_them() {
    let (network, hosts) = start_without_roster(5).await;
    settle(&hosts, &[12, 13, 13, 13, 13]).await;
    let nodes = network.nodes();
    add_to(&nodes[0], 300, 1).await;
    network.split(&[&[0, 1], &[2, 3, 4]]).unwrap();
    let first = hosts[2].shards().len();
    let started_at = Instant::now();
    while shard_counts(&hosts[2..]).iter().sum::<usize>() < 64 {
        if shard_counts(&hosts[2..]).iter().sum::<usize>() > 3 * first {
            assert_eq!(
                shard_counts(&hosts[..2]),
                [0, 0],
                "the minority must stop its entities first"
            );
        }
        assert!(started_at.elapsed() < Duration::from_secs(90));
        sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(shard_counts(&hosts[..2]), [0, 0]);
    // `OwnershipChecker` fails the test if a key runs on both sides.
    add_to(&nodes[2], 300, 1).await;
    network.recover();
    network.members().all_up(5).await;
    settle(&hosts, &[12, 13, 13, 13, 13]).await;
    add_to(&nodes[0], 300, 1).await;
}

#[tokio::test(start_paused = true)]
async fn merged_clusters_run_each_entity_once() {
    let lan = |_, node: NodeBuilder| node.preset(Preset::Lan);
    let network = Network::builder(5).latency(Duration::from_millis(1));
    let network = network.each(lan).start().await.unwrap();
    let nodes = network.nodes();
    for (node, first) in [0, 0, 0, 3, 3].into_iter().enumerate() {
        nodes[node].cluster().join([nodes[first].address()]).await.unwrap();
    }
    let hosts: Vec<_> = nodes.iter().map(host).collect();
    settle(&hosts[..3], &[21, 21, 22]).await;
    settle(&hosts[3..], &[32, 32]).await;
    // Each cluster runs its own instance of every key, so clear `OwnershipChecker` between the
    // clusters.
    assert!(add_to(&nodes[3], 300, 5).await.iter().all(|sum| *sum == 5));
    reset_checker();
    assert!(add_to(&nodes[0], 300, 1).await.iter().all(|sum| *sum == 1));
    nodes[4].cluster().join([nodes[0].address()]).await.unwrap();
    while nodes[0].cluster().members().len() == 3 {
        sleep(Duration::from_millis(10)).await;
    }
    network.members().all_up(5).await;
    settle(&hosts, &[12, 13, 13, 13, 13]).await;
    // The states of either cluster may survive the merge.
    reset_checker();
    let sum = add_to(&nodes[0], 1, 0).await[0];
    assert!([1, 5].contains(&sum), "{sum}");
    for node in &nodes {
        assert!(add_to(node, 300, 0).await.iter().all(|value| *value == sum));
    }
}

#[tokio::test(start_paused = true)]
async fn epochs_after_merge_exceed_those_of_both_clusters() {
    let lan = |_, node: NodeBuilder| node.preset(Preset::Lan);
    let network = Network::builder(5).latency(Duration::from_millis(1));
    let network = network.each(lan).start().await.unwrap();
    let nodes = network.nodes();
    let mut hosts = Vec::new();
    // The younger cluster dissolves in the merge, and has the higher epochs.
    for (node, first) in [0, 0, 0, 3, 3].into_iter().enumerate() {
        nodes[node].cluster().join([nodes[first].address()]).await.unwrap();
        hosts.push(host(&nodes[node]));
        sleep(4 * WAIT).await;
    }
    add_to(&nodes[0], 300, 1).await;
    add_to(&nodes[3], 300, 5).await;
    nodes[4].cluster().join([nodes[0].address()]).await.unwrap();
    sleep(12 * WAIT).await;
    settle(&hosts, &[12, 13, 13, 13, 13]).await;
    assert_eq!(add_to(&nodes[3], 300, 0).await, [1; 300], "the checker rejects lower epochs");

    // A node that returns from a temporary partition receives its share of shards, and no other
    // shards move.
    network.isolate(4).unwrap();
    settle(&hosts[..4], &[16; 4]).await;
    let before = hosts[0].shards();
    network.recover();
    settle(&hosts, &[12, 13, 13, 13, 13]).await;
    sleep(4 * WAIT).await;
    assert!(hosts[0].shards().iter().all(|assignment| before.contains(assignment)));
}

#[tokio::test(start_paused = true)]
async fn shards_in_unreachable_data_centre_are_reported_and_others_keep_running() {
    let centre = |node, builder: NodeBuilder| {
        builder.preset(Preset::Lan).data_centre(if node < 2 { "north" } else { "south" })
    };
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
    let (in_north, everywhere): (Vec<_>, Vec<_>) =
        nodes.iter().map(|node| (north(node), host(node))).unzip();
    settle(&in_north, &[0, 0, 32, 32]).await;
    settle(&everywhere, &[16; 4]).await;
    add_to(&nodes[0], 100, 1).await;
    let owner_of = |key: usize| nodes[0].entity("k", &key.to_string()).location().unwrap();
    let is_lost = |key: &usize| nodes[2..].iter().any(|node| node.address() == owner_of(*key));
    let (lost, unaffected): (Vec<_>, Vec<_>) = (0..100).partition(is_lost);
    network.split(&[&[0, 1], &[2, 3]]).unwrap();
    sleep(Duration::from_secs(120)).await;
    for node in &nodes[..2] {
        assert_eq!(node.entity("n", "a").ask::<u64, u64>(&0, WAIT).await, Ok(0));
        for key in &unaffected {
            let entity = node.entity("k", &key.to_string());
            assert_eq!(entity.ask::<u64, u64>(&0, WAIT).await, Ok(1));
        }
        let all = explained(node).await;
        let unreachable = expect_one(&all, Code::EntityShardsUnreachable, "k");
        for value in [nodes[2].address().as_str(), nodes[3].address().as_str(), "32 of 64"] {
            assert_mentions(unreachable, value);
        }
        assert!(all.iter().all(|problem| problem.subject.name != "n"), "{all:#?}");
    }
    let waiting = nodes[0].entity("k", &lost[0].to_string());
    let waiting = tokio::spawn(async move { waiting.ask::<u64, u64>(&1, 100 * WAIT).await });
    sleep(Duration::from_secs(10)).await;
    assert!(!waiting.is_finished());
    network.recover();
    assert_eq!(waiting.await.unwrap(), Ok(2), "the entity kept its state");
    settle(&everywhere, &[16; 4]).await;
}

#[tokio::test(start_paused = true)]
async fn node_restarted_immediately_at_same_address_gets_fresh_entities() {
    let (network, mut hosts) = start(3).await;
    settle(&hosts, &[21, 21, 22]).await;
    add_to(&network.node(0).unwrap(), 300, 1).await;
    network.crash(2).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    hosts[2] = join(&network, 2).await;
    settle(&hosts, &[21, 21, 22]).await;
    let sums = add_to(&network.node(0).unwrap(), 300, 1).await;
    let (restarted, unaffected) = sums.iter().partition::<Vec<u64>, _>(|sum| **sum == 1);
    assert!(
        unaffected.iter().all(|sum| *sum == 2) && restarted.len() > 50,
        "{restarted:?} {unaffected:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn ask_to_entity_on_lost_node_reports_lost_node_not_missing_host() {
    let (network, hosts) = start_without_roster(3).await;
    settle(&hosts, &[21, 21, 22]).await;
    let nodes = network.nodes();
    let mut all = (0..100).map(|key| nodes[0].entity("k", &key.to_string()));
    let entity = all.find(|entity| entity.location() == Some(nodes[2].address())).unwrap();
    network.crash(2).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    let error = entity.ask::<u64, u64>(&1, Duration::from_secs(1)).await.unwrap_err();
    assert!(
        error.to_string().contains("its node is unreachable") && !error.may_have_run(),
        "{error}"
    );
}

#[tokio::test(start_paused = true)]
async fn shards_of_crash_looping_node_move_to_other_hosts() {
    let (network, hosts) = start(3).await;
    settle(&hosts, &[21, 21, 22]).await;
    let moving = settle(&hosts[..2], &[32, 32]);
    crate::simulated::during_crash_loop(&network, 2, Duration::from_secs(2), moving).await;
}
