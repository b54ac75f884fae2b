//! Tests of durable actors: typed entities, atomic commits, reminders, posts and timers.

mod basics;
mod clock_steps;
mod commit_faults;
mod commits;
mod deployments;
mod fixtures;
mod formats;
mod journals;
mod lifecycle;
mod limits;
mod malformed;
mod operations;
mod poison;
mod posts;
mod recorder;
mod reminders;
mod schedules;
mod script;
mod switchover;
mod timers;
mod transfers;
