//! Tests of server settings, planner statistics, privileges and migrations.
#![expect(clippy::unwrap_used, reason = "a panic in a helper fails the test")]

use std::fs;
use std::time::Duration;

use tokio::time::sleep;

use super::append;
use crate::lease::Lease;
use crate::store::{Outcome, Store, StoreError, Version, WriteOp};
use crate::testkit::Postgres;

/// Restores the dump of a database without migrations, as the role `user`.
fn restore_unmigrated(server: &Postgres, user: &str, database: &str) {
    let dump = fs::read_to_string("tests/golden/postgres-2.sql").unwrap();
    server.run(&server.url(user, database), &dump).unwrap();
}

async fn follow(store: &Store, journal: &'static str) -> Result<u64, StoreError> {
    store
        .write_and_count(WriteOp::RegisterFollower {
            journal: journal.into(),
            follower: "ada".into(),
        })
        .await
}

#[tokio::test]
async fn migration_fails_if_base_function_cannot_be_patched() {
    let Some(server) = Postgres::start().unwrap() else { return };
    let dump = fs::read_to_string("tests/golden/postgres-2.sql").unwrap();
    for patched in ["ON it.name =", "SET format = excluded.format", "SET number = excluded.number"]
    {
        let url = server.database().unwrap();
        server.run(&url, &dump.replace(patched, &patched.replacen(' ', "  ", 1))).unwrap();
        let error = Store::connect(&url).await.unwrap_err().to_string();
        assert!(error.contains("cannot be migrated"), "{error}");
        let marker = "SELECT count(*) FROM tellwire.about WHERE name = 'schema_hashes'";
        assert_eq!(server.run(&url, marker).unwrap(), "0");
    }
}

#[tokio::test]
async fn synchronous_commit_is_raised_to_on_and_never_lowered() {
    let Some(server) = Postgres::start().unwrap() else { return };
    let url = server.database().unwrap();
    Store::connect(&url).await.unwrap();
    for level in ["off", "local", "remote_write", "on", "remote_apply"] {
        let call = format!(
            "SET synchronous_commit = {level}; \
             SELECT current_setting('synchronous_commit') FROM tellwire.careful_2('1s')"
        );
        let expected = if level == "remote_apply" { level } else { "on" };
        assert_eq!(server.run(&url, &call).unwrap(), expected, "{level}");
    }
}

#[tokio::test]
async fn writes_use_indexes_despite_stale_statistics() {
    const ROWS: u64 = 2_000;
    let Some(server) = Postgres::start_with(&["autovacuum=off"]).unwrap() else { return };
    let url = server.database().unwrap();
    let run = |sql: &str| server.run(&url, sql).unwrap();
    let store = Store::connect(&url).await.unwrap();
    let write_to_all_tables = async |round: u16| {
        let name = format!("name {round}");
        let kind = "carts".into();
        let key = name.as_str().into();
        store.begin_epoch(&kind, round, 1).await.unwrap();
        let state = Some((String::new(), vec![1]));
        store.write_entity(&kind, round, 1, &key, Version::NONE, state).await.unwrap();
        let gaps = Vec::new();
        let position = WriteOp::SetPosition {
            key,
            time: 1,
            number: 1,
            gaps,
            is_first: true,
            previous_committed: 0,
        };
        store.write(vec![append(&name), position]).await.unwrap();
        store.leases().take(&name, "ada", Duration::from_secs(1)).await.unwrap();
    };
    write_to_all_tables(0).await;
    run("VACUUM ANALYZE");
    write_to_all_tables(1).await;
    // The tables grow, while the store's connections keep their plans.
    let series = format!("FROM generate_series(1000, 999 + {ROWS}) n");
    run(&format!(
        "INSERT INTO tellwire.batches SELECT 'other', n, NULL, now() {series}; \
         INSERT INTO tellwire.journals (name) SELECT n {series}; \
         INSERT INTO tellwire.parts SELECT n, '', 0, 0 {series}; \
         INSERT INTO tellwire.records SELECT 0, n, 0, 0, 0, 0, '' {series}; \
         INSERT INTO tellwire.handled SELECT n, 0, 0 {series}; \
         INSERT INTO tellwire.shards SELECT 'carts', n, 0 {series}; \
         INSERT INTO tellwire.entities SELECT 'carts', n, '', '', '' {series}; \
         INSERT INTO tellwire.leases SELECT n, '', 0, now() {series}"
    ));
    for round in 2..32 {
        write_to_all_tables(round).await;
    }
    // A connection reports its statistics when closed.
    drop(store);
    while run("SELECT count(*) FROM pg_stat_activity WHERE application_name = 'tellwire'") != "0" {
        sleep(Duration::from_millis(20)).await;
    }
    // Periodic cleanup may scan `batches` a few times.
    let scanned = run(&format!(
        "SELECT relname FROM pg_stat_user_tables tables WHERE seq_tup_read + (SELECT \
         sum(idx_tup_read) FROM pg_stat_user_indexes WHERE relid = tables.relid) > 10 * {ROWS}"
    ));
    assert_eq!(scanned, "");
}

#[tokio::test]
async fn migration_requires_owner_once_and_preserves_grants() {
    let Some(server) = Postgres::start().unwrap() else { return };
    let run = |sql: &str| server.run(&server.url("postgres", "postgres"), sql).unwrap();
    run("CREATE ROLE keeper LOGIN; CREATE ROLE app LOGIN; \
         GRANT CREATE ON DATABASE postgres TO keeper; \
         ALTER DEFAULT PRIVILEGES FOR ROLE keeper REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC");
    restore_unmigrated(&server, "keeper", "postgres");
    run("GRANT USAGE ON SCHEMA tellwire TO app; \
         GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA tellwire TO app; \
         GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA tellwire TO app");
    let app = server.url("app", "postgres");
    let refused = Store::connect(&app).await.unwrap_err().to_string();
    assert!(refused.contains("GRANT keeper TO app"), "{refused}");

    // Two nodes migrate concurrently, and one connects as a superuser.
    let keeper = server.url("keeper", "postgres");
    let superuser = server.url("postgres", "postgres");
    tokio::try_join!(Store::connect(&superuser), Store::connect(&keeper)).unwrap();
    let owners = "SELECT DISTINCT proowner::regrole FROM pg_proc \
        WHERE pronamespace = 'tellwire'::regnamespace";
    assert_eq!(run(owners), "keeper");
    let store = Store::connect(&app).await.unwrap();
    assert_eq!(store.write(vec![append("new")]).await, Ok(Outcome::Written(1)));
}

/// A node of the released version finds every object that it uses, and has no reason to migrate.
#[tokio::test]
async fn new_schema_has_the_objects_of_the_released_version() {
    let Some(server) = Postgres::start().unwrap() else { return };
    let [released, new] = [(); 2].map(|()| server.database().unwrap());
    let dump = fs::read_to_string("tests/golden/postgres-2-tasks.sql").unwrap();
    server.run(&released, &dump).unwrap();
    Store::connect(&new).await.unwrap();

    // The released version defines these functions, but never calls them.
    let unused = r"^(write_[2-6]|write_state_6|due_keys_3|due_rows_[34]|expire_receipts_5)$";
    let objects = format!(
        "SELECT oid::regprocedure || ' ' || pg_get_function_result(oid) FROM pg_proc \
            WHERE pronamespace = 'tellwire'::regnamespace AND proname !~ '{unused}' \
        UNION ALL SELECT relname::text FROM pg_class WHERE relnamespace = 'tellwire'::regnamespace \
        UNION ALL SELECT pg_get_triggerdef(oid) FROM pg_trigger WHERE NOT tgisinternal \
        UNION ALL SELECT name || ' ' || revision FROM tellwire.about, \
            generate_series(1, CASE WHEN value ~ '^[0-9]{{1,4}}$' THEN value::int END) revision"
    );
    let [released, new] = [released, new].map(|url| server.run(&url, &objects).unwrap());
    let missing = released.lines().filter(|object| !new.lines().any(|other| other == *object));
    assert_eq!(Vec::from_iter(missing), [""; 0]);
    assert!(!new.lines().any(|object| object == "version 3"));
}

#[tokio::test]
async fn every_golden_database_is_migrated_once() {
    let Some(server) = Postgres::start().unwrap() else { return };
    let files = fs::read_dir("tests/golden").unwrap().map(|file| file.unwrap().path());
    for golden in files.filter(|path| path.extension().is_some_and(|it| it == "sql")) {
        let url = server.database().unwrap();
        let dump = fs::read_to_string(&golden).unwrap();
        if !dump.contains("CREATE SCHEMA") {
            server.run(&url, "CREATE SCHEMA tellwire").unwrap();
        }
        server.run(&url, &dump).unwrap();
        // Each migration rewrites its marker.
        let markers = "SELECT name, xmin FROM tellwire.about ORDER BY name";
        Store::connect(&url).await.unwrap();
        let migrated = server.run(&url, markers).unwrap();
        let store = Store::connect(&url).await.unwrap();
        assert_eq!(server.run(&url, markers).unwrap(), migrated, "{golden:?}");
        assert_eq!(store.write(vec![append("new")]).await, Ok(Outcome::Written(1)), "{golden:?}");
    }
}

#[tokio::test]
async fn migration_lost_in_failover_is_reapplied() {
    let Some(server) = Postgres::start().unwrap() else { return };
    let url = server.url("postgres", "postgres");
    restore_unmigrated(&server, "postgres", "postgres");
    let store = Store::connect(&url).await.unwrap();
    server.run(&url, "DROP SCHEMA tellwire CASCADE").unwrap();
    restore_unmigrated(&server, "postgres", "postgres");
    server.crash().unwrap();
    server.start_again().unwrap();
    assert_eq!(store.write(vec![append("new")]).await, Ok(Outcome::Written(1)));
}

#[tokio::test]
async fn journals_are_created_despite_lagging_id_sequence() {
    let Some(server) = Postgres::start().unwrap() else { return };
    let url = server.database().unwrap();
    let store = Store::connect(&url).await.unwrap();
    let reset = || server.run(&url, "ALTER TABLE tellwire.journals ALTER id RESTART").unwrap();
    for journal in ["a", "b", "c"] {
        assert_eq!(store.write(vec![append(journal)]).await, Ok(Outcome::Written(1)));
        reset();
    }
    assert_eq!(follow(&store, "d").await, Ok(0));
}

/// In FIPS mode, `md5()` raises an error. The test simulates this by revoking the privilege.
#[tokio::test]
async fn store_works_without_md5() {
    let Some(server) = Postgres::start().unwrap() else { return };
    let setup = "CREATE ROLE app LOGIN; GRANT CREATE ON DATABASE postgres TO app; \
        REVOKE EXECUTE ON FUNCTION md5(text), md5(bytea) FROM PUBLIC";
    server.run(&server.url("postgres", "postgres"), setup).unwrap();
    let store = Store::connect(&server.url("app", "postgres")).await.unwrap();
    assert_eq!(store.write(vec![append("numbers")]).await, Ok(Outcome::Written(1)));
}

#[tokio::test]
async fn limited_encoding_rejects_new_store_but_not_existing_one() {
    let Some(server) = Postgres::start().unwrap() else { return };
    let create = |name: &str, encoding: &str| {
        let create = format!("CREATE DATABASE {name} TEMPLATE template0 ENCODING '{encoding}'");
        server.run(&server.url("postgres", "postgres"), &create).unwrap();
        server.url("postgres", name)
    };
    for (name, encoding) in [("latin", "LATIN1"), ("windows", "WIN1252"), ("japanese", "EUC_JP")] {
        let refused = Store::connect(&create(name, encoding)).await.unwrap_err().to_string();
        assert!(refused.contains("server_encoding") && refused.contains(encoding), "{refused}");
    }
    let store = Store::connect(&create("bytes", "SQL_ASCII")).await.unwrap();
    let kind = "carts".into();
    let key = "Łukasz".into();
    store.write_entity(&kind, 0, 0, &key, Version::NONE, Some(Default::default())).await.unwrap();
    let keys = store.session().keys(kind, 0..=u16::MAX, "".into(), 9).await;
    assert_eq!(keys, Ok(vec![key]));

    let latin = server.url("postgres", "latin");
    let base =
        [include_str!("../schema/base/tables.sql"), include_str!("../schema/base/functions.sql")]
            .concat();
    server.run(&latin, &format!("CREATE SCHEMA tellwire; {base}")).unwrap();
    let store = Store::connect(&latin).await.unwrap();
    let read = |key: &str| store.session().entity("carts".into(), key.into());
    // The key that cannot be represented does not fail the reads that share its query.
    let (before, bad, after) = tokio::join!(read("ada"), read("Łukasz"), read("René"));
    assert_eq!((before, bad.is_err(), after), (Ok(None), true, Ok(None)));
}
