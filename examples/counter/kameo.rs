//! The counter of the quickstart as a kameo actor, which the guide "Actors" shows.
//!
//! ```text
//! cargo run --features kameo --example counter_kameo -- 127.0.0.1:2552
//! ```
#![expect(clippy::print_stdout, reason = "the example prints its results")]

use std::time::Duration;

use kameo::actor::{ActorRef, Spawn};
use kameo::error::Infallible;
use kameo::message::{Context, Message};
use tellwire::prelude::*;

#[derive(serde::Serialize, serde::Deserialize)]
struct Add {
    amount: u64,
}

remote_messages! {
    table COUNTER, codec = Bincode;
    "counter.v1.Add" => Add,
}

// The actor itself knows nothing about tellwire.
struct Counter(u64);

impl kameo::Actor for Counter {
    type Args = Self;
    type Error = Infallible;

    async fn on_start(counter: Self, _: ActorRef<Self>) -> Result<Self, Infallible> {
        Ok(counter)
    }
}

impl Message<Add> for Counter {
    type Reply = u64;

    async fn handle(&mut self, add: Add, _: &mut Context<Self, u64>) -> u64 {
        self.0 += add.amount;
        println!("The total is {}", self.0);
        self.0
    }
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let address = std::env::args().nth(1).ok_or("pass an address, such as 127.0.0.1:2552")?;
    let node = Node::builder("Counter").listen(address).start().await?;

    let counter = Counter::spawn(Counter(0));
    let adapter = tellwire::adapter::kameo(&counter).accept::<Add>();
    let path = adapter.register(&node, "/user/counter")?;

    println!("Waiting at {path}");
    node.run_until_signal(Duration::from_secs(30)).await;
    Ok(())
}
