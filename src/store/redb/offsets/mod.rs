//! The offsets and parked records of followers, and the positions of local actors.

pub(super) mod exact;
pub(super) mod followers;
pub(super) mod gaps;
pub(super) mod parked;
pub(super) mod positions;
pub(super) mod reads;
pub(super) mod skipped;
