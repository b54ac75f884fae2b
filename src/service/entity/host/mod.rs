//! The hosting side of entities: takes part in the assignment and the handoff of shards, and feeds
//! the runtime.

#[cfg(feature = "store")]
pub(super) mod clock_correction;
pub(super) mod confirmation;
pub(super) mod coordinator;
#[cfg(feature = "store")]
pub(super) mod delivery;
pub(super) mod diagnostics;
#[cfg(feature = "store")]
pub(super) mod edits;
pub(super) mod handoff;
pub(super) mod hints;
pub(super) mod idempotent_inbox;
pub(super) mod inbox;
#[cfg(feature = "store")]
mod index_audit;
#[cfg(feature = "store")]
pub(super) mod indexer;
pub(super) mod kind;
pub(super) mod read_inbox;
#[cfg(feature = "store")]
pub(super) mod reader;
#[cfg(feature = "store")]
pub(super) mod schedules;
pub(super) mod service;
#[cfg(feature = "store")]
pub(super) mod standby;
#[cfg(feature = "store")]
pub(super) mod states;
#[cfg(feature = "store")]
pub(super) mod stored;
#[cfg(all(feature = "store", feature = "testkit"))]
pub(super) mod timetable;
pub(super) mod watches;
