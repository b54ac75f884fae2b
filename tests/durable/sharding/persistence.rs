//! Tests of entity persistence. The nodes share an in-memory store, which stands in for a database.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tellwire::Node;
use tellwire::Store;
use tellwire::diagnostic::{Code, Diagnostic};
use tellwire::entity::{Entities, EntitiesBuilder, EntitiesError, EntityId};
use tellwire::event::Reason;
use tellwire::node::{AskError, Context};
use tokio::time::{Instant, sleep};

use tellwire::testkit::Network;

use super::{WAIT, settle, start};
use crate::diagnostics::{assert_mentions, expect_one, explained, has, summary};

/// Adds `number` to the sum, except that 100 calls `forget` and 200 panics.
async fn count(sum: &mut u64, number: u64, cx: &mut Context) {
    match number {
        100 => cx.forget(sum),
        200 => panic!("intentional panic"),
        _ => *sum += number,
    }
    cx.reply(sum).unwrap();
}

fn host(node: &Node, store: &Store) -> Entities {
    node.entities_with("s", 0_u64, count).shards(64).persist_in(store).start().unwrap()
}

async fn add(node: &Node, key: usize, number: u64) -> u64 {
    node.entity("s", &key.to_string()).ask(&number, 10 * WAIT).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn states_outlive_their_node() {
    let (network, _hosts) = start(3).await;
    let nodes = network.nodes();
    let store = Store::in_memory();
    let hosts: Vec<_> = nodes.iter().map(|node| host(node, &store)).collect();
    settle(&hosts, &[21, 21, 22]).await;
    for round in 1..=3 {
        for key in 0..60 {
            assert_eq!(add(&nodes[0], key, 1).await, round, "{key}");
        }
        match round {
            1 => network.crash(2).await.unwrap(),
            2 => assert!(nodes[1].shutdown(Duration::from_secs(20)).await.in_time),
            _ => {}
        }
    }
}

#[tokio::test(start_paused = true)]
async fn state_survives_passivation_and_panic_but_not_forget() {
    let (network, _hosts) = start(1).await;
    let node = network.node(0).unwrap();
    let store = Store::in_memory();
    let host = host(&node, &store);
    assert_eq!((add(&node, 1, 5).await, host.local_count()), (5, 1));
    sleep(Duration::from_secs(125)).await;
    assert_eq!(host.local_count(), 0);
    assert_eq!(add(&node, 1, 2).await, 7);
    let entity = node.entity("s", "1");
    assert!(entity.ask::<u64, u64>(&200, WAIT).await.is_err());
    assert_eq!(add(&node, 1, 1).await, 8, "the state from before the panic is restored");
    assert_eq!(add(&node, 1, 100).await, 8);
    assert_eq!(add(&node, 1, 1).await, 1);
}

#[tokio::test(start_paused = true)]
async fn host_with_another_store_runs_no_shards_and_is_reported() {
    let (network, _hosts) = start(2).await;
    let nodes = network.nodes();
    let mut hosts = vec![host(&nodes[0], &Store::in_memory())];
    settle(&hosts, &[64]).await;
    hosts.push(host(&nodes[1], &Store::in_memory()));
    sleep(Duration::from_secs(10)).await;
    settle(&hosts, &[0, 64]).await;
    let all = explained(&nodes[1]).await;
    assert_mentions(expect_one(&all, Code::EntityHostMismatch, "s"), nodes[0].address().as_str());
}

#[tokio::test(start_paused = true)]
async fn entities_wait_while_node_with_their_store_file_is_down() {
    let (network, _hosts) = start(2).await;
    let store = Store::in_memory();
    let nodes = network.nodes();
    let first = host(&nodes[0], &store);
    settle(&[first], &[64]).await;
    assert_eq!(add(&nodes[1], 1, 1).await, 1);
    let other = host(&nodes[1], &Store::in_memory());
    sleep(Duration::from_secs(1)).await;
    nodes[0].shutdown(Duration::from_secs(10)).await;
    let pending = tokio::spawn({
        let node = nodes[1].clone();
        async move { add(&node, 1, 1).await }
    });
    sleep(Duration::from_secs(20)).await;
    assert_eq!(other.shards(), []);
    expect_one(&explained(&nodes[1]).await, Code::EntityStoreUnreachable, "s");
    network.crash(0).await.unwrap();
    let _first = host(&network.restart(0).await.unwrap(), &store);
    assert_eq!(pending.await.unwrap(), 2);
}

#[tokio::test(start_paused = true)]
async fn node_that_restarts_without_its_file_is_reported() {
    let (network, _hosts) = start(2).await;
    let store = Store::in_memory();
    let nodes = network.nodes();
    settle(&[host(&nodes[0], &store)], &[64]).await;
    assert_eq!(add(&nodes[1], 1, 1).await, 1);
    nodes[0].shutdown(WAIT).await;
    let restarted = network.restart(0).await.unwrap();
    let empty = host(&restarted, &Store::in_memory());
    sleep(6 * WAIT).await;
    assert_eq!(empty.shards(), []);
    let all = explained(&restarted).await;
    assert_eq!(summary(&all), [(Code::EntityHostMismatch, "s")]);
    assert_mentions(&all[0], restarted.address().as_str());

    restarted.shutdown(WAIT).await;
    let _host = host(&network.restart(0).await.unwrap(), &store);
    assert_eq!(add(&nodes[1], 1, 1).await, 2);
}

#[tokio::test(start_paused = true)]
async fn file_store_restores_states_after_restart() {
    let folder = tempfile::tempdir().unwrap();
    for round in 1..=2 {
        let (network, _hosts) = start(1).await;
        let node = network.node(0).unwrap();
        let store = Store::open(folder.path().join("s")).unwrap();
        let _host = host(&node, &store);
        assert_eq!(add(&node, 1, 1).await, round);
        node.shutdown(Duration::from_secs(5)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn remembering_and_takeover_require_persistence() {
    let (network, _hosts) = start(1).await;
    let entities = || network.node(0).unwrap().entities_with("a", 0_u64, count);
    for refused in [entities().remembered().start(), entities().takes_over_after(WAIT).start()] {
        assert_eq!(refused.unwrap_err(), EntitiesError::NotKept { kind: "a".to_owned() });
    }
}

/// Starts ten hosts with early takeover enabled, and sets the sum of 100 keys to 1.
async fn start_ten(store: &Store) -> (Network, Vec<Entities>) {
    let (network, _hosts) = super::start_without_roster(10).await;
    let host = |node: &Node| {
        let entities = node.entities_with("s", 0_u64, count).shards(64).persist_in(store);
        entities.takes_over_after(WAIT).start().unwrap()
    };
    let nodes = network.nodes();
    let hosts: Vec<_> = nodes.iter().map(host).collect();
    settle(&hosts, &[6, 6, 6, 6, 6, 6, 7, 7, 7, 7]).await;
    for key in 0..100 {
        assert_eq!(add(&nodes[1], key, 1).await, 1);
    }
    (network, hosts)
}

/// Returns the index of the oldest node, which runs the coordinator.
fn oldest(nodes: &[Node]) -> usize {
    let state = nodes[0].cluster().state();
    let oldest =
        state.members().iter().min_by_key(|member| member.up_number()).unwrap().node().clone();
    nodes.iter().position(|node| node.unique_address() == oldest).unwrap()
}

/// Guarantee: state-fencing.
#[tokio::test(start_paused = true)]
async fn shards_of_unreachable_host_are_taken_over_and_its_writes_fenced() {
    let store = Store::in_memory();
    let (network, _hosts) = start_ten(&store).await;
    let nodes = network.nodes();
    let first = oldest(&network.nodes());
    let mut others = (0..10).filter(|node| *node != first);
    let [crashed, isolated, asker] = [(); 3].map(|()| others.next().unwrap());
    let entity = |node: usize, key: usize| nodes[node].entity("s", &key.to_string());
    let key_at = |node: usize| {
        let owner = Some(nodes[node].address());
        (0..100).find(|key| entity(asker, *key).location() == owner).unwrap()
    };
    let keys = [key_at(crashed), key_at(isolated)];
    network.crash(crashed).await.unwrap();
    network.isolate(isolated).unwrap();
    let started_at = Instant::now();
    for key in keys {
        // The isolated node receives no messages, so a lost ask is safe to retry.
        let sum = entity(asker, key).repeat_lost_asks().ask::<u64, u64>(&1, 10 * WAIT).await;
        assert_eq!(sum, Ok(2));
    }
    let elapsed = started_at.elapsed();
    assert!(
        elapsed > WAIT && elapsed < Duration::from_secs(16),
        "takeover took {elapsed:?}; the member is removed only after 20 s"
    );
    let refused = entity(isolated, keys[1]).ask::<u64, u64>(&1, WAIT).await;
    assert!(refused.is_err(), "{refused:?}");
    assert_eq!(add(&nodes[asker], keys[1], 1).await, 3);
}

#[tokio::test(start_paused = true)]
async fn host_that_returns_after_takeover_regains_even_share() {
    let store = Store::in_memory();
    let (network, hosts) = start_ten(&store).await;
    let nodes = network.nodes();
    let first = oldest(&network.nodes());
    let isolated = (first + 1) % 10;
    network.isolate(isolated).unwrap();
    let is_taken_over = || {
        let others = hosts.iter().enumerate().filter(|(node, _)| *node != isolated);
        others.map(|(_, host)| host.shards().len()).sum::<usize>() == 64
    };
    while !is_taken_over() {
        sleep(Duration::from_millis(10)).await;
    }
    network.recover();
    settle(&hosts, &[6, 6, 6, 6, 6, 6, 7, 7, 7, 7]).await;
    for key in 0..100 {
        assert_eq!(add(&nodes[isolated], key, 1).await, 2);
    }
}

#[tokio::test(start_paused = true)]
async fn isolated_coordinator_takes_over_no_shards() {
    let store = Store::in_memory();
    let (network, hosts) = start_ten(&store).await;
    let nodes = network.nodes();
    let first = oldest(&network.nodes());
    let asker = &nodes[(first + 1) % 10];
    let before = hosts[first].shards();
    let is_elsewhere = |key: &usize| {
        let owner = asker.entity("s", &key.to_string()).location();
        owner.is_some_and(|owner| owner != nodes[first].address())
    };
    let keys: Vec<_> = (0..100).filter(is_elsewhere).collect();
    network.isolate(first).unwrap();
    let started_at = Instant::now();
    for sum in 2.. {
        for key in &keys {
            assert_eq!(add(asker, *key, 1).await, sum);
        }
        let current = hosts[first].shards();
        assert!(current.iter().all(|shard| before.contains(shard)), "{current:?} after {before:?}");
        if started_at.elapsed() > Duration::from_secs(30) {
            return;
        }
        sleep(Duration::from_millis(500)).await;
    }
}

/// Guarantee: state-fencing.
#[tokio::test(start_paused = true)]
async fn two_clusters_on_one_store_report_the_conflict_and_lose_nothing() {
    let store = Store::in_memory();
    let (one, _one) = start(1).await;
    let (other, _other) = start(1).await;
    let nodes = [one.node(0).unwrap(), other.node(0).unwrap()];
    let _one_host = host(&nodes[0], &store);
    assert_eq!(add(&nodes[0], 0, 1).await, 1);
    // Nodes in two simulated networks have the same ids, and could choose the same epochs if they
    // started at the same time.
    sleep(Duration::from_millis(10)).await;
    let _other_host = host(&nodes[1], &store);
    let mut answered = [0, 0];
    let mut last = 0;
    let mut is_reported = false;
    while answered.iter().any(|count| *count < 20) || !is_reported {
        for (node, answered) in nodes.iter().zip(&mut answered) {
            if let Ok(sum) = node.entity("s", "1").ask::<u64, u64>(&1, WAIT).await {
                assert!(sum > last, "{sum} after {last}");
                (last, *answered) = (sum, *answered + 1);
            }
            is_reported |= has(&explained(node).await, Code::EntityStoreConflict);
        }
        sleep(Duration::from_millis(100)).await;
    }
    assert!(last >= answered.iter().sum(), "{last} {answered:?}");
}

#[tokio::test(start_paused = true)]
async fn full_restart_keeps_states_and_reports_no_conflict() {
    let (network, _hosts) = start(3).await;
    let store = Store::in_memory();
    let _all: Vec<_> = network.nodes().iter().map(|node| host(node, &store)).collect();
    for key in 0..30 {
        assert_eq!(add(&network.node(0).unwrap(), key, 1).await, 1);
    }
    for node in 0..3 {
        network.crash(node).await.unwrap();
    }
    let mut restarted = Vec::new();
    for node in 0..3 {
        restarted.push(host(&network.restart(node).await.unwrap(), &store));
    }
    let node = network.node(0).unwrap();
    node.cluster().when_up().await.unwrap();
    let started_at = Instant::now();
    for key in 0..30 {
        assert_eq!(add(&node, key, 1).await, 2);
    }
    assert!(started_at.elapsed() < Duration::from_secs(4), "{:?}", started_at.elapsed());
    let all = explained(&node).await;
    assert!(!has(&all, Code::EntityStoreConflict) && !has(&all, Code::ClusterSeparate), "{all:#?}");
}

#[tokio::test(start_paused = true)]
async fn remembered_entities_restart_gradually_without_messages() {
    const KEYS: usize = 5_000;
    let (network, _hosts) = start(1).await;
    let store = Store::in_memory();
    let host = |node: &Node| {
        let entities = node.entities_with("s", 0_u64, count).shards(64).persist_in(&store);
        entities.remembered().start().unwrap()
    };
    let node = network.node(0).unwrap();
    let first = host(&node);
    let tasks = (0..KEYS).map(|key| {
        let node = node.clone();
        tokio::spawn(async move { add(&node, key, 1).await })
    });
    for task in tasks.collect::<Vec<_>>() {
        assert_eq!(task.await.unwrap(), 1);
    }
    assert_eq!(first.local_count(), KEYS);
    network.crash(0).await.unwrap();
    let node = network.restart(0).await.unwrap();
    let restarted = host(&node);
    settle(std::slice::from_ref(&restarted), &[64]).await;
    let started_at = Instant::now();
    assert_eq!(add(&node, KEYS - 1, 1).await, 2);
    assert!(restarted.local_count() < KEYS / 2, "a message starts its entity ahead of the others");
    while restarted.local_count() < KEYS {
        sleep(Duration::from_millis(10)).await;
    }
    assert!(
        started_at.elapsed() > Duration::from_secs(4),
        "entities should restart gradually: {:?}",
        started_at.elapsed()
    );
}

/// For an entity created by a factory, only the key is stored, and the factory is called again
/// after a restart.
#[tokio::test(start_paused = true)]
async fn factory_entity_is_remembered_until_forgotten() {
    let (network, _hosts) = start(1).await;
    let store = Store::in_memory();
    let host = |node: &Node, created: &Arc<Mutex<BTreeSet<String>>>| {
        let created = Arc::clone(created);
        let factory = move |entity: EntityId| {
            created.lock().unwrap().insert(entity.key.to_string());
            async |forgets: bool, cx: &mut Context| {
                if forgets {
                    cx.forget(&());
                }
                cx.reply(&forgets).unwrap();
            }
        };
        let entities: EntitiesBuilder<bool, _> = node.entities("a", factory);
        entities.shards(64).persist_keys_in(&store).remembered().start().unwrap()
    };
    let node = network.node(0).unwrap();
    let created = Arc::default();
    let _first = host(&node, &created);
    for (key, forgets) in [("a", false), ("b", false), ("c", false), ("b", true)] {
        assert_eq!(node.entity("a", key).ask(&forgets, 10 * WAIT).await, Ok(forgets));
    }
    network.crash(0).await.unwrap();
    let created = Arc::default();
    let restarted = host(&network.restart(0).await.unwrap(), &created);
    while restarted.local_count() < 2 {
        sleep(Duration::from_millis(10)).await;
    }
    sleep(WAIT).await;
    assert_eq!(*created.lock().unwrap(), ["a", "c"].map(str::to_owned).into());
}

/// A sum that fails to serialize when its value is 13.
#[derive(Clone, serde::Serialize, serde::Deserialize)]
struct UnencodableAt13(#[serde(serialize_with = "serialize_unless_13")] u64);

fn serialize_unless_13<S: serde::Serializer>(sum: &u64, serializer: S) -> Result<S::Ok, S::Error> {
    if *sum == 13 {
        Err(serde::ser::Error::custom("unlucky"))
    } else {
        serializer.serialize_u64(*sum)
    }
}

tellwire::remote_messages! {
    table UNENCODABLE, codec = tellwire::codec::Bincode;
    "persistence.v1.UnencodableAt13" => UnencodableAt13 { schema = 1 },
}

#[tokio::test(start_paused = true)]
async fn unencodable_state_fails_its_message_and_keeps_the_last_state() {
    let (network, _hosts) = start(1).await;
    let node = network.node(0).unwrap();
    let count =
        async |UnencodableAt13(sum): &mut UnencodableAt13, number: u64, cx: &mut Context| {
            *sum += number;
            cx.reply(sum)
        };
    let entities = node.entities_with("s", UnencodableAt13(0), count).shards(16);
    let _host = entities.persist_in(&Store::in_memory()).start().unwrap();
    assert_eq!(add(&node, 1, 12).await, 12);
    let error = node.entity("s", "1").ask::<u64, u64>(&1, WAIT).await.unwrap_err().to_string();
    assert!(error.contains("failed to persist the state"), "{error}");
    assert_eq!(add(&node, 1, 2).await, 14);
    expect_one(&explained(&node).await, Code::EntityStateFailed, "s");
    sleep(Duration::from_secs(61)).await;
    assert_eq!(explained(&node).await, []);
}

#[tokio::test(start_paused = true)]
async fn reply_is_discarded_if_turn_panics() {
    let (network, _hosts) = start(1).await;
    let node = network.node(0).unwrap();
    let count = async |sum: &mut u64, number: u64, cx: &mut Context| {
        *sum += number;
        drop(cx.reply(sum));
        // Keep the turn running, so that the next message is queued.
        sleep(Duration::from_millis(100)).await;
        assert_ne!(number, 200, "intentional panic");
    };
    let entities = node.entities_with("s", 0_u64, count).shards(16);
    let _host = entities.persist_in(&Store::in_memory()).start().unwrap();
    assert_eq!(add(&node, 1, 1).await, 1);
    let entity = node.entity("s", "1");
    let (failed, ()) = tokio::join!(entity.ask::<u64, u64>(&200, WAIT), async {
        sleep(Duration::from_millis(50)).await;
        entity.tell(&1_u64).unwrap();
    });
    assert_eq!(failed, Err(AskError::Failed(Reason::Panicked).into()));
    assert_eq!(add(&node, 1, 0).await, 2);
}

#[tokio::test(start_paused = true)]
async fn states_in_an_unused_file_are_reported() {
    let store = Store::in_memory();
    let (before, _hosts) = start(1).await;
    let _host = host(&before.node(0).unwrap(), &store);
    assert_eq!(add(&before.node(0).unwrap(), 1, 5).await, 5);
    before.crash(0).await.unwrap();

    let (network, _hosts) = start(3).await;
    let nodes = network.nodes();
    let first = [host(&nodes[0], &Store::in_memory())];
    settle(&first, &[64]).await;
    let _others = [host(&nodes[1], &store), host(&nodes[2], &Store::in_memory())];
    sleep(Duration::from_secs(10)).await;
    let is_unused = |problem: &Diagnostic| {
        problem.code == Code::EntityHostMismatch && problem.message.contains("not used")
    };
    assert!(explained(&nodes[1]).await.iter().any(is_unused));
    assert!(!explained(&nodes[2]).await.iter().any(is_unused));

    nodes[0].shutdown(Duration::from_secs(10)).await;
    sleep(Duration::from_secs(60)).await;
    assert_eq!(summary(&explained(&nodes[2]).await), [(Code::EntityStoreUnreachable, "s")]);
}

#[tokio::test(start_paused = true)]
async fn owner_that_reclaims_shard_keeps_writes_of_other_host() {
    const KEYS: usize = 100;
    let (network, _hosts) = start(3).await;
    let nodes = network.nodes();
    let store = Store::in_memory();
    let old = [host(&nodes[0], &store), host(&nodes[1], &store)];
    settle(&old, &[32, 32]).await;
    for key in 0..KEYS {
        assert_eq!(add(&nodes[0], key, 1).await, 1);
    }
    // The new owner is cut off before its confirmation reaches the old owners.
    let mut slow = tellwire::testkit::network::Conditions::default();
    slow.latency = Duration::from_millis(500);
    for old in 0..2 {
        network.set_conditions(2, old, slow.clone()).unwrap();
    }
    let new = host(&nodes[2], &store);
    let is_moved =
        |key: &usize| nodes[2].entity("s", &key.to_string()).location() == Some(nodes[2].address());
    while new.shards().is_empty() || !(0..KEYS).any(|key| is_moved(&key)) {
        sleep(Duration::from_millis(1)).await;
    }
    network.isolate(2).unwrap();
    let moved: Vec<_> = (0..KEYS).filter(is_moved).collect();
    for key in &moved {
        assert_eq!(add(&nodes[2], *key, 10).await, 11);
    }
    sleep(12 * WAIT).await;
    for key in &moved {
        assert_eq!(add(&nodes[0], *key, 0).await, 11, "a read of {key}");
        assert_eq!(add(&nodes[0], *key, 1).await, 12, "a write to {key}");
    }
}

#[tokio::test(start_paused = true)]
async fn forget_in_a_turn_that_panics_does_not_affect_the_next_turn() {
    let (network, _hosts) = start(1).await;
    let node = network.node(0).unwrap();
    let count = async |sum: &mut u64, number: u64, cx: &mut Context| {
        if number == 200 {
            cx.forget(sum);
            panic!("intentional panic");
        }
        *sum += number;
        drop(cx.reply(sum));
    };
    let entities = node.entities_with("s", 0_u64, count).shards(16);
    let _host = entities.persist_in(&Store::in_memory()).start().unwrap();
    assert_eq!(add(&node, 1, 5).await, 5);
    node.entity("s", "1").tell(&200_u64).unwrap();
    node.entity("s", "1").tell(&1_u64).unwrap();
    assert_eq!(add(&node, 1, 0).await, 6);
}
