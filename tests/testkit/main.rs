//! Tests of the test kit, and tests that use its simulated network.
//!
//! The modules form a single binary, because linking several binaries takes longer than running the
//! tests.

#[path = "../common/failing.rs"]
mod failing;

#[cfg(all(feature = "store", feature = "admin"))]
mod aside;
mod barriers;
mod centres;
mod clocks;
mod diagnostics;
#[cfg(feature = "entities")]
mod entities;
mod invariants;
#[cfg(feature = "store")]
mod journals;
mod leases;
mod leaving;
mod members;
mod merges;
mod network;
#[cfg(all(feature = "admin", feature = "entities"))]
mod orders;
mod probes;
mod proxy;
mod replies;
mod round_trips;
#[cfg(feature = "admin")]
mod settings;
#[cfg(feature = "store")]
mod shared;
mod singletons;
mod spread;
#[cfg(all(feature = "store", feature = "admin"))]
mod unfed;
