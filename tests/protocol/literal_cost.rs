//! Tests of the work for tells to many actors on one link, counted in allocations.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::time::Duration;

use allocation_counter::measure;
use tellwire::node::{Context, bounded};
use tellwire::transport::InProcessNetwork;
use tellwire::wire::DICTIONARY_ENTRIES;
use tellwire::{Node, RemoteRef};
use tokio::runtime::Runtime;
use tokio::time::sleep;

async fn tell_all(targets: &[RemoteRef], count: u32) {
    for number in 0..count {
        for target in targets {
            target.tell(&number).unwrap();
        }
    }
    sleep(Duration::from_millis(100)).await;
}

/// Starts a sender and a receiver.
fn start() -> (Runtime, [Node; 2]) {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().start_paused(true).build().unwrap();
    let network = InProcessNetwork::new();
    let nodes = ["mem://sender:1", "mem://receiver:1"].map(|address| {
        let builder = Node::builder("Test").transport(network.clone()).listen(address);
        runtime.block_on(builder.start()).unwrap()
    });
    (runtime, nodes)
}

#[test]
fn tells_to_literal_paths_allocate_nothing_per_message() {
    let (runtime, [sender, receiver]) = start();
    let _context = runtime.enter();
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

#[test]
fn routes_to_a_full_dictionary_of_actors_with_two_types_stay_cached() {
    let (runtime, [sender, receiver]) = start();
    let _context = runtime.enter();
    let (numbers, _numbers) = bounded::<u32>(100_000);
    let (flags, _flags) = bounded::<bool>(100_000);
    let targets = Vec::from_iter((0..900).map(|number| {
        let registration = receiver.registration(format!("/user/{number}"));
        let path = registration.accept(numbers.clone()).accept(flags.clone()).register();
        sender.resolve(path.unwrap()).unwrap()
    }));
    let tell_both = || {
        for target in &targets {
            target.tell(&true).unwrap();
        }
        runtime.block_on(tell_all(&targets, 1));
    };
    for _ in 0..3 {
        tell_both();
    }
    let allocations = measure(tell_both).count_total;
    assert!(allocations < 500, "{allocations} allocations for 1,800 tells");
}
