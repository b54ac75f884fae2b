//! The counter of the quickstart behind a `RemoteMessageSink` that prints each message, which the
//! guide "Actors" shows.
//!
//! ```text
//! cargo run --example counter_sink -- 127.0.0.1:2552
//! ```
#![expect(clippy::print_stdout, reason = "the example prints its results")]

use std::time::Duration;

use tellwire::node::{DeliverError, InboundTell, RemoteMessageSink};
use tellwire::prelude::*;

#[derive(serde::Serialize, serde::Deserialize)]
struct Add {
    amount: u64,
}

remote_messages! {
    table COUNTER, codec = Bincode;
    "counter.v1.Add" => Add,
}

struct Audit<S>(S);

impl<S: RemoteMessageSink> RemoteMessageSink for Audit<S> {
    fn deliver(&self, tell: InboundTell<'_>) -> Result<(), DeliverError> {
        println!("Received {} for {}", tell.wire_name, tell.target);
        self.0.deliver(tell)
    }
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let address = std::env::args().nth(1).ok_or("pass an address, such as 127.0.0.1:2552")?;
    let node = Node::builder("Counter").listen(address).wrap_sink(Audit).start().await?;

    let count = async |total: &mut u64, add: Add, cx: &mut Context| {
        *total += add.amount;
        println!("The total is {total}");
        cx.take_reply().map_or(Ok(()), |caller| caller.reply(total))
    };
    let counter = node.spawn_with("/user/counter", 0, count)?;

    println!("Waiting at {}", counter.path());
    node.run_until_signal(Duration::from_secs(30)).await;
    Ok(())
}
