//! Gossip-based cluster membership. The members agree on the member list, on reachability and on
//! the leader without a central server.
//!
//! Applications use this module through `Cluster`, the handle that `Node::cluster` returns. The
//! module defines the types that the handle exposes.
//!
//! | To | See |
//! |---|---|
//! | List the members and their statuses | [`ClusterState`], [`Member`], [`MemberStatus`] |
//! | Subscribe to changes | [`ClusterEvent`] |
//! | Set the roles and the data centre of a node | [`profile`] |
//! | Configure intervals, timeouts and limits | [`settings`]: `local`, `lan` and `wan` |
//! | Choose the side that survives a network partition | [`downing`] |
//! | Find out why a node is not up, or is about to be downed | [`explain`] |
//!
//! # Member lifecycle
//!
//! ```text
//!                    leader, not converged        leader, converged
//!             ┌──────────▶ WeaklyUp ─────┐
//!   Join      │                          ▼   leave        leader      leader
//!  ──────▶ Joining ────────────────────▶ Up ──────▶ Leaving ──▶ Exiting ──▶ (tombstone)
//!             │                                       ▲                          ▲
//!             └── leave (also from WeaklyUp) ─────────┘                          │
//!                                                                  leader, if unreachable
//!   any status ──── the downing strategy ─────────────────────────────────▶ Down ┘
//! ```
//!
//! **Joining.** A node contacts its seeds, which are current or prospective members. Only the first
//! seed in the list may form a new cluster, so all nodes must list the same seed first. An admitted
//! node is `Joining` until all members know about the node, and then becomes `Up`. A node whose
//! [settings differ](event::JoinRefusal::Settings) from the cluster's is refused.
//!
//! **Convergence.** The leader is the reachable member with the lowest address; there is no
//! election. The leader changes statuses only when all members have seen the same state and no
//! member is unreachable. Until then, joining members may become `WeaklyUp` and start working.
//!
//! **Data centres.** Each data centre has its own leader, convergence and downing. The oldest
//! members of each data centre monitor the oldest members of the others, and
//! [report](ClusterEvent::DataCentreUnreachable) when a whole data centre is unreachable. The
//! report does not trigger downing.
//!
//! **Leaving.** A member that is asked to leave becomes `Exiting`, hands off its work and is
//! removed. The node must be restarted to join again.
//!
//! **Rejoining.** A downed or removed node [rejoins](ClusterEvent::Renewed) its former members as a
//! new incarnation. Two clusters that discover each other merge in the same way: the nodes of the
//! smaller cluster rejoin as members of the larger cluster.
//!
//! **Failure detection.** Members exchange heartbeats. A member that stops answering is
//! [reported](ClusterEvent::Unreachable) as unreachable. It remains a member, because it may only
//! be slow or partitioned and may recover.
//!
//! **Downing.** Other nodes cannot distinguish a crash from a network partition. When a member
//! stays unreachable, a [downing strategy](downing) (a split-brain resolver) decides which side
//! survives. The members on the other side become `Down` and are removed. A node [ends its
//! membership](StopCause::Downed) when it learns of its downing.
//!
//! # Invariants
//!
//! 1. Each start of a node is a separate incarnation and a separate member. A restarted node is
//!    admitted once its previous incarnation has been removed.
//! 2. Any member may add a `Joining` member, or mark a member `Leaving` or `Down`. Only the leader
//!    makes the other transitions, and only on convergence, except for `WeaklyUp`.
//! 3. A status follows the transitions in [`MemberStatus::successors`] and never moves backward.
//!    Merging two states keeps the later status.
//! 4. A removal leaves a tombstone, which is the only proof of the removal. An incarnation with a
//!    tombstone never returns. Tombstones expire after a day, when no older state can still exist.
//! 5. A node that changes the state increments the vector clock, once for each batch of changes.
//!    States with equal vector clocks differ only in the set of members that have seen them.
//! 6. States are merged component by component, and each component only grows, so the order in
//!    which nodes receive changes does not matter.
//! 7. Only an observer may change its own reachability reports, and only the local node may record
//!    its own changes and the versions it has seen. Gossip that violates this rule is refused.
//! 8. A single observer is enough to mark a node unreachable, and every observer must withdraw its
//!    report to clear the mark. Unreachable members block convergence until they recover or are
//!    downed, unless only another data centre reports them.
//! 9. Unreachability is a suspicion, whereas `Down` is a decision. No message downs a member
//!    directly, so a peer can down a member only by gossiping as a member.
//! 10. A cluster has an id, chosen by its first member, and messages with another id are refused. A
//!     non-member that is mistaken for a member replies that it is not a member. A peer that speaks
//!     for another cluster must first prove its membership there.
//! 11. All input from a peer is bounded and validated before use. Invalid input is refused as a
//!     whole, with a reason.
//!
//! This module performs no I/O, reads no clock, depends only on basic types and codecs, and never
//! sees application messages. A task of the node passes in the contents of gossip frames and sends
//! the replies.
#![cfg_attr(not(test), warn(clippy::indexing_slicing))]

pub mod downing;
pub mod event;
pub mod explain;
pub mod failover;
pub mod member;
pub mod profile;
pub mod settings;
pub mod state;

// The state machine and its components. These modules are public for the test kit, fuzzing and
// tools; applications do not need them.
#[doc(hidden)]
pub mod centres;
#[doc(hidden)]
pub mod cluster_id;
#[doc(hidden)]
pub mod convergence;
#[doc(hidden)]
pub mod detector;
#[doc(hidden)]
pub mod exchange;
#[doc(hidden)]
pub mod gossip;
#[doc(hidden)]
pub mod heartbeat;
#[doc(hidden)]
pub mod leader;
#[doc(hidden)]
pub mod machine;
#[doc(hidden)]
pub mod pdu;
#[doc(hidden)]
pub mod reachability;
#[doc(hidden)]
pub mod refusals;
#[doc(hidden)]
pub mod seed_list;
#[doc(hidden)]
pub mod succession_pdu;
#[doc(hidden)]
pub mod summary;
#[doc(hidden)]
pub mod vector_clock;
#[doc(hidden)]
pub mod voters;

mod discovery_responses;
mod join;
mod map_union;
mod non_members;
mod rejoin_state;
mod ring;
mod send_queue;
mod sets;
mod shared_settings;
mod tombstone_expiry;

#[doc(inline)]
pub use self::cluster_id::ClusterId;
pub use self::event::{ClusterEvent, JoinRefusal, StopCause};
#[doc(inline)]
pub use self::machine::{JoinError, Phase, RequestError};
#[doc(hidden)]
pub use self::machine::{Membership, Setup, Transmit};
pub use self::member::{Member, MemberStatus};
pub use self::settings::ClusterSettings;
pub use self::state::ClusterState;

#[cfg(test)]
mod tests;
