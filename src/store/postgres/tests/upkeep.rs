//! Tests that the periodic cleanups delete the right rows, and read few others.

use std::time::{Duration, Instant, SystemTime};

use crate::store::clock::micros;
use crate::store::postgres::PostgresBackend;
use crate::store::postgres::connection::settings::Target;
use crate::store::postgres::log::retention::ServerClock;
use crate::store::postgres::writer::calls::Cleanup;
use crate::store::receipts::Receipt;
use crate::store::{Store, WriteOp};
use crate::testkit::Postgres;

const MINUTE: Duration = Duration::from_secs(60);

#[tokio::test]
async fn writer_deletes_its_own_old_calls_and_rarely_those_of_others() {
    let Some(server) = Postgres::start().unwrap() else { return };
    let url = server.database().unwrap();
    let target = Target::parse(&url).unwrap();
    let (_, about, _) = target.open().await.unwrap();
    let backend = PostgresBackend::new(target, about);
    let run = |sql: &str| server.run(&url, sql).unwrap();
    let insert = |writer: &str, number: u64, minutes: u32| {
        run(&format!(
            "INSERT INTO tellwire.batches VALUES \
             ('{writer}', {number}, NULL, now() + interval '{minutes} min')"
        ))
    };
    let (start, start_time) = (Instant::now(), SystemTime::UNIX_EPOCH.elapsed().unwrap());
    let mut cleanup = Cleanup::default();
    let mut remaining_after = async |minutes: u32| {
        let elapsed = minutes * MINUTE;
        cleanup.run_round(&backend, start + elapsed, micros(start_time + elapsed)).await;
        run("SELECT string_agg(number::text, ' ' ORDER BY number) FROM tellwire.batches")
    };

    let calls = &backend.calls;
    insert(&calls.writer, calls.next_number(), 0);
    // This call is revoked after an outage.
    insert(&calls.writer, calls.next_number(), 5);
    insert("ended", 9, 0);
    assert_eq!(remaining_after(0).await, "1 2 9");
    insert(&calls.writer, calls.next_number(), 9);
    assert_eq!(remaining_after(9).await, "1 2 3 9");
    assert_eq!(remaining_after(11).await, "2 3 9");
    assert_eq!(remaining_after(20).await, "2 9");
    insert("running", 8, 55);
    assert_eq!(remaining_after(60).await, "8");
}

#[tokio::test]
async fn sweep_spares_young_calls_after_the_clock_steps_forward() {
    let Some(server) = Postgres::start().unwrap() else { return };
    let url = server.database().unwrap();
    let target = Target::parse(&url).unwrap();
    let (_, about, _) = target.open().await.unwrap();
    let backend = PostgresBackend::new(target, about);
    let run = |sql: &str| server.run(&url, sql).unwrap();
    run("INSERT INTO tellwire.batches VALUES \
         ('young', 1, NULL, now()), ('old', 1, NULL, now() - interval '1 hour')");
    let mut clock = ServerClock::new();
    clock.read(&backend, &[]).await;

    run("CREATE OR REPLACE FUNCTION tellwire.now_2() RETURNS bigint LANGUAGE sql AS \
         $$ SELECT (extract(epoch FROM clock_timestamp() + '1 day') * 1000000)::bigint $$");
    let time = clock.read(&backend, &[]).await.batches;
    Cleanup::default().run_round(&backend, Instant::now(), time).await;
    assert_eq!(run("SELECT store FROM tellwire.batches"), "young");
}

#[tokio::test]
async fn expiry_skips_deleted_receipts_but_not_new_ones() {
    let settings = ["shared_preload_libraries=pg_stat_statements", "autovacuum=off"];
    let Some(server) = Postgres::start_with(&settings).unwrap() else { return };
    let url = server.database().unwrap();
    let store = Store::connect(&url).await.unwrap();
    let run = |sql: &str| server.run(&url, sql).unwrap();
    run("CREATE EXTENSION pg_stat_statements; INSERT INTO tellwire.receipts \
         SELECT 'order', 'a', n, n, '', '' FROM generate_series(1, 40000) n");
    let expire = async || store.write_and_count(WriteOp::ExpireReceipts { now: 39_000 }).await;
    while expire().await.unwrap() > 0 {}
    assert_eq!(run("SELECT min(expires) FROM tellwire.receipts"), "39001");

    run("SELECT pg_stat_statements_reset()");
    assert_eq!(expire().await, Ok(0));
    let pages = run("SELECT shared_blks_hit + shared_blks_read FROM pg_stat_statements \
         WHERE query LIKE '%tellwire.expire_receipts%'");
    assert!(pages.parse::<u64>().unwrap() < 50, "{pages} pages");

    let receipt = Receipt { id: "new".into(), expires: 7, format: "f".into(), reply: Vec::new() };
    let add = WriteOp::AddReceipt { kind: "order".into(), key: "b".into(), receipt };
    store.write(vec![add]).await.unwrap();
    assert_eq!(expire().await, Ok(1));
}

#[tokio::test]
async fn migration_tunes_the_tables() {
    let Some(server) = Postgres::start().unwrap() else { return };
    let url = server.database().unwrap();
    Store::connect(&url).await.unwrap();
    let run = |sql: &str| server.run(&url, sql).unwrap();
    let options = run("SELECT reloptions FROM pg_class WHERE oid = 'tellwire.receipts'::regclass");
    assert_eq!(options, "{autovacuum_vacuum_scale_factor=0.02}");
    if run("SELECT count(*) FROM pg_settings WHERE 'lz4' = ANY (enumvals)") != "0" {
        let compression = run("SELECT attcompression FROM pg_attribute \
             WHERE attrelid = 'tellwire.entities'::regclass AND attname = 'state'");
        assert_eq!(compression, "l");
    }
}
