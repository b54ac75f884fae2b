//! PostgreSQL on ordinary days: locks, dumps, replicas, new databases and managed servers.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::fs;

use tellwire::Store;
use tellwire::testkit::Postgres;
use tokio::task::JoinSet;

use crate::deployments::Deployment;
use crate::fixtures::{Backend, WAIT, eventually, single_node};
use crate::recorder::Signal::Note;
use crate::recorder::{Options, post, stage};
use crate::script::Step::Push;
use crate::script::{KEY, Rig, Scripted, Step, Trace, script};

/// Starts a server on which [`hold`] works.
fn database() -> Option<Backend> {
    let server = Box::new(Postgres::start_with(&["max_prepared_transactions=2"]).unwrap()?);
    Some(Backend::Database { url: server.database().unwrap(), server })
}

/// Keeps the locks of a statement until [`release`] is called.
fn hold(backend: &Backend, statement: &str) {
    backend.sql(&format!("BEGIN; {statement}; PREPARE TRANSACTION 'held'"));
}

fn release(backend: &Backend) {
    backend.sql("ROLLBACK PREPARED 'held'");
}

async fn host(backend: &Backend) -> Rig {
    let rig = Rig::new(single_node().await, &Trace::new());
    rig.persist(rig.typed(), &backend.open().await).start().unwrap();
    rig
}

/// Changes 50 entities at once, and returns the keys of those that fail.
async fn failing_keys(rig: &Rig) -> Vec<u64> {
    let mut asks = JoinSet::new();
    for key in 0..50 {
        let entity = rig.node.entity_of::<Scripted>(&key.to_string());
        asks.spawn(async move { entity.ask(&script(&[Push(1)]), WAIT).await.err().map(|_| key) });
    }
    asks.join_all().await.into_iter().flatten().collect()
}

#[tokio::test]
async fn locked_row_and_refused_write_affect_only_their_own_entities() {
    let Some(backend) = database() else { return };
    let rig = host(&backend).await;
    rig.ask(&[Push(1)]).await.unwrap();
    hold(&backend, &format!("SELECT FROM tellwire.entities WHERE key = '{KEY}' FOR UPDATE"));
    let locked = rig.start_ask(&[Push(2)]);
    for _ in 0..3 {
        assert_eq!(failing_keys(&rig).await, [0; 0]);
    }
    release(&backend);
    drop(locked.await);

    backend.sql("ALTER TABLE tellwire.entities ADD CHECK (key <> '7') NOT VALID");
    for _ in 0..3 {
        assert_eq!(failing_keys(&rig).await, [7]);
    }
}

#[tokio::test]
async fn work_per_post_depends_neither_on_statistics_nor_on_the_backlog() {
    const POSTS: u64 = 3_000;
    let Some(backend) = database() else { return };
    let app = Deployment::start(backend, Options::default()).await;
    // The statistics keep describing an empty table.
    app.backend.sql("ANALYZE tellwire.pending");
    app.backend.sql("ALTER TABLE tellwire.pending SET (autovacuum_enabled = false)");
    let rig = host(&app.backend).await;
    stage(&app.node, "sender", [post("warm", Note(0))]).await;
    rig.run_in("sender", &[rig.post(KEY, &[Step::Gate])]).await;
    for _ in 0..POSTS / 30 {
        rig.run_in("sender", &vec![rig.post(KEY, &[]); 30]).await;
    }
    rig.run_in("sender", &[rig.post(KEY, &[Step::Note(1)])]).await;
    rig.trace.open_gate();
    rig.trace.wait_for(1).await;
    rig.node.shutdown(WAIT).await;
    drop(rig);
    let backend = app.stop().await;
    let read = |sql: &str| backend.sql(sql).unwrap().parse::<u64>().unwrap();
    let table = "FROM pg_stat_user_tables WHERE relname = 'pending'";
    eventually(async || (read(&format!("SELECT n_tup_del {table}")) > POSTS).then_some(())).await;
    let indexes = "SELECT sum(idx_tup_read) FROM pg_stat_user_indexes WHERE relname = 'pending'";
    let rows = read(indexes) + read(&format!("SELECT seq_tup_read {table}"));
    assert!(rows < 10 * POSTS, "{} rows were read per post", rows / POSTS);
}

#[tokio::test]
async fn replica_without_functions_or_sequence_values_is_repaired_on_connect() {
    let Some(backend) = database() else { return };
    let node = single_node().await;
    let post = async |number| {
        let transaction = backend.open().await.transaction();
        let to = node.entity_of::<Scripted>(KEY);
        transaction.post(&to, &script(&[Push(number)])).unwrap().commit().await.unwrap();
    };
    for number in 1..=3 {
        post(number).await;
    }
    backend.sql(
        "DROP FUNCTION tellwire.write_7, tellwire.due_rows_6 CASCADE; \
         SELECT setval(pg_get_serial_sequence('tellwire.pending', 'id'), 1)",
    );
    post(4).await;
    let rig = host(&backend).await;
    let state = eventually(async || rig.ask(&[]).await.ok().filter(|state| state.len() == 4)).await;
    assert_eq!(state, [1, 2, 3, 4]);
}

#[tokio::test]
async fn migration_that_gets_no_lock_names_itself_and_succeeds_later() {
    let Some(backend) = database() else { return };
    let Backend::Database { url, .. } = &backend else { unreachable!() };
    backend.sql(&fs::read_to_string("tests/golden/postgres-2.sql").unwrap());
    // `pg_dump` holds this lock on each table.
    hold(&backend, "LOCK tellwire.formats, tellwire.entities IN ACCESS SHARE MODE");
    let error = Store::connect(url).await.unwrap_err().to_string();
    assert!(error.contains("the migration `schema_hashes` got no lock"), "{error}");
    let connecting = tokio::spawn({
        let url = url.clone();
        async move { Store::connect(&url).await }
    });
    tokio::time::sleep(std::time::Duration::from_millis(500)).await;
    release(&backend);
    connecting.await.unwrap().unwrap();
}

#[tokio::test]
async fn migration_that_gets_no_lock_names_the_blocking_session() {
    let Some(backend) = database() else { return };
    let Backend::Database { url, .. } = &backend else { unreachable!() };
    backend.sql(&fs::read_to_string("tests/golden/postgres-2.sql").unwrap());
    let (dump, connection) = tokio_postgres::connect(url, tokio_postgres::NoTls).await.unwrap();
    tokio::spawn(connection);
    let lock = "SET application_name = 'pg_dump'; BEGIN; \
        LOCK tellwire.formats, tellwire.entities IN ACCESS SHARE MODE";
    dump.batch_execute(lock).await.unwrap();
    let error = Store::connect(url).await.unwrap_err().to_string();
    assert!(error.contains("(pg_dump) uses the schema"), "{error}");
}

/// Only PostgreSQL 16 and later make the creator of a role a member that cannot act as the role.
#[tokio::test]
async fn administrator_of_a_managed_server_is_told_the_grant_that_works() {
    let Some(server) = Postgres::start().unwrap() else { return };
    let [root, admin, shop] =
        ["postgres", "admin", "shop"].map(|user| server.url(user, "postgres"));
    server.run(&root, "CREATE ROLE admin LOGIN CREATEROLE IN ROLE pg_read_all_data").unwrap();
    server.run(&admin, "CREATE ROLE shop LOGIN").unwrap();
    server.run(&root, "GRANT CREATE ON DATABASE postgres TO shop").unwrap();
    server.run(&shop, &fs::read_to_string("tests/golden/postgres-2.sql").unwrap()).unwrap();
    let error = Store::connect(&admin).await.unwrap_err().to_string();
    server.run(&admin, error.rsplit('`').nth(1).unwrap()).unwrap();
    Store::connect(&admin).await.unwrap();
}

#[tokio::test]
async fn migration_cancels_an_autovacuum_of_each_table_that_it_changes() {
    let settings = ["autovacuum=on", "autovacuum_naptime=1", "autovacuum_max_workers=4"];
    let Some(server) = Postgres::start_with(&settings).unwrap() else { return };
    let url = server.database().unwrap();
    let run = |sql: &str| server.run(&url, sql).unwrap();
    run(&fs::read_to_string("tests/golden/postgres-2.sql").unwrap());
    // A throttled vacuum of a small table lasts as long as an ordinary vacuum of a large table.
    for (table, values) in [
        ("entities", "'order', n, n, '', repeat('x', 200)::bytea"),
        ("snapshots", "n, '', 0, repeat('x', 200)::bytea"),
        ("records", "0, n, 0, 0, 0, 0, repeat('x', 200)::bytea"),
    ] {
        run(&format!(
            "ALTER TABLE tellwire.{table} SET (autovacuum_vacuum_cost_delay = 100, \
             autovacuum_vacuum_cost_limit = 1); \
             INSERT INTO tellwire.{table} SELECT {values} FROM generate_series(1000, 60000) n"
        ));
    }
    let vacuums =
        "SELECT count(*) FROM pg_stat_activity WHERE query LIKE 'autovacuum: %tellwire.%'";
    eventually(async || (run(vacuums) == "3").then_some(())).await;
    Store::connect(&url).await.unwrap();
}

/// Like a vacuum against wraparound, the held lock cannot be cancelled.
#[tokio::test]
async fn migration_of_functions_succeeds_during_an_endless_vacuum() {
    let Some(backend) = database() else { return };
    backend.open().await;
    backend.sql("UPDATE tellwire.about SET value = 0 WHERE name = 'indexes'");
    hold(&backend, "LOCK tellwire.entities IN SHARE UPDATE EXCLUSIVE MODE");
    backend.open().await;
}
