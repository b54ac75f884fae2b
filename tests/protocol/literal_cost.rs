//! Tests of the work for tells whose paths do not fit into the link's dictionary, counted in
//! allocations.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::time::Duration;

use allocation_counter::measure;
use tellwire::node::Context;
use tellwire::transport::InProcessNetwork;
use tellwire::wire::DICTIONARY_ENTRIES;
use tellwire::{Node, RemoteRef};
use tokio::time::sleep;

async fn tell_all(targets: &[RemoteRef], count: u32) {
    for number in 0..count {
        for target in targets {
            target.tell(&number).unwrap();
        }
    }
    sleep(Duration::from_millis(100)).await;
}

#[test]
fn tells_to_literal_paths_allocate_nothing_per_message() {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().start_paused(true).build().unwrap();
    let _context = runtime.enter();
    let network = InProcessNetwork::new();
    let start = |address| {
        let builder = Node::builder("Test").transport(network.clone()).listen(address);
        runtime.block_on(builder.start()).unwrap()
    };
    let (sender, receiver) = (start("mem://sender:1"), start("mem://receiver:1"));
    let targets = Vec::from_iter((0..DICTIONARY_ENTRIES + 10).map(|number| {
        let actor = receiver.spawn(format!("/user/{number}"), async |_: u32, _: &mut Context| {});
        sender.resolve(actor.unwrap().path()).unwrap()
    }));
    runtime.block_on(tell_all(&targets, 1));
    let literals = &targets[usize::from(DICTIONARY_ENTRIES)..];
    for _ in 0..3 {
        runtime.block_on(tell_all(literals, 200));
    }
    let allocations = measure(|| runtime.block_on(tell_all(literals, 200))).count_total;
    assert!(allocations < 500, "{allocations} allocations for 2,000 tells");
}
