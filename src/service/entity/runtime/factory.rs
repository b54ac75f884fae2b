//! Entity factories: how the actors of a kind are created and stopped, and how their states are
//! encoded.

use std::any::Any;
use std::sync::Arc;

use parking_lot::Mutex;

use super::turns::indexes::Index;
use super::{ActorVtable, AnyActor, BoxFuture};
use crate::codec::Encoding;
use crate::codec::{CodecError, CodecFault, DecodeError, RemoteMessage, name_unreadable_field};
use crate::format::{self, KeptFields, State, StateWriter, Usage};
use crate::node::core::Core;
use crate::node::stateful::{Stateful, StatefulFn};
use crate::node::{Actor, Encoded, EntityId, RemoteRef, TellError};
use crate::service::entity::pdu::{Payload, encodings, wire_name};

/// The factory and lifecycle functions for the entities of a kind.
pub(crate) struct EntityFactory {
    pub(crate) vtable: ActorVtable,
    pub(crate) create: Box<dyn Fn(EntityId) -> AnyActor + Send + Sync>,
    /// `None` for actors whose state does not move, and that are created again after a handoff.
    pub(crate) codec: Option<StateCodec>,
    /// The declared indexes, sorted by name.
    pub(crate) indexes: Vec<Index>,
    /// Present if the types of rows are defined in another language.
    pub(crate) convert_rows: Option<Box<super::conversion::ConvertRows>>,
    pub(crate) hooks: Hooks,
    /// Stops an actor for which dropping is not enough.
    pub(crate) stop: Option<StopFn>,
    /// Returns whether an actor of another framework has stopped on its own.
    pub(crate) has_stopped: Option<HasStopped>,
}

/// When the start and stop hooks of an [`Actor`](crate::node::Actor) run.
pub(crate) enum Hooks {
    /// The actors are known to have no hooks.
    None,
    /// After an actor is created, and before it is dropped.
    PerActor,
    /// Around each activation. The actor keeps its state between two activations, so that the state
    /// can move. `deactivate` ends an activation whether or not its stop hook has run.
    PerActivation { is_active: fn(&AnyActor) -> bool, deactivate: fn(&mut AnyActor) },
}

impl EntityFactory {
    /// Creates a factory for actors without hooks, whose states do not move.
    pub(crate) fn new<T: Send + 'static, A: Actor<T>>(
        create: impl Fn(EntityId) -> A + Send + Sync + 'static,
    ) -> Self {
        Self {
            vtable: ActorVtable::new::<T, A>(),
            create: Box::new(move |entity| AnyActor::new(create(entity))),
            codec: None,
            indexes: Vec::new(),
            convert_rows: None,
            hooks: Hooks::None,
            stop: None,
            has_stopped: None,
        }
    }

    /// Creates a factory that clones a state and a closure for each entity. The state moves with
    /// its shard.
    pub(crate) fn stateful<S, M, F>(state: S, handler: F) -> Self
    where
        S: RemoteMessage + Clone,
        M: Send + 'static,
        F: for<'a> StatefulFn<'a, S, M> + Clone + Send + 'static,
    {
        // The mutex avoids a `Sync` bound on the state and the closure.
        let initial = Arc::new(Mutex::new(Stateful { state, handler }));
        let template = Arc::clone(&initial);
        let new =
            move |state: S| Stateful::<S, F> { state, handler: template.lock().handler.clone() };
        let codec = StateCodec::cloning(new, |actor| &actor.state, |actor| &mut actor.state);
        Self { codec: Some(codec), ..Self::new::<M, _>(move |_| initial.lock().clone()) }
    }

    /// Returns whether any actors need more than a drop to stop.
    pub(crate) fn needs_graceful_stop(&self) -> bool {
        self.stop.is_some() || !matches!(self.hooks, Hooks::None)
    }

    /// Returns whether an actor is stopped or deactivated before its shard moves.
    pub(crate) fn stops_before_move(&self, actor: &AnyActor) -> bool {
        match self.hooks {
            Hooks::PerActivation { is_active, .. } => is_active(actor),
            Hooks::None | Hooks::PerActor => self.codec.is_none(),
        }
    }

    /// Returns whether the start hook must run before the next message. `is_new` is whether the
    /// actor has just been created.
    pub(crate) fn needs_start(&self, actor: &AnyActor, is_new: bool) -> bool {
        match self.hooks {
            Hooks::None => false,
            Hooks::PerActor => is_new,
            Hooks::PerActivation { is_active, .. } => !is_active(actor),
        }
    }
}

type HasStopped = Box<dyn Fn(&AnyActor) -> bool + Send + Sync>;
/// A function that stops an actor. The next actor for the same key starts only afterwards.
pub(crate) type StopFn = Box<dyn Fn(AnyActor) -> BoxFuture<'static, ()> + Send + Sync>;

/// The functions that encode and decode entity states for transfer and persistence.
pub(crate) struct StateCodec {
    pub(crate) pack: Box<Pack>,
    pub(crate) unpack: Box<Unpack>,
    /// Encodes a state for a store, in this node's own version and format. The last argument
    /// receives the result, and must be empty.
    ///
    /// The wire name is a [stored format](crate::format), which `unpack` also accepts, but which
    /// must not be sent to a peer.
    pub(crate) encode_stored: Box<EncodeStored>,
    /// Fails if `unpack` would fail on the result of `encode_stored`. The last argument is the
    /// state that was encoded.
    pub(crate) check_stored: Box<CheckStored>,
    /// Replaces the state of an actor with an earlier state, and keeps the rest of the actor.
    pub(crate) restore: Box<Restore>,
    /// Present if the state implements `Clone`.
    pub(crate) cloner: Option<Box<dyn Cloner>>,
    /// Fails if a later build could misread a stored state without an error.
    pub(crate) check_format: fn() -> Result<(), CodecError>,
    /// Returns this build's format of the state, which is empty without a Rust type.
    #[cfg(feature = "admin")]
    pub(crate) format: fn() -> &'static str,
    /// Returns the state of an actor, whose type is `state_type`.
    pub(crate) state: Box<StateOf>,
    /// Returns the state before the latest turn, if the actor has kept it because `unpack` cannot
    /// compute its index values.
    pub(crate) previous_state: fn(&AnyActor) -> Option<&dyn Any>,
    pub(crate) state_type: std::any::TypeId,
    /// Whether the state is of a type such as `()`, so that losing it loses nothing.
    pub(crate) is_empty: bool,
    /// The versions and encodings of the state, in order of preference.
    pub(crate) wire_names: Vec<String>,
    /// Converts a stored state into the first version and encoding that a reader accepts.
    pub(crate) transcode: fn(&Core, &Payload, &[String]) -> Option<Payload>,
    /// Decodes states of which `unpack` and `transcode` know nothing, because their type is defined
    /// in another language.
    pub(crate) convert: Option<Box<super::conversion::Convert>>,
}

/// Saves and restores a state by cloning, which works even for a state that cannot be encoded.
pub(crate) trait Cloner: Send + Sync {
    fn save(&self, actor: &AnyActor) -> Box<dyn Any + Send>;
    /// Puts back a result of [`save`](Self::save).
    fn restore(&self, actor: &mut AnyActor, saved: Box<dyn Any + Send>);
}

/// The place of a state `S` in an actor `A`.
struct StateField<A, S> {
    state: fn(&A) -> &S,
    state_mut: fn(&mut A) -> &mut S,
}

impl<A: 'static, S: Clone + Send + 'static> Cloner for StateField<A, S> {
    fn save(&self, actor: &AnyActor) -> Box<dyn Any + Send> {
        Box::new((self.state)(actor.get()).clone())
    }

    fn restore(&self, actor: &mut AnyActor, saved: Box<dyn Any + Send>) {
        if let Ok(saved) = saved.downcast() {
            *(self.state_mut)(actor.get_mut()) = *saved;
        }
    }
}

type StateOf = dyn (Fn(&AnyActor) -> &dyn Any) + Send + Sync;
type Pack = dyn Fn(&AnyActor, &RemoteRef) -> Result<Encoded, TellError> + Send + Sync;
type Unpack = dyn Fn(&Core, &Encoded) -> Result<AnyActor, DecodeError> + Send + Sync;
type EncodeStored = dyn Fn(&AnyActor, &Core, &mut Encoded) -> Result<(), CodecError> + Send + Sync;
type CheckStored = dyn Fn(&Core, &Encoded, &dyn Any) -> Result<(), DecodeError> + Send + Sync;
type Restore = dyn Fn(&mut AnyActor, &Core, &Encoded) -> Result<(), DecodeError> + Send + Sync;

impl StateCodec {
    /// Returns the result of [`encode_stored`](Self::encode_stored).
    pub(crate) fn to_stored(&self, actor: &AnyActor, core: &Core) -> Result<Encoded, CodecError> {
        let mut state = Encoded { wire_name: String::new(), payload: Vec::new() };
        (self.encode_stored)(actor, core, &mut state).map(|()| state)
    }

    /// Like [`new`](Self::new), for a state that a kind without a store can clone for a rollback.
    pub(crate) fn cloning<S: RemoteMessage + Clone, A: Send + 'static>(
        new: impl Fn(S) -> A + Send + Sync + 'static,
        state: fn(&A) -> &S,
        state_mut: fn(&mut A) -> &mut S,
    ) -> Self {
        let cloner = Box::new(StateField { state, state_mut });
        Self { cloner: Some(cloner), ..Self::new(new, state, state_mut) }
    }

    /// Creates the codec of actors that contain a state of type `S`.
    pub(crate) fn new<S: RemoteMessage, A: Send + 'static>(
        new: impl Fn(S) -> A + Send + Sync + 'static,
        state: fn(&A) -> &S,
        state_mut: fn(&mut A) -> &mut S,
    ) -> Self {
        let decode = |core: &Core, state: &Encoded| {
            let decoded = format::decode_for::<S>(
                Usage::State,
                &core.registry,
                &state.wire_name,
                &state.payload,
            );
            decoded.map(|decoded| decoded.value)
        };
        let writer = Arc::new(StateWriter::default());
        let checker = Arc::clone(&writer);
        Self {
            pack: Box::new(move |actor, to| {
                with_kept(to.encode_value(state(actor.get()))?, actor)
                    .map_err(|fault| format::descriptor::<S>().error(fault).into())
            }),
            unpack: Box::new(move |core, stored| {
                let State { value, kept } =
                    format::decode_state::<S>(&core.registry, &stored.wire_name, &stored.payload)?;
                Ok(AnyActor::new(new(value)).keeping(kept))
            }),
            encode_stored: Box::new(move |actor, core, out| {
                let Encoded { wire_name, payload } = out;
                writer.write(&core.registry, state(actor.get()), actor.kept(), wire_name, payload)
            }),
            check_stored: Box::new(move |core, encoded, state| {
                check_stored::<S>(&checker, core, encoded, state)
            }),
            #[cfg(feature = "admin")]
            format: format::of::<S>,
            check_format: crate::format::check_storable::<S>,
            state: Box::new(move |actor| state(actor.get())),
            previous_state: |_| None,
            state_type: std::any::TypeId::of::<S>(),
            is_empty: size_of::<S>() == 0,
            cloner: None,
            transcode: transcode::<S>,
            convert: None,
            wire_names: state_encodings::<S>().map(wire_name).collect(),
            restore: Box::new(move |actor, core, state| {
                *state_mut(actor.get_mut()) = decode(core, state)?;
                Ok(())
            }),
        }
    }
}

fn check_stored<S: RemoteMessage>(
    writer: &StateWriter,
    core: &Core,
    encoded: &Encoded,
    state: &dyn Any,
) -> Result<(), DecodeError> {
    let Encoded { wire_name, payload } = encoded;
    let checked = writer.check::<S>(&core.registry, wire_name, payload);
    checked.map_err(|error| match (error, state.downcast_ref::<S>()) {
        (DecodeError::Codec(error), Some(state)) => name_unreadable_field(error, state).into(),
        (error, _) => error,
    })
}

/// Adds an actor's kept fields to its state in a handoff. An older version or another codec has
/// no place for them.
fn with_kept(mut state: Encoded, actor: &AnyActor) -> Result<Encoded, CodecFault> {
    let has_layout = state.wire_name.contains('~');
    let is_same_type =
        |kept: &&KeptFields| format::wire_name(&kept.format) == format::wire_name(&state.wire_name);
    if let Some(kept) = actor.kept().filter(is_same_type).filter(|_| has_layout) {
        state.wire_name.clone_from(&kept.format);
        state.payload = kept.add_to(&state.payload)?;
    }
    Ok(state)
}

/// Returns the encodings of a state, which include JSON for a composite whose parts all have JSON.
pub(crate) fn state_encodings<S: RemoteMessage>() -> impl Iterator<Item = &'static Encoding<S>> {
    let has_json = |codec: &str, manifest: &str, _: Option<u64>| {
        codec == "json" || manifest.starts_with("tellwire.v1.")
    };
    let current = S::ENCODINGS.first().and_then(|formats| formats.last());
    let parts_have_json = current.and_then(Encoding::are_taken).is_some_and(|all| all(&has_json));
    let in_json = S::MADE.and_then(|composite| composite.in_json).filter(|_| parts_have_json);
    encodings::<S>().chain(in_json)
}

pub(crate) fn transcode<S: RemoteMessage>(
    core: &Core,
    stored: &Payload,
    accepted: &[String],
) -> Option<Payload> {
    let encoding = state_encodings::<S>()
        .find(|encoding| format::is_listed(accepted, encoding.codec(), encoding.manifest()))?;
    // An operator's JSON is encoded again to find its unknown fields, so they must not be refused.
    let name = &*stored.format;
    let state = if name.starts_with("json:") && name == wire_name(encoding) {
        crate::codec::decode_reply(core.registry.find(name), name, &stored.bytes.0)
    } else {
        stored.decode(core)
    };
    let mut bytes = Vec::new();
    crate::codec::encode_checked(encoding, &state.ok()?, &mut bytes).ok()?;
    Some((encoding.descriptor().format(), bytes).into())
}
