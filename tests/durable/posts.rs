//! Posts: order, lost hints, due times, followers as senders, and actors of other frameworks.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::error::Error;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tellwire::Node;
use tellwire::Store;
use tellwire::entity::{Entities, EntityRef};
use tellwire::node::{Actor, Context};
use tellwire::testkit::SimulatedDatabase;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use crate::deployments::{Deployment, clock_ahead_by, open_shared, start_cluster};
use crate::fixtures::{Backend, WAIT, eventually, single_node};
use crate::recorder::Signal::Note;
use crate::recorder::{Effect, HOUR, Options, committed, drained, post, signals, stage};

/// The state of a receiver that expects the numbers 1, 2, 3 and so on.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Sequence {
    count: u64,
    out_of_order: u64,
}

tellwire::remote_messages! {
    table POSTS, codec = tellwire::codec::Bincode;
    "posts.v1.Sequence" => Sequence,
}

fn host_sink(node: &Node, store: &Store) -> Entities {
    let receive = async |sequence: &mut Sequence, number: u64, cx: &mut Context| {
        if cx.is_ask() {
            return cx.reply(sequence).unwrap();
        }
        sequence.count += 1;
        sequence.out_of_order += u64::from(number != sequence.count);
        // Makes a backlog last until the next handoff.
        if number % 20 == 1 {
            sleep(Duration::from_millis(5)).await;
        }
    };
    let kind = node.entities_with("sink", Sequence::default(), receive);
    kind.shards(16).persist_in(store).group_commit().start().unwrap()
}

/// Hosts an entity that posts the next `count` numbers to the sink.
fn host_source(node: &Node, store: &Store) -> Entities {
    let send = async |last: &mut u64, count: u64, cx: &mut Context| {
        let sink = cx.resolve_entity("sink", "only");
        for _ in 0..count {
            *last += 1;
            cx.post(&sink, last).unwrap();
        }
        cx.reply(last).unwrap();
    };
    node.entities_with("source", 0_u64, send).shards(16).persist_in(store).start().unwrap()
}

async fn received_at_least(node: &Node, count: u64) -> Sequence {
    let sink = node.entity("sink", "only");
    let read = async || {
        // The wait can last until the next periodic scan, so frequent polls would waste CPU time.
        sleep(Duration::from_millis(100)).await;
        sink.ask::<u64, Sequence>(&0, WAIT).await.unwrap()
    };
    eventually(async || Some(read().await).filter(|sequence| sequence.count >= count)).await
}

#[tokio::test(start_paused = true)]
async fn posts_arrive_once_and_in_order_without_hints_in_simulated_database() {
    let database = SimulatedDatabase::new().latency(Duration::from_millis(2));
    let stores: Vec<_> = (0..4).map(|_| database.connect().store()).collect();
    post_while_both_entities_move(&stores, 1_000).await;
}

/// Guarantee: post-order.
#[tokio::test]
async fn posts_arrive_once_and_in_order_without_hints_in_real_stores() {
    for backend in Backend::all() {
        post_while_both_entities_move(&open_shared(&backend, 4).await, 40).await;
        let rows = backend.sql("SELECT count(*) FROM tellwire.pending");
        assert!(rows.is_none_or(|rows| rows == "0"));
    }
}

/// Posts ten batches. The entities run in separate clusters, so no hint reaches the receiver.
async fn post_while_both_entities_move(stores: &[Store], batch: u64) {
    let clock = clock_ahead_by(0);
    let (sources, sinks) = tokio::join!(start_cluster(2, &clock), start_cluster(2, &clock));
    let host_both = |side: usize| {
        [host_source(&sources[side], &stores[side]), host_sink(&sinks[side], &stores[2 + side])]
    };
    let source = sources[0].entity("source", "only");
    let post_batch = async || source.ask::<u64, u64>(&batch, WAIT).await.unwrap();
    let mut hosts = host_both(0);
    for round in 1..=3 {
        let mut posted = 0;
        for _ in 0..3 {
            posted = post_batch().await;
        }
        if round > 1 {
            received_at_least(&sinks[0], posted - 3 * batch).await;
        }
        let [old_source, old_sink] = std::mem::replace(&mut hosts, host_both(round % 2));
        tokio::join!(old_source.stop(WAIT), old_sink.stop(WAIT));
    }
    received_at_least(&sinks[0], 9 * batch).await;
    // No shard opens after this batch, so only a periodic scan can find it.
    let count = post_batch().await;
    assert_eq!(received_at_least(&sinks[0], count).await, Sequence { count, out_of_order: 0 });
    assert_eq!(count, 10 * batch);
}

#[tokio::test]
async fn timed_post_waits_for_its_time_without_holding_back_later_posts() {
    for backend in Backend::all() {
        let app = Deployment::start(backend, Options::default()).await;
        let at = |time, note| Effect::PostAt { key: "to".to_owned(), time, signal: Note(note) };
        let soon = app.now() + 300;
        let late = soon + HOUR;
        stage(&app.node, "from", [at(late + 1, 4), at(late, 2), at(late, 3), post("to", Note(0))])
            .await;
        committed(&app.node, "to", 1).await;
        stage(&app.node, "from", [at(soon, 1), Effect::Forget]).await;
        let timed = committed(&app.node, "to", 2).await.remove(1);
        assert_eq!((timed.scheduled, timed.name, timed.missed, timed.attempt), (soon, None, 0, 1));
        assert!(timed.now + 2 >= soon, "delivered at {} instead of {soon}", timed.now);
        assert_eq!(signals(&drained(&app.node, "to").await), [0, 1].map(Note));

        let app = app.restart_after(2 * HOUR).await;
        assert_eq!(signals(&drained(&app.node, "to").await), [0, 1, 2, 3, 4].map(Note));
    }
}

/// The point at which a follower's node is killed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kill {
    BeforeCommit(u64),
    AfterCommit(u64),
    Never,
}

/// A follower that posts each record to the sink.
struct Router {
    store: Store,
    sink: EntityRef,
    kill: Kill,
    reached: Arc<Mutex<Option<oneshot::Sender<()>>>>,
}

impl Router {
    async fn route(&self, number: u64, cx: &Context) -> Result<(), Box<dyn Error + Send + Sync>> {
        let transaction = self.store.transaction().post(&self.sink, &number)?.handled(cx);
        self.stop_at(Kill::BeforeCommit(number)).await;
        transaction.commit().await?;
        self.stop_at(Kill::AfterCommit(number)).await;
        Ok(())
    }

    async fn stop_at(&self, point: Kill) {
        if point == self.kill {
            self.reached.lock().unwrap().take().unwrap().send(()).unwrap();
            std::future::pending::<()>().await;
        }
    }
}

impl Actor<u64> for Router {
    async fn receive(&mut self, number: u64, cx: &mut Context) {
        if let Err(error) = self.route(number, cx).await {
            cx.fail(error);
        }
    }
}

#[tokio::test]
async fn follower_that_is_killed_around_its_commit_posts_each_record_once() {
    const RECORDS: u64 = 12;
    for backend in Backend::all() {
        let mut stores = open_shared(&backend, 4).await;
        let receiver = single_node().await;
        host_sink(&receiver, &stores[0]);
        let numbers: Vec<_> = (1..=RECORDS).collect();
        receiver.journal::<u64>("numbers", &stores[0]).unwrap().append_all(&numbers).await.unwrap();
        for kill in [Kill::BeforeCommit(4), Kill::AfterCommit(8), Kill::Never] {
            let store = stores.pop().unwrap();
            let node = single_node().await;
            let journal = node.journal::<u64>("numbers", &store).unwrap();
            let (reached, has_reached) = oneshot::channel();
            let reached = Arc::new(Mutex::new(Some(reached)));
            let router = Router { store, sink: node.entity("sink", "only"), kill, reached };
            node.spawn("/user/router", router).unwrap();
            let follower = journal.follow(&node.resolve("/user/router").unwrap()).start().unwrap();
            if kill == Kill::Never {
                assert!(timeout(WAIT, follower.when_confirmed(RECORDS)).await.unwrap());
            } else {
                timeout(WAIT, has_reached).await.unwrap().unwrap();
            }
            node.shutdown(Duration::ZERO).await;
        }
        let expected = Sequence { count: RECORDS, out_of_order: 0 };
        assert_eq!(received_at_least(&receiver, RECORDS).await, expected);
    }
}

#[cfg(feature = "kameo")]
mod kameo_entities {
    use kameo::actor::{ActorRef, Spawn};
    use kameo::error::Infallible;
    use kameo::message::{Context, Message};
    use tellwire::adapter;
    use tokio::sync::mpsc;
    use tokio::time::timeout;

    use super::host_source;
    use crate::fixtures::{Backend, WAIT, single_node};

    struct Sink(mpsc::Sender<u64>);

    impl kameo::Actor for Sink {
        type Args = Self;
        type Error = Infallible;

        async fn on_start(sink: Self, _: ActorRef<Self>) -> Result<Self, Infallible> {
            Ok(sink)
        }
    }

    impl Message<u64> for Sink {
        type Reply = ();

        async fn handle(&mut self, number: u64, _: &mut Context<Self, ()>) {
            self.0.send(number).await.unwrap();
        }
    }

    #[tokio::test]
    async fn kameo_entity_receives_posts_in_order_and_consumes_them() {
        let node = single_node().await;
        let backend = Backend::file();
        let store = backend.open().await;
        let (sender, mut received) = mpsc::channel(16);
        host_source(&node, &store);
        for expected in [[1, 2, 3], [4, 5, 6]] {
            node.entity("source", "only").ask::<u64, u64>(&3, WAIT).await.unwrap();
            let sender = sender.clone();
            let sinks = adapter::entities(move |_| Sink::spawn(Sink(sender.clone())));
            let sinks = sinks.accept::<u64>().on(&node, "sink").shards(16).persist_keys_in(&store);
            let sinks = sinks.start().unwrap();
            for number in expected {
                assert_eq!(timeout(WAIT, received.recv()).await.unwrap(), Some(number));
            }
            sinks.stop(WAIT).await;
        }
    }
}
