//! The cost of each everyday call, with both nodes in one thread and connected by loopback TCP.
//!
//! `everyday list` prints the names of the cases. `everyday NAME [SCALE]` runs one case on fresh
//! nodes, and prints the number of operations and the nanoseconds per operation.
//! `benches/instructions` counts instructions instead, which load does not disturb.

mod cases;
mod messages;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use tellwire::prelude::*;
use tokio::runtime::Runtime;
use tokio::sync::Notify;

fn main() -> Result<(), BoxError> {
    let mut arguments = std::env::args().skip(1);
    let name = arguments.next().ok_or("pass the name of a case, or `list`")?;
    let scale = arguments.next().map_or(Ok(1.0), |scale| scale.parse())?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let bench = Bench { runtime, scale, name };
    let _context = bench.runtime.enter();
    cases::run(&bench)?;
    if bench.name == "list" { Ok(()) } else { Err(format!("no case `{}`", bench.name).into()) }
}

struct Bench {
    runtime: Runtime,
    /// The factor by which the number of operations is multiplied.
    scale: f64,
    /// The case to run, or `list`.
    name: String,
}

impl Bench {
    fn wants(&self, name: &str) -> bool {
        self.name == name || self.name == "list"
    }

    /// If this is the selected case, measures `work` with about `count` operations, and exits.
    fn case(&self, name: &str, count: u64, mut work: impl AsyncFnMut(u64)) {
        if self.name == "list" {
            println!("{name}");
        }
        if self.name != name {
            return;
        }
        let count = ((count as f64 * self.scale) as u64).next_multiple_of(TASKS);
        // The first round warms the link and the caches.
        self.runtime.block_on(work(count));
        let start = Instant::now();
        measured(&mut || self.runtime.block_on(work(count)));
        println!("{count} {:.0}", start.elapsed().as_nanos() as f64 / count as f64);
        std::process::exit(0);
    }

    /// A case that sends messages one after another, and waits until all have arrived.
    fn flow(&self, name: &str, count: u64, mut send: impl AsyncFnMut(usize)) {
        self.case(name, count, async |count| {
            expect(count);
            for index in 0..count as usize {
                send(index).await;
            }
            ARRIVED.notified().await;
        });
    }

    /// A case that makes calls from many tasks.
    fn concurrent<F>(&self, name: &str, call: impl Fn(usize) -> F + Clone + Send + 'static)
    where
        F: Future<Output = ()> + Send,
    {
        self.case(name, 10_000, async |count| {
            let tasks = Vec::from_iter((0..TASKS).map(|task| {
                let call = call.clone();
                tokio::spawn(async move {
                    for index in 0..count / TASKS {
                        call((index * TASKS + task) as usize).await;
                    }
                })
            }));
            for task in tasks {
                task.await.unwrap();
            }
        });
    }
}

/// Callgrind counts from the entry of this function to its exit.
#[inline(never)]
fn measured(work: &mut dyn FnMut()) {
    work();
    std::hint::black_box(());
}

/// Makes [`ARRIVED`] wait for `count` calls of [`arrive`].
fn expect(count: u64) {
    PENDING.store(count, Ordering::Relaxed);
}

fn arrive() {
    if PENDING.fetch_sub(1, Ordering::Relaxed) == 1 {
        ARRIVED.notify_one();
    }
}

static PENDING: AtomicU64 = AtomicU64::new(0);
static ARRIVED: Notify = Notify::const_new();

/// The number of tasks in a concurrent case.
const TASKS: u64 = 50;
