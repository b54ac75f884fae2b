//! Journal benchmarks on PostgreSQL. A dedicated server runs in the temporary directory, with fsync
//! enabled as in production.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tellwire::journal::{Journal, Store};
use tellwire::node::Context;
use tellwire::testkit::Postgres;
use tokio_postgres::types::Type;
use tokio_postgres::{Client, NoTls};

use super::common::{BoxError, median, per_second};
use super::{RECORD, TASKS, fill, node};

/// Runs all PostgreSQL benchmarks. `divisor` reduces the workload for a smoke test.
pub(crate) async fn run(divisor: u64) -> Result<(), BoxError> {
    let Some(server) = Postgres::start_with(&["fsync=on"])? else {
        println!("database: skipped because PostgreSQL is not installed");
        return Ok(());
    };
    append(&server, 200_000 / divisor).await?;
    follow(&server, 1_000_000 / divisor).await?;
    concurrent_transactions(&server, 100_000 / divisor).await
}

/// Appends 100-byte records from many concurrent tasks. Rounds alternate with a baseline that
/// inserts equivalent rows directly, `TASKS` rows per transaction.
async fn append(server: &Postgres, records: u64) -> Result<(), BoxError> {
    let node = node().await?;
    let url = server.database()?;
    let journal = node.journal::<String>("records", &Store::connect(&url).await?)?;
    let (client, connection) = tokio_postgres::connect(&url, NoTls).await?;
    tokio::spawn(connection);
    client.batch_execute(CREATE_BASELINE_TABLE).await?;
    let mut ratios = Vec::new();
    let mut rates = Vec::new();
    let mut bare_rates = Vec::new();
    let mut commits = 0;
    for _ in 0..5 {
        let before = count_batches(server, &url)?;
        let started = Instant::now();
        append_concurrently(&journal, records / TASKS).await?;
        let rate = per_second(records, started.elapsed());
        commits += count_batches(server, &url)? - before;
        let bare = per_second(records, insert(&client, records / TASKS).await?);
        ratios.push(rate / bare);
        rates.push(rate);
        bare_rates.push(bare);
    }
    println!(
        "database append: {:.0} records/s with {TASKS} tasks, {:.2} times the baseline, {} \
         records per commit",
        median(rates),
        median(ratios),
        5 * records / commits.max(1)
    );
    println!("                 baseline {:.0}/s, {TASKS} records per commit", median(bare_rates));
    Ok(())
}

fn count_batches(server: &Postgres, url: &str) -> Result<u64, BoxError> {
    Ok(server.run(url, "SELECT count(*) FROM tellwire.batches")?.parse()?)
}

async fn append_concurrently(
    journal: &Journal<String>,
    records_per_task: u64,
) -> Result<(), BoxError> {
    let tasks = (0..TASKS).map(|_| {
        let journal = journal.clone();
        tokio::spawn(async move {
            for _ in 0..records_per_task {
                journal.append(&RECORD).await?;
            }
            Ok::<_, BoxError>(())
        })
    });
    for task in tasks.collect::<Vec<_>>() {
        task.await??;
    }
    Ok(())
}

async fn insert(client: &Client, commits: u64) -> Result<Duration, BoxError> {
    let messages = vec![RECORD.as_bytes(); usize::try_from(TASKS)?];
    let newest = client.query_one("SELECT coalesce(max(number), 0) FROM bare", &[]).await?;
    let mut number: i64 = newest.get(0);
    let started = Instant::now();
    for _ in 0..commits {
        let args = [(&number as _, Type::INT8), (&messages as _, Type::BYTEA_ARRAY)];
        client.query_typed(INSERT, &args).await?;
        number += i64::try_from(TASKS)?;
    }
    Ok(started.elapsed())
}

/// Measures the delivery of all stored records to a follower on another node.
async fn follow(server: &Postgres, records: u64) -> Result<(), BoxError> {
    let local = node().await?;
    let remote = node().await?;
    let url = server.database()?;
    let journal = local.journal::<String>("records", &Store::connect(&url).await?)?;
    fill(&journal, records).await?;
    let mut rates = Vec::new();
    for round in 0..5 {
        let count = Arc::new(AtomicU64::new(0));
        let counter = async |count: &mut Arc<AtomicU64>, _: String, _: &mut Context| {
            count.fetch_add(1, Ordering::Relaxed);
        };
        let actor = remote.spawn_with(format!("/user/{round}"), Arc::clone(&count), counter)?;
        let started = Instant::now();
        let follower = journal
            .follow(&local.resolve(actor.path().clone())?)
            .named(&round.to_string())
            .start()?;
        follower.when_confirmed(records).await;
        rates.push(per_second(records, started.elapsed()));
        if count.load(Ordering::Relaxed) != records {
            return Err("the follower did not receive each record exactly once".into());
        }
    }
    println!("database follow: {:.0} records/s to an actor on another node", median(rates));
    Ok(())
}

/// Measures concurrent transactions from two nodes. Each transaction appends to two journals chosen
/// at random from 100.
async fn concurrent_transactions(server: &Postgres, transactions: u64) -> Result<(), BoxError> {
    let url = server.database()?;
    let mut tasks = Vec::new();
    let started = Instant::now();
    for _ in 0..2 {
        let node = node().await?;
        let store = Store::connect(&url).await?;
        let journals = (0..100).map(|number| node.journal::<String>(&format!("{number}"), &store));
        let journals = Arc::new(journals.collect::<Result<Vec<_>, _>>()?);
        for _ in 0..TASKS {
            let journals = Arc::clone(&journals);
            let store = store.clone();
            tasks.push(tokio::spawn(async move {
                for _ in 0..transactions / TASKS / 2 {
                    let first = fastrand::usize(..100);
                    let second = fastrand::usize(..100);
                    let transaction = store.transaction().append(&journals[first], &RECORD)?;
                    transaction.append(&journals[second], &RECORD)?.commit().await?;
                }
                Ok::<_, BoxError>(())
            }));
        }
    }
    for task in tasks {
        task.await??;
    }
    let rate = per_second(transactions, started.elapsed());
    let sql = "SELECT deadlocks FROM pg_stat_database WHERE datname = current_database()";
    let deadlocks = server.run(&url, sql)?;
    println!(
        "database transactions: {rate:.0}/s from two nodes across 100 journals, {deadlocks} \
         deadlocks"
    );
    Ok(())
}

/// The baseline's table, modeled on the store's table of records.
const CREATE_BASELINE_TABLE: &str = "CREATE TABLE bare (journal integer, number bigint, \
    time bigint NOT NULL, upto bigint NOT NULL, written bigint NOT NULL, format smallint NOT NULL, \
    message bytea NOT NULL, PRIMARY KEY (journal, number)); \
    ALTER TABLE bare ALTER message SET STORAGE EXTERNAL";
const INSERT: &str = "INSERT INTO bare SELECT 1, $1 + place, place, place, place, 1, message \
    FROM unnest($2) WITH ORDINALITY input (message, place)";
