//! Tests of the resource usage of the PostgreSQL store with long journals, large records and
//! long-running transactions.

use tellwire::Store;
use tellwire::node::Context;
use tellwire::testkit::Postgres;

use super::relay::Relay;
use super::{OpenTransaction, node, numbers, rounds};
use crate::common::{LONG, until, within};
use crate::store_fixtures::server;

/// Appends `records` records individually, and returns the number of pages that the server
/// accessed.
async fn pages_accessed(server: &Postgres, url: &str, records: u64) -> u64 {
    let page_count = || {
        let sql =
            "SELECT blks_hit + blks_read FROM pg_stat_database WHERE datname = current_database()";
        server.run(url, sql).unwrap().parse::<u64>().unwrap()
    };
    let before = page_count();
    let (node, journal) = numbers(url).await;
    for number in 0..records {
        journal.append(&number).await.unwrap();
    }
    drop((node, journal));
    wait_for_statistics(server, url).await;
    page_count() - before
}

/// Waits until all store connections have closed. A connection flushes its statistics on closing.
async fn wait_for_statistics(server: &Postgres, url: &str) {
    let open = "SELECT count(*) FROM pg_stat_activity \
        WHERE datname = current_database() AND application_name = 'tellwire'";
    until("the store's connections to close", || server.run(url, open).unwrap() == "0").await;
}

#[tokio::test]
async fn catching_up_reads_each_row_at_most_four_times() {
    const RECORDS: u64 = 4_000;
    let Some(server) = server() else { return };
    let node = node().await;
    let url = server.database().unwrap();
    let texts = node.journal::<String>("texts", &Store::connect(&url).await.unwrap()).unwrap();
    texts.append_all(&vec!["x".repeat(1_800); 4_000]).await.unwrap();
    server.run(&url, "ANALYZE").unwrap();
    let actor = node.spawn("/user/reader", async |_: String, _: &mut Context| {}).unwrap();
    let follower = texts.follow(&node.resolve(actor.path()).unwrap()).start().unwrap();
    within("all records", follower.when_confirmed(RECORDS)).await;
    node.shutdown(LONG).await;
    drop((follower, actor, texts, node));
    wait_for_statistics(server, &url).await;
    let sql =
        "SELECT idx_tup_fetch + seq_tup_read FROM pg_stat_user_tables WHERE relname = 'records'";
    let read: u64 = server.run(&url, sql).unwrap().parse().unwrap();
    assert!(read <= 4 * RECORDS, "{read} rows were read");
}

#[tokio::test]
async fn append_cost_stays_constant_while_old_transaction_is_open() {
    const RECORDS_PER_ROUND: u64 = 500;
    let Some(server) = server() else { return };
    let url = server.database().unwrap();
    drop(Store::connect(&url).await.unwrap());
    let old = "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM tellwire.records";
    let old = OpenTransaction::begin(&url, old).await;
    let first = pages_accessed(server, &url, RECORDS_PER_ROUND).await;
    pages_accessed(server, &url, u64::from(rounds(3)) * RECORDS_PER_ROUND).await;
    let last = pages_accessed(server, &url, RECORDS_PER_ROUND).await;
    old.end().await;
    assert!(last <= 2 * first, "{first} pages in the first round, {last} in the last round");
}

#[tokio::test]
async fn reader_buffers_at_most_two_large_records() {
    const SIZE: usize = 8 << 20;
    let Some(server) = server() else { return };
    let url = server.database().unwrap();
    let relay = Relay::start(server.socket(), &url).await;
    let node = node().await;
    let count = rounds(5) as usize;
    let texts = node.journal::<String>("texts", &Store::connect(&url).await.unwrap()).unwrap();
    for _ in 0..count {
        texts.append(&"x".repeat(SIZE)).await.unwrap();
    }
    let texts = node.journal::<String>("texts", &Store::connect(relay.url()).await.unwrap());
    let mut records = texts.unwrap().records(1);
    for number in 1..=count {
        let record = within("a record", records.next()).await.unwrap().unwrap();
        assert_eq!(record.message.len(), SIZE);
        // Records already returned belong to the caller, and do not count toward the limit.
        let received = relay.bytes_from_server();
        let returned = number * SIZE;
        assert!(
            received < returned + 2 * SIZE,
            "{received} bytes were received for {number} records"
        );
    }
    assert_eq!(records.next().await, Ok(None));
}

#[tokio::test]
async fn follower_reads_large_record_that_outlasts_response_timeout() {
    let Some(server) = server() else { return };
    let relay = Relay::start(server.socket(), &server.database().unwrap()).await;
    let node = node().await;
    let store = Store::connect(relay.url()).await.unwrap();
    let texts = node.journal::<String>("texts", &store).unwrap();
    texts.append(&"x".repeat(2_200_000)).await.unwrap();
    relay.slow_down();
    let actor = node.spawn("/user/reader", async |_: String, _: &mut Context| {}).unwrap();
    let follower = texts.follow(&node.resolve(actor.path()).unwrap()).start().unwrap();
    within("the record", follower.when_confirmed(1)).await;
}

#[tokio::test]
async fn large_record_is_written_although_upload_outlasts_write_timeout() {
    let Some(server) = server() else { return };
    let relay = Relay::start(server.socket(), &server.database().unwrap()).await;
    let node = node().await;
    let store = Store::connect(relay.url()).await.unwrap();
    let texts = node.journal::<String>("texts", &store).unwrap();
    texts.append(&String::new()).await.unwrap();
    relay.slow_down();
    let calls = relay.calls();
    assert_eq!(texts.append(&"x".repeat(6_400_000)).await, Ok(2));
    assert_eq!(relay.calls(), calls + 1);
}
