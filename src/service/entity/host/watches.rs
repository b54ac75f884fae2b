//! Death watch through [`Context::watch`], for entities that watch and for actors that watch
//! entities. Each watch has a task that notifies the watcher of the termination.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::sleep;

use super::service::{KindRegistry, entity_ref};
use crate::node::core::Core;
use crate::node::{Context, RemoteRef};
use crate::service::entity::routing::reference::EntityRef;
use crate::service::entity::runtime::EntityRuntime;
use crate::service::entity::runtime::watch_list::{Targets, Watchlist};
use crate::service::watch::entity::{EntityWatches, Notice, TargetName};
use crate::service::watch::{Watch, WatchError};

/// The watch lists of the actors that watch entities, by registration number.
pub(crate) type ActorWatchlists = Mutex<BTreeMap<u64, Watchlist>>;

impl EntityWatches for Arc<KindRegistry> {
    fn watch_for(&self, watcher: &Context, watch: Watch) -> Result<(), WatchError> {
        let core = watcher.core();
        let Some(entity) = watcher.entity() else {
            return self.watch_for_actor(watcher, watch);
        };
        let runtime = self.kind(core, &entity.kind).and_then(|kind| kind.runtime());
        let runtime = runtime.ok_or(WatchError::Stopped)?;
        start_watch(core, &runtime, &entity.key, watcher.path().local(), watch)
    }

    fn unwatch_for(&self, watcher: &Context, watch: Watch) {
        let (watched, _) = watch.target_name();
        let Some(entity) = watcher.entity() else {
            if let Some(list) = self.actor_watches.lock().get_mut(&watcher.registration()) {
                list.remove(&watched);
            }
            return;
        };
        let runtime = self.kind(watcher.core(), &entity.kind).and_then(|kind| kind.runtime());
        if let Some(runtime) = runtime {
            runtime.with_watchlist(&entity.key, &mut |list| list.remove(&watched));
        }
    }
}

/// Cancels the watch that an actor or entity holds on an entity.
pub(crate) fn unwatch(watcher: &Context, entity: &EntityRef) {
    let kinds: Option<Arc<KindRegistry>> = watcher.core().slots.get();
    if let Some(kinds) = kinds {
        kinds.unwatch_for(watcher, entity.into());
    }
}

impl KindRegistry {
    /// Starts a watch by an ordinary actor on an entity.
    fn watch_for_actor(
        self: &Arc<Self>,
        watcher: &Context,
        watch: Watch,
    ) -> Result<(), WatchError> {
        let (watched, unreachable_after) = watch.target_name();
        let actor = watcher.registration();
        if self.actor_watches.lock().get(&actor).is_some_and(|list| list.renew(&watched)) {
            return Ok(());
        }
        let path = watcher.path().clone();
        let (held, notices) = watch.hold(path.local())?;
        self.actor_watches.lock().entry(actor).or_default().add(&watched, unreachable_after, held);
        let kinds = Arc::downgrade(self);
        let core = Arc::clone(watcher.core());
        watcher.core().tasks.spawn(async move {
            let deliver = |notice: Notice| {
                notice.deliver(&core, path.local(), actor);
                std::future::ready(())
            };
            notices.forward(deliver).await;
            let Some(kinds) = kinds.upgrade() else { return };
            let mut lists = kinds.actor_watches.lock();
            if let Some(list) = lists.get_mut(&actor) {
                list.remove_ended(&watched);
            }
        });
        Ok(())
    }

    /// Cancels the watches of an actor that has terminated.
    pub(crate) fn actor_ended(self: &Arc<Self>, actor: u64, _: bool) {
        // Drop the list outside the lock, because dropping the list wakes tasks.
        let list = self.actor_watches.lock().remove(&actor);
        drop(list);
    }
}

/// Starts a watch by an entity, or renews the watch if it exists.
fn start_watch(
    core: &Arc<Core>,
    runtime: &Arc<EntityRuntime>,
    key: &Arc<str>,
    path: &str,
    watch: Watch,
) -> Result<(), WatchError> {
    let (watched, unreachable_after) = watch.target_name();
    let mut exists = false;
    runtime.with_watchlist(key, &mut |list| exists = list.renew(&watched));
    if exists {
        return Ok(());
    }
    let (held, notices) = watch.hold(path)?;
    let mut held = Some(held);
    runtime.with_watchlist(key, &mut |list| {
        if let Some(held) = held.take() {
            list.add(&watched, unreachable_after, held);
        }
    });
    let runtime = Arc::clone(runtime);
    let key = Arc::clone(key);
    core.tasks.spawn(async move {
        notices.forward(|notice| notify(&runtime, &key, notice)).await;
        runtime.with_watchlist(&key, &mut |list| list.remove_ended(&watched));
    });
    Ok(())
}

async fn notify(runtime: &EntityRuntime, key: &Arc<str>, mut notice: Notice) {
    // The entity cannot be notified while its shard is in transit. If the handoff succeeds, the
    // next owner takes over the watch.
    while let Some(returned) = runtime.notify_terminated(key, notice) {
        notice = returned;
        sleep(NOTIFY_RETRY_INTERVAL).await;
    }
}

/// Resumes the watches that have arrived in a shard transfer.
pub(crate) fn resume(
    core: &Arc<Core>,
    path: &str,
    runtime: &Arc<EntityRuntime>,
    arrived: Vec<(Arc<str>, Targets)>,
) {
    if arrived.is_empty() {
        return;
    }
    let task_core = Arc::clone(core);
    let runtime = Arc::clone(runtime);
    let path = path.to_owned();
    core.tasks.spawn(async move {
        let core = &task_core;
        for (key, targets) in arrived {
            for (watched, unreachable_after) in targets {
                let started = restore_watch(core, &watched, unreachable_after)
                    .map(|watch| start_watch(core, &runtime, &key, &path, watch));
                if let Some(Err(error)) = started {
                    tracing::warn!(
                        path,
                        ?watched,
                        %error,
                        "failed to resume a watch after the watching entity moved"
                    );
                }
            }
        }
    });
}

fn restore_watch(
    core: &Arc<Core>,
    watched: &TargetName,
    unreachable_after: Option<Duration>,
) -> Option<Watch> {
    let watch = match watched {
        TargetName::Actor(path) => {
            let (path, peer) = core.locate(path.clone()).ok()?;
            Watch::from(&RemoteRef::new(Arc::clone(core), peer, path))
        }
        TargetName::Incarnation(path, incarnation) => {
            Watch::for_incarnation(core, path, *incarnation).ok()?
        }
        TargetName::Entity { kind, key } => Watch::from(&entity_ref(core, kind, key)),
    };
    Some(match unreachable_after {
        Some(unreachable_after) => watch.unreachable_after(unreachable_after),
        None => watch,
    })
}

/// The retry interval for notifying an entity whose shard is in transit.
const NOTIFY_RETRY_INTERVAL: Duration = Duration::from_millis(20);
