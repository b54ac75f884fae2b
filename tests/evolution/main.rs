//! Tests of changed types: nodes of different builds read each other's values correctly, or refuse
//! them.
//!
//! Several builds register the same manifests, so every node of this binary lists its tables.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

mod incomplete;
mod links;
mod positions;
mod simulation;
mod stores;
mod undeclared;
mod writing;
