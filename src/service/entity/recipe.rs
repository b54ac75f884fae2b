//! How the entities of a kind are made, and how their states travel.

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

/// How the entities of a kind are made.
pub(super) struct Recipe<A> {
    pub(super) begin: Box<dyn Fn(Entity) -> A + Send + Sync>,
    /// None for those that begin anew after a move.
    pub(super) travel: Option<Travel<A>>,
    /// Ends an actor, where dropping it is not enough.
    pub(super) end: Option<End<A>>,
    /// Returns whether an actor of another framework has ended by itself.
    #[cfg_attr(not(feature = "store"), expect(dead_code, reason = "only for remembered entities"))]
    pub(super) has_ended: Option<fn(&A) -> bool>,
}

impl<A> Recipe<A> {
    /// Returns whether an actor ends before its shard moves. A state that goes along is kept until
    /// it has arrived.
    pub(super) fn ends_before_move(&self) -> bool {
        self.travel.is_none()
    }
}

/// Ends an actor; the next one of its key begins after that.
pub(super) type End<A> = Box<dyn Fn(A) -> Ending + Send + Sync>;
/// The end of one actor.
pub(super) type Ending = Pin<Box<dyn Future<Output = ()> + Send>>;

/// How the states of entities go to another node.
pub(super) struct Travel<A> {
    pub(super) pack: Box<Pack<A>>,
    pub(super) unpack: Box<Unpack<A>>,
    /// Encodes a state as this node does, for a store. The name is a [stored
    /// format](crate::format), which
    /// `unpack` accepts as well and which must not be sent to a peer.
    pub(super) write: fn(&A) -> Result<Encoded, CodecError>,
}

type Pack<A> = dyn Fn(&A, &RemoteRef) -> Result<Encoded, TellError> + Send + Sync;
type Unpack<A> = dyn Fn(&Core, &Encoded) -> Result<A, DecodeError> + Send + Sync;

impl<S, F> Recipe<Stateful<S, F>>
where
    S: RemoteMessage + Clone,
    F: Clone + Send + 'static,
{
    /// Makes each of a state and a closure; the state goes along.
    pub(super) fn stateful(state: S, handle: F) -> Self {
        // Neither need be `Sync`.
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
