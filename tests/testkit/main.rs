//! Tests of the test kit, and tests that use its simulated network.
//!
//! The modules form a single binary, because linking several binaries takes longer than running the
//! tests.

#[path = "../common/failing.rs"]
mod failing;

mod barriers;
mod cancellation;
mod clients;
mod clocks;
#[cfg(feature = "store")]
mod competing_consumers;
mod data_centres;
#[path = "../common/problems.rs"]
mod diagnostics;
mod failover;
mod groups;
mod groups_first_use;
#[cfg(all(feature = "store", feature = "admin"))]
mod inactive_followers;
mod invariants;
#[cfg(feature = "store")]
mod journals;
mod leases;
mod leaving;
mod lifetimes;
mod members;
mod members_files;
mod merges;
mod message_limits;
mod network;
#[cfg(all(feature = "store", feature = "admin"))]
mod parked_records;
mod probes;
mod proxy;
#[cfg(all(feature = "admin", feature = "entities"))]
mod random_scenarios;
#[cfg(feature = "entities")]
mod rebalancing;
mod replies;
mod round_trips;
mod routing;
#[cfg(feature = "admin")]
mod settings;
#[path = "../common/simulated.rs"]
mod simulated;
mod single_instance;
mod singleton_drain;
mod singletons;
mod state_replication;
mod streams;
