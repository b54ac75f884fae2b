//! Children: actors that stop before their parent restarts or stops.
//!
//! Each start of a parent has a separate set of children, and the end of the start closes the set.
//! A builder from an earlier start therefore cannot add a child. A child stays in the set until the
//! child's task ends, even if a successor has taken over the path.
//!
//! The depth of a tree is bounded by the 32 segments of a path.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Instant, timeout_at};

use super::handle::Control;
use super::{Actor, ActorBuilder, Context, LocalActor};
use crate::codec::RemoteMessage;
use crate::node::core::Core;
use crate::node::lineage::Lineage;
use crate::node::mailbox::directory::RegisterError;
use crate::node::mailbox::services::Turnover;
use crate::path::ActorPath;

impl Context {
    /// Starts a closure or another [`Actor`] as a child, at the segment `name` below this actor's
    /// path. The child stops at a panic, and otherwise behaves as [`serve`](Self::serve) describes.
    ///
    /// # Errors
    ///
    /// Returns [`RegisterError`] if a limit of [`serve`](Self::serve) is exceeded, or if the
    /// path belongs to an actor other than a child of this actor.
    pub fn spawn<M, A>(&self, name: &str, actor: A) -> Result<LocalActor, RegisterError>
    where
        M: RemoteMessage,
        A: Actor<M>,
    {
        self.child::<M, A>(name, actor).accept::<M>().spawn()
    }

    pub(in crate::node) fn child<T: Send + 'static, A: Actor<T>>(
        &self,
        name: &str,
        actor: A,
    ) -> ActorBuilder<T, A> {
        let core = Arc::clone(&self.core);
        let Some(control) = &self.control else {
            return ActorBuilder::new(core, Err(RegisterError::InEntity), actor);
        };
        let path = self.path.child(name).map_err(RegisterError::from);
        let children = Arc::clone(control.children.lock().get_or_insert_default());
        let mut builder = ActorBuilder::new(core, path, actor);
        builder.allowed_peers = control.registration.allowed_peers().cloned();
        let lineage = Lineage::current();
        builder.parent = Some(Parent { control: Arc::clone(control), children, lineage });
        builder
    }

    /// Returns whether the actor has had a child since the last start.
    pub(super) fn has_children(&self) -> bool {
        self.control.as_ref().is_some_and(|control| control.children.lock().is_some())
    }

    /// Returns the highest registration number among the children of the current start.
    pub(super) fn last_child(&self) -> Option<u64> {
        let children = self.control.as_ref()?.children.lock().clone()?;
        children.members.lock().last_registration
    }

    /// Stops the children and awaits their end. If the future is dropped, another call continues.
    pub(super) async fn stop_children(&self) {
        let Some(control) = &self.control else { return };
        let Some(children) = control.children.lock().clone() else { return };
        *children.is_closed.lock() = true;
        let running = children.running();
        // The watches must end first. Otherwise an escalating parent would fail after each restart.
        for child in &running {
            self.core.directory.services().notify_turnover(Turnover::Disowned {
                parent: self.registration(),
                child: child.path(),
                incarnation: child.registration(),
            });
        }
        stop_all(&running).await;
        *control.children.lock() = None;
    }
}

impl LocalActor {
    /// Returns the number of levels in the actor's tree, including the actor.
    fn levels(&self) -> u32 {
        1 + self.children().iter().map(Self::levels).max().unwrap_or(0)
    }
}

/// The children of one start of an actor.
#[derive(Default)]
pub(super) struct Children {
    /// Locked from the check of a new child until the adoption, so that a parent cannot end while
    /// an unknown child holds a path. Lock before `members`.
    is_closed: Mutex<bool>,
    members: Mutex<Members>,
}

#[derive(Default)]
struct Members {
    by_registration: BTreeMap<u64, LocalActor>,
    /// The highest registration number of any child, including stopped children.
    last_registration: Option<u64>,
}

/// The parent in the builder of a child.
pub(super) struct Parent {
    pub(super) control: Arc<Control>,
    children: Arc<Children>,
    pub(super) lineage: Option<Lineage>,
}

/// The place of a child among the siblings. Dropping the value removes the child from the set.
pub(super) struct Kinship {
    siblings: Arc<Children>,
    registration: u64,
    /// The previous child at the same path, until the previous child has stopped.
    predecessor: Option<LocalActor>,
}

impl Children {
    pub(super) fn running(&self) -> Vec<LocalActor> {
        self.members.lock().by_registration.values().map(LocalActor::duplicate).collect()
    }
}

impl Parent {
    /// Keeps the parent's current start from ending until the guard is dropped.
    pub(super) fn admit(&self) -> Result<MutexGuard<'_, bool>, RegisterError> {
        let is_closed = self.children.is_closed.lock();
        if *is_closed { Err(RegisterError::ParentStopped) } else { Ok(is_closed) }
    }

    /// Checks that a child can be added at `path`. If another child has the path, releases the path
    /// and returns the replaced child.
    pub(super) fn make_room(
        &self,
        core: &Core,
        path: &ActorPath,
    ) -> Result<Option<LocalActor>, RegisterError> {
        let registered = core.directory.registered(path.local());
        let members = self.children.members.lock();
        if members.by_registration.len() >= MAX_CHILDREN {
            return Err(RegisterError::TooManyChildren { limit: MAX_CHILDREN });
        }
        let replaced = registered.and_then(|it| members.by_registration.get(&it.number));
        let replaced = replaced.map(LocalActor::duplicate);
        drop(members);
        if let Some(replaced) = &replaced {
            replaced.stop();
            core.unregister_exactly(&replaced.control.registration);
        }
        Ok(replaced)
    }

    /// Adds a child whose task has not started yet.
    pub(super) fn adopt(&self, child: &LocalActor, predecessor: Option<LocalActor>) -> Kinship {
        let registration = child.registration();
        let mut members = self.children.members.lock();
        members.last_registration = members.last_registration.max(Some(registration));
        members.by_registration.insert(registration, child.duplicate());
        // The pass is read under the lock, so that the child cannot miss a concurrent change.
        if let Some(pass) = self.control.pass.get() {
            child.control.pass.set(pass);
        }
        drop(members);
        Kinship { siblings: Arc::clone(&self.children), registration, predecessor }
    }
}

impl Kinship {
    /// Waits until the predecessor has stopped. Returns `false` if the child has no predecessor.
    pub(super) async fn outlast_predecessor(&mut self) -> bool {
        stop_all(self.predecessor.as_slice()).await;
        self.predecessor.take().is_some()
    }
}

impl Drop for Kinship {
    fn drop(&mut self) {
        let removed = self.siblings.members.lock().by_registration.remove(&self.registration);
        drop(removed);
    }
}

/// Stops actors concurrently. Each actor gets [`STOP_TIMEOUT`] per level of its tree and is then
/// interrupted, so a hanging descendant leaves enough time for the stop hooks of the ancestors.
async fn stop_all(actors: &[LocalActor]) {
    let start = Instant::now();
    let mut by_levels = BTreeMap::<u32, Vec<LocalActor>>::new();
    for actor in actors {
        by_levels.entry(actor.levels()).or_default().push(actor.duplicate());
        actor.stop();
    }
    for (levels, actors) in by_levels {
        let timeout = STOP_TIMEOUT * levels;
        if timeout_at(start + timeout, all_stopped(&actors)).await.is_err() {
            tracing::warn!(?timeout, "child actors did not stop in time and are cancelled");
            for actor in &actors {
                actor.interrupt();
            }
        }
    }
    all_stopped(actors).await;
}

async fn all_stopped(actors: &[LocalActor]) {
    for actor in actors {
        actor.stopped().await;
    }
}

/// The maximum number of children per actor, including stopping children.
const MAX_CHILDREN: usize = 65_536;
/// The time in which a child must finish the current message and the stop hook. The messages of a
/// restarting parent wait meanwhile.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
