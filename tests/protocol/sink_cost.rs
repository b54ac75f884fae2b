//! Tests of the work that a custom sink adds to each message, counted in allocations.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::time::Duration;

use allocation_counter::measure;
use tellwire::node::{Context, DeliverError, InboundTell, RemoteMessageSink};
use tellwire::transport::InProcessNetwork;
use tellwire::{Node, NodeBuilder, RemoteRef};
use tokio::runtime::Builder;
use tokio::time::sleep;

const COUNT: u64 = 400;
const WAIT: Duration = Duration::from_millis(10);

/// Decodes each tell, and passes it on.
struct Inspect<S>(S);

impl<S: RemoteMessageSink> RemoteMessageSink for Inspect<S> {
    fn deliver(&self, tell: InboundTell<'_>) -> Result<(), DeliverError> {
        tell.decode::<u64>()?;
        self.0.deliver(tell)
    }
}

#[derive(Debug, Clone, Copy)]
enum Call {
    Tell,
    TellWithSender,
    LocalTell,
    Ask,
}

#[test]
fn wrapper_adds_no_allocation_to_a_tell() {
    for call in [Call::Tell, Call::TellWithSender, Call::LocalTell] {
        let count = allocations(call, |builder| with_actor(builder.wrap_sink(Inspect)));
        assert!(count < COUNT / 4, "{call:?}: {count}");
    }
}

#[test]
fn wrapper_adds_one_allocation_to_an_ask() {
    let plain = allocations(Call::Ask, with_actor);
    let wrapped = allocations(Call::Ask, |builder| with_actor(builder.wrap_sink(Inspect)));
    assert!(wrapped < plain + COUNT * 3 / 2, "{wrapped} against {plain}");
}

fn with_actor(builder: NodeBuilder) -> NodeBuilder {
    builder.spawn("/user/echo", async |number: u64, cx: &mut Context| {
        if cx.is_ask() {
            cx.reply(&number).unwrap();
        }
    })
}

/// Returns the allocations of both nodes for `COUNT` calls on a warm link.
fn allocations(call: Call, configure: fn(NodeBuilder) -> NodeBuilder) -> u64 {
    let runtime = Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
    let network = InProcessNetwork::new();
    let builder = |address| Node::builder("Test").transport(network.clone()).listen(address);
    let ada = runtime.block_on(configure(builder("mem://ada:1")).start()).unwrap();
    let bob = runtime.block_on(builder("mem://bob:1").start()).unwrap();
    let _context = runtime.enter();
    let remote = bob.resolve(ada.path("/user/echo").unwrap()).unwrap();
    let target = match call {
        Call::Tell | Call::Ask => remote,
        Call::TellWithSender => remote.sent_by(&bob.path("/user/caller").unwrap()),
        Call::LocalTell => ada.resolve("/user/echo").unwrap(),
    };
    for _ in 0..3 {
        runtime.block_on(send_all(call, &target));
    }
    let before = ada.stats().delivered;
    let count = measure(|| runtime.block_on(send_all(call, &target))).count_total;
    assert!(ada.stats().delivered >= before + COUNT);
    count
}

async fn send_all(call: Call, target: &RemoteRef) {
    for number in 0..COUNT {
        match call {
            Call::Ask => assert_eq!(target.ask(&number, 1000 * WAIT).await, Ok(number)),
            _ => target.send(&number).await.unwrap(),
        }
    }
    sleep(WAIT).await;
}
