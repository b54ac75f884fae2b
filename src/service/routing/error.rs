//! Routing errors for tells and asks to groups and entities.

use crate::node::{AskError, TellError};

/// An error from a tell to a group or an entity. The message was not sent.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RouteError {
    /// The group has no members, as far as this node knows.
    #[error("the group `{group}` has no members{}", restriction_suffix(.only))]
    Empty {
        /// The name of the group.
        group: String,
        /// A description of the roles and the data centre to which the group was restricted. Empty
        /// if the group was not restricted.
        only: String,
    },
    /// No member hosts the entity's kind, as far as this node knows.
    #[cfg(feature = "entities")]
    #[error("{}", no_host_message(.kind))]
    NoHost {
        /// The entity kind.
        kind: String,
    },
    /// The entity's key is empty or longer than 512 bytes. This is a programming error.
    #[cfg(feature = "entities")]
    #[error("invalid entity key: {length} bytes long, expected 1 to 512")]
    Key {
        /// The length of the key in bytes.
        length: usize,
    },
    /// The tell was refused. If several members were tried, this is the error for the last member.
    #[error(transparent)]
    Tell(#[from] TellError),
    /// This node has not reached its cluster since it started.
    #[error("this node has not reached its cluster: {}", crate::event::OneLine(.why))]
    NoContact {
        /// The reason, such as the errors of the seeds.
        why: String,
    },
}

/// An error from an ask to a group or an entity.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RouteAskError {
    /// The group has no members, as far as this node knows. The message was not processed.
    #[error("the group `{group}` has no members{}", restriction_suffix(.only))]
    Empty {
        /// The name of the group.
        group: String,
        /// A description of the roles and the data centre to which the group was restricted. Empty
        /// if the group was not restricted.
        only: String,
    },
    /// The group belongs to a singleton that did not run before the timeout. The message was not
    /// processed. [`Cluster::explain`](crate::node::Cluster::explain) gives the reason.
    #[error(
        "the singleton `{name}` is not running on any node; see `cluster().explain()` for the \
         reason"
    )]
    #[doc(alias = "NotRunning")]
    RunsNowhere {
        /// The name of the singleton.
        name: String,
    },
    /// No member hosted the entity's kind before the timeout. The message was not processed.
    #[cfg(feature = "entities")]
    #[error("{}", no_host_message(.kind))]
    NoHost {
        /// The entity kind.
        kind: String,
    },
    /// The entity's key is empty or longer than 512 bytes. This is a programming error.
    #[cfg(feature = "entities")]
    #[error("invalid entity key: {length} bytes long, expected 1 to 512")]
    Key {
        /// The length of the key in bytes.
        length: usize,
    },
    /// The entity's kind has hosts, but the entity could not be reached before the timeout. The
    /// message was not processed.
    #[cfg(feature = "entities")]
    #[error(
        "an entity of the kind `{}` is being moved, or its node is unreachable; see \
         `cluster().explain()` for details",
        crate::event::OneLine(.kind)
    )]
    #[doc(alias = "NoOwner")]
    NoHome {
        /// The entity kind.
        kind: String,
    },
    /// The ask failed. If several members were tried, this is the error for the last member.
    #[error(transparent)]
    Ask(#[from] AskError),
    /// This node has not reached its cluster since it started. The message was not processed.
    #[error("this node has not reached its cluster: {}", crate::event::OneLine(.why))]
    NoContact {
        /// The reason, such as the errors of the seeds.
        why: String,
    },
}

debug_in_words!(RouteError, RouteAskError);

impl RouteAskError {
    /// Returns whether a member may have processed the ask, or may still process it. See
    /// [`AskError::may_have_run`].
    #[must_use]
    pub fn may_have_run(&self) -> bool {
        matches!(self, Self::Ask(error) if error.may_have_run())
    }

    /// Returns whether the ask may have succeeded, so that a persistent entity may have stored its
    /// change. See [`AskError::may_have_succeeded`].
    #[must_use]
    pub fn may_have_succeeded(&self) -> bool {
        matches!(self, Self::Ask(error) if error.may_have_succeeded())
    }
}

#[cfg(feature = "entities")]
impl From<RouteError> for RouteAskError {
    fn from(error: RouteError) -> Self {
        match error {
            RouteError::Empty { group, only } => Self::Empty { group, only },
            RouteError::NoHost { kind } => Self::NoHost { kind },
            RouteError::Key { length } => Self::Key { length },
            RouteError::Tell(error) => Self::Ask(error.into()),
            RouteError::NoContact { why } => Self::NoContact { why },
        }
    }
}

#[cfg(feature = "entities")]
fn no_host_message(kind: &str) -> String {
    let kind = crate::event::OneLine(kind);
    format!(
        "no known member hosts entities of the kind `{kind}`; this node must be in the hosts' \
         cluster, be a client with its seeds, or send `via` a node that hosts them"
    )
}

fn restriction_suffix(restriction: &str) -> String {
    if restriction.is_empty() { String::new() } else { format!(" with {restriction}") }
}
