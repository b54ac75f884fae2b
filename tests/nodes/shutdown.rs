//! Tests of graceful shutdown: a node stops when its work is done or the deadline passes, and
//! reports unfinished work.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::common::{
    COMMON, Collected, Double, Doubled, LONG, Net, Note, Wrapped, association, collector, on_each,
    until, within,
};
use tellwire::event::Reason;
use tellwire::node::{AskError, Context, RegisterError};
use tellwire::transport::{InProcessNetwork, Link};
use tellwire::{ActorPath, Node};
use tokio::io::{copy_bidirectional, duplex, join, split};
use tokio::sync::mpsc::unbounded_channel;
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;

/// A semaphore from which an actor needs a permit for each message.
type Leave = Arc<Semaphore>;
/// A callback through which an actor reports handled messages.
type Done<T> = Arc<dyn Fn(T) + Send + Sync>;

/// Spawns an actor for notes and an actor for `Double` asks, and returns the handled notes. Both
/// actors wait for a permit from `leave` for each message.
fn spawn_worker(node: &Node, leave: &Arc<Semaphore>) -> Collected<Note> {
    let (done, seen) = collector();
    let state = (Arc::clone(leave), Arc::new(done) as Done<Note>);
    node.spawn_with(
        "/user/notes",
        state,
        async |(leave, done): &mut (Leave, Done<Note>), note: Note, _: &mut Context| {
            leave.acquire().await.unwrap().forget();
            done(note);
        },
    )
    .unwrap();
    let leave = Arc::clone(leave);
    node.spawn_with(
        "/user/double",
        leave,
        async |leave: &mut Leave, Double(number), cx: &mut Context| {
            leave.acquire().await.unwrap().forget();
            cx.reply(&Doubled(2 * number))
        },
    )
    .unwrap();
    seen
}

#[tokio::test]
async fn actors_finish_what_they_have_and_nothing_new_comes_in() {
    on_each(async |net| {
        let (ada, bob) = net.pair().await;
        let leave = Arc::new(Semaphore::new(0));
        let mut seen = spawn_worker(&ada, &leave);
        let notes = bob.resolve(ada.path("/user/notes").unwrap()).unwrap();
        let double = bob.resolve(ada.path("/user/double").unwrap()).unwrap();
        (0..50).for_each(|seq| notes.tell(&Note { from: 0, seq }).unwrap());
        let asked = {
            let double = double.clone();
            tokio::spawn(async move { double.ask::<_, Doubled>(&Double(4), LONG).await })
        };
        until("all to arrive", || ada.stats().delivered == 51).await;

        let stopping = tokio::spawn({
            let ada = ada.clone();
            async move { ada.shutdown(LONG).await }
        });
        let late = || double.ask::<_, Doubled>(&Double(1), Duration::from_millis(50));
        let refusal = Err(AskError::Failed(Reason::NodeStopped));
        within("a refusal", async { while late().await != refusal {} }).await;
        notes.tell(&Note { from: 1, seq: 0 }).unwrap();
        until("the sender to hear", || refused(&bob) == 1).await;

        leave.add_permits(1_000);
        let report = within("the end", stopping).await.unwrap();
        assert!(report.in_time && report.has_left);
        assert_eq!((report.unhandled, report.unflushed), (0, 0));
        assert_eq!(within("the reply", asked).await.unwrap(), Ok(Doubled(8)));
        let seen: Vec<_> = seen.rest().await.into_iter().map(|note| note.seq).collect();
        assert_eq!(seen, (0..50).collect::<Vec<_>>());
    })
    .await;
}

#[tokio::test]
async fn senders_learn_what_a_stuck_actor_has_left() {
    on_each(async |net| {
        // The stuck actor uses up three quarters of the deadline. The remainder may be too short on
        // a busy machine, so retry with longer deadlines.
        for deadline in [300, 3_000, 12_000] {
            if learn_what_is_left(&net, Duration::from_millis(deadline)).await {
                return;
            }
        }
        panic!("no deadline is kept");
    })
    .await;
}

/// Shuts down a node with a stuck actor, and checks the failures reported to its peer. Returns
/// `false` if the shutdown missed the deadline.
async fn learn_what_is_left(net: &Net, deadline: Duration) -> bool {
    let (ada, bob) = net.pair().await;
    let leave = Arc::new(Semaphore::new(0));
    let _seen = spawn_worker(&ada, &leave);
    let notes = bob.resolve(ada.path("/user/notes").unwrap()).unwrap();
    let double = bob.resolve(ada.path("/user/double").unwrap()).unwrap();
    (0..50).for_each(|seq| notes.tell(&Note { from: 0, seq }).unwrap());
    let ask = || {
        let double = double.clone();
        tokio::spawn(async move { double.ask::<_, Doubled>(&Double(4), LONG).await })
    };
    let begun = ask();
    until("the first ask", || ada.stats().delivered == 51).await;
    let waiting = ask();
    until("all to arrive", || ada.stats().delivered == 52).await;

    let report = within("the deadline", ada.shutdown(deadline)).await;
    if !report.in_time {
        return false;
    }
    assert_eq!((report.unhandled, report.unflushed), (52, 0), "the ask that it had begun, too");
    let failed = |reason| Err(AskError::Failed(reason));
    assert_eq!(within("its end", begun).await.unwrap(), failed(Reason::NoReply));
    assert_eq!(within("its end", waiting).await.unwrap(), failed(Reason::ActorStopped));
    until("the sender to hear", || refused(&bob) == 50).await;
    true
}

#[tokio::test]
async fn an_actor_hands_its_work_on_to_others_while_the_node_stops() {
    on_each(async |net| {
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
        let leave = Arc::new(Semaphore::new(0));
        let held = Arc::clone(&leave);
        ada.spawn_with(
            "/user/first",
            held,
            async |leave: &mut Leave, note: Note, cx: &mut Context| {
                leave.acquire().await.unwrap().forget();
                let next = cx.resolve("/user/last").unwrap();
                cx.tell(&next, &note).unwrap();
            },
        )
        .unwrap();
        let first = bob.resolve(ada.path("/user/first").unwrap()).unwrap();
        (0..20).for_each(|seq| first.tell(&Note { from: 0, seq }).unwrap());
        until("all to arrive", || ada.stats().delivered == 20).await;
        leave.add_permits(20);
        let report = within("the end", ada.shutdown(LONG)).await;
        assert_eq!((report.unhandled, report.unflushed), (0, 0));
        assert_eq!(seen.rest().await.len(), 20);
    })
    .await;
}

#[tokio::test]
async fn each_message_until_the_last_moment_is_accounted_for() {
    on_each(async |net| {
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
            let (address, node) = (ada.address(), bob.clone());
            let telling = tokio::spawn(async move {
                let mut told = 0;
                while association(&node, &address).up_since.is_some() {
                    told += u64::from(notes.tell(&Note { from: 0, seq: told }).is_ok());
                    tokio::task::yield_now().await;
                }
                told
            });
            let report = within("the end", ada.shutdown(LONG)).await;
            assert!(report.in_time && report.unhandled == 0, "{report:?}");
            let told = within("the teller", telling).await.unwrap();
            within("the end", bob.shutdown(Duration::from_millis(50))).await;
            let asked = within("the asker", asking).await.unwrap();
            let not_processed = [Reason::NodeStopped, Reason::PeerStopped];
            assert!(not_processed.iter().any(|it| asked == AskError::Failed(*it)), "{asked:?}");
            let ended = refused(&bob) + bob.stats().dead_letters_total();
            let arrived = arrived.load(Ordering::Relaxed);
            let asks = 0..=1; // the last ask may be a dead letter too
            assert!(
                asks.contains(&(arrived + ended - told)),
                "{told}: {arrived}, {:?}",
                bob.stats()
            );
        }
    })
    .await;
}

#[tokio::test]
async fn each_message_is_accounted_for_if_both_nodes_stop_at_the_same_time() {
    on_each(async |net| {
        for _ in 0..20 {
            let (ada, bob) = net.pair().await;
            let (notes, arrived) = count_notes(&ada);
            let notes = bob.resolve(notes).unwrap();
            notes.send(&Note { from: 0, seq: 0 }).await.unwrap();
            until("the first to arrive", || arrived.load(Ordering::Relaxed) == 1).await;
            let telling = tokio::spawn(async move {
                let mut told = 1;
                while notes.tell(&Note { from: 0, seq: told }).is_ok() {
                    told += 1;
                    tokio::task::yield_now().await;
                }
                told
            });
            let both = async { tokio::join!(ada.shutdown(LONG), bob.shutdown(LONG)) };
            within("both ends", both).await;
            let told = within("the teller", telling).await.unwrap();
            let ended = refused(&bob) + bob.stats().dead_letters_total();
            let arrived = arrived.load(Ordering::Relaxed);
            assert_eq!(arrived + ended, told, "{arrived}, {:?}", bob.stats());
        }
    })
    .await;
}

#[tokio::test]
async fn an_actor_may_stop_its_own_node() {
    on_each(async |net| {
        let (ada, bob) = net.pair().await;
        let node = ada.clone();
        ada.spawn_with("/user/stop", node, async |node: &mut Node, _: Double, _: &mut Context| {
            // The actor is stopped with its node, so this call never returns.
            node.shutdown(LONG).await;
        })
        .unwrap();
        let mut events = ada.events();
        let stop = bob.resolve(ada.path("/user/stop").unwrap()).unwrap();
        let asked = within("an answer", stop.ask::<_, Doubled>(&Double(1), LONG)).await;
        assert_eq!(asked, Err(AskError::Failed(Reason::NoReply)));
        within("the end", async { while events.next().await.is_some() {} }).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_takes_nothing_more_does_not_move_the_deadline() {
    let net = Net::Mem(InProcessNetwork::new());
    let (frozen, freeze) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
    let (state, signal) = (Arc::clone(&frozen), Arc::clone(&freeze));
    let transport = Wrapped::over(&net, move |link| wire_that_freezes(link, &state, &signal));
    let ada = net.node().await;
    let bob = net.builder_over(transport).codecs(COMMON).start().await.unwrap();
    let nobody = bob.resolve(ada.path("/user/nobody").unwrap()).unwrap();
    nobody.tell(&Note { from: 0, seq: 0 }).unwrap();
    until("the refusal", || refused(&bob) == 1).await;
    freeze.notify_one();
    frozen.notified().await;
    while nobody.tell(&Note { from: 0, seq: 1 }).is_ok() {}
    let begun = Instant::now();
    let report = bob.shutdown(Duration::from_secs(2)).await;
    assert!(begun.elapsed() <= Duration::from_millis(2_200), "{:?}", begun.elapsed());
    assert!(!report.in_time && report.unflushed > 0, "{report:?}");
}

#[tokio::test(start_paused = true)]
async fn who_has_left_still_answers_what_was_asked_before() {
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
    let asked = tokio::spawn({
        let slow = slow.clone();
        async move { slow.ask::<_, Doubled>(&Double(4), LONG).await }
    });
    until("the ask", || bob.stats().delivered == 1).await;
    bob.cluster().leave().await.unwrap();
    assert_eq!(asked.await.unwrap(), Ok(Doubled(8)));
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

fn refused(node: &Node) -> u64 {
    node.stats().refused_by_peers.iter().map(|(_, count)| count).sum()
}

/// Wraps `link` so that the link stays open but stops carrying data once `freeze` is notified.
/// `frozen` is notified when the traffic has stopped.
fn wire_that_freezes(link: Link, frozen: &Arc<Notify>, freeze: &Arc<Notify>) -> Link {
    let (near, mut far) = duplex(64 * 1024);
    let (frozen, freeze) = (Arc::clone(frozen), Arc::clone(freeze));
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
async fn a_member_stays_one_until_its_last_reply_is_out() {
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
    let asked = tokio::spawn(async move { slow.ask::<_, Doubled>(&Double(4), LONG).await });
    until("the ask", || bob.stats().delivered == 1).await;
    let report = bob.shutdown(LONG).await;
    assert_eq!(asked.await.unwrap(), Ok(Doubled(8)));
    assert!(report.has_left && report.in_time && report.unhandled == 0, "{report:?}");
    until("one member", || ada.cluster().members().len() == 1).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_has_left_before_stops_at_once() {
    let net = Net::Mem(InProcessNetwork::new());
    let ada = net.node().await;
    let bob = net.builder().seeds([ada.address()]).start().await.unwrap();
    within("the cluster", bob.cluster().when_up()).await.unwrap();
    until("two members", || ada.cluster().members().len() == 2).await;
    bob.state::<u64>("prices").set("tea", &250).unwrap();
    bob.cluster().leave().await.unwrap();
    let prices = ada.state::<u64>("prices");
    assert_eq!(prices.get("tea"), Ok(Some(250)), "who has left has handed over");
    // Wait until the members have quarantined the node.
    tokio::time::sleep(Duration::from_secs(10)).await;
    bob.state::<u64>("prices").set("tea", &260).unwrap();
    let begun = Instant::now();
    let report = bob.shutdown(LONG).await;
    assert!(report.is_whole() && begun.elapsed() < Duration::from_secs(1), "{report:?}");
}

#[tokio::test(start_paused = true)]
async fn the_last_of_all_nodes_that_stop_waits_for_none_that_has_gone() {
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
            until("all to be up", || node.cluster().members().len() == 5).await;
            within("a member", node.cluster().when_up()).await.unwrap();
            node.state::<u64>("prices").set(&node.address().to_string(), &1).unwrap();
        }
        let stops = nodes.into_iter().zip(1..).map(|(node, number)| {
            tokio::spawn(async move {
                tokio::time::sleep(Duration::from_millis(round * number * 37 % 400)).await;
                let begun = Instant::now();
                let report = node.shutdown(LONG).await;
                (report, begun.elapsed())
            })
        });
        for stop in stops.collect::<Vec<_>>() {
            let (report, took) = stop.await.unwrap();
            assert!(
                report.is_whole() && took < Duration::from_secs(6),
                "{round}: {took:?}, {report:?}"
            );
        }
    }
}

#[tokio::test]
async fn an_ask_whose_caller_is_told_is_not_left_undone() {
    on_each(async |net| {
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
            let (one, other) = within("both ends", both).await;
            assert!(one.is_whole() && other.is_whole(), "{one:?}, {other:?}");
            for asker in asking {
                within("the asker", asker).await.unwrap();
            }
        }
    })
    .await;
}

#[tokio::test]
async fn an_ask_of_a_node_that_has_gone_is_not_left_undone() {
    on_each(async |net| {
        let (ada, bob) = net.pair().await;
        let echo = async |message: Double, cx: &mut Context| cx.reply(&message);
        let echo = ada.spawn("/user/echo", echo).unwrap().path().clone();
        let echo = bob.resolve(echo).unwrap();
        assert_eq!(echo.ask(&Double(0), LONG).await, Ok(Double(0)));
        assert!(within("the end", ada.shutdown(LONG)).await.is_whole());
        let asked = tokio::spawn(async move { echo.ask::<_, Double>(&Double(1), LONG).await });
        until("the ask to wait", || association(&bob, &ada.address()).waiting_asks == 1).await;
        let report = within("the end", bob.shutdown(LONG)).await;
        assert!(report.is_whole(), "{report:?}");
        assert_eq!(asked.await.unwrap(), Err(AskError::Failed(Reason::NodeStopped)));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn an_actor_that_is_started_again_whenever_it_stops_does_not_hold_up_its_node() {
    let node = Net::Mem(InProcessNetwork::new()).node().await;
    let again = node.clone();
    let supervisor = tokio::spawn(async move {
        loop {
            let idle = async |_: Note, _: &mut Context| {};
            match again.spawn("/user/notes", idle) {
                Ok(actor) => actor.stopped().await,
                Err(error) => return error,
            }
        }
    });
    let begun = Instant::now();
    let report = node.shutdown(LONG).await;
    assert!(begun.elapsed() < LONG / 4, "{:?}", begun.elapsed());
    assert!(report.in_time, "{report}");
    assert_eq!(supervisor.await.unwrap(), RegisterError::Stopped);
}

#[tokio::test]
async fn a_service_of_the_user_hears_of_ends_and_works_before_the_node_leaves() {
    let (ada, bob) = Net::Mem(InProcessNetwork::new()).pair().await;
    ada.cluster().join([ada.address()]).await.unwrap();
    let (notes, mut seen) = collector::<Note>();
    let notes = ada.resolve(bob.register("/user/notes", notes).unwrap()).unwrap();
    let (ends, mut ended) = unbounded_channel();
    ada.on_actor_end(move |end| ends.send((end.path.to_owned(), end.has_panicked)).unwrap());
    ada.before_leaving(move |time| {
        assert!(time > Duration::ZERO);
        let notes = notes.clone();
        async move { notes.tell(&Note { from: 0, seq: 7 }).unwrap() }
    });

    ada.before_leaving(|_| async { panic!("a service with a fault") });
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
