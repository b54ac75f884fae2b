//! Tests of the work for short streams and for messages that name a sender, counted in allocations.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::time::Duration;

use allocation_counter::measure;
use serde::{Deserialize, Serialize};
use tellwire::node::Context;
use tellwire::path::ActorPath;
use tellwire::transport::InProcessNetwork;
use tellwire::wire::DICTIONARY_ENTRIES;
use tellwire::{Node, RemoteMessage};
use tokio::runtime::Runtime;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

const WAIT: Duration = Duration::from_secs(5);

#[derive(Debug, PartialEq, Serialize, Deserialize, RemoteMessage)]
#[remote(manifest = "ask_cost.v1.Row")]
struct Row {
    number: u32,
}

/// Starts a caller and a host.
fn start() -> (Runtime, Node, Node) {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().start_paused(true).build().unwrap();
    let network = InProcessNetwork::new();
    let [caller, host] = ["mem://caller:1", "mem://host:1"].map(|address| {
        let builder = Node::builder("Test").transport(network.clone()).listen(address);
        runtime.block_on(builder.start()).unwrap()
    });
    (runtime, caller, host)
}

#[test]
fn streams_share_the_format_of_their_items() {
    let (runtime, caller, host) = start();
    let _context = runtime.enter();
    let produce = async |count: u32, cx: &mut Context| {
        let mut rows = cx.reply_stream().unwrap();
        for number in 0..count {
            rows.send(&Row { number }).await.unwrap();
        }
        rows.finish();
    };
    let producer = caller.resolve(host.spawn("/user/rows", produce).unwrap().path()).unwrap();
    let read_streams = async || {
        for _ in 0..20 {
            let mut rows = producer.ask_stream::<u32, Row>(&3, WAIT).await.unwrap();
            for number in 0..3 {
                assert_eq!(rows.next().await, Some(Ok(Row { number })));
            }
            assert_eq!(rows.next().await, None);
        }
    };
    runtime.block_on(read_streams());
    let per_stream = measure(|| runtime.block_on(read_streams())).count_total / 20;
    assert!(per_stream < 31, "{per_stream} allocations for a stream");
}

#[test]
fn literal_senders_are_parsed_once_and_never_confused() {
    let (runtime, caller, host) = start();
    let _context = runtime.enter();
    let (results, mut received) = unbounded_channel();
    let check = async |results: &mut UnboundedSender<bool>, number: u16, cx: &mut Context| {
        let name = cx.sender().and_then(|sender| sender.local().strip_prefix("/user/session-"));
        results.send(name.and_then(|name| name.parse().ok()) == Some(number)).unwrap();
    };
    let actor = host.spawn_with("/user/check", results, check).unwrap();
    let target = caller.resolve(actor.path()).unwrap();
    let senders = Vec::from_iter(
        (0..DICTIONARY_ENTRIES + 300)
            .map(|number| (number, caller.path(format!("/user/session-{number}")).unwrap())),
    );
    let mut tell_from = async |senders: &[(u16, ActorPath)]| {
        for (number, sender) in senders {
            target.tell_from(sender, number).unwrap();
            assert_eq!(received.recv().await, Some(true), "{sender}");
        }
    };
    runtime.block_on(tell_from(&senders));
    let literals = &senders[usize::from(DICTIONARY_ENTRIES)..];
    let allocations = measure(|| runtime.block_on(tell_from(literals))).count_total;
    assert!(allocations < 200, "{allocations} allocations for 300 tells");
}
