//! Adapter benchmark: tell throughput to kameo and ractor actors, and the cost of death watches.
//!
//! `cargo bench --features kameo,ractor --bench adapters`
//!
//! Both nodes run in this process and communicate over TCP. Rounds alternate between a local task
//! and a task on the other node, which sends all messages to the actor. Each result is the median
//! of nine rounds.

#![expect(clippy::print_stdout, reason = "its output is its use")]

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

use common::{Arguments, Failure, resident};

#[derive(Serialize, Deserialize)]
struct Add(u64);

tellwire::remote_messages! {
    table ADDS, codec = tellwire::codec::Bincode;
    "bench.v1.Add" => Add,
}

/// Counts messages, and notifies `done` when all messages of a round have arrived.
struct Counter {
    left: u64,
    all: u64,
    done: Arc<Notify>,
}

impl Counter {
    fn count(&mut self, Add(one): &Add) {
        self.left -= one;
        if self.left == 0 {
            self.left = self.all;
            self.done.notify_one();
        }
    }
}

impl kameo::Actor for Counter {
    type Args = Self;
    type Error = kameo::error::Infallible;

    async fn on_start(own: Self, _: ActorRef<Self>) -> Result<Self, Self::Error> {
        Ok(own)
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
    Here(Add),
    There(Received<Add>),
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
            CounterMsg::Here(add) => counter.count(&add),
            CounterMsg::There(add) => counter.count(&add),
        }
        Ok(())
    }
}

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let all = Arguments::read().amount(1_000_000, 1_000);
    let ada = Node::builder("Bench").listen("tcp://127.0.0.1:0").start().await?;
    let bob = Node::builder("Bench").listen("tcp://127.0.0.1:0").start().await?;
    println!("{:>10} {:>14} {:>14} {:>7}", "actor", "task here /s", "over there /s", "ratio");

    let done = Arc::<Notify>::default();
    let actor = Counter::spawn(Counter { left: all, all, done: Arc::clone(&done) });
    let there = adapter::kameo(&actor).accept::<Add>().register(&ada, "/user/kameo")?;
    let there = bob.resolve(there)?;
    let here = async || {
        for _ in 0..all {
            actor.tell(Add(1)).send().await?;
        }
        Ok(())
    };
    compare("kameo", all, here, &there, &done).await?;

    let counter = Counter { left: all, all, done: Arc::clone(&done) };
    let (actor, _) = ractor::Actor::spawn(None, RactorCounter, counter).await?;
    let there = adapter::ractor(&actor).accept(CounterMsg::There).register(&ada, "/user/ractor")?;
    let there = bob.resolve(there)?;
    let here = async || {
        for _ in 0..all {
            actor.send_message(CounterMsg::Here(Add(1))).map_err(|_| "the actor has ended")?;
        }
        Ok(())
    };
    compare("ractor", all, here, &there, &done).await?;
    watches(&ada, &bob).await
}

async fn compare(
    name: &str,
    all: u64,
    here: impl AsyncFn() -> Result<(), Failure>,
    there: &RemoteRef,
    done: &Notify,
) -> Result<(), Failure> {
    let (mut locals, mut remotes) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        let begun = Instant::now();
        here().await?;
        done.notified().await;
        locals.push(all as f64 / begun.elapsed().as_secs_f64());
        let begun = Instant::now();
        for _ in 0..all {
            there.send(&Add(1)).await?;
        }
        done.notified().await;
        remotes.push(all as f64 / begun.elapsed().as_secs_f64());
    }
    let [local, remote] = [locals, remotes].map(median);
    println!("{name:>10} {local:>14.0} {remote:>14.0} {:>7.2}", remote / local);
    Ok(())
}

/// Measures the time and memory needed to set and complete `WATCHES` death watches on a single
/// remote actor.
async fn watches(ada: &Node, bob: &Node) -> Result<(), Failure> {
    let mut took = Vec::new();
    let mut before = 0;
    for round in 0..ROUNDS {
        let actor = ada.spawn("/user/one", async |_: Add, _: &mut tellwire::node::Context| {})?;
        let there = bob.resolve(actor.path())?;
        let (begun, told) = (Instant::now(), bob.stats().tells_received);
        let ends: Vec<_> =
            (0..WATCHES).map(|_| tokio::spawn(there.watch().into_future())).collect();
        while bob.stats().tells_received < told + WATCHES {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        actor.stop();
        for end in ends {
            end.await??;
        }
        took.push(begun.elapsed().as_secs_f64());
        if round == 1 {
            before = resident();
        }
    }
    let grown = resident().saturating_sub(before) / 1024;
    println!(
        "{WATCHES} watches set and ended in {:.3} s; {grown} KiB more after {}",
        median(took),
        ROUNDS - 2
    );
    Ok(())
}

fn median(mut figures: Vec<f64>) -> f64 {
    figures.sort_by(f64::total_cmp);
    figures[figures.len() / 2]
}

const ROUNDS: usize = 9;
const WATCHES: u64 = 10_000;
