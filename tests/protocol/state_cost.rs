//! Tests of the cost of a write to a shared state, counted in allocations.

use allocation_counter::measure;
use tellwire::Node;
use tellwire::transport::InProcessNetwork;

#[tokio::test(start_paused = true)]
async fn overwrite_allocates_only_the_entry() {
    const WRITES: u64 = 2_000;
    let builder = Node::builder("Test").transport(InProcessNetwork::new());
    let node = builder.listen("mem://node:1").start().await.unwrap();
    let prices = node.state::<u64>("prices");
    let writes = || {
        for price in 0..WRITES {
            prices.set("tea", &price).unwrap();
        }
    };
    writes();
    // An entry consists of the state name, the key, the wire name, the value and their holder.
    let allocations = measure(writes).count_total / WRITES;
    assert!(allocations <= 5, "{allocations} allocations for each write");
}
