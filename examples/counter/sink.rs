//! The counter of "Remote actors in five minutes" as a custom `RemoteMessageSink`.
//!
//! ```text
//! cargo run --example counter_sink -- 127.0.0.1:2552
//! ```
#![expect(clippy::print_stdout, reason = "the example prints its results")]

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tellwire::codec::CodecRegistry;
use tellwire::event::Reason;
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

struct CounterSink {
    codecs: CodecRegistry,
    total: AtomicU64,
}

impl RemoteMessageSink for CounterSink {
    fn deliver(&self, tell: InboundTell<'_>) -> Result<(), DeliverError> {
        if tell.target != "/user/counter" {
            return Err(Reason::UnknownPath.into());
        }
        let add: Add = self.codecs.decode(tell.wire_name, tell.payload)?;
        let total = self.total.fetch_add(add.amount, Ordering::Relaxed) + add.amount;
        println!("The total is {total}");
        if let Some(Err(error)) = tell.reply.map(|caller| caller.reply(&total)) {
            eprintln!("The reply was not sent: {error}");
        }
        Ok(())
    }
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let address = std::env::args().nth(1).ok_or("pass an address, such as 127.0.0.1:2552")?;
    let sink = CounterSink { codecs: CodecRegistry::linked()?, total: AtomicU64::new(0) };
    let node = Node::builder("Counter").listen(address).sink(sink).start().await?;

    println!("Waiting at {}", node.path("/user/counter")?);
    node.run_until_signal(Duration::from_secs(30)).await;
    Ok(())
}
