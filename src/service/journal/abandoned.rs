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

use super::status::{LASTING, ObstacleKind, Outflow, Outflows, Passing};
use crate::node::clock::now;
use crate::node::core::Core;
use crate::store::{Behind, Store, is_snapshot_follower};

/// The abandoned followers of the node's open journals, each keyed together with the ID of its
/// store.
#[derive(Default)]
struct Unfed(Mutex<BTreeMap<(u128, Behind), Standing>>);

/// The delivery status of an abandoned follower, and the time at which its current offset was first
/// seen.
type Standing = (Arc<Outflow>, Instant);

/// Starts the task that polls for abandoned followers, unless the task is already running.
pub(super) fn watch(core: &Arc<Core>) {
    core.slots.get_or(|| {
        let unfed = Arc::<Unfed>::default();
        let (of_task, at) = (Arc::clone(&unfed), Arc::clone(core));
        core.tasks.spawn(async move {
            loop {
                sleep(LOOK_EVERY).await;
                of_task.look(&at).await;
            }
        });
        unfed
    });
}

/// Returns the delivery status of each abandoned follower. Followers that this process has started
/// or forgotten since the last poll are excluded.
#[cfg(feature = "admin")]
pub(crate) fn unfed(core: &Core) -> Vec<Arc<Outflow>> {
    let unfed: Option<Arc<Unfed>> = core.slots.get();
    let all = unfed.map(|unfed| unfed.0.lock().clone()).unwrap_or_default();
    let is_still = |it: &Arc<Outflow>| {
        it.store().is_some_and(|store| {
            !store.journals().is_fed(&it.journal, &it.to)
                && store.tables().confirmed(&it.journal, &it.to).is_some()
        })
    };
    all.into_values().map(|(outflow, _)| outflow).filter(is_still).collect()
}

impl Unfed {
    async fn look(&self, core: &Core) {
        let mut all = BTreeMap::new();
        for store in Outflows::of(core).open_stores() {
            for it in behind(core, &store).await.into_iter().take(MOST - all.len()) {
                let key = (store.tables().id(), it.clone());
                let (outflow, since) = self.0.lock().get(&key).cloned().unwrap_or_else(|| {
                    let by = Passing::to(&it.follower);
                    (Arc::new(Outflow::new(by, (&store, &it.journal), &it.follower)), now())
                });
                outflow.pass(it.confirmed);
                if now() >= since + TO_BEGIN {
                    outflow.note(core, it.confirmed + 1, ObstacleKind::Other, WHY, LASTING);
                }
                all.insert(key, (outflow, since));
            }
        }
        let before = std::mem::replace(&mut *self.0.lock(), all.clone());
        let fed = before.iter().filter(|(key, _)| !all.contains_key(key));
        fed.for_each(|(_, (outflow, _))| outflow.clear(|_| true));
    }
}

/// Returns the followers in `store` that have waiting records and no delivering node.
async fn behind(core: &Core, store: &Store) -> Vec<Behind> {
    let (journals, of_task) = (store.journals().opened(), store.clone());
    if journals.is_empty() {
        return Vec::new();
    }
    let read = move || of_task.tables().behind(&journals);
    let all = match store.tables().shared() {
        Some(_) => core.tasks.block(read).await,
        None => Some(read()),
    };
    // An unavailable store has its own diagnostic.
    let mut all = all.and_then(Result::ok).unwrap_or_default();
    // Folds are updated on demand, so they are never abandoned.
    all.retain(|it| !is_snapshot_follower(&it.follower));
    all.retain(|it| !store.journals().is_fed(&it.journal, &it.follower));
    all
}

const WHY: &str = "no running node has called `follow` or `share` for it; if it is gone for good, \
    see `tellwire forget`";
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// The grace period in which a program can restart or call `follow` before the follower is
/// reported.
const TO_BEGIN: Duration = Duration::from_secs(10);
/// The maximum number of abandoned followers that a node tracks.
const MOST: usize = 1_000;
