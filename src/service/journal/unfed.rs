//! Followers for which records wait in a store, and which no running node feeds: the program has
//! not called `follow` or `share` for them since its start, or the only node that had is gone.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::time::sleep;

use super::outflows::{LASTING, ObstacleKind, Outflow, Outflows, Passing};
use crate::node::clock::now;
use crate::node::core::Core;
use crate::store::{Behind, Store, is_snapshot_follower};

/// Those of the journals that a node has opened, with the ids of their stores.
#[derive(Default)]
struct Unfed(Mutex<BTreeMap<(u128, Behind), Standing>>);

/// What waits for one, and since when it stands where it does.
type Standing = (Arc<Outflow>, Instant);

/// Has a node look for them from now on.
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

/// Returns what waits for them, but for those that this process has begun to feed since the last
/// look, or has forgotten.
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

/// Returns the followers of one store for which records wait, and which nobody feeds.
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
    // A store that does not answer has a line of its own.
    let mut all = all.and_then(Result::ok).unwrap_or_default();
    // A state is folded when somebody asks for it.
    all.retain(|it| !is_snapshot_follower(&it.follower));
    all.retain(|it| !store.journals().is_fed(&it.journal, &it.follower));
    all
}

const WHY: &str = "no running node has called `follow` or `share` for it; if it is gone for good, \
    see `tellwire forget`";
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// The time that a program has to call `follow`, or to start again, before anybody is told.
const TO_BEGIN: Duration = Duration::from_secs(10);
/// Such followers that a node keeps in mind.
const MOST: usize = 1_000;
