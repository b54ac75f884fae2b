//! Entity factories: how the actors of a kind are created and stopped, and how their states are
//! encoded.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use parking_lot::Mutex;

use super::Entity;
use crate::codec::{CodecError, DecodeError, RemoteMessage, encode};
use crate::format;
use crate::node::core::Core;
use crate::node::stateful::Stateful;
use crate::node::{Encoded, RemoteRef, TellError};

/// The factory and lifecycle functions for the entities of a kind.
pub(super) struct EntityFactory<A> {
    pub(super) create: Box<dyn Fn(Entity) -> A + Send + Sync>,
    /// `None` for actors whose state does not move, and that are created again after a handoff.
    pub(super) codec: Option<StateCodec<A>>,
    /// Stops an actor for which dropping is not enough.
    pub(super) stop: Option<StopFn<A>>,
    /// Returns whether an actor of another framework has stopped on its own.
    #[cfg_attr(not(feature = "store"), expect(dead_code, reason = "only for remembered entities"))]
    pub(super) has_stopped: Option<fn(&A) -> bool>,
}

impl<A> EntityFactory<A> {
    /// Returns whether actors are stopped before their shard moves. An actor whose state is
    /// transferred is kept until the state has arrived.
    pub(super) fn stops_before_move(&self) -> bool {
        self.codec.is_none()
    }
}

/// A function that stops an actor. The next actor for the same key starts only afterwards.
pub(super) type StopFn<A> = Box<dyn Fn(A) -> StopFuture + Send + Sync>;
/// A future that completes when an actor has stopped.
pub(super) type StopFuture = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The functions that encode and decode entity states for transfer and persistence.
pub(super) struct StateCodec<A> {
    pub(super) pack: Box<Pack<A>>,
    pub(super) unpack: Box<Unpack<A>>,
    /// Encodes a state for a store, in this node's own version and format.
    ///
    /// The wire name is a [stored format](crate::format), which `unpack` also accepts, but which
    /// must not be sent to a peer.
    pub(super) encode_stored: fn(&A) -> Result<Encoded, CodecError>,
}

type Pack<A> = dyn Fn(&A, &RemoteRef) -> Result<Encoded, TellError> + Send + Sync;
type Unpack<A> = dyn Fn(&Core, &Encoded) -> Result<A, DecodeError> + Send + Sync;

impl<S, F> EntityFactory<Stateful<S, F>>
where
    S: RemoteMessage + Clone,
    F: Clone + Send + 'static,
{
    /// Creates a factory that clones a state and a closure for each entity. The state moves with
    /// its shard.
    pub(super) fn stateful(state: S, handler: F) -> Self {
        // The mutex avoids a `Sync` bound on the state and the closure.
        let initial = Arc::new(Mutex::new(Stateful { state, handler }));
        let template = Arc::clone(&initial);
        let pack = |actor: &Stateful<S, F>, to: &RemoteRef| to.encode_value(&actor.state);
        let unpack = move |core: &Core, state: &Encoded| {
            let state = format::decode(&core.registry, &state.wire_name, &state.payload)?;
            Ok(Stateful { state, handler: template.lock().handler.clone() })
        };
        Self {
            create: Box::new(move |_| initial.lock().clone()),
            codec: Some(StateCodec {
                pack: Box::new(pack),
                unpack: Box::new(unpack),
                encode_stored: |actor| {
                    let mut payload = Vec::new();
                    encode(&actor.state, &mut payload)?;
                    Ok(Encoded { wire_name: format::of::<S>(), payload })
                },
            }),
            stop: None,
            has_stopped: None,
        }
    }
}
