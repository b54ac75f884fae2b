//! Entity persistence stubs for builds without the `store` feature.

use super::Entity;
use crate::node::Encoded;
use crate::node::core::Core;

/// An uninhabited stand-in for the store of a kind.
pub(super) enum EntityStore {}

/// A stand-in for the version of a stored state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Version;

impl Version {
    pub(super) const NONE: Self = Self;
}

/// The result of reading an entity.
pub(super) struct Stored {
    pub(super) state: Option<Encoded>,
    pub(super) version: Version,
}

/// The reason why a state could not be read or written.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum PersistError {
    Failed(String),
    Fenced(u64),
    #[expect(dead_code, reason = "only constructed with the `store` feature")]
    Stale,
}

impl EntityStore {
    pub(super) async fn read(&self, _: &Core, _: (u16, &Entity)) -> Result<Stored, PersistError> {
        match *self {}
    }

    pub(super) async fn write(
        &self,
        _: (u16, &Entity),
        _: Version,
        _: Option<&Encoded>,
    ) -> Result<Version, PersistError> {
        match *self {}
    }
}
