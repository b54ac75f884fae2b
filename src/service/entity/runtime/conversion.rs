//! The decoding of states and rows outside their entities, for indexes, readers and operators.
//!
//! The functions are asynchronous and take many states, because a language binding decodes on a
//! thread of its own.

use super::{AnyActor, BoxFuture, EntityRuntime};
use crate::format::{self, Usage};
use crate::node::Encoded;
use crate::node::core::Core;
use crate::service::entity::pdu::{Payload, to_untyped};
use crate::service::entity::storage::collections::DeclaredCollection;

/// Returns an actor for each state, whose state has been converted to the given wire name.
pub(crate) type Convert =
    dyn for<'a> Fn(&'a Core, Vec<Encoded>, &'a str) -> BoxFuture<'a, Vec<Loaded>> + Send + Sync;

/// Returns each row of a collection in one of the accepted wire names, or `None` if that fails.
pub(crate) type ConvertRows = dyn for<'a> Fn(&'a str, Vec<Encoded>, &'a [String]) -> BoxFuture<'a, Vec<Option<Encoded>>>
    + Send
    + Sync;

/// An actor, or the error of its codec, which may quote the state.
pub(crate) type Loaded = Result<AnyActor, String>;

impl EntityRuntime {
    /// Decodes each state into an actor whose indexes can be evaluated.
    pub(crate) async fn load_states(&self, core: &Core, states: Vec<Encoded>) -> Vec<Loaded> {
        let Some(codec) = &self.factory.codec else {
            return states.iter().map(|_| Err(NO_STATES.to_owned())).collect();
        };
        if let Some((convert, own_name)) = codec.convert.as_ref().zip(codec.wire_names.first()) {
            return convert(core, states, own_name).await;
        }
        let unpack = |state| (codec.unpack)(core, state).map_err(|error| error.to_string());
        states.iter().map(unpack).collect()
    }

    pub(crate) async fn load_state(&self, core: &Core, state: Encoded) -> Loaded {
        self.load_states(core, vec![state]).await.pop().ok_or(NO_STATES)?
    }

    /// Converts the states whose version or encoding a reader does not accept. If that fails, the
    /// reader receives the stored form, and reports the error.
    pub(crate) async fn transcode_states(
        &self,
        core: &Core,
        mut states: Vec<&mut Payload>,
        accepted: &[String],
    ) {
        states.retain(|state| !is_accepted(accepted, &state.format));
        let Some(codec) = self.factory.codec.as_ref().filter(|_| !states.is_empty()) else {
            return;
        };
        let wanted = codec.wire_names.iter().find(|name| is_accepted(accepted, name));
        let converted: Vec<_> = if let Some((convert, wanted)) = codec.convert.as_ref().zip(wanted)
        {
            let stored = states.iter().map(|state| Payload::clone(state).into()).collect();
            let encode = |actor: Loaded| Some(codec.to_stored(&actor.ok()?, core).ok()?.into());
            convert(core, stored, wanted).await.into_iter().map(encode).collect()
        } else {
            states.iter().map(|state| (codec.transcode)(core, state, accepted)).collect()
        };
        for (state, converted) in states.into_iter().zip(converted) {
            if let Some(converted) = converted {
                *state = converted;
            }
        }
    }

    /// Like [`transcode_states`](Self::transcode_states), for the rows of a collection.
    pub(crate) async fn transcode_rows(
        &self,
        core: &Core,
        collection: &DeclaredCollection,
        mut rows: Vec<&mut Payload>,
        accepted: &[String],
    ) {
        rows.retain(|row| !is_accepted(accepted, &row.format));
        let converted: Vec<_> = if let Some(convert) = &self.factory.convert_rows {
            let mut stored = Vec::new();
            rows.retain(|row| {
                let untyped = to_untyped(Usage::State, core, &row.format, &row.bytes.0);
                untyped.map(|row| stored.push(row)).is_ok()
            });
            let converted = convert(&collection.name, stored, accepted).await;
            converted.into_iter().map(|row| row.map(Payload::from)).collect()
        } else {
            rows.iter().map(|row| (collection.transcode)(core, row, accepted)).collect()
        };
        for (row, converted) in rows.into_iter().zip(converted) {
            if let Some(converted) = converted {
                *row = converted;
            }
        }
    }
}

fn is_accepted(accepted: &[String], format: &str) -> bool {
    let (codec, manifest) = format::wire_name(format).split_once(':').unwrap_or_default();
    format::is_listed(accepted, codec, manifest)
}

pub(crate) const NO_STATES: &str = "the kind stores no states";
