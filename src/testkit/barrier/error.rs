//! Errors of barrier controllers and participants.

use std::io;
use std::time::Duration;

use super::state::Arrivals;

/// An error from a barrier or from another request to the controller.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BarrierError {
    /// The controller is gone or was shut down. Do not retry.
    #[error("the controller is down")]
    ControllerDown,
    /// The controller did not answer within the request's timeout.
    #[error("the controller did not reply within {0:?}")]
    ControllerSilent(Duration),
    /// The timeout of a waiting node or of the controller elapsed before all nodes had arrived. The
    /// barrier remains failed.
    #[error("barrier {label} timed out in {arrivals}")]
    TimedOut {
        /// The label of the barrier.
        label: String,
        /// The arrived and missing nodes.
        arrivals: Arrivals,
    },
    /// A name, label, key or value contains invalid characters or is too long. This is a usage
    /// error, and nothing was sent.
    #[error(
        "cannot send {text:?}: names, labels and keys must be 1 to 64 characters of `A-Z a-z 0-9 \
         . _ / : -`, and values must be a single line"
    )]
    BadText {
        /// The invalid text.
        text: String,
    },
    /// The controller refused the request because the name is unknown or taken, or because a limit
    /// was reached.
    #[error("the controller refused the request: {reason}")]
    Refused {
        /// The reason given by the controller.
        reason: String,
    },
    /// The controller sent a line that violates the protocol.
    #[error("malformed line {line:?}")]
    Malformed {
        /// The line, truncated to 256 characters.
        line: String,
    },
    /// The controller reported that this node sent a line that violates the protocol.
    #[error("the controller reported a protocol violation: {reason}")]
    NotUnderstood {
        /// The reason given by the controller.
        reason: String,
    },
    /// The reply is well-formed, but does not match the request.
    #[error("unexpected reply {reply:?}")]
    Unexpected {
        /// The reply.
        reply: String,
    },
    /// The named node is not expected, or has not joined.
    #[error("node {name} has not joined")]
    NotThere {
        /// The name of the node.
        name: String,
    },
    /// The list of nodes is empty, is longer than
    /// [`max_nodes`](super::ControllerSettings::max_nodes), or contains duplicate names. This is a
    /// usage error.
    #[error("invalid list of {nodes} nodes: expected 1 to `max_nodes` distinct names")]
    Nodes {
        /// The number of names given.
        nodes: usize,
    },
    /// The operating system reported a socket error.
    #[error("the connection to the controller failed")]
    Io(#[from] io::Error),
}
