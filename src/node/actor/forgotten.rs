//! The state of an entity at the moment of `forget`, which reveals a later change.
//!
//! A handler holds the only reference to its state, so the handler has to pass the state to
//! `forget`. Only a turn that forgets pays for the comparison.

use std::any::{Any, TypeId};

use crate::codec::{RemoteMessage, encode_stored};

/// The value that a handler has passed to `forget`.
pub(crate) struct ForgottenState {
    pub(crate) state_type: TypeId,
    /// `None` if the state cannot be encoded, which must not prevent its deletion.
    bytes: Option<Vec<u8>>,
    encode: fn(&dyn Any) -> Option<Vec<u8>>,
}

impl ForgottenState {
    pub(super) fn new<S: RemoteMessage>(state: &S) -> Self {
        Self { state_type: TypeId::of::<S>(), bytes: encode::<S>(state), encode: encode::<S> }
    }

    /// Returns whether `state` equals the recorded state.
    pub(crate) fn is_unchanged(&self, state: &dyn Any) -> bool {
        self.is_encoding_of(self.bytes.as_deref(), state)
    }

    /// Returns whether two states of the recorded type are equal.
    pub(crate) fn are_equal(&self, one: &dyn Any, other: &dyn Any) -> bool {
        self.is_encoding_of((self.encode)(one).as_deref(), other)
    }

    fn is_encoding_of(&self, expected: Option<&[u8]>, state: &dyn Any) -> bool {
        let actual = (self.encode)(state);
        // An unchanged `HashMap` keeps its order, but a `Serialize` that builds a new map does not.
        // For such a state, only the order of the bytes may differ.
        let is_unstable = || (0..STABILITY_PROBES).any(|_| (self.encode)(state) != actual);
        expected == actual.as_deref()
            || (expected.map(sorted) == actual.as_deref().map(sorted) && is_unstable())
    }
}

fn encode<S: RemoteMessage>(state: &dyn Any) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    encode_stored(state.downcast_ref::<S>()?, &mut bytes).ok()?;
    Some(bytes)
}

fn sorted(bytes: &[u8]) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    bytes.sort_unstable();
    bytes
}

/// The number of repeated encodings that must agree for an encoding to count as stable. A new map
/// with two entries repeats its order in half of the encodings.
const STABILITY_PROBES: usize = 32;
