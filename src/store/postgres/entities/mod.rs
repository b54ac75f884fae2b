//! The queries of states, rows, stored messages, receipts and indexes.

pub(super) mod collections;
mod id_types;
pub(super) mod indexes;
pub(super) mod pending;
pub(super) mod pending_listing;
pub(super) mod receipts;
pub(super) mod states;
