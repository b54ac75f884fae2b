//! Golden stores in which limited tasks wait. The released version wrote them, by running
//! [`fill`] on a new store.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tellwire::entity::{MessageOrigin, Span};
use tokio::sync::Semaphore;
use tokio::time::sleep;

use super::workshop::{
    Booth, CONCURRENCY, CUSTOMERS, Command, Customer, PARTS, Paint, SHARDS, fill, host_customers,
};
use crate::fixtures::{Backend, WAIT, eventually, single_node};
use crate::formats::unpack;

#[tokio::test]
async fn golden_file_runs_its_tasks_within_their_limit() {
    check(&unpack("tests/golden/store-6-tasks.lz4")).await;
}

#[tokio::test]
async fn golden_dump_runs_its_tasks_within_their_limit() {
    let Some(backend) = Backend::database() else { return };
    backend.sql(&fs::read_to_string("tests/golden/postgres-2-tasks.sql").unwrap());
    check(&backend).await;
}

#[tokio::test]
async fn new_store_behaves_like_the_golden_stores() {
    for backend in Backend::all() {
        let node = single_node().await;
        fill(&node, &backend.open().await, WAIT).await.unwrap();
        node.shutdown(WAIT).await;
        drop(node);
        check(&backend).await;
    }
}

async fn check(backend: &Backend) {
    let node = single_node().await;
    let store = backend.open().await;
    let customers = host_customers(&node, &store).unwrap();
    let booth = Arc::new(Booth { gate: Semaphore::new(0), starts: 0.into() });
    let tasks = node.tasks_of(Paint(Arc::clone(&booth))).shards(SHARDS).persist_in(&store);
    let tasks = tasks.start().unwrap();
    let starts = || booth.starts.load(Ordering::SeqCst);

    // The cancelled tasks end, and the others remain in the store.
    let origins = async || {
        let messages = tasks.pending("limit/booth").await.unwrap();
        Vec::from_iter(messages.into_iter().map(|message| message.origin))
    };
    let origins = eventually(async || Some(origins().await).filter(|all| all.len() == 6)).await;
    assert!(origins.iter().all(|origin| *origin == MessageOrigin::Task), "{origins:?}");

    // Each task that ends lets exactly one further task start.
    for expected in CONCURRENCY as usize..=6 {
        eventually(async || (starts() >= expected).then_some(())).await;
        // A start beyond the limit has no event to wait for.
        sleep(Duration::from_millis(100)).await;
        assert_eq!(starts(), expected);
        booth.gate.add_permits(1);
    }
    booth.gate.add_permits(1);

    for key in CUSTOMERS {
        let customer = node.entity_of::<Customer>(key);
        let read = async || customer.read(WAIT).await.unwrap().filter(|it| it.outcomes.len() == 4);
        let mut account = eventually(read).await;
        account.outcomes.sort_unstable();
        assert_eq!(account.outcomes, [(1, Some(10)), (2, Some(20)), (3, Some(30)), (4, None)]);

        // The stored reply answers a repetition. The handler would reply with 2.
        let repeated = customer.ask_once("first", &Command::Order(vec![9]), WAIT).await.unwrap();
        assert_eq!((repeated, account.orders), (1, 1));

        let rows = customer.read_rows(PARTS, Span::all(), WAIT).await.unwrap().entries;
        let parts = Vec::from_iter(rows.into_iter().map(|row| row.value.unwrap()));
        assert_eq!(parts, ["part 1", "part 2", "part 3", "part 4"]);

        let pending = customers.pending(key).await.unwrap();
        let origins = Vec::from_iter(pending.into_iter().map(|message| message.origin));
        assert_eq!(origins, [MessageOrigin::Reminder("warranty".to_owned())]);
    }
}
