//! Updating and purging entities from outside.

use std::fs;

use tellwire::entity::{EditError, Query};
use tellwire::event::Reason;
use tellwire::node::AskError;
use tellwire::transport::InProcessNetwork;
use tellwire::{Node, Store};
use tokio::task::JoinSet;

use super::account::Step::{Add, Fail, Gate, Post, Remind, Request};
use super::account::{Ledger, Probe, Steps};
use super::bank::{Bank, Options, SECOND, Site, start_kinds};
use super::indexes::{indexed, keys};
use super::reads::next;
use crate::fixtures::{Backend, WAIT, eventually};
use crate::formats::{dump, path};

on_stores!(update_reaches_the_entity_its_index_and_its_observers: simulated, file, postgres);
async fn update_reaches_the_entity_its_index_and_its_observers(site: Site) {
    let bank = Bank::widest(site, indexed()).await;
    let accounts = &bank.kinds[0];
    let set = async |key, balance| {
        accounts.update(key, WAIT, |ledger: &mut Ledger| ledger.balance = balance).await
    };
    for key in ["ada", "bob", "eve"] {
        assert_eq!(set(key, 7).await, Err(EditError::NotFound));
        bank.run(key, &[Add(1)]).await;
        let mut states = bank.account(key).observe(WAIT).await.unwrap();
        assert_eq!(next(&mut states).await, Some(1));
        set(key, 7).await.unwrap();
        assert_eq!(bank.account(key).ask(&Steps(vec![]), WAIT).await.unwrap().unwrap().balance, 7);
        assert_eq!(next(&mut states).await, Some(7));
    }
    assert!(matches!(set("ada", -2).await, Err(EditError::Failed(_))));
    assert!(matches!(accounts.replace("ada", &true, WAIT).await, Err(EditError::Failed(_))));
    assert!(matches!(
        accounts.update("ada", WAIT, |_: &mut bool| {}).await,
        Err(EditError::Decode(_))
    ));
    assert_eq!(keys(&bank.node(), Query::index("digit").equals("7")).await, ["ada", "bob", "eve"]);
}

on_stores!(client_edits_only_an_editable_kind: simulated);
async fn client_edits_only_an_editable_kind(site: Site) {
    let bank = Bank::widest(site, Options::default()).await;
    let add = async |total: &mut u64, (): (), cx: &mut tellwire::node::Context| {
        *total += 1;
        cx.reply(total)
    };
    let counters = bank.node().entities_with("counter", 0, add).persist_in(&bank.store().await);
    counters.editable().start().unwrap();
    let client = super::ask_once::client(&bank, &bank.node()).await;
    let counter = client.entity("counter", "ada");
    assert_eq!(counter.update(WAIT, |_: &mut u64| {}).await, Err(EditError::NotFound));
    assert_eq!(counter.ask::<(), u64>(&(), WAIT).await, Ok(1));
    counter.update(WAIT, |total: &mut u64| *total += 10).await.unwrap();
    assert_eq!(counter.ask::<(), u64>(&(), WAIT).await, Ok(12));
    counter.purge(WAIT).await.unwrap();
    assert_eq!(counter.ask::<(), u64>(&(), WAIT).await, Ok(1));
    counter.erase(WAIT).await.unwrap();
    assert_eq!(counter.read::<u64>(WAIT).await, Ok(None));

    bank.run("ada", &[Add(1)]).await;
    let account = client.entity_of::<super::account::Account>("ada");
    assert_eq!(account.update(WAIT, |it| it.balance = 7).await, Err(EditError::NotEditable));
    assert_eq!(account.purge(WAIT).await, Err(EditError::NotEditable));
    bank.account("ada").update(WAIT, |it| it.balance += 1).await.unwrap();
    assert_eq!(bank.run("ada", &[]).await.balance, 2);

    bank.node().entities_with("volatile", 0, add).in_memory().start().unwrap();
    let volatile = bank.node().entity("volatile", "ada");
    assert_eq!(volatile.purge(WAIT).await, Err(EditError::NotHost));
    assert_eq!(volatile.update(WAIT, |_: &mut u64| {}).await, Err(EditError::NotHost));
}

on_stores!(updates_of_a_busy_entity_succeed_and_lose_no_turn: simulated, file, postgres);
/// Guarantee: safe-edits.
async fn updates_of_a_busy_entity_succeed_and_lose_no_turn(site: Site) {
    const MILLION: i64 = 1_000_000;
    let bank = Bank::widest(site, Options::default()).await;
    bank.run("ada", &[Add(1)]).await;
    let mut tasks = JoinSet::new();
    for _ in 0..8 {
        let ada = bank.account("ada");
        tasks.spawn(async move {
            let mut added = 1;
            while ada.ask(&Steps(vec![Add(1)]), WAIT).await.unwrap().unwrap().balance < 8 * MILLION
            {
                added += 1;
            }
            added
        });
        let accounts = bank.kinds[0].clone();
        tasks.spawn(async move {
            accounts
                .update("ada", WAIT, |ledger: &mut Ledger| ledger.balance += MILLION)
                .await
                .unwrap();
            MILLION
        });
    }
    let added: i64 = tasks.join_all().await.iter().sum();
    assert_eq!(bank.run("ada", &[]).await.balance, 1 + added);
}

#[tokio::test(start_paused = true)]
async fn edit_that_times_out_behind_a_turn_is_dropped() {
    let bank = Bank::single(Site::simulated(), Options::default()).await;
    bank.account("ada").tell(&Steps(vec![Add(1), Gate])).unwrap();
    eventually(async || (bank.probe.waiting() == 1).then_some(())).await;
    assert!(matches!(bank.kinds[0].purge("ada", SECOND).await, Err(EditError::Failed(_))));
    bank.probe.open_gate();
    assert_eq!(bank.run("ada", &[]).await.balance, 1);
}

#[tokio::test(start_paused = true)]
async fn every_edit_behind_a_stuck_turn_names_the_turn() {
    let bank = Bank::cluster(Site::simulated(), Options::default()).await;
    let accounts = &bank.kinds[0];
    let keys = ["ada", "bob", "eve", "joe"];
    for (count, key) in (1..).zip(keys) {
        bank.run(key, &[Add(1), Post(key.into(), vec![Gate])]).await;
        eventually(async || (bank.probe.waiting() == count).then_some(())).await;
        let first = accounts.purge(key, 5 * SECOND).await;
        let second = accounts.purge(key, 5 * SECOND).await;
        let (long, equal, short) = tokio::join!(
            accounts.erase(key, 5 * SECOND),
            accounts.purge(key, 5 * SECOND),
            accounts.update(key, SECOND, |ledger: &mut Ledger| ledger.balance = 7),
        );
        for result in [first, second, long, equal, short] {
            let is_named = matches!(&result, Err(EditError::Failed(text)) if text.contains("turn"));
            assert!(is_named, "{result:?}");
        }
    }
    bank.probe.open_gate();
    for key in keys {
        assert_eq!(bank.settled(key).await.balance, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn update_on_a_new_host_does_not_read_the_wrong_store() {
    let network = InProcessNetwork::new();
    let host = async |address: &str| {
        let node = Node::builder("Test").transport(network.clone()).listen(address);
        let node = node.seeds(["mem://first:1"]).start().await.unwrap();
        let kinds = start_kinds(&node, &Store::in_memory(), &Probe::new(), Options::default());
        (node, kinds)
    };
    let (_first, kinds) = host("mem://first:1").await;
    kinds[0].replace("ada", &Ledger::default(), WAIT).await.unwrap();
    let (_second, kinds) = host("mem://second:1").await;
    assert_eq!(kinds[0].update("ada", WAIT, |_: &mut Ledger| {}).await, Err(EditError::NotHost));
}

#[tokio::test(start_paused = true)]
async fn owner_accepts_edits_only_from_hosts() {
    const PURGE: &[u8] = b"\x07account\x03ada\x02\x00";
    let bank = Bank::cluster(Site::simulated(), Options::default()).await;
    bank.run("ada", &[Add(1)]).await;
    bank.kinds[0].clone().stop(WAIT).await;
    tokio::time::sleep(10 * SECOND).await;
    let path = format!("{}/system/entity-edits", bank.owner("ada").await);
    for (sender, is_host) in [(2, false), (1, true)] {
        let node = bank.network.node(sender).unwrap();
        let service =
            node.resolve(path.as_str()).unwrap().sent_by(&node.path("/user/tool").unwrap());
        let answer = service.ask_encoded("bincode:tellwire.v1.Edit", PURGE, WAIT).await;
        assert_eq!(answer.err(), (!is_host).then_some(AskError::Failed(Reason::MailboxGone)));
        assert_eq!(bank.account("ada").read(WAIT).await.unwrap().is_none(), is_host);
    }
}

on_stores!(purge_leaves_no_trace: simulated, file, postgres);
/// Guarantee: safe-edits.
async fn purge_leaves_no_trace(site: Site) {
    const KEY: &str = "erased-customer";
    let mut bank = Bank::single(site, Options { max_attempts: 1, ..indexed() }).await;
    bank.once(KEY, "first", &[Add(1), Remind(60 * WAIT, vec![]), Post(KEY.into(), vec![Fail])])
        .await
        .unwrap()
        .unwrap();
    eventually(async || bank.kinds[0].parked().await.unwrap().pop()).await;
    bank.options = Options { retry_delay: 60 * WAIT, ..indexed() };
    bank.restart_all().await;
    // The messages and the receipts each need more than one commit.
    let calls = (0..1_100).map(|id| {
        let account = bank.account(KEY);
        async move {
            account
                .ask_once(&id.to_string(), &Steps(vec![Post(KEY.into(), vec![Fail])]), WAIT)
                .await
                .unwrap()
        }
    });
    JoinSet::from_iter(calls).join_all().await;
    bank.once("other", "kept", &[Add(2), Request(KEY.into(), vec![Fail], vec![])])
        .await
        .unwrap()
        .unwrap();

    bank.kinds[0].purge(KEY, WAIT).await.unwrap();
    assert_eq!(bank.account(KEY).read(WAIT).await, Ok(None));
    assert_eq!(bank.kinds[0].pending(KEY).await.unwrap(), []);
    assert_eq!(keys(&bank.node(), Query::index("digit")).await, ["other"]);
    assert!(bank.outcomes("other", 1).await[0].is_err());
    assert!(dump_of(&bank).await.is_none_or(|dump| dump.contains("kept") && !dump.contains(KEY)));
    assert_eq!(bank.once(KEY, "first", &[Add(5)]).await.unwrap().unwrap().balance, 5);
}

pub(super) async fn dump_of(bank: &Bank) -> Option<String> {
    match &bank.site {
        Site::Simulated(..) => None,
        Site::Real(Backend::Database { server, url }) => Some(dump(server, url, &[])),
        Site::Real(Backend::File(_)) => {
            let backup = Backend::file();
            bank.store().await.back_up(path(&backup)).await.unwrap();
            Some(String::from_utf8_lossy(&fs::read(path(&backup)).unwrap()).into_owned())
        }
    }
}
