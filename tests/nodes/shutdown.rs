//! Tests of graceful shutdown: a node stops when its work is done or the deadline passes, and
//! reports unfinished work.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::common::log::set_thread_subscriber;
use crate::common::{
    COMMON, Collected, Double, Doubled, LONG, Net, Note, WrappedTransport, association, collector,
    on_each_transport, until, within,
};
use tellwire::event::Reason;
use tellwire::node::{AskError, Context, RegisterError};
use tellwire::testkit::Leases;
use tellwire::transport::{InProcessNetwork, Link};
use tellwire::{ActorPath, Node};
use tokio::io::{copy_bidirectional, duplex, join, split};
use tokio::sync::mpsc::unbounded_channel;
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;
use tracing_subscriber::layer::{self, Layer, SubscriberExt};

/// A semaphore from which an actor needs a permit for each message.
type Permits = Arc<Semaphore>;
/// A callback through which an actor reports handled messages.
type Done<T> = Arc<dyn Fn(T) + Send + Sync>;

/// Spawns an actor for notes and an actor for `Double` asks, and returns the handled notes. Both
/// actors wait for a permit from `permits` for each message.
fn spawn_worker(node: &Node, permits: &Arc<Semaphore>) -> Collected<Note> {
    let (done, seen) = collector();
    let state = (Arc::clone(permits), Arc::new(done) as Done<Note>);
    node.spawn_with(
        "/user/notes",
        state,
        async |(permits, done): &mut (Permits, Done<Note>), note: Note, _: &mut Context| {
            permits.acquire().await.unwrap().forget();
            done(note);
        },
    )
    .unwrap();
    let permits = Arc::clone(permits);
    node.spawn_with(
        "/user/double",
        permits,
        async |permits: &mut Permits, Double(number), cx: &mut Context| {
            permits.acquire().await.unwrap().forget();
            cx.reply(&Doubled(2 * number))
        },
    )
    .unwrap();
    seen
}

/// Guarantee: shutdown-drain.
#[tokio::test]
async fn shutdown_drains_mailboxes_and_refuses_new_messages() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let permits = Arc::new(Semaphore::new(0));
        let mut seen = spawn_worker(&ada, &permits);
        let notes = bob.resolve(ada.path("/user/notes").unwrap()).unwrap();
        let double = bob.resolve(ada.path("/user/double").unwrap()).unwrap();
        for seq in 0..50 {
            notes.tell(&Note { from: 0, seq }).unwrap();
        }
        let pending_ask = {
            let double = double.clone();
            tokio::spawn(async move { double.ask::<_, Doubled>(&Double(4), LONG).await })
        };
        until("all messages to arrive", || ada.stats().delivered == 51).await;

        let stopping = tokio::spawn({
            let ada = ada.clone();
            async move { ada.shutdown(LONG).await }
        });
        let late = || double.ask::<_, Doubled>(&Double(1), Duration::from_millis(50));
        let refusal = Err(AskError::Failed(Reason::NodeStopped));
        within("a refusal", async { while late().await != refusal {} }).await;
        notes.tell(&Note { from: 1, seq: 0 }).unwrap();
        until("the sender to see the refusal", || refused_count(&bob) == 1).await;

        permits.add_permits(1_000);
        let report = within("the shutdown", stopping).await.unwrap();
        assert!(report.in_time && report.has_left);
        assert_eq!((report.unhandled, report.unflushed), (0, 0));
        assert_eq!(within("the reply", pending_ask).await.unwrap(), Ok(Doubled(8)));
        let seen: Vec<_> = seen.remaining().await.into_iter().map(|note| note.seq).collect();
        assert_eq!(seen, (0..50).collect::<Vec<_>>());
    })
    .await;
}

/// Guarantee: shutdown-drain.
#[tokio::test]
async fn messages_left_by_stuck_actor_are_reported_to_senders() {
    on_each_transport(async |net| {
        // The stuck actor uses up three quarters of the deadline. The remainder may be too short on
        // a busy machine, so retry with longer deadlines.
        for deadline in [300, 3_000, 12_000] {
            if check_unhandled_reports(&net, Duration::from_millis(deadline)).await {
                return;
            }
        }
        panic!("the shutdown missed every deadline");
    })
    .await;
}

/// Shuts down a node with a stuck actor, and checks the failures reported to its peer. Returns
/// `false` if the shutdown missed the deadline.
async fn check_unhandled_reports(net: &Net, deadline: Duration) -> bool {
    let (ada, bob) = net.pair().await;
    let permits = Arc::new(Semaphore::new(0));
    let _seen = spawn_worker(&ada, &permits);
    let notes = bob.resolve(ada.path("/user/notes").unwrap()).unwrap();
    let double = bob.resolve(ada.path("/user/double").unwrap()).unwrap();
    for seq in 0..50 {
        notes.tell(&Note { from: 0, seq }).unwrap();
    }
    let ask = || {
        let double = double.clone();
        tokio::spawn(async move { double.ask::<_, Doubled>(&Double(4), LONG).await })
    };
    let in_progress = ask();
    until("the first ask", || ada.stats().delivered == 51).await;
    let waiting = ask();
    until("all messages to arrive", || ada.stats().delivered == 52).await;

    let report = within("the deadline", ada.shutdown(deadline)).await;
    if !report.in_time {
        return false;
    }
    assert_eq!(
        (report.unhandled, report.unflushed),
        (52, 0),
        "the ask in progress should count as unhandled"
    );
    let failed = |reason| Err(AskError::Failed(reason));
    assert_eq!(
        within("the ask in progress to fail", in_progress).await.unwrap(),
        failed(Reason::NoReply)
    );
    assert_eq!(
        within("the queued ask to fail", waiting).await.unwrap(),
        failed(Reason::ActorStopped)
    );
    until("the sender to see the refusals", || refused_count(&bob) == 50).await;
    true
}

#[tokio::test]
async fn actor_can_forward_to_local_actors_during_shutdown() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let (done, mut seen) = collector();
        let done: Done<Note> = Arc::new(done);
        ada.spawn_with(
            "/user/last",
            done,
            async |done: &mut Done<Note>, note: Note, _: &mut Context| {
                tokio::time::sleep(Duration::from_millis(5)).await;
                done(note);
            },
        )
        .unwrap();
        let permits = Arc::new(Semaphore::new(0));
        let held = Arc::clone(&permits);
        ada.spawn_with(
            "/user/first",
            held,
            async |permits: &mut Permits, note: Note, cx: &mut Context| {
                permits.acquire().await.unwrap().forget();
                let next = cx.resolve("/user/last").unwrap();
                cx.tell(&next, &note).unwrap();
            },
        )
        .unwrap();
        let first = bob.resolve(ada.path("/user/first").unwrap()).unwrap();
        for seq in 0..20 {
            first.tell(&Note { from: 0, seq }).unwrap();
        }
        until("all messages to arrive", || ada.stats().delivered == 20).await;
        permits.add_permits(20);
        let report = within("the shutdown", ada.shutdown(LONG)).await;
        assert_eq!((report.unhandled, report.unflushed), (0, 0));
        assert_eq!(seen.remaining().await.len(), 20);
    })
    .await;
}

#[tokio::test]
async fn every_message_sent_during_shutdown_is_accounted_for() {
    on_each_transport(async |net| {
        for _ in 0..20 {
            let (ada, bob) = net.pair().await;
            let (notes, arrived) = count_notes(&ada);
            let echo = async |message: Double, cx: &mut Context| cx.reply(&message);
            ada.spawn("/user/echo", echo).unwrap();
            let notes = bob.resolve(notes).unwrap();
            let echo = bob.resolve(ada.path("/user/echo").unwrap()).unwrap();
            assert_eq!(echo.ask(&Double(0), LONG).await, Ok(Double(0)));
            let asking = tokio::spawn(async move {
                loop {
                    if let Err(error) = echo.ask::<_, Double>(&Double(1), LONG).await {
                        return error;
                    }
                }
            });
            let address = ada.address();
            let node = bob.clone();
            let sending = tokio::spawn(async move {
                let mut sent = 0;
                while association(&node, &address).up_since.is_some() {
                    sent += u64::from(notes.tell(&Note { from: 0, seq: sent }).is_ok());
                    tokio::task::yield_now().await;
                }
                sent
            });
            let report = within("the shutdown", ada.shutdown(LONG)).await;
            assert!(report.in_time && report.unhandled == 0, "{report:?}");
            let sent = within("the sending task", sending).await.unwrap();
            within("the shutdown", bob.shutdown(Duration::from_millis(50))).await;
            let error = within("the asking task", asking).await.unwrap();
            let not_processed = [Reason::NodeStopped, Reason::PeerStopped];
            assert!(
                not_processed.iter().any(|reason| error == AskError::Failed(*reason)),
                "{error:?}"
            );
            let undelivered = refused_count(&bob) + bob.stats().dead_letters_total();
            let arrived = arrived.load(Ordering::Relaxed);
            let asks = 0..=1; // the last ask may be a dead letter too
            assert!(
                asks.contains(&(arrived + undelivered - sent)),
                "{sent}: {arrived}, {:?}",
                bob.stats()
            );
        }
    })
    .await;
}

#[tokio::test]
async fn every_message_is_accounted_for_in_simultaneous_shutdown() {
    on_each_transport(async |net| {
        for _ in 0..20 {
            let (ada, bob) = net.pair().await;
            let (notes, arrived) = count_notes(&ada);
            let notes = bob.resolve(notes).unwrap();
            notes.send(&Note { from: 0, seq: 0 }).await.unwrap();
            until("the first message to arrive", || arrived.load(Ordering::Relaxed) == 1).await;
            let sending = tokio::spawn(async move {
                let mut sent = 1;
                while notes.tell(&Note { from: 0, seq: sent }).is_ok() {
                    sent += 1;
                    tokio::task::yield_now().await;
                }
                sent
            });
            let both = async { tokio::join!(ada.shutdown(LONG), bob.shutdown(LONG)) };
            within("both shutdowns", both).await;
            let sent = within("the sending task", sending).await.unwrap();
            let undelivered = refused_count(&bob) + bob.stats().dead_letters_total();
            let arrived = arrived.load(Ordering::Relaxed);
            assert_eq!(arrived + undelivered, sent, "{arrived}, {:?}", bob.stats());
        }
    })
    .await;
}

#[tokio::test]
async fn actor_can_shut_down_its_own_node() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let node = ada.clone();
        ada.spawn_with("/user/stop", node, async |node: &mut Node, _: Double, _: &mut Context| {
            // The actor is stopped with its node, so this call never returns.
            node.shutdown(LONG).await;
        })
        .unwrap();
        let mut events = ada.events();
        let stop = bob.resolve(ada.path("/user/stop").unwrap()).unwrap();
        let result = within("an answer", stop.ask::<_, Doubled>(&Double(1), LONG)).await;
        assert_eq!(result, Err(AskError::Failed(Reason::NoReply)));
        within("the event stream to end", async { while events.next().await.is_some() {} }).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn stalled_peer_does_not_extend_shutdown_deadline() {
    let net = Net::Mem(InProcessNetwork::new());
    let frozen = Arc::new(Notify::new());
    let freeze = Arc::new(Notify::new());
    let state = Arc::clone(&frozen);
    let signal = Arc::clone(&freeze);
    let transport = WrappedTransport::over(&net, move |link| freezable_link(link, &state, &signal));
    let ada = net.node().await;
    let bob = net.builder_over(transport).codecs(COMMON).start().await.unwrap();
    let unknown = bob.resolve(ada.path("/user/nobody").unwrap()).unwrap();
    unknown.tell(&Note { from: 0, seq: 0 }).unwrap();
    until("the refusal", || refused_count(&bob) == 1).await;
    freeze.notify_one();
    frozen.notified().await;
    while unknown.tell(&Note { from: 0, seq: 1 }).is_ok() {}
    let started = Instant::now();
    let report = bob.shutdown(Duration::from_secs(2)).await;
    assert!(started.elapsed() <= Duration::from_millis(2_200), "{:?}", started.elapsed());
    assert!(!report.in_time && report.unflushed > 0, "{report:?}");
}

#[tokio::test(start_paused = true)]
async fn former_member_replies_to_earlier_asks() {
    let net = Net::Mem(InProcessNetwork::new());
    let ada = net.node().await;
    let bob = net.builder().seeds([ada.address()]).start().await.unwrap();
    within("the cluster", bob.cluster().when_up()).await.unwrap();
    until("two members", || ada.cluster().members().len() == 2).await;
    bob.spawn("/user/slow", async |Double(number): Double, cx: &mut Context| {
        tokio::time::sleep(Duration::from_secs(20)).await;
        cx.reply(&Doubled(2 * number))
    })
    .unwrap();
    let slow = ada.resolve(bob.path("/user/slow").unwrap()).unwrap();
    let pending_ask = tokio::spawn({
        let slow = slow.clone();
        async move { slow.ask::<_, Doubled>(&Double(4), LONG).await }
    });
    until("the ask", || bob.stats().delivered == 1).await;
    bob.cluster().leave().await.unwrap();
    assert_eq!(pending_ask.await.unwrap(), Ok(Doubled(8)));
    tokio::time::sleep(Duration::from_secs(10)).await;
    let late = slow.ask::<_, Doubled>(&Double(4), LONG).await;
    assert_eq!(late, Err(AskError::Failed(Reason::Quarantined)));
}

/// Registers a mailbox for notes, and returns its path and a counter of received notes.
fn count_notes(node: &Node) -> (ActorPath, Arc<AtomicU64>) {
    let arrived = Arc::<AtomicU64>::default();
    let count = Arc::clone(&arrived);
    let notes = node.register("/user/notes", move |_: Note| {
        count.fetch_add(1, Ordering::Relaxed);
    });
    (notes.unwrap(), arrived)
}

fn refused_count(node: &Node) -> u64 {
    node.stats().refused_by_peers.iter().map(|(_, count)| count).sum()
}

/// Wraps `link` so that the link stays open but stops carrying data once `freeze` is notified.
/// `frozen` is notified when the traffic has stopped.
fn freezable_link(link: Link, frozen: &Arc<Notify>, freeze: &Arc<Notify>) -> Link {
    let (near, mut far) = duplex(64 * 1024);
    let frozen = Arc::clone(frozen);
    let freeze = Arc::clone(freeze);
    tokio::spawn(async move {
        let (reader, writer) = link.split();
        let mut link = join(reader, writer);
        tokio::select! {
            _ = copy_bidirectional(&mut far, &mut link) => return,
            () = freeze.notified() => frozen.notify_one(),
        }
        pending::<()>().await;
    });
    let (reader, writer) = split(near);
    Link::new(reader, writer, "a wire that freezes")
}

#[tokio::test(start_paused = true)]
async fn node_stays_member_until_last_reply_is_sent() {
    let net = Net::Mem(InProcessNetwork::new());
    let ada = net.node().await;
    let bob = net.builder().seeds([ada.address()]).start().await.unwrap();
    within("the cluster", bob.cluster().when_up()).await.unwrap();
    until("two members", || ada.cluster().members().len() == 2).await;
    bob.spawn("/user/slow", async |Double(number): Double, cx: &mut Context| {
        tokio::time::sleep(Duration::from_secs(20)).await;
        cx.reply(&Doubled(2 * number))
    })
    .unwrap();
    let slow = ada.resolve(bob.path("/user/slow").unwrap()).unwrap();
    let pending_ask = tokio::spawn(async move { slow.ask::<_, Doubled>(&Double(4), LONG).await });
    until("the ask", || bob.stats().delivered == 1).await;
    let report = bob.shutdown(LONG).await;
    assert_eq!(pending_ask.await.unwrap(), Ok(Doubled(8)));
    assert!(report.has_left && report.in_time && report.unhandled == 0, "{report:?}");
    until("one member", || ada.cluster().members().len() == 1).await;
}

#[tokio::test(start_paused = true)]
async fn node_that_already_left_shuts_down_immediately() {
    let net = Net::Mem(InProcessNetwork::new());
    let ada = net.node().await;
    let bob = net.builder().seeds([ada.address()]).start().await.unwrap();
    within("the cluster", bob.cluster().when_up()).await.unwrap();
    until("two members", || ada.cluster().members().len() == 2).await;
    bob.state::<u64>("prices").set("tea", &250).unwrap();
    bob.cluster().leave().await.unwrap();
    let prices = ada.state::<u64>("prices");
    assert_eq!(prices.get("tea"), Ok(Some(250)), "leaving should hand off the state");
    // Wait until the members have quarantined the node.
    tokio::time::sleep(Duration::from_secs(10)).await;
    bob.state::<u64>("prices").set("tea", &260).unwrap();
    let started = Instant::now();
    let report = bob.shutdown(LONG).await;
    assert!(report.is_clean() && started.elapsed() < Duration::from_secs(1), "{report:?}");
}

#[tokio::test(start_paused = true)]
async fn cluster_shutdown_does_not_wait_for_stopped_nodes() {
    for round in 0..5 {
        let net = Net::Mem(InProcessNetwork::new());
        let first = net.node().await;
        first.cluster().join([first.address()]).await.unwrap();
        let mut nodes = vec![first];
        while nodes.len() < 5 {
            let seeds = [nodes[0].address()];
            nodes.push(net.builder().seeds(seeds).start().await.unwrap());
        }
        for node in &nodes {
            until("all nodes to be up", || node.cluster().members().len() == 5).await;
            within("a member", node.cluster().when_up()).await.unwrap();
            node.state::<u64>("prices").set(&node.address().to_string(), &1).unwrap();
        }
        let stops = nodes.into_iter().zip(1..).map(|(node, number)| {
            tokio::spawn(async move {
                tokio::time::sleep(Duration::from_millis(round * number * 37 % 400)).await;
                let started = Instant::now();
                let report = node.shutdown(LONG).await;
                (report, started.elapsed())
            })
        });
        for stop in stops.collect::<Vec<_>>() {
            let (report, elapsed) = stop.await.unwrap();
            assert!(
                report.is_clean() && elapsed < Duration::from_secs(6),
                "{round}: {elapsed:?}, {report:?}"
            );
        }
    }
}

#[tokio::test]
async fn ask_with_reported_failure_does_not_count_as_unfinished() {
    on_each_transport(async |net| {
        for _ in 0..20 {
            let (ada, bob) = net.pair().await;
            let mut asking = Vec::new();
            for (node, other) in [(&ada, &bob), (&bob, &ada)] {
                let echo = async |message: Double, cx: &mut Context| cx.reply(&message);
                other.spawn("/user/echo", echo).unwrap();
                let echo = node.resolve(other.path("/user/echo").unwrap()).unwrap();
                assert_eq!(echo.ask(&Double(0), LONG).await, Ok(Double(0)));
                asking.push(tokio::spawn(async move {
                    while echo.ask::<_, Double>(&Double(1), LONG).await.is_ok() {}
                }));
            }
            let both = async { tokio::join!(ada.shutdown(LONG), bob.shutdown(LONG)) };
            let (one, other) = within("both shutdowns", both).await;
            assert!(one.is_clean() && other.is_clean(), "{one:?}, {other:?}");
            for asker in asking {
                within("the asking task", asker).await.unwrap();
            }
        }
    })
    .await;
}

#[tokio::test]
async fn ask_to_stopped_peer_does_not_count_as_unfinished() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let echo = async |message: Double, cx: &mut Context| cx.reply(&message);
        let echo = ada.spawn("/user/echo", echo).unwrap().path().clone();
        let echo = bob.resolve(echo).unwrap();
        assert_eq!(echo.ask(&Double(0), LONG).await, Ok(Double(0)));
        assert!(within("the shutdown", ada.shutdown(LONG)).await.is_clean());
        let pending_ask =
            tokio::spawn(async move { echo.ask::<_, Double>(&Double(1), LONG).await });
        until("the ask to wait", || association(&bob, &ada.address()).waiting_asks == 1).await;
        let report = within("the shutdown", bob.shutdown(LONG)).await;
        assert!(report.is_clean(), "{report:?}");
        assert_eq!(pending_ask.await.unwrap(), Err(AskError::Failed(Reason::NodeStopped)));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn respawning_supervisor_does_not_delay_shutdown() {
    let node = Net::Mem(InProcessNetwork::new()).node().await;
    let handle = node.clone();
    let supervisor = tokio::spawn(async move {
        loop {
            let idle = async |_: Note, _: &mut Context| {};
            match handle.spawn("/user/notes", idle) {
                Ok(actor) => actor.stopped().await,
                Err(error) => return error,
            }
        }
    });
    let started = Instant::now();
    let report = node.shutdown(LONG).await;
    assert!(started.elapsed() < LONG / 4, "{:?}", started.elapsed());
    assert!(report.in_time, "{report}");
    assert_eq!(supervisor.await.unwrap(), RegisterError::Stopped);
}

#[tokio::test]
async fn on_actor_end_and_before_leaving_hooks_are_called() {
    let (ada, bob) = Net::Mem(InProcessNetwork::new()).pair().await;
    ada.cluster().join([ada.address()]).await.unwrap();
    let (notes, mut seen) = collector::<Note>();
    let notes = ada.resolve(bob.register("/user/notes", notes).unwrap()).unwrap();
    let (ends, mut ended) = unbounded_channel();
    ada.on_actor_end(move |end| ends.send((end.path.to_owned(), end.has_panicked)).unwrap());
    ada.before_leaving(move |remaining| {
        assert!(remaining > Duration::ZERO);
        let notes = notes.clone();
        async move { notes.tell(&Note { from: 0, seq: 7 }).unwrap() }
    });

    ada.before_leaving(|_| async { panic!("intentional panic in a hook") });
    let idle = ada.spawn("/user/idle", async |_: Note, _: &mut Context| {}).unwrap();
    ada.spawn("/user/wild", async |note: Note, _: &mut Context| assert_eq!(note.seq, 0)).unwrap();
    idle.stop();
    assert_eq!(ended.recv().await, Some(("/user/idle".to_owned(), false)));
    ada.resolve(ada.path("/user/wild").unwrap()).unwrap().tell(&Note { from: 0, seq: 1 }).unwrap();
    assert_eq!(ended.recv().await, Some(("/user/wild".to_owned(), true)));
    let report = ada.shutdown(LONG).await;
    assert_eq!(seen.next().await, Note { from: 0, seq: 7 });
    assert!(report.has_left && !report.in_time, "{report}");
}

/// The shutdown runs on another thread than the membership, which is delayed here just after
/// announcing that the node has left.
#[test]
fn last_member_releases_its_lease_although_its_membership_is_delayed() {
    struct SlowLog;

    impl<S: tracing::Subscriber> Layer<S> for SlowLog {
        fn on_event(&self, event: &tracing::Event<'_>, _: layer::Context<'_, S>) {
            let metadata = event.metadata();
            if *metadata.level() == tracing::Level::INFO && metadata.target().contains("gossiper") {
                tokio::task::block_in_place(|| std::thread::sleep(Duration::from_millis(100)));
            }
        }
    }

    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    runtime.enable_all().on_thread_start(|| {
        let subscriber = tracing_subscriber::registry().with(SlowLog);
        std::mem::forget(set_thread_subscriber(subscriber));
    });
    runtime.build().unwrap().block_on(async {
        let leases = Leases::new();
        let node = Node::builder("Test").listen("127.0.0.1:0").lease(leases.clone());
        let node = node.start().await.unwrap();
        node.cluster().join([node.address()]).await.unwrap();
        until("the cluster has formed", || node.cluster().members().len() == 1).await;
        assert!(leases.holder("cluster/Test").is_some());
        assert!(node.shutdown(LONG).await.is_clean());
        assert_eq!(leases.holder("cluster/Test"), None);
    });
}
