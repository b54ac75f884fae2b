//! The tables of states, rows, stored messages, receipts and indexes.

pub(super) mod collections;
mod id_types;
pub(super) mod indexes;
pub(super) mod pending;
pub(super) mod pending_listing;
pub(super) mod reads;
pub(super) mod receipts;
pub(super) mod state_pages;
pub(super) mod states;
