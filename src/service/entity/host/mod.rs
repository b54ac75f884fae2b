//! The hosting side of entities: takes part in the assignment and the handoff of shards, and feeds
//! the runtime.

pub(super) mod clock_correction;
pub(super) mod confirmation;
pub(super) mod coordinator;
pub(super) mod delivery;
pub(super) mod diagnostics;
pub(super) mod edit_inbox;
pub(super) mod edits;
pub(super) mod eligibility;
pub(super) mod first_commit;
pub(super) mod handoff;
pub(super) mod hints;
pub(super) mod id_types;
pub(super) mod idempotent_inbox;
pub(super) mod inbox;
mod index_audit;
pub(super) mod index_probe;
pub(super) mod indexer;
pub(super) mod kind;
pub(super) mod paging;
pub(super) mod read_inbox;
pub(super) mod reader;
pub(super) mod schedules;
pub(super) mod service;
pub(super) mod standby;
pub(super) mod states;
mod store_claims;
pub(super) mod stored;
#[cfg(feature = "testkit")]
pub(super) mod timetable;
pub(super) mod watches;
