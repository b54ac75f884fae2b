//! Tests of durable actors: typed entities, atomic commits, reminders, posts and timers.

mod attempts;
mod basics;
mod clock_steps;
mod commit_faults;
mod commits;
mod composites;
mod database;
mod deletion;
mod deployments;
mod deploys;
mod first_contact;
mod fixtures;
mod followers;
mod formats;
mod journals;
mod lifecycle;
mod limits;
#[path = "../common/log.rs"]
mod log;
mod malformed;
mod operations;
mod order;
mod poison;
mod posts;
mod recorder;
mod reminders;
mod schedules;
mod script;
mod switchover;
mod timers;
mod transfers;
