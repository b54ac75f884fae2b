//! Tests of shard handoffs that are interrupted by crashes, partitions and broken links.

use std::collections::BTreeMap;
use std::time::Duration;

use tellwire::entity::Entities;
use tellwire::node::{Context, NodeBuilder};
use tellwire::settings::Preset;
use tellwire::testkit::Network;
use tellwire::testkit::network::Conditions;
use tokio::time::{Instant, sleep};

use super::{WAIT, add_to, host, settle, start, start_without_roster};
use crate::simulated::HOLD;

const KEYS: usize = 1_000;
/// The size in bytes of a state that fills one part of a shard transfer.
const LARGE_STATE_BYTES: u64 = 1_100_000;

/// Adds a third host to two existing hosts, and returns as soon as the new host has its first
/// shards.
///
/// The transfer is still unconfirmed, because the new host's outgoing links are slow. Also returns
/// the previous epoch of each shard.
async fn start_unconfirmed_handoff() -> (Network, Vec<Entities>, BTreeMap<u16, u64>) {
    let (network, mut hosts) = start(3).await;
    settle(&hosts, &[21, 21, 22]).await;
    hosts.pop().unwrap().stop(WAIT).await;
    settle(&hosts, &[32, 32]).await;
    let nodes = network.nodes();
    assert!(add_to(&nodes[0], KEYS, 1).await.iter().all(|sum| *sum == 1));
    let before = hosts.iter().flat_map(|host| host.shards()).collect();
    let mut slow = Conditions::default();
    slow.latency = Duration::from_millis(500);
    for old in 0..2 {
        network.set_conditions(2, old, slow.clone()).unwrap();
    }
    hosts.push(host(&nodes[2]));
    while hosts[2].shards().is_empty() {
        sleep(Duration::from_millis(1)).await;
    }
    (network, hosts, before)
}

/// Guarantee: interrupted-handoff.
#[tokio::test(start_paused = true)]
async fn unconfirmed_handoff_is_restored_when_new_owner_crashes() {
    let (network, mut hosts, before) = start_unconfirmed_handoff().await;
    let arrived = hosts.pop().unwrap().shards();
    let crashed_at = Instant::now();
    network.crash(2).await.unwrap();
    assert!(arrived.iter().all(|(shard, epoch)| before[shard] < *epoch));
    // The old owners keep the states for the new owner until the shards are reopened with a higher
    // epoch.
    let is_restored = |(shard, epoch): &(u16, u64)| {
        hosts.iter().flat_map(Entities::shards).any(|held| held.0 == *shard && held.1 > *epoch)
    };
    while !arrived.iter().all(is_restored) {
        sleep(Duration::from_millis(10)).await;
    }
    assert!(crashed_at.elapsed() >= HOLD, "{:?}", crashed_at.elapsed());
    settle(&hosts, &[32, 32]).await;
    let sums = add_to(&network.node(0).unwrap(), KEYS, 0).await;
    assert!(sums.iter().all(|sum| *sum == 1), "{sums:?}");
}

/// Guarantee: interrupted-handoff.
#[tokio::test(start_paused = true)]
async fn link_reset_before_transfer_confirmation_loses_no_state() {
    let (network, hosts, before) = start_unconfirmed_handoff().await;
    for old in 0..2 {
        network.reset(2, old).unwrap();
    }
    settle(&hosts, &[21, 21, 22]).await;
    let after = hosts.iter().flat_map(|host| host.shards());
    let moved = after.filter(|(shard, epoch)| before[shard] != *epoch).count();
    assert_eq!(moved, hosts[2].shards().len(), "no other shards have moved");
    let sums = add_to(&network.node(0).unwrap(), KEYS, 0).await;
    assert!(sums.iter().all(|sum| *sum == 1), "{sums:?}");
}

/// Counts all tells, and the tells that have a sender. An ask returns both counts.
async fn count(counts: &mut Vec<u64>, _: u64, cx: &mut Context) {
    if cx.is_ask() {
        cx.reply(counts).unwrap();
    } else {
        counts[0] += 1;
        counts[1] += u64::from(cx.sender().is_some());
    }
}

#[tokio::test(start_paused = true)]
async fn tell_that_arrives_after_handoff_is_forwarded_to_new_owner() {
    const KEYS: usize = 100;
    // The link must outlast the partition.
    let with_long_timeout = |_, node: NodeBuilder| {
        node.preset(Preset::Lan).setting("association.liveness_timeout", "60s").unwrap()
    };
    let network = Network::builder(4).seeds([0, 1]).latency(Duration::from_millis(1));
    let network = network.each(with_long_timeout).start().await.unwrap();
    network.members().all_up(4).await;
    let nodes = network.nodes();
    let host = |node: usize| {
        nodes[node]
            .entities_with("c", vec![0_u64, 0], count)
            .in_memory()
            .shards(16)
            .start()
            .unwrap()
    };
    // The coordinator runs on the oldest member, which all nodes can reach.
    let mut hosts = vec![host(0), host(1)];
    settle(&hosts, &[8, 8]).await;
    let ask = async |node: usize, key: usize| {
        let entity = nodes[node].entity("c", &key.to_string());
        entity.ask::<u64, Vec<u64>>(&0, 10 * WAIT).await.unwrap()
    };
    for key in 0..KEYS {
        assert_eq!(ask(2, key).await, [0, 0]);
    }
    let sender = nodes[2].path("/user/teller").unwrap();
    network.cut_one_way(2, 1).unwrap();
    for key in 0..KEYS {
        nodes[2].entity("c", &key.to_string()).sent_by(&sender).tell(&1_u64).unwrap();
    }
    let started_at = Instant::now();
    let old_keys = (0..KEYS).filter(|key| owns_key(&nodes[1], *key)).collect::<Vec<_>>();
    hosts.push(host(3));
    let has_moved = |key: &usize| owns_key(&nodes[3], *key);
    while !old_keys.iter().any(has_moved) {
        sleep(Duration::from_millis(10)).await;
    }
    let waited = started_at.elapsed();
    assert!((1..12).contains(&waited.as_secs()), "{waited:?}");
    let moved: Vec<_> = old_keys.into_iter().filter(has_moved).collect();
    sleep(Duration::from_secs(12).saturating_sub(waited)).await;
    network.recover();
    for key in 0..KEYS {
        while ask(0, key).await[0] == 0 {
            sleep(Duration::from_millis(10)).await;
        }
    }
    settle(&hosts, &[5, 5, 6]).await;
    for key in 0..KEYS {
        let counts = ask(0, key).await;
        assert_eq!(counts[0], 1, "{key}");
        assert!(
            !moved.contains(&key) || counts[1] == 0,
            "the tell to {key} should have been forwarded"
        );
    }
}

fn owns_key(node: &tellwire::Node, key: usize) -> bool {
    node.entity("c", &key.to_string()).location() == Some(node.address())
}

#[tokio::test(start_paused = true)]
async fn handoff_completes_after_coordinator_crashes() {
    let (network, mut hosts) = start(4).await;
    settle(&hosts, &[16; 4]).await;
    hosts.pop().unwrap().stop(WAIT).await;
    settle(&hosts, &[21, 21, 22]).await;
    let nodes = network.nodes();
    add_to(&nodes[1], KEYS, 1).await;
    let owner_of = |key: usize| nodes[1].entity("k", &key.to_string()).location();
    // The coordinator runs on the oldest member.
    let lost: Vec<_> = (0..KEYS).filter(|key| owner_of(*key) == Some(nodes[0].address())).collect();
    assert!((100..500).contains(&lost.len()));
    let mut slow = Conditions::default();
    slow.latency = Duration::from_millis(500);
    // Slow links leave time for a crash between the coordinator's command and the end of the
    // handoff.
    network.set_conditions(3, 1, slow.clone()).unwrap();
    network.set_conditions(3, 2, slow).unwrap();
    hosts.push(host(&nodes[3]));
    let is_moving = || (0..KEYS).any(|key| !lost.contains(&key) && owner_of(key).is_none());
    while !is_moving() {
        sleep(Duration::from_millis(1)).await;
    }
    assert_eq!(hosts[3].shards(), []);
    network.crash(0).await.unwrap();
    let crashed_at = Instant::now();
    drop(hosts.remove(0));
    while hosts[2].shards().is_empty() {
        sleep(Duration::from_millis(1)).await;
    }
    assert!(crashed_at.elapsed() < Duration::from_secs(12), "{:?}", crashed_at.elapsed());
    settle(&hosts, &[21, 21, 22]).await;
    for (key, sum) in add_to(&nodes[1], KEYS, 0).await.into_iter().enumerate() {
        assert_eq!(sum, u64::from(!lost.contains(&key)), "{key}");
    }
}

#[tokio::test(start_paused = true)]
async fn confirmed_handoffs_survive_crash_of_leaving_node() {
    let (network, mut hosts) = start(3).await;
    settle(&hosts, &[21, 21, 22]).await;
    let nodes = network.nodes();
    add_to(&nodes[0], KEYS, 1).await;
    let owner_of = |key: usize| nodes[0].entity("k", &key.to_string()).location();
    let owned_keys: Vec<_> =
        (0..KEYS).filter(|key| owner_of(*key) == Some(nodes[2].address())).collect();
    // The states of the leaving node reach node 1 long after node 0.
    let mut slow = Conditions::default();
    slow.latency = Duration::from_millis(300);
    network.set_conditions(2, 1, slow).unwrap();
    let leaving = nodes[2].clone();
    let initial_shards = hosts[0].shards().len();
    tokio::spawn(async move { leaving.shutdown(6 * WAIT).await });
    while hosts[0].shards().len() == initial_shards {
        sleep(Duration::from_millis(1)).await;
    }
    sleep(Duration::from_millis(10)).await;
    network.crash(2).await.unwrap();
    let crashed_at = Instant::now();
    let first = Some(nodes[0].address());
    let (moved, lost): (Vec<_>, Vec<_>) =
        owned_keys.into_iter().partition(|key| owner_of(*key) == first);
    assert!(moved.len() > 50 && lost.len() > 50, "{} and {}", moved.len(), lost.len());
    let ask = async |key: &usize| {
        nodes[0].entity("k", &key.to_string()).ask::<u64, u64>(&0, 10 * WAIT).await
    };
    for key in &moved {
        assert_eq!(ask(key).await, Ok(1), "{key}");
    }
    assert!(crashed_at.elapsed() < HOLD, "{:?}", crashed_at.elapsed());
    for key in &lost {
        assert_eq!(ask(key).await, Ok(0), "{key}");
        assert!(crashed_at.elapsed() >= HOLD, "{key} after {:?}", crashed_at.elapsed());
    }
    hosts.pop();
    settle(&hosts, &[32, 32]).await;
}

/// Returns how long a leaving node takes to hand off its shards, and checks that all states have
/// arrived.
///
/// The test uses 500 entities per round, so `TELLWIRE_ROUNDS=200` gives 100,000 entities.
async fn time_to_leave(isolates_another_node: bool) -> Duration {
    let keys = 500 * std::env::var("TELLWIRE_ROUNDS").map_or(1, |text| text.parse().unwrap_or(1));
    let (network, _hosts) = start_without_roster(5).await;
    let nodes = network.nodes();
    let grow = async |text: &mut String, size: u64, cx: &mut Context| {
        text.extend((0..size).map(|_| 'x'));
        cx.reply(&(text.len() as u64))
    };
    let host = |node: &tellwire::Node| {
        node.entities_with("t", String::new(), grow).in_memory().shards(64).start().unwrap()
    };
    let hosts: Vec<_> = nodes.iter().map(host).collect();
    settle(&hosts, &[12, 13, 13, 13, 13]).await;
    let ask_all = async |size: u64| {
        for key in 0..keys {
            let entity = nodes[0].entity("t", &key.to_string());
            assert_eq!(entity.ask::<u64, u64>(&size, 10 * WAIT).await, Ok(1_024), "{key}");
        }
    };
    ask_all(1_024).await;
    if isolates_another_node {
        network.isolate(3).unwrap();
        // Until the isolated node is marked unreachable, handoffs to the node would wait for an
        // answer.
        while nodes[0].cluster().state().unreachable().is_empty() {
            sleep(Duration::from_millis(10)).await;
        }
    }
    let leaving = nodes[4].clone();
    let started_at = Instant::now();
    let leaving = tokio::spawn(async move { leaving.shutdown(6 * WAIT).await });
    while !hosts[4].shards().is_empty() {
        sleep(Duration::from_millis(1)).await;
    }
    let elapsed = started_at.elapsed();
    network.recover();
    leaving.await.unwrap();
    ask_all(0).await;
    elapsed
}

#[tokio::test(start_paused = true)]
async fn unreachable_member_barely_delays_handoff_of_leaving_node() {
    let baseline = time_to_leave(false).await;
    let delayed = time_to_leave(true).await;
    assert!(
        delayed < baseline + Duration::from_secs(2),
        "took {delayed:?} instead of {baseline:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn shard_recalled_during_transfer_moves_again_without_backoff() {
    let (network, _hosts) = start(2).await;
    let nodes = network.nodes();
    let grow = async |text: &mut String, size: u64, cx: &mut Context| {
        text.push_str(&"x".repeat(usize::try_from(size).unwrap()));
        cx.reply(&(text.len() as u64))
    };
    let host = |node: &tellwire::Node| {
        node.entities_with("t", String::new(), grow).in_memory().shards(16).start().unwrap()
    };
    let old = host(&nodes[0]);
    let all: Vec<_> = (0..320).map(|key| nodes[0].entity("t", &key.to_string())).collect();
    for entity in &all {
        assert_eq!(entity.ask::<u64, u64>(&0, WAIT).await, Ok(0));
    }
    let first_to_move = async || loop {
        let moving: Vec<_> = all.iter().filter(|entity| entity.location().is_none()).collect();
        if !moving.is_empty() {
            return moving;
        }
        sleep(Duration::from_millis(1)).await;
    };
    // Give the shard that moves first a transfer of many parts, so that other shards overtake the
    // shard next time.
    let new = host(&nodes[1]);
    let large = first_to_move().await;
    sleep(Duration::from_millis(100)).await;
    new.stop(WAIT).await;
    for entity in &large {
        assert_eq!(entity.ask::<u64, u64>(&LARGE_STATE_BYTES, WAIT).await, Ok(LARGE_STATE_BYTES));
    }
    sleep(WAIT).await;
    let _new = host(&nodes[1]);
    first_to_move().await;
    sleep(Duration::from_millis(3)).await;
    let started_at = Instant::now();
    old.stop(WAIT).await;
    // The first transfer is answered before the second begins. A backoff would add one second.
    assert!(started_at.elapsed() < Duration::from_millis(900), "{:?}", started_at.elapsed());
    for entity in &large {
        assert_eq!(entity.ask::<u64, u64>(&0, WAIT).await, Ok(LARGE_STATE_BYTES));
    }
}
