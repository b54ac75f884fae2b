//! Untyped entities, whose states and messages stay encoded. Language bindings build on them.

use std::any::TypeId;
use std::future::Future;
use std::sync::Arc;

use super::builder::EntitiesBuilder;
use crate::codec::DecodeError;
use crate::format;
use crate::node::core::Core;
use crate::node::gate::{Gate, Pass};
use crate::node::mailbox::received;
use crate::node::{Actor, Context, Encoded, Node, Received};
use crate::service::entity::host::inbox::{Inbox, InboxTarget};
use crate::service::entity::runtime::factory::{EntityFactory, StateCodec};
use crate::service::entity::runtime::{AnyActor, Message, Slot, Wrap};

/// The handler of an entity kind whose states and messages have no Rust types.
///
/// One value handles all entities of the kind on a node, so calls for different keys run
/// concurrently. Start the kind with [`Node::entities_encoded`].
pub trait EncodedEntity: Send + Sync + 'static {
    /// Handles a message as one turn, like
    /// [`PersistentEntity::handle`](crate::entity::PersistentEntity).
    ///
    /// Reply through [`Context::take_reply`]. An error rolls the turn back, and an ask fails with
    /// the text of the error.
    fn handle(
        &self,
        state: &mut Encoded,
        message: Received,
        cx: &mut Context,
    ) -> impl Future<Output = Result<(), String>> + Send;
}

/// Tells code outside an entity's task when the entity is suspended, because its node has no
/// failover lease. Created by [`Context::lease_gate`].
#[derive(Debug, Clone)]
pub struct LeaseGate {
    gate: Arc<Gate>,
    pass: Pass,
}

impl Context {
    /// Returns a handle for suspending a handler that runs outside this task, such as in another
    /// language. That code must also stop when the future of the current turn is dropped.
    #[must_use]
    pub fn lease_gate(&self) -> LeaseGate {
        let gate = Arc::clone(&self.core().gate);
        LeaseGate { pass: gate.pass(), gate }
    }
}

impl LeaseGate {
    /// Returns whether the entity may run now. After an eviction, the gate stays closed.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.gate.is_open(self.pass)
    }

    /// Waits until the gate is open. This method is cancel safe.
    pub async fn opened(&self) {
        self.gate.opened(self.pass).await;
    }
}

/// The actor that runs an [`EncodedEntity`].
struct Hosted<H> {
    /// The wire name is a plain wire name, without schema hashes.
    state: Encoded,
    handler: Arc<H>,
}

impl Node {
    /// Returns a builder for a kind of entities that accept the messages with these wire names in
    /// encoded form. A new entity starts with the state `initial`.
    ///
    /// The names must be in the node's registry; see
    /// [`CodecRegistry::with_names`](crate::codec::CodecRegistry::with_names). Turns roll back on
    /// errors and share commits, as for a [`PersistentEntity`](crate::entity::PersistentEntity).
    pub fn entities_encoded<H: EncodedEntity>(
        &self,
        kind: &str,
        initial: Encoded,
        wire_names: Vec<String>,
        handler: H,
    ) -> EntitiesBuilder<Received, impl Actor<Received> + use<H>> {
        let handler = Arc::new(handler);
        let new = move |state| Hosted { state, handler: Arc::clone(&handler) };
        let factory = EntityFactory {
            codec: Some(StateCodec {
                #[cfg(all(feature = "admin", feature = "store"))]
                wire_names: vec![initial.wire_name.clone()],
                ..state_codec(new.clone())
            }),
            ..EntityFactory::new::<Received, _>(move |_| new(initial.clone()))
        };
        let accept = move |target: &InboxTarget| {
            let wrap: Wrap<Received, Received> = Arc::new(|message| {
                Message::Native(message, |_, message| {
                    Ok(Encoded { wire_name: message.wire_name(), payload: message.payload.clone() })
                })
            });
            target.runtime.accept_encoded(wire_names.clone(), Slot::boxing(&wrap));
            received::acceptor(wire_names, Arc::new(Inbox { target: target.clone(), wrap }))
        };
        let mut builder = EntitiesBuilder::<_, Hosted<H>>::with_defaults(self, kind, factory);
        builder.options.accepted.push((TypeId::of::<Received>(), Box::new(accept)));
        builder.rollback_on_error().group_commit()
    }
}

impl<H: EncodedEntity> Actor<Received> for Hosted<H> {
    async fn receive(&mut self, message: Received, cx: &mut Context) {
        let result = self.handler.handle(&mut self.state, message, cx).await;
        cx.log_failure(result.err());
    }
}

fn state_codec<H: EncodedEntity>(
    new: impl Fn(Encoded) -> Hosted<H> + Send + Sync + 'static,
) -> StateCodec {
    StateCodec {
        pack: Box::new(|actor, _| Ok(actor.get::<Hosted<H>>().state.clone())),
        unpack: Box::new(move |core, stored| read_state(core, stored).map(&new).map(AnyActor::new)),
        encode_stored: Box::new(|actor, _| Ok(actor.get::<Hosted<H>>().state.clone())),
        #[cfg(feature = "store")]
        check_format: |_| {},
        state: Box::new(|actor| &actor.get::<Hosted<H>>().state),
        #[cfg(feature = "store")]
        state_type: TypeId::of::<Encoded>(),
        #[cfg(feature = "store")]
        transcode: |_, _, _| None,
        #[cfg(all(feature = "admin", feature = "store"))]
        wire_names: Vec::new(),
        restore: Box::new(|actor, _, state| {
            actor.get_mut::<Hosted<H>>().state.clone_from(state);
            Ok(())
        }),
    }
}

/// Checks and removes the schema hashes of a state that a typed entity may have written.
fn read_state(core: &Core, stored: &Encoded) -> Result<Encoded, DecodeError> {
    format::check(&core.registry, "", &stored.wire_name)?;
    let (wire_name, _) = format::split(&stored.wire_name);
    Ok(Encoded { wire_name: wire_name.to_owned(), payload: stored.payload.clone() })
}
