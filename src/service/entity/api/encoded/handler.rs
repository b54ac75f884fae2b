//! The hosting of entities whose states and messages stay encoded.

use std::any::{Any, TypeId};
use std::future::Future;
use std::sync::Arc;

use crate::format::Usage;
use crate::node::core::Core;
use crate::node::mailbox::received;
use crate::node::{Actor, Context, Encoded, Node, Received};
use crate::service::entity::api::builder::EntitiesBuilder;
use crate::service::entity::host::inbox::{Inbox, InboxTarget};
use crate::service::entity::pdu::to_untyped;
use crate::service::entity::runtime::conversion::{Convert, ConvertRows, Loaded};
use crate::service::entity::runtime::factory::{EntityFactory, StateCodec};
use crate::service::entity::runtime::turns::indexes::Index;
use crate::service::entity::runtime::turns::indexes::MAX_VALUES;
use crate::service::entity::runtime::{AnyActor, Message, Slot, Wrap};

/// The handler of an entity kind whose states and messages have no Rust types.
///
/// One value handles all entities of the kind on a node, so calls for different keys run
/// concurrently. Start the kind with [`entities_encoded`].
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

    /// Returns the wire names that [`convert_states`](Self::convert_states) can produce, beginning
    /// with the name under which states are stored. By default, states are never converted.
    fn state_names(&self) -> Vec<String> {
        Vec::new()
    }

    /// Returns the names of the kind's indexes. Their values come from
    /// [`set_index_values`](super::ContextExt::set_index_values) and
    /// [`convert_states`](Self::convert_states).
    fn index_names(&self) -> Vec<String> {
        Vec::new()
    }

    /// Decodes stored states, and encodes each again as `wire_name`. The host calls this method to
    /// build an index, to check a replacement or a state with more than 64 values in an index, and
    /// for a reader that needs another format.
    fn convert_states(
        &self,
        states: Vec<Encoded>,
        wire_name: &str,
    ) -> impl Future<Output = Vec<Result<EncodedState, String>>> + Send {
        _ = wire_name;
        async { states.into_iter().map(|state| Ok(state.into())).collect() }
    }

    /// Converts stored rows of a collection for a reader that accepts other wire names. Returns
    /// `None` for each row that cannot be converted. By default, rows are never converted.
    fn convert_rows(
        &self,
        collection: &str,
        rows: Vec<Encoded>,
        accepted: &[String],
    ) -> impl Future<Output = Vec<Option<Encoded>>> + Send {
        _ = (collection, accepted);
        async move { vec![None; rows.len()] }
    }
}

/// The state of an [`EncodedEntity`], with its index values.
#[derive(Debug, Clone)]
pub struct EncodedState {
    /// The state, under a plain wire name without schema hashes.
    pub encoded: Encoded,
    /// The values for each of the [`index_names`](EncodedEntity::index_names). `None` or a missing
    /// element means that the index has failed.
    pub index_values: Vec<Option<Vec<String>>>,
}

impl From<Encoded> for EncodedState {
    fn from(encoded: Encoded) -> Self {
        Self { encoded, index_values: Vec::new() }
    }
}

/// The actor that runs an [`EncodedEntity`].
struct Hosted<H> {
    state: EncodedState,
    /// The state before the latest turn, if that turn has ended with too many index values.
    previous: Option<Box<EncodedState>>,
    handler: Arc<H>,
}

/// Returns a builder for a kind of entities that accept the messages with these wire names in
/// encoded form. A new entity starts with the state `initial`.
///
/// The names must be in the node's registry; see
/// [`CodecRegistry::with_names`](crate::codec::CodecRegistry::with_names). Turns roll back on
/// errors and share commits, as for a [`PersistentEntity`](crate::entity::PersistentEntity).
pub fn entities_encoded<H: EncodedEntity>(
    node: &Node,
    kind: &str,
    initial: Encoded,
    wire_names: Vec<String>,
    handler: H,
) -> EntitiesBuilder<Received, impl Actor<Received> + use<H>> {
    let handler = Arc::new(handler);
    let index_names = handler.index_names();
    let codec = Some(state_codec(&handler, &initial));
    let convert_rows = Some(row_converter(Arc::clone(&handler)));
    let new = move |_| Hosted::new(&handler, initial.clone());
    let factory = EntityFactory { codec, convert_rows, ..EntityFactory::new::<Received, _>(new) };
    let accept = move |target: &InboxTarget| {
        let wrap: Wrap<Received, Received> = Arc::new(|message| {
            Message::Native(message, |_, message| {
                Ok(Encoded { wire_name: message.wire_name(), payload: message.payload.clone() })
            })
        });
        target.runtime.accept_encoded(wire_names.clone(), Slot::boxing(&wrap));
        received::acceptor(wire_names, Arc::new(Inbox { target: target.clone(), wrap }))
    };
    let mut builder = EntitiesBuilder::<_, Hosted<H>>::with_defaults(node, kind, factory);
    builder.options.accepted.push((TypeId::of::<Received>(), Box::new(accept)));
    for (place, name) in index_names.into_iter().enumerate() {
        let values = move |state: &dyn Any| {
            state.downcast_ref::<EncodedState>()?.index_values.get(place)?.clone()
        };
        let index = Index { name: name.into(), values: Box::new(values) };
        builder.options.add_index(index, TypeId::of::<EncodedState>(), "EncodedState");
    }
    builder.group_commit()
}

impl<H> Hosted<H> {
    fn new(handler: &Arc<H>, state: impl Into<EncodedState>) -> Self {
        Self { state: state.into(), previous: None, handler: Arc::clone(handler) }
    }
}

impl<H: EncodedEntity> Actor<Received> for Hosted<H> {
    async fn receive(&mut self, message: Received, cx: &mut Context) {
        let previous = (!self.handler.index_names().is_empty()).then(|| self.state.encoded.clone());
        let result = self.handler.handle(&mut self.state.encoded, message, cx).await;
        let values = cx.staged().index_values.take().unwrap_or_default();
        let is_oversized = result.is_ok() && values.iter().any(|values| values.len() > MAX_VALUES);
        self.previous = None;
        if let Some(previous) = previous.filter(|_| is_oversized) {
            let name = &self.state.encoded.wire_name;
            let converted = self.handler.convert_states(vec![previous], name).await.pop();
            self.previous = converted.and_then(Result::ok).map(Box::new);
        }
        self.state.index_values = values.into_iter().map(Some).collect();
        cx.log_failure(result.err());
    }
}

fn state_codec<H: EncodedEntity>(handler: &Arc<H>, initial: &Encoded) -> StateCodec {
    let names = Some(handler.state_names()).filter(|names| !names.is_empty());
    let unpacker = Arc::clone(handler);
    StateCodec {
        pack: Box::new(|actor, _| Ok(actor.get::<Hosted<H>>().state.encoded.clone())),
        unpack: Box::new(move |core, stored| {
            let state = to_untyped(Usage::State, core, &stored.wire_name, &stored.payload)?;
            Ok(AnyActor::new(Hosted::new(&unpacker, state)))
        }),
        encode_stored: Box::new(|actor, _, out| {
            let state = &actor.get::<Hosted<H>>().state.encoded;
            out.wire_name.clone_from(&state.wire_name);
            out.payload.clone_from(&state.payload);
            Ok(())
        }),
        // Only the handler knows the type of the state.
        check_stored: Box::new(|_, _, _| Ok(())),
        #[cfg(feature = "admin")]
        format: || "",
        check_format: || Ok(()),
        state: Box::new(|actor| &actor.get::<Hosted<H>>().state),
        previous_state: |actor| Some(actor.get::<Hosted<H>>().previous.as_deref()? as &dyn Any),
        state_type: TypeId::of::<EncodedState>(),
        is_empty: false,
        cloner: None,
        transcode: |_, _, _| None,
        convert: Some(converter(Arc::clone(handler))),
        wire_names: names.unwrap_or_else(|| vec![initial.wire_name.clone()]),
        restore: Box::new(|actor, _, state| {
            actor.get_mut::<Hosted<H>>().state = state.clone().into();
            Ok(())
        }),
    }
}

fn converter<H: EncodedEntity>(handler: Arc<H>) -> Box<Convert> {
    Box::new(move |core, stored, name| Box::pin(convert(Arc::clone(&handler), core, stored, name)))
}

fn row_converter<H: EncodedEntity>(handler: Arc<H>) -> Box<ConvertRows> {
    Box::new(move |collection, rows, accepted| {
        let handler = Arc::clone(&handler);
        Box::pin(async move { handler.convert_rows(collection, rows, accepted).await })
    })
}

/// Passes the states whose schema hashes match to the handler.
async fn convert<H: EncodedEntity>(
    handler: Arc<H>,
    core: &Core,
    stored: Vec<Encoded>,
    wire_name: &str,
) -> Vec<Loaded> {
    let mut states = Vec::new();
    let mut checks = Vec::new();
    for Encoded { wire_name, payload } in stored {
        checks.push(
            to_untyped(Usage::State, core, &wire_name, &payload).map(|state| states.push(state)),
        );
    }
    let mut converted = handler.convert_states(states, wire_name).await.into_iter();
    let actors = checks.into_iter().map(|check| {
        check.map_err(|error| error.to_string())?;
        let state = converted.next().ok_or("the handler has not converted the state")??;
        Ok(AnyActor::new(Hosted::new(&handler, state)))
    });
    actors.collect()
}
