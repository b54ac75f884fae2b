//! Tests of what entities cost the database while nothing happens.

use std::time::{Duration, Instant};

use tellwire::prelude::*;
use tellwire::settings::Preset;
use tellwire::testkit::Postgres;
use tellwire::transport::InProcessNetwork;
use tokio::time::sleep;

use super::relay::Relay;
use crate::common::{LONG, until};
use crate::fixtures::single_node;
use crate::store_fixtures::server;

#[tokio::test]
async fn idle_kinds_share_their_polls_and_still_find_reminders_without_hints() {
    const KINDS: u64 = 30;
    let settings = ["shared_preload_libraries=pg_stat_statements"];
    let Some(server) = Postgres::start_with(&settings).unwrap() else { return };
    let url = server.database().unwrap();
    let run = |sql: &str| server.run(&url, sql).unwrap();
    run("CREATE EXTENSION pg_stat_statements");
    let store = Store::connect(&url).await.unwrap();
    let node = single_node().await;
    let remind = async |_: &mut u64, is_request: bool, cx: &mut Context| -> Result<(), BoxError> {
        if is_request {
            cx.set_reminder("expiry", Schedule::after(Duration::from_secs(86_400)), &false)?;
            cx.reply(&())?;
        }
        Ok(())
    };
    let kinds = Vec::from_iter((0..KINDS).map(|number| format!("kind-{number}")));
    for kind in &kinds {
        node.entities_with(kind, 0, remind).shards(16).persist_in(&store).start().unwrap();
    }
    for kind in &kinds {
        node.entity(kind, "ada").ask::<_, ()>(&true, LONG).await.unwrap();
    }
    let calls = |pattern: &str| -> u64 {
        let sql = "SELECT coalesce(sum(calls), 0) FROM pg_stat_statements WHERE query LIKE";
        run(&format!("{sql} '%{pattern}%'")).parse().unwrap()
    };
    // After the first poll, each kind knows that it is quiet.
    sleep(POLL_INTERVAL + Duration::from_secs(2)).await;
    run("SELECT pg_stat_statements_reset()");
    sleep(POLL_INTERVAL + Duration::from_secs(1)).await;
    assert_eq!(calls("due_keys"), 0);
    for pattern in ["wanted.most", "tellwire.write_7", "tellwire.take_7"] {
        assert!((1..KINDS).contains(&calls(pattern)), "{} of {pattern}", calls(pattern));
    }

    run("UPDATE tellwire.pending SET due = 1");
    until("the reminders", || run("SELECT count(*) FROM tellwire.pending") == "0").await;
}

#[tokio::test]
async fn many_hosts_write_the_lease_of_a_kind_as_rarely_as_one() {
    const HOSTS: usize = 15;
    let Some(server) = server() else { return };
    let url = server.database().unwrap();
    let run = |sql: &str| server.run(&url, sql).unwrap();
    let mut stores = Vec::new();
    for _ in 0..3 {
        stores.push(Store::connect(&url).await.unwrap());
    }
    let network = InProcessNetwork::new();
    let mut nodes = Vec::<Node>::new();
    for number in 0..HOSTS {
        let builder = Node::builder("Test").preset(Preset::Lan).transport(network.clone());
        // All nodes share one thread, so disable the failover traffic that this test does not need.
        let builder = builder.setting("failover.enabled", "false").unwrap();
        let node = builder.listen(format!("mem://node-{number:02}:1")).start().await.unwrap();
        node.cluster().join([nodes.first().unwrap_or(&node).address()]).await.unwrap();
        nodes.push(node);
    }
    until("the cluster", || nodes.iter().all(|node| node.cluster().members().len() == HOSTS)).await;
    let hosts = Vec::from_iter(nodes.iter().zip(stores.iter().cycle()).map(|(node, store)| {
        let counters = node.entities_with("counter", 0, async |_: &mut u64, (): (), _: &mut _| {});
        counters.shards(16).persist_in(store).start().unwrap()
    }));
    until("the rebalance", || hosts.iter().all(|host| !host.shards().is_empty())).await;
    run("CREATE TABLE renewals (was_expired boolean); \
         CREATE FUNCTION record() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
         INSERT INTO renewals VALUES (OLD.until < clock_timestamp()); RETURN NULL; END $$; \
         CREATE TRIGGER record AFTER UPDATE ON tellwire.leases FOR EACH ROW \
         WHEN (OLD.name = 'tellwire/entities/counter') EXECUTE FUNCTION record()");

    // The lease depends on no particular host.
    for node in nodes.drain(..2) {
        node.shutdown(LONG).await;
    }
    run("DELETE FROM renewals");
    let started = Instant::now();
    sleep(Duration::from_secs(10)).await;
    let renewals: u64 = run("SELECT count(*) FROM renewals").parse().unwrap();
    assert!((2..started.elapsed().as_secs()).contains(&renewals), "{renewals} renewals");
    assert_eq!(run("SELECT count(*) FROM renewals WHERE was_expired"), "0");
}

#[tokio::test]
async fn observer_of_an_unchanged_state_reads_only_its_version() {
    const SIZE: usize = 200_000;
    let Some(server) = server() else { return };
    let url = server.database().unwrap();
    let relay = Relay::start(server.socket(), &url).await;
    let store = Store::connect(relay.url()).await.unwrap();
    let node = single_node().await;
    let replace = async |state: &mut String, new: String, cx: &mut Context| {
        *state = new;
        cx.reply(&())
    };
    let rooms = node.entities_with("room", String::new(), replace);
    rooms.persist_in(&store).readable().start().unwrap();
    let room = node.entity("room", "hall");
    room.ask::<_, ()>(&"x".repeat(SIZE), LONG).await.unwrap();
    let before = relay.bytes_from_server();
    let _observer = room.observe::<String>(LONG).await.unwrap();
    // The first long poll follows the first read immediately.
    sleep(Duration::from_secs(2)).await;
    let bytes = relay.bytes_from_server() - before;
    assert!((SIZE..2 * SIZE).contains(&bytes), "{bytes} bytes");
}

const POLL_INTERVAL: Duration = Duration::from_secs(5);
