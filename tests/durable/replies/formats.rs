//! The stored formats of receipts, requests, tasks and outcomes.
//!
//! If `WRITE_GOLDEN` is set, the test of the golden dump writes its file first.

use std::{env, fs};

use tellwire::testkit::Postgres;

use super::account::Step::{Add, CancelAll, Gate, Post, Request, Start};
use super::account::{Account, Probe, Steps};
use super::bank::{Bank, Options, SECOND, Site, start_kinds};
use crate::fixtures::{Backend, WAIT, eventually, single_node};
use crate::formats::{dump, path, unpack};

const GOLDEN_FILE: &str = "tests/golden/store-4.lz4";
const GOLDEN_DUMP: &str = "tests/golden/postgres-2-receipts.sql";

#[tokio::test]
async fn golden_file_and_its_backup_keep_receipts_and_requests() {
    let golden = unpack(GOLDEN_FILE);
    let backup = Backend::file();
    golden.open().await.back_up(path(&backup)).await.unwrap();
    check(golden).await;
    check(backup).await;
}

#[tokio::test]
async fn golden_dump_keeps_receipts_and_requests() {
    let Some(backend) = Backend::database() else { return };
    if env::var_os("WRITE_GOLDEN").is_some() {
        fill(&backend).await;
        backend.sql("TRUNCATE tellwire.leases");
        let Backend::Database { server, url } = &backend else { unreachable!() };
        fs::write(GOLDEN_DUMP, dump(server, url, &[])).unwrap();
        backend.sql("DROP SCHEMA tellwire CASCADE");
    }
    backend.sql(&fs::read_to_string(GOLDEN_DUMP).unwrap());
    check(backend).await;
}

#[tokio::test]
async fn restoring_an_older_dump_does_not_revive_receipts() {
    let Some(backend) = Backend::database() else { return };
    fill(&backend).await;
    backend.sql("DELETE FROM tellwire.about WHERE name = 'receipts'");
    drop(backend.open().await);
    assert_eq!(backend.sql("SELECT count(*) FROM tellwire.receipts").unwrap(), "0");
}

#[tokio::test]
async fn migration_lets_a_restricted_role_use_receipts() {
    let Some(server) = Postgres::start().unwrap() else { return };
    let owner = server.url("postgres", "postgres");
    server.run(&owner, &fs::read_to_string("tests/golden/postgres-2.sql").unwrap()).unwrap();
    let grants = "CREATE ROLE billing LOGIN; GRANT USAGE ON SCHEMA tellwire TO billing; \
        GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA tellwire TO billing";
    server.run(&owner, grants).unwrap();
    drop(tellwire::Store::connect(&owner).await.unwrap());
    let url = server.url("billing", "postgres");
    let backend = Backend::Database { server: Box::new(server), url };
    fill(&backend).await;
    check(backend).await;
}

/// Leaves a receipt, two tasks, a cancellation, a request and an outcome in the store.
async fn fill(backend: &Backend) {
    let node = single_node().await;
    let options = Options { max_jobs: 0, ..Options::default() };
    let kinds = start_kinds(&node, &backend.open().await, &Probe::new(), options);
    let steps = vec![
        Add(1),
        Start(vec![]),
        CancelAll,
        Start(vec![Add(2)]),
        Post("ada".into(), vec![Gate]),
        Request("bob".into(), vec![Add(3)], vec![]),
        Request("eve".into(), vec![Gate, Add(4)], vec![]),
    ];
    node.entity_of::<Account>("ada").ask_once("id", &Steps(steps), WAIT).await.unwrap().unwrap();
    eventually(async || (kinds[0].pending("ada").await.unwrap().len() == 2).then_some(())).await;
    node.shutdown(SECOND).await;
}

async fn check(backend: Backend) {
    let bank = Bank::single(Site::Real(backend), Options::default()).await;
    bank.probe.open_gate();
    let outcomes = bank.outcomes("ada", 4).await.into_iter();
    let mut outcomes =
        Vec::from_iter(outcomes.map(|outcome| outcome.map_err(|end| end.is_cancelled)));
    outcomes.sort_unstable();
    assert_eq!(outcomes, [Ok(Some(2)), Ok(Some(3)), Ok(Some(4)), Err(true)]);
    let repeated = bank.once("ada", "id", &[Add(9)]).await.unwrap().unwrap();
    assert_eq!((repeated.balance, repeated.outcomes.len()), (1, 0));
}
