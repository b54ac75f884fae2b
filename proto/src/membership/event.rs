//! Cluster events: [`ClusterEvent`] reports membership changes as this node observes them.
//!
//! Each change is reported once, when this node first learns of the change. Simultaneous changes
//! are reported in this order: removed members, other status changes, unreachable members,
//! reachable members, unreachable and reachable data centres, and the leader.

use std::fmt;
use std::time::Duration;

use super::cluster_id::ClusterId;
use super::member::{Member, MemberStatus};
use super::profile::Label;
use crate::address::UniqueAddress;

/// A change in the cluster, as observed by this node.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ClusterEvent {
    /// A node has joined the cluster, but does not take part in decisions yet.
    Joined(Member),
    /// A joining member may start working although the cluster cannot converge, because a member is
    /// unreachable or has not seen the current state.
    WeaklyUp(Member),
    /// A member has become a full member.
    Up(Member),
    /// A member has been asked to leave.
    Leaving(Member),
    /// A member has become `Exiting`: the member hands over its work and then stops. The event is
    /// also reported for this node, when this node must start its handover.
    Exited(Member),
    /// A member was downed.
    Downed(Member),
    /// A member was permanently removed from the cluster.
    Removed {
        /// The last known state of the member.
        member: Member,
        /// The member's status before the removal: `Exiting` after a graceful departure, or `Down`
        /// after a crash. Other statuses occur if this node missed the intermediate changes.
        previous: MemberStatus,
    },
    /// A member is unreachable, according to an observer in the member's data centre or in this
    /// node's data centre.
    Unreachable(Member),
    /// A previously unreachable member is reachable by all of its observers again.
    Reachable(Member),
    /// None of the monitored members of another data centre answers. The data centre is not downed
    /// automatically: its members remain until they answer or are downed manually.
    DataCentreUnreachable(Label),
    /// A member of a previously unreachable data centre answers again. The event is not reported
    /// for a data centre whose members were removed.
    DataCentreReachable(Label),
    /// The leader of this node's data centre has changed. `None` means that there is no leader.
    LeaderChanged(Option<UniqueAddress>),
    /// A join request was refused. Both the joining node and the refusing member report the event.
    JoinRefused {
        /// The node that asked to join.
        joiner: UniqueAddress,
        /// The member that refused the request.
        by: UniqueAddress,
        /// The reason for the refusal.
        why: JoinRefusal,
    },
    /// Another cluster was discovered through a seed or a former member. The event is reported once
    /// per cluster.
    ///
    /// The two clusters merge, unless [`Islands::KeepApart`](super::settings::Islands::KeepApart)
    /// is set, or both clusters have members that do not support merging.
    Island {
        /// The id of the other cluster.
        cluster: ClusterId,
        /// A member of the other cluster.
        member: UniqueAddress,
    },
    /// A process pause was detected, for example because the process was suspended. This node
    /// temporarily reports no member as unreachable.
    Starved {
        /// The time since this node's previous heartbeat round.
        silent_for: Duration,
    },
    /// This node's membership has ended, and all work that requires membership must stop
    /// immediately. No further events follow, unless the node [rejoins](Self::Renewed).
    Stopped(StopCause),
    /// This node is rejoining as a new incarnation, and keeps its actors while looking for a
    /// cluster. All information about the former cluster is obsolete, and subscriptions continue
    /// with a new snapshot.
    Renewed {
        /// The incarnation whose membership has ended.
        previous: UniqueAddress,
        /// The new incarnation.
        own: UniqueAddress,
    },
}

/// The reason why a node is not allowed to join.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum JoinRefusal {
    /// The node differs from the cluster in settings that all members must share. This is a
    /// configuration error. The node keeps retrying, in case the members restart with matching
    /// settings.
    Settings {
        /// The names of the missing or differing settings.
        names: Vec<Label>,
    },
    /// This incarnation was removed from the cluster. The node can join as a new incarnation.
    WasRemoved,
    /// The cluster has reached its maximum size. The node keeps retrying.
    Full,
}

/// The reason why a node's membership has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum StopCause {
    /// The node left the cluster gracefully.
    Left,
    /// The node was downed, by itself or by another member.
    Downed,
    /// The other members removed the node while the node was out of contact.
    Removed,
    /// The node's cluster dissolved to merge into a larger or older cluster.
    ///
    /// With a database URL, a joining member also stops with this cause if the last full members
    /// leave before it has a seat in the roster. That is no failure, so the node rejoins even with
    /// `WhenDowned::ShutDown`.
    Merged,
}

impl ClusterEvent {
    /// Returns the member that the event concerns, or `None` if the event concerns the whole
    /// cluster or only this node.
    #[must_use]
    pub fn member(&self) -> Option<&Member> {
        match self {
            Self::Joined(member)
            | Self::WeaklyUp(member)
            | Self::Up(member)
            | Self::Leaving(member)
            | Self::Exited(member)
            | Self::Downed(member)
            | Self::Removed { member, .. }
            | Self::Unreachable(member)
            | Self::Reachable(member) => Some(member),
            Self::DataCentreUnreachable(_)
            | Self::DataCentreReachable(_)
            | Self::LeaderChanged(_)
            | Self::JoinRefused { .. }
            | Self::Island { .. }
            | Self::Starved { .. }
            | Self::Stopped(_)
            | Self::Renewed { .. } => None,
        }
    }
}

impl fmt::Display for ClusterEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Joined(member) => write!(f, "{} has joined", member.node()),
            Self::WeaklyUp(member) => write!(f, "{} is weakly up", member.node()),
            Self::Up(member) => write!(f, "{} is up", member.node()),
            Self::Leaving(member) => write!(f, "{} is leaving", member.node()),
            Self::Exited(member) => {
                write!(f, "{} is exiting and handing over its work", member.node())
            }
            Self::Downed(member) => write!(f, "{} was declared dead", member.node()),
            Self::Removed { member, previous: MemberStatus::Exiting } => {
                write!(f, "{} has left the cluster", member.node())
            }
            Self::Removed { member, previous } => {
                write!(f, "{} was removed; its previous status was {previous}", member.node())
            }
            Self::Unreachable(member) if member.status() == MemberStatus::Exiting => {
                write!(f, "{} is exiting and has disconnected", member.node())
            }
            Self::Unreachable(member) => write!(f, "{} is unreachable", member.node()),
            // The observers that reported the member may be `Down` too, so that their reports no
            // longer count.
            Self::Reachable(member) if member.status() == MemberStatus::Down => {
                write!(f, "{} is Down and is no longer reported as unreachable", member.node())
            }
            Self::Reachable(member) => write!(f, "{} is reachable again", member.node()),
            Self::DataCentreUnreachable(name) => write!(f, "data centre {name} is unreachable"),
            Self::DataCentreReachable(name) => {
                write!(f, "data centre {name} is reachable again")
            }
            Self::LeaderChanged(Some(leader)) => {
                write!(f, "{leader} is the leader of this data centre")
            }
            Self::LeaderChanged(None) => f.write_str("this data centre has no leader"),
            Self::JoinRefused { joiner, by, why: reason } => {
                write!(f, "{by} refused the join request of {joiner}: {reason}")
            }
            Self::Island { cluster, member } => {
                write!(f, "{member} belongs to another cluster, {cluster}")
            }
            Self::Starved { silent_for } => {
                let seconds = silent_for.as_secs_f64();
                write!(
                    f,
                    "process pause of {seconds:.1} s detected; failure detection is temporarily \
                     suspended"
                )
            }
            Self::Stopped(cause) => cause.fmt(f),
            Self::Renewed { previous, own: current } => {
                write!(
                    f,
                    "{previous} is rejoining with the UID {} and is looking for a cluster",
                    current.uid()
                )
            }
        }
    }
}

impl fmt::Display for JoinRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Settings { names } if names.iter().any(|name| name.as_str() == SINGLE_NODE) => f
                .write_str(
                    "a `single_node()` admits no other member unless it has a members file or a \
                     lease backend",
                ),
            Self::Settings { names } => {
                let hint = lease_hint(names);
                let names = names.iter().map(Label::as_str).collect::<Vec<_>>().join(", ");
                write!(
                    f,
                    "the joining node's settings must match the cluster's, but differ in \
                     {names}{hint}"
                )
            }
            Self::WasRemoved => {
                f.write_str("the node was removed from the cluster; it can rejoin with a new UID")
            }
            Self::Full => f.write_str("the cluster is full; the joining node keeps retrying"),
        }
    }
}

/// The name of the setting that a node reports as differing if it admits no other member.
pub(super) const SINGLE_NODE: &str = "single_node";

/// Returns a hint to append to the names of differing settings. A lease counts as part of the
/// downing strategy.
fn lease_hint(names: &[Label]) -> &'static str {
    let is_strategy = names.last().is_some_and(|name| name.as_str() == "downing.strategy");
    if is_strategy { ", or in whether a lease is configured" } else { "" }
}

impl fmt::Display for StopCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Left => "this node has left the cluster",
            Self::Downed => "this node was declared dead",
            Self::Removed => "the other members have removed this node",
            Self::Merged => "the cluster has dissolved to merge into another cluster",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{ClusterEvent, JoinRefusal, StopCause};
    use crate::membership::tests::{label, unique};

    #[test]
    fn join_refusal_message_names_differing_settings() {
        let reason =
            JoinRefusal::Settings { names: vec![label("detector"), label("downing.strategy")] };
        let event = ClusterEvent::JoinRefused { joiner: unique(2), by: unique(1), why: reason };
        let text = "mem://Test@node:1#0000000100000000 refused the join request of \
             mem://Test@node:2#0000000200000000: the joining node's settings must match the \
             cluster's, but differ in detector, downing.strategy, or in whether a lease is \
             configured";
        assert_eq!(event.to_string(), text);
        let stopped = ClusterEvent::Stopped(StopCause::Downed);
        assert_eq!(stopped.to_string(), "this node was declared dead");
    }
}
