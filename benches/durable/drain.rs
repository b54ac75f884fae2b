//! Measures how fast a restarted node delivers overdue reminders, one per entity.

use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use tellwire::Node;
use tellwire::Store;
use tellwire::testkit::Postgres;

use crate::common::{BoxError, per_second};
use crate::counter::{self, Command, Counter, Deliveries, HOUR};
use crate::database::Database;
use crate::{POLL_INTERVAL, TIMEOUT, check, load, node, print_header, print_row, wait_until};

/// The result of draining one store.
struct Drained {
    /// The number of reminders that were handled during the measurement.
    measured: u64,
    elapsed: Duration,
    /// The number of reminders that were handled until the node had shut down.
    handled: u64,
}

/// Drains `count` reminders from each store, for at most `cap`.
pub(crate) async fn run(server: &Postgres, count: u64, cap: Duration) -> Result<(), BoxError> {
    let title = format!("drain: {count} overdue reminders");
    print_header(&title, &["Store", "Delivered", "Time", "Rate", "Target"]);

    let directory = tempfile::tempdir()?;
    let path = directory.path().join("store");
    let overdue = fill_file(&path, count).await?;
    drain(&reopen(&path).await?, overdue, cap).await?.print("File", "at least 5000/s");

    let database = Database::create(server).await?;
    database.fill(count, SystemTime::now() - HOUR - Duration::from_millis(count)).await?;
    let drained = drain(&database.store().await?, count, cap).await?;
    // The shutdown may discard the turns that are in flight.
    let deleted = count - database.pending_rows().await?;
    let in_flight = if drained.measured == count { 0 } else { MAX_IN_FLIGHT };
    if !(deleted..=deleted + in_flight).contains(&drained.handled) {
        return Err(format!("{} reminders were handled, {deleted} deleted", drained.handled).into());
    }
    drained.print("PostgreSQL", "at least 4000/s");
    Ok(())
}

/// Sets `count` overdue reminders through the API, and returns how many are left in the file.
///
/// Only one entity may handle a reminder at a time, and its handler waits until the file is full.
/// A few reminders are therefore delivered between then and the shutdown.
async fn fill_file(path: &Path, count: u64) -> Result<u64, BoxError> {
    let node = node(None).await?;
    let deliveries = Arc::<Deliveries>::default();
    let gate = deliveries.gate.write().await;
    let shared = Arc::clone(&deliveries);
    let counters = node.entities_of(move |_| Counter::new(&shared));
    let host = counters.persist_in(&Store::open(path)?).max_in_flight(1).start()?;
    counter::wait_for_shards(&host).await?;
    let first_due = SystemTime::now() - HOUR - Duration::from_millis(count);
    let caller = node.clone();
    let remind = move |number| {
        let due = first_due + Duration::from_millis(number);
        counter::request(&caller, number, Command::Remind { due })
    };
    check("the sum of the counters", load::sweep(count, remind).await?, count)?;
    drop(gate);
    node.shutdown(TIMEOUT).await;
    Ok(count - deliveries.count())
}

/// Opens a file as soon as the previous node has closed it.
async fn reopen(path: &Path) -> Result<Store, BoxError> {
    let started = Instant::now();
    loop {
        match Store::open(path) {
            Ok(store) => return Ok(store),
            Err(error) if started.elapsed() > TIMEOUT => return Err(error.into()),
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// Measures from the start of the kind until `overdue` reminders are handled or `cap` has passed.
async fn drain(store: &Store, overdue: u64, cap: Duration) -> Result<Drained, BoxError> {
    let node = node(None).await?;
    let deliveries = Arc::<Deliveries>::default();
    let started = Instant::now();
    counter::host(&node, store, &deliveries)?;
    let mut measured = 0;
    while measured < overdue && started.elapsed() < cap {
        wait_until("the next reminder", || deliveries.count() > measured).await?;
        measured = deliveries.count();
    }
    let elapsed = started.elapsed();
    check_states(&node, &deliveries).await?;
    node.shutdown(TIMEOUT).await;
    let log = deliveries.to_vec();
    let keys: HashSet<_> = log.iter().map(|delivery| &delivery.key).collect();
    check("the number of handled reminders", log.len(), keys.len())?;
    Ok(Drained { measured, elapsed, handled: log.len() as u64 })
}

/// Checks for a sample of the entities that the stored state was loaded and changed exactly once.
async fn check_states(node: &Node, deliveries: &Deliveries) -> Result<(), BoxError> {
    let log = deliveries.to_vec();
    for delivery in log.iter().rev().step_by(log.len() / SAMPLES + 1) {
        let count = counter::ask(node, &delivery.key, Command::Get).await?;
        check("the state of a reminded counter", count, 2)?;
    }
    Ok(())
}

impl Drained {
    fn print(&self, store: &str, target: &str) {
        let time = format!("{:.1} s", self.elapsed.as_secs_f64());
        let rate = format!("{:.0}/s", per_second(self.measured, self.elapsed));
        print_row(&[store, &self.measured.to_string(), &time, &rate, target]);
    }
}

/// The default of `EntitiesBuilder::max_in_flight`.
const MAX_IN_FLIGHT: u64 = 256;
const SAMPLES: usize = 200;
