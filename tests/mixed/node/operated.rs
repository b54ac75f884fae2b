//! The modes that the command line operates.

use std::error::Error;
use std::io;
use std::time::Duration;

use tellwire::Node;
use tellwire::membership::ClusterSettings;
use tellwire::membership::downing::StableAfter;
use tellwire::node::{Context, Peers};

use super::endpoint;

tellwire::protocol! {
    Doubler, trait DoublerActor {
        double: u64 => u64,
    }
}

struct Double;

impl DoublerActor for Double {
    async fn double(&mut self, number: u64, _: &mut Context) -> Result<u64, tellwire::BoxError> {
        Ok(2 * number)
    }
}

/// With seeds, the node refuses admin queries, which include the `join` command.
pub(super) async fn run(seeds: &[String]) -> Result<(), Box<dyn Error>> {
    let mut settings = ClusterSettings::lan();
    // A killed node must remain a member while the script examines the cluster.
    settings.downing.stable_after = StableAfter::Fixed(Duration::from_secs(600));

    let builder =
        Node::builder("Mixed").listen(endpoint()).allow_plaintext().cluster_settings(settings);
    let builder = if seeds.is_empty() {
        builder.admin(Peers::Trusted).standalone()
    } else {
        builder.admin(Peers::Nobody).seeds(seeds.to_vec())
    };
    let node = builder.start().await?;

    let actor = node.serve(Doubler, "/user/double", || Double).spawn()?;
    node.group("doublers").join(actor.path())?;

    println!("{}", node.address());
    tokio::task::spawn_blocking(|| io::copy(&mut io::stdin(), &mut io::sink())).await??;
    Ok(())
}
