//! The workload whose instructions `benches/instructions` counts for local entities.
//!
//! `entity_instructions memory|persistent|once ROUNDS` sends `ROUNDS` asks to each of 256 counters.
//! The difference between two runs leaves out the start of the node.

use std::time::Duration;

use tellwire::entity::EntityRef;
use tellwire::prelude::*;
use tellwire::testkit::Postgres;
use tokio::task::JoinSet;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), BoxError> {
    let mut arguments = std::env::args().skip(1);
    let mode = arguments.next().ok_or("expected a mode")?;
    let rounds: u64 = arguments.next().ok_or("expected a number of rounds")?.parse()?;
    let server = Postgres::start()?.ok_or("PostgreSQL is not installed")?;
    let store = Store::connect(&server.database()?).await?;
    let node = Node::builder("Bench").listen("tcp://127.0.0.1:0").single_node().start().await?;
    let counters = node.entities_with("counter", 0_u64, add);
    if mode == "memory" { counters.in_memory() } else { counters.persist_in(&store) }.start()?;
    let mut callers = JoinSet::new();
    for key in 0..256 {
        callers.spawn(call(node.entity("counter", &key.to_string()), rounds, mode == "once"));
    }
    callers.join_all().await.into_iter().collect()
}

async fn add(total: &mut u64, amount: u64, cx: &mut Context) -> Result<(), BoxError> {
    *total += amount;
    Ok(cx.reply(total)?)
}

async fn call(counter: EntityRef, rounds: u64, is_idempotent: bool) -> Result<(), BoxError> {
    for round in 1..=rounds {
        let total: u64 = if is_idempotent {
            counter.ask_once(&round.to_string(), &1_u64, TIMEOUT).await?
        } else {
            counter.ask(&1_u64, TIMEOUT).await?
        };
        assert_eq!(total, round);
    }
    Ok(())
}

const TIMEOUT: Duration = Duration::from_secs(120);
