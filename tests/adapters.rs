//! Adapter tests: tells, asks, backpressure, death watch and stopping for actors of other
//! frameworks, from another node over TCP.
//!
//! The test actor is a till (cash register), implemented once for each framework.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

#[path = "adapters/actix_actors.rs"]
mod actix_actors;
#[cfg(feature = "entities")]
#[path = "adapters/deferred.rs"]
mod deferred;
#[cfg(feature = "entities")]
#[path = "adapters/entities.rs"]
mod entities;
#[path = "adapters/kameo_actors.rs"]
mod kameo_actors;
#[path = "common/log.rs"]
mod log;
#[path = "adapters/ractor_actors.rs"]
mod ractor_actors;
#[path = "adapters/ring.rs"]
mod ring;
#[path = "adapters/singletons.rs"]
mod singletons;
#[path = "adapters/startup_failures.rs"]
mod startup_failures;
#[cfg(feature = "entities")]
#[path = "adapters/stored.rs"]
mod stored;
#[path = "adapters/tower_services.rs"]
mod tower_services;

use std::future::{Future, IntoFuture};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tellwire::Store;
use tellwire::event::Reason;
use tellwire::node::AskError;
use tellwire::testkit::reserve_endpoint;
use tellwire::watch::Cause;
use tellwire::{ActorPath, Node, RemoteRef, Settings};

/// Increments the till's sum. The value is a sequence number, used to check the order.
#[derive(Debug, Serialize, Deserialize, actix::Message)]
#[rtype(result = "()")]
struct Add(u32);

/// Queries the till's sum. The reply is an error if the sum exceeds `at_most`.
#[derive(Debug, Serialize, Deserialize, actix::Message)]
#[rtype(result = "Result<u32, String>")]
struct Count {
    at_most: u32,
}

/// Makes the till sleep for the given milliseconds, and then increment its sum.
#[derive(Debug, Serialize, Deserialize, actix::Message)]
#[rtype(result = "()")]
struct Sleep(u64);

impl Sleep {
    async fn run(&self, till: &mut Till) {
        tokio::time::sleep(Duration::from_millis(self.0)).await;
        till.finish_sleep();
    }
}

/// Stops the actor, with a panic if `in_panic` is set.
#[derive(Debug, Serialize, Deserialize, actix::Message)]
#[rtype(result = "()")]
struct Close {
    in_panic: bool,
}

tellwire::remote_messages! {
    table TILL, codec = tellwire::codec::Bincode;
    "till.v1.Add" => Add,
    "till.v1.Count" => Count,
    "till.v1.Sleep" => Sleep,
    "till.v1.Close" => Close,
}

/// The state and logic shared by the tills of all frameworks.
#[derive(Debug, Default, Clone)]
struct Till {
    sum: u32,
    last: u32,
    /// The number of handled `Sleep` messages, shared so that tests can read the count without an
    /// ask.
    sleeps: Arc<AtomicU32>,
    /// A guard that counts the till as running, in singleton and entity tests.
    _running: Option<Arc<singletons::RunningGuard>>,
}

impl Till {
    fn add(&mut self, number: u32) {
        assert_eq!(number, self.last + 1, "messages should arrive in order");
        self.last = number;
        self.sum += 1;
    }

    fn finish_sleep(&mut self) {
        self.sum += 1;
        self.sleeps.fetch_add(1, Ordering::SeqCst);
    }

    fn count(&self, at_most: u32) -> Result<u32, String> {
        if self.sum > at_most { Err(format!("{} are too many", self.sum)) } else { Ok(self.sum) }
    }
}

/// Exercises the till at `path` with tells, asks, handler errors, a journal record and a death
/// watch.
async fn exercise_actor(ada: &Node, path: ActorPath) {
    let bob = start().await;
    let till = bob.resolve(&path).unwrap();
    let count = async |at_most| {
        with_timeout(till.ask::<_, Result<u32, String>>(&Count { at_most }, TIMEOUT)).await
    };
    assert_eq!(count(1).await, Ok(Ok(0)));
    // Send many times the mailbox capacity.
    for number in 1..=20_000 {
        with_timeout(till.send(&Add(number))).await.unwrap();
    }
    assert_eq!(count(20_000).await, Ok(Ok(20_000)));
    assert_eq!(count(1).await, Ok(Err("20000 are too many".to_owned())));
    assert_eq!(dead_letters(ada, &bob), 0);
    check_failing_tell(&till).await;
    check_failing_record(ada, &path).await;
    check_stop(ada, &bob, &till, &path).await;
}

/// Sends a tell whose handler returns an error. No asker receives the error, so the error must be
/// logged exactly once.
async fn check_failing_tell(till: &RemoteRef) {
    let log = log::Log::start();
    till.tell(&Count { at_most: 0 }).unwrap();
    wait_until(|| log.text().contains("20000 are too many")).await;
    let text = log.text();
    let lines: Vec<_> = text.lines().filter(|line| line.contains("till.v1.Count")).collect();
    assert!(lines.len() == 1 && lines[0].contains(till.path().local()), "{text}");
}

/// Delivers a journal record whose handler returns an error. The record must stay unacknowledged,
/// and the follower must report the error.
async fn check_failing_record(ada: &Node, path: &ActorPath) {
    let jobs = ada.journal::<Count>("counts", &Store::in_memory()).unwrap();
    jobs.append(&Count { at_most: 0 }).await.unwrap();
    let follower = jobs.follow(&ada.resolve(path).unwrap()).start().unwrap();
    wait_until(|| follower.last_error().is_some_and(|error| error.ends_with("20000 are too many")))
        .await;
    assert_eq!(follower.confirmed(), 0);
    follower.stop();
}

/// Stops the actor, and checks that the watcher is notified, the path is unregistered and later
/// asks fail.
async fn check_stop(ada: &Node, bob: &Node, remote: &RemoteRef, path: &ActorPath) {
    let watch = tokio::spawn(remote.watch().into_future());
    // Send an ask after the watch request, to ensure that the watch is registered.
    drop(remote.ask::<_, Result<u32, String>>(&Count { at_most: 1 }, TIMEOUT).await);
    tokio::time::sleep(Duration::from_millis(50)).await;
    remote.tell(&Close { in_panic: false }).unwrap();
    assert_eq!(with_timeout(watch).await.unwrap().unwrap().cause, Cause::Stopped);
    assert!(!ada.directory().contains(path.local()));
    let late = remote.ask::<_, Result<u32, String>>(&Count { at_most: 1 }, TIMEOUT).await;
    assert_eq!(late, Err(AskError::Failed(Reason::UnknownPath)));
    assert!(dead_letters(ada, bob) > 0);
}

/// Waits until the actor's node has received a recently started watch. The first ask establishes
/// the link, and the reply to the second ask confirms the arrival of the watch request.
async fn wait_until_watched(remote: &RemoteRef) {
    for _ in 0..2 {
        drop(with_timeout(remote.ask::<_, ()>(&Add(0), TIMEOUT)).await);
    }
}

/// Shuts down the node while the till at `path` has queued messages, and checks that the till
/// handles all of them first.
async fn check_shutdown_drains(ada: &Node, path: ActorPath, sleeps: &AtomicU32) {
    queue_sleeps(ada, path, 60, 5).await;
    let report = ada.shutdown(TIMEOUT).await;
    assert_eq!((sleeps.load(Ordering::SeqCst), report.unhandled), (60, 0));
}

/// Shuts down the node while the till has more work than the timeout allows, and checks that the
/// report counts the unhandled messages.
async fn check_shutdown_counts_unhandled(ada: &Node, path: ActorPath) {
    queue_sleeps(ada, path, 10, 3_600_000).await;
    let report = ada.shutdown(Duration::from_millis(400)).await;
    assert_eq!(report.unhandled, 10);
}

async fn queue_sleeps(ada: &Node, path: ActorPath, sleeps: u64, millis: u64) {
    let bob = start().await;
    let remote = bob.resolve(path).unwrap();
    for _ in 0..sleeps {
        remote.tell(&Sleep(millis)).unwrap();
    }
    wait_until(|| ada.stats().tells_received >= sleeps).await;
}

async fn start() -> Node {
    let node = Node::builder("Tills").listen(reserve_endpoint("tcp")).settings(Settings::local());
    node.start().await.unwrap()
}

/// Starts a cluster of one node, which needs no network and so can run in virtual time.
async fn start_alone() -> Node {
    Node::builder("Tills").listen("tcp://127.0.0.1:0").single_node().start().await.unwrap()
}

fn dead_letters(one: &Node, other: &Node) -> u64 {
    one.stats().dead_letters_total() + other.stats().dead_letters_total()
}

async fn wait_until(condition: impl Fn() -> bool) {
    with_timeout(async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
}

async fn with_timeout<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, future)
        .await
        .expect("the operation should complete before the timeout")
}

const TIMEOUT: Duration = Duration::from_secs(30);
