//! Entity sharding: the state machines that decide where entities run.
//!
//! An entity is an actor that is identified by a key and runs on one node at a time. The keys of a
//! kind are divided into *shards*, which move as a unit. The *coordinator*, a singleton, assigns
//! shards to *hosts*, and a *handoff* moves a shard from one host to another. Each period of
//! ownership has an *epoch*, a fencing token that is higher than all earlier epochs of the shard.
//!
//! | Topic | See |
//! |---|---|
//! | Assigning shards to hosts | [`Coordinator`] |
//! | Opening, handing off and releasing shards | [`Host`] |
//! | Protocol messages | [`pdu`] |
//!
//! # Why a shard is never open twice
//!
//! 1. A host opens a shard only on a command or on receiving the states from the old owner, and
//!    only with an epoch above the host's *floor*.
//! 2. Each query of a coordinator has a higher number than all earlier queries, and raises the
//!    floor of every member that answers. Once all members have answered, earlier commands and
//!    transfers still in transit are obsolete, so a shard without an owner can be opened only by a
//!    new command.
//! 3. Refusing a shard also raises the host's floor, so the host cannot accept the same transfer
//!    later. The old owner then reopens the shard with the epoch that was intended for the new
//!    owner.
//! 4. A removed member has the duration `margin` to notice its removal and close its shards. No
//!    shard is reassigned during this time.
//! 5. If the store rejects writes with outdated epochs, the coordinator may reassign the shards of
//!    an unreachable host before the host has noticed. This is the exception: a shard can be open
//!    twice, but only one of the two owners can write.
//!
//! Neither state machine performs I/O, reads a clock or uses randomness. The inputs are the node's
//! view of the cluster ([`View`]), the current time and incoming messages, and the outputs are
//! actions for the caller to perform. Both state machines tolerate delayed, lost and duplicated
//! messages.
//!
//! # Epochs
//!
//! Epochs are derived from the wall clock. They keep increasing even if all nodes that knew the
//! latest epochs fail at once, provided that the clocks differ by less than `margin`.
//!
//! # Design notes
//!
//! - The coordinator keeps no long-lived assignment table. Whenever the plan fails, the coordinator
//!   queries all members again. A single recovery mechanism is enough, and a query invalidates all
//!   commands in transit.
//! - A command to hand off shards is answered when the handoff has ended. The coordinator repeats
//!   the command until then, so no separate progress query is needed.
//! - Members report the number of active entities in each shard, because rebalancing limits how
//!   many active shards move per round. Members also report the shards that temporarily cannot
//!   move, because an entity did not finish in time or a state is too large.
//! - A refusal lists its shards, because a command or a state transfer may have been applied in
//!   part.
//! - The store learns an epoch when the shard's first entity starts, not when the shard opens.
//!   Startup therefore needs no store access. An owner whose write is rejected informs all members,
//!   and the coordinator leaves the shard to the other cluster for a while.
//! - Every member has a [`Host`], even if the member is not a host, because the member must
//!   remember its floor from before it became a host.

pub mod pdu;

mod coordinator;
mod host;
mod view;

pub use self::coordinator::{Ask, Coordinator};
pub use self::host::{Host, HostStep, Offer};
pub use self::view::{Duty, Standing, View};

#[cfg(test)]
mod tests;
