//! Tests of backpressure for replies, and of asks that expire while queued.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::num::NonZeroU64;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tellwire::event::Reason;
use tellwire::node::{AskError, Context, ReplyTo};
use tellwire::testkit::Network;
use tellwire::testkit::network::Conditions;
use tellwire::{Node, RemoteRef, Settings};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

const WAIT: Duration = Duration::from_secs(60);
const SECOND: Duration = Duration::from_secs(1);
/// The size of a reply that travels in the ordinary lane, in bytes.
const SMALL: u64 = 20_000;
/// The size of a reply that travels in the bulk lane, in bytes.
const LARGE: u64 = 100_000;

/// The messages that an actor has handled, in order.
type Handled = Arc<Mutex<Vec<u64>>>;

/// Starts nodes with small outboxes, so that a few replies fill them.
async fn start(nodes: usize, adjust: fn(&mut Settings)) -> Network {
    let network = Network::builder(nodes).seeds([0]).each(move |_, builder| {
        let mut settings = Settings::local();
        settings.outbox.max_bytes = 64 * 1024;
        settings.outbox.max_bulk_bytes = 256 * 1024;
        adjust(&mut settings);
        builder.settings(settings)
    });
    let network = network.start().await.unwrap();
    network.members().all_up(nodes).await;
    network
}

fn document(size: u64) -> String {
    "x".repeat(usize::try_from(size).unwrap())
}

/// Records each message, and answers an ask with a document of the requested size.
async fn serve(handled: &mut Handled, size: u64, cx: &mut Context) {
    handled.lock().unwrap().push(size);
    if cx.is_ask() {
        drop(cx.reply(&document(size)));
    }
}

fn spawn_server(node: &Node) -> Handled {
    let handled = Handled::default();
    node.spawn_with("/user/docs", Arc::clone(&handled), serve).unwrap();
    handled
}

fn actor(network: &Network, from: usize, path: &str) -> RemoteRef {
    let path = format!("{}{path}", network.address(0).unwrap());
    network.node(from).unwrap().resolve(path).unwrap()
}

fn ask_many(to: &RemoteRef, count: usize, size: u64) -> JoinSet<Result<usize, AskError>> {
    let ask = |_| {
        let to = to.clone();
        async move { to.ask::<u64, String>(&size, WAIT).await.map(|reply| reply.len()) }
    };
    (0..count).map(ask).collect()
}

async fn failures<E: 'static>(asks: JoinSet<Result<usize, E>>) -> Vec<E> {
    asks.join_all().await.into_iter().filter_map(Result::err).collect()
}

fn queued_bytes(node: &Node) -> usize {
    node.associations().iter().map(|peer| peer.queued_bytes).sum()
}

/// Guarantee: reply-bursts.
#[tokio::test(start_paused = true)]
async fn every_reply_of_a_burst_arrives() {
    let network = start(2, |_| {}).await;
    let server = network.node(0).unwrap();
    spawn_server(&server);
    let forward = async |size: u64, cx: &mut Context| {
        drop(cx.forward(&cx.resolve("/user/docs").unwrap(), &size));
    };
    server.spawn("/user/forward", forward).unwrap();
    let all_at_once = async |askers: &mut Vec<ReplyTo>, size: u64, cx: &mut Context| {
        askers.extend(cx.take_reply());
        if askers.len() == 100 {
            for asker in askers.drain(..) {
                drop(asker.reply(&document(size)));
            }
        }
    };
    server.spawn_with("/user/take_reply", Vec::new(), all_at_once).unwrap();
    for path in ["/user/docs", "/user/forward", "/user/take_reply"] {
        for (from, size) in [(0, SMALL), (0, LARGE), (1, SMALL), (1, LARGE)] {
            let failed = failures(ask_many(&actor(&network, from, path), 100, size)).await;
            assert_eq!(failed.first(), None, "{path}, {size} bytes, from node {from}");
        }
    }
}

/// Guarantee: reply-bursts.
#[tokio::test(start_paused = true)]
async fn stalled_peer_delays_only_its_own_messages_and_they_stay_in_order() {
    let network = start(3, |_| {}).await;
    let server = network.node(0).unwrap();
    let handled = spawn_server(&server);
    let stalled = actor(&network, 1, "/user/docs");
    let other = actor(&network, 2, "/user/docs");
    network.cut_one_way(0, 1).unwrap();
    let asks = ask_many(&stalled, 200, SMALL);
    sleep(SECOND / 10).await;
    for number in 1..=20_u64 {
        stalled.tell(&number).unwrap();
    }
    sleep(SECOND).await;

    let started_at = Instant::now();
    assert_eq!(other.ask::<u64, String>(&0, WAIT).await, Ok(String::new()));
    assert!(started_at.elapsed() < SECOND / 10, "{:?}", started_at.elapsed());
    assert!(queued_bytes(&server) < 200_000, "{} bytes are queued", queued_bytes(&server));
    assert!(handled.lock().unwrap().len() < 100, "the asks of the stalled peer have to wait");

    network.recover();
    assert_eq!(failures(asks).await.first(), None);
    sleep(SECOND).await;
    let mut handled = handled.lock().unwrap().clone();
    handled.retain(|size| *size != 0);
    assert_eq!(handled, [vec![SMALL; 200], (1..=20).collect()].concat());
}

#[cfg(feature = "entities")]
#[tokio::test(start_paused = true)]
async fn stalled_peer_delays_only_its_own_asks_to_entities() {
    let network = start(3, |_| {}).await;
    let nodes = network.nodes();
    let count_and_serve = async |count: &mut u64, size: u64, cx: &mut Context| {
        *count += 1;
        drop(cx.reply(&format!("{count:03}{}", document(size))));
    };
    let _host = nodes[0]
        .entities_with("docs", 0_u64, count_and_serve)
        .in_memory()
        .shards(16)
        .start()
        .unwrap();
    let ask = |node: usize, key: String, size: u64| {
        let entity = nodes[node].entity("docs", &key);
        async move {
            let reply = entity.ask::<u64, String>(&size, WAIT).await;
            reply.map(|reply| reply[..3].to_owned())
        }
    };
    for (node, key) in (0..100).map(|key| (1, key.to_string())).chain([(2, "0".to_owned())]) {
        ask(node, key, 0).await.unwrap();
    }
    network.cut_one_way(0, 1).unwrap();
    let hot: Vec<_> = (0..200).map(|_| tokio::spawn(ask(1, "0".to_owned(), SMALL))).collect();
    let spread: JoinSet<_> = (1..100).map(|key| ask(1, key.to_string(), SMALL)).collect();
    sleep(SECOND / 2).await;

    let started_at = Instant::now();
    ask(2, "0".to_owned(), 0).await.unwrap();
    assert!(started_at.elapsed() < SECOND / 10, "{:?}", started_at.elapsed());
    assert!(queued_bytes(&nodes[0]) < 200_000, "{} bytes are queued", queued_bytes(&nodes[0]));

    network.recover();
    let mut counts = Vec::new();
    for ask in hot {
        counts.push(ask.await.unwrap().unwrap());
    }
    assert!(counts.is_sorted(), "{counts:?}");
    assert_eq!(spread.join_all().await, vec![Ok("002".to_owned()); 99]);
}

#[tokio::test(start_paused = true)]
async fn slow_reader_gets_backpressure_instead_of_refusals() {
    let network = start(2, |settings| {
        settings.inbound.mailbox_capacity = 16;
        settings.inbound.max_window = 0;
        // Enough for the messages of one credit window, and not for all asks.
        settings.inbound.max_held_bytes = 64 * 1024;
    })
    .await;
    let server = network.node(0).unwrap();
    spawn_server(&server);
    let mut slow = Conditions::default();
    slow.bandwidth = NonZeroU64::new(1_000_000);
    network.set_conditions(0, 1, slow).unwrap();
    let asks = ask_many(&actor(&network, 1, "/user/docs"), 2_000, 5_000);
    let finished = tokio::spawn(failures(asks));
    while !finished.is_finished() {
        assert!(queued_bytes(&server) < 200_000, "{} bytes are queued", queued_bytes(&server));
        sleep(SECOND / 10).await;
    }
    assert_eq!(finished.await.unwrap().first(), None);
}

#[tokio::test(start_paused = true)]
async fn paused_messages_become_dead_letters_when_the_actor_stops() {
    let network = start(2, |_| {}).await;
    let server = network.node(0).unwrap();
    let handled = Handled::default();
    let running = server.spawn_with("/user/docs", Arc::clone(&handled), serve).unwrap();
    network.cut_one_way(0, 1).unwrap();
    let asks = ask_many(&actor(&network, 1, "/user/docs"), 200, SMALL);
    sleep(SECOND).await;
    running.stop();
    running.stopped().await;
    network.recover();
    let skipped = 200 - handled.lock().unwrap().len();
    assert!(skipped > 0);
    assert_eq!(failures(asks).await, vec![AskError::Failed(Reason::ActorStopped); skipped]);
    assert_eq!(server.stats().dead_letters_for(Reason::ActorStopped), skipped as u64);
}

#[tokio::test(start_paused = true)]
async fn replies_of_started_asks_are_bounded_for_each_peer_and_for_the_node() {
    const LIMIT: usize = 500_000;
    let network = start(9, |settings| settings.outbox.max_reply_bytes = LIMIT).await;
    let server = network.node(0).unwrap();
    spawn_server(&server);
    let (mailbox, mut inbox) = tellwire::node::bounded::<u64>(1_000);
    server.register("/user/held", mailbox).unwrap();
    let mut bursts = Vec::new();
    for peer in 1..=8 {
        bursts.push(ask_many(&actor(&network, peer, "/user/held"), 50, SMALL));
        let before = queued_bytes(&server);
        let mut askers = Vec::new();
        while askers.len() < 50 {
            askers.extend(inbox.recv().await.unwrap().envelope.reply);
        }
        network.cut_one_way(0, peer).unwrap();
        for asker in askers {
            drop(asker.reply(&document(SMALL)));
        }
        let added = queued_bytes(&server).saturating_sub(before);
        assert!(added < LIMIT + 150_000, "{added} bytes are queued for node {peer}");
    }
    let overflow: usize = server.associations().iter().map(|peer| peer.reply_overflow.bytes).sum();
    assert!((4 * LIMIT..5 * LIMIT).contains(&overflow), "{overflow} bytes");
    network.recover();
    for burst in bursts {
        let failed = failures(burst).await;
        assert!((1..45).contains(&failed.len()), "{} asks have failed", failed.len());
        assert!(failed.iter().all(|error| *error == AskError::Failed(Reason::OutboxFull)));
    }
    assert_eq!(failures(ask_many(&actor(&network, 8, "/user/docs"), 20, SMALL)).await, []);
}

/// Guarantee: expired-asks.
#[tokio::test(start_paused = true)]
async fn expired_asks_are_skipped_and_counted() {
    for from in [0, 1] {
        let network = start(2, |_| {}).await;
        let server = network.node(0).unwrap();
        let slow = async |handled: &mut u64, _: u64, cx: &mut Context| {
            sleep(SECOND * 3 / 10).await;
            *handled += 1;
            drop(cx.reply(handled));
        };
        server.spawn_with("/user/slow", 0_u64, slow).unwrap();
        let slow = actor(&network, from, "/user/slow");
        let ask = |_| {
            let slow = slow.clone();
            async move { slow.ask::<u64, u64>(&0, SECOND).await.map(|_| 0) }
        };
        let failed = failures((0..50).map(ask).collect()).await;
        assert_eq!(failed, vec![AskError::Timeout(SECOND); 47]);
        slow.tell(&0_u64).unwrap();
        // Four asks started before their timeout, and a tell never expires.
        assert_eq!(slow.ask::<u64, u64>(&0, WAIT).await, Ok(6));
        assert_eq!(server.stats().dead_letters, [(Reason::Expired, 46)]);
    }
}

#[tokio::test(start_paused = true)]
async fn expired_reason_is_never_sent_to_a_peer() {
    let network = start(2, |_| {}).await;
    let refuse = async |_: u64, cx: &mut Context| cx.take_reply().unwrap().fail(Reason::Expired);
    network.node(0).unwrap().spawn("/user/refuse", refuse).unwrap();
    let result = actor(&network, 1, "/user/refuse").ask::<u64, u64>(&0, WAIT).await;
    assert_eq!(result, Err(AskError::Failed(Reason::MailboxFull)));
}

#[tokio::test(start_paused = true)]
async fn actor_that_asks_itself_fails_at_once() {
    let network = start(1, |_| {}).await;
    let node = network.node(0).unwrap();
    let relay = async |target: String, cx: &mut Context| {
        let mut is_refused = false;
        if !target.is_empty() {
            let result = cx.resolve(target).unwrap().ask::<_, bool>(&String::new(), SECOND).await;
            is_refused = result == Err(AskError::SelfAsk);
        }
        cx.reply(&is_refused).unwrap();
    };
    let actors = ["/user/a", "/user/b"].map(|path| node.spawn(path, relay).unwrap());
    let first = node.resolve(actors[0].path()).unwrap();
    assert_eq!(first.ask(&actors[0].path().to_string(), WAIT).await, Ok(true));
    assert_eq!(first.ask(&actors[1].path().to_string(), WAIT).await, Ok(false));
}
