//! Tests of the test kit, in one program, since linking several takes longer than running them.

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
