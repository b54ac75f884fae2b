//! The client of "Remote actors in five minutes": sends a tell and an ask to a counter.
//!
//! ```text
//! cargo run --example counter_client -- tcp://Counter@127.0.0.1:2552/user/counter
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
    let path: ActorPath = std::env::args().nth(1).ok_or("pass the counter's path")?.parse()?;
    let seed = path.address().ok_or("the path must start with the server's address")?;
    let node = Node::builder("Counter").listen("127.0.0.1:0").seeds([seed]).start().await?;

    let counter = node.resolve(path)?;
    counter.tell(&Add { amount: 2 })?;
    match counter.ask::<_, u64>(&Add { amount: 3 }, Duration::from_secs(5)).await {
        Ok(total) => println!("The counter replied {total}"),
        Err(error) => eprintln!("Error: {error}"),
    }

    node.run_until_signal(Duration::from_secs(30)).await;
    Ok(())
}
