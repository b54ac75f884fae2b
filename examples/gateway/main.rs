//! A device gateway without a database. Each connected device has a session actor, which pipes the
//! device's readings to a pool of analyzers, and uploads firmware through a child. A singleton
//! registry watches the sessions, and routes commands to them from any node.
//!
//! Start three nodes, each in a terminal of its own, with `N` set to 1, 2 and 3:
//!
//! ```text
//! export GATEWAY_LISTEN=127.0.0.1:255$N GATEWAY_SEEDS=127.0.0.1:2551,127.0.0.1:2552
//! cargo run -p tellwire-examples --example gateway -- 127.0.0.1:700$N
//! ```
//!
//! Then connect to any node, for example with `nc 127.0.0.1 7001`, and send one of these lines:
//!
//! | First line | Effect |
//! |---|---|
//! | `DEVICE mill pump` | Connects the device `pump` of the site `mill` |
//! | `WATCH mill` | Streams the site's verdicts and online devices |
//! | `SEND pump blink` | Sends the device `DO 1 blink`, and waits for its `ACK 1` |
//! | `SURVEY mill` | Asks each session of the site for its status |
//! | `UPDATE mill` | Uploads firmware to each device of the site |
//!
//! A device reports a reading with `READ 7`, and restarts its session with `PANIC`.
#![expect(clippy::print_stdout, reason = "the program reports its address")]

mod front;
mod messages;
mod services;
mod session;

use std::time::Duration;

use tellwire::prelude::*;
use tokio::net::TcpListener;

#[tokio::main]
async fn main() -> Result<ShutdownReport, BoxError> {
    let address = std::env::args().nth(1).ok_or("usage: gateway ADDRESS_FOR_DEVICES")?;
    let listener = TcpListener::bind(address).await?;

    let node = Node::builder("Gateway").from_env("GATEWAY")?.closed().start().await?;
    services::host(&node)?;
    node.open();
    node.cluster().when_up().await?;

    println!("accepting devices at {}", listener.local_addr()?);
    tokio::spawn(front::serve(node.clone(), listener));
    Ok(node.run_until_signal(Duration::from_secs(20)).await)
}
