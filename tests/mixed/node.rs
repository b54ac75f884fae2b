//! The node program for mixed-version tests, started by `tests/mixed/run.py`. This file must
//! compile against both versions.
//!
//! The node prints its address, waits for a command to join a cluster, and runs until its standard
//! input closes. With `--no-admin SEED`, the node joins through `SEED` and refuses admin queries.
#![expect(clippy::print_stdout, reason = "the script reads the address")]

use std::error::Error;
use std::io;
use std::time::Duration;

use tellwire::Node;
use tellwire::membership::ClusterSettings;
use tellwire::membership::downing::StableAfter;
use tellwire::node::{Context, Peers};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut settings = ClusterSettings::lan();
    // A killed node must remain a member while the script examines the cluster.
    settings.downing.stable_after = StableAfter::Fixed(Duration::from_secs(600));

    let builder = Node::builder("Mixed").listen("tcp://127.0.0.1:0").cluster_settings(settings);
    let builder = match std::env::args().nth(1).as_deref() {
        // This node refuses the `join` command, so it needs a seed.
        Some("--no-admin") => builder.admin(Peers::Nobody).seeds(std::env::args().skip(2)),
        _ => builder.admin(Peers::Trusted).standalone(),
    };
    let node = builder.start().await?;

    let double = async |number: u64, cx: &mut Context| cx.reply(&(2 * number));
    let actor = node.spawn("/user/double", double)?;
    node.group("doublers").join(actor.path())?;

    println!("{}", node.address());
    tokio::task::spawn_blocking(|| io::copy(&mut io::stdin(), &mut io::sink())).await??;
    Ok(())
}
