//! Tests that a wait for another session's lock occupies neither the leases nor a pooler.

use tellwire::testkit::Postgres;
use tellwire::{Node, Store};

use super::relay::Relay;
use super::{OpenTransaction, node, numbers, pooler};
use crate::common::{LONG, until, within};
use crate::directory::host_counters;
use crate::store_fixtures::server;

/// Creates a store, and returns its URL. The sequence `timeout` is for [`RECORD_TIMEOUT`].
async fn prepare(server: &Postgres, sql: &str) -> String {
    let url = server.database().unwrap();
    drop(Store::connect(&url).await.unwrap());
    server.run(&url, &format!("CREATE SEQUENCE timeout MINVALUE 0; {sql}")).unwrap();
    url
}

fn last_timeout(server: &Postgres, url: &str) -> u64 {
    server.run(url, "SELECT last_value FROM timeout").unwrap().parse().unwrap()
}

#[tokio::test]
async fn row_of_a_node_is_written_with_a_lock_timeout_and_apart_from_the_leases() {
    let Some(server) = server() else { return };
    let triggers = "CREATE TABLE writes (name text, operation text, session int, timeout text); \
        CREATE FUNCTION record() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
            INSERT INTO public.writes \
                VALUES (TG_TABLE_NAME, TG_OP, pg_backend_pid(), current_setting('lock_timeout')); \
            RETURN coalesce(NEW, OLD); \
        END $$; \
        CREATE TRIGGER record BEFORE INSERT OR DELETE ON tellwire.nodes \
            FOR EACH ROW EXECUTE FUNCTION record(); \
        CREATE TRIGGER record BEFORE INSERT OR UPDATE ON tellwire.leases \
            FOR EACH ROW EXECUTE FUNCTION record()";
    let url = prepare(server, triggers).await;
    let run = |sql: &str| server.run(&url, sql).unwrap();
    let node = Node::builder("Shop").listen("127.0.0.1:0").database(&url).start().await.unwrap();
    until("the cluster", || run("SELECT count(cluster) FROM tellwire.nodes") == "1").await;
    node.shutdown(LONG).await;

    let limited = "SELECT operation, bool_and(timeout <> '0') FROM writes WHERE name = 'nodes' \
        GROUP BY 1 ORDER BY 1";
    let shared = "SELECT FROM writes GROUP BY session HAVING count(DISTINCT name) > 1";
    let shared = run(&format!("SELECT EXISTS ({shared})"));
    assert_eq!((run(limited).as_str(), shared.as_str()), ("DELETE|t\nINSERT|t", "f"));
}

#[tokio::test]
async fn locked_entity_is_retried_with_a_short_timeout_after_slow_calls() {
    let Some(server) = server() else { return };
    let trigger = format!(
        "CREATE FUNCTION obstruct() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
            IF NEW.key = 'locked' THEN {RECORD_TIMEOUT}; RAISE lock_not_available; END IF; \
            PERFORM pg_sleep(0.7); RETURN NEW; \
        END $$; \
        CREATE TRIGGER obstruct BEFORE INSERT ON tellwire.entities \
            FOR EACH ROW EXECUTE FUNCTION obstruct()"
    );
    let url = prepare(server, &trigger).await;
    let node = Node::builder("Shop").listen("127.0.0.1:0").database(&url).start().await.unwrap();
    host_counters(&node);
    node.entity("counter", "slow").ask::<u64, u64>(&1, LONG).await.unwrap();
    node.entity("counter", "locked").tell(&1_u64).unwrap();
    until("a short timeout", || last_timeout(server, &url) == 10).await;
}

#[tokio::test]
async fn delay_on_the_way_to_the_server_does_not_prolong_the_lock_timeout() {
    let Some(server) = server() else { return };
    let trigger = format!(
        "CREATE FUNCTION record() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
            {RECORD_TIMEOUT}; RETURN NEW; \
        END $$; \
        CREATE TRIGGER record BEFORE INSERT ON tellwire.records \
            FOR EACH ROW EXECUTE FUNCTION record()"
    );
    let url = prepare(server, &trigger).await;
    let relay = Relay::start(server.socket(), &url).await;
    let store = Store::connect(relay.url()).await.unwrap();
    let node = node().await;
    let texts = node.journal::<String>("texts", &store).unwrap();
    texts.append(&String::new()).await.unwrap();
    relay.slow_down();
    // The upload takes a second, which would result in the longest timeout.
    texts.append(&"x".repeat(200_000)).await.unwrap();
    texts.append(&String::new()).await.unwrap();
    assert!((500..5_000).contains(&last_timeout(server, &url)));
}

#[tokio::test]
async fn pooler_survives_the_cancellation_of_a_query() {
    let Some(server) = server() else { return };
    let url = server.database().unwrap();
    let folder = tempfile::tempdir().unwrap();
    let Some((_pooler, pooled)) = pooler::start(&url, folder.path()).await else { return };
    check_cancellation(server, &url, &pooled).await;
}

/// Checks that the server cancels a read through `store_url` that waits for a lock, and that the
/// read's retry succeeds.
pub(super) async fn check_cancellation(server: &Postgres, url: &str, store_url: &str) {
    let (_node, journal) = numbers(store_url).await;
    journal.append(&7).await.unwrap();
    let lock = OpenTransaction::begin(url, "BEGIN; LOCK TABLE tellwire.records").await;
    let read = tokio::spawn(async move { journal.records(1).next().await });
    let waiting = "SELECT pid, query_start FROM pg_stat_activity \
        WHERE datname = current_database() AND wait_event_type = 'Lock' ORDER BY query_start";
    let waiting = || server.run(url, waiting).unwrap();
    until("the read", || !waiting().is_empty()).await;
    let first = waiting();
    let first = first.lines().next().unwrap();
    until("the cancellation", || !waiting().contains(first)).await;
    lock.end().await;
    assert_eq!(within("the retry", read).await.unwrap().unwrap().unwrap().message, 7);
}

/// A statement that records the lock timeout in milliseconds, even if its call is rolled back.
const RECORD_TIMEOUT: &str = "PERFORM setval('public.timeout', setting::bigint) FROM pg_settings WHERE name = 'lock_timeout'";
