//! The cost of each everyday call, with all nodes in one thread and connected by loopback TCP.
//!
//! `everyday list` prints the names of the cases. `everyday NAME [SCALE]` runs one case on fresh
//! nodes, and prints the number of operations and the nanoseconds per operation.
//! `benches/instructions` counts instructions instead, and passes `--frozen` to stop tokio's clock.
//!
//! A size in a name is that of the message or the state. The calls of a case whose name ends in
//! `_alone` wait for each other, so that no two calls share a wake-up, a write or a commit.

mod actors;
mod adapters;
mod addressing;
mod asks;
mod bench;
mod collections;
mod entities;
mod groups;
mod journals;
mod messages;
mod nodes;
mod persistent;
mod sessions;
mod state;
mod tells;

use crate::bench::{Bench, Case, Clock, Outcome};

const AREAS: &[&[Case]] = &[
    tells::CASES,
    addressing::CASES,
    asks::CASES,
    actors::CASES,
    sessions::CASES,
    adapters::CASES,
    groups::CASES,
    state::CASES,
    entities::CASES,
    persistent::CASES,
    collections::CASES,
    journals::CASES,
];

fn main() -> Outcome {
    let mut arguments = std::env::args().skip(1).peekable();
    let clock = arguments.next_if_eq("--frozen").map_or(Clock::Running, |_| Clock::Frozen);
    let wanted = arguments.next().ok_or("pass the name of a case, or `list`")?;
    let scale = arguments.next().map_or(Ok(1.0), |scale| scale.parse())?;
    let mut cases = AREAS.iter().copied().flatten();
    if wanted == "list" {
        for (name, _) in cases {
            println!("{name}");
        }
        return Ok(());
    }
    let (name, case) =
        cases.find(|(name, _)| *name == wanted).ok_or(format!("no case `{wanted}`"))?;
    exit_on_panic();
    Bench::new(name, scale, clock)?.run(*case)
}

/// Makes a failed check in an actor or a task end the process.
fn exit_on_panic() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        std::process::exit(1);
    }));
}

/// Callgrind counts all threads from the entry of this function to its exit.
#[inline(never)]
fn measured(work: &mut dyn FnMut() -> Outcome) -> Outcome {
    std::hint::black_box(work())
}
