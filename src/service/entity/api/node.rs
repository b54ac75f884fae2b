//! The methods of a node that define and address entities.

use super::builder::EntitiesBuilder;
use crate::codec::RemoteMessage;
use crate::node::stateful::{Stateful, StatefulFn};
use crate::node::{Actor, Context, EntityId, Node};
use crate::service::entity::host::service::entity_ref;
use crate::service::entity::host::watches;
use crate::service::entity::routing::reference::EntityRef;
use crate::service::entity::runtime::factory::{EntityFactory, Hooks};

impl Node {
    /// Returns a builder for a kind of entities (sharded actors) that consist of a state and a
    /// closure, as in [`spawn_with`](Self::spawn_with).
    ///
    /// An entity is identified by a key, starts with its first message, and runs on one member at a
    /// time. When members join or leave, entities move together with their states.
    ///
    /// ```standalone_crate
    /// # use std::time::Duration;
    /// # use tellwire::{Node, node::Context};
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let node = Node::builder("Shop").listen("tcp://127.0.0.1:0").single_node().start().await?;
    /// let add = async |total: &mut u64, cents: u64, cx: &mut Context| {
    ///     *total += cents;
    ///     cx.reply(total)
    /// };
    /// node.entities_with("cart", 0_u64, add).in_memory().start()?;
    /// let total: u64 = node.entity("cart", "ada").ask(&250_u64, Duration::from_secs(5)).await?;
    /// assert_eq!(total, 250);
    /// # Ok(()) }
    /// ```
    ///
    /// Start the kind on every node that should host its entities, with either
    /// [`persist_in`](EntitiesBuilder::persist_in) or [`in_memory`](EntitiesBuilder::in_memory).
    ///
    /// Each message is a [turn](crate::entity::PersistentEntity#turns): if the closure returns an
    /// error or panics, the state and the effects are rolled back. To make that possible, each turn
    /// encodes the state, or clones it in memory, so keep the state small.
    ///
    /// The closure cannot capture variables, but
    /// [`Context::service`](crate::node::Context::service) returns a value that was created with
    /// [`service`](Self::service). [`accept`](EntitiesBuilder::accept) adds a message type that
    /// converts into the closure's type, and [`Store::verify_kind`](crate::Store::verify_kind)
    /// verifies the stored data of such a kind.
    pub fn entities_with<S, M, F>(
        &self,
        kind: &str,
        state: S,
        handler: F,
    ) -> EntitiesBuilder<M, impl Actor<M> + use<S, M, F>>
    where
        S: RemoteMessage + Clone,
        M: RemoteMessage + Sync,
        F: for<'a> StatefulFn<'a, S, M> + Clone + Send + 'static,
    {
        let factory = EntityFactory::stateful::<S, M, F>(state, handler);
        EntitiesBuilder::<M, Stateful<S, F>>::new(self, kind, factory)
    }

    /// Returns a builder for a kind of entities (sharded actors) with a custom actor type.
    ///
    /// `factory` creates the actor for each key. The actor's state does not move with its shard, so
    /// the factory creates a new actor after a move. The actor's fields are never stored or rolled
    /// back; for persistent state together with dependencies, implement [`PersistentEntity`].
    ///
    /// [`PersistentEntity`]: crate::entity::PersistentEntity
    pub fn entities<M, A>(
        &self,
        kind: &str,
        factory: impl Fn(EntityId) -> A + Send + Sync + 'static,
    ) -> EntitiesBuilder<M, A>
    where
        M: RemoteMessage + Sync,
        A: Actor<M>,
    {
        let factory = EntityFactory { hooks: Hooks::PerActor, ..EntityFactory::new(factory) };
        EntitiesBuilder::new(self, kind, factory)
    }

    /// Returns a reference to an entity, regardless of which node runs the entity.
    ///
    /// A key must be 1 to 512 bytes long.
    #[must_use]
    pub fn entity(&self, kind: &str, key: &str) -> EntityRef {
        entity_ref(self.core(), kind, key)
    }
}

impl Context {
    /// Returns a reference to an entity, like [`Node::entity`].
    #[must_use]
    pub fn resolve_entity(&self, kind: &str, key: &str) -> EntityRef {
        entity_ref(self.core(), kind, key)
    }

    /// Cancels a [watch](Self::watch) on an entity, as [`unwatch`](Self::unwatch) does for an
    /// actor.
    pub fn unwatch_entity(&self, entity: &EntityRef) {
        watches::unwatch(self, entity);
    }
}
