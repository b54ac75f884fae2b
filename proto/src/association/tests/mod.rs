//! Tests of the association state machine: scripted scenarios for each state and event, random
//! faults, and exhaustive model checking.
//!
//! `driver.rs` executes the actions of a single machine without I/O. `pair.rs` connects two
//! machines over simulated links in virtual time. `model.rs`, which needs the `models` feature,
//! explores every interleaving of two machines.

mod connect;
mod driver;
mod faults;
mod invariants;
#[cfg(feature = "models")]
mod model;
mod pair;
mod quarantine;
mod random;
#[cfg(feature = "models")]
mod state_hash;
mod stop;
mod violations;
#[cfg(feature = "models")]
mod world;

use crate::address::{Address, Uid, UniqueAddress};

/// The index of a side. `ADA` has the lower address and is therefore the chooser.
type Side = usize;
const ADA: Side = 0;
const BOB: Side = 1;

fn unique(side: Side, uid: u64) -> UniqueAddress {
    UniqueAddress::new(address(side), Uid::new(uid))
}

fn address(side: Side) -> Address {
    let port = 2551 + u16::try_from(side).unwrap_or_default();
    Address::new("mem", "Pair", "127.0.0.1", port).unwrap()
}
