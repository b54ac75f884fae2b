//! Measures what each kind of commit costs the database, and the size of each kind of row.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tellwire::testkit::Postgres;

use crate::common::{BoxError, nanos_per_item};
use crate::counter::{self, Command, Deliveries, HOUR};
use crate::database::Database;
use crate::{TIMEOUT, check, load, node, print_header, wait_until};

/// Runs each kind of commit once for each of `count` entities.
pub(crate) async fn run(server: &Postgres, count: u64) -> Result<(), BoxError> {
    let database = Database::create(server).await?;
    let node = node(None).await?;
    let deliveries = Arc::<Deliveries>::default();
    let host = counter::host(&node, &database.store().await?, &deliveries)?;
    counter::wait_for_shards(&host).await?;
    let send_to_all = |command| {
        let node = node.clone();
        load::sweep(count, move |number| counter::request(&node, number, command))
    };

    print_header("capacity: cost per commit", &["Commit", "Server CPU time", "Log"]);
    measure(&database, "A new entity", count, send_to_all(Command::Add)).await?;
    let state_bytes = database.number(&size_of_table("entities")).await?;
    measure(&database, "A changed state", count, send_to_all(Command::Add)).await?;
    let one_by_one = async {
        for number in 0..count / 10 {
            counter::request(&node, number, Command::Add).await?;
        }
        Ok(())
    };
    measure(&database, "A changed state, one caller", count / 10, one_by_one).await?;
    let caller = node.clone();
    let ask_once = load::sweep(count, move |number| {
        let caller = caller.clone();
        async move { counter::add_once(&caller, number).await }
    });
    measure(&database, "A state and a receipt", count, ask_once).await?;
    let remind = send_to_all(Command::Remind { due: SystemTime::now() + HOUR });
    measure(&database, "A state and a reminder", count, remind).await?;
    let reminder_bytes = database.number(&size_of_table("pending")).await?;
    database.execute("UPDATE tellwire.pending SET due = 1").await?;
    let delivered = wait_until("the reminders", || deliveries.count() >= count);
    measure(&database, "The delivery of a reminder", count, delivered).await?;
    check("the number of deliveries", deliveries.count(), count)?;

    let receipt_bytes = database.number(&size_of_table("receipts")).await?;
    print_header("capacity: bytes per row, with indexes", &["State", "Reminder", "Receipt"]);
    let [state, reminder, receipt] = [state_bytes, reminder_bytes, receipt_bytes];
    println!("| {} | {} | {} |", state / count, reminder / count, receipt / count);
    node.shutdown(TIMEOUT).await;
    Ok(())
}

/// Prints the server's cost for `work`, divided by `count`.
async fn measure<T>(
    database: &Database,
    name: &str,
    count: u64,
    work: impl Future<Output = Result<T, BoxError>>,
) -> Result<(), BoxError> {
    let cpu_time = async || database.cpu_times().await.map(|times| times.iter().sum::<Duration>());
    let cpu = cpu_time().await?;
    let log_bytes = database.log_bytes().await?;
    work.await?;
    let micros = nanos_per_item(cpu_time().await?.saturating_sub(cpu), count.max(1)) / 1e3;
    let log_bytes = (database.log_bytes().await? - log_bytes) / count.max(1);
    println!("| {name} | {micros:.0} µs | {log_bytes} B |");
    Ok(())
}

fn size_of_table(name: &str) -> String {
    format!("SELECT pg_total_relation_size('tellwire.{name}')")
}
