//! Tests of message delivery to entities: no loss, no reordering, and no unnecessary delay.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use tellwire::bindings::EntityRefExt;
use tellwire::event::Reason;
use tellwire::group::{RouteAskError, RouteError};
use tellwire::node::{AskError, Context, Encoded, NodeBuilder};
use tellwire::settings::Preset;
use tellwire::testkit::Network;
use tellwire::testkit::network::Conditions;
use tokio::time::{Instant, sleep};

use super::{
    DELAY_UNIT, WAIT, add, add_to, dead_letters, host, join, settle, start, start_without_roster,
};

/// Expects tells with consecutive numbers from 1. An ask returns the first number that was missing,
/// or 0 if there was no gap.
#[expect(clippy::ptr_arg, reason = "the parameter type must match the entity's state")]
async fn check_sequence(seen: &mut Vec<u64>, number: u64, cx: &mut Context) {
    let [last, missing] = &mut seen[..] else { unreachable!() };
    if cx.is_ask() {
        cx.reply(missing).unwrap();
    } else {
        if number != *last + 1 && *missing == 0 {
            *missing = *last + 1;
        }
        *last = number;
    }
}

/// Guarantee: entity-tell-order.
#[tokio::test(start_paused = true)]
async fn tells_stay_in_order_while_their_entity_moves() {
    const TELL_COUNT: u64 = 10_000;
    let (network, _hosts) = start(3).await;
    let nodes = network.nodes();
    let host = |node: usize| {
        nodes[node]
            .entities_with("f", vec![0_u64, 0], check_sequence)
            .in_memory()
            .shards(16)
            .start()
    };
    let mut current = host(0).unwrap();
    let entity = nodes[2].entity("f", "a");
    let mut host_index = 0;
    entity.send(&1_u64).await.unwrap();
    let sender = tokio::spawn(async move {
        for number in 2..=TELL_COUNT {
            entity.send(&number).await.unwrap();
            if number % 10 == 0 {
                sleep(Duration::from_millis(1)).await;
            }
        }
        entity.ask::<u64, u64>(&0, 10 * WAIT).await.unwrap()
    });
    for _ in 0..5 {
        host_index = 1 - host_index;
        let next = host(host_index).unwrap();
        sleep(Duration::from_millis(100)).await;
        current.stop(WAIT).await;
        current = next;
    }
    assert_eq!(sender.await.unwrap(), 0, "this tell is missing or out of order");
    assert_eq!(dead_letters(&network), 0);
}

/// Guarantee: lossless-handoff.
#[tokio::test(start_paused = true)]
async fn every_tell_arrives_while_a_node_joins_and_leaves() {
    const KEYS: usize = 200;
    let (network, mut hosts) = start(5).await;
    network.node(4).unwrap().shutdown(Duration::from_secs(20)).await;
    drop(hosts.pop());
    settle(&hosts, &[16; 4]).await;
    let nodes = &network.nodes()[..4];
    let tell = |node: &tellwire::Node| {
        let entities: Vec<_> = (0..KEYS).map(|key| node.entity("k", &key.to_string())).collect();
        tokio::spawn(async move {
            for _ in 0..50 {
                for entity in &entities {
                    entity.send(&1_u64).await.unwrap();
                }
                sleep(Duration::from_millis(300)).await;
            }
        })
    };
    let senders: Vec<_> = nodes.iter().map(tell).collect();
    let fifth = join(&network, 4).await;
    sleep(Duration::from_secs(5)).await;
    assert!(!fifth.shards().is_empty());
    network.node(4).unwrap().shutdown(Duration::from_secs(20)).await;
    for sender in senders {
        sender.await.unwrap();
    }
    let sums = add_to(&nodes[0], KEYS, 0).await;
    assert!(sums.iter().all(|sum| *sum == 200), "{sums:?}");
    assert_eq!(dead_letters(&network), 0);
}

/// Guarantee: entity-isolation.
#[tokio::test(start_paused = true)]
async fn slow_entity_blocks_no_other_and_its_overflow_is_refused() {
    static HANDLED: AtomicU64 = AtomicU64::new(0);
    let (network, _hosts) = start(2).await;
    let nodes = network.nodes();
    let slow = async |(): &mut (), ms: u64, cx: &mut Context| {
        sleep(Duration::from_millis(ms)).await;
        HANDLED.fetch_add(u64::from(ms > 0), Ordering::Relaxed);
        drop(cx.reply(&ms));
    };
    let _host =
        nodes[0].entities_with("s", (), slow).shards(16).mailbox_capacity(1_024).start().unwrap();
    let a = nodes[1].entity("s", "a");
    let b = nodes[1].entity("s", "b");
    assert_eq!(b.ask::<u64, u64>(&0, WAIT).await, Ok(0));
    for _ in 0..1_100 {
        a.send(&10_u64).await.unwrap();
    }
    let started_at = Instant::now();
    assert_eq!(b.ask::<u64, u64>(&0, WAIT).await, Ok(0));
    assert!(started_at.elapsed() < Duration::from_millis(20), "{:?}", started_at.elapsed());
    sleep(Duration::from_secs(12)).await;
    // The queue holds 1,024 messages, and one more message was already being handled.
    assert_eq!(HANDLED.load(Ordering::Relaxed), 1_025);
    assert_eq!(nodes[1].stats().refused_by_peers, [(Reason::MailboxFull, 75)]);
}

#[tokio::test(start_paused = true)]
async fn senders_get_backpressure_when_host_queues_are_full() {
    const MIB: usize = 1 << 20;
    /// The bytes sent so far. `HANDLED` counts the bytes handled.
    static SENT: AtomicUsize = AtomicUsize::new(0);
    static HANDLED: AtomicUsize = AtomicUsize::new(0);
    let bounded = |_, node: NodeBuilder| node.setting("entity.max_waiting", "1MiB").unwrap();
    let network = Network::builder(2).seeds([0]).each(bounded).start().await.unwrap();
    network.members().all_up(2).await;
    let nodes = network.nodes();
    let slow = async |(): &mut (), text: String, _: &mut Context| {
        sleep(Duration::from_millis(100)).await;
        HANDLED.fetch_add(text.len(), Ordering::Relaxed);
    };
    let _host = nodes[0].entities_with("s", (), slow).shards(16).start().unwrap();
    let text = "x".repeat(8 << 10);
    let mut peak = 0;
    let entities: Vec<_> = (0..100).map(|key| nodes[1].entity("s", &key.to_string())).collect();
    for message in 0..64 * MIB / text.len() {
        entities[message % entities.len()].send(&text).await.unwrap();
        let sent = SENT.fetch_add(text.len(), Ordering::Relaxed) + text.len();
        peak = peak.max(sent - HANDLED.load(Ordering::Relaxed));
    }
    // The bound covers 1 MiB queued for entities, about as much being handled, and the link and
    // mailbox buffers that any sender can fill.
    assert!((2 * MIB..32 * MIB).contains(&peak), "{peak} bytes were in flight");
    while HANDLED.load(Ordering::Relaxed) < 64 * MIB {
        sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(dead_letters(&network), 0);
}

async fn client(network: &Network, slot: usize) -> tellwire::Node {
    let client = tellwire::Node::builder("Test").preset(Preset::Lan).client();
    client.transport(network.transport(slot).unwrap()).start().await.unwrap()
}

/// Returns a key of `kind` that `node` owns.
fn key_at(node: &tellwire::Node, kind: &str) -> String {
    let is_here = |key: &String| node.entity(kind, key).location() == Some(node.address());
    (0..1_000).map(|key| key.to_string()).find(is_here).unwrap()
}

#[tokio::test(start_paused = true)]
async fn client_tells_stay_in_order_when_forwarded_over_slow_link() {
    const CLIENT_TELLS: u64 = 30_000;
    let (network, _hosts) = start(3).await;
    let nodes = network.nodes();
    let host = |node: &tellwire::Node| {
        node.entities_with("o", vec![0_u64, 0], check_sequence)
            .in_memory()
            .shards(16)
            .start()
            .unwrap()
    };
    settle(&[host(&nodes[1]), host(&nodes[2])], &[8, 8]).await;
    let client = client(&network, 0).await;
    let entity = client.entity("o", &key_at(&nodes[2], "o")).via(&nodes[1].address());
    let mut slow = Conditions::default();
    slow.latency = Duration::from_millis(200);
    network.set_conditions(1, 2, slow).unwrap();
    for number in 1..=CLIENT_TELLS {
        entity.send(&number).await.unwrap();
        if number % 100 == 0 {
            sleep(Duration::from_millis(2)).await;
        }
    }
    assert_eq!(entity.ask::<u64, u64>(&0, 10 * WAIT).await, Ok(0));
    assert_eq!(client.stats().dead_letters_total() + dead_letters(&network), 0);
}

#[tokio::test(start_paused = true)]
async fn client_tells_stay_in_order_while_entity_moves_to_forwarding_host() {
    let (network, _hosts) = start(2).await;
    let nodes = network.nodes();
    let host = |node: &tellwire::Node| {
        node.entities_with("o", vec![0_u64, 0], check_sequence)
            .in_memory()
            .shards(16)
            .start()
            .unwrap()
    };
    let hosts = [host(&nodes[0]), host(&nodes[1])];
    settle(&hosts, &[8, 8]).await;
    let client = client(&network, 0).await;
    let entity = client.entity("o", &key_at(&nodes[0], "o")).via(&nodes[1].address());
    let [leaving, _staying] = hosts;
    let sending = async {
        for number in 1..=1_000_u64 {
            entity.send(&number).await.unwrap();
            sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::join!(sending, async {
        sleep(Duration::from_millis(100)).await;
        leaving.stop(WAIT).await;
    });
    assert_eq!(entity.ask::<u64, u64>(&0, WAIT).await, Ok(0));
}

#[tokio::test(start_paused = true)]
async fn forwarding_buffer_is_bounded_and_does_not_block_local_entities() {
    const TELLS: u64 = 70_000;
    let (network, hosts) = start_without_roster(4).await;
    // The client takes the network slot of node 3, so that its link is not mistaken for a member's
    // second link.
    network.crash(3).await.unwrap();
    sleep(Duration::from_secs(60)).await;
    settle(&hosts[..3], &[21, 21, 22]).await;
    let nodes = network.nodes();
    let client = client(&network, 3).await;
    let [local, lost] = [0, 2].map(|node| key_at(&nodes[node], "k"));
    let via = |key: &str| client.entity("k", key).via(&nodes[0].address());
    network.crash(2).await.unwrap();
    while nodes[0].cluster().state().unreachable().is_empty() {
        sleep(Duration::from_millis(100)).await;
    }
    sleep(Duration::from_millis(500)).await;
    let lost = via(&lost);
    for _ in 0..TELLS {
        lost.send(&1_u64).await.unwrap();
    }
    assert_eq!(via(&local).ask::<u64, u64>(&1, WAIT).await, Ok(1));
    sleep(Duration::from_secs(1)).await;
    let refused = nodes[0].stats().dead_letters_for(Reason::MailboxFull);
    assert!(refused >= TELLS - 65_536, "{refused}");
    assert_eq!(lost.ask::<u64, u64>(&0, 20 * WAIT).await, Ok(TELLS - refused));
}

/// Guarantee: lossless-handoff.
#[tokio::test(start_paused = true)]
async fn leaving_host_waits_for_tells_from_briefly_unreachable_sender() {
    let (network, _hosts) = start(3).await;
    let nodes = network.nodes();
    let host = |node: &tellwire::Node| {
        node.entities_with("o", 0_u64, add).in_memory().shards(16).start().unwrap()
    };
    let hosts = [host(&nodes[0]), host(&nodes[1])];
    settle(&hosts, &[8, 8]).await;
    let entity = nodes[2].entity("o", &key_at(&nodes[1], "o"));
    assert_eq!(entity.ask::<u64, u64>(&0, WAIT).await, Ok(0));
    network.cut(2, 1).unwrap();
    for _ in 0..10 {
        entity.tell(&1_u64).unwrap();
    }
    let heal = async {
        // Long enough for the node to be marked unreachable, but too short for the link to time
        // out.
        sleep(Duration::from_secs(7)).await;
        network.recover();
    };
    tokio::join!(nodes[1].shutdown(6 * WAIT), heal);
    assert_eq!(entity.ask::<u64, u64>(&0, WAIT).await, Ok(10));
}

#[tokio::test(start_paused = true)]
async fn host_that_has_left_refuses_to_forward_client_messages() {
    let (network, hosts) = start(2).await;
    settle(&hosts, &[32, 32]).await;
    let left = network.node(1).unwrap();
    let client = client(&network, 0).await;
    left.cluster().leave().await.unwrap();
    sleep(WAIT).await;
    let entity = client.entity("k", "ada").via(&left.address());
    let result = entity.ask::<u64, u64>(&1, WAIT).await;
    assert!(matches!(result, Err(RouteAskError::NoHost { .. })), "{result:?}");
    entity.tell(&1_u64).unwrap();
    sleep(WAIT).await;
    assert_eq!(client.stats().refused_by_peers, [(Reason::UnknownPath, 1)]);
}

#[tokio::test(start_paused = true)]
async fn client_reaches_entities_through_any_host() {
    let (network, hosts) = start(3).await;
    settle(&hosts, &[21, 21, 22]).await;
    let client = client(&network, 0).await;
    for key in 0..20 {
        let entity = client.entity("k", &key.to_string()).via(&network.address(0).unwrap());
        assert_eq!(entity.ask::<u64, u64>(&1, WAIT).await, Ok(1), "{key}");
        entity.tell(&1_u64).unwrap();
        assert_eq!(entity.ask::<u64, u64>(&1, WAIT).await, Ok(3), "{key}");
        assert_eq!(entity.watch().await, Err(tellwire::watch::WatchError::Via));
    }
}

#[tokio::test(start_paused = true)]
async fn encoded_tells_and_asks_work_and_wait_for_first_host() {
    const NUMBER: &str = "bincode:tellwire.v1.u64";
    let (network, hosts) = start(2).await;
    settle(&hosts, &[32, 32]).await;
    for key in 0..10 {
        let entity = network.nodes()[1].entity("k", &key.to_string());
        entity.tell_encoded(NUMBER, &[3]).unwrap();
        entity.send_encoded(NUMBER, &[4]).await.unwrap();
        let sum = Encoded { wire_name: NUMBER.to_owned(), payload: vec![8] };
        assert_eq!(entity.ask_encoded(NUMBER, &[1], WAIT).await, Ok(sum), "{key}");
    }
    let unhosted = network.nodes()[0].entity("l", "a");
    assert!(matches!(unhosted.tell_encoded(NUMBER, &[3]), Err(RouteError::NoHost { .. })));
    let sending = async { unhosted.send_encoded(NUMBER, &[3]).await.unwrap() };
    let starting = async {
        sleep(Duration::from_secs(1)).await;
        network.nodes()[1].entities_with("l", 0_u64, add).in_memory().shards(16).start().unwrap()
    };
    let ((), _host) = tokio::join!(sending, starting);
    assert_eq!(unhosted.ask::<u64, u64>(&0, WAIT).await, Ok(3));
}

#[tokio::test(start_paused = true)]
async fn entities_that_ask_each_other_do_not_block_handoff() {
    let (network, _hosts) = start(2).await;
    let nodes = network.nodes();
    // The handler asks the entity named in the message, if any.
    let relay = async |(): &mut (), other: String, cx: &mut Context| {
        if !other.is_empty() {
            let node = NODE.with(|node| node.borrow().clone().unwrap());
            node.entity("r", &other).ask::<_, String>(&String::new(), WAIT).await.unwrap();
        }
        sleep(Duration::from_millis(1)).await;
        cx.reply(&other).unwrap();
    };
    NODE.with(|node| *node.borrow_mut() = Some(nodes[0].clone()));
    let first = nodes[0].entities_with("r", (), relay).shards(16).start().unwrap();
    let tasks = ["a", "b"].map(|key| {
        let entity = nodes[1].entity("r", key);
        let other = if key == "a" { "c" } else { "d" };
        tokio::spawn(async move {
            for _ in 0..1_000 {
                let started_at = Instant::now();
                entity.ask::<_, String>(&other.to_owned(), WAIT).await.unwrap();
                assert!(
                    started_at.elapsed() < Duration::from_millis(500),
                    "{:?}",
                    started_at.elapsed()
                );
            }
        })
    });
    sleep(Duration::from_millis(500)).await;
    let _second = nodes[1].entities_with("r", (), relay).shards(16).start().unwrap();
    sleep(Duration::from_millis(500)).await;
    first.stop(WAIT).await;
    for task in tasks {
        task.await.unwrap();
    }
    NODE.with(|node| *node.borrow_mut() = None);
}

thread_local! {
    static NODE: std::cell::RefCell<Option<tellwire::Node>> =
        const { std::cell::RefCell::new(None) };
}

#[tokio::test(start_paused = true)]
async fn tells_to_crashed_owner_are_buffered_up_to_limit_until_failover() {
    let (network, hosts) = start_without_roster(3).await;
    settle(&hosts, &[21, 21, 22]).await;
    let nodes = network.nodes();
    let owner_of = |key: &usize| nodes[0].entity("k", &key.to_string()).location();
    let key = (0..).find(|key| owner_of(key) == Some(nodes[2].address())).unwrap();
    let entity = nodes[0].entity("k", &key.to_string());
    assert_eq!(entity.ask::<u64, u64>(&DELAY_UNIT, WAIT).await, Ok(0));
    network.crash(2).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    let accepted = (0..100_000).take_while(|_| entity.tell(&1_u64).is_ok()).count();
    assert_eq!(accepted, 65_536, "`max_held_frames`");
    assert_eq!(entity.ask::<u64, u64>(&0, 20 * WAIT).await, Ok(65_536));
}

#[tokio::test(start_paused = true)]
async fn forwarded_client_ask_uses_callers_timeout() {
    // Disable the invariants, which would mistake the client's link for a second link of the node
    // whose network slot the client shares.
    let network = Network::builder(2).seeds(0..1).invariants(Vec::new()).start().await.unwrap();
    network.members().all_up(2).await;
    let hosts: Vec<_> = network.nodes().iter().map(host).collect();
    settle(&hosts, &[32, 32]).await;
    let nodes = network.nodes();
    let client = client(&network, 1).await;
    let entity = client.entity("k", &key_at(&nodes[1], "k")).via(&nodes[0].address());
    let slow = 100_000 * DELAY_UNIT + 1;
    let wait = Duration::from_secs(120);
    assert_eq!(entity.ask::<u64, u64>(&slow, wait).await, Ok(1));
    let wait = Duration::from_micros(1_000_900);
    assert_eq!(entity.ask::<u64, u64>(&slow, wait).await, Err(AskError::Timeout(wait).into()));
}

#[tokio::test(start_paused = true)]
async fn repeatable_ask_fails_at_sender_shutdown_and_may_have_run() {
    for sender_is_host in [true, false] {
        let (network, mut hosts) = start(2).await;
        settle(&hosts, &[32, 32]).await;
        let nodes = network.nodes();
        if !sender_is_host {
            hosts.remove(0).stop(WAIT).await;
        }
        let entity = nodes[0].entity("k", &key_at(&nodes[1], "k")).repeat_lost_asks();
        let slow = 30_000 * DELAY_UNIT;
        let started_at = Instant::now();
        let shutdown = async {
            sleep(Duration::from_millis(100)).await;
            nodes[0].shutdown(WAIT).await
        };
        let (result, _) = tokio::join!(entity.ask::<u64, u64>(&slow, 10 * WAIT), shutdown);
        assert!(result.as_ref().is_err_and(RouteAskError::may_have_run), "{result:?}");
        assert!(started_at.elapsed() < 2 * WAIT, "{:?}", started_at.elapsed());
        super::reset_checker();
    }
}
