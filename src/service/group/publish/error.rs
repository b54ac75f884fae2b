//! The errors of publishing and subscribing.

use crate::node::TellError;

/// The error returned when a message cannot be published. Nothing was sent.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PublishError {
    /// The name of the group is empty, or longer than 512 bytes.
    #[error("invalid group name: the name has {length} bytes, and must have 1 to 512")]
    Name {
        /// The length of the name in bytes.
        length: usize,
    },
    /// The message cannot be encoded, or is too large.
    #[error(transparent)]
    Message(#[from] TellError),
    /// This node is a client, and 4 MiB of its messages are waiting to be sent to a member.
    #[error("too many published messages are waiting to be sent to a cluster member")]
    Full,
    /// This node is a client that the members do not allow to publish.
    #[error("{NOT_ALLOWED}")]
    NotAllowed,
    /// This node has stopped, or has left its cluster for good.
    #[error("this node has stopped, or has left its cluster")]
    Stopped,
}

/// The error returned when a subscription cannot begin, or the labels of a group cannot be read.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SubscribeError {
    /// The name of the group is empty, or longer than 512 bytes.
    #[error("invalid group name: the name has {length} bytes, and must have 1 to 512")]
    Name {
        /// The length of the name in bytes.
        length: usize,
    },
    /// The label is longer than 256 bytes.
    #[error("invalid label: the label has {length} bytes, and may have at most 256")]
    Label {
        /// The length of the label in bytes.
        length: usize,
    },
    /// This node or its relay has reached `publish.max_subscription_bytes`.
    #[error("too many groups and labels are subscribed (`publish.max_subscription_bytes`)")]
    TooMany,
    /// This node is a client that the members do not allow to subscribe.
    #[error("{NOT_ALLOWED}")]
    NotAllowed,
    /// This node is a client, and no member has answered within 10 s.
    #[error("no cluster member was reached: {why}")]
    Unreached {
        /// The cause of the last failure.
        why: String,
    },
    /// An entity has tried to be present, although its label could not move with it to another
    /// node.
    #[error("an entity cannot be present in a group; give the label to an actor or a subscription")]
    InEntity,
    /// This node has stopped, or has left its cluster for good.
    #[error("this node has stopped, or has left its cluster")]
    Stopped,
}

debug_in_words!(PublishError, SubscribeError);

impl SubscribeError {
    pub(super) fn unreached(why: impl ToString) -> Self {
        Self::Unreached { why: why.to_string() }
    }
}

const NOT_ALLOWED: &str = "the cluster does not allow this client to subscribe or publish; start \
                           the members with `allow_subscribers`";
