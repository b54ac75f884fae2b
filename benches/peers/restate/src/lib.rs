//! The code that the two counters and the load generator share.

pub mod http;
pub mod progress;
