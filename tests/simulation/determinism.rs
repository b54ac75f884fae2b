//! One seed gives one run.

use std::cell::RefCell;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tellwire::Store;
use tellwire::node::Context;
use tellwire::testkit::cluster::Seeds;
use tellwire::testkit::{Network, Simulation};
use tokio::time::{Instant, sleep};

use crate::shop::{Order, Provider, WAIT, pay_orders, start_shop};

/// Runs the shop, and returns its trace, its states and its idempotency tokens.
fn observe(seed: u64) -> (String, Vec<String>, Vec<u128>) {
    let observed = RefCell::default();
    let simulation = Simulation::new(3, start_shop).configure(|builder, _| {
        Ok(builder.shared_secret("the nonces of a handshake are random, too"))
    });
    let mut failures = simulation.failures([seed], async |world| {
        pay_orders(world.client(), "pay", 10).await;
        world.settle().await;
        let mut states = Vec::new();
        for key in 0..10 {
            let order = world.client().entity_of::<Order>(&key.to_string());
            states.push(order.ask(&"get".to_owned(), WAIT).await?);
        }
        observed.replace((world.trace(), states, world.shared::<Provider>().keys()));
        Ok(())
    });
    if let Some(failure) = failures.next() {
        panic!("{failure}");
    }
    observed.take()
}

#[test]
fn one_seed_gives_the_same_trace_states_and_tokens_on_busy_threads() {
    let first = observe(3);
    assert_eq!(first.2.len(), 10);
    // `TELLWIRE_SEEDS` is the number of repetitions.
    let repetitions: Vec<_> = Seeds::from_environment(3).range().collect();
    std::thread::scope(|scope| {
        for chunk in repetitions.chunks(repetitions.len().div_ceil(8)) {
            scope.spawn(|| {
                for _ in chunk.iter() {
                    assert!(observe(3) == first);
                }
            });
        }
    });
    let other = observe(4);
    assert!(other.0 != first.0 && other.2 != first.2, "another seed gives another run");
}

#[test]
fn plain_network_with_an_in_memory_store_is_deterministic() {
    let run = || {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_all().start_paused(true).build().unwrap().block_on(retry_posts())
    };
    let first = run();
    assert_eq!(first.len(), 24);
    for _ in 0..3 {
        assert_eq!(run(), first);
    }
}

type Attempts = Mutex<Vec<(Duration, u128)>>;

/// Posts eight messages that fail twice, and returns the time and the token of each attempt.
async fn retry_posts() -> Vec<(Duration, u128)> {
    let store = Store::in_memory();
    let network = Network::builder(1).seed(7).seeds([0]).start().await.unwrap();
    let node = network.node(0).unwrap();
    node.service(|_| Instant::now());
    let attempts: Arc<Attempts> = node.service(|_| Attempts::default());
    let handle = async |_: &mut u64, _: u64, cx: &mut Context| {
        let stored = cx.stored().unwrap();
        let attempt = (cx.service::<Instant>().unwrap().elapsed(), stored.token);
        cx.service::<Attempts>().unwrap().lock().unwrap().push(attempt);
        if stored.attempt < 3 { Err("not yet") } else { Ok(()) }
    };
    node.entities_with("k", 0_u64, handle).shards(16).persist_in(&store).start().unwrap();
    for key in 0..8 {
        let post = store.transaction().post(&node.entity("k", &key.to_string()), &0_u64);
        post.unwrap().commit().await.unwrap();
    }
    sleep(Duration::from_secs(10)).await;
    attempts.lock().unwrap().clone()
}
