//! Tests of durable actors: typed entities, atomic commits, reminders, posts and timers.

mod basics;
mod fixtures;
