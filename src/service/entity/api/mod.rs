//! The public interface for defining, starting and addressing entities.

pub(super) mod ask_once;
pub(super) mod builder;
pub(super) mod collections;
pub(super) mod durable_options;
mod edits;
pub(super) mod effects;
pub(crate) mod encoded;
pub(super) mod entities;
mod indexes;
pub(super) mod node;
pub(super) mod observe;
pub(super) mod pending;
pub(super) mod reads;
pub(super) mod requests;
pub(super) mod served;
pub(super) mod start;
pub(super) mod streams;
pub(super) mod task_id;
pub(super) mod tasks;
#[cfg(doctest)]
pub(super) mod type_checks;
pub(super) mod typed;
pub(super) mod typed_ref;
pub(super) mod verify;
