//! Idempotent asks with fingerprints.

use std::time::{Duration, UNIX_EPOCH};
use std::{env, fs};

use tellwire::bindings::EntityRefExt;
use tellwire::entity::AskOnceError::{self, FingerprintMismatch};
use tellwire::node::Encoded;
use tellwire::prelude::*;
use tellwire::testkit::TestClock;
use tellwire::transport::InProcessNetwork;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::account::Step::{Add, Fail, Note};
use super::account::{Account, Probe, Steps};
use super::ask_once::client;
use super::bank::{Bank, Options, SECOND, Site, start_kinds};
use crate::fixtures::{Backend, WAIT};
use crate::formats::{format_version, path, unpack};

/// Adds an amount, which is also the fingerprint. Returns the balance.
async fn add(node: &Node, id: &str, amount: i64) -> Result<i64, AskOnceError> {
    let account = node.entity_of::<Account>("ada");
    let steps = Steps(vec![Add(amount), Note]);
    let reply = account.ask_once_with_fingerprint(id, &amount.to_le_bytes(), &steps, WAIT).await?;
    Ok(reply.unwrap().balance)
}

on_stores!(reused_id_with_another_fingerprint_is_refused: simulated, file, postgres);
/// Guarantee: ask-fingerprints.
async fn reused_id_with_another_fingerprint_is_refused(site: Site) {
    let mut bank = Bank::widest(site, Options::default()).await;
    assert_eq!(add(&bank.node(), "id", 5).await, Ok(5));
    bank.restart_all().await;
    let mut nodes = bank.network.nodes();
    nodes.push(client(&bank, &nodes[0]).await);
    for node in &nodes {
        assert_eq!(add(node, "id", 7).await, Err(FingerprintMismatch));
        assert_eq!(add(node, "id", 5).await, Ok(5));
    }
    assert_eq!(bank.probe.runs().len(), 1);
}

on_stores!(concurrent_calls_with_one_id_commit_one_fingerprint: simulated, file, postgres);
/// Guarantee: ask-fingerprints.
async fn concurrent_calls_with_one_id_commit_one_fingerprint(site: Site) {
    let bank = Bank::widest(site, Options::default()).await;
    let mut calls = JoinSet::new();
    for (index, node) in (0..40).zip(bank.network.nodes().into_iter().cycle()) {
        let amount = 1 + index % 4;
        calls.spawn(async move { (amount, add(&node, "id", amount).await) });
    }
    let results = calls.join_all().await;
    let balance = bank.run("ada", &[]).await.balance;
    for (amount, result) in results {
        assert_eq!(result, if amount == balance { Ok(balance) } else { Err(FingerprintMismatch) });
    }
    assert_eq!(bank.probe.runs().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn fingerprints_are_compared_only_if_both_calls_have_one() {
    let bank = Bank::single(Site::simulated(), Options::default()).await;
    let node = bank.node();
    assert_eq!(bank.once("ada", "plain", &[Add(1)]).await.unwrap().unwrap().balance, 1);
    assert_eq!(add(&node, "plain", 7).await, Ok(1));
    assert_eq!(add(&node, "checked", 2).await, Ok(3));
    assert_eq!(bank.once("ada", "checked", &[Add(7)]).await.unwrap().unwrap().balance, 3);

    let account = bank.account("ada");
    let failed = account.ask_once_with_fingerprint("failed", b"", &Steps(vec![Fail]), WAIT).await;
    assert!(matches!(failed, Err(AskOnceError::Failed(_))));
    assert_eq!(add(&node, "failed", 4).await, Ok(7));
}

#[tokio::test(start_paused = true)]
async fn typed_and_encoded_calls_share_their_fingerprints() {
    let bank = Bank::single(Site::simulated(), Options::default()).await;
    assert_eq!(add(&bank.node(), "id", 5).await, Ok(5));
    let account = bank.node().entity("account", "ada");
    let ask = async |amount: i64| {
        let form = Encoded { wire_name: "json:replies.v1.Steps".into(), payload: b"[]".into() };
        let fingerprint = amount.to_le_bytes();
        account
            .ask_once_encoded_with_fingerprint("id", &fingerprint, vec![form], vec![], WAIT)
            .await
    };
    assert!(!ask(5).await.unwrap().wire_name.contains(' '));
    assert_eq!(ask(7).await, Err(FingerprintMismatch));
}

/// A later release may add words to the stored format of a reply.
#[tokio::test]
async fn unknown_word_in_a_stored_reply_is_ignored() {
    let Some(backend) = Backend::database() else { return };
    let bank = Bank::single(Site::Real(backend), Options::default()).await;
    assert_eq!(add(&bank.node(), "id", 5).await, Ok(5));
    let copy = "INSERT INTO tellwire.receipts SELECT kind, 'bob', id, expires, \
        replace(format, ' @fingerprint=', ' @unknown='), reply FROM tellwire.receipts \
        RETURNING format";
    assert!(bank.site.sql(copy).unwrap().contains(" @unknown="));
    assert_eq!(bank.once("bob", "id", &[Add(7)]).await.unwrap().unwrap().balance, 5);
}

/// If `WRITE_GOLDEN` is set, the test writes its file first.
#[tokio::test(start_paused = true)]
async fn golden_file_keeps_a_fingerprint_and_a_clock_step() {
    const GOLDEN_FILE: &str = "tests/golden/store-4-fingerprints.lz4";
    const DAY: Duration = Duration::from_secs(86_400);
    let options = Options { keep_replies: DAY, ..Options::default() };
    let start = async |backend: &Backend, days: u32| {
        let clock = TestClock::new(UNIX_EPOCH + days * DAY);
        let builder = Node::builder("Test").transport(InProcessNetwork::new());
        let builder = builder.listen("mem://node:1").wall_clock(&clock).single_node();
        let node = builder.start().await.unwrap();
        start_kinds(&node, &backend.open().await, &Probe::new(), options);
        (node, clock)
    };
    if env::var_os("WRITE_GOLDEN").is_some() {
        let fresh = Backend::file();
        let (node, clock) = start(&fresh, 20_000).await;
        add(&node, "id", 5).await.unwrap();
        clock.step_ahead(3 * DAY);
        sleep(90 * SECOND).await;
        node.shutdown(WAIT).await;
        drop(node);
        assert_eq!(format_version(&fresh).await, 6);
        let bytes = fs::read(path(&fresh)).unwrap();
        fs::write(GOLDEN_FILE, lz4_flex::compress_prepend_size(&bytes)).unwrap();
    }
    let golden = unpack(GOLDEN_FILE);
    let (node, _clock) = start(&golden, 20_003).await;
    sleep(600 * SECOND).await;
    assert_eq!(add(&node, "id", 7).await, Err(FingerprintMismatch));
    assert_eq!(add(&node, "id", 5).await, Ok(5));
}
