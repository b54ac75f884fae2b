//! Tests of the work that an idle entity does for each message, counted in allocations.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::time::Duration;

use allocation_counter::measure;
use tellwire::prelude::*;
use tellwire::transport::InProcessNetwork;
use tokio::runtime::Builder;
use tokio::task::yield_now;

const COUNT: u64 = 50;
const WAIT: Duration = Duration::from_secs(60);

struct Counter;

impl PersistentEntity for Counter {
    const KIND: &'static str = "counter";
    type State = u64;
    type Message = u64;
    type Reply = u64;
    type Error = BoxError;

    async fn handle(&mut self, sum: &mut u64, add: u64, _: &mut Context) -> Result<u64, BoxError> {
        *sum += add;
        Ok(*sum)
    }
}

#[test]
fn tell_reuses_the_row_and_the_snapshots() {
    let count = allocations(async |node| {
        node.entity_of::<Counter>("ada").tell(&1).unwrap();
        for _ in 0..4 {
            yield_now().await;
        }
    });
    assert!(count <= 9, "{count}");
}

#[test]
fn ask_reuses_the_row_and_the_snapshots() {
    let count = allocations(async |node| {
        node.entity_of::<Counter>("ada").ask(&1, WAIT).await.unwrap();
    });
    assert!(count <= 12, "{count}");
}

/// Returns the allocations of one call that adds 1 to a counter, once the caches are filled.
fn allocations(call: impl AsyncFn(&Node)) -> u64 {
    let runtime = Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
    let builder = Node::builder("Test").transport(InProcessNetwork::new());
    let node = runtime.block_on(builder.listen("mem://node:1").single_node().start()).unwrap();
    let _context = runtime.enter();
    node.entities_of(|_| Counter).in_memory().start().unwrap();
    let sum = || runtime.block_on(node.entity_of::<Counter>("ada").ask(&0, WAIT)).unwrap();
    let repeat = || {
        for _ in 0..COUNT {
            runtime.block_on(call(&node));
        }
    };
    assert_eq!(sum(), 0);
    repeat();
    let count = measure(repeat).count_total;
    assert_eq!(sum(), 2 * COUNT);
    count / COUNT
}
