//! Wire format of admin queries and commands.

use std::time::Duration;

use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use super::states::{Operation, StateRequest};
use crate::address::Address;
use crate::event::OneLine;
use crate::path::{ActorPath, PathError};
use crate::phrase;

/// A query, addressed either to the receiving node or to another node through the receiving node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct QueryRequest {
    /// The address of the target node, or `None` for the receiving node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) of: Option<String>,
    pub(super) question: Query,
    /// The original caller of a forwarded command, as claimed by the forwarding member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) by: Option<String>,
}

impl QueryRequest {
    /// Parses a query received by the node with the address `local_address`.
    ///
    /// Returns the query, together with its target if the target is another node. Returns an error
    /// message if the query is too long or invalid.
    pub(super) fn parse(
        text: &str,
        local_address: &Address,
    ) -> Result<(Option<Address>, Self), String> {
        let is_large_state = text.len() > MAX_QUERY_BYTES && is_about_states(text);
        let limit = if is_large_state { MAX_STATE_QUERY_BYTES } else { MAX_QUERY_BYTES };
        if text.len() > limit {
            return Err(format!("query exceeds the limit of {limit} bytes"));
        }
        let request: Self = serde_json::from_str(text).map_err(|error| {
            format!("tellwire {VERSION} {}: {}", phrase::UNKNOWN_QUERY, describe_json_error(&error))
        })?;
        let Some(target) = &request.of else { return Ok((None, request)) };
        let target: Address = target.parse().map_err(|error| format!("`{target}`: {error}"))?;
        Ok((Some(target).filter(|target| target != local_address), request))
    }

    /// Describes the caller for the log: the peer and, for a forwarded command, the original caller
    /// that the peer claims.
    pub(super) fn describe_caller(&self, peer: String) -> String {
        // Recordings are tracked per caller, so a peer must not be able to choose its name for a
        // query.
        match self.by.as_ref().filter(|_| self.question.is_command()) {
            Some(caller) => {
                let caller: String = caller.chars().take(MAX_CALLER_CHARS).collect();
                format!("{peer}, which claims to forward this for {}", OneLine(&caller))
            }
            None => peer,
        }
    }
}

/// An admin query or command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Query {
    /// The node's identity and its view of the cluster.
    Node,
    /// The diagnostics as lines of text.
    Problems,
    /// The node's active problems.
    Diagnostics,
    /// The other clusters known to the node, including clusters about to merge with the node's
    /// cluster.
    OtherClusters,
    /// The node's stores and journals.
    Stores,
    /// The whole explanation of the cluster, as text.
    Explain,
    Links,
    Groups,
    /// The node's metrics for each entity kind.
    Entities,
    /// The node that owns an entity.
    Home {
        kind: String,
        key: String,
    },
    Counts,
    /// The events after a given entry. Waits for an event if there is none.
    Events(Cursor),
    DeadLetters(Cursor),
    /// The messages that the association with a peer carries from now on. The recording ends when
    /// no caller polls any more.
    Messages {
        with: String,
        /// Whether to include the payloads, in addition to the type and size of each message.
        #[serde(default)]
        payloads: bool,
        since: Cursor,
    },
    /// The parked records of the node's journals, on which a follower has failed too often.
    SetAside,
    /// Retries all parked records of a journal, or only the record with the given number.
    TryAgain {
        journal: String,
        number: Option<u64>,
    },
    /// Stops retaining a journal's records for a follower that is permanently gone.
    Forget {
        journal: String,
        follower: String,
    },
    /// The stored messages of the entity `key`, or the parked messages of all entities of the kind.
    StoredMessages {
        kind: String,
        key: Option<String>,
    },
    /// Retries a parked message of an entity.
    RetryMessage {
        kind: String,
        id: u64,
    },
    /// Deletes a parked message of an entity.
    DiscardMessage {
        kind: String,
        id: u64,
    },
    /// Reads or changes stored states, at a host of their kind.
    States(StateRequest),
    /// The keys of a JSON message that the node's type ignores.
    IgnoredKeys {
        wire_name: String,
        message: String,
    },
    /// The link to the node's dashboard, if the node serves one.
    Dashboard,
    /// Requests an empty response.
    Ping,
    /// Leaves the cluster gracefully.
    Leave,
    /// Joins a cluster through the seeds, or forms a cluster if the node is the first seed.
    Join {
        seeds: Vec<String>,
    },
    /// Downs a member.
    Down {
        node: String,
        /// Whether the response should include warnings about the consequences. The released
        /// `Admin::down` clears the flag, and then accepts only `null`.
        #[serde(default)]
        warn: bool,
    },
}

impl Query {
    /// Returns whether the query is a command. A command has side effects, so the caller needs to
    /// know whether the node received the command.
    pub(super) fn is_command(&self) -> bool {
        // A recording does not count as a command, because a recording ends automatically.
        matches!(
            self,
            Self::Join { .. }
                | Self::Leave
                | Self::Down { .. }
                | Self::TryAgain { .. }
                | Self::Forget { .. }
                | Self::RetryMessage { .. }
                | Self::DiscardMessage { .. }
        ) || matches!(self, Self::States(request) if request.is_command())
    }

    /// Returns whether the query contains a state, which the error of a codec may quote.
    pub(super) fn has_state(&self) -> bool {
        matches!(self, Self::States(StateRequest { operation: Operation::Replace { .. }, .. }))
    }

    /// Returns whether the response waits for an event. The node can abandon such a response when
    /// the caller stops waiting; a command that has started still runs to completion.
    pub(super) fn is_long_poll(&self) -> bool {
        match self {
            Self::Events(since) | Self::DeadLetters(since) | Self::Messages { since, .. } => {
                since.wait_ms > 0
            }
            Self::Leave => true,
            Self::States(request) => request.is_long_poll(),
            _ => false,
        }
    }
}

/// The start position and the maximum wait of a long poll.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Cursor {
    /// The number of the last entry that the caller has seen, or `None` to get all retained
    /// entries.
    pub(super) after: Option<u64>,
    pub(super) wait_ms: u64,
}

impl Cursor {
    pub(super) fn wait(self) -> Duration {
        Duration::from_millis(self.wait_ms).min(MAX_POLL_WAIT)
    }
}

/// Returns whether a request is a [`Query::States`], without copying its content.
fn is_about_states(text: &str) -> bool {
    #[derive(Deserialize)]
    struct Request {
        question: Question,
    }
    #[derive(Deserialize)]
    #[serde(rename_all = "kebab-case")]
    enum Question {
        States(IgnoredAny),
    }
    matches!(serde_json::from_str(text), Ok(Request { question: Question::States(IgnoredAny) }))
}

/// Describes a JSON parse error by its position, without quoting any of the input.
pub(super) fn describe_json_error(error: &serde_json::Error) -> String {
    let problem = if error.is_data() { "unexpected type" } else { "invalid or incomplete JSON" };
    format!("{problem} at column {}", error.column())
}

/// Returns the path of the admin service on the node with the given address.
pub(super) fn admin_path(address: &Address) -> Result<ActorPath, PathError> {
    PATH.parse::<ActorPath>()?.at(address)
}

/// The local path of the admin service.
pub(super) const PATH: &str = crate::node::losses::ADMIN_PATH;
/// This node's tellwire version, which is included in the error for an unknown query.
pub(super) const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The maximum size of a query in bytes, which exceeds the size of the longest allowed seed list.
pub(super) const MAX_QUERY_BYTES: usize = 64 * 1024;
/// The maximum size in bytes of a query that may contain a new state.
const MAX_STATE_QUERY_BYTES: usize = 8 << 20;
/// The maximum length, in characters, of the name of a command's original caller. The name consists
/// of an address and a certificate's owner.
const MAX_CALLER_CHARS: usize = 300;
/// The maximum time that a long poll waits for a new entry.
const MAX_POLL_WAIT: Duration = Duration::from_secs(30);
