//! Detection of abandoned followers: followers that have waiting records, but to which no running
//! node delivers.
//!
//! Either the program has not called `follow` or `share` for the follower since it started, or the
//! only delivering node is gone.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::time::sleep;

use super::status::{
    DeliveryMode, DeliveryRegistry, DeliveryStatus, MIN_STALL_DURATION, StallKind,
};
use crate::node::clock::now;
use crate::node::core::Core;
use crate::store::{LaggingFollower, Store, is_snapshot_follower};

/// The abandoned followers of the node's open journals, each keyed together with the ID of its
/// store.
#[derive(Default)]
struct AbandonedFollowers(Mutex<BTreeMap<(u128, LaggingFollower), TrackedFollower>>);

/// The delivery status of an abandoned follower, and the time at which its current offset was first
/// seen.
type TrackedFollower = (Arc<DeliveryStatus>, Instant);

/// Starts the task that polls for abandoned followers, unless the task is already running.
pub(super) fn start_monitor(core: &Arc<Core>) {
    core.slots.get_or_init(|| {
        let abandoned = Arc::<AbandonedFollowers>::default();
        let task_abandoned = Arc::clone(&abandoned);
        let task_core = Arc::clone(core);
        core.tasks.spawn(async move {
            loop {
                sleep(POLL_INTERVAL).await;
                task_abandoned.poll(&task_core).await;
            }
        });
        abandoned
    });
}

/// Returns the delivery status of each abandoned follower. Followers that this process has started
/// or forgotten since the last poll are excluded.
#[cfg(feature = "admin")]
pub(crate) fn abandoned_followers(core: &Core) -> Vec<Arc<DeliveryStatus>> {
    let abandoned: Option<Arc<AbandonedFollowers>> = core.slots.get();
    let tracked = abandoned.map(|abandoned| abandoned.0.lock().clone()).unwrap_or_default();
    let is_still_abandoned = |status: &Arc<DeliveryStatus>| {
        status.store().is_some_and(|store| {
            !store.journals().is_delivering(&status.journal, &status.receiver)
                && store.backend().confirmed(&status.journal, &status.receiver).is_some()
        })
    };
    tracked.into_values().map(|(status, _)| status).filter(is_still_abandoned).collect()
}

impl AbandonedFollowers {
    async fn poll(&self, core: &Core) {
        let mut tracked = BTreeMap::new();
        for store in DeliveryRegistry::of(core).open_stores() {
            for lagging in find_abandoned(core, &store)
                .await
                .into_iter()
                .take(MAX_TRACKED_FOLLOWERS - tracked.len())
            {
                let key = (store.backend().id(), lagging.clone());
                let (status, since) = self.0.lock().get(&key).cloned().unwrap_or_else(|| {
                    let mode = DeliveryMode::from_follower_name(&lagging.follower);
                    (
                        Arc::new(DeliveryStatus::new(
                            mode,
                            &store,
                            &lagging.journal,
                            &lagging.follower,
                        )),
                        now(),
                    )
                });
                status.set_delivered(lagging.confirmed);
                if now() >= since + GRACE_PERIOD {
                    status.record_stall(
                        core,
                        lagging.confirmed + 1,
                        StallKind::Other,
                        STALL_REASON,
                        MIN_STALL_DURATION,
                    );
                }
                tracked.insert(key, (status, since));
            }
        }
        let previous = std::mem::replace(&mut *self.0.lock(), tracked.clone());
        for (key, (status, _)) in &previous {
            if !tracked.contains_key(key) {
                status.clear_stall(|_| true);
            }
        }
    }
}

/// Returns the followers in `store` that have waiting records and no delivering node.
async fn find_abandoned(core: &Core, store: &Store) -> Vec<LaggingFollower> {
    let journals = store.journals().opened();
    let task_store = store.clone();
    if journals.is_empty() {
        return Vec::new();
    }
    let read = move || task_store.backend().lagging(&journals);
    let followers = store.run_diagnostic(core, read).await;
    // An unavailable store has its own diagnostic.
    let mut followers = followers.and_then(Result::ok).unwrap_or_default();
    // Folds are updated on demand, so they are never abandoned.
    followers.retain(|lagging| !is_snapshot_follower(&lagging.follower));
    followers
        .retain(|lagging| !store.journals().is_delivering(&lagging.journal, &lagging.follower));
    followers
}

const STALL_REASON: &str = "no running node has called `follow` or `share` for this follower; if \
     it is permanently gone, see `tellwire forget`";
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The grace period in which a program can restart or call `follow` before the follower is
/// reported.
const GRACE_PERIOD: Duration = Duration::from_secs(10);
/// The maximum number of abandoned followers that a node tracks.
const MAX_TRACKED_FOLLOWERS: usize = 1_000;
