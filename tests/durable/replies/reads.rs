//! Reading and observing committed states.

use tellwire::diagnostic::Code;
use tellwire::entity::{Query, ReadError, StateStream};
use tellwire::node::Peers;
use tellwire::prelude::*;
use tellwire::testkit::SimulatedDatabase;
use tellwire::transport::InProcessNetwork;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::account::Step::{Add, Fail, Forget, Gate};
use super::account::{Account, Ledger, Steps};
use super::ask_once::client;
use super::bank::{Bank, Options, SECOND, Site};
use crate::fixtures::{WAIT, eventually, problem};

on_stores!(read_answers_during_a_long_turn: simulated, file, postgres);
async fn read_answers_during_a_long_turn(site: Site) {
    let bank = Bank::widest(site, Options::default()).await;
    let client = client(&bank, &bank.node()).await;
    let ada = client.entity_of::<Account>("ada");
    assert_eq!(ada.read(WAIT).await, Ok(None));
    let mut states = ada.observe(WAIT).await.unwrap();
    assert_eq!(next(&mut states).await, None);
    assert_eq!(bank.kinds[0].local_count(), 0);
    let committed = bank.run("ada", &[Add(1)]).await;
    ada.tell(&Steps(vec![Add(100), Gate, Fail])).unwrap();
    eventually(async || (bank.probe.waiting() == 1).then_some(())).await;
    assert_eq!(ada.read(WAIT).await, Ok(Some(committed)));
    assert_eq!(next(&mut states).await, Some(1));
    bank.probe.open_gate();
    bank.run("ada", &[Forget]).await;
    assert_eq!(next(&mut states).await, None);
}

on_stores!(observers_follow_commits_across_crashes_and_moves: simulated, postgres);
/// Guarantee: observer-order.
async fn observers_follow_commits_across_crashes_and_moves(site: Site) {
    let mut bank = Bank::cluster(site, Options::default()).await;
    for round in 1..=3 {
        let owner = bank.owner("ada").await;
        let member = bank.other_than(&owner);
        let nodes = [client(&bank, &member).await, member];
        let mut stalled = nodes[1].entity_of::<Account>("ada").observe(WAIT).await.unwrap();
        next(&mut stalled).await;
        let mut tasks = JoinSet::new();
        for node in &nodes {
            tasks.spawn(follow_to(
                node.entity_of::<Account>("ada").observe(WAIT).await.unwrap(),
                30 * round,
            ));
        }
        let ada = nodes[1].entity_of::<Account>("ada");
        tasks.spawn(async move {
            for id in 0..30 {
                assert!(ada.ask(&Steps(vec![Add(1_000), Fail]), WAIT).await.is_err());
                ada.ask_once(&format!("{round}/{id}"), &Steps(vec![Add(1)]), WAIT)
                    .await
                    .unwrap()
                    .unwrap();
                sleep(SECOND / 100).await;
            }
        });
        sleep(SECOND / 10).await;
        if round == 2 {
            bank.restart(&owner).await;
        } else {
            bank.crash(&owner).await;
        }
        tasks.join_all().await;
        assert_eq!(next(&mut stalled).await, Some(30 * round));
    }
}

#[tokio::test(start_paused = true)]
async fn changes_arrive_promptly_and_new_observers_start_at_the_current_state() {
    let bank = Bank::cluster(Site::simulated(), Options::default()).await;
    let client = client(&bank, &bank.node()).await;
    for key in ["ada", "bob", "eve", "joe"] {
        let account = client.entity_of::<Account>(key);
        let mut first = account.observe(SECOND * 10).await.unwrap();
        sleep(12 * SECOND).await;
        for balance in 1..10 {
            bank.run(key, &[Add(1)]).await;
            if balance > 3 {
                assert_eq!(next(&mut account.observe(WAIT).await.unwrap()).await, Some(balance));
            }
            timeout(SECOND / 10, first.until(|ledger| ledger.balance == balance))
                .await
                .unwrap()
                .unwrap();
        }
    }
    sleep(12 * SECOND).await;
    for node in bank.network.nodes().iter().chain([&client]) {
        assert_eq!(node.stats().dead_letters, []);
    }
}

#[tokio::test(start_paused = true)]
async fn observers_do_not_delay_a_shutdown_and_end_without_hosts() {
    let bank = Bank::cluster(Site::simulated(), Options::default()).await;
    let client = client(&bank, &bank.node()).await;
    let mut streams = Vec::new();
    for (key, node) in (0..64).zip(bank.network.nodes().iter().chain([&client]).cycle()) {
        streams.push(node.entity_of::<Account>(&key.to_string()).observe(WAIT).await.unwrap());
    }
    for node in bank.network.nodes() {
        sleep(SECOND).await;
        let began = Instant::now();
        node.shutdown(WAIT).await;
        assert!(began.elapsed() < 4 * SECOND, "{:?}", began.elapsed());
    }
    for mut states in streams {
        assert!(matches!(states.until(|_| true).await, Err(ReadError::Route(_))));
        assert_eq!(states.next().await, None);
    }
}

on_stores!(observer_outlasts_an_outage_within_its_timeout: simulated, postgres);
async fn observer_outlasts_an_outage_within_its_timeout(site: Site) {
    let bank = Bank::single(site, Options::default()).await;
    let ada = bank.account("ada");
    let patient = ada.observe(WAIT).await.unwrap();
    bank.site.begin_outage();
    assert!(ada.read(SECOND).await.is_err());
    assert!(ada.observe(SECOND).await.is_err());
    bank.site.end_outage();
    bank.run("ada", &[Add(1)]).await;
    follow_to(patient, 1).await;
}

on_stores!(reads_need_readable_and_obey_only_from: simulated, file, postgres);
async fn reads_need_readable_and_obey_only_from(site: Site) {
    let bank = Bank::single(site, Options::default()).await;
    let node = bank.node();
    let store = bank.store().await;
    let kind = |name| node.entities_with(name, String::new(), set).shards(16).persist_in(&store);
    kind("private").start().unwrap();
    kind("internal").readable().only_from(Peers::Members).start().unwrap();
    let errors = async |node: &Node, kind| {
        let ada = node.entity(kind, "ada");
        [
            ada.read::<String>(WAIT).await.err(),
            ada.observe::<String>(WAIT).await.err(),
            node.find_in::<String>(kind, Query::all(), WAIT).await.err(),
        ]
    };
    assert_eq!(errors(&node, "private").await, [const { Some(ReadError::NotReadable) }; 3]);
    assert_eq!(errors(&node, "internal").await, [None, None, None]);
    let refused = errors(&client(&bank, &node).await, "internal").await;
    assert!(refused.iter().all(|error| matches!(error, Some(ReadError::Route(_)))), "{refused:?}");
}

on_stores!(large_states_are_paged_by_size_and_reported: file, postgres);
async fn large_states_are_paged_by_size_and_reported(site: Site) {
    let bank = Bank::single(site, Options::default()).await;
    let node = bank.node();
    let texts = node.entities_with("text", String::new(), set).shards(16).readable();
    texts.persist_in(&bank.store().await).start().unwrap();
    for key in 0..6 {
        let () =
            node.entity("text", &key.to_string()).ask(&"x".repeat(1_000_000), WAIT).await.unwrap();
    }
    let find = async |after| {
        node.find_in::<String>("text", Query::all().after(after), WAIT).await.unwrap()
    };
    let first = find(None).await;
    let second = find(first.next).await;
    assert_eq!((first.entries.len(), second.entries.len(), second.next), (4, 2, None));
    assert!(problem(&node, Code::EntityStateLarge).await.is_some());
}

#[tokio::test(start_paused = true)]
async fn observed_keys_are_limited_and_shared() {
    let mut settings = tellwire::settings::Settings::default();
    settings.outbox.max_asks = 32;
    let node = Node::builder("Test").settings(settings).transport(InProcessNetwork::new());
    let node = node.listen("mem://node:1").single_node().start().await.unwrap();
    node.entities_with("text", String::new(), set)
        .persist_in(&Store::in_memory())
        .readable()
        .start()
        .unwrap();
    let observe =
        async |key: u32| node.entity("text", &key.to_string()).observe::<String>(WAIT).await;
    let mut streams = Vec::new();
    for key in 0..100 {
        streams.push(observe(key % 8).await.unwrap());
    }
    assert_eq!(observe(8).await.unwrap_err(), ReadError::TooMany);
    drop(streams);
    observe(8).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn overload_refuses_queries_and_timeouts_name_the_callers_limit() {
    let database = SimulatedDatabase::new().latency(SECOND / 10);
    let bank = Bank::single(Site::Simulated(database, Vec::new()), Options::default()).await;
    bank.run("ada", &[Add(1)]).await;
    let query = async |node: Node| node.find::<Account>(Query::all(), SECOND).await.map(drop);
    let results = JoinSet::from_iter((0..1_500).map(|_| query(bank.node()))).join_all().await;
    for expected in
        [Ok(()), Err(ReadError::TooMany), Err(ReadError::Route(AskError::Timeout(SECOND).into()))]
    {
        assert!(results.contains(&expected), "{expected:?}");
    }
    sleep(SECOND).await;
    assert_eq!(query(bank.node()).await, Ok(()));
}

async fn set(state: &mut String, text: String, cx: &mut Context) {
    *state = text;
    cx.reply(&()).unwrap();
}

pub(super) async fn next(states: &mut StateStream<Ledger>) -> Option<i64> {
    Some(timeout(WAIT, states.next()).await.unwrap().unwrap().unwrap()?.balance)
}

/// Asserts that the balance rises with each item, and ends at `last`.
async fn follow_to(mut states: StateStream<Ledger>, last: i64) {
    let mut previous = next(&mut states).await;
    while previous != Some(last) {
        let balance = next(&mut states).await;
        assert!(previous < balance && balance <= Some(last), "{balance:?} after {previous:?}");
        previous = balance;
    }
}
