//! The stored data of entities: states, reminders and posts.

#[cfg(feature = "store")]
pub(super) mod agenda;
#[cfg(feature = "store")]
pub(super) mod declared;
#[cfg(feature = "store")]
pub(super) mod lifecycle;
#[cfg(feature = "store")]
pub(super) mod marks;
#[cfg(feature = "store")]
pub(super) mod parked;
pub(super) mod persist_error;
#[cfg(feature = "store")]
pub(super) mod persistence;
#[cfg(not(feature = "store"))]
#[path = "no_persistence.rs"]
pub(super) mod persistence;
#[cfg(feature = "store")]
pub(super) mod receipts;
#[cfg(feature = "store")]
pub(super) mod request;
#[cfg(feature = "store")]
pub(super) mod store_clock;
