//! The server of "Remote actors in five minutes": a counter that other processes can reach.
//!
//! ```text
//! cargo run --example counter_server -- 127.0.0.1:2552
//! ```
#![expect(clippy::print_stdout, reason = "the example prints its results")]

use std::time::Duration;

use tellwire::prelude::*;

#[derive(serde::Serialize, serde::Deserialize)]
struct Add {
    amount: u64,
}

remote_messages! {
    table COUNTER, codec = Bincode;
    "counter.v1.Add" => Add,
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let address = std::env::args().nth(1).ok_or("pass an address, such as 127.0.0.1:2552")?;
    let node = Node::builder("Counter").listen(address).start().await?;

    let count = async |total: &mut u64, add: Add, cx: &mut Context| {
        *total += add.amount;
        println!("The total is {total}");
        match cx.take_reply() {
            Some(caller) => caller.reply(total),
            None => Ok(()), // The message is a tell, so nobody waits for a reply.
        }
    };
    let counter = node.spawn_with("/user/counter", 0, count)?; // 0 is the initial state.

    println!("Waiting at {}", counter.path());
    node.run_until_signal(Duration::from_secs(30)).await;
    Ok(())
}
