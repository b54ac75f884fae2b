//! Tests of entity passivation, stops and panics.

use std::cell::RefCell;
use std::time::Duration;

use tellwire::Node;
use tellwire::entity::EntityRef;
use tellwire::event::Reason;
use tellwire::group::RouteAskError;
use tellwire::node::{AskError, Context};
use tellwire::watch::Cause;
use tokio::time::sleep;

use super::{WAIT, add, start};

/// Adds `number` to the total, except that 100 stops the entity, 200 panics, and 300 sleeps for a
/// minute.
async fn handle(total: &mut u64, number: u64, cx: &mut Context) {
    match number {
        100 => cx.stop(),
        200 => panic!("intentional panic"),
        300 => sleep(Duration::from_secs(60)).await,
        _ => *total += number,
    }
    drop(cx.reply(total));
}

async fn ask(entity: &EntityRef, number: u64) -> Result<u64, RouteAskError> {
    entity.ask(&number, 20 * WAIT).await
}

async fn start_single_node() -> (tellwire::testkit::Network, Node) {
    let (network, _) = start(1).await;
    let node = network.node(0).unwrap();
    (network, node)
}

#[tokio::test(start_paused = true)]
async fn idle_entity_is_passivated_but_busy_entity_is_not() {
    let (_network, node) = start_single_node().await;
    let builder = node.entities_with("i", 0_u64, handle).in_memory().shards(16);
    let host = builder.idle_after(Duration::from_secs(10)).start().unwrap();
    let entity = node.entity("i", "a");
    for number in 1..60 {
        assert_eq!(ask(&entity, 1).await, Ok(number));
        if number == 30 {
            assert_eq!(ask(&entity, 300).await, Ok(number));
        }
        sleep(Duration::from_secs(9)).await;
    }
    sleep(Duration::from_secs(2)).await;
    assert_eq!(host.local_count(), 0);
    assert_eq!(ask(&entity, 1).await, Ok(1));
}

thread_local! {
    /// The IDs that `record` has handled. Unlike an entity's state, the list outlives passivation.
    static HANDLED: RefCell<Vec<u64>> = const { RefCell::new(Vec::new()) };
}

/// Records the message `id`, and replies with the number of turns since the entity's activation.
async fn record(turns: &mut u64, id: u64, cx: &mut Context) -> Result<(), String> {
    HANDLED.with_borrow_mut(|handled| handled.push(id));
    add(turns, 1, cx).await
}

#[tokio::test(start_paused = true)]
async fn message_racing_with_passivation_is_handled_once() {
    const KEYS: u64 = 100;
    const ROUNDS: u64 = 40;
    let (_network, node) = start_single_node().await;
    let builder = node.entities_with("i", 0_u64, record).in_memory().shards(16);
    let _host = builder.idle_after(Duration::from_secs(10)).start().unwrap();
    let tasks = (0..KEYS).map(|key| {
        let entity = node.entity("i", &key.to_string());
        let mut random = fastrand::Rng::with_seed(key);
        tokio::spawn(async move {
            let mut activations = 0;
            for round in 0..ROUNDS {
                let turns: u64 = entity.ask(&(key * ROUNDS + round), WAIT).await.unwrap();
                activations += u64::from(turns == 1);
                sleep(Duration::from_millis(random.u64(9_700..10_300))).await;
            }
            activations
        })
    });
    let mut activations = 0;
    for task in tasks.collect::<Vec<_>>() {
        activations += task.await.unwrap();
    }

    let mut handled = HANDLED.take();
    handled.sort_unstable();
    let duplicate = handled.windows(2).find(|pair| pair[0] == pair[1]).map(|pair| pair[0]);
    assert_eq!(duplicate, None, "a message was handled twice");
    assert!(handled.into_iter().eq(0..KEYS * ROUNDS), "a message was not handled");
    assert!(
        KEYS < activations && activations < KEYS * ROUNDS,
        "messages must arrive both before and after passivation: {activations} activations"
    );
    assert_eq!(node.stats().dead_letters_total(), 0);
}

#[tokio::test(start_paused = true)]
async fn entity_limit_evicts_least_recently_used() {
    let (_network, node) = start_single_node().await;
    let host = node
        .entities_with("i", 0_u64, handle)
        .in_memory()
        .shards(16)
        .max_active(1_000)
        .start()
        .unwrap();
    for key in 0..1_500 {
        assert_eq!(ask(&node.entity("i", &key.to_string()), 1).await, Ok(1));
        assert!(host.local_count() <= 1_000);
    }
    for (key, sum) in [(1_499, 2), (600, 2), (10, 1)] {
        assert_eq!(ask(&node.entity("i", &key.to_string()), 1).await, Ok(sum), "{key}");
    }
}

#[tokio::test(start_paused = true)]
async fn watcher_is_notified_when_entity_stops_or_moves() {
    let (network, _hosts) = start(2).await;
    let nodes = network.nodes();
    let host = nodes[1].entities_with("i", 0_u64, handle).in_memory().shards(16).start().unwrap();
    let entity = |key: &str| nodes[0].entity("i", key);
    let unknown = entity("nobody").watch().await.unwrap();
    assert_eq!(unknown.cause, Cause::Unknown);
    let watch = |key: &str| {
        let entity = entity(key);
        tokio::spawn(async move { entity.watch().await.unwrap().cause })
    };
    for key in ["stops", "moves"] {
        assert_eq!(ask(&entity(key), 1).await, Ok(1));
    }
    let stops = watch("stops");
    let moves = watch("moves");
    sleep(Duration::from_secs(100)).await;
    assert!(!stops.is_finished() && !moves.is_finished());
    assert_eq!(ask(&entity("stops"), 100).await, Ok(1));
    assert_eq!(stops.await.unwrap(), Cause::Stopped);
    let _next = nodes[0].entities_with("i", 0_u64, handle).in_memory().shards(16).start().unwrap();
    // Let the first host learn about the new host.
    sleep(Duration::from_millis(100)).await;
    host.stop(WAIT).await;
    assert_eq!(moves.await.unwrap(), Cause::Stopped);
    assert_eq!(ask(&entity("moves"), 1).await, Ok(2));
}

#[tokio::test(start_paused = true)]
async fn queued_messages_see_a_new_state_after_stop_and_the_same_state_after_panic() {
    let (_network, node) = start_single_node().await;
    let _host = node.entities_with("i", 0_u64, handle).in_memory().shards(16).start().unwrap();
    let entity = node.entity("i", "a");
    assert_eq!(ask(&entity, 1).await, Ok(1));
    for number in [100_u64, 1, 1] {
        entity.tell(&number).unwrap();
    }
    assert_eq!(ask(&entity, 0).await, Ok(2));
    assert_eq!(ask(&entity, 200).await, Err(AskError::Failed(Reason::Panicked).into()));
    for number in [1_u64, 200, 5] {
        entity.tell(&number).unwrap();
    }
    assert_eq!(ask(&entity, 0).await, Ok(8));
    assert_eq!(node.stats().dead_letters_for(Reason::Panicked), 1);
}
