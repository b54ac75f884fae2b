//! Refused, interrupted and falsified copies.

use std::sync::mpsc::channel;

use tellwire::journal::{CopyError, CopyPhase};
use tellwire::{Store, StoreError};
use tokio::sync::mpsc::unbounded_channel;

use crate::fixtures::{Backend, WAIT, eventually, single_node};

/// Appends records of 64 KiB, and returns the last number.
async fn append(store: &Store, count: usize) -> Option<u64> {
    let node = single_node().await;
    let journal = node.journal::<String>("notes", store).unwrap();
    let appended = journal.append_all(&vec!["x".repeat(1 << 16); count]).await;
    node.shutdown(WAIT).await;
    appended.ok().and(journal.last().ok())
}

async fn filled(count: usize) -> Store {
    let store = Store::in_memory();
    append(&store, count).await.unwrap();
    store
}

/// Asserts that a node cannot open the store, and opens it for another copy.
async fn open_unfinished(backend: &Backend) -> Store {
    let is_refused = |opened| matches!(opened, Err(StoreError::UnfinishedCopy { .. }));
    match backend {
        Backend::File(folder) => {
            let path = folder.path().join("store");
            eventually(async || is_refused(Store::open(&path)).then_some(())).await;
            Store::open_for_copy(&path).unwrap()
        }
        Backend::Database { url, .. } => {
            assert!(is_refused(Store::connect(url).await));
            // A program that does not know unfinished copies refuses any version above 2.
            let version = "SELECT value::int > 2 FROM tellwire.about WHERE name = 'version'";
            assert_eq!(backend.sql(version).unwrap(), "t");
            Store::connect_for_copy(url).await.unwrap()
        }
    }
}

#[tokio::test]
async fn destination_with_data_is_refused_and_stays_usable() {
    for backend in Backend::all() {
        let destination = backend.open().await;
        append(&destination, 1).await.unwrap();
        let refused = filled(3).await.copy_to(&destination).await;
        assert!(matches!(refused, Err(CopyError::NotEmpty { .. })), "{refused:?}");
        assert_eq!(append(&destination, 1).await, Some(2));
    }
}

#[tokio::test(start_paused = true)]
async fn store_that_a_local_node_uses_is_refused() {
    let [used, other] = [Store::in_memory(), Store::in_memory()];
    let node = single_node().await;
    let _journal = node.journal::<u64>("numbers", &used).unwrap();
    for (from, to) in [(&used, &other), (&other, &used), (&other, &other)] {
        assert!(matches!(from.copy_to(to).await, Err(CopyError::InUse { .. })));
    }
}

#[tokio::test]
async fn database_that_another_process_has_open_is_refused() {
    let Some(backend) = Backend::database() else { return };
    let Backend::Database { url, .. } = &backend else { unreachable!() };
    let [database, other] = [backend.open().await, Store::in_memory()];
    let node = backend.open().await;
    assert!(matches!(database.copy_to(&other).await, Err(CopyError::InUse { .. })));
    drop(node);
    let separator = if url.contains('?') { '&' } else { '?' };
    let node = Store::connect(&format!("{url}{separator}application_name=shop")).await.unwrap();
    assert!(matches!(other.copy_to(&database).await, Err(CopyError::InUse { .. })));
    drop(node);
    assert_eq!(other.copy_to(&database).await.unwrap().rows(), 0);
}

#[tokio::test]
async fn write_to_the_source_during_the_copy_fails_the_copy() {
    let Some(backend) = Backend::database() else { return };
    let [source, destination] = [backend.open().await, Store::in_memory()];
    let (started, mut has_started) = unbounded_channel();
    let (resume, paused) = channel::<()>();
    let copy =
        source.copy_to(&destination).on_progress(move |_| _ = (started.send(()), paused.recv()));
    let write = async {
        has_started.recv().await;
        assert_eq!(append(&source, 1).await, None);
        append(&backend.open().await, 1).await.unwrap();
        drop(resume);
    };
    let (copied, ()) = tokio::join!(copy.into_future(), write);
    assert!(matches!(copied, Err(CopyError::InUse { .. })), "{copied:?}");
}

#[tokio::test]
async fn interrupted_copy_is_unusable_until_another_copy_takes_over() {
    for phase in [CopyPhase::Copying, CopyPhase::Verifying] {
        for backend in Backend::all() {
            let [source, destination] = [filled(40).await, backend.open().await];
            let (reached, mut has_reached) = unbounded_channel();
            let (resume, paused) = channel::<()>();
            let copy = source.copy_to(&destination).on_progress(move |progress| {
                if progress.phase == phase && (10..progress.total).contains(&progress.rows) {
                    _ = (reached.send(()), paused.recv());
                }
            });
            tokio::select! {
                copied = copy.into_future() => panic!("{copied:?}"),
                _ = has_reached.recv() => {}
            }
            drop((resume, destination));

            let destination = open_unfinished(&backend).await;
            assert_eq!(append(&destination, 1).await, None);
            filled(3).await.copy_to(&destination).await.unwrap();
            assert_eq!(append(&destination, 1).await, Some(4));
            drop(destination);
            assert_eq!(append(&backend.open().await, 1).await, Some(5));
        }
    }
}

#[tokio::test]
async fn destination_that_alters_a_row_fails_verification() {
    let Some(backend) = Backend::database() else { return };
    let destination = backend.open().await;
    backend.sql(
        "CREATE FUNCTION alter_time() RETURNS trigger LANGUAGE plpgsql AS \
         'BEGIN NEW.time := NEW.time + 1; RETURN NEW; END'; \
         CREATE TRIGGER alter_time BEFORE INSERT ON tellwire.records FOR EACH ROW \
         WHEN (NEW.number = 2) EXECUTE FUNCTION alter_time()",
    );
    let copied = filled(3).await.copy_to(&destination).await;
    assert!(matches!(copied, Err(CopyError::Mismatch { data: "records", .. })), "{copied:?}");
    open_unfinished(&backend).await;
}

#[tokio::test]
async fn role_with_the_grants_of_a_node_can_copy() {
    let Some(server) = tellwire::testkit::Postgres::start().unwrap() else { return };
    let [owner, shop] = ["postgres", "shop"].map(|user| server.url(user, "postgres"));
    Store::connect(&owner).await.unwrap();
    let grants = "CREATE ROLE shop LOGIN; GRANT USAGE ON SCHEMA tellwire TO shop; \
        GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA tellwire TO shop";
    server.run(&owner, grants).unwrap();
    let database = Store::connect(&shop).await.unwrap();
    let report = filled(3).await.copy_to(&database).await.unwrap();
    assert!(database.copy_to(&Store::in_memory()).await.unwrap().counts().eq(report.counts()));
}

#[test]
fn empty_path_is_refused_before_a_file_is_created() {
    Store::open_for_copy("").unwrap_err();
    assert!(!std::path::Path::new(".unfinished").exists());
}

#[tokio::test]
async fn node_with_its_own_role_and_application_name_is_detected() {
    let Some(server) = tellwire::testkit::Postgres::start().unwrap() else { return };
    let root = server.url("postgres", "postgres");
    let roles = "CREATE ROLE shop LOGIN; CREATE ROLE billing LOGIN IN ROLE pg_read_all_data, \
        pg_write_all_data; GRANT CREATE ON DATABASE postgres TO shop";
    server.run(&root, roles).unwrap();
    let database = Store::connect(&server.url("shop", "postgres")).await.unwrap();
    let url = server.url("billing", "postgres") + "?application_name=billing";
    let node = Store::connect(&url).await.unwrap();
    let other = Store::in_memory();
    for (from, to) in [(&database, &other), (&other, &database)] {
        let copied = from.copy_to(to).await;
        assert!(matches!(copied, Err(CopyError::InUse { .. })), "{copied:?}");
    }
    drop(node);
    database.copy_to(&other).await.unwrap();
}

#[tokio::test]
async fn connection_that_cannot_be_identified_causes_a_warning() {
    let Some(server) = tellwire::testkit::Postgres::start().unwrap() else { return };
    let roles = "CREATE ROLE shop LOGIN; CREATE ROLE billing LOGIN; \
        GRANT CREATE ON DATABASE postgres TO shop";
    server.run(&server.url("postgres", "postgres"), roles).unwrap();
    let database = Store::connect(&server.url("shop", "postgres")).await.unwrap();
    let url = server.url("billing", "postgres");
    let (_client, connection) = tokio_postgres::connect(&url, tokio_postgres::NoTls).await.unwrap();
    tokio::spawn(connection);
    let report = database.copy_to(&Store::in_memory()).await.unwrap();
    assert!(report.warnings().any(|warning| warning.contains("billing")), "{report:?}");
}

/// Only PostgreSQL 17 and later have `transaction_timeout`.
#[tokio::test]
async fn copy_outlasts_the_timeouts_of_its_role() {
    let Some(backend) = Backend::database() else { return };
    backend.open().await;
    backend.sql(
        "CREATE FUNCTION check_timeouts() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
         ASSERT NOT EXISTS (SELECT FROM pg_settings WHERE setting <> '0' \
         AND name ~ '^(statement|lock|transaction|idle_in_transaction_session)_timeout$'); \
         RETURN NULL; END $$; \
         CREATE TRIGGER check_timeouts BEFORE DELETE ON tellwire.records \
         EXECUTE FUNCTION check_timeouts(); \
         DO $$ DECLARE timeout text; BEGIN FOR timeout IN SELECT name FROM pg_settings \
         WHERE name ~ '^(statement|transaction|idle_in_transaction_session)_timeout$' LOOP \
         EXECUTE format('ALTER ROLE postgres SET %s = 600000', timeout); END LOOP; END $$",
    );
    filled(1).await.copy_to(&backend.open().await).await.unwrap();
}
