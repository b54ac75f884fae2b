//! The operator, who restarts hosts that cannot join a cluster.
//!
//! A node that has lost most of its fellow members waits for them, even if they are gone for good.
//! The application cannot change that, so by default its test does not fail for it.
//!
//! Only a cluster without a lease backend needs this help.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::failure::{Hosts, Seconds};
use super::state::State;
use crate::membership::Phase;

impl State {
    /// Restarts all hosts that are outside a cluster, once one of them has been for too long.
    pub(super) async fn restart_stranded_hosts(self: Arc<Self>) {
        let mut outside_since = BTreeMap::new();
        loop {
            sleep(CHECK_INTERVAL).await;
            let is_outside = |host: &usize| {
                self.node(*host).is_some_and(|node| node.cluster().phase() != Phase::Member)
            };
            let outside: Vec<_> = self.hosts().into_iter().filter(is_outside).collect();
            outside_since.retain(|host, _| outside.contains(host));
            for host in &outside {
                outside_since.entry(*host).or_insert_with(Instant::now);
            }
            let is_overdue = outside_since.values().any(|since| since.elapsed() >= PATIENCE);
            // A restart during a partition could form a second cluster.
            if is_overdue && !self.is_disrupted() {
                let (hosts, time) = (Hosts(&outside), Seconds(PATIENCE));
                self.report(format_args!(
                    "an operator restarts {hosts}, after {time} without a cluster"
                ));
                for &host in &outside {
                    self.kill(host);
                    // The file would make the host wait for the same members again.
                    drop(self.network.delete_members_file(host));
                }
                for &host in &outside {
                    self.start(host);
                }
                outside_since.clear();
            }
        }
    }
}

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a host may be outside a cluster. Longer than any fault of `Faults::ALL` lasts.
const PATIENCE: Duration = Duration::from_secs(45);
