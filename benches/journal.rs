//! Journal benchmark: on-disk performance, compared with plain redb and a plain file.
//!
//! `cargo bench --features store,lz4 --bench journal [-- append | follow | sync | memory]`
//!
//! With the additional features `postgres,testkit`, the part `database` measures PostgreSQL.
//!
//! The files are created in the temporary directory, so set `TMPDIR` to the disk to be measured.
//! `append` alternates between the journal and the baselines. The baselines write as many records
//! per commit as there are appending tasks.

#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]

#[path = "common/mod.rs"]
mod common;
#[cfg(all(feature = "postgres", feature = "testkit", unix))]
#[path = "journal/database.rs"]
mod database;

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use redb::{Database, TableDefinition};
use tellwire::journal::{Journal, Store};
use tellwire::node::{Context, Peers};
use tellwire::{Node, Settings};

use common::{Arguments, BoxError, median, per_second, resident_bytes};

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let arguments = Arguments::read();
    let parts = ["append", "follow", "sync", "memory", "database"];
    let wants =
        |part| !parts.iter().any(|name| arguments.contains(name)) || arguments.contains(part);
    let divisor = arguments.divisor();
    if wants("append") {
        append(200_000 / divisor).await?;
    }
    if wants("follow") {
        follow(1_000_000 / divisor).await?;
    }
    if wants("sync") {
        sync(100_000 / divisor).await?;
    }
    if wants("memory") {
        memory(10_000_000 / divisor).await?;
    }
    #[cfg(all(feature = "postgres", feature = "testkit", unix))]
    if wants("database") {
        database::run(divisor).await?;
    }
    Ok(())
}

async fn node() -> Result<Node, BoxError> {
    let builder = Node::builder("Bench").listen("tcp://127.0.0.1:0").settings(Settings::local());
    Ok(builder.start().await?)
}

/// Appends 100-byte records from many concurrent tasks. Each task waits until its record is
/// durable.
async fn append(records: u64) -> Result<(), BoxError> {
    let node = node().await?;
    let directory = tempfile::tempdir()?;
    let records = records / TASKS * TASKS;
    let mut journal_rates = Vec::new();
    let mut database_rates = Vec::new();
    let mut file_rates = Vec::new();
    for round in 0..5 {
        let path = |name| directory.path().join(format!("{name}-{round}"));
        let journal = node.journal::<String>("records", &Store::open(path("journal"))?)?;
        let started = Instant::now();
        let tasks = (0..TASKS).map(|_| {
            let journal = journal.clone();
            tokio::spawn(async move {
                for _ in 0..records / TASKS {
                    journal.append(&RECORD).await?;
                }
                Ok::<_, BoxError>(())
            })
        });
        for task in tasks.collect::<Vec<_>>() {
            task.await??;
        }
        journal_rates.push(per_second(records, started.elapsed()));
        database_rates.push(per_second(records, bare_database(&path("database"), records)?));
        file_rates.push(per_second(records, bare_file(&path("file"), records)?));
    }
    let journal = median(journal_rates);
    let database = median(database_rates);
    let file = median(file_rates);
    println!(
        "append: {journal:.0} records/s with {TASKS} tasks, {:.2} times the rate of plain redb",
        journal / database
    );
    println!(
        "        plain redb {database:.0}/s, plain file {file:.0}/s, {TASKS} records per commit"
    );
    Ok(())
}

fn bare_database(path: &Path, records: u64) -> Result<Duration, BoxError> {
    const TABLE: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("records");
    let database = Database::create(path)?;
    let started = Instant::now();
    for commit in 0..records / TASKS {
        let write = database.begin_write()?;
        {
            let mut table = write.open_table(TABLE)?;
            for record in 0..TASKS {
                table.insert(commit * TASKS + record, RECORD.as_bytes())?;
            }
        }
        write.commit()?;
    }
    Ok(started.elapsed())
}

fn bare_file(path: &Path, records: u64) -> Result<Duration, BoxError> {
    let mut file = File::create(path)?;
    let batch = RECORD.repeat(usize::try_from(TASKS)?);
    let started = Instant::now();
    for _ in 0..records / TASKS {
        file.write_all(batch.as_bytes())?;
        file.sync_data()?;
    }
    Ok(started.elapsed())
}

/// Measures the delivery of all stored records to a follower on another node.
async fn follow(records: u64) -> Result<(), BoxError> {
    let local = node().await?;
    let remote = node().await?;
    let directory = tempfile::tempdir()?;
    let journal =
        local.journal::<String>("records", &Store::open(directory.path().join("store"))?)?;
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
    println!("follow: {:.0} records/s from disk to an actor on another node", median(rates));
    Ok(())
}

/// Measures the synchronization of a whole journal into an empty store on another node.
async fn sync(records: u64) -> Result<(), BoxError> {
    let local = node().await?;
    let remote = node().await?;
    let directory = tempfile::tempdir()?;
    let texts =
        (0..records).map(|_| (0..64).map(|_| format!("{:016x}", fastrand::u64(..))).collect());
    let texts: Vec<String> = texts.collect();
    let mut rates = Vec::new();
    let mut append_rates = Vec::new();
    for round in 0..5 {
        let path = |name| directory.path().join(format!("{name}-{round}"));
        let local_journal = local.journal::<String>("records", &Store::open(path("mine"))?)?;
        let remote_journal = remote.journal::<String>("records", &Store::open(path("theirs"))?)?;
        let started = Instant::now();
        for texts in texts.chunks(4_000) {
            remote_journal.append_all(texts).await?;
        }
        append_rates.push(per_second(records * 1_024, started.elapsed()) / 1e6);
        remote_journal.open_to(Peers::Any)?;
        let report = local_journal.sync(&remote.address()).await?;
        if report.received != records {
            return Err("some records are missing".into());
        }
        rates.push(per_second(records * 1_024, report.took) / 1e6);
    }
    let sync_rate = median(rates);
    let append_rate = median(append_rates);
    println!("sync: {sync_rate:.0} MB/s, {records} records of 1 KiB over TCP, durable at the end");
    println!("      {append_rate:.0} MB/s to append the same records, 4000 at a time");
    Ok(())
}

/// Writes and reads a long journal, and prints the resident memory.
async fn memory(records: u64) -> Result<(), BoxError> {
    let node = node().await?;
    let directory = tempfile::tempdir()?;
    let journal =
        node.journal::<String>("records", &Store::open(directory.path().join("store"))?)?;
    for divisor in [10, 2, 1] {
        fill(&journal, records / divisor).await?;
        let mut reader = journal.records(1);
        let mut count = 0;
        while reader.next().await?.is_some() {
            count += 1;
        }
        let resident_mib = resident_bytes() >> 20;
        println!("memory: {resident_mib} MiB after {count} records were written and read");
    }
    Ok(())
}

/// Appends until the journal contains `records` records.
async fn fill(journal: &Journal<String>, records: u64) -> Result<(), BoxError> {
    let batch = vec![RECORD.clone(); 10_000];
    while journal.last()? < records {
        let missing = usize::try_from(records - journal.last()?)?;
        journal.append_all(&batch[..missing.min(batch.len())]).await?;
    }
    Ok(())
}

static RECORD: LazyLock<String> = LazyLock::new(|| "x".repeat(100));
const TASKS: u64 = 64;
