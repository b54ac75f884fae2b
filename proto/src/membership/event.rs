//! What happens to the cluster, as this node sees it: [`ClusterEvent`].
//!
//! Each change is reported once, when this node first knows of it, in this order: members that are
//! gone, other changes of members, lost members, found ones, lost and found data centres, the
//! leader.

use std::fmt;
use std::time::Duration;

use super::cluster_id::ClusterId;
use super::member::{Member, MemberStatus};
use super::profile::Label;
use crate::address::UniqueAddress;

/// One change of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ClusterEvent {
    /// A node has joined, and takes no part in decisions yet.
    Joined(Member),
    /// A joining member may work although the cluster cannot converge: not all members have seen
    /// the present state, or one is unreachable.
    WeaklyUp(Member),
    /// A member has become a full one.
    Up(Member),
    /// A member has been asked to leave.
    Leaving(Member),
    /// A member is Exiting: it hands over its duties and then stops. Reported of this node too,
    /// when it has to do so.
    Exited(Member),
    /// A member was declared dead.
    Downed(Member),
    /// A member is gone for ever.
    Removed {
        /// What was last known of it.
        member: Member,
        /// What it was before: Exiting after a farewell, Down after a crash; anything else if news
        /// came late.
        previous: MemberStatus,
    },
    /// Somebody in the member's data centre or in this node's own cannot reach it.
    Unreachable(Member),
    /// All of them can reach it again.
    Reachable(Member),
    /// None of the members that are watched in another data centre answers. It is not downed: its
    /// members stay until they answer, or until somebody
    /// downs them.
    DataCentreUnreachable(Label),
    /// A member of that data centre answers again. Not reported of one whose members were removed.
    DataCentreReachable(Label),
    /// Another node leads the own data centre, or none does.
    LeaderChanged(Option<UniqueAddress>),
    /// A node was not let in; reported by both sides.
    JoinRefused {
        /// Who wanted in.
        joiner: UniqueAddress,
        /// Who refused.
        by: UniqueAddress,
        /// Why.
        why: JoinRefusal,
    },
    /// Another cluster was found behind a seed or a former member; reported once per cluster. The
    /// two become one, unless [`Islands::KeepApart`](super::settings::Islands::KeepApart) is set,
    /// or both have members that do not know how.
    Island {
        /// The other cluster.
        cluster: ClusterId,
        /// A member of it.
        member: UniqueAddress,
    },
    /// This process stood still, for example because it was suspended; for a while it reports no
    /// member as unreachable.
    Starved {
        /// Time since its last round.
        silent_for: Duration,
    },
    /// This membership of the node has ended: what only a member may do has to stop now. The last
    /// event, unless the node begins [anew](Self::Renewed).
    Stopped(StopCause),
    /// The node begins anew, as another incarnation with the actors that it has, and looks for a
    /// cluster. What was known of the former one is over; a subscription goes on with a snapshot.
    Renewed {
        /// The incarnation whose membership has ended.
        previous: UniqueAddress,
        /// The present one.
        own: UniqueAddress,
    },
}

/// Why a node may not join.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum JoinRefusal {
    /// Settings that all members must share differ: the operator's fault. The node goes on
    /// asking, in case the members are restarted with the same ones.
    Settings {
        /// Names of those that are missing or differ.
        names: Vec<Label>,
    },
    /// This incarnation was a member and was removed; another one may join.
    WasRemoved,
    /// The cluster has all the members it may have. The node goes on asking.
    Full,
}

/// Why a node is no member any more.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum StopCause {
    /// It has left.
    Left,
    /// It was declared dead, by itself or by others.
    Downed,
    /// The others have removed it while it could not hear them.
    Removed,
    /// Its cluster has given itself up for a larger or older one.
    Merged,
}

impl ClusterEvent {
    /// Returns the member that the event is about; none if it is about the cluster or this node
    /// alone.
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
            Self::Exited(member) => write!(f, "{} hands over its duties and goes", member.node()),
            Self::Downed(member) => write!(f, "{} was declared dead", member.node()),
            Self::Removed { member, previous: MemberStatus::Exiting } => {
                write!(f, "{} has left the cluster", member.node())
            }
            Self::Removed { member, previous } => {
                write!(f, "{} was removed, and was {previous} before", member.node())
            }
            Self::Unreachable(member) if member.status() == MemberStatus::Exiting => {
                write!(f, "{} is exiting, and has disconnected", member.node())
            }
            Self::Unreachable(member) => write!(f, "{} cannot be reached", member.node()),
            // Those who missed it may be Down as well, and have no say.
            Self::Reachable(member) if member.status() == MemberStatus::Down => {
                write!(f, "{} is Down, and no member waits for it any more", member.node())
            }
            Self::Reachable(member) => write!(f, "{} can be reached again", member.node()),
            Self::DataCentreUnreachable(name) => write!(f, "data centre {name} cannot be reached"),
            Self::DataCentreReachable(name) => {
                write!(f, "data centre {name} can be reached again")
            }
            Self::LeaderChanged(Some(leader)) => write!(f, "{leader} leads this data centre"),
            Self::LeaderChanged(None) => f.write_str("nobody leads this data centre"),
            Self::JoinRefused { joiner, by, why } => {
                write!(f, "{by} does not let {joiner} in: {why}")
            }
            Self::Island { cluster, member } => {
                write!(f, "{member} belongs to another cluster, {cluster}")
            }
            Self::Starved { silent_for } => {
                let seconds = silent_for.as_secs_f64();
                write!(f, "this process stood still for {seconds:.1} s, and trusts no silence yet")
            }
            Self::Stopped(cause) => cause.fmt(f),
            Self::Renewed { previous, own } => {
                write!(f, "{previous} begins anew as {}, and looks for a cluster", own.uid())
            }
        }
    }
}

impl fmt::Display for JoinRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Settings { names } => {
                let hint = or_lease(names);
                let names = names.iter().map(Label::as_str).collect::<Vec<_>>().join(", ");
                write!(
                    f,
                    "it must have the same settings as the cluster, and differs in {names}{hint}"
                )
            }
            Self::WasRemoved => {
                f.write_str("it was a member and was removed; it may join once it has begun anew")
            }
            Self::Full => f.write_str("the cluster is full; it goes on asking"),
        }
    }
}

/// Returns what goes behind settings that differ: a lease counts as a part of the strategy.
fn or_lease(names: &[Label]) -> &'static str {
    let is_of_strategy = names.last().is_some_and(|it| it.as_str() == "downing.strategy");
    if is_of_strategy { ", or in having a lease" } else { "" }
}

impl fmt::Display for StopCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Left => "this node has left the cluster",
            Self::Downed => "this node was declared dead",
            Self::Removed => "the other members have removed this node",
            Self::Merged => "the cluster has given itself up for another one",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{ClusterEvent, JoinRefusal, StopCause};
    use crate::membership::tests::{label, unique};

    #[test]
    fn a_refusal_reads_as_a_sentence_that_names_the_settings() {
        let why =
            JoinRefusal::Settings { names: vec![label("detector"), label("downing.strategy")] };
        let event = ClusterEvent::JoinRefused { joiner: unique(2), by: unique(1), why };
        let text = "mem://Test@node:1#0000000100000000 does not let mem://Test@node:2#0000000200000000 \
                    in: it must have the same settings as the cluster, and differs in detector, \
                    downing.strategy, or in having a lease";
        assert_eq!(event.to_string(), text);
        let stopped = ClusterEvent::Stopped(StopCause::Downed);
        assert_eq!(stopped.to_string(), "this node was declared dead");
    }
}
