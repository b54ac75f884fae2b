//! Task scheduling: when the tasks of a node yield, and which timers share a wake-up.

pub(crate) mod cancellation;
pub(crate) mod coop_budget;
pub(crate) mod cork;
pub(crate) mod panics;
#[cfg(feature = "simulation")]
pub(crate) mod process;
pub(crate) mod timer_slack;
