//! Adapter benchmark: tell throughput to kameo and ractor actors, and the cost of death watches.
//!
//! `cargo bench --features kameo,ractor --bench adapters`
//!
//! Both nodes run in this process and communicate over TCP. Rounds alternate between a local task
//! and a task on the other node, which sends all messages to the actor. Each result is the median
//! of nine rounds.

#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]

#[path = "common/mod.rs"]
mod common;

use std::future::IntoFuture;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kameo::actor::{ActorRef, Spawn};
use kameo::message::Message;
use ractor::ActorProcessingErr;
use serde::{Deserialize, Serialize};
use tellwire::adapter::ractor::Received;
use tellwire::{Node, RemoteRef, adapter};
use tokio::sync::Notify;

use common::{Arguments, BoxError, resident_bytes};

#[derive(Serialize, Deserialize)]
struct Add(u64);

tellwire::remote_messages! {
    table ADDS, codec = tellwire::codec::Bincode;
    "bench.v1.Add" => Add,
}

/// Counts messages, and notifies `done` when all messages of a round have arrived.
struct Counter {
    remaining: u64,
    total: u64,
    done: Arc<Notify>,
}

impl Counter {
    fn count(&mut self, Add(amount): &Add) {
        self.remaining -= amount;
        if self.remaining == 0 {
            self.remaining = self.total;
            self.done.notify_one();
        }
    }
}

impl kameo::Actor for Counter {
    type Args = Self;
    type Error = kameo::error::Infallible;

    async fn on_start(counter: Self, _: ActorRef<Self>) -> Result<Self, Self::Error> {
        Ok(counter)
    }
}

impl Message<Add> for Counter {
    type Reply = ();

    async fn handle(&mut self, add: Add, _: &mut kameo::message::Context<Self, ()>) {
        self.count(&add);
    }
}

struct RactorCounter;

enum CounterMsg {
    Local(Add),
    Remote(Received<Add>),
}

impl ractor::Actor for RactorCounter {
    type Msg = CounterMsg;
    type State = Counter;
    type Arguments = Counter;

    async fn pre_start(
        &self,
        _: ractor::ActorRef<CounterMsg>,
        counter: Counter,
    ) -> Result<Counter, ActorProcessingErr> {
        Ok(counter)
    }

    async fn handle(
        &self,
        _: ractor::ActorRef<CounterMsg>,
        message: CounterMsg,
        counter: &mut Counter,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            CounterMsg::Local(add) => counter.count(&add),
            CounterMsg::Remote(add) => counter.count(&add),
        }
        Ok(())
    }
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let total = Arguments::read().workload_size(1_000_000, 1_000);
    let ada = Node::builder("Bench").listen("tcp://127.0.0.1:0").start().await?;
    let bob = Node::builder("Bench").listen("tcp://127.0.0.1:0").start().await?;
    println!("{:>10} {:>14} {:>14} {:>7}", "actor", "local msgs/s", "remote msgs/s", "ratio");

    let done = Arc::<Notify>::default();
    let actor = Counter::spawn(Counter { remaining: total, total, done: Arc::clone(&done) });
    let remote_ref = adapter::kameo(&actor).accept::<Add>().register(&ada, "/user/kameo")?;
    let remote_ref = bob.resolve(remote_ref)?;
    let send_local = async || {
        for _ in 0..total {
            actor.tell(Add(1)).send().await?;
        }
        Ok(())
    };
    compare("kameo", total, send_local, &remote_ref, &done).await?;

    let counter = Counter { remaining: total, total, done: Arc::clone(&done) };
    let (actor, _) = ractor::Actor::spawn(None, RactorCounter, counter).await?;
    let remote_ref =
        adapter::ractor(&actor).accept(CounterMsg::Remote).register(&ada, "/user/ractor")?;
    let remote_ref = bob.resolve(remote_ref)?;
    let send_local = async || {
        for _ in 0..total {
            actor.send_message(CounterMsg::Local(Add(1))).map_err(|_| "the actor has stopped")?;
        }
        Ok(())
    };
    compare("ractor", total, send_local, &remote_ref, &done).await?;
    measure_watches(&ada, &bob).await
}

async fn compare(
    name: &str,
    total: u64,
    send_local: impl AsyncFn() -> Result<(), BoxError>,
    remote_ref: &RemoteRef,
    done: &Notify,
) -> Result<(), BoxError> {
    let mut local_rates = Vec::new();
    let mut remote_rates = Vec::new();
    for _ in 0..ROUNDS {
        let started = Instant::now();
        send_local().await?;
        done.notified().await;
        local_rates.push(total as f64 / started.elapsed().as_secs_f64());
        let started = Instant::now();
        for _ in 0..total {
            remote_ref.send(&Add(1)).await?;
        }
        done.notified().await;
        remote_rates.push(total as f64 / started.elapsed().as_secs_f64());
    }
    let [local, remote] = [local_rates, remote_rates].map(median);
    println!("{name:>10} {local:>14.0} {remote:>14.0} {:>7.2}", remote / local);
    Ok(())
}

/// Measures the time and memory needed to set and complete `WATCHES` death watches on a single
/// remote actor.
async fn measure_watches(ada: &Node, bob: &Node) -> Result<(), BoxError> {
    let mut durations = Vec::new();
    let mut before = 0;
    for round in 0..ROUNDS {
        let actor = ada.spawn("/user/one", async |_: Add, _: &mut tellwire::node::Context| {})?;
        let remote_ref = bob.resolve(actor.path())?;
        let started = Instant::now();
        let tells_before = bob.stats().tells_received;
        let watches: Vec<_> =
            (0..WATCHES).map(|_| tokio::spawn(remote_ref.watch().into_future())).collect();
        while bob.stats().tells_received < tells_before + WATCHES {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        actor.stop();
        for watch in watches {
            watch.await??;
        }
        durations.push(started.elapsed().as_secs_f64());
        if round == 1 {
            before = resident_bytes();
        }
    }
    let growth = resident_bytes().saturating_sub(before) / 1024;
    println!(
        "{WATCHES} watches set and completed in {:.3} s; memory grew by {growth} KiB over {} \
         rounds",
        median(durations),
        ROUNDS - 2
    );
    Ok(())
}

fn median(mut samples: Vec<f64>) -> f64 {
    samples.sort_by(f64::total_cmp);
    samples[samples.len() / 2]
}

const ROUNDS: usize = 9;
const WATCHES: u64 = 10_000;
