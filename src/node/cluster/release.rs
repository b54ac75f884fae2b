//! The release of a cluster's leases, which spares the next cluster the wait for their expiry.
//!
//! The last member to leave releases the cluster's lease. A failed release is repeated, until the
//! deadline of a shutdown or otherwise for 15 s.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::lease::{Holder, TTL};
use crate::node::core::Core;

/// Returns a task that releases the leases in order, after `hold`. A shutdown that begins after
/// this call waits for the task until its deadline.
///
/// A failed release is repeated, which is safe because these holders never take a lease again. A
/// node that keeps running gives up once the leases have expired.
pub(super) fn release(
    core: &Arc<Core>,
    holders: Vec<Holder>,
    hold: Duration,
) -> impl Future<Output = ()> + use<> {
    let pending = core.tasks.lease_releases.token();
    let core = Arc::clone(core);
    async move {
        sleep(hold).await;
        let expired_at = Instant::now() + TTL;
        for holder in holders {
            while let Err(error) = holder.release().await {
                tracing::debug!(%error, "cannot release a lease of the cluster");
                if Instant::now() >= expired_at && !core.is_stopping() {
                    break;
                }
                sleep(RETRY_INTERVAL).await;
            }
        }
        drop(pending);
    }
}

/// The pause after a failed release, by which the next cluster may be delayed.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
