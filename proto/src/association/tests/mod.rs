//! Tests of the association state machine: scripted scenarios for each state and event, random
//! faults, and exhaustive model checking.
//!
//! `shell.rs` executes the actions of a single machine without I/O. `pair.rs` connects two machines
//! over simulated links in virtual time. `model.rs`, which needs the `models` feature, explores
//! every interleaving of two machines.

#[cfg(feature = "models")]
mod digest;
mod faults;
mod fenced;
#[cfg(feature = "models")]
mod model;
mod pair;
mod random;
mod script;
mod shell;
mod stop;
mod turns;
mod watch;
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
