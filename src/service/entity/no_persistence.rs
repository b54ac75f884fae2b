//! Entity persistence stubs for builds without the `store` feature.

use std::convert::Infallible;

use super::EntityId;
pub(super) use super::persist_error::PersistError;
use crate::node::Encoded;
use crate::node::actor::staged::FinishedTurn;
use crate::node::core::Core;

/// An uninhabited stand-in for the store of a kind.
pub(super) enum EntityStore {}

/// A stand-in for the version of a stored state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Version;

impl Version {
    pub(super) const NONE: Self = Self;
}

pub(super) fn version_of(_: Option<&Encoded>) -> Version {
    Version
}

/// The result of reading an entity.
pub(super) struct Stored {
    pub(super) state: Option<Encoded>,
    pub(super) version: Version,
}

/// The content of a commit.
#[expect(dead_code, reason = "only read with the `store` feature")]
pub(super) struct Commit<'a> {
    pub(super) base: Option<Version>,
    pub(super) state: Option<Option<&'a Encoded>>,
    pub(super) ops: &'a [Infallible],
}

/// A list of durable effects, which is always empty.
#[derive(Default)]
pub(super) struct Writes(Vec<Infallible>);

/// A stand-in for the stored messages that turns have cancelled.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Cancelled {
    #[default]
    Nothing,
}

impl EntityStore {
    pub(super) async fn read(&self, _: &Core, _: (u16, &EntityId)) -> Result<Stored, PersistError> {
        match *self {}
    }

    pub(super) async fn commit(
        &self,
        _: &Core,
        _: (u16, &EntityId),
        _: &Commit<'_>,
    ) -> Result<(), PersistError> {
        match *self {}
    }
}

impl Writes {
    pub(super) fn take(_: &mut FinishedTurn) -> Self {
        Self::default()
    }

    pub(super) fn append(&mut self, _: Self) {}

    pub(super) fn append_effects(&mut self, _: &Core, _: Self, _: Option<&EntityId>) {}

    pub(super) fn cancelled(&self) -> Cancelled {
        Cancelled::Nothing
    }

    pub(super) fn ops(&self) -> &[Infallible] {
        &self.0
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn bytes(&self) -> usize {
        0
    }
}
