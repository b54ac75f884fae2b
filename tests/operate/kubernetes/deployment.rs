use std::time::Duration;

use tellwire::node::Peers;
use tellwire::prelude::*;

#[tokio::main]
async fn main() -> Result<ShutdownReport, BoxError> {
    let node = Node::builder("Shop")
        .database(std::env::var("DATABASE_URL")?)
        .from_env("SHOP")? // the port, and optional settings
        .admin(Peers::Trusted) // answers the `tellwire` command
        .dashboard("0.0.0.0:8558") // also serves health checks and metrics
        .start()
        .await?;
    // Start your actors here.
    Ok(node.run_until_signal(Duration::from_secs(20)).await)
}
