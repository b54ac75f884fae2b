//! The errors of tells and asks to groups and entities.

use crate::node::{AskError, TellError};

/// Why a message was not told to any member of a group.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AnyError {
    /// There is no member, as far as this node knows.
    #[error("nobody is in the group `{group}`{}", narrowed(.only))]
    Empty {
        /// The name of the group.
        group: String,
        /// What it was narrowed to: roles, a data centre; empty if it was not.
        only: String,
    },
    /// It is for an entity, and no member runs any of its kind, as far as this node knows.
    #[cfg(feature = "entities")]
    #[error("{}", no_host(.kind))]
    NoHost {
        /// The kind.
        kind: String,
    },
    /// It is for an entity whose key is empty, or longer than 512 bytes; the caller's fault.
    #[cfg(feature = "entities")]
    #[error("the key of the entity has {length} bytes, and may have 1 to 512")]
    Key {
        /// Its length in bytes.
        length: usize,
    },
    /// It was refused, by some members or the only one; this is what the last one answered.
    #[error(transparent)]
    Tell(#[from] TellError),
}

/// Why an ask to any member of a group has no reply.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AskAnyError {
    /// There is no member, as far as this node knows, and nothing was done.
    #[error("nobody is in the group `{group}`{}", narrowed(.only))]
    Empty {
        /// The name of the group.
        group: String,
        /// What it was narrowed to: roles, a data centre; empty if it was not.
        only: String,
    },
    /// It is the group of a singleton, which did not run in that time; nothing was done.
    /// [`Cluster::explain`](crate::node::Cluster::explain) says why.
    #[error("the singleton `{name}` runs nowhere; `cluster().explain()` says why")]
    RunsNowhere {
        /// Its name.
        name: String,
    },
    /// It is for an entity, and no member ran any of its kind in that time; nothing was done.
    #[cfg(feature = "entities")]
    #[error("{}", no_host(.kind))]
    NoHost {
        /// The kind.
        kind: String,
    },
    /// It is for an entity whose key is empty, or longer than 512 bytes; the caller's fault.
    #[cfg(feature = "entities")]
    #[error("the key of the entity has {length} bytes, and may have 1 to 512")]
    Key {
        /// Its length in bytes.
        length: usize,
    },
    /// It is for an entity that could not be reached in that time, while others of its kind run;
    /// nothing was done.
    #[cfg(feature = "entities")]
    #[error(
        "an entity of the kind `{}` moves, or its node is lost; `cluster().explain()` says more",
        crate::event::OneLine(.kind)
    )]
    NoHome {
        /// The kind.
        kind: String,
    },
    /// What became of the ask to the last member.
    #[error(transparent)]
    Ask(#[from] AskError),
}

debug_in_words!(AnyError, AskAnyError);

impl AskAnyError {
    /// Returns whether a member may have processed the ask, or may still do so: as
    /// [`AskError::may_have_run`].
    #[must_use]
    pub fn may_have_run(&self) -> bool {
        matches!(self, Self::Ask(why) if why.may_have_run())
    }
}

#[cfg(feature = "entities")]
impl From<AnyError> for AskAnyError {
    fn from(why: AnyError) -> Self {
        match why {
            AnyError::Empty { group, only } => Self::Empty { group, only },
            AnyError::NoHost { kind } => Self::NoHost { kind },
            AnyError::Key { length } => Self::Key { length },
            AnyError::Tell(why) => Self::Ask(why.into()),
        }
    }
}

#[cfg(feature = "entities")]
fn no_host(kind: &str) -> String {
    let kind = crate::event::OneLine(kind);
    format!(
        "no member runs entities of the kind `{kind}`, as far as this node knows: it has to be in \
         their cluster, or go `via` a node that runs them"
    )
}

fn narrowed(only: &str) -> String {
    if only.is_empty() { String::new() } else { format!(" with {only}") }
}
