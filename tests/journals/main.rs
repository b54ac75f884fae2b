//! Integration tests of journals and their stores through the public API.
#![expect(clippy::unwrap_used, reason = "a panic in a helper fails the test")]

mod backup_restore;
#[path = "../common/mod.rs"]
mod common;
mod corruption;
#[cfg(feature = "entities")]
mod golden;
mod journal;
mod journal_crash;
mod store;
#[path = "../common/stores.rs"]
mod store_fixtures;
mod sync;
