//! The cost of a simulated run. A run uses a single thread, so its duration is its CPU time.
//!
//! ```text
//! cargo bench --profile release --features simulation --bench simulation
//! cargo bench --profile dev --features simulation --bench simulation -- one
//! ```

#![expect(clippy::print_stdout, reason = "the benchmark prints its results")]

use std::time::{Duration, Instant};

use tellwire::Store;
use tellwire::node::Context;
use tellwire::testkit::{Faults, Simulation, World};
use tellwire::time::Schedule;
use tellwire::{BoxError, Node};

const WAIT: Duration = Duration::from_secs(10);
const MONTH: Duration = Duration::from_secs(30 * 86_400);
const RUNS: u64 = 21;

fn start(node: &Node, store: &Store, _: &World) -> Result<(), BoxError> {
    let add = async |total: &mut u64, amount: u64, cx: &mut Context| -> Result<(), BoxError> {
        if *total == 0 {
            cx.set_reminder("bonus", Schedule::after(MONTH), &100_u64)?;
        }
        *total += amount;
        if cx.is_ask() {
            cx.reply(total)?;
        }
        Ok(())
    };
    node.entities_with("account", 0_u64, add).persist_in(store).start()?;
    Ok(())
}

/// Tests a deadline of 30 days.
async fn deadline(world: World) -> Result<(), BoxError> {
    let account = world.client().entity("account", "ada");
    account.ask::<u64, u64>(&1, WAIT).await?;
    world.advance(MONTH).await;
    assert_eq!(account.ask::<u64, u64>(&0, WAIT).await?, 101);
    Ok(())
}

/// Makes ten commits per second to 100 entities, for a minute.
async fn minute(world: World) -> Result<(), BoxError> {
    for number in 0..600 {
        let account = world.client().entity("account", &(number % 100).to_string());
        world.spawn(async move { drop(account.ask::<u64, u64>(&1, WAIT).await) });
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

fn measure(name: &str, hosts: usize, test: impl AsyncFn(World) -> Result<(), BoxError> + Copy) {
    if std::env::args().skip(1).any(|filter| !filter.starts_with('-') && !name.contains(&filter)) {
        return;
    }
    let simulation = Simulation::new(hosts, start).faults(Faults::NONE);
    let time = |seed| {
        let began = Instant::now();
        if let Some(failure) = simulation.failures([seed], test).next() {
            panic!("{failure}");
        }
        began.elapsed()
    };
    let mut times: Vec<_> = (0..RUNS).map(time).collect();
    times.sort_unstable();
    println!("{name}: median {:.3?} of {RUNS} runs", times[times.len() / 2]);
}

fn main() {
    measure("one host, a deadline of 30 days", 1, deadline);
    measure("three hosts, 60 s, 600 commits", 3, minute);
}
