//! Actors of other frameworks behind a node: told, asked, held back, watched and stopped from
//! another node, over TCP.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

#[path = "adapters/actix_till.rs"]
mod actix_till;
#[cfg(feature = "entities")]
#[path = "adapters/entities.rs"]
mod entities;
#[path = "adapters/kameo_till.rs"]
mod kameo_till;
#[path = "common/log.rs"]
mod log;
#[path = "adapters/ractor_till.rs"]
mod ractor_till;
#[path = "adapters/ring.rs"]
mod ring;
#[path = "adapters/singletons.rs"]
mod singletons;
#[path = "adapters/starts.rs"]
mod starts;
#[path = "adapters/tower_till.rs"]
mod tower_till;

use std::future::{Future, IntoFuture};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tellwire::event::Reason;
use tellwire::node::AskError;
use tellwire::service::journal::Store;
use tellwire::service::watch::Cause;
use tellwire::{ActorPath, Node, RemoteRef, Settings};

/// Adds to what is in the till.
#[derive(Debug, Serialize, Deserialize, actix::Message)]
#[rtype(result = "()")]
struct Add(u32);

/// Asks what is in the till, if that is not more than expected.
#[derive(Debug, Serialize, Deserialize, actix::Message)]
#[rtype(result = "Result<u32, String>")]
struct Count {
    at_most: u32,
}

/// Takes so many milliseconds, and counts as one more.
#[derive(Debug, Serialize, Deserialize, actix::Message)]
#[rtype(result = "()")]
struct Rest(u64);

impl Rest {
    async fn take(&self, till: &mut Till) {
        tokio::time::sleep(Duration::from_millis(self.0)).await;
        till.has_rested();
    }
}

/// Stops the actor; by a panic if so.
#[derive(Debug, Serialize, Deserialize, actix::Message)]
#[rtype(result = "()")]
struct Close {
    in_panic: bool,
}

tellwire::remote_messages! {
    table TILL, codec = tellwire::codec::Bincode;
    "till.v1.Add" => Add,
    "till.v1.Count" => Count,
    "till.v1.Rest" => Rest,
    "till.v1.Close" => Close,
}

/// What all tills do.
#[derive(Debug, Default, Clone)]
struct Till {
    sum: u32,
    last: u32,
    /// How often it has rested, also for those who do not ask.
    rests: Arc<AtomicU32>,
    /// Counts it as running, if it is a singleton.
    _running: Option<Arc<singletons::Running>>,
}

impl Till {
    fn add(&mut self, number: u32) {
        assert_eq!(number, self.last + 1, "in order");
        self.last = number;
        self.sum += 1;
    }

    fn has_rested(&mut self) {
        self.sum += 1;
        self.rests.fetch_add(1, Ordering::SeqCst);
    }

    fn count(&self, at_most: u32) -> Result<u32, String> {
        if self.sum > at_most { Err(format!("{} are too many", self.sum)) } else { Ok(self.sum) }
    }
}

/// Does with a till at `path` all that can be done with an actor.
async fn use_till(ada: &Node, path: ActorPath) {
    let bob = start().await;
    let till = bob.resolve(&path).unwrap();
    let count =
        async |at_most| within(till.ask::<_, Result<u32, String>>(&Count { at_most }, LONG)).await;
    assert_eq!(count(1).await, Ok(Ok(0)));
    // Many times what its mailbox holds.
    for number in 1..=20_000 {
        within(till.send(&Add(number))).await.unwrap();
    }
    assert_eq!(count(20_000).await, Ok(Ok(20_000)));
    assert_eq!(count(1).await, Ok(Err("20000 are too many".to_owned())));
    assert_eq!(dead_letters(ada, &bob), 0);
    fail_with_a_tell(&till).await;
    fail_with_a_record(ada, &path).await;
    close(ada, &bob, &till, &path).await;
}

/// Tells it what it answers with an error, which nobody gets: so the log has it, once.
async fn fail_with_a_tell(till: &RemoteRef) {
    let log = log::Log::start();
    till.tell(&Count { at_most: 0 }).unwrap();
    until(|| log.text().contains("20000 are too many")).await;
    let text = log.text();
    let lines: Vec<_> = text.lines().filter(|line| line.contains("till.v1.Count")).collect();
    assert!(lines.len() == 1 && lines[0].contains(till.path().local()), "{text}");
}

/// Gives it a record of a journal that it answers with an error, and so has not handled. The
/// operator is told why.
async fn fail_with_a_record(ada: &Node, path: &ActorPath) {
    let jobs = ada.journal::<Count>("counts", &Store::in_memory()).unwrap();
    jobs.append(&Count { at_most: 0 }).await.unwrap();
    let follower = jobs.follow(&ada.resolve(path).unwrap()).start().unwrap();
    until(|| follower.trouble().is_some_and(|trouble| trouble.ends_with("20000 are too many")))
        .await;
    assert_eq!(follower.confirmed(), 0);
    follower.stop();
}

/// Stops an actor, and sees that everybody learns of it.
async fn close(ada: &Node, bob: &Node, there: &RemoteRef, path: &ActorPath) {
    let end = tokio::spawn(there.watch().into_future());
    // An ask behind the watch, so that it stands.
    drop(there.ask::<_, Result<u32, String>>(&Count { at_most: 1 }, LONG).await);
    tokio::time::sleep(Duration::from_millis(50)).await;
    there.tell(&Close { in_panic: false }).unwrap();
    assert_eq!(within(end).await.unwrap().unwrap().cause, Cause::Stopped);
    assert!(!ada.directory().contains(path.local()));
    let late = there.ask::<_, Result<u32, String>>(&Count { at_most: 1 }, LONG).await;
    assert_eq!(late, Err(AskError::Failed(Reason::UnknownPath)));
    assert!(dead_letters(ada, bob) > 0);
}

/// Waits until the node of an actor has heard of a watch that was begun a moment ago: with the
/// reply to an ask behind it. The one before that makes the link.
async fn when_watched(there: &RemoteRef) {
    for _ in 0..2 {
        drop(within(there.ask::<_, ()>(&Add(0), LONG)).await);
    }
}

/// Has a node shut down while the till at `path` still has work, which it does before.
async fn shut_down_at_work(ada: &Node, path: ActorPath, rests: &AtomicU32) {
    give_work(ada, path, 60, 5).await;
    let report = ada.shutdown(LONG).await;
    assert_eq!((rests.load(Ordering::SeqCst), report.unhandled), (60, 0));
}

/// The same with work that takes longer than there is time: the report counts it.
async fn leave_work_behind(ada: &Node, path: ActorPath) {
    give_work(ada, path, 10, 3_600_000).await;
    let report = ada.shutdown(Duration::from_millis(400)).await;
    assert_eq!(report.unhandled, 10);
}

async fn give_work(ada: &Node, path: ActorPath, rests: u64, millis: u64) {
    let bob = start().await;
    let there = bob.resolve(path).unwrap();
    for _ in 0..rests {
        there.tell(&Rest(millis)).unwrap();
    }
    until(|| ada.stats().tells_received >= rests).await;
}

async fn start() -> Node {
    let node = Node::builder("Tills").listen("tcp://127.0.0.1:0").settings(Settings::local());
    node.start().await.unwrap()
}

fn dead_letters(one: &Node, other: &Node) -> u64 {
    one.stats().dead_letters_total() + other.stats().dead_letters_total()
}

async fn until(done: impl Fn() -> bool) {
    within(async {
        while !done() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
}

async fn within<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(LONG, future).await.expect("it ends in time")
}

const LONG: Duration = Duration::from_secs(30);
