use std::time::Duration;

use tellwire::node::Peers;
use tellwire::prelude::*;

#[tokio::main]
async fn main() -> Result<ShutdownReport, BoxError> {
    let node = Node::builder("Shop")
        .from_env("SHOP")? // the addresses, the seeds, the members file and the secret
        .admin(Peers::Trusted) // answers the `tellwire` command
        .dashboard("0.0.0.0:8558") // also serves health checks and metrics
        .start()
        .await?;
    // Start your actors here.
    Ok(node.run_until_signal(Duration::from_secs(20)).await)
}
