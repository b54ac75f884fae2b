//! Stored work: finding the due reminders, posts, requests and tasks of local entities, and
//! delivering them.

pub(super) mod cancellation;
pub(super) mod delivery;
pub(crate) mod dispatcher;
mod host_limit;
mod limited;
pub(super) mod rows;
pub(crate) mod schedules;
