//! Counters of the membership PDUs that this node has refused: [`Refusals`].

use std::fmt;

use litemap::LiteMap;

use super::exchange::Refusal;

/// The reason why a membership PDU was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum RefusedPdu {
    /// The sender named in the PDU is not the peer that sent the PDU.
    Impostor,
    /// The sender belongs to another system.
    OtherSystem,
    /// The sender is a member of another cluster.
    OtherCluster,
    /// The sender is not a member.
    UnknownSender,
    /// The sender is a member that this node considers unreachable.
    UnreachableSender,
    /// The PDU is addressed to another incarnation of this node.
    NotForMe,
    /// The PDU was unsolicited or arrived too late.
    Unasked,
    /// The PDU is meant for a member, and this node is not a member.
    NoMember,
    /// The PDU carries a state that does not include this node.
    WithoutMe,
    /// The PDU carries a state in which this node has been removed.
    BuriesMe,
    /// The PDU carries a malformed state.
    Malformed,
    /// The PDU attributes changes or reports to this node that this node did not make.
    Forged,
    /// The PDU carries a state that exceeds the limit on known members.
    TooManyMembers,
    /// The sender is a client, and clients are never members.
    Client,
}

/// Formats the reason as the end of a sentence such as "3 messages …". The wording is the same for
/// any count.
impl fmt::Display for RefusedPdu {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Impostor => "named a sender other than the peer that sent them",
            Self::OtherSystem => "came from nodes of another system",
            Self::OtherCluster => "came from members of another cluster",
            Self::UnknownSender => "came from nodes that are not members",
            Self::UnreachableSender => "came from members that this node cannot reach",
            Self::NotForMe => {
                "were addressed to this node as it was before it restarted or rejoined"
            }
            Self::Unasked => "were unsolicited or arrived too late",
            Self::NoMember => "arrived while this node was not a member",
            Self::WithoutMe => "carried a state without this node",
            Self::BuriesMe => "carried a state in which this node was removed",
            Self::Malformed => "carried a malformed state",
            Self::Forged => "claimed changes that this node has not made",
            Self::TooManyMembers => "carried more members than the cluster's limit",
            Self::Client => "came from clients, which are never members",
        })
    }
}

impl From<&Refusal> for RefusedPdu {
    fn from(refusal: &Refusal) -> Self {
        match refusal {
            Refusal::NotForMe { .. } => Self::NotForMe,
            Refusal::UnknownSender { .. } => Self::UnknownSender,
            Refusal::UnreachableSender { .. } => Self::UnreachableSender,
            Refusal::WithoutMe => Self::WithoutMe,
            Refusal::BuriesMe => Self::BuriesMe,
            Refusal::Form(_) => Self::Malformed,
            Refusal::ForgedChanges { .. } | Refusal::ForgedStatements { .. } => Self::Forged,
            Refusal::TooManyMembers { .. } => Self::TooManyMembers,
        }
    }
}

/// The number of refused PDUs for each reason.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Refusals(LiteMap<RefusedPdu, u64>);

impl Refusals {
    /// Increments the counter for the given reason.
    pub(super) fn record(&mut self, reason: RefusedPdu) {
        let count = self.0.entry(reason).or_default();
        *count = count.saturating_add(1);
    }

    /// Returns the number of PDUs refused for the given reason.
    #[must_use]
    pub fn count(&self, reason: RefusedPdu) -> u64 {
        self.0.get(&reason).copied().unwrap_or(0)
    }

    /// Returns each reason that has occurred, with its count.
    pub fn iter(&self) -> impl Iterator<Item = (RefusedPdu, u64)> {
        self.0.iter().map(|(reason, count)| (*reason, *count))
    }
}
