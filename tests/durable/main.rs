//! Tests of durable actors: typed entities, atomic commits, reminders, posts and timers, and the
//! sharding and the PostgreSQL store that they rely on.

mod attempts;
mod basics;
mod clock_steps;
#[expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]
mod collections;
mod commit_faults;
mod commits;
#[path = "../common/mod.rs"]
#[expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]
mod common;
mod compaction;
mod composites;
mod database;
mod deletion;
mod deployments;
mod deploys;
#[path = "../common/problems.rs"]
mod diagnostics;
#[expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]
mod directory;
mod failed_turns;
mod first_contact;
mod fixtures;
mod folds;
mod followers;
mod formats;
mod journals;
mod lifecycle;
mod limits;
mod malformed;
mod operations;
mod order;
mod overload;
mod partitioned;
mod poison;
#[expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]
mod postgres;
mod posts;
#[expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]
mod protocols;
mod publishing;
mod recorder;
#[expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]
mod recovery;
mod reminders;
#[expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]
mod replies;
mod restore;
mod round_trips;
mod schedules;
mod script;
mod sharding;
#[path = "../common/simulated.rs"]
mod simulated;
#[expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]
mod store_copy;
#[path = "../common/stores.rs"]
#[expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]
mod store_fixtures;
mod switchover;
mod task_limits;
mod timeouts;
mod timers;
mod transfers;
