//! Entity persistence stubs for builds without the `store` feature.

use std::convert::Infallible;
use std::sync::Arc;

pub(crate) use super::persist_error::PersistError;
use crate::node::actor::staged::FinishedTurn;
use crate::node::core::Core;
use crate::node::{Encoded, EntityId};

/// An uninhabited stand-in for the store of a kind.
pub(crate) enum EntityStore {}

/// A stand-in for the version of a stored state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Version;

impl Version {
    pub(crate) const NONE: Self = Self;
}

pub(crate) fn version_of(_: Option<&Encoded>) -> Version {
    Version
}

/// The result of reading an entity.
pub(crate) struct Stored {
    pub(crate) state: Option<Encoded>,
    pub(crate) version: Version,
}

/// The content of a commit.
#[expect(dead_code, reason = "only read with the `store` feature")]
pub(crate) struct Commit<'a> {
    pub(crate) base: Option<Version>,
    pub(crate) state: Option<Option<&'a Encoded>>,
    pub(crate) entries: Option<&'a Entries>,
    pub(crate) ops: &'a [Infallible],
}

pub(crate) type IndexValues = Vec<(Arc<str>, Vec<String>)>;

/// The index entries of a state.
pub(crate) struct Entries {
    pub(crate) values: Arc<IndexValues>,
    pub(crate) is_unchanged: bool,
}

/// A list of durable effects, which is always empty.
#[derive(Default)]
pub(crate) struct Writes(Vec<Infallible>);

/// A stand-in for the stored messages that turns have cancelled.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Cancelled {
    #[default]
    Nothing,
}

impl EntityStore {
    pub(crate) async fn read(&self, _: &Core, _: (u16, &EntityId)) -> Result<Stored, PersistError> {
        match *self {}
    }

    pub(crate) async fn commit(
        &self,
        _: &Core,
        _: (u16, &EntityId),
        _: &Commit<'_>,
    ) -> Result<(), PersistError> {
        match *self {}
    }
}

impl Writes {
    pub(crate) fn take(_: &mut FinishedTurn) -> Self {
        Self::default()
    }

    pub(crate) fn append(&mut self, _: Self) {}

    pub(crate) fn append_effects(&mut self, _: &Core, _: Self, _: Option<&EntityId>) {}

    pub(crate) fn add_reply(&mut self) -> Result<(), String> {
        Ok(())
    }

    pub(crate) fn cancelled(&self) -> Cancelled {
        Cancelled::Nothing
    }

    pub(crate) fn ops(&self) -> &[Infallible] {
        &self.0
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        0
    }
}
