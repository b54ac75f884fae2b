//! Builds a custom service with `Node::service`: a per-node value, available from any `Node`
//! handle.
//!
//! ```text
//! cargo run --example service
//! ```
//!
//! The service stores each member's start time in shared state. The program starts two nodes and
//! prints the uptime of both.
#![expect(clippy::print_stdout, reason = "the example prints its results")]

use std::error::Error;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tellwire::Settings;
use tellwire::prelude::*;
use tellwire::state::{Members, State};

/// A service that tracks the start time of each member.
struct Uptimes {
    /// Each node's start time in seconds since the Unix epoch, by address.
    started: State<u64>,
}

/// An extension trait that adds `uptimes()` to `Node`.
trait HasUptimes {
    fn uptimes(&self) -> Arc<Uptimes>;
}

impl HasUptimes for Node {
    fn uptimes(&self) -> Arc<Uptimes> {
        // The first call creates the service, and later calls return the same instance.
        self.service(|node| Uptimes { started: node.state("uptimes") })
    }
}

impl Uptimes {
    /// Publishes the current time as this node's start time, and waits until all members have the
    /// value.
    async fn announce(&self, node: &Node) -> Result<(), Box<dyn Error>> {
        let write = self.started.set(&node.address().to_string(), &now())?;
        write.reached(Members::All, Duration::from_secs(5)).await?;
        Ok(())
    }

    /// Returns the uptime of each member in seconds.
    fn all(&self) -> impl Iterator<Item = (String, u64)> {
        let known = self.started.entries().filter_map(|(node, since)| Some((node, since.ok()?)));
        known.map(|(node, since)| (node, now().saturating_sub(since)))
    }
}

fn now() -> u64 {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).map_or(0, |since| since.as_secs())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let node = || Node::builder("Uptimes").listen("tcp://127.0.0.1:0").settings(Settings::local());
    let ada = node().start().await?;
    let bob = node().seeds([ada.address()]).start().await?;
    bob.cluster().when_up().await?;
    ada.uptimes().announce(&ada).await?;
    bob.uptimes().announce(&bob).await?;
    for (node, seconds) in ada.uptimes().all() {
        println!("{node} has been running for {seconds} s");
    }
    Ok(())
}
