//! Tests of shard allocation to hosts.

use std::collections::BTreeMap;
use std::time::Duration;

use tellwire::diagnostic::Code;
use tellwire::entity::EntitiesError;
use tellwire::group::RouteAskError;
use tellwire::node::NodeBuilder;
use tellwire::testkit::Network;
use tokio::time::{Instant, sleep};

use super::{WAIT, add, add_to, host, join, settle, shard_counts, start, start_without_roster};
use crate::diagnostics::{assert_mentions, expect_one, explained};

#[tokio::test(start_paused = true)]
async fn node_outside_cluster_runs_no_entities() {
    let network = Network::builder(1).start().await.unwrap();
    let node = network.node(0).unwrap();
    let _host = host(&node);
    let started_at = Instant::now();
    let result = node.entity("k", "a").ask::<u64, u64>(&1, Duration::from_secs(1)).await;
    assert_eq!(result, Err(RouteAskError::NoHost { kind: "k".to_owned() }));
    assert!(started_at.elapsed() >= Duration::from_secs(1));
    let explanation = node.cluster().explain().await.unwrap().to_string();
    assert!(explanation.contains("for a `join` command"), "{explanation}");
}

#[tokio::test(start_paused = true)]
async fn single_node_runs_all_entities() {
    let (network, hosts) = start(1).await;
    assert!(add_to(&network.node(0).unwrap(), 1_000, 1).await.iter().all(|sum| *sum == 1));
    assert_eq!((hosts[0].local_count(), hosts[0].shards().len()), (1_000, 64));
}

#[tokio::test(start_paused = true)]
async fn hosts_that_start_together_have_even_shares_within_two_seconds() {
    let (_network, hosts) = start(3).await;
    sleep(Duration::from_secs(2)).await;
    let mut counts = shard_counts(&hosts);
    counts.sort_unstable();
    assert_eq!(counts, [21, 21, 22]);
}

/// Guarantee: state-handoff.
#[tokio::test(start_paused = true)]
async fn joining_node_gets_its_share_without_losing_state() {
    for active in [0, 6_400] {
        let (network, mut hosts) = start(4).await;
        settle(&hosts, &[16; 4]).await;
        network.crash(3).await.unwrap();
        drop(hosts.pop());
        settle(&hosts, &[21, 21, 22]).await;
        assert!(add_to(&network.node(0).unwrap(), active, 1).await.iter().all(|sum| *sum == 1));
        let before: BTreeMap<_, _> = hosts.iter().flat_map(|host| host.shards()).collect();
        hosts.push(join(&network, 3).await);
        settle(&hosts, &[16; 4]).await;
        let assignments = hosts.iter().flat_map(|host| host.shards());
        let moved = assignments.filter(|(shard, epoch)| before[shard] != *epoch).count();
        assert_eq!(moved, 16);
        assert!(add_to(&network.node(3).unwrap(), active, 0).await.iter().all(|sum| *sum == 1));
    }
}

#[tokio::test(start_paused = true)]
async fn only_members_with_role_host_entities_but_all_reach_them() {
    let roles = |node, builder: NodeBuilder| match node {
        0 | 1 => builder.roles(["backend"]),
        _ => builder,
    };
    let network = Network::builder(3).seeds([0, 1]).each(roles).start().await.unwrap();
    network.members().all_up(3).await;
    let nodes = network.nodes();
    let host = |node: &tellwire::Node| {
        node.entities_with("k", 0_u64, add).in_memory().shards(64).role("backend").start().unwrap()
    };
    let hosts: Vec<_> = nodes.iter().map(host).collect();
    settle(&hosts, &[0, 32, 32]).await;
    assert_eq!(hosts[2].shards(), []);
    assert_eq!(nodes[2].entity("k", "a").ask::<u64, u64>(&3, WAIT).await, Ok(3));
}

#[tokio::test(start_paused = true)]
async fn host_with_another_shard_count_runs_none_and_is_reported() {
    let network = Network::builder(3).seeds([0, 1]).start().await.unwrap();
    network.members().all_up(3).await;
    let nodes = network.nodes();
    let mut hosts: Vec<_> = nodes[..2].iter().map(host).collect();
    settle(&hosts, &[32, 32]).await;
    hosts.push(nodes[2].entities_with("k", 0_u64, add).in_memory().shards(128).start().unwrap());
    sleep(Duration::from_secs(5)).await;
    assert_eq!(shard_counts(&hosts), [32, 32, 0]);
    let all = explained(&nodes[2]).await;
    let mismatch = expect_one(&all, Code::EntityHostMismatch, "k");
    for value in [nodes[2].address().as_str(), "128", "64"] {
        assert_mentions(mismatch, value);
    }
}

#[tokio::test(start_paused = true)]
async fn invalid_kinds_shard_counts_and_keys_are_rejected() {
    let (network, _hosts) = start(1).await;
    let node = network.node(0).unwrap();
    let start = |kind: &str, shards| {
        node.entities_with(kind, 0_u64, add).in_memory().shards(shards).start().unwrap_err()
    };
    assert_eq!(start("k", 64), EntitiesError::Taken { kind: "k".to_owned() });
    assert!(matches!(start("a/b", 64), EntitiesError::Name(_)));
    assert_eq!(start("a", 100), EntitiesError::Shards { shards: 100 });
    let long = "x".repeat(513);
    for key in ["", &long] {
        let error = node.entity("k", key).tell(&1_u64).unwrap_err().to_string();
        assert!(error.contains("1 to 512"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn first_kind_can_start_long_after_cluster_forms() {
    let network = Network::builder(3).seeds([0]).start().await.unwrap();
    network.members().all_up(3).await;
    sleep(Duration::from_secs(60)).await;
    let _hosts = [0, 1].map(|node| host(&network.node(node).unwrap()));
    assert_eq!(add_to(&network.node(0).unwrap(), 20, 1).await, [1; 20]);
}

#[tokio::test(start_paused = true)]
async fn entities_resume_after_all_members_pause() {
    let (network, hosts) = start(3).await;
    settle(&hosts, &[21, 21, 22]).await;
    let node = network.node(0).unwrap();
    assert_eq!(add_to(&node, 20, 1).await, [1; 20]);
    // Simulate a process pause on all nodes, as on a suspended machine.
    tokio::time::advance(Duration::from_secs(6)).await;
    assert_eq!(add_to(&node, 20, 1).await, [2; 20]);
}

#[tokio::test(start_paused = true)]
async fn short_process_pauses_do_not_keep_isolated_entities_running() {
    let (network, hosts) = start_without_roster(3).await;
    settle(&hosts, &[21, 21, 22]).await;
    let node = network.node(0).unwrap();
    add_to(&node, 20, 1).await;
    network.isolate(0).unwrap();
    let mut is_running = Vec::new();
    for _ in 0..5 {
        tokio::time::advance(Duration::from_secs(3)).await;
        sleep(Duration::from_millis(300)).await;
        let mut has_answered = false;
        for key in 0..20 {
            let entity = node.entity("k", &key.to_string());
            has_answered |= entity.ask::<u64, u64>(&0, Duration::from_millis(1)).await.is_ok();
        }
        is_running.push(has_answered);
    }
    assert_eq!(is_running, [true, true, true, false, false]);
}

#[tokio::test(start_paused = true)]
async fn role_that_no_member_has_is_reported() {
    let (network, _hosts) = start(1).await;
    let node = network.node(0).unwrap();
    let _none = node.entities_with("r", 0_u64, add).in_memory().role("bakend").start().unwrap();
    assert!(node.entity("r", "a").tell(&1_u64).is_err());
    assert_mentions(expect_one(&explained(&node).await, Code::EntityNoHost, "r"), "`bakend`");
}

#[tokio::test(start_paused = true)]
async fn shutdown_reports_states_that_no_other_host_can_take() {
    let (network, _hosts) = start(2).await;
    let nodes = network.nodes();
    let host = |node: usize, shards| {
        nodes[node].entities_with("r", 0_u64, add).in_memory().shards(shards).start()
    };
    let _first = host(0, 16).unwrap();
    assert_eq!(nodes[0].entity("r", "a").ask::<u64, u64>(&1, WAIT).await, Ok(1));
    let _second = host(1, 32).unwrap();
    sleep(Duration::from_secs(1)).await;
    assert!(!nodes[0].shutdown(6 * WAIT).await.is_clean());
    assert_eq!(nodes[1].entity("r", "b").ask::<u64, u64>(&1, 10 * WAIT).await, Ok(1));
    assert!(
        nodes[1].shutdown(6 * WAIT).await.is_clean(),
        "the last member loses nothing, because the cluster ends with it"
    );
}

#[tokio::test(start_paused = true)]
async fn joining_host_gets_fair_share_of_few_entities() {
    let (network, mut hosts) = start(2).await;
    hosts.pop().unwrap().stop(WAIT).await;
    settle(&hosts, &[64]).await;
    let nodes = network.nodes();
    add_to(&nodes[0], 24, 1).await;
    hosts.push(host(&nodes[1]));
    settle(&hosts, &[32, 32]).await;
    assert!((6..=18).contains(&hosts[1].local_count()), "{}", hosts[1].local_count());
}
