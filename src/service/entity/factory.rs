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
pub(super) struct Recipe<A> {
    pub(super) begin: Box<dyn Fn(Entity) -> A + Send + Sync>,
    /// `None` for actors whose state does not move, and that are created again after a handoff.
    pub(super) travel: Option<Travel<A>>,
    /// Stops an actor for which dropping is not enough.
    pub(super) end: Option<End<A>>,
    /// Returns whether an actor of another framework has stopped on its own.
    #[cfg_attr(not(feature = "store"), expect(dead_code, reason = "only for remembered entities"))]
    pub(super) has_ended: Option<fn(&A) -> bool>,
}

impl<A> Recipe<A> {
    /// Returns whether actors are stopped before their shard moves. An actor whose state is
    /// transferred is kept until the state has arrived.
    pub(super) fn ends_before_move(&self) -> bool {
        self.travel.is_none()
    }
}

/// A function that stops an actor. The next actor for the same key starts only afterwards.
pub(super) type End<A> = Box<dyn Fn(A) -> Ending + Send + Sync>;
/// A future that completes when an actor has stopped.
pub(super) type Ending = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The functions that encode and decode entity states for transfer and persistence.
pub(super) struct Travel<A> {
    pub(super) pack: Box<Pack<A>>,
    pub(super) unpack: Box<Unpack<A>>,
    /// Encodes a state for a store, in this node's own version and format.
    ///
    /// The wire name is a [stored format](crate::format), which `unpack` also accepts, but which
    /// must not be sent to a peer.
    pub(super) write: fn(&A) -> Result<Encoded, CodecError>,
}

type Pack<A> = dyn Fn(&A, &RemoteRef) -> Result<Encoded, TellError> + Send + Sync;
type Unpack<A> = dyn Fn(&Core, &Encoded) -> Result<A, DecodeError> + Send + Sync;

impl<S, F> Recipe<Stateful<S, F>>
where
    S: RemoteMessage + Clone,
    F: Clone + Send + 'static,
{
    /// Creates a factory that clones a state and a closure for each entity. The state moves with
    /// its shard.
    pub(super) fn stateful(state: S, handle: F) -> Self {
        // The mutex avoids a `Sync` bound on the state and the closure.
        let first = Arc::new(Mutex::new(Stateful { state, handle }));
        let model = Arc::clone(&first);
        let pack = |it: &Stateful<S, F>, to: &RemoteRef| to.encode_value(&it.state);
        let unpack = move |core: &Core, state: &Encoded| {
            let state = format::decode(&core.registry, &state.wire_name, &state.payload)?;
            Ok(Stateful { state, handle: model.lock().handle.clone() })
        };
        Self {
            begin: Box::new(move |_| first.lock().clone()),
            travel: Some(Travel {
                pack: Box::new(pack),
                unpack: Box::new(unpack),
                write: |it| {
                    let mut payload = Vec::new();
                    encode(&it.state, &mut payload)?;
                    Ok(Encoded { wire_name: format::of::<S>(), payload })
                },
            }),
            end: None,
            has_ended: None,
        }
    }
}
