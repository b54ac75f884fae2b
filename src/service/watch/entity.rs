//! Death watch for entities, which can watch and be watched like other actors.
//!
//! The entity service is in a higher layer, so this module defines the traits through which death
//! watch calls that service.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use super::outgoing::Watcher;
use super::service::Watches;
pub(in crate::service) use super::service::tell_end;
use super::{Target, Terminated, Watch, WatchError};
use crate::node::Context;
use crate::node::core::Core;
use crate::path::ActorPath;

/// A future that completes when the watched actor or entity terminates.
pub(in crate::service) type Ending =
    Pin<Box<dyn Future<Output = Result<Terminated, WatchError>> + Send>>;

/// An entity that can be watched.
pub(in crate::service) trait Lasts: fmt::Debug + Send + Sync {
    /// Returns the watching node.
    #[cfg(any(feature = "actix", feature = "kameo", feature = "ractor"))]
    fn node(&self) -> &Arc<Core>;
    /// Returns the entity's kind and key.
    fn name(&self) -> (&str, &str);
    /// Returns a future that completes when the entity terminates.
    fn end(&self) -> Ending;
}

/// A registry of the watches that involve an entity, either as the watcher or as the target of an
/// actor's watch.
pub(in crate::service) trait Watchers: Send + Sync {
    /// Starts a watch, unless the same watch already exists.
    fn watch_for(&self, watcher: &Context, watch: Watch) -> Result<(), WatchError>;
    /// Cancels a watch.
    fn unwatch_for(&self, watcher: &Context, watch: Watch);
}

/// The node's `Watchers` implementation, stored in the node's slots.
pub(in crate::service) struct Keyed(pub(in crate::service) Arc<dyn Watchers>);

/// The name of a watched actor or entity.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(in crate::service) enum Watched {
    Actor(ActorPath),
    Entity { kind: String, key: String },
}

impl Keyed {
    pub(super) fn of(core: &Core) -> Result<Arc<dyn Watchers>, WatchError> {
        let keyed: Arc<Self> = core.slots.get().ok_or(WatchError::Stopped)?;
        Ok(Arc::clone(&keyed.0))
    }
}

impl Watch {
    pub(in crate::service) fn of_entity(entity: impl Lasts + 'static) -> Self {
        Self { target: Target::Entity(Arc::new(entity)), patience: None }
    }

    /// Returns the name of the watch's target, and the unreachability timeout if one was set.
    pub(in crate::service) fn watched(&self) -> (Watched, Option<Duration>) {
        let watched = match &self.target {
            Target::Actor(actor) => Watched::Actor(actor.path().clone()),
            Target::Entity(entity) => {
                let (kind, key) = entity.name();
                Watched::Entity { kind: kind.to_owned(), key: key.to_owned() }
            }
        };
        (watched, self.patience)
    }

    /// Starts the watch. If the target is an actor, its termination is reported after all messages
    /// that the actor sent to the local `path`.
    pub(in crate::service) fn begin_at(self, path: &str) -> Result<Ending, WatchError> {
        let actor = match self.target {
            Target::Actor(actor) => actor,
            Target::Entity(entity) => return Ok(entity.end()),
        };
        let (end, ended) = oneshot::channel();
        let watcher = Watcher::Place { path: path.to_owned(), end };
        let open = Watches::of(actor.core())?.begin_open(&actor, watcher, self.patience)?;
        Ok(Box::pin(async move {
            let ended = ended.await.map_err(|_| WatchError::Stopped);
            drop(open);
            ended
        }))
    }
}
