//! Tests of the PostgreSQL store, which several nodes can share.

mod directory;
mod entities;
mod faults;
mod followers;
mod idle_cost;
mod keys;
mod leases;
mod libpq;
mod locks;
mod parked;
mod pooler;
mod processes;
pub(crate) mod relay;
mod resource_usage;
mod search_path;
mod tls;

use std::time::{Duration, Instant};

use tellwire::Node;
use tellwire::journal::{Journal, JournalError, Store, StoreError};
use tokio::runtime::Runtime;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::timeout;

use crate::common::log::Log;
use crate::common::{Net, until, within};
use crate::store_fixtures::{database, server};

/// Returns the number of repetitions for a test: the value of `TELLWIRE_ROUNDS` if set, and
/// otherwise `default`.
fn rounds(default: u32) -> u32 {
    std::env::var("TELLWIRE_ROUNDS").map_or(default, |rounds| rounds.parse().unwrap())
}

async fn node() -> Node {
    Net::Tcp.builder().start().await.unwrap()
}

/// Opens the journal `numbers` on a new node with its own store connection.
async fn numbers(url: &str) -> (Node, Journal<u64>) {
    let node = node().await;
    let store = Store::connect(url).await.unwrap();
    let journal = node.journal("numbers", &store).unwrap();
    (node, journal)
}

/// A transaction of another database client, which stays open until the test calls `end`.
struct OpenTransaction {
    url: String,
    session: JoinHandle<std::io::Result<String>>,
}

impl OpenTransaction {
    /// Runs `sql` in a separate session, and returns once the statements have executed and the
    /// session is sleeping.
    async fn begin(url: &str, sql: &str) -> Self {
        let task_url = url.to_owned();
        let sql = format!("{sql}; SELECT pg_sleep(3600)");
        let session = spawn_blocking(move || server().unwrap().run(&task_url, &sql));
        let transaction = Self { url: url.to_owned(), session };
        until("the transaction", || transaction.query_activity("count(*)") == "1").await;
        transaction
    }

    async fn end(self) {
        assert_eq!(
            self.query_activity("pg_terminate_backend(pid)"),
            "t",
            "the transaction should still be open"
        );
        assert!(self.session.await.unwrap().is_err());
    }

    fn query_activity(&self, expression: &str) -> String {
        let filter = "datname = current_database() AND wait_event = 'PgSleep'";
        let sql = format!("SELECT {expression} FROM pg_stat_activity WHERE {filter}");
        server().unwrap().run(&self.url, &sql).unwrap()
    }
}

#[test]
fn abandoned_read_does_not_delay_the_end_of_the_runtime() {
    let Some(server) = server() else { return };
    let url = server.database().unwrap();
    let relay_runtime = Runtime::new().unwrap();
    let relay = relay_runtime.block_on(relay::Relay::start(server.socket(), &url));
    let runtime = Runtime::new().unwrap();
    runtime.block_on(async {
        let (_node, journal) = numbers(relay.url()).await;
        journal.append(&7).await.unwrap();
        relay.set_closed(true);
        let mut records = journal.records(1);
        timeout(Duration::from_millis(500), records.next()).await.unwrap_err();
    });
    let dropped_at = Instant::now();
    drop(runtime);
    // A read is retried for 30 s while its caller waits.
    assert!(dropped_at.elapsed() < Duration::from_secs(20));
}

/// Guarantee: gapless-records.
#[tokio::test]
async fn concurrent_appends_on_two_nodes_are_gapless_and_in_commit_order() {
    let Some(url) = database() else { return };
    check_concurrent_writers(&url, 1_000).await;
}

/// Appends `per_writer` records from each of eight tasks on two nodes, while a third node reads the
/// records and checks their order.
async fn check_concurrent_writers(url: &str, per_writer: u64) {
    const WRITERS: u64 = 8;
    let (_first_node, first) = numbers(url).await;
    let (_second_node, second) = numbers(url).await;
    let (_reader_node, reader) = numbers(url).await;
    let mut writers = tokio::task::JoinSet::new();
    for writer in 0..WRITERS {
        let journal = if writer % 2 == 0 { first.clone() } else { second.clone() };
        writers.spawn(async move {
            let mut last = 0;
            for nth in 0..per_writer {
                let number = journal.append(&(writer * per_writer + nth)).await.unwrap();
                assert!(number > last);
                last = number;
            }
        });
    }
    let mut records = reader.records(1);
    let mut next = [0; 8];
    for expected in 1..=WRITERS * per_writer {
        let record = loop {
            match within("a record", records.next()).await.unwrap() {
                Some(record) => break record,
                None => tokio::time::sleep(Duration::from_millis(1)).await,
            }
        };
        assert_eq!(record.number, expected);
        let writer = usize::try_from(record.message / per_writer).unwrap();
        assert_eq!(
            record.message % per_writer,
            next[writer],
            "each record should appear once, in order"
        );
        next[writer] += 1;
    }
    while let Some(result) = writers.join_next().await {
        result.unwrap();
    }
    assert_eq!(records.next().await, Ok(None));
    assert_eq!(reader.newest().await, Ok(WRITERS * per_writer));
}

#[tokio::test]
async fn journal_type_mismatch_is_detected_on_first_use() {
    let Some(url) = database() else { return };
    let node = node().await;
    let store = Store::connect(&url).await.unwrap();
    node.journal::<String>("texts", &store).unwrap().append(&"ada".to_owned()).await.unwrap();
    let other = Store::connect(&url).await.unwrap();
    let texts = node.journal::<u64>("texts", &other).unwrap();
    let refused =
        Err(JournalError::OtherType { name: "texts".to_owned(), asked: "tellwire.v1.u64" });
    assert_eq!(texts.append(&7).await, refused);
    assert_eq!(texts.records(1).next().await.err(), refused.err());
    let transaction = other.transaction().append(&texts, &7).unwrap().commit().await;
    assert!(matches!(transaction, Err(StoreError::Away { .. })), "{transaction:?}");
    let right = node.journal::<String>("texts", &other).unwrap();
    assert_eq!(right.append(&"bob".to_owned()).await, Ok(2));
}

#[tokio::test]
async fn connect_errors_name_cause_and_hide_password() {
    // This test makes the server read-only for a moment, so it cannot share one.
    let Some(server) = tellwire::testkit::Postgres::start().unwrap() else { return };
    let url = server.database().unwrap();
    let database = url.rsplit('/').next().unwrap();
    server
        .run(
            &url,
            "CREATE ROLE guarded; CREATE ROLE clerk LOGIN PASSWORD 'secret' IN ROLE guarded; \
             CREATE ROLE guest LOGIN; \
             CREATE ROLE strict LOGIN; \
             ALTER ROLE strict SET default_transaction_isolation = 'serializable'",
        )
        .unwrap();
    for (user, expected) in [
        ("clerk:wrong-secret", "password"),
        ("guest", "GRANT"),
        ("strict", "default_transaction_isolation"),
        ("nobody", "nobody"),
    ] {
        let refused = Store::connect(&server.url(user, database)).await.unwrap_err().to_string();
        assert!(refused.contains(expected) && !refused.contains("secret"), "{refused}");
    }
    let wrong = server.url("clerk:wrong-secret", database);
    let (before, after) = wrong.rsplit_once('/').unwrap();
    let multi_host_error =
        Store::connect(&format!("{before},%2Fnowhere/{after}")).await.unwrap_err();
    let multi_host_error = multi_host_error.to_string();
    assert!(
        multi_host_error.contains("password") && multi_host_error.contains("/nowhere: "),
        "{multi_host_error}"
    );
    let open_error = Store::open(&wrong).unwrap_err().to_string();
    assert!(
        open_error.contains("Store::connect") && !open_error.contains("secret"),
        "{open_error}"
    );
    assert_eq!(server.run(&url, "SELECT to_regnamespace('tellwire')").unwrap(), "");
    server.run(&url, "GRANT CREATE ON DATABASE postgres TO clerk").unwrap();
    drop(Store::connect(&server.url("clerk:secret", "postgres")).await.unwrap());
    server
        .run(
            &url,
            "ALTER ROLE postgres IN DATABASE postgres SET default_transaction_read_only = on",
        )
        .unwrap();
    let refused =
        Store::connect(&server.url("postgres", "postgres")).await.unwrap_err().to_string();
    assert!(refused.contains("is read-only"), "{refused}");
    server
        .run(
            &server.url("postgres", "template1"),
            "ALTER ROLE postgres IN DATABASE postgres RESET ALL",
        )
        .unwrap();

    let log = Log::start();
    drop(Store::connect(&url).await.unwrap());
    assert_eq!(log.text().matches("`fsync` is off").count(), 1, "{}", log.text());
    server.run(&url, "UPDATE tellwire.about SET value = '99' WHERE name = 'version'").unwrap();
    let newer = Store::connect(&url).await.unwrap_err();
    assert!(matches!(newer, StoreError::Newer { version: 99, .. }), "{newer}");
}

#[tokio::test]
async fn node_with_different_lease_database_cannot_join() {
    let (Some(url), Some(other)) = (database(), database()) else { return };
    let start = async |url: &str| {
        let leases = Store::connect(url).await.unwrap().leases();
        Net::Tcp.builder().lease(leases).start().await.unwrap()
    };
    let nodes = [start(&url).await, start(&url).await, start(&other).await];
    let mut outcomes = Vec::new();
    for node in &nodes {
        node.cluster().join([nodes[0].address()]).await.unwrap();
        let outcome = within("an answer", node.cluster().when_up()).await;
        outcomes.push(outcome.err().map(|error| error.to_string().contains("lease.store")));
    }
    assert_eq!(outcomes, [None, None, Some(true)]);
}
