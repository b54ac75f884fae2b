//! Measures the time and the peak memory of `Store::verify` and `Store::copy_to`.

use std::pin::pin;
use std::time::{Duration, Instant, SystemTime};

use tellwire::Store;
use tellwire::testkit::Postgres;
use tokio::time::timeout;

use crate::common::BoxError;
use crate::counter::{Counter, HOUR};
use crate::database::Database;
use crate::{check, heap_bytes, print_header, print_row};

/// Measures `count` states and a tenth as many, each with a reminder.
pub(crate) async fn run(server: &Postgres, count: u64) -> Result<(), BoxError> {
    print_header(
        "copy: states with one reminder each; the heap includes a file's cache of up to 64 MiB",
        &["Operation", "States", "Time", "Per state", "Peak heap"],
    );
    for count in [count.div_ceil(10), count] {
        let database = Database::create(server).await?;
        database.fill(count, SystemTime::now() + 24 * HOUR).await?;
        let source = database.store().await?;
        let destination = Database::create(server).await?.store().await?;
        let folder = tempfile::tempdir()?;
        // Each operation starts with an empty cache.
        let file = || Store::open(folder.path().join("store"));
        verify("`verify` in PostgreSQL", count, &source).await?;
        measure("`copy_to` from PostgreSQL to a file", count, source.copy_to(&file()?)).await?;
        verify("`verify` in a file", count, &file()?).await?;
        measure("`copy_to` from a file to PostgreSQL", count, file()?.copy_to(&destination))
            .await?;
        check("the copied values", destination.verify::<Counter>().await?.decoded(), 2 * count)?;
    }
    Ok(())
}

async fn verify(name: &str, count: u64, store: &Store) -> Result<(), BoxError> {
    let report = measure(name, count, store.verify::<Counter>()).await?;
    check("the decoded values", report.decoded(), 2 * count)
}

async fn measure<T>(name: &str, count: u64, operation: impl IntoFuture<Output = T>) -> T {
    let before = heap_bytes();
    let started = Instant::now();
    let mut operation = pin!(operation.into_future());
    let mut peak = before;
    let output = loop {
        match timeout(SAMPLE_INTERVAL, &mut operation).await {
            Ok(output) => break output,
            Err(_) => peak = peak.max(heap_bytes()),
        }
    };
    let seconds = started.elapsed().as_secs_f64();
    print_row(&[
        name,
        &count.to_string(),
        &format!("{seconds:.2} s"),
        &format!("{:.1} µs", 1e6 * seconds / count as f64),
        &format!("{:.1} MiB", (peak - before) / f64::from(1 << 20)),
    ]);
    output
}

const SAMPLE_INTERVAL: Duration = Duration::from_millis(1);
