//! Admin queries and commands for the stored states of entities.
//!
//! Only a host of a kind has its store and its types, so any other member forwards the request to a
//! host. States are private data: they appear in responses, but never in a log or a history.

mod client;
#[cfg(feature = "entities")]
mod host;
#[cfg(not(feature = "entities"))]
#[path = "no_host.rs"]
mod host;
#[cfg(feature = "entities")]
mod replacement;
mod report;

use std::time::Duration;

use serde::{Deserialize, Serialize};

pub(super) use self::host::execute;
pub use self::report::{
    ListedRow, ListedState, RowFilter, RowListing, StateFilter, StateListing, StateReport,
    StateText,
};
use crate::address::Address;
use crate::event::OneLine;
use crate::node::Node;

/// A request that a host of the kind executes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StateRequest {
    pub(super) kind: String,
    pub(super) operation: Operation,
    /// Whether a member has chosen the receiver as a host. The request then travels no further.
    pub(super) is_routed: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Operation {
    Read(Read),
    /// The state, once it no longer has this version, or after [`CHANGE_WAIT`].
    NextState {
        key: String,
        version: u64,
    },
    Replace {
        key: String,
        version: u64,
        state: StateText,
        /// Whether the state may have keys that its type ignores.
        #[serde(default)]
        ignores_unknown_fields: bool,
    },
    Delete {
        key: String,
        version: u64,
    },
    Erase {
        key: String,
        version: u64,
    },
    Reindex,
}

/// The operations that the dashboard may request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Read {
    List(Box<StateFilter>),
    State {
        key: String,
    },
    Rows {
        key: String,
        collection: String,
        filter: Box<RowFilter>,
    },
    /// The stored messages of an entity, or the oldest stored messages of the kind.
    Pending {
        key: Option<String>,
    },
}

impl StateRequest {
    pub(super) fn new(kind: &str, operation: Operation) -> Self {
        Self { kind: kind.to_owned(), operation, is_routed: false }
    }

    /// Returns the host to which the request must be forwarded, or `None` to execute it here.
    pub(super) fn route(&mut self, node: &Node) -> Option<Address> {
        let was_routed = std::mem::replace(&mut self.is_routed, true);
        if was_routed { None } else { host::other_host(node.core(), &self.kind) }
    }

    pub(super) fn is_command(&self) -> bool {
        !matches!(self.operation, Operation::Read(_) | Operation::NextState { .. })
    }

    pub(super) fn is_long_poll(&self) -> bool {
        matches!(self.operation, Operation::NextState { .. })
    }

    /// Returns whether the response is a [`StateReport`] or a [`RowListing`].
    pub(super) fn returns_state(&self) -> bool {
        matches!(
            self.operation,
            Operation::Read(Read::State { .. } | Read::Rows { .. }) | Operation::NextState { .. }
        )
    }

    /// Describes a command for the log, or returns `None` for a query.
    pub(super) fn describe_command(&self, executor: &str) -> Option<String> {
        let kind = OneLine(&self.kind);
        Some(match &self.operation {
            Operation::Read(_) | Operation::NextState { .. } => return None,
            Operation::Replace { key, .. } => {
                format!("{executor} replaces the state of {kind}/{}", OneLine(key))
            }
            Operation::Delete { key, .. } => format!("{executor} purges {kind}/{}", OneLine(key)),
            Operation::Erase { key, .. } => format!("{executor} erases {kind}/{}", OneLine(key)),
            Operation::Reindex => format!("{executor} rebuilds the indexes of {kind}"),
        })
    }
}

/// Shortens a response that does not fit into a message of `limit` bytes. Field names go first, and
/// then the state. The version remains, which an operator needs to replace or delete the state.
pub(super) fn omit_oversized(response: String, limit: usize) -> String {
    if response.len() + LENGTH_BYTES <= limit {
        return response;
    }
    let listing = serde_json::from_str::<RowListing>(&response).ok();
    if let Some(mut listing) = listing.filter(|listing| !listing.rows.is_empty()) {
        for row in &mut listing.rows {
            row.fields = None;
        }
        return serde_json::to_string(&listing).unwrap_or(response);
    }
    let Ok(report) = serde_json::from_str::<StateReport>(&response) else { return response };
    let report = StateReport { hex_format: None, fields: None, accepts_fields: false, ..report };
    let response = serde_json::to_string(&report).unwrap_or(response);
    if response.len() + LENGTH_BYTES <= limit {
        return response;
    }
    let error = Some(format!(
        "the state's text has about {} bytes, which do not fit into a message of {limit} bytes \
         (`inbound.max_message`)",
        response.len()
    ));
    serde_json::to_string(&StateReport { state: None, error, ..report }).unwrap_or(response)
}

/// The maximum size of the length that precedes a response.
const LENGTH_BYTES: usize = 5;

/// How long a host waits for a state to change. It is short, so that a dead node is noticed soon.
pub(super) const CHANGE_WAIT: Duration = Duration::from_secs(3);
