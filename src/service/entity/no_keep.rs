//! Without the feature `store`, no states are kept.

use super::Entity;
use crate::node::Encoded;
use crate::node::core::Core;

/// There is none.
pub(super) enum Keep {}

/// Why a state is not read or kept.
pub(super) enum NotKept {
    Failed(String),
    #[expect(dead_code, reason = "as with the feature")]
    Overtaken(u64),
}

impl Keep {
    pub(super) async fn read(
        &self,
        _: &Core,
        _: (u16, &Entity),
    ) -> Result<Option<Encoded>, NotKept> {
        match *self {}
    }

    pub(super) async fn write(
        &self,
        _: (u16, &Entity),
        _: Option<&Encoded>,
    ) -> Result<(), NotKept> {
        match *self {}
    }
}
