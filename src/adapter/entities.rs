//! Entity adapter: entities implemented by actors of other frameworks.
//!
//! The entity queues the messages for its key, and forwards each message only after the actor has
//! handled the previous message. The usual entity limits therefore apply, and an entity with
//! pending work is never considered idle. A stopping entity first stops its actor, so the
//! successor, on this node or another, starts only afterwards.

use std::any::Any;
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Weak};

use super::bridge::{Behind, HandedOver, Parcel, report};
use crate::codec::RemoteMessage;
use crate::node::core::Core;
use crate::node::{Actor, Context, Node, ReplyTo};
use crate::service::entity::{EntitiesBuilder, Entity};

/// Returns a builder for entities implemented by actors of another framework. `spawn` starts the
/// actor for a key.
///
/// ```no_run,standalone_crate
/// use kameo::actor::{ActorRef, Spawn};
/// use tellwire::{Node, adapter, service::entity::Entity};
///
/// # #[derive(serde::Serialize, serde::Deserialize)] struct AddItem(String);
/// # tellwire::remote_messages! { table SHOP, codec = tellwire::codec::Bincode; "shop.v1.AddItem" => AddItem }
/// # struct Cart { customer: String }
/// # impl kameo::Actor for Cart {
/// #     type Args = Self;
/// #     type Error = kameo::error::Infallible;
/// #     async fn on_start(cart: Self, _: ActorRef<Self>) -> Result<Self, Self::Error> { Ok(cart) }
/// # }
/// # impl kameo::message::Message<AddItem> for Cart {
/// #     type Reply = u32;
/// #     async fn handle(&mut self, _: AddItem, _: &mut kameo::message::Context<Self, u32>) -> u32 { 1 }
/// # }
/// # fn start(node: Node) -> Result<(), Box<dyn std::error::Error>> {
/// let cart = |it: Entity| Cart::spawn(Cart { customer: it.key.to_string() });
/// adapter::entities(cart).accept::<AddItem>().on(&node, "cart").start()?;
/// # Ok(()) }
/// ```
/// Message types are accepted in the same way as in the framework's own adapter. `spawn` is called
/// again after the entity has moved to another node or has stopped. If an actor stops by itself,
/// the next message starts a new actor.
pub fn entities<R>(spawn: impl Fn(Entity) -> R + Send + Sync + 'static) -> EntitiesOf<R> {
    EntitiesOf { spawn: Box::new(spawn), accepted: Vec::new() }
}

/// A builder that collects the message types accepted by framework-backed entities. `R` is the
/// framework's actor reference type.
#[must_use = "they begin with `on(…).start()`"]
pub struct EntitiesOf<R> {
    spawn: Box<dyn Fn(Entity) -> R + Send + Sync>,
    accepted: Vec<Accept>,
}

type Accept =
    Box<dyn FnOnce(EntitiesBuilder<Passed, Resident>) -> EntitiesBuilder<Passed, Resident> + Send>;

/// A type-erased message to be forwarded to an actor of another framework.
#[derive(Debug)]
pub struct Passed(Box<dyn Any + Send>);

/// An entity that forwards its messages to an actor of another framework.
pub struct Resident {
    actor: Arc<dyn Housed>,
    begin: Arc<Begin>,
    node: Weak<Core>,
    /// Whether the actor is currently handling a message.
    is_busy: bool,
    has_ended: bool,
}

type Begin = dyn Fn(Entity) -> Arc<dyn Housed> + Send + Sync;

type Done<'a> = Pin<Box<dyn Future<Output = ()> + Send + 'a>>;

/// An object-safe interface to the framework actor of an entity.
trait Housed: Send + Sync {
    fn hand_over(&self, message: Passed, asker: Option<ReplyTo>, cx: &Context) -> HandedOver;
    fn is_gone(&self) -> bool;
    fn failure(&self) -> Option<String>;
    /// Waits until the actor has handled all forwarded messages.
    fn handled(&self) -> Done<'_>;
    fn finish(&self) -> Done<'_>;
    fn kill(&self) -> Done<'_>;
}

impl<T: Behind> Housed for T {
    fn hand_over(&self, message: Passed, asker: Option<ReplyTo>, cx: &Context) -> HandedOver {
        match message.0.downcast::<Parcel<T>>() {
            Ok(parcel) => parcel.hand_over(self, asker, cx),
            Err(_) => unreachable!("it was made for the actors of this kind"),
        }
    }

    fn is_gone(&self) -> bool {
        Behind::is_gone(self)
    }

    fn failure(&self) -> Option<String> {
        Behind::failure(self)
    }

    fn handled(&self) -> Done<'_> {
        Box::pin(Behind::handled(self))
    }

    fn finish(&self) -> Done<'_> {
        Box::pin(Behind::finish(self))
    }

    fn kill(&self) -> Done<'_> {
        Box::pin(Behind::kill(self))
    }
}

impl<R: 'static> EntitiesOf<R> {
    /// Accepts messages of type `M`, using `pack` to wrap each message for forwarding.
    pub(super) fn add<T: Behind, M: RemoteMessage + Sync>(
        mut self,
        pack: impl Fn(M) -> Parcel<T> + Send + Sync + 'static,
    ) -> Self {
        let pack = move |message| Passed(Box::new(pack(message)));
        self.accepted.push(Box::new(move |builder| builder.accept_as(pack)));
        self
    }

    /// Converts this builder into the regular entity builder for `kind` on `node`.
    pub(super) fn begin<T: Behind>(
        self,
        node: &Node,
        kind: &str,
        house: impl Fn(R) -> T + Send + Sync + 'static,
    ) -> EntitiesBuilder<Passed, Resident> {
        let (spawn, core) = (self.spawn, Arc::downgrade(node.core()));
        let begin: Arc<Begin> =
            Arc::new(move |entity: Entity| -> Arc<dyn Housed> { Arc::new(house(spawn(entity))) });
        let begin = move |entity: Entity| {
            let (actor, begin, node) = (begin(entity), Arc::clone(&begin), Weak::clone(&core));
            Resident { actor, begin, node, is_busy: false, has_ended: false }
        };
        let has_ended = |resident: &Resident| resident.actor.is_gone();
        let builder = EntitiesBuilder::of_residents(node, kind, begin, Resident::end, has_ended);
        self.accepted.into_iter().fold(builder, |builder, accept| accept(builder))
    }
}

impl Resident {
    async fn end(mut self) {
        self.actor.finish().await;
        self.has_ended = true;
    }
}

impl Actor<Passed> for Resident {
    async fn receive(&mut self, message: Passed, cx: &mut Context) {
        if let Some(entity) = cx.entity().filter(|_| self.actor.is_gone()) {
            // The actor has stopped by itself since the last message, so start a new actor.
            self.actor.finish().await;
            report(cx.core(), cx.path(), self.actor.failure());
            self.actor = (self.begin)(entity.clone());
        }
        let asker = cx.take_reply();
        self.is_busy = true;
        let is_taken = match self.actor.hand_over(message, asker, cx) {
            HandedOver::Taken => true,
            HandedOver::Gone => false,
            HandedOver::Waits(room) => room.await,
        };
        if !is_taken {
            report(cx.core(), cx.path(), self.actor.failure());
            return cx.give_up();
        }
        self.actor.handled().await;
        report(cx.core(), cx.path(), self.actor.failure());
        self.is_busy = false;
        if self.actor.is_gone() {
            cx.stop();
        }
    }
}

impl Drop for Resident {
    /// Stops the actor in the background if the entity is dropped without a graceful stop. This
    /// happens when another node already owns the shard, or when this node shuts down.
    fn drop(&mut self) {
        let Some(node) = self.node.upgrade().filter(|_| !self.has_ended) else { return };
        let (actor, is_busy) = (Arc::clone(&self.actor), self.is_busy);
        node.tasks.spawn_detached(async move {
            match is_busy {
                true => actor.kill().await,
                false => actor.finish().await,
            }
        });
    }
}

debug_by!(EntitiesOf<R>, |it| accepts: it.accepted.len());
debug_by!(Resident, |it| is_busy: it.is_busy);
