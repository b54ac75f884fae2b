//! Deletions by age, while the clock steps forward.

use std::time::Duration;

use tellwire::entity::Query;
use tellwire::journal::Retention;
use tokio::time::sleep;

use super::account::Step::{Add, Post};
use super::account::Steps;
use super::bank::{Bank, Options, SECOND, Site};
use super::indexes::{indexed, keys};
use crate::deployments::set_server_offset;
use crate::fixtures::{Backend, WAIT, eventually, single_node};

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3_600);
const DAY: Duration = Duration::from_secs(86_400);
const STEP: Duration = Duration::from_secs(3 * 86_400);
const STEP_MS: i64 = 3 * 86_400_000;

async fn bank_in_file() -> Bank {
    let options = Options { keep_replies: DAY, ..Options::default() };
    Bank::single(Site::Real(Backend::file()), options).await
}

/// Returns the number of times that the payment with this ID has been applied.
async fn pay(bank: &Bank, id: &str) -> i64 {
    bank.once(id, id, &[Add(1)]).await.unwrap().unwrap().balance
}

/// Lets time pass, and then waits for the next deletion.
async fn pass(bank: &Bank, time: Duration) {
    bank.clock.advance(time).await.unwrap();
    sleep(2 * MINUTE).await;
}

#[tokio::test(start_paused = true)]
async fn forward_step_neither_shortens_nor_ends_the_retention_of_replies() {
    for is_undone in [false, true] {
        let bank = bank_in_file().await;
        assert_eq!(pay(&bank, "before").await, 1);
        bank.clock.step_ahead(STEP);
        sleep(10 * MINUTE).await;
        if is_undone {
            bank.clock.step_back(STEP);
            sleep(2 * MINUTE).await;
        }
        assert_eq!(pay(&bank, "after").await, 1);
        pass(&bank, 23 * HOUR).await;
        assert_eq!([pay(&bank, "before").await, pay(&bank, "after").await], [1, 1]);
        pass(&bank, HOUR).await;
        sleep(10 * MINUTE).await;
        assert_eq!([pay(&bank, "before").await, pay(&bank, "after").await], [2, 2]);
    }
}

#[tokio::test(start_paused = true)]
async fn reply_that_was_stored_while_the_clock_was_behind_outlives_the_correction() {
    let bank = bank_in_file().await;
    bank.clock.step_back(STEP);
    sleep(2 * MINUTE).await;
    assert_eq!(pay(&bank, "id").await, 1);
    bank.clock.step_ahead(STEP);
    sleep(10 * MINUTE).await;
    assert_eq!(pay(&bank, "id").await, 1);
}

/// Guarantee: receipt-expiry.
#[tokio::test(start_paused = true)]
async fn host_that_starts_after_a_step_ignores_it_too() {
    let mut bank = bank_in_file().await;
    assert_eq!(pay(&bank, "id").await, 1);
    for _ in 0..2 {
        bank.clock.step_ahead(STEP);
        sleep(2 * MINUTE).await;
        bank.restart_all().await;
        sleep(10 * MINUTE).await;
        assert_eq!(pay(&bank, "id").await, 1);
    }
    pass(&bank, DAY).await;
    sleep(10 * MINUTE).await;
    assert_eq!(pay(&bank, "id").await, 2);
}

/// Guarantee: receipt-expiry.
#[tokio::test]
async fn common_step_of_hosts_and_database_deletes_no_reply() {
    let Some(backend) = Backend::database() else { return };
    let options = Options { keep_replies: SECOND, ..Options::default() };
    let mut bank = Bank::single(Site::Real(backend), options).await;
    let add = Steps(vec![Add(1)]);
    let balance = async |bank: &Bank, key, wait| {
        Some(bank.account(key).ask_once("id", &add, wait).await.ok()?.ok()?.balance)
    };
    // An expired reply shows that a deletion has run.
    let wait_for_deletion = async |bank: &Bank| {
        let expired = "INSERT INTO tellwire.receipts VALUES ('old', 'old', 'old', 0, '', '')";
        bank.site.sql(expired);
        let count = "SELECT count(*) FROM tellwire.receipts WHERE kind = 'old'";
        eventually(async || bank.site.sql(count).filter(|count| count == "0")).await;
    };
    assert_eq!(balance(&bank, "ada", HOUR).await, Some(1));
    wait_for_deletion(&bank).await;

    let Site::Real(backend) = &bank.site else { unreachable!() };
    set_server_offset(backend, STEP_MS);
    bank.clock.step_ahead(STEP);
    // The host notices the step when it reads the post, and adopts the step a minute later.
    bank.run("bob", &[Post("bob".into(), vec![])]).await;
    bank.settled("bob").await;
    set_server_offset(backend, STEP_MS + 61_000);
    bank.clock.advance(61 * SECOND).await.unwrap();
    let recorded = "SELECT format FROM tellwire.receipts WHERE kind = '/clock'";
    eventually(async || bank.site.sql(recorded).filter(|format| !format.is_empty())).await;
    for _ in 0..2 {
        wait_for_deletion(&bank).await;
        assert_eq!(balance(&bank, "ada", HOUR).await, Some(1));
        bank.restart_all().await;
    }
}

#[tokio::test(start_paused = true)]
async fn forward_step_does_not_delete_an_undeclared_index() {
    let mut bank = Bank::single(Site::Real(Backend::file()), indexed()).await;
    bank.run("ada", &[Add(1)]).await;
    assert_eq!(keys(&bank.node(), Query::index("digit")).await, ["ada"]);
    bank.options = Options::default();
    bank.restart_all().await;
    let is_kept = async || {
        bank.node().find::<super::account::Account>(Query::index("digit"), WAIT).await.is_ok()
    };
    assert!(is_kept().await);
    bank.clock.step_ahead(STEP);
    sleep(15 * MINUTE).await;
    assert!(is_kept().await);
    pass(&bank, DAY).await;
    sleep(10 * MINUTE).await;
    assert!(!is_kept().await);
}

#[tokio::test]
async fn forward_step_of_a_database_deletes_no_young_record() {
    let Some(backend) = Backend::database() else { return };
    let node = single_node().await;
    let journal = node.journal::<u64>("visits", &backend.open().await).unwrap();
    for visit in 0..4 {
        journal.append(&visit).await.unwrap();
    }
    // Lets one record expire, and returns the number of records after its deletion.
    let expire = async |number: u64| {
        backend.sql(&format!("UPDATE tellwire.records SET time = 1 WHERE number = {number}"));
        journal.set_retention(Retention::For(DAY)).await.unwrap();
        let is_gone = format!("SELECT min(number) > {number} FROM tellwire.records");
        eventually(async || backend.sql(&is_gone).filter(|is_gone| is_gone == "t")).await;
        backend.sql("SELECT count(*) FROM tellwire.records").unwrap()
    };
    assert_eq!(expire(1).await, "3");
    set_server_offset(&backend, STEP_MS);
    assert_eq!(expire(2).await, "2");
}
