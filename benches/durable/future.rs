//! Measures what reminders that are not yet due cost a host in memory and in startup time.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use tellwire::testkit::Postgres;
use tokio::time::sleep;

use crate::common::{BoxError, median};
use crate::counter::{self, Command, Deliveries, HOUR};
use crate::database::Database;
use crate::{POLL_INTERVAL, TIMEOUT, check, heap_bytes, millis, node, print_header, print_row};

/// The memory that a kind uses on its only host, in bytes.
struct Heap {
    idle: f64,
    /// The largest sample, which may include the results of a scan.
    peak: f64,
}

/// Compares a database that holds `count` future reminders with a database that holds none.
pub(crate) async fn run(server: &Postgres, count: u64) -> Result<(), BoxError> {
    let empty = Database::create(server).await?;
    let full = Database::create(server).await?;
    full.fill(count, SystemTime::now() + 24 * HOUR).await?;
    // The first start creates the tables and the shards, which the other database already has.
    startup(&empty, 0).await?;
    let mut empty_times = Vec::new();
    let mut full_times = Vec::new();
    for _ in 0..ROUNDS {
        empty_times.push(millis(startup(&empty, 0).await?));
        full_times.push(millis(startup(&full, 1).await?));
    }
    let empty_heap = heap(&empty).await?;
    let full_heap = heap(&full).await?;
    check("the number of stored reminders", full.pending_rows().await?, count)?;

    let title = format!("future: {count} future reminders in PostgreSQL");
    print_header(&title, &["Measurement", "Empty table", "With reminders", "Target"]);
    let mib = |bytes: f64| format!("{:.2} MiB", bytes / f64::from(1 << 20));
    let target = "below 2 MiB";
    print_row(&["Heap per kind and host", &mib(empty_heap.idle), &mib(full_heap.idle), target]);
    print_row(&["Largest sample of the heap", &mib(empty_heap.peak), &mib(full_heap.peak), ""]);
    let empty_time = median(empty_times);
    let full_time = median(full_times);
    print_row(&[
        "Time from start to first answer",
        &format!("{empty_time:.1} ms"),
        &format!("{full_time:.1} ms ({:+.0}%)", 100.0 * (full_time / empty_time - 1.0)),
        "within 10%",
    ]);
    Ok(())
}

/// Returns the time from connecting to the store until a counter answers with `expected`. The node
/// has already formed its cluster, because that time does not depend on the store.
async fn startup(database: &Database, expected: u64) -> Result<Duration, BoxError> {
    let node = node(None).await?;
    let started = Instant::now();
    let host = counter::host(&node, &database.store().await?, &Arc::default())?;
    let count = counter::request(&node, 0, Command::Get).await?;
    let elapsed = started.elapsed();
    check("the state of the first counter", count, expected)?;
    counter::wait_for_shards(&host).await?;
    node.shutdown(TIMEOUT).await;
    Ok(elapsed)
}

/// Samples how much the heap grows when a node with an open store starts the kind.
async fn heap(database: &Database) -> Result<Heap, BoxError> {
    let node = node(None).await?;
    let store = database.store().await?;
    let deliveries = Arc::<Deliveries>::default();
    let mut samples = Vec::with_capacity(usize::try_from(
        SAMPLING_TIME.as_millis() / POLL_INTERVAL.as_millis() + 1,
    )?);
    // Wait for earlier nodes to free their memory.
    sleep(Duration::from_millis(500)).await;
    let before = heap_bytes();
    counter::wait_for_shards(&counter::host(&node, &store, &deliveries)?).await?;
    counter::request(&node, 0, Command::Get).await?;
    let started = Instant::now();
    while started.elapsed() < SAMPLING_TIME {
        samples.push(heap_bytes() - before);
        sleep(POLL_INTERVAL).await;
    }
    node.shutdown(TIMEOUT).await;
    check("the number of handled reminders", deliveries.count(), 0)?;
    Ok(Heap { peak: samples.iter().copied().fold(0.0, f64::max), idle: median(samples) })
}

const ROUNDS: usize = 7;
/// Long enough to include one of the scans that a host repeats every 5 s.
const SAMPLING_TIME: Duration = Duration::from_millis(5_500);
