//! Helpers for tests of failover on a simulated network.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::time::Duration;

use tellwire::NodeBuilder;
use tellwire::settings::Preset;
use tellwire::testkit::Network;
use tokio::time::sleep;

/// The time from an eviction to the start of the evicted node's work elsewhere.
pub(crate) const HOLD: Duration = Duration::from_millis(800);

/// Configures a node whose singletons and entities wait for downing after a failure.
pub(crate) fn without_roster(_: usize, node: NodeBuilder) -> NodeBuilder {
    node.preset(Preset::Lan).setting("failover.enabled", "false").unwrap()
}

/// Runs `work` while `node` is in a crash loop: the node crashes, restarts two seconds later, and
/// runs for `uptime`.
pub(crate) async fn during_crash_loop(
    network: &Network,
    node: usize,
    uptime: Duration,
    work: impl Future<Output = ()>,
) {
    let crashing = async {
        loop {
            network.crash(node).await.unwrap();
            sleep(Duration::from_secs(2)).await;
            network.restart(node).await.unwrap();
            sleep(uptime).await;
        }
    };
    tokio::select! { biased;
        () = work => {}
        () = crashing => {}
    }
}
