//! Measures the lateness of reminders, and the latency of posts between two nodes.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tellwire::Store;
use tellwire::node::Context;
use tellwire::testkit::Postgres;

use crate::common::{BoxError, percentile};
use crate::counter::{self, Command, Counter, Deliveries, key};
use crate::database::Database;
use crate::{TIMEOUT, check, load, millis, node, print_header, print_row, wait_until};

/// Delivers `count` messages of each kind, at 500 per second.
pub(crate) async fn run(server: &Postgres, count: u64) -> Result<(), BoxError> {
    let title = format!("lateness: {count} messages at 500/s");
    print_header(&title, &["Message", "p50", "p99", "Maximum", "Target"]);

    let directory = tempfile::tempdir()?;
    let file = Store::open(directory.path().join("store"))?;
    print_percentiles("Reminder, file", &*reminders(&file, count).await?);

    let database = Database::create(server).await?;
    let deliveries = reminders(&database.store().await?, count).await?;
    check("the number of remaining reminders", database.pending_rows().await?, 0)?;
    print_percentiles("Reminder, PostgreSQL", &deliveries);

    let database = Database::create(server).await?;
    let deliveries = posts(&database, count).await?;
    check("the number of remaining posts", database.pending_rows().await?, 0)?;
    print_percentiles("Post between two nodes, PostgreSQL", &deliveries);
    Ok(())
}

/// Sets a reminder for each of `count` entities, while the earlier reminders come due.
async fn reminders(store: &Store, count: u64) -> Result<Arc<Deliveries>, BoxError> {
    let node = node(None).await?;
    let deliveries = Arc::<Deliveries>::default();
    counter::wait_for_shards(&counter::host(&node, store, &deliveries)?).await?;
    counter::total(&node, count).await?;
    let remind = |number| {
        counter::request(&node, number, Command::Remind { due: SystemTime::now() + DELAY })
    };
    load::pace(count, INTERVAL, remind).await?;
    wait_until("the reminders", || deliveries.count() >= count).await?;
    check("the sum of the counters", counter::total(&node, count).await?, 2 * count)?;
    node.shutdown(TIMEOUT).await;
    check("the number of handled reminders", deliveries.count(), count)?;
    Ok(deliveries)
}

/// Posts from entities on one node to counters on another. The latency is the time from the
/// sender's handler to the receiver's handler, so it includes the sender's commit.
async fn posts(database: &Database, count: u64) -> Result<Arc<Deliveries>, BoxError> {
    let receiving = node(None).await?;
    let sending = node(Some(&receiving)).await?;
    let deliveries = Arc::<Deliveries>::default();
    let counters = counter::host(&receiving, &database.store().await?, &deliveries)?;
    let post = async |posted: &mut u64, receiver: u64, cx: &mut Context| {
        let message = Command::Fire { due: SystemTime::now() };
        cx.post(&cx.entity_of::<Counter>(&key(receiver)), &message)?;
        *posted += 1;
        Ok::<_, BoxError>(cx.reply(posted)?)
    };
    let senders = sending.entities_with("sender", 0_u64, post);
    counter::wait_for_shards(&senders.persist_in(&database.store().await?).start()?).await?;
    counter::wait_for_shards(&counters).await?;
    counter::total(&receiving, PAIRS).await?;
    let send = |number| {
        let pair = number % PAIRS;
        let sender = sending.entity("sender", &key(pair));
        async move { Ok(sender.ask(&pair, TIMEOUT).await?) }
    };
    load::pace(count, INTERVAL, send).await?;
    wait_until("the posts", || deliveries.count() >= count).await?;
    check("the sum of the counters", counter::total(&receiving, PAIRS).await?, count)?;
    tokio::join!(sending.shutdown(TIMEOUT), receiving.shutdown(TIMEOUT));
    check("the number of handled posts", deliveries.count(), count)?;
    Ok(deliveries)
}

fn print_percentiles(message: &str, deliveries: &Deliveries) {
    let mut times: Vec<_> = deliveries.to_vec().iter().map(|delivery| delivery.lateness).collect();
    times.sort_unstable();
    let cell = |percent| format!("{:.1} ms", millis(percentile(&times, percent)));
    print_row(&[message, &cell(50), &cell(99), &cell(100), "p99 below 50 ms"]);
}

const INTERVAL: Duration = Duration::from_millis(2);
/// The time from setting a reminder until it is due.
const DELAY: Duration = Duration::from_secs(1);
/// The number of senders of posts. Each sender has its own receiver.
const PAIRS: u64 = 128;
