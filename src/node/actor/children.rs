//! Children: actors that stop before their parent restarts or stops.
//!
//! Each start of a parent has its own set of children, which is closed when that start ends. A
//! builder that has outlived the start therefore cannot add a child. A child stays in the set until
//! its task ends, also after another child has replaced it.
//!
//! The depth of a tree is bounded by the 32 segments of a path.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use super::handle::Control;
use super::{Actor, ActorBuilder, Context, LocalActor};
use crate::codec::RemoteMessage;
use crate::node::core::Core;
use crate::node::mailbox::directory::RegisterError;
use crate::path::ActorPath;

tokio::task_local! {
    /// The path of the child that the current task runs.
    pub(super) static CHILD: Arc<ActorPath>;
}

impl Context {
    /// Starts a closure or another [`Actor`] as a child, at the segment `name` below this actor's
    /// path. The child stops at a panic, and otherwise behaves as [`serve`](Self::serve) describes.
    ///
    /// # Errors
    ///
    /// Returns [`RegisterError`] if a limit of [`serve`](Self::serve) is exceeded, or if an
    /// actor that is not a child of this actor has the path.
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
        builder.parent = Some(Parent { control: Arc::clone(control), children });
        builder
    }

    /// Returns whether the sender of the current message is this actor or one of its descendants.
    pub(super) fn is_sender_own(&self) -> bool {
        let Some(sender) = self.sender() else { return false };
        let is_local = sender.address().is_none_or(|address| address == self.core.address());
        is_local
            && is_at_or_below(sender, &self.path)
            && (sender.local() == self.path.local() || self.has_children())
    }

    /// Returns whether the full path `path` is that of this actor or of one of its ancestors.
    pub(in crate::node) fn is_own_or_ancestor(&self, path: &ActorPath) -> bool {
        self.control.is_some()
            && path.address() == self.path.address()
            && is_at_or_below(&self.path, path)
    }

    /// Returns whether the actor has had a child since it last started.
    pub(super) fn has_children(&self) -> bool {
        self.control.as_ref().is_some_and(|control| control.children.lock().is_some())
    }

    /// Returns the highest registration number among the children since the actor last started.
    pub(super) fn last_child(&self) -> Option<u64> {
        let children = self.control.as_ref()?.children.lock().clone()?;
        children.0.lock().last_registration
    }

    /// Stops the children, and waits for them. If the future is dropped, another call continues.
    pub(super) async fn stop_children(&self) {
        let Some(control) = &self.control else { return };
        let Some(children) = control.children.lock().clone() else { return };
        children.0.lock().is_closed = true;
        let running = children.running();
        // A parent that escalates the end of a child would otherwise fail again after each restart.
        for child in &running {
            self.unwatch(child);
            if let Ok(by_path) = self.resolve(child.path()) {
                self.unwatch(&by_path);
            }
        }
        stop_all(&running).await;
        *control.children.lock() = None;
    }
}

impl LocalActor {
    /// Returns the path of the calling actor, if that is this actor or one of its descendants.
    pub(super) fn own_caller(&self) -> Option<Arc<ActorPath>> {
        if self.control.registration.is_run_by_caller() {
            return Some(Arc::new(self.path().clone()));
        }
        let child = CHILD.try_with(Arc::clone).ok()?;
        let is_local = child.address() == self.path().address();
        (is_local && is_at_or_below(&child, self.path())).then_some(child)
    }

    /// Returns the number of levels in the tree of which this actor is the root.
    fn levels(&self) -> u32 {
        1 + self.children().iter().map(Self::levels).max().unwrap_or(0)
    }
}

/// The children of one start of an actor.
#[derive(Default)]
pub(super) struct Children(Mutex<Members>);

#[derive(Default)]
struct Members {
    by_registration: BTreeMap<u64, LocalActor>,
    /// The highest registration number of any child, including those that have stopped.
    last_registration: Option<u64>,
    is_closed: bool,
}

/// The parent of an actor that is being built.
pub(super) struct Parent {
    pub(super) control: Arc<Control>,
    children: Arc<Children>,
}

/// The place of a child among its siblings. Dropping the value removes the child from its parent.
pub(super) struct Kinship {
    siblings: Arc<Children>,
    registration: u64,
    /// The child that this one replaces, until it has stopped.
    predecessor: Option<LocalActor>,
}

impl Children {
    pub(super) fn running(&self) -> Vec<LocalActor> {
        self.0.lock().by_registration.values().map(LocalActor::duplicate).collect()
    }
}

impl Parent {
    /// Checks that a child can be added at `path`. If another child has the path, releases the path
    /// and returns that child.
    pub(super) fn make_room(
        &self,
        core: &Core,
        path: &ActorPath,
    ) -> Result<Option<LocalActor>, RegisterError> {
        let registered = core.directory.registered(path.local());
        let members = self.children.0.lock();
        if members.is_closed {
            return Err(RegisterError::ParentStopped);
        }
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
    pub(super) fn adopt(self, child: &LocalActor, predecessor: Option<LocalActor>) -> Kinship {
        let registration = child.registration();
        let mut members = self.children.0.lock();
        if members.is_closed {
            // Another task has used the builder while the parent was ending.
            child.interrupt();
        }
        members.last_registration = members.last_registration.max(Some(registration));
        members.by_registration.insert(registration, child.duplicate());
        // The pass is read under the lock, so that the child cannot miss a concurrent change.
        if let Some(pass) = self.control.pass.get() {
            child.control.pass.set(pass);
        }
        drop(members);
        Kinship { siblings: self.children, registration, predecessor }
    }
}

impl Kinship {
    /// Waits until the child that this one replaces has stopped. Returns whether there was one.
    pub(super) async fn outlast_predecessor(&mut self) -> bool {
        stop_all(self.predecessor.as_slice()).await;
        self.predecessor.take().is_some()
    }
}

impl Drop for Kinship {
    fn drop(&mut self) {
        let removed = self.siblings.0.lock().by_registration.remove(&self.registration);
        drop(removed);
    }
}

/// Stops actors concurrently, and interrupts those that have not stopped after [`STOP_TIMEOUT`] for
/// each level of their tree. An actor whose descendant hangs thus still has time for its stop hook.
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

/// Returns whether the local part of `path` is that of `root`, or lies below it.
fn is_at_or_below(path: &ActorPath, root: &ActorPath) -> bool {
    let rest = path.local().strip_prefix(root.local());
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// The maximum number of children per actor, including those that are stopping.
const MAX_CHILDREN: usize = 65_536;
/// The time in which a child must finish its message and its stop hook. The messages of a parent
/// that restarts wait meanwhile.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
