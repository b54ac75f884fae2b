//! Reports on entities for operators and tests.

pub(super) mod backlog;
#[cfg(feature = "admin")]
pub(crate) mod metrics;
pub(crate) mod pending;
#[cfg(feature = "simulation")]
pub(crate) mod simulation;
#[cfg(feature = "admin")]
pub(crate) mod states;
