//! Reports on entities for operators and tests.

#[cfg(feature = "store")]
pub(super) mod backlog;
#[cfg(feature = "admin")]
pub(crate) mod metrics;
#[cfg(feature = "store")]
pub(crate) mod pending;
#[cfg(feature = "simulation")]
pub(crate) mod simulation;
#[cfg(all(feature = "admin", feature = "store"))]
pub(crate) mod states;
