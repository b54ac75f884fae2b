//! Tests of entity persistence in PostgreSQL: an entity resumes with its stored state on any node.
#![expect(clippy::print_stdout, reason = "the test reads the output of its child process")]

use std::env;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tellwire::Node;
use tellwire::Store;
use tellwire::address::Address;
use tellwire::diagnostic::{Code, Subject};
use tellwire::entity::{Entities, EntitiesError};
use tellwire::node::Context;
use tellwire::settings::Preset;
use tellwire::testkit::{Postgres, Process, processes, reserve_endpoint};
use tokio::time::{Instant, sleep};

use super::relay::Relay;
use crate::common::diagnostics::wait_for;
use crate::fixtures::{eventually, single_node};
use crate::store_fixtures::{database, server};

const TIMEOUT: Duration = Duration::from_secs(60);
/// The message that takes an entity a second to handle.
const SLOW: u64 = 1_000;
/// The number of messages that the entities of this process have started to handle.
static STARTED: AtomicU64 = AtomicU64::new(0);

async fn start(seed: Option<Address>, url: &str) -> (Node, Entities) {
    let node = Node::builder("Test").preset(Preset::Local).listen(reserve_endpoint("tcp"));
    #[cfg(feature = "admin")]
    let node = node.admin(tellwire::node::Peers::Trusted);
    let node = node.start().await.unwrap();
    node.cluster().join([seed.unwrap_or(node.address())]).await.unwrap();
    node.cluster().when_up().await.unwrap();
    let add = async |sum: &mut u64, number: u64, cx: &mut Context| {
        STARTED.fetch_add(1, Ordering::Relaxed);
        if number == SLOW {
            sleep(Duration::from_secs(1)).await;
        }
        *sum += number;
        if cx.is_ask() { cx.reply(sum) } else { Ok(()) }
    };
    let store = Store::connect(url).await.unwrap();
    let entities = node.entities_with("sum", 0_u64, add).shards(16).persist_in(&store);
    let entities = entities.start().unwrap();
    (node, entities)
}

/// Starts two nodes in this process and a third in a child process. Also returns the key of an
/// entity hosted by the child process.
async fn start_three(url: &str) -> (Vec<(Node, Entities)>, Process, String) {
    let mut here = vec![start(None, url).await];
    let seed = here[0].0.address();
    here.push(start(Some(seed.clone()), url).await);
    let process = Process::this_test("postgres::entities::host_main", "host");
    let process = process.env(SEED, seed.to_string()).env(URL, url);
    let mut process = process.start().unwrap();
    let line = process.line(|line| line.starts_with("at "), TIMEOUT).await.unwrap();
    let there: Address = line["at ".len()..].parse().unwrap();
    for key in (0..).map(|key| key.to_string()).cycle() {
        if here[0].0.entity("sum", &key).location().as_ref() == Some(&there) {
            return (here, process, key);
        }
        sleep(Duration::from_millis(1)).await;
    }
    unreachable!()
}

/// The entry point of the child process, which hosts entities until the test ends.
///
/// For each key received as a command, the process sends the entity a slow ask followed by 100
/// tells, and prints the outcome.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "entry point of a child process, not a test"]
async fn host_main() {
    let (Ok(seed), Ok(url)) = (env::var(SEED), env::var(URL)) else { return };
    let mut commands = processes::orders();
    let (node, entities) = start(Some(seed.parse().unwrap()), &url).await;
    println!("\nat {}", node.address());
    while let Some(key) = commands.recv().await {
        let entity = node.entity("sum", &key);
        let epochs = entities.shards();
        let target = entity.clone();
        let asking = tokio::spawn(async move { target.ask::<u64, u64>(&SLOW, TIMEOUT).await });
        while STARTED.load(Ordering::Relaxed) == 0 {
            sleep(Duration::from_millis(1)).await;
        }
        for _ in 0..100 {
            entity.tell(&1_u64).unwrap();
        }
        println!("\nbegun");
        let answer = asking.await.unwrap();
        while epochs.iter().any(|epoch| entities.shards().contains(epoch)) {
            sleep(Duration::from_millis(1)).await;
        }
        let started = STARTED.load(Ordering::Relaxed);
        println!("\nended: {started} begun, answered: {}", answer.is_ok());
    }
}

async fn add_to_all(node: &Node) -> Vec<u64> {
    let mut sums = Vec::new();
    for key in 0..40 {
        let entity = node.entity("sum", &format!("key \0{key}"));
        sums.push(entity.ask::<u64, u64>(&1, TIMEOUT).await.unwrap());
    }
    sums
}

#[tokio::test(flavor = "multi_thread")]
async fn entity_states_survive_handoff_and_cluster_restart() {
    let Some(url) = database() else { return };
    let (first, entities) = start(None, &url).await;
    assert_eq!(add_to_all(&first).await, [1; 40]);
    let (second, others) = start(Some(first.address()), &url).await;
    while others.shards().len() < 8 {
        sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(add_to_all(&second).await, [2; 40]);
    entities.stop(TIMEOUT).await;
    assert_eq!(add_to_all(&first).await, [3; 40]);
    first.shutdown(Duration::from_secs(5)).await;
    second.shutdown(Duration::from_secs(5)).await;
    // The states survive a restart of the whole cluster.
    let (third, _entities) = start(None, &url).await;
    assert_eq!(add_to_all(&third).await, [4; 40]);
}

/// Guarantee: durable-state.
#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_state_survives_host_crash() {
    let Some(url) = database() else { return };
    let (here, mut process, key) = start_three(&url).await;
    let entity = here[0].0.entity("sum", &key);
    for sum in 1..=50 {
        assert_eq!(entity.ask::<u64, u64>(&1, TIMEOUT).await, Ok(sum));
    }
    process.kill().await.unwrap();
    assert_eq!(entity.repeat_lost_asks().ask::<u64, u64>(&1, TIMEOUT).await, Ok(51));
}

/// Guarantee: state-fencing.
#[tokio::test(flavor = "multi_thread")]
async fn paused_host_overwrites_no_state_and_handles_no_more_messages() {
    let Some(url) = database() else { return };
    let (here, mut process, key) = start_three(&url).await;
    let entity = here[0].0.entity("sum", &key).repeat_lost_asks();
    process.say(&key).await.unwrap();
    process.line(|line| line == "begun", TIMEOUT).await.unwrap();
    process.pause().await.unwrap();
    assert_eq!(
        entity.ask::<u64, u64>(&1, TIMEOUT).await,
        Ok(1),
        "the new owner should handle the ask"
    );
    process.resume().await.unwrap();
    let ended = process.line(|line| line.starts_with("ended"), TIMEOUT).await.unwrap();
    assert_eq!(ended, "ended: 1 begun, answered: false");
    assert_eq!(entity.ask::<u64, u64>(&1, TIMEOUT).await, Ok(2));
}

#[tokio::test(flavor = "multi_thread")]
async fn second_cluster_on_a_database_waits_until_the_first_has_stopped() {
    let Some(url) = database() else { return };
    let (first, _entities) = start(None, &url).await;
    let ask = async |node: &Node| node.entity("sum", "a").ask::<u64, u64>(&1, TIMEOUT).await;
    assert_eq!(ask(&first).await, Ok(1));
    let (second, others) = start(None, &url).await;
    wait_for(&second, Code::EntityStoreConflict, |problem| {
        problem.subject == Subject::entities("sum")
    })
    .await;
    assert_eq!((ask(&first).await, others.shards()), (Ok(2), vec![]));
    first.shutdown(Duration::from_secs(5)).await;
    assert_eq!(ask(&second).await, Ok(3));
}

#[tokio::test(flavor = "multi_thread")]
async fn host_that_loses_its_connection_hands_off_its_shards() {
    let Some(server) = server() else { return };
    let url = server.database().unwrap();
    let relay = Relay::start(server.socket(), &url).await;
    let (first, connected) = start(None, &url).await;
    let (_second, cut_off) = start(Some(first.address()), relay.url()).await;
    let owns = async |entities: &Entities, shards: usize| {
        let deadline = Instant::now() + TIMEOUT;
        while entities.shards().len() != shards {
            assert!(Instant::now() < deadline, "{:?}", entities.shards());
            sleep(Duration::from_millis(10)).await;
        }
    };
    owns(&cut_off, 8).await;
    assert_eq!(add_to_all(&first).await, [1; 40]);
    relay.set_closed(true);
    owns(&connected, 16).await;
    assert_eq!(add_to_all(&first).await, [2; 40]);
    relay.set_closed(false);
    owns(&cut_off, 8).await;
    assert_eq!(add_to_all(&first).await, [3; 40]);
}

#[tokio::test(flavor = "multi_thread")]
async fn shard_owner_lost_in_failover_is_recorded_with_next_write() {
    let Some(url) = database() else { return };
    let (node, _entities) = start(None, &url).await;
    let ask = async || node.entity("sum", "a").ask::<u64, u64>(&1, TIMEOUT).await;
    let run = |sql| server().unwrap().run(&url, sql).unwrap();
    assert_eq!(ask().await, Ok(1));
    run("DELETE FROM tellwire.shards");
    assert_eq!(ask().await, Ok(2));
    assert_eq!(run("SELECT number > 0 FROM tellwire.shards"), "t");
}

#[tokio::test(flavor = "multi_thread")]
async fn host_without_the_database_runs_no_entities_while_the_others_are_away() {
    let Some(url) = database() else { return };
    let (node, entities) = start(None, &url).await;
    let ask = async |timeout| node.entity("sum", "a").ask::<u64, u64>(&1, timeout).await;
    assert_eq!(ask(TIMEOUT).await, Ok(1));
    let other = Node::builder("Test").preset(Preset::Local).listen("tcp://127.0.0.1:0");
    let other = other.seeds([node.address()]).start().await.unwrap();
    let add = async |sum: &mut u64, _: u64, cx: &mut Context| cx.reply(sum);
    let in_memory = other.entities_with("sum", 0_u64, add).in_memory().shards(16).start().unwrap();
    let problem = wait_for(&other, Code::EntityHostMismatch, |problem| {
        problem.subject == Subject::entities("sum")
    })
    .await;
    assert!(problem.message.contains(other.address().as_str()), "{problem}");
    entities.stop(TIMEOUT).await;
    assert!(ask(Duration::from_secs(3)).await.is_err());
    assert_eq!(in_memory.shards(), []);
    let _restarted = start(Some(node.address()), &url).await;
    assert_eq!(ask(TIMEOUT).await, Ok(2));
}

#[tokio::test(flavor = "multi_thread")]
async fn second_database_is_refused_after_a_restart_until_it_is_reclaimed() {
    let Some((first, second)) = database().zip(database()) else { return };
    let (winner, _entities) = start(None, &first).await;
    assert_eq!(winner.entity("sum", "a").ask::<u64, u64>(&1, TIMEOUT).await, Ok(1));
    let (loser, _entities) = start(Some(winner.address()), &second).await;
    let records = "SELECT count(*) FROM tellwire.about WHERE value LIKE 'hosting change %'";
    let count = |url: &str| server().unwrap().run(url, records).unwrap();
    eventually(async || (count(&second) == "1").then_some(())).await;
    loser.shutdown(TIMEOUT).await;
    winner.shutdown(TIMEOUT).await;
    assert_eq!(count(&first), "0");

    let store = Store::connect(&second).await.unwrap();
    let node = single_node().await;
    let add = async |sum: &mut u64, _: u64, cx: &mut Context| cx.reply(sum);
    let host = || node.entities_with("sum", 0_u64, add).shards(16).persist_in(&store).start();
    assert!(matches!(host(), Err(EntitiesError::SecondHost { .. })));
    assert!(store.reclaim_kind("sum").await.unwrap());
    host().unwrap();
    assert_eq!(node.entity("sum", "a").ask::<u64, u64>(&1, TIMEOUT).await, Ok(0));
}

/// Starts a host of an empty database, which adds `number`, and then a host of a database in which
/// the sum is 500.
async fn start_after_mistaken_host(urls: [&str; 2], number: u64) -> [(Node, Entities); 2] {
    let [mistaken, rightful] = urls;
    let (node, _entities) = start(None, rightful).await;
    assert_eq!(add(&node, 500).await, 500);
    node.shutdown(TIMEOUT).await;
    let first = start(None, mistaken).await;
    assert_eq!(add(&first.0, number).await, number);
    let second = start(Some(first.0.address()), rightful).await;
    [first, second]
}

async fn add(node: &Node, number: u64) -> u64 {
    node.entity("sum", "a").ask(&number, TIMEOUT).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_database_gives_way_to_a_database_with_data() {
    let Some((mistaken, rightful)) = database().zip(database()) else { return };
    let [(node, _first), (_node, second)] =
        start_after_mistaken_host([&mistaken, &rightful], 0).await;
    eventually(async || (second.shards().len() == 16).then_some(())).await;
    assert_eq!(add(&node, 0).await, 500);
}

#[tokio::test(flavor = "multi_thread")]
async fn two_databases_with_data_are_refused_until_one_is_reclaimed() {
    let Some((mistaken, rightful)) = database().zip(database()) else { return };
    let urls = [mistaken.as_str(), rightful.as_str()];
    let hosts = start_after_mistaken_host(urls, 20).await;
    let run = |url, sql| server().unwrap().run(url, sql).unwrap();
    let names = urls.map(|url| run(url, "SELECT current_database()"));
    let records = "SELECT count(*) FROM tellwire.about WHERE value LIKE 'hosting change %'";
    for ((node, entities), url) in hosts.iter().zip(urls) {
        wait_for(node, Code::EntityHostMismatch, |problem| {
            names.iter().all(|name| problem.detail.iter().any(|detail| detail.contains(name)))
        })
        .await;
        let is_refused = || entities.shards().is_empty() && run(url, records) == "1";
        eventually(async || is_refused().then_some(())).await;
    }
    // The first node keeps the cluster running, and with it the claims of both databases.
    let [(node, first), (_node, second)] = hosts;
    first.stop(TIMEOUT).await;
    second.stop(TIMEOUT).await;
    assert!(Store::connect(&rightful).await.unwrap().reclaim_kind("sum").await.unwrap());
    let _host = start(Some(node.address()), &rightful).await;
    assert_eq!(add(&node, 0).await, 500);
}

/// Stops the database server for `duration`, and checks that asks wait during a short outage and
/// fail during a long outage.
async fn check_outage(duration: Duration) {
    let Some(server) = Postgres::start().unwrap() else { return };
    let url = server.database().unwrap();
    let (node, _entities) = start(None, &url).await;
    let ask = async |key: &str| node.entity("sum", key).ask::<u64, u64>(&1, 2 * TIMEOUT).await;
    assert_eq!((ask("active").await, ask("other").await), (Ok(1), Ok(1)));
    server.crash().unwrap();
    let started = Instant::now();
    let outage = async {
        #[cfg(feature = "admin")]
        {
            let admin = tellwire::admin::Admin::new(&node, &node.address()).unwrap();
            while !admin
                .diagnostics()
                .await
                .unwrap()
                .iter()
                .any(|problem| problem.code == Code::StoreWriteFailed)
            {
                sleep(Duration::from_millis(10)).await;
            }
        }
        sleep(duration).await;
        server.start_again().unwrap();
    };
    let ((), active, new) = tokio::join!(outage, ask("active"), ask("new"));
    let next = if duration < Duration::from_secs(30) {
        assert_eq!((active, new), (Ok(2), Ok(1)), "after {:?}", started.elapsed());
        3
    } else {
        let error = active.unwrap_err().to_string();
        assert!(error.contains("store postgres:"), "{error}");
        2
    };
    assert_eq!((ask("active").await, ask("other").await), (Ok(next), Ok(2)));
}

#[tokio::test(flavor = "multi_thread")]
async fn asks_wait_during_short_database_outage() {
    check_outage(Duration::from_secs(3)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn asks_fail_during_long_database_outage_without_losing_state() {
    check_outage(Duration::from_secs(40)).await;
}

const SEED: &str = "ENTITIES_SEED";
const URL: &str = "ENTITIES_URL";
