//! Handoff: pausing a shard's turns, and transferring its entities to the next owner.

pub(super) mod gate;
pub(super) mod transfer;
