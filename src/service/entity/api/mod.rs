//! The public interface for defining, starting and addressing entities.

pub(super) mod ask_once;
pub(super) mod builder;
#[cfg(feature = "store")]
pub(super) mod durable_options;
#[cfg(feature = "store")]
mod edits;
#[cfg(feature = "store")]
pub(super) mod effects;
pub(super) mod encoded;
pub(super) mod entities;
#[cfg(feature = "store")]
mod indexes;
pub(super) mod node;
pub(super) mod observe;
#[cfg(feature = "store")]
pub(super) mod pending;
pub(super) mod reads;
#[cfg(feature = "store")]
pub(super) mod requests;
pub(super) mod start;
pub(super) mod streams;
#[cfg(feature = "store")]
pub(super) mod tasks;
#[cfg(doctest)]
pub(super) mod type_checks;
pub(super) mod typed;
pub(super) mod untyped;
#[cfg(feature = "store")]
pub(super) mod verify;
