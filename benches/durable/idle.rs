//! Measures what idle kinds cost a node and its database.

use std::time::Duration;

use tellwire::Node;
use tellwire::node::Context;
use tellwire::testkit::Postgres;
use tokio::time::sleep;

use crate::common::{BoxError, cpu_time, per_second, resident_bytes};
use crate::database::Database;
use crate::{TIMEOUT, check, node, print_header};

/// Observes one host and then two hosts of `kinds` kinds, each time for `period`.
pub(crate) async fn run(kinds: u64, period: Duration) -> Result<(), BoxError> {
    let settings = ["shared_preload_libraries=pg_stat_statements"];
    let Some(server) = Postgres::start_with(&settings)? else { return Ok(()) };
    let database = Database::create(&server).await?;
    database.execute("CREATE EXTENSION pg_stat_statements").await?;
    let columns = ["Hosts", "CPU", "Memory", "Statements/s", "Log bytes/s", "Connections"];
    print_header(&format!("idle: {kinds} kinds with one entity each"), &columns);
    let mut hosts = Vec::new();
    for count in 1..=2 {
        let host = node(hosts.first()).await?;
        start_kinds(&host, &database, kinds, count).await?;
        hosts.push(host);
        // Leave out the rebalance and the first polls.
        sleep(period).await;
        let statements = database.number(STATEMENTS).await?;
        let log_bytes = database.log_bytes().await?;
        let cpu = cpu_time();
        sleep(period).await;
        println!(
            "| {count} | {:.1}% | {} MB | {:.1} | {:.0} | {} |",
            100.0 * (cpu_time() - cpu).div_duration_f64(period),
            resident_bytes() / 1_000_000,
            per_second(database.number(STATEMENTS).await? - statements, period),
            per_second(database.log_bytes().await? - log_bytes, period),
            database.cpu_times().await?.len(),
        );
    }
    for host in hosts {
        host.shutdown(TIMEOUT).await;
    }
    Ok(())
}

/// Hosts the kinds, and increments an entity of each to `expected`.
async fn start_kinds(
    host: &Node,
    database: &Database,
    kinds: u64,
    expected: u64,
) -> Result<(), BoxError> {
    let store = database.store().await?;
    let add = async |total: &mut u64, amount: u64, cx: &mut Context| {
        *total += amount;
        cx.reply(total)
    };
    let names = Vec::from_iter((0..kinds).map(|number| format!("kind-{number}")));
    for name in &names {
        host.entities_with(name, 0, add).persist_in(&store).start()?;
    }
    for name in &names {
        check("the total", host.entity(name, "a").ask(&1_u64, TIMEOUT).await?, expected)?;
    }
    Ok(())
}

const STATEMENTS: &str = "SELECT sum(calls)::bigint FROM pg_stat_statements";
