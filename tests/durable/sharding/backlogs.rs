//! Tests of shard handoff with busy entities: queued messages move, and other entities are not
//! affected.

use std::time::Duration;

use tellwire::Node;
use tellwire::entity::{Entities, EntityRef};
use tellwire::event::Reason;
use tellwire::node::Context;
use tellwire::testkit::Network;
use tellwire::testkit::network::Conditions;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::{DELAY_UNIT, WAIT, add_to, dead_letters, host, reset_checker, settle, start};

const BACKLOG: u64 = 500;
const TURN_DURATION: Duration = Duration::from_millis(40);

/// Counts consecutive numbers from 1 and echoes each to its sender. An ask returns the count.
async fn count_in_order(count: &mut u64, number: u64, cx: &mut Context) {
    if !cx.is_ask() {
        sleep(TURN_DURATION).await;
        *count += u64::from(number == *count + 1);
    }
    drop(cx.reply(count));
}

#[derive(Debug, Clone)]
enum Storage {
    Memory,
    Store(tellwire::journal::Store),
}

impl Storage {
    fn all() -> Vec<Self> {
        vec![Self::Memory, Self::Store(tellwire::journal::Store::in_memory())]
    }

    fn host(&self, node: &Node) -> Entities {
        let builder = node.entities_with("c", 0_u64, count_in_order).shards(16);
        match self {
            Self::Memory => builder.in_memory().start().unwrap(),
            Self::Store(store) => builder.persist_in(store).start().unwrap(),
        }
    }
}

fn entity_on(sender: &Node, kind: &str, owner: &Node) -> EntityRef {
    let mut entities = (0..1_000).map(|key| sender.entity(kind, &key.to_string()));
    entities.find(|entity| entity.location() == Some(owner.address())).unwrap()
}

fn refused_count(sender: &Node) -> u64 {
    sender.stats().refused_by_peers.iter().map(|(_, count)| count).sum()
}

/// Guarantee: queue-handoff.
#[tokio::test(start_paused = true)]
async fn shutdown_moves_a_backlog_in_order_and_with_its_sender() {
    for storage in Storage::all() {
        let (network, _hosts) = start(3).await;
        let nodes = network.nodes();
        let hosts = [storage.host(&nodes[0]), storage.host(&nodes[1])];
        settle(&hosts, &[8, 8]).await;
        sleep(WAIT).await;
        let (echo, mut echoes) = mpsc::channel::<u64>(4_096);
        nodes[2].register("/user/sender", echo).unwrap();
        let sender = nodes[2].path("/user/sender").unwrap();
        nodes[2].entity("c", "0").wait_for_location().await;
        let hot = entity_on(&nodes[2], "c", &nodes[1]).sent_by(&sender);
        for number in 1..=BACKLOG {
            hot.send(&number).await.unwrap();
        }
        let queued_ask = hot.ask::<u64, u64>(&0, 20 * WAIT);
        let shutdown = async {
            sleep(Duration::from_millis(500)).await;
            nodes[1].shutdown(Duration::from_secs(10)).await
        };
        let (count, report) = tokio::join!(queued_ask, shutdown);
        assert_eq!(count, Ok(BACKLOG), "{storage:?}");
        assert!(report.is_clean(), "{storage:?}: {report}");
        assert_eq!(echoes.len() as u64, BACKLOG, "{storage:?}");
        assert_eq!(echoes.recv().await, Some(1));
        assert_eq!(dead_letters(&network), 0);
    }
}

/// Guarantee: queue-handoff.
#[tokio::test(start_paused = true)]
async fn join_moves_backlogs_that_outlast_the_handoff_timeout() {
    const TELLS: u64 = 320;
    for storage in Storage::all() {
        let (network, _hosts) = start(2).await;
        let nodes = network.nodes();
        let mut hosts = vec![storage.host(&nodes[0])];
        settle(&hosts, &[16]).await;
        let hot: Vec<_> = (0..4).map(|key| nodes[0].entity("c", &key.to_string())).collect();
        for entity in &hot {
            for number in 1..=TELLS {
                entity.send(&number).await.unwrap();
            }
        }
        hosts.push(storage.host(&nodes[1]));
        let started_at = Instant::now();
        settle(&hosts, &[8, 8]).await;
        assert!(started_at.elapsed() < 2 * WAIT, "{storage:?}: {:?}", started_at.elapsed());
        assert!(hot.iter().any(|entity| entity.location() == Some(nodes[1].address())));
        for entity in &hot {
            assert_eq!(entity.ask::<u64, u64>(&0, 20 * WAIT).await, Ok(TELLS), "{storage:?}");
        }
        assert_eq!(dead_letters(&network), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn last_host_reports_the_rest_of_a_moved_backlog_to_its_sender() {
    for storage in Storage::all() {
        let (network, _hosts) = start(3).await;
        let nodes = network.nodes();
        let first = storage.host(&nodes[2]);
        settle(std::slice::from_ref(&first), &[16]).await;
        let (echo, echoes) = mpsc::channel::<u64>(4_096);
        nodes[0].register("/user/sender", echo).unwrap();
        let hot = nodes[0].entity("c", "hot").sent_by(&nodes[0].path("/user/sender").unwrap());
        for number in 1..=BACKLOG {
            hot.send(&number).await.unwrap();
        }
        sleep(Duration::from_millis(500)).await;
        let _last = storage.host(&nodes[1]);
        first.stop(WAIT).await;
        let report = nodes[1].shutdown(Duration::from_secs(10)).await;
        sleep(WAIT).await;
        assert!(report.unhandled > 0, "{storage:?}: {report}");
        assert_eq!(echoes.len() as u64 + refused_count(&nodes[0]), BACKLOG, "{storage:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn stop_of_the_last_host_handles_the_backlog_first() {
    let (network, _hosts) = start(1).await;
    let node = network.node(0).unwrap();
    let host = Storage::Memory.host(&node);
    for number in 1..=100_u64 {
        node.entity("c", "hot").send(&number).await.unwrap();
    }
    sleep(Duration::from_millis(500)).await;
    host.stop(WAIT).await;
    sleep(WAIT).await;
    assert_eq!(dead_letters(&network), 0);
}

/// Guarantee: handoff-loss-reports.
#[tokio::test(start_paused = true)]
async fn tells_in_an_unconfirmed_transfer_are_reported_and_not_repeated() {
    let (network, _hosts) = start(3).await;
    let nodes = network.nodes();
    let old = Storage::Memory.host(&nodes[1]);
    settle(std::slice::from_ref(&old), &[16]).await;
    let (echo, mut echoes) = mpsc::channel::<u64>(4_096);
    nodes[0].register("/user/sender", echo).unwrap();
    let sender = nodes[0].path("/user/sender").unwrap();
    let hot = nodes[0].entity("c", "hot").sent_by(&sender);
    for number in 1..=BACKLOG {
        hot.send(&number).await.unwrap();
    }
    // The confirmation is still in flight when the new owner crashes.
    let mut slow = Conditions::default();
    slow.latency = Duration::from_millis(300);
    for other in 0..2 {
        network.set_conditions(2, other, slow.clone()).unwrap();
    }
    let new = Storage::Memory.host(&nodes[2]);
    sleep(Duration::from_secs(1)).await;
    let leaving = nodes[1].clone();
    let leaving = tokio::spawn(async move { leaving.shutdown(20 * WAIT).await });
    let started_at = Instant::now();
    while new.local_count() == 0 {
        assert!(started_at.elapsed() < WAIT, "the backlog delays the handoff");
        sleep(Duration::from_millis(1)).await;
    }
    sleep(2 * TURN_DURATION).await;
    network.crash(2).await.unwrap();
    let _third = Storage::Memory.host(&nodes[0]);
    assert!(!leaving.await.unwrap().is_clean());
    sleep(2 * WAIT).await;
    let mut handled = Vec::new();
    echoes.recv_many(&mut handled, usize::MAX).await;
    assert!(handled.is_sorted_by(|earlier, later| earlier < later), "a tell was handled twice");
    let lost = nodes[0].stats().refused_by_peers;
    assert!(lost.iter().all(|(reason, _)| *reason == Reason::LinkLost), "{lost:?}");
    assert!(!lost.is_empty());
    assert_eq!(handled.len() as u64 + refused_count(&nodes[0]), BACKLOG);
}

/// Asks each entity in turn for `duration`, and returns the longest wait for a reply.
async fn slowest_reply(entities: &[EntityRef], duration: Duration) -> Duration {
    let end = Instant::now() + duration;
    let mut slowest = Duration::ZERO;
    while Instant::now() < end {
        for entity in entities {
            let started_at = Instant::now();
            assert_eq!(entity.ask::<u64, u64>(&0, 10 * WAIT).await, Ok(1), "{entity:?}");
            slowest = slowest.max(started_at.elapsed());
            sleep(Duration::from_millis(10)).await;
        }
    }
    slowest
}

/// Starts two hosts, and sets the sum of 640 keys to 1. Each shard has about ten keys.
async fn start_filled() -> (Network, Vec<Entities>, Vec<EntityRef>) {
    let (network, hosts) = start(2).await;
    settle(&hosts, &[32, 32]).await;
    let node = network.node(0).unwrap();
    add_to(&node, 640, 1).await;
    let entities = (0..640).map(|key| node.entity("k", &key.to_string())).collect();
    (network, hosts, entities)
}

#[tokio::test(start_paused = true)]
async fn idle_entities_keep_their_state_and_answer_beside_a_long_turn_at_shutdown() {
    let (network, _hosts, mut entities) = start_filled().await;
    let nodes = network.nodes();
    let busy = entity_on(&nodes[0], "k", &nodes[1]);
    entities.retain(|entity| entity.key() != busy.key());
    busy.tell(&(60_000 * DELAY_UNIT)).unwrap();
    busy.tell(&7_u64).unwrap();
    sleep(Duration::from_millis(300)).await;
    // The cancelled turn never records its end in `OwnershipChecker`.
    reset_checker();
    let (slowest, report) =
        tokio::join!(slowest_reply(&entities, 4 * WAIT), nodes[1].shutdown(6 * WAIT));
    assert!(slowest < Duration::from_millis(500), "{slowest:?}");
    assert_eq!(report.unhandled, 1, "{report}");
    assert_eq!(busy.ask::<u64, u64>(&0, WAIT).await, Ok(7), "only its queue has moved");
}

#[tokio::test(start_paused = true)]
async fn idle_entities_answer_beside_long_turns_at_a_join() {
    let (network, mut hosts, mut entities) = start_filled().await;
    hosts.pop().unwrap().stop(WAIT).await;
    // Start enough long turns that some of their shards have to move.
    for busy in entities.split_off(500) {
        busy.tell(&(9_000 * DELAY_UNIT)).unwrap();
    }
    hosts.push(host(&network.node(1).unwrap()));
    let slowest = slowest_reply(&entities, 4 * WAIT).await;
    assert!(slowest < Duration::from_millis(500), "{slowest:?}");
    settle(&hosts, &[32, 32]).await;
}

#[tokio::test(start_paused = true)]
async fn rebalancing_prefers_shards_without_a_long_turn() {
    let (network, mut hosts, entities) = start_filled().await;
    let nodes = network.nodes();
    hosts.pop().unwrap().stop(WAIT).await;
    for busy in &entities[..10] {
        busy.tell(&(60_000 * DELAY_UNIT)).unwrap();
    }
    sleep(Duration::from_secs(2)).await;
    hosts.push(host(&nodes[1]));
    let started_at = Instant::now();
    settle(&hosts, &[32, 32]).await;
    assert!(started_at.elapsed() < 2 * WAIT, "{:?}", started_at.elapsed());
}

#[tokio::test(start_paused = true)]
async fn shard_with_overlapping_slow_turns_still_moves() {
    let (network, mut hosts, mut entities) = start_filled().await;
    entities.truncate(200);
    // The turns within a shard overlap, so the shard is never idle.
    for (offset, entity) in (0..).zip(&entities) {
        for _ in 0..20 {
            entity.tell(&((1_500 + 3 * offset) * DELAY_UNIT + 1)).unwrap();
        }
    }
    sleep(Duration::from_secs(3)).await;
    hosts.pop().unwrap().stop(4 * WAIT).await;
    let sums = add_to(&network.node(0).unwrap(), 200, 0).await;
    assert!(sums.iter().all(|sum| *sum == 21), "{sums:?}");
    assert_eq!(dead_letters(&network), 0);
}

#[tokio::test(start_paused = true)]
async fn asks_that_expired_in_the_queue_are_skipped() {
    let (network, _hosts) = start(2).await;
    let entity = network.node(0).unwrap().entity("k", "hot");
    assert_eq!(entity.ask::<u64, u64>(&0, WAIT).await, Ok(0));
    let mut burst = tokio::task::JoinSet::new();
    for _ in 0..500 {
        let entity = entity.clone();
        let slow = 20 * DELAY_UNIT + 1;
        burst.spawn(async move { entity.ask::<u64, u64>(&slow, Duration::from_secs(1)).await });
    }
    burst.join_all().await;
    let handled = entity.ask::<u64, u64>(&0, Duration::from_secs(1)).await.unwrap();
    assert!(handled < 60, "{handled}");
}

#[tokio::test(start_paused = true)]
async fn entity_that_asks_itself_fails_at_once() {
    let (network, _hosts) = start(1).await;
    let node = network.node(0).unwrap();
    let relay = async |turns: &mut u64, key: String, cx: &mut Context| {
        *turns += 1;
        if !key.is_empty() {
            let asked = cx.resolve_entity("r", &key).ask::<_, u64>(&String::new(), WAIT).await;
            if let Err(error) = asked {
                return cx.fail(format_args!("may have run: {}", error.may_have_run()));
            }
        }
        drop(cx.reply(turns));
    };
    let _host = node.entities_with("r", 0_u64, relay).in_memory().shards(16).start().unwrap();
    let ask =
        async |key: &str| node.entity("r", "a").ask::<_, u64>(&key.to_owned(), 2 * WAIT).await;
    assert_eq!(ask("b").await, Ok(1));
    let started_at = Instant::now();
    let error = ask("a").await.unwrap_err().to_string();
    assert!(error.ends_with("may have run: false") && started_at.elapsed() < WAIT, "{error}");
    assert_eq!(ask("").await, Ok(2), "the failed turn is rolled back");
}
