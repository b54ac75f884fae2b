//! Tests of the built-in services with a small `inbound.max_message`.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::time::Duration;

use tellwire::Node;
use tellwire::diagnostic::Code;
use tellwire::node::Context;
use tellwire::testkit::{Members, Network};
use tellwire::transport::InProcessNetwork;
use tellwire::watch::Cause;
use tokio::time::{sleep, timeout};

use crate::diagnostics::{expect_one, explained, has};

const SMALLEST: &str = "1KiB";
const WAIT: Duration = Duration::from_secs(30);

/// Starts three members, of which the last has the limit.
async fn start(limit: &'static str) -> Network {
    let builder = Network::builder(3).seeds([0]).trace_lines(0).invariants(Vec::new());
    let builder = builder.each(move |number, node| {
        if number == 2 { node.setting("inbound.max_message", limit).unwrap() } else { node }
    });
    let network = builder.start().await.unwrap();
    network.members().all_up(3).await;
    network
}

fn join_group(node: &Node, group: &str, name: &str) {
    let path = format!("/user/{name}");
    node.spawn(&*path, async |(): (), _: &mut Context| {}).unwrap();
    node.group(group).join(&*path).unwrap();
}

/// Returns a name that makes a path almost as long as allowed.
fn long_name() -> String {
    vec!["n".repeat(120); 4].join("/")
}

async fn add(total: &mut u64, amount: u64, cx: &mut Context) {
    *total += amount;
    cx.reply(total).unwrap();
}

#[tokio::test(start_paused = true)]
async fn restarted_member_learns_large_group() {
    for limit in ["64KiB", SMALLEST] {
        let network = start(limit).await;
        let host = network.node(0).unwrap();
        for number in 0..2_000 {
            join_group(&host, "sessions", &format!("session-{number:020}"));
        }
        #[cfg(feature = "entities")]
        host.entities_with("counter", 0_u64, add).in_memory().shards(16).start().unwrap();
        sleep(Duration::from_secs(5)).await;
        network.crash(2).await.unwrap();
        let member = network.restart(2).await.unwrap();
        sleep(WAIT).await;
        assert_eq!(member.group("sessions").members().len(), 2_000, "{limit}");
        #[cfg(feature = "entities")]
        assert_eq!(member.entity("counter", "ada").ask::<u64, u64>(&1, WAIT).await.unwrap(), 1);
        assert!(!has(&explained(&host).await, Code::MessageInternalTooLarge));
    }
}

#[tokio::test(start_paused = true)]
async fn oversized_state_entry_is_reported_and_blocks_no_other_entry() {
    let network = start(SMALLEST).await;
    let writer = network.node(0).unwrap();
    let notes = writer.state::<String>("notes");
    notes.set("large", &"x".repeat(2_000)).unwrap();
    for key in 0..100 {
        notes.set(&key.to_string(), &"y".repeat(500)).unwrap();
    }
    sleep(Duration::from_secs(5)).await;
    let address = network.address(2).unwrap();
    expect_one(&explained(&writer).await, Code::MessageInternalTooLarge, address.as_str());
    network.crash(2).await.unwrap();
    let notes = network.restart(2).await.unwrap().state::<String>("notes");
    network.members().all_up(3).await;
    timeout(WAIT, notes.when_ready()).await.unwrap();
    assert_eq!(notes.entries().count(), 100);
}

#[tokio::test(start_paused = true)]
async fn client_learns_groups_despite_oversized_entry() {
    let network = InProcessNetwork::new();
    let builder = || Node::builder("Shop").transport(network.clone()).seeds(["mem://member:1"]);
    let member = builder().listen("mem://member:1").start().await.unwrap();
    Members::of([&member]).all_up(1).await;
    join_group(&member, &"a".repeat(512), &long_name());
    for number in 0..100 {
        join_group(&member, "workers", &format!("worker-{number}"));
    }
    let client = builder().client().setting("inbound.max_message", SMALLEST).unwrap();
    let client = client.start().await.unwrap();
    timeout(WAIT, client.group("workers").when_members(100)).await.unwrap().unwrap();
    assert!(has(&explained(&member).await, Code::MessageInternalTooLarge));
}

#[tokio::test(start_paused = true)]
async fn restarted_member_finds_and_takes_over_singleton_at_smallest_limit() {
    let network = start(SMALLEST).await;
    let name = "s".repeat(128);
    let stand_by = |node: &Node| {
        let builder = node.singleton_with(&name, |node, run| node.spawn_with(run.path, 0_u64, add));
        builder.start().unwrap()
    };
    let oldest = network.node(0).unwrap();
    let first = stand_by(&oldest);
    // The singleton's entry shares its messages with the other entries.
    for number in 0..200 {
        join_group(&oldest, "sessions", &format!("session-{number}"));
    }
    sleep(WAIT).await;
    network.crash(2).await.unwrap();
    let small = network.restart(2).await.unwrap();
    sleep(WAIT).await;
    assert_eq!(small.group(&name).ask_any::<u64, u64>(&1, WAIT).await.unwrap(), 1);
    let second = stand_by(&small);
    first.stop();
    sleep(WAIT).await;
    assert!(second.local_run().is_some());
    assert_eq!(oldest.group(&name).ask_any::<u64, u64>(&2, WAIT).await.unwrap(), 2);
}

#[tokio::test(start_paused = true)]
async fn watches_of_long_paths_report_the_stop_at_smallest_limit() {
    let network = start(SMALLEST).await;
    let host = network.node(0).unwrap();
    let small = network.node(2).unwrap();
    let mut actors = Vec::new();
    let mut watches = Vec::new();
    for number in 0..50 {
        let path = format!("/user/{}{number}", long_name());
        actors.push(host.spawn(&*path, async |(): (), _: &mut Context| {}).unwrap());
        let watch = small.resolve(format!("{}{path}", host.address())).unwrap().watch();
        watches.push(tokio::spawn(async move { watch.await.unwrap().cause }));
    }
    sleep(WAIT).await;
    for actor in actors {
        actor.stop();
    }
    for watch in watches {
        assert_eq!(timeout(WAIT, watch).await.unwrap().unwrap(), Cause::Stopped);
    }
}

#[cfg(feature = "entities")]
#[tokio::test(start_paused = true)]
async fn shards_are_assigned_and_handed_off_with_their_states() {
    for (limit, shards) in [(SMALLEST, 256), ("4KiB", 1_024)] {
        let network = start(limit).await;
        let host = |number| {
            let node = network.node(number).unwrap();
            node.entities_with("counter", 0_u64, add).in_memory().shards(shards).start().unwrap()
        };
        let sender = network.node(1).unwrap();
        let assert_totals = async |total: u64| {
            for key in 0..200 {
                let counter = sender.entity("counter", &key.to_string());
                assert_eq!(counter.ask::<u64, u64>(&1, WAIT).await.unwrap(), total, "{limit}");
            }
        };
        let small = host(2);
        assert_totals(1).await;
        let other = host(0);
        sleep(WAIT).await;
        assert_eq!(other.shards().len(), usize::from(shards / 2), "{limit}");
        assert_totals(2).await;
        other.stop(WAIT).await;
        assert_totals(3).await;
        assert_eq!(small.shards().len(), usize::from(shards), "{limit}");
    }
}

#[cfg(feature = "entities")]
mod oversized_states {
    use tellwire::bindings::{EncodedEntity, Received, entities_encoded};
    use tellwire::codec::RemoteMessage;
    use tellwire::entity::Entities;
    use tellwire::node::Encoded;

    use super::*;

    /// Appends each message to its state, and replies with the state's size.
    struct Log;

    impl EncodedEntity for Log {
        async fn handle(
            &self,
            state: &mut Encoded,
            message: Received,
            cx: &mut Context,
        ) -> Result<(), String> {
            state.payload.extend(message.payload);
            cx.reply(&(state.payload.len() as u64)).map_err(|error| error.to_string())
        }
    }

    async fn assert_stay_and_are_reported(host: impl Fn(&Node) -> Entities) {
        const SIZE: usize = 128 << 10;
        let network = start("64KiB").await;
        let old = network.node(0).unwrap();
        let _old_host = host(&old);
        // With this many entities, the rebalance picks at least one of their shards.
        let logs = Vec::from_iter((0..12).map(|key| old.entity("log", &key.to_string())));
        for log in &logs {
            log.ask::<_, u64>(&"x".repeat(SIZE), WAIT).await.unwrap();
        }
        let small = network.node(2).unwrap();
        let new_host = host(&small);
        sleep(WAIT).await;
        expect_one(&explained(&old).await, Code::MessageInternalTooLarge, small.address().as_str());
        for log in &logs {
            assert!(log.ask::<_, u64>(&String::new(), WAIT).await.unwrap() >= SIZE as u64);
            assert_eq!(log.location(), Some(old.address()));
        }
        assert!(!new_host.shards().is_empty(), "the other shards move");
    }

    #[tokio::test(start_paused = true)]
    async fn typed_state_keeps_its_shard_on_the_old_host_and_is_reported() {
        let append = async |log: &mut String, text: String, cx: &mut Context| {
            log.push_str(&text);
            cx.reply(&(log.len() as u64)).unwrap();
        };
        assert_stay_and_are_reported(|node| {
            node.entities_with("log", String::new(), append).in_memory().shards(16).start().unwrap()
        })
        .await;
    }

    #[tokio::test(start_paused = true)]
    async fn encoded_state_keeps_its_shard_on_the_old_host_and_is_reported() {
        assert_stay_and_are_reported(|node| {
            let wire_name = format!("bincode:{}", String::MANIFEST);
            let initial = Encoded { wire_name: wire_name.clone(), payload: Vec::new() };
            entities_encoded(node, "log", initial, vec![wire_name], Log)
                .in_memory()
                .shards(16)
                .start()
                .unwrap()
        })
        .await;
    }
}

#[cfg(feature = "store")]
#[tokio::test(start_paused = true)]
async fn journal_is_appended_followed_shared_and_synced_at_smallest_limit() {
    use tellwire::Store;
    use tellwire::node::Peers;

    let network = start(SMALLEST).await;
    let small = network.node(2).unwrap();
    let other = network.node(0).unwrap();
    let orders = small.journal::<String>("orders", &Store::in_memory()).unwrap();
    let mut random = fastrand::Rng::with_seed(1);
    let mut record = || String::from_iter((0..100).map(|_| random.alphanumeric()));
    let records = Vec::from_iter((0..200).map(|_| record()));
    let last = orders.append_all(&records).await.unwrap();
    other.spawn("/user/printer", async |_: String, _: &mut Context| {}).unwrap();
    other.group("printers").join("/user/printer").unwrap();
    let printer = small.resolve(format!("{}/user/printer", other.address())).unwrap();
    let follower = orders.follow(&printer).start().unwrap();
    assert!(timeout(WAIT, follower.when_confirmed(last)).await.unwrap());
    let workers = orders.share(&small.group("printers")).start().unwrap();
    assert!(timeout(WAIT, workers.when_confirmed(last)).await.unwrap());
    let copy = other.journal::<String>("orders", &Store::in_memory()).unwrap();
    copy.append_all(&records).await.unwrap();
    orders.open_to(Peers::Members).unwrap();
    let synced = copy.sync(&small.address()).await.unwrap();
    assert_eq!((synced.sent, synced.received), (200, 200));
}
