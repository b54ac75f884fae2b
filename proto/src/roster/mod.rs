//! Failover: members agree on a roster, and run singletons and entities only under a short lease.
//!
//! A [`Roster`] lists the members that may run such *work*, which are called *seats*. Each change
//! of the roster begins a new *epoch*. [`Failover`] is the state machine of a single node. It
//! performs no I/O, reads no clock, and tolerates delayed, lost and duplicated messages.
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
//!
//! # Rejected alternatives
//!
//! - **A fixed council of five voters** would need fewer messages than pulses to all seats, but
//!   would lose its majority in a fifth of the failures that hit a third of the nodes.
//! - **Leases from the heartbeat ring** would require the members to agree on the ring.
//! - **Leases from a database** would need five reads per second from each node for an equally fast
//!   failover, and every cluster would need a database.
//!
//! # Tests
//!
//! | Test | Covers |
//! |---|---|
//! | `tests/long/roster_model.rs` | Every interleaving of rules 2 to 6 for three nodes, with lost votes; leases that grow and shrink |
//! | `tests/long/roster_model/succession.rs` | Every order of restarts and outages of the backend, for two seats and a contender |
//! | `tests/long/roster_model/takeover.rs` | Every order of renewals, reads, takeovers, releases and clock steps for a watched lease |
//! | `tests/` in this module | The real state machine in random worlds: competing proposals, clock drift, false dial results, modes, ties and tokens |
//! | `tests/testkit/failover/` | Whole nodes in virtual time, with a record of every poll |
//! | `tests/simulation/suite/` | A whole application under random events, including manual downs and outages of the backend. With a database URL, service must resume within 25 s while faults last, or a minute later on a stray. |
//! | `tests/mixed/singleton.py` | Rollouts, rollbacks and crashes with released nodes, with either value of their `failover.exclusive` and with a database URL |
//! | `tests/long/hosts/failover.rs` | Real processes, firewalls and `SIGSTOP` |
//!
//! The first three are exhaustive models, and each also finds a counterexample without each of its
//! rules. The models do not include the modes, the tie lease or shards. Only the random tests cover
//! those.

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
