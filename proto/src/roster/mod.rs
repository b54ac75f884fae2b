//! Failover: members agree on a roster, and run singletons and entities only under a short lease.
//!
//! A [`Roster`] lists the members that may run such work, which are called *seats*. Each change of
//! the roster begins a new *epoch*. [`Failover`] is the state machine of a single node. It performs
//! no I/O, reads no clock, and tolerates delayed, lost and duplicated messages.
//!
//! # Rules
//!
//! 1. **Change.** The seats of an epoch choose the next epoch by single-decree Paxos.
//! 2. **Confirm.** A *relay*, normally one of the three oldest seats, sends pulses to all seats. A
//!    seat confirms a pulse only if the seat is in the same epoch, and has accepted no proposal for
//!    the next epoch. With confirmations from a quorum, the relay holds a lease, which is measured
//!    from the time at which the pulse was sent.
//! 3. **Grant.** The relay passes the rest of its lease on to each seat, measured from a reading of
//!    the seat's own clock.
//! 4. **Gate.** A node polls a singleton or an entity only while its lease is valid.
//! 5. **Hold.** After learning of an eviction, a node waits for longer than a lease before it
//!    starts work that the evicted seat may have had. Each roster carries the rest of all earlier
//!    holds. Work that was found without an owner does not wait for later evictions.
//! 6. **Claim.** Before starting such work, a seat asks all other seats. A seat answers only the
//!    seats of its current roster.
//! 7. **Tokens.** A fencing token is used only if it lies within the roster's range. When the seats
//!    change, the next range begins above the previous range.
//!
//! This module implements rules 1 to 3, and provides the deadlines and ranges with which the node's
//! services follow rules 4 to 7.
//!
//! # Why work never runs twice
//!
//! A quorum that confirms an epoch intersects the quorum that accepts the next epoch. Every lease
//! of an evicted seat therefore began before the eviction was decided, and has expired when the
//! hold ends on any node. A hold is 8/7 of the lease, which allows for clocks that are 5% fast or
//! slow. Between the remaining seats, rule 6 provides mutual exclusion.
//!
//! Failure detection decides only *when* a seat is evicted. A wrong suspicion costs availability,
//! but never safety.

#![cfg_attr(not(test), warn(clippy::indexing_slicing))]

mod contact;
mod holds;
mod interface;
mod lease_tuner;
mod machine;
mod paxos;
pub mod pdu;
mod relay;
mod value;

pub use self::interface::{
    Config, End, Member, Members, Output, ProbeResult, Refused, Standing, TieRequest,
};
pub use self::machine::{ANCHOR_TTL, Failover, WATCHED_ANCHOR_RELIED_ON};
pub use self::value::{Cause, Change, Mode, Roster, Seat, Terms};

#[cfg(test)]
mod tests;
