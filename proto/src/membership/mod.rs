//! Cluster membership: which nodes belong together, which of them can be reached, and who leads.
//! The members agree on it by gossip, without a central server.
//!
//! Users meet this module through `Cluster`, the handle that
//! `Node::cluster` returns; what it returns is described here.
//!
//! | to | look at |
//! |---|---|
//! | know who is a member, and in which status | [`ClusterState`], [`Member`], [`MemberStatus`] |
//! | follow changes | [`ClusterEvent`] |
//! | say what a node is for, and where it runs | [`profile`] |
//! | choose times and limits | [`settings`]: `local`, `lan` and `wan` |
//! | choose who stays when the network breaks apart | [`downing`] |
//! | find out why a node is not up, or is to be downed | [`explain`] |
//!
//! # The life of a member
//!
//! ```text
//!                    leader, not converged        leader, converged
//!             ┌──────────▶ WeaklyUp ─────┐
//!   Join      │                          ▼          asked        leader        leader
//!  ──────▶ Joining ────────────────────▶ Up ──────▶ Leaving ──▶ Exiting ──▶ (tombstone)
//!             │                                       ▲                          ▲
//!             └── or WeaklyUp, asked to leave ────────┘                          │
//!                                                                 leader, and unreachable
//!   any of these ── the downing strategy ─────────────────────────────────▶ Down ┘
//! ```
//!
//! **Joining.** A node asks its seeds, which are members or about to be. Only the first seed of the
//! list may form a new cluster, so all nodes must name the same one first. Whoever is let in is
//! Joining until all members know it, and then Up. A node with
//! [settings that differ](event::JoinRefusal::Settings) from the cluster's is refused.
//!
//! **Convergence.** The leader is the first of the reachable members by address; there is no
//! election. It moves members on only when all of them have seen the same state and none is
//! unreachable. Until then joining members may become WeaklyUp, and so begin to work.
//!
//! **Data centres.** Each has a leader, convergence and downing of its own. The oldest members of
//! each watch those of the others, and [tell](ClusterEvent::DataCentreUnreachable) when a whole one
//! is out of reach; that decides nothing.
//!
//! **Leaving.** A member that is asked to leave becomes Exiting, hands over its duties and is
//! removed. To come back its node has to be restarted.
//!
//! **Coming back.** A node that was downed or removed [begins anew](ClusterEvent::Renewed) as
//! another incarnation, and joins its former members. Two clusters that learn of each other become
//! one in the same way: the nodes of the smaller one begin anew.
//!
//! **Unreachable.** Members send each other heartbeats. One that falls silent is
//! [reported](ClusterEvent::Unreachable) as unreachable and stays a member: it may be slow, or cut
//! off, and come back.
//!
//! **Downing.** A crashed node and one behind a broken network look the same from outside. When a
//! member stays unreachable, a [downing strategy](downing) (a split-brain resolver) decides which
//! side goes on; members on the other side become Down and are removed. Nodes that are told so end
//! their [membership](StopCause::Downed).
//!
//! # Rules
//!
//! 1. Each start of a node is an incarnation of its own, and a member of its own: a restarted node
//!    is let in once its former incarnation is removed.
//! 2. Any member may add a Joining one, make one Leaving, and down one. Only the leader does the
//!    rest, and only on convergence; WeaklyUp is the exception.
//! 3. A status moves along the table of [`MemberStatus::successors`] and never back; whoever merges
//!    two states takes the status that is further along.
//! 4. A removal leaves a tombstone, and only a tombstone is proof of one. Who has one never comes
//!    back; tombstones are forgotten after a day, when no state from before can be left.
//! 5. Whoever changes the state stamps it, once for each group of changes. States with the same
//!    vector clock are the same but for the marks of who has seen them.
//! 6. States are merged part by part, each part growing only, so that the order in which nodes
//!    hear of changes does not matter.
//! 7. An observer alone speaks for itself, and this node alone says what it has done and seen;
//!    gossip that claims otherwise is refused.
//! 8. It takes one observer for a node to count as unreachable, and all of them to take it back.
//!    Unreachable members hold up convergence until they come back or are downed, unless only
//!    another data centre cannot reach them.
//! 9. Unreachable is an opinion, Down a decision. There is no message that downs a member, so a
//!    peer can do so only by gossip as a member.
//! 10. A node belongs to the cluster that its first member has named, and what carries another name
//!     is refused. A node that is no member, although somebody takes it for one, says so. Whoever
//!     speaks as a member of another cluster proves first that it is one.
//! 11. Whatever comes from a peer is bounded and checked before it is believed, and refused as a
//!     whole with a reason if it does not hold.
//!
//! This module has no IO and no clock, imports only words and bytes, and never sees a user's
//! message: a task of the node hands it what arrives in gossip frames, and sends what it answers.
#![cfg_attr(not(test), warn(clippy::indexing_slicing))]

pub mod downing;
pub mod event;
pub mod explain;
pub mod member;
pub mod profile;
pub mod settings;
pub mod state;

// The machine of one node and what it is put together from. Public for the test kit, fuzzing and
// tools; users of a node need none of it.
#[doc(hidden)]
mod answers;
pub mod card;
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
pub mod vector_clock;

mod join;
mod removals;
mod returning;
mod ring;
mod send_queue;
mod sets;
mod shared;
mod strangers;
mod united;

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
