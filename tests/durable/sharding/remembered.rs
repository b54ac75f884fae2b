//! Tests of remembered entities, which restart without a message after a stop, a panic or a crash.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tellwire::Node;
use tellwire::Store;
use tellwire::diagnostic::Code;
use tellwire::entity::{Entities, EntityId};
use tellwire::node::{Actor, Context};
use tokio::time::sleep;

use super::{WAIT, start};
use crate::diagnostics::{expect_one, explained};

/// The number of factory calls for each key, and the number of calls that are still to fail.
#[derive(Debug, Default)]
struct Factory {
    starts: BTreeMap<String, u32>,
    failures_left: u32,
}

struct Device;

impl Actor<String> for Device {
    async fn receive(&mut self, command: String, cx: &mut Context) {
        match command.as_str() {
            "panic" => panic!("intentional panic"),
            "stop" => cx.stop(),
            "forget" => cx.forget(&()),
            "hang" => std::future::pending().await,
            _ => {}
        }
    }
}

fn host(node: &Node, store: &Store, factory: &Arc<Mutex<Factory>>) -> Entities {
    let factory = Arc::clone(factory);
    let make = move |entity: EntityId| {
        let mut factory = factory.lock().unwrap();
        *factory.starts.entry(entity.key.to_string()).or_default() += 1;
        let fails = factory.failures_left > 0;
        factory.failures_left = factory.failures_left.saturating_sub(1);
        drop(factory);
        assert!(!fails, "intentional panic");
        Device
    };
    node.entities("device", make).shards(16).persist_keys_in(store).remembered().start().unwrap()
}

/// Guarantee: remembered-entities.
#[tokio::test(start_paused = true)]
async fn entity_restarts_after_a_panic_or_stop_but_not_after_forget() {
    let (network, _hosts) = start(1).await;
    let node = network.node(0).unwrap();
    let factory = Arc::default();
    let devices = host(&node, &Store::in_memory(), &factory);
    for command in ["panic", "stop", "forget", "nothing"] {
        node.entity("device", command).send(&command.to_owned()).await.unwrap();
    }
    sleep(4 * WAIT).await;
    let starts = Vec::from_iter(factory.lock().unwrap().starts.clone());
    let expected = [("forget", 1), ("nothing", 1), ("panic", 2), ("stop", 2)];
    assert_eq!(starts, expected.map(|(key, starts)| (key.to_owned(), starts)));
    assert_eq!(devices.local_count(), 3);
}

#[tokio::test(start_paused = true)]
async fn failing_factory_is_retried_with_backoff_and_reported() {
    let (network, _hosts) = start(1).await;
    let store = Store::in_memory();
    let node = network.node(0).unwrap();
    let _devices = host(&node, &store, &Arc::default());
    node.entity("device", "a").send(&String::new()).await.unwrap();
    sleep(WAIT).await;
    network.crash(0).await.unwrap();

    let node = network.restart(0).await.unwrap();
    let factory = Arc::new(Mutex::new(Factory { failures_left: 6, ..Factory::default() }));
    let devices = host(&node, &store, &factory);
    sleep(Duration::from_secs(20)).await;
    let attempts = factory.lock().unwrap().starts["a"];
    assert!((3..=5).contains(&attempts), "{attempts}");
    expect_one(&explained(&node).await, Code::EntityPanicked, "device");
    sleep(Duration::from_secs(100)).await;
    assert_eq!((factory.lock().unwrap().starts["a"], devices.local_count()), (7, 1));
}

#[tokio::test(start_paused = true)]
async fn key_is_stored_before_the_first_turn() {
    let (network, _hosts) = start(1).await;
    let store = Store::in_memory();
    let unchanged = async |_: &mut u64, _: u64, _: &mut Context| {};
    let host_both = |node: &Node| {
        let closures = node.entities_with("closure", 0_u64, unchanged).persist_in(&store);
        [host(node, &store, &Arc::default()), closures.shards(16).remembered().start().unwrap()]
    };
    let node = network.node(0).unwrap();
    let _kinds = host_both(&node);
    node.entity("device", "a").send(&"hang".to_owned()).await.unwrap();
    node.entity("closure", "a").send(&0_u64).await.unwrap();
    sleep(WAIT).await;
    network.crash(0).await.unwrap();
    let kinds = host_both(&network.restart(0).await.unwrap());
    sleep(4 * WAIT).await;
    assert_eq!(kinds.map(|kind| kind.local_count()), [1, 1]);
}
