//! Death watch through [`Context::watch`], for entities that watch and for actors that watch
//! entities.
//!
//! An entity's watches belong to its state: the watches move with the state, and end when the state
//! is lost. The watches are therefore stored in the entity's shard. Each watch has a task that
//! notifies the entity of the termination.

use std::collections::HashMap;
use std::future::IntoFuture;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::sleep;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::find;
use super::reference::EntityRef;
use super::runtime::Runs;
use super::service::Kinds;
use crate::codec::{Bincode, Codec};
use crate::node::core::Core;
use crate::node::{Context, Encoded, RemoteRef};
use crate::service::watch::entity::{Watched, Watchers, tell_end};
use crate::service::watch::{Watch, WatchError};

/// The watches of one entity or actor, each with a guard that cancels the watch when dropped.
#[derive(Debug, Default)]
pub(super) struct Watchlist(HashMap<Watched, (Option<Duration>, DropGuard)>);

/// The targets that an entity watches, each with the time for which the target's node may be
/// unreachable.
pub(super) type Targets = Vec<(Watched, Option<Duration>)>;

/// The watch lists of the actors that watch entities, by registration number.
pub(super) type OfActors = Mutex<HashMap<u64, Watchlist>>;

impl Watchlist {
    /// Adds a watch that lasts until `open` is cancelled. Returns `false` if the target is already
    /// watched.
    fn add(
        &mut self,
        (watched, patience): (&Watched, Option<Duration>),
        open: &CancellationToken,
    ) -> bool {
        let is_new = !self.0.contains_key(watched);
        if is_new {
            self.0.insert(watched.clone(), (patience, open.clone().drop_guard()));
        }
        is_new
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn remove(&mut self, watched: &Watched) {
        self.0.remove(watched);
    }

    /// Encodes the list for the entity's next owner.
    pub(super) fn pack(&self) -> Encoded {
        let targets = self.0.iter().map(|(watched, (patience, _))| (watched.clone(), *patience));
        let mut payload = Vec::new();
        // Encoding strings and durations cannot fail.
        drop(Bincode::encode(&targets.collect::<Targets>(), &mut payload));
        Encoded { wire_name: WATCHES.to_owned(), payload }
    }
}

impl Watchers for Arc<Kinds> {
    fn watch_for(&self, watcher: &Context, watch: Watch) -> Result<(), WatchError> {
        let core = watcher.core();
        let Some(entity) = watcher.entity() else {
            self.watch_for_actor(watcher, watch);
            return Ok(());
        };
        let running = self.kind(core, &entity.kind).and_then(|kind| kind.running());
        let running = running.ok_or(WatchError::Stopped)?;
        begin(core, &running, (&entity.key, watcher.path().local()), watch)
    }

    fn unwatch_for(&self, watcher: &Context, watch: Watch) {
        let (watched, _) = watch.watched();
        let Some(entity) = watcher.entity() else {
            if let Some(list) = self.watched_by.lock().get_mut(&watcher.number()) {
                list.remove(&watched);
            }
            return;
        };
        let running = self.kind(watcher.core(), &entity.kind).and_then(|kind| kind.running());
        if let Some(running) = running {
            running.with_watchlist(&entity.key, &mut |list| list.remove(&watched));
        }
    }
}

/// Cancels the watch that an actor or entity holds on an entity.
pub(super) fn end(watcher: &Context, entity: &EntityRef) {
    let kinds: Option<Arc<Kinds>> = watcher.core().slots.get();
    kinds.into_iter().for_each(|kinds| kinds.unwatch_for(watcher, entity.into()));
}

impl Kinds {
    /// Starts a watch by an ordinary actor on an entity.
    fn watch_for_actor(self: &Arc<Self>, watcher: &Context, watch: Watch) {
        let (watched, patience) = watch.watched();
        let (open, actor) = (CancellationToken::new(), watcher.number());
        if !self.watched_by.lock().entry(actor).or_default().add((&watched, patience), &open) {
            return;
        }
        let (kinds, path) = (Arc::downgrade(self), watcher.path().clone());
        let core = Arc::clone(watcher.core());
        watcher.core().tasks.spawn(async move {
            let Some(Ok(end)) = open.run_until_cancelled(watch.into_future()).await else { return };
            if let Some(kinds) = kinds.upgrade() {
                let mut lists = kinds.watched_by.lock();
                lists.get_mut(&actor).into_iter().for_each(|it| it.remove(&watched));
            }
            tell_end(&core, (path.local(), actor), &end);
        });
    }

    /// Cancels the watches of an actor that has terminated.
    pub(super) fn actor_ended(self: &Arc<Self>, actor: u64, _: bool) {
        // Drop the list outside the lock, because dropping the list wakes tasks.
        let list = self.watched_by.lock().remove(&actor);
        drop(list);
    }
}

/// Starts a watch by an entity, unless the entity already watches the target.
fn begin(
    core: &Arc<Core>,
    running: &Arc<dyn Runs>,
    (key, path): (&Arc<str>, &str),
    watch: Watch,
) -> Result<(), WatchError> {
    let ((watched, patience), open, mut is_new) =
        (watch.watched(), CancellationToken::new(), false);
    running.with_watchlist(key, &mut |list| is_new = list.add((&watched, patience), &open));
    if !is_new {
        return Ok(());
    }
    let ending = watch.begin_at(path).inspect_err(|_| {
        running.with_watchlist(key, &mut |list| list.remove(&watched));
    })?;
    let (running, key) = (Arc::clone(running), Arc::clone(key));
    core.tasks.spawn(async move {
        let telling = async {
            let Ok(end) = ending.await else { return };
            // The entity cannot be notified while its shard is in transit. If the handoff succeeds,
            // the next owner takes over the watch.
            while !running.tell_end(&key, &watched, &end) {
                sleep(AGAIN_AFTER).await;
            }
        };
        open.run_until_cancelled(telling).await;
    });
    Ok(())
}

/// Resumes the watches that have arrived in a shard transfer.
pub(super) fn go_on(
    core: &Arc<Core>,
    path: &str,
    running: &Arc<dyn Runs>,
    arrived: Vec<(Arc<str>, Targets)>,
) {
    if arrived.is_empty() {
        return;
    }
    let (core_of_task, running, path) = (Arc::clone(core), Arc::clone(running), path.to_owned());
    core.tasks.spawn(async move {
        let core = &core_of_task;
        for (key, targets) in arrived {
            for (watched, patience) in targets {
                let begun = watch(core, &watched, patience)
                    .map(|watch| begin(core, &running, (&key, &path), watch));
                if let Some(Err(error)) = begun {
                    tracing::warn!(path, ?watched, %error, "an entity that has moved watches it no more");
                }
            }
        }
    });
}

fn watch(core: &Arc<Core>, watched: &Watched, patience: Option<Duration>) -> Option<Watch> {
    let watch = match watched {
        Watched::Actor(path) => {
            let (path, peer) = core.locate(path.clone()).ok()?;
            Watch::from(&RemoteRef::new(Arc::clone(core), peer, path))
        }
        Watched::Entity { kind, key } => Watch::from(&find(core, kind, key)),
    };
    Some(match patience {
        Some(patience) => watch.unreachable_after(patience),
        None => watch,
    })
}

/// Decodes a transferred watch list. Returns `None` if the entry is not a valid watch list.
pub(super) fn unpack(state: &Encoded) -> Option<Targets> {
    (state.wire_name == WATCHES).then(|| Bincode::decode(&state.payload).ok())?
}

/// The wire name of an entity's watch list, which is transferred alongside the entity's state.
const WATCHES: &str = "bincode:tellwire.v1.Watches";
/// The retry interval for notifying an entity whose shard is in transit.
const AGAIN_AFTER: Duration = Duration::from_millis(20);
