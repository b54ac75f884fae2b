//! Tests of journal delivery and of the diagnostics about followers.
#![expect(clippy::unwrap_used, reason = "a panic in a helper fails the test")]

mod closing;
#[cfg(feature = "entities")]
mod formats;
mod schemas;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::{self, SubscriberExt};

use super::{Journal, Retention, Store};
use crate::Node;
use crate::node::{Context, Delivery};
use crate::transport::InProcessNetwork;

async fn start() -> (Node, Store, Journal<u64>) {
    let node = Node::builder("Test")
        .transport(InProcessNetwork::new())
        .listen("mem://node:1")
        .start()
        .await
        .unwrap();
    let store = Store::in_memory();
    let numbers = node.journal("numbers", &store).unwrap();
    (node, store, numbers)
}

/// Returns the PostgreSQL server that these tests share, or `None` if PostgreSQL is not installed.
/// The server stops when the process exits.
#[cfg(all(feature = "postgres", feature = "testkit", unix))]
fn server() -> Option<&'static crate::testkit::Postgres> {
    use crate::testkit::Postgres;
    static SERVER: std::sync::OnceLock<Option<Postgres>> = std::sync::OnceLock::new();
    SERVER.get_or_init(|| Postgres::start().unwrap()).as_ref()
}

async fn wait_until(condition: impl Fn() -> bool) {
    while !condition() {
        sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn success_resets_backoff() {
    let (node, _store, numbers) = start().await;
    let fail_once = async |failed: &mut u64, number: u64, _: &mut Context| {
        let is_new = number % 50 == 0 && std::mem::replace(failed, number) != number;
        if is_new { Err("not now") } else { Ok(()) }
    };
    node.spawn_with("/user/moody", 0_u64, fail_once).unwrap();
    numbers.append_all(&(1..=2_000).collect::<Vec<_>>()).await.unwrap();
    let started = Instant::now();
    let follower = numbers.follow(&node.resolve("/user/moody").unwrap()).start().unwrap();
    assert!(follower.when_confirmed(2_000).await);
    assert!(started.elapsed() < Duration::from_secs(30), "{:?}", started.elapsed());
}

#[tokio::test(flavor = "multi_thread")]
async fn short_lived_journals_leave_bounded_number_of_positions() {
    let positions = Store::in_memory();
    let builder = Node::builder("Test")
        .transport(InProcessNetwork::new())
        .listen("mem://node:1")
        .offset_store(&positions);
    let node = builder.start().await.unwrap();
    node.spawn("/user/open", async |_: u64, _: &mut Context| {}).unwrap();
    // Simulate a store that has accumulated too many positions since its last trim.
    let (ops, surplus) = crate::store::excess_positions("");
    positions.write(ops).await.unwrap();
    let store = Store::in_memory();
    let open = node.resolve("/user/open").unwrap();
    for number in 0..super::receive::POSITIONS_PER_TRIM {
        let journal = node.journal::<u64>(&format!("made up {number}"), &store).unwrap();
        journal.append(&1).await.unwrap();
        let follower = journal.follow(&open).start().unwrap();
        assert!(follower.when_confirmed(1).await);
        follower.stop();
    }
    let trimmed = wait_until(|| !positions.backend().positions().contains_key(&surplus[0]));
    tokio::time::timeout(Duration::from_secs(60), trimmed).await.unwrap();
    assert!(positions.backend().positions().keys().any(|key| key.contains("made up 0\0")));
}

/// A tracing layer that collects the logged counts of missed records.
#[derive(Clone, Default)]
struct MissedCounts(Arc<Mutex<Vec<u64>>>);

impl<S: Subscriber> Layer<S> for MissedCounts {
    fn on_event(&self, event: &Event<'_>, _: layer::Context<'_, S>) {
        event.record(&mut self.clone());
    }
}

impl Visit for MissedCounts {
    fn record_u64(&mut self, field: &Field, value: u64) {
        if field.name() == "missed" {
            self.0.lock().push(value);
        }
    }

    fn record_debug(&mut self, _: &Field, _: &dyn fmt::Debug) {}
}

#[tokio::test]
async fn missed_records_are_logged_once_and_excluded_from_lag() {
    for is_group in [false, true] {
        let missed = MissedCounts::default();
        let subscriber = tracing_subscriber::registry().with(missed.clone());
        let _guard = tracing::subscriber::set_default(subscriber);
        let (node, store, numbers) = start().await;
        let late = node.resolve("/user/late").unwrap();
        let follow =
            if is_group { numbers.share(&node.group("late")) } else { numbers.follow(&late) };
        let follower = follow.start().unwrap();
        numbers.set_retention(Retention::Bytes(1)).await.unwrap();
        let is_last = || store.backend().first("numbers").unwrap() == numbers.last().unwrap();
        for _ in 0..3 {
            numbers.append_all(&[0; 2_000]).await.unwrap();
            wait_until(is_last).await;
        }
        wait_until(|| format!("{follower:?}").ends_with("waiting: 1 }")).await;
        if !is_group {
            // The follower may first have attempted a record that has since been deleted.
            wait_until(|| {
                follower.last_error().is_some_and(|error| error.starts_with("record 6000:"))
            })
            .await;
        }
        node.spawn("/user/late", async |_: u64, _: &mut Context| {}).unwrap();
        if is_group {
            node.group("late").join("/user/late").unwrap();
        }
        assert!(follower.when_confirmed(6_000).await);
        numbers.append(&0).await.unwrap();
        assert!(follower.when_confirmed(6_001).await);
        let logged = missed.0.lock().clone();
        // A group may have read some records before they were deleted.
        assert!(logged == [5_999] || is_group && logged.len() <= 2, "{logged:?}");
    }
}

#[tokio::test]
async fn busy_member_is_reported_as_still_processing_record() {
    let (node, _store, numbers) = start().await;
    let (mailbox, mut deliveries) = mpsc::channel::<Delivery<u64>>(8);
    let workers = node.group("workers");
    workers.join(node.register::<u64, _>("/user/slow", mailbox).unwrap()).unwrap();
    numbers.append(&7).await.unwrap();
    let previous = numbers.share(&workers).start().unwrap();
    let record = deliveries.recv().await.unwrap();
    previous.stop();
    let follower = numbers.share(&workers).start().unwrap();
    wait_until(|| follower.last_error().is_some()).await;
    let error = follower.last_error().unwrap();
    assert!(error.starts_with("record 1: the actor is still processing this record ("), "{error}");
    record.envelope.reply.unwrap().confirm();
}

#[cfg(feature = "admin")]
#[tokio::test(start_paused = true)]
async fn receiving_node_reports_stalled_actor_by_follower_name() {
    let (node, _store, numbers) = start().await;
    let hang = async |_: u64, _: &mut Context| std::future::pending::<()>().await;
    node.spawn("/user/printer", hang).unwrap();
    numbers.append_all(&[1, 2]).await.unwrap();
    let _follower = numbers.follow(&node.resolve("/user/printer").unwrap()).start().unwrap();
    sleep(Duration::from_secs(30)).await;
    let diagnostics = super::slow_actors(node.core());
    let follower_name = format!("{}/user/printer", node.address());
    let [stalled] = &diagnostics[..] else { panic!("{diagnostics:?}") };
    assert_eq!(stalled.code, crate::diagnostic::Code::JournalFollowerStalled);
    assert!(
        stalled.subject.name == "numbers" && stalled.message.contains(&follower_name),
        "{stalled}"
    );
}

#[tokio::test]
async fn record_that_causes_panic_is_parked_with_reason() {
    let (node, _store, numbers) = start().await;
    let fail = async |number: u64, _: &mut Context| assert_eq!(number, 0, "too much");
    node.spawn("/user/weak", fail).unwrap();
    numbers.append(&7).await.unwrap();
    let follow = numbers.follow(&node.resolve("/user/weak").unwrap());
    assert!(follow.max_attempts(1).start().unwrap().when_confirmed(1).await);
    assert_eq!(numbers.parked().await.unwrap()[0].why, "the actor panicked");
}
