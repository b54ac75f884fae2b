//! The public interface for defining, starting and addressing entities.

#[cfg(feature = "store")]
pub(super) mod durable_options;
#[cfg(feature = "store")]
pub(super) mod effects;
pub(super) mod encoded;
pub(super) mod streams;
#[cfg(doctest)]
pub(super) mod type_checks;
pub(super) mod typed;
pub(super) mod untyped;
