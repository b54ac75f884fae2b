//! Tests of the simulation runner, and the suite that uses the runner to test tellwire itself.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod determinism;
mod runner;
mod shop;
mod suite;
mod time;
mod untyped;
mod watch;
