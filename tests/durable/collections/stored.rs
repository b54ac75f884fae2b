//! Stored rows: their deletion, their copies, and builds that do not declare them.
//!
//! If `WRITE_GOLDEN` is set, the tests whose names start with `golden` write their files first.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};
use std::{env, fs};

use tellwire::diagnostic::Code;
use tellwire::entity::{Collection, StoredRole};
use tellwire::{Node, Store};
use tokio::time;

use super::{ALL, Host, KEY, LINES, NAMES, Notebook, Span, Step, put, rows};
use crate::fixtures::{Backend, WAIT, eventually, single_node};
use crate::formats::{dump, format_version, path, unpack};
use crate::store_copy::{copy, route};

#[tokio::test]
async fn forgotten_key_starts_empty_and_its_rows_are_swept() {
    for backend in Backend::all() {
        let host = Host::start(&backend).await;
        for first in [0, 1_000, 2_000] {
            host.run(&[Step::Fill { ids: first..first + 1_000, size: 1 }]).await;
        }
        host.run(&[put(7, "discarded"), Step::Forget]).await;
        assert_eq!(host.lines().await, BTreeMap::new());
        assert_eq!(host.run(&[put(1, "new"), ALL]).await, rows::<1, Vec<_>>([(1, "new")]));
        eventually(async || backend.sql(STORED).is_none_or(|count| count == "1").then_some(()))
            .await;
        assert_eq!(host.lines().await, rows([(1, "new")]));
    }
}

#[tokio::test(start_paused = true)]
async fn put_after_forget_fails_the_turn() {
    let host = Host::on(single_node().await, &Store::in_memory());
    host.run(&[put(0, "old")]).await;
    host.try_run(&[Step::Forget, put(1, "new")]).await.unwrap_err();
    assert_eq!(host.lines().await, rows([(0, "old")]));

    host.run(&[put(1, "deleted"), Step::Forget, Step::Remove(0), Step::Clear]).await;
    assert_eq!(host.lines().await, BTreeMap::new());
}

#[tokio::test]
async fn purge_deletes_all_generations() {
    for backend in Backend::all() {
        let host = Host::start(&backend).await;
        host.run(&[put(0, "secret")]).await;
        host.run(&[Step::Forget]).await;
        for first in [0, 1_000] {
            host.run(&[Step::Fill { ids: first..first + 1_000, size: 30 }]).await;
        }
        host.entities.purge(KEY, WAIT).await.unwrap();
        assert!(backend.sql(STORED).is_none_or(|count| count == "0"));
        host.stop().await;
        if let Backend::File(_) = backend {
            let backup = Backend::file();
            backend.open().await.back_up(path(&backup)).await.unwrap();
            let content = String::from_utf8_lossy(&fs::read(path(&backup)).unwrap()).into_owned();
            assert!(!content.contains("secret") && !content.contains(&"x".repeat(30)));
        }
    }
}

#[tokio::test]
async fn copies_and_backups_keep_rows() {
    let Some(stores) = route() else { return };
    fill(&stores[0]).await;
    for pair in stores.windows(2) {
        copy(&pair[0], &pair[1]).await;
    }
    let backup = Backend::file();
    stores[4].open().await.back_up(path(&backup)).await.unwrap();
    for backend in stores.iter().chain([&backup]) {
        check(backend).await;
    }
}

#[tokio::test]
async fn compaction_keeps_rows_and_frees_those_that_were_swept() {
    let backend = Backend::file();
    let host = Host::start(&backend).await;
    let other = host.node.entity_of::<Notebook>("bob");
    for ids in [0..12, 12..24] {
        let steps = super::Steps(vec![Step::Fill { ids, size: 500_000 }]);
        other.ask(&steps, WAIT).await.unwrap().unwrap();
    }
    // The database itself only truncates free pages at the end of the file.
    host.run(&[Step::Fill { ids: 0..1, size: 500_000 }]).await;
    let original = fs::File::open(path(&backend)).unwrap();
    let full = original.metadata().unwrap();
    host.entities.purge("bob", WAIT).await.unwrap();
    let compacted = || fs::metadata(path(&backend)).ok().filter(|file| file.ino() != full.ino());
    assert!(eventually(async || compacted()).await.len() < full.len());
    host.run(&[put(1, "b")]).await;
    assert_eq!(host.lines().await, rows([(0, &"x".repeat(500_000)), (1, "b")]));
}

#[tokio::test]
async fn verify_names_an_undecodable_row() {
    for backend in Backend::all() {
        fill(&backend).await;
        let store = backend.open().await;
        let report = store.verify::<Notebook>().collection(LINES).await.unwrap();
        let counts = report.types.iter().filter(|count| count.role == StoredRole::Row);
        let totals = counts.fold((0, 0), |sum, it| (sum.0 + it.decoded, sum.1 + it.unchecked));
        assert_eq!((totals, report.failed()), ((2, 1), 0), "{report}");

        let numbers = store.verify::<Notebook>().collection(Collection::<u64, u64>::new("lines"));
        let report = numbers.collection(Collection::<u64, u64>::new("names")).await.unwrap();
        let failed = report.failures.iter().map(|failure| failure.row.clone().unwrap().1);
        assert!(failed.eq(["1", "300", "Łukasz\\"]), "{report}");
    }
}

#[tokio::test]
async fn edits_and_a_build_without_the_collection_keep_rows() {
    for backend in Backend::all() {
        fill(&backend).await;
        let node = single_node().await;
        let old = node.entities_of(|_| Notebook).shards(16).persist_in(&backend.open().await);
        let old = Host { entities: old.start().unwrap(), node };
        old.run(&[Step::Count]).await;
        old.entities.update(KEY, WAIT, |count: &mut u64| *count += 1).await.unwrap();
        old.stop().await;
        check(&backend).await;
    }
}

#[tokio::test]
async fn golden_file_keeps_rows() {
    const GOLDEN: &str = "tests/golden/store-6.lz4";
    let fresh = Backend::file();
    fill(&fresh).await;
    assert_eq!(format_version(&fresh).await, 6);
    if env::var_os("WRITE_GOLDEN").is_some() {
        let content = fs::read(path(&fresh)).unwrap();
        fs::write(GOLDEN, lz4_flex::compress_prepend_size(&content)).unwrap();
    }
    check(&unpack(GOLDEN)).await;
}

#[tokio::test]
async fn golden_dump_keeps_rows() {
    const GOLDEN: &str = "tests/golden/postgres-2-collections.sql";
    let Some(backend) = Backend::database() else { return };
    if env::var_os("WRITE_GOLDEN").is_some() {
        fill(&backend).await;
        backend.sql("TRUNCATE tellwire.leases");
        let Backend::Database { server, url } = &backend else { unreachable!() };
        fs::write(GOLDEN, dump(server, url, &[])).unwrap();
        backend.sql("DROP SCHEMA tellwire CASCADE");
    }
    backend.sql(&fs::read_to_string(GOLDEN).unwrap());
    check(&backend).await;
}

#[tokio::test]
async fn restoring_an_older_dump_does_not_revive_rows() {
    let Some(backend) = Backend::database() else { return };
    fill(&backend).await;
    backend.sql("DELETE FROM tellwire.about WHERE name = 'collections'");
    assert_eq!(Host::start(&backend).await.run(&[ALL]).await, []);
    assert_eq!(backend.sql(STORED).unwrap(), "0");
}

#[tokio::test]
async fn orphaned_rows_are_skipped_by_a_copy_and_deleted_by_a_purge() {
    let Some(backend) = Backend::database() else { return };
    fill(&backend).await;
    // Neither the rows of `gone` nor the additional generation have a state.
    backend.sql(
        "INSERT INTO tellwire.rows SELECT kind, other, generation / 2, name, id, format, value \
         FROM tellwire.rows, LATERAL (VALUES (key), ('gone')) keys (other)",
    );
    for destination in [Backend::file(), Backend::database().unwrap()] {
        let report = copy(&backend, &destination).await;
        assert!(report.warnings().any(|warning| warning.contains("/gone")), "{report:?}");
        check(&destination).await;
    }
    let host = Host::start(&backend).await;
    for key in [KEY, "gone"] {
        host.entities.purge(key, WAIT).await.unwrap();
    }
    assert_eq!(backend.sql(STORED).unwrap(), "0");
}

#[tokio::test]
async fn failing_sweep_is_reported() {
    check_report("DROP FUNCTION tellwire.sweep_rows_7", "forgotten entities").await;
}

#[tokio::test]
async fn failing_expiry_of_receipts_is_reported() {
    check_report("DROP TABLE tellwire.receipts CASCADE", "receipts").await;
}

#[tokio::test]
async fn failing_deletion_of_indexes_is_reported() {
    check_report("ALTER TABLE tellwire.indexes RENAME TO former", "unused indexes").await;
}

#[tokio::test]
async fn failing_inspection_of_stored_messages_is_reported() {
    let Some(backend) = Backend::database() else { return };
    let store = backend.open().await;
    let node = single_node().await;
    // A persistent kind would read the table in other jobs too.
    let _host = node.entities_of(|_| Notebook).in_memory().start().unwrap();
    let _journal = node.journal::<u64>("orders", &store).unwrap();
    backend.sql("ALTER TABLE tellwire.pending RENAME TO former");
    wait_for_report(&node, "be inspected").await;
}

/// Damages the database of a host, and waits for the report of a background job.
async fn check_report(damage: &str, subject: &str) {
    let Some(backend) = Backend::database() else { return };
    let host = Host::start(&backend).await;
    host.run(&[put(0, "a")]).await;
    backend.sql(damage);
    wait_for_report(&host.node, subject).await;
}

/// The jobs share a code, so only the subject of the message distinguishes them.
async fn wait_for_report(node: &Node, subject: &str) {
    let deadline = Instant::now() + WAIT;
    loop {
        let problems = node.cluster().explain().await.unwrap().diagnostics();
        let mut failures = problems.iter().filter(|found| found.code == Code::StoreUpkeepFailed);
        if failures.any(|failure| failure.message.contains(subject)) {
            return;
        }
        assert!(Instant::now() < deadline, "{problems:#?}");
        // The rarest job runs every five minutes. The database needs real time to answer.
        time::pause();
        time::advance(Duration::from_secs(1)).await;
        time::resume();
        time::sleep(Duration::from_millis(2)).await;
    }
}

/// Stores rows in two collections, and a dropped generation.
async fn fill(backend: &Backend) {
    let host = Host::start(backend).await;
    host.run(&[put(0, "forgotten")]).await;
    host.run(&[Step::Forget]).await;
    host.run(&[put(1, "a"), put(300, "b"), Step::Name("Łukasz\\".to_owned())]).await;
    host.stop().await;
}

/// Checks that the rows of [`fill`] can be read, changed and purged.
async fn check(backend: &Backend) {
    let host = Host::start(backend).await;
    assert_eq!(host.run(&[put(2, "c"), Step::Get(1)]).await, rows::<1, Vec<_>>([(1, "a")]));
    assert_eq!(host.lines().await, rows([(1, "a"), (2, "c"), (300, "b")]));
    let names = host.notebook().read_rows(NAMES, Span::all(), WAIT).await.unwrap();
    assert_eq!(names.entries[0].id, "Łukasz\\");
    host.entities.purge(KEY, WAIT).await.unwrap();
    assert!(backend.sql(STORED).is_none_or(|count| count == "0"));
    host.stop().await;
}

const STORED: &str =
    "SELECT (SELECT count(*) FROM tellwire.rows) + (SELECT count(*) FROM tellwire.dropped)";
