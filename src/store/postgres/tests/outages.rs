//! Tests with a server that is down or allows too few connections.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::task::{JoinSet, yield_now};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::super::{PostgresBackend, requests};
use super::append;
use crate::lease::Lease;
use crate::store::postgres::connection::settings::{QUERY_TIMEOUT, Target};
use crate::store::postgres::entities::states::ReadState;
use crate::store::{Outcome, Store};
use crate::testkit::Postgres;

#[tokio::test]
async fn concurrent_reads_are_each_retried_until_deadline() {
    let folder = tempfile::tempdir().unwrap();
    let host = folder.path().to_str().unwrap().replace('/', "%2F");
    let target = Target::parse(&format!("postgres://postgres@{host}/absent")).unwrap();
    let backend = Arc::new(PostgresBackend::new(target, Default::default()));
    let deadline = Instant::now() + Duration::from_secs(1);
    let mut reads = JoinSet::new();
    for _ in 0..20 {
        let backend = Arc::clone(&backend);
        reads.spawn(async move {
            let abandoned = CancellationToken::new();
            let read = backend.rows_until(deadline, &abandoned, QUERY_TIMEOUT, "SELECT 1", &[]);
            read.await.unwrap_err();
            Instant::now()
        });
    }
    assert!(reads.join_all().await.iter().all(|failed| *failed >= deadline));
}

#[tokio::test]
async fn queued_and_later_reads_fail_when_their_task_ends() {
    let folder = tempfile::tempdir().unwrap();
    let host = folder.path().to_str().unwrap().replace('/', "%2F");
    let target = Target::parse(&format!("postgres://postgres@{host}/absent")).unwrap();
    let backend = Arc::new(PostgresBackend::new(target, Default::default()));
    let task = tokio::spawn(requests::run::<ReadState>(Arc::clone(&backend)));
    yield_now().await;
    // The task ends only after the first read has been queued.
    task.abort();
    for _ in 0..2 {
        let read = backend.request(ReadState { kind: "carts".into(), key: "ada".into() });
        timeout(Duration::from_secs(10), read).await.expect("the read hangs").unwrap_err();
    }
}

#[tokio::test]
async fn store_works_on_a_single_connection() {
    let Some(server) = Postgres::start().unwrap() else { return };
    let run = |sql| server.run(&server.url("postgres", "postgres"), sql).unwrap();
    run("CREATE ROLE app LOGIN CONNECTION LIMIT 1; GRANT CREATE ON DATABASE postgres TO app");
    let store = Store::connect(&server.url("app", "postgres")).await.unwrap();
    let leases = store.leases();
    for number in 1..=3 {
        // After the first round, a reader gets the connection before the writer does.
        let read = store.session().entity("carts".into(), "ada".into());
        assert_eq!(read.await, Ok(None));
        assert_eq!(store.write(vec![append("numbers")]).await, Ok(Outcome::Written(number)));
        leases.take("leader", "ada", Duration::from_secs(1)).await.unwrap();
        run("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'app'");
    }
}
