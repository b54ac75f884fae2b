//! The stored data of entities: states, rows, reminders and posts.

pub(super) mod agenda;
pub(super) mod allowances;
pub(super) mod attempt;
pub(super) mod collections;
pub(super) mod declared;
pub(super) mod delays;
pub(super) mod lifecycle;
pub(super) mod limit;
pub(super) mod marks;
pub(super) mod parked;
pub(super) mod persist_error;
pub(super) mod persistence;
pub(super) mod receipts;
pub(super) mod request;
mod staged;
pub(super) mod store_clock;
pub(super) mod upkeep;
