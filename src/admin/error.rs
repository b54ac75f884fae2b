//! The errors of admin queries, and their categories.
//!
//! A node reports a failed query as text, also if it has only forwarded the query. The category of
//! such an error follows from its [phrase], which is part of the protocol.

use crate::address::Address;
use crate::event::OneLine;
use crate::node::AskError;
use crate::phrase;

/// The error returned when an admin query or command fails.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AdminError {
    /// The node's admin service is disabled. To enable the service, the application must call
    /// [`NodeBuilder::admin`](crate::node::NodeBuilder::admin).
    #[error(
        "{node} takes no questions: the admin service is disabled; call `.admin(Peers::Trusted)` \
         on the node builder to enable it"
    )]
    Off {
        /// The address of the queried node.
        node: String,
    },
    /// The node's admin service does not accept requests from this caller.
    #[error(
        "{node} takes no questions from this node: the caller is not allowed by the node's \
         `.admin(…)` setting. With `Peers::Members`, query through a member; with \
         `Peers::Trusted`, you can also connect from the node's machine, or use a certificate or \
         the shared secret; `Peers::Authenticated` requires a certificate or the shared secret; \
         `Peers::named` requires a certificate with one of the listed names. A node that allows \
         anonymous clients never sees a client certificate, regardless of `.admin(…)`"
    )]
    NotAllowed {
        /// The address of the queried node.
        node: String,
    },
    /// The node answered with an error.
    #[error("{node}: {}", OneLine(.why))]
    Refused {
        /// The address of the queried node.
        node: String,
        /// The node's error message.
        why: String,
    },
    /// The node was unreachable or did not answer.
    #[error("{node}: {why}")]
    Ask {
        /// The address of the queried node.
        node: String,
        /// The underlying error.
        why: AskError,
    },
    /// The node did not confirm a command, so the command may or may not have run.
    #[error("{node}{}{}", phrase::MAY_BE_TAKEN, OneLine(.why))]
    Unknown {
        /// The address of the node that the command was sent to.
        node: String,
        /// The reason why there is no answer.
        why: String,
    },
    /// The response cannot be parsed. The response is from an incompatible version, or not from a
    /// tellwire admin service.
    #[error("{node} sent an unexpected response: {}", OneLine(.why))]
    Unreadable {
        /// The address of the queried node.
        node: String,
        /// The parse error.
        why: String,
    },
}

debug_in_words!(AdminError);

/// The category of an [`AdminError`], whether the query went to the node directly or through
/// another member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum AdminErrorKind {
    /// The node does not accept queries from the caller.
    NotAllowed,
    /// The node was not reached, or did not answer in time.
    Unreached,
    /// The node is shutting down.
    Stopping,
    /// The node runs a version that does not know the query.
    UnknownQuery,
    /// The command would have no effect, because it repeats the previous command.
    Repeated,
    /// The command may or may not have run.
    Indeterminate,
    /// Any other failure.
    Other,
}

impl AdminError {
    /// Returns the category of the error.
    #[must_use]
    pub fn kind(&self) -> AdminErrorKind {
        match self {
            Self::Off { .. } | Self::NotAllowed { .. } => AdminErrorKind::NotAllowed,
            Self::Ask { why: AskError::Unreached { why }, .. }
                if why.starts_with(phrase::NODE_STOPPED) =>
            {
                AdminErrorKind::Stopping
            }
            Self::Ask { .. } => AdminErrorKind::Unreached,
            Self::Refused { why, .. } => kind_of(why),
            Self::Unknown { .. } => AdminErrorKind::Indeterminate,
            Self::Unreadable { .. } => AdminErrorKind::Other,
        }
    }

    /// Returns the error message without its leading addresses, so that the same failure on several
    /// nodes yields the same text.
    #[must_use]
    pub fn reason(&self) -> String {
        let text = self.to_string();
        let is_prefix = |part: &&str| {
            let place = part.trim_start_matches("cannot reach ");
            place.contains("://") && !place.contains(' ')
                || place.parse::<std::net::SocketAddr>().is_ok()
                || phrase::NOT_REACHED.strip_suffix(": ") == Some(part)
        };
        let reason = Vec::from_iter(text.split(": ").skip_while(is_prefix)).join(": ");
        if reason.is_empty() { text } else { reason }
    }

    /// Creates an error from the message with which `node` failed a query.
    pub(super) fn from_reply(node: String, text: String) -> Self {
        match text.split_once(phrase::MAY_BE_TAKEN) {
            Some((node, why)) => Self::Unknown { node: node.to_owned(), why: why.to_owned() },
            None => Self::Refused { node, why: text },
        }
    }
}

/// Classifies the error message with which a node failed a query.
pub(super) fn kind_of(text: &str) -> AdminErrorKind {
    let forwarded = text.split_once(": ").filter(|(node, _)| node.parse::<Address>().is_ok());
    let unreached = forwarded.and_then(|(_, error)| error.strip_prefix(phrase::NOT_REACHED));
    match unreached {
        Some(reason) if reason.starts_with(phrase::NODE_STOPPED) => AdminErrorKind::Stopping,
        Some(_) => AdminErrorKind::Unreached,
        None if text.contains(phrase::TAKES_NO_QUESTIONS) => AdminErrorKind::NotAllowed,
        None if text.contains(phrase::UNKNOWN_QUERY) => AdminErrorKind::UnknownQuery,
        None if text.ends_with(phrase::REPEATED_JOIN) => AdminErrorKind::Repeated,
        None => AdminErrorKind::Other,
    }
}

/// Returns whether an entity kind has rejected a message because the message has no key.
#[must_use]
pub fn lacks_entity_key(error: &str) -> bool {
    error.ends_with(phrase::NO_ENTITY_KEY)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event::Reason;
    use crate::membership::machine::JoinError;

    const NODE: &str = "tcp://Shop@10.0.0.1:2551";

    #[test]
    fn error_keeps_its_kind_when_a_member_forwards_it() {
        let node = || NODE.to_owned();
        let unreached =
            |why: String| AdminError::Ask { node: node(), why: AskError::Unreached { why } };
        for (error, kind) in [
            (AdminError::Off { node: node() }, AdminErrorKind::NotAllowed),
            (AdminError::NotAllowed { node: node() }, AdminErrorKind::NotAllowed),
            (unreached(Reason::Unreachable.to_string()), AdminErrorKind::Unreached),
            (unreached(Reason::NodeStopped.to_string()), AdminErrorKind::Stopping),
            (
                AdminError::Unknown { node: node(), why: "late".into() },
                AdminErrorKind::Indeterminate,
            ),
            (
                AdminError::from_reply(node(), JoinError::AlreadyJoining.to_string()),
                AdminErrorKind::Repeated,
            ),
        ] {
            let forwarded = AdminError::from_reply("tcp://Shop@b:1".to_owned(), error.to_string());
            assert_eq!((error.kind(), forwarded.kind()), (kind, kind), "{error}");
        }
    }
}
