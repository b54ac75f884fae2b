//! The error type of [`Network`](super::Network) operations.

use crate::address::Address;
use crate::node::StartError;

/// The error returned when a network operation fails. A failed operation changes nothing.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NetworkError {
    /// The caller specified a node index that does not exist.
    #[error("node {node} does not exist; the network has {nodes} nodes")]
    NoSuchNode {
        /// The zero-based node index.
        node: usize,
        /// The number of nodes in the network.
        nodes: usize,
    },
    /// The caller specified an address that belongs to no node of this network.
    #[error("{address} is not in this network")]
    UnknownAddress {
        /// The unknown address.
        address: Address,
    },
    /// The node has crashed and must be restarted first.
    #[error("node {node} has crashed")]
    Crashed {
        /// The node's index.
        node: usize,
    },
    /// The caller specified the same node for both ends of a link.
    #[error("node {node} has no link to itself")]
    SameNode {
        /// The node's index.
        node: usize,
    },
    /// The caller listed a node in two groups of a partition.
    #[error("node {node} is in two groups")]
    InTwoGroups {
        /// The node's index.
        node: usize,
    },
    /// The requested node count is outside the range from 1 to [`MAX_NODES`](super::MAX_NODES).
    #[error("a network cannot have {nodes} nodes")]
    Size {
        /// The requested node count.
        nodes: usize,
    },
    /// The caller set a field of [`Conditions`](super::Conditions) to a value outside its range.
    #[error("condition `{what}` is out of range; see its documentation for the valid range")]
    OutOfRange {
        /// The name of the field.
        what: &'static str,
    },
    /// A node failed to start.
    #[error(transparent)]
    Start(#[from] StartError),
}
