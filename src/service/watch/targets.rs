//! The values that name the target of a watch.

use std::sync::Arc;

use super::{Target, Terminated, Watch, WatchError};
use crate::node::core::Core;
use crate::node::{
    Context, LocalActor, Node, RemoteRef, ResolveError, TypedActor, TypedPath, TypedRef,
};
use crate::path::ActorPath;

/// A value that an actor can [watch](Context::watch).
///
/// | Value | Watches |
/// |---|---|
/// | `&TypedPath`, `&TypedActor`, `&LocalActor` | This incarnation of the actor |
/// | `&TypedRef`, `&RemoteRef` | The actor that has the path when the watch takes effect |
/// | `&EntityRef` | The entity |
/// | [`Watch`] | The same as the value from which the watch was created |
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be watched",
    note = "pass a reference to a `TypedPath`, a `TypedRef`, a `RemoteRef`, an `EntityRef` or the \
            handle of a spawned actor; resolve an `ActorPath` first"
)]
pub trait Watchable {
    /// Returns the watch of `watcher` on this value.
    #[doc(hidden)]
    fn into_watch(self, watcher: &Context) -> Result<Watch, WatchError>;
}

impl<T: Into<Watch>> Watchable for T {
    fn into_watch(self, _: &Context) -> Result<Watch, WatchError> {
        Ok(self.into())
    }
}

impl<P> Watchable for &TypedPath<P> {
    fn into_watch(self, watcher: &Context) -> Result<Watch, WatchError> {
        Watch::for_incarnation(watcher.core(), self.path(), self.incarnation())
    }
}

impl Watchable for &LocalActor {
    fn into_watch(self, watcher: &Context) -> Result<Watch, WatchError> {
        Watch::for_incarnation(watcher.core(), self.path(), self.registration())
    }
}

impl<P> Watchable for &TypedActor<P> {
    fn into_watch(self, watcher: &Context) -> Result<Watch, WatchError> {
        let actor: &LocalActor = self;
        actor.into_watch(watcher)
    }
}

impl<A> From<&TypedRef<A>> for Watch {
    fn from(actor: &TypedRef<A>) -> Self {
        actor.untyped().into()
    }
}

impl Watch {
    /// Returns a watch on one incarnation of the actor at `path`.
    pub(in crate::service) fn for_incarnation(
        core: &Arc<Core>,
        path: &ActorPath,
        incarnation: u64,
    ) -> Result<Self, WatchError> {
        let (path, peer) = core.locate(path.clone()).map_err(|error| match error {
            ResolveError::Stopped => WatchError::Stopped,
            error => WatchError::Resolve(error),
        })?;
        let actor = RemoteRef::new(Arc::clone(core), peer, path);
        Ok(Self { target: Target::Actor(actor, Some(incarnation)), unreachable_timeout: None })
    }
}

impl<A> TypedRef<A> {
    /// Waits for the actor at this path to terminate, like [`RemoteRef::watch`].
    pub fn watch(&self) -> Watch {
        Watch::from(self)
    }
}

impl Node {
    /// Returns a watch on one incarnation of an actor, which a task can await or pass to an
    /// adapter. If that incarnation has already terminated, the watch ends immediately, even if
    /// another actor has the path.
    ///
    /// # Errors
    ///
    /// Returns [`WatchError::Resolve`] if this node cannot address the actor's node, and
    /// [`WatchError::Stopped`] if this node has stopped.
    pub fn watch<P>(&self, actor: &TypedPath<P>) -> Result<Watch, WatchError> {
        Watch::for_incarnation(self.core(), actor.path(), actor.incarnation())
    }
}

impl Terminated {
    /// Returns whether this notification is about `actor`, and not about another incarnation at the
    /// same path. Without an [`incarnation`](Self::incarnation), only the paths are compared.
    #[must_use]
    pub fn is<P>(&self, actor: &TypedPath<P>) -> bool {
        self.path == *actor.path()
            && self.incarnation.is_none_or(|incarnation| incarnation == actor.incarnation())
    }
}
