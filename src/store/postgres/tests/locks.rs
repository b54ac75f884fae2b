//! Tests that a lock which another session holds delays only the writes that need it.
#![expect(clippy::unwrap_used, reason = "a panic in a helper fails the test")]

use std::time::Duration;

use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{sleep, timeout};

use super::append;
use super::batches::change;
use crate::store::{Outcome, Store, StoreError, WriteOp};
use crate::testkit::Postgres;

/// A store with the journal `sales`, and two claimed shards with a state each.
struct Fixture {
    server: Postgres,
    url: String,
    store: Store,
}

impl Fixture {
    async fn start() -> Option<Self> {
        let server = Postgres::start_with(&["max_prepared_transactions=1"]).unwrap()?;
        let url = server.database().unwrap();
        let store = Store::connect(&url).await.unwrap();
        for (shard, key) in [(ORDERS, "order"), (CARTS, "cart")] {
            store.begin_epoch(&"carts".into(), shard.0, shard.1).await.unwrap();
            store.write(vec![change(key, shard, None, Some(0)), append("sales")]).await.unwrap();
        }
        Some(Self { server, url, store })
    }

    fn run(&self, sql: &str) -> String {
        self.server.run(&self.url, sql).unwrap()
    }

    fn hold(&self, statement: &str) {
        self.run(&format!("BEGIN; {statement}; PREPARE TRANSACTION 'held'"));
    }

    fn release(&self) {
        self.run("ROLLBACK PREPARED 'held'");
    }

    fn spawn(&self, ops: Vec<WriteOp>) -> JoinHandle<Result<Outcome, StoreError>> {
        let store = self.store.clone();
        tokio::spawn(async move { store.write(ops).await })
    }

    /// Returns the number of the writer's last successful call. Failed calls use up numbers too.
    fn last_call(&self) -> u64 {
        self.run("SELECT max(number) FROM tellwire.batches").parse().unwrap()
    }
}

#[tokio::test]
async fn writes_that_need_a_locked_journal_or_shard_are_set_aside_together() {
    const WRITES: u64 = 500;
    for (lock, name) in [
        ("SELECT FROM tellwire.journals FOR UPDATE", "journal `sales`"),
        ("LOCK TABLE tellwire.records IN SHARE MODE", "journal `sales`"),
        ("SELECT FROM tellwire.shards WHERE shard = 1 FOR UPDATE", "shard 1 of `carts`"),
    ] {
        let Some(fixture) = Fixture::start().await else { return };
        fixture.hold(lock);
        let order =
            |key: u64| vec![change(&key.to_string(), ORDERS, None, Some(1)), append("sales")];
        let mut orders = Vec::from_iter((0..WRITES).map(|key| fixture.spawn(order(key))));
        // This write needs no journal, but must follow the first write of its entity.
        orders.push(fixture.spawn(vec![change("7", ORDERS, Some(1), Some(2))]));
        let cart = fixture.spawn(vec![change("cart", CARTS, Some(0), Some(1))]);
        assert_eq!(cart.await.unwrap(), Ok(Outcome::Written(0)));
        let calls = fixture.last_call();
        assert!(calls < WRITES / 5, "{calls} calls were needed to pass the {name}");

        if name.starts_with("journal") && lock.starts_with("SELECT") {
            let reported = async {
                loop {
                    match fixture.store.backend().health().error() {
                        Some(error) => break error.to_string(),
                        None => sleep(Duration::from_millis(50)).await,
                    }
                }
            };
            let reported = timeout(Duration::from_secs(25), reported).await.unwrap();
            assert!(reported.contains(name), "{reported}");
        }
        fixture.release();
        for order in orders {
            assert!(matches!(order.await.unwrap(), Ok(Outcome::Written(_))));
        }
    }
}

#[tokio::test]
async fn locked_entity_delays_neither_its_journal_nor_its_shard() {
    let Some(fixture) = Fixture::start().await else { return };
    fixture.hold("SELECT FROM tellwire.entities WHERE key = 'order' FOR UPDATE");
    let locked = fixture.spawn(vec![change("order", ORDERS, Some(0), Some(1)), append("sales")]);
    let other = fixture.spawn(vec![change("other", ORDERS, None, Some(1)), append("sales")]);
    assert_eq!(other.await.unwrap(), Ok(Outcome::Written(3)));
    fixture.release();
    assert_eq!(locked.await.unwrap(), Ok(Outcome::Written(4)));
}

#[tokio::test]
async fn diagnostic_query_that_waits_for_a_lock_is_cancelled_on_the_server() {
    let Some(fixture) = Fixture::start().await else { return };
    fixture.hold("LOCK TABLE tellwire.aside");
    let store = fixture.store.clone();
    let count = move || store.backend().count_parked("sales", "billing", 1);
    spawn_blocking(count).await.unwrap().unwrap_err();
    let waiting = "SELECT count(*) FROM pg_stat_activity \
        WHERE wait_event_type = 'Lock' AND query LIKE 'SELECT count(*) FROM (%'";
    let cancelled = async {
        while fixture.run(waiting) != "0" {
            sleep(Duration::from_millis(250)).await;
        }
    };
    timeout(Duration::from_secs(60), cancelled).await.unwrap();
}

/// Two shards, each with its epoch.
const ORDERS: (u16, u64) = (1, 2);
const CARTS: (u16, u64) = (2, 2);
