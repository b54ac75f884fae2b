//! The README's first program: a tell from one terminal to an actor in another.
//!
//! ```text
//! cargo run --example greeter -- 127.0.0.1:2552
//! cargo run --example greeter -- 127.0.0.1:2552 Ada
//! ```
#![expect(clippy::print_stdout, reason = "the example prints its results")]

use std::time::Duration;

use tellwire::prelude::*;

#[derive(serde::Serialize, serde::Deserialize)]
struct Greet {
    name: String,
}

// Register a codec for the message type, under a name that both programs know.
remote_messages! {
    table HELLO, codec = Bincode;
    "hello.v1.Greet" => Greet,
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let mut arguments = std::env::args().skip(1);
    let seed = arguments.next().ok_or("pass an address, such as 127.0.0.1:2552")?;
    let node = match arguments.next() {
        None => start_greeter(&seed).await?,
        Some(name) => send_greeting(&seed, name).await?,
    };
    // Runs until Ctrl-C, and then leaves the cluster.
    node.run_until_signal(Duration::from_secs(30)).await;
    Ok(())
}

/// Listens at the seed address, and starts an actor.
async fn start_greeter(seed: &str) -> Result<Node, BoxError> {
    let node = Node::builder("Hello").listen(seed).start().await?;
    let greeter = node.spawn("/user/greeter", async |greet: Greet, _: &mut Context| {
        println!("Hello, {}!", greet.name);
    })?;
    println!("Waiting at {}", greeter.path());
    Ok(node)
}

/// Joins the cluster through the seed address, and sends a tell to the actor's path.
async fn send_greeting(seed: &str, name: String) -> Result<Node, BoxError> {
    let node = Node::builder("Hello").listen("127.0.0.1:0").seeds([seed]).start().await?;
    let greeter = node.resolve(format!("tcp://Hello@{seed}/user/greeter"))?;
    greeter.tell(&Greet { name })?;
    println!("Greeting {}", greeter.path());
    Ok(node)
}
