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

pub(in crate::service) use super::held::HeldWatch;
pub(in crate::service) use super::notice::Notice;
use super::notice::{Position, Recipient};
use super::{Target, Terminated, Watch, WatchError};
use crate::node::Context;
use crate::node::core::Core;
use crate::path::ActorPath;

/// A future that completes when the watched actor or entity terminates.
pub(in crate::service) type TerminationFuture =
    Pin<Box<dyn Future<Output = Result<Terminated, WatchError>> + Send>>;

/// An entity that can be watched.
pub(in crate::service) trait WatchableEntity: fmt::Debug + Send + Sync {
    /// Returns the watching node.
    #[cfg(any(feature = "actix", feature = "kameo", feature = "ractor"))]
    fn node(&self) -> &Arc<Core>;
    /// Returns the entity's kind and key.
    fn name(&self) -> (&str, &str);
    /// Returns a future that completes when the entity terminates.
    fn terminated(&self) -> TerminationFuture;
}

/// A registry of the watches that involve an entity, either as the watcher or as the target of an
/// actor's watch.
pub(in crate::service) trait EntityWatches: Send + Sync {
    /// Starts a watch, or renews the watch if it exists.
    fn watch_for(&self, watcher: &Context, watch: Watch) -> Result<(), WatchError>;
    /// Cancels a watch.
    fn unwatch_for(&self, watcher: &Context, watch: Watch);
}

/// The node's `EntityWatches` implementation, stored in the node's slots.
pub(in crate::service) struct EntityWatchesSlot(pub(in crate::service) Arc<dyn EntityWatches>);

/// The name of a watched actor or entity.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(in crate::service) enum TargetName {
    Actor(ActorPath),
    Entity {
        kind: String,
        key: String,
    },
    /// One incarnation of an actor. Never encoded, because older nodes cannot decode the variant.
    Incarnation(ActorPath, u64),
}

impl EntityWatchesSlot {
    pub(super) fn of(core: &Core) -> Result<Arc<dyn EntityWatches>, WatchError> {
        let slot: Arc<Self> = core.slots.get().ok_or(WatchError::Stopped)?;
        Ok(Arc::clone(&slot.0))
    }
}

impl Watch {
    pub(in crate::service) fn for_entity(entity: impl WatchableEntity + 'static) -> Self {
        Self { target: Target::Entity(Arc::new(entity)), unreachable_timeout: None }
    }

    /// Returns the name of the watch's target, and the unreachability timeout if one was set.
    pub(in crate::service) fn target_name(&self) -> (TargetName, Option<Duration>) {
        let name = match &self.target {
            Target::Actor(actor, None) => TargetName::Actor(actor.path().clone()),
            Target::Actor(actor, Some(incarnation)) => {
                TargetName::Incarnation(actor.path().clone(), *incarnation)
            }
            Target::Entity(entity) => {
                let (kind, key) = entity.name();
                TargetName::Entity { kind: kind.to_owned(), key: key.to_owned() }
            }
        };
        (name, self.unreachable_timeout)
    }
}

impl Notice {
    /// Delivers the notice to a local actor behind its queued messages, if the actor is still
    /// registered.
    pub(in crate::service) fn deliver(self, core: &Core, path: &str, registration: u64) {
        if let Some(recipient) = Recipient::find(core, path, registration) {
            recipient.deliver(core, self, Position::Back);
        }
    }
}
