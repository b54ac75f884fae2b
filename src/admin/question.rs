//! The questions to a node, as they travel.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::address::Address;
use crate::compat::phrase;
use crate::event::OneLine;
use crate::path::{ActorPath, PathError};

/// A question, to the node that gets it or to another one through it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Asked {
    /// The address of the node that is meant; none for the one that gets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) of: Option<String>,
    pub(super) question: Question,
    /// Who has given it to the member that passes it on, as that member says.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) by: Option<String>,
}

impl Asked {
    /// Reads a question to the node with an address. Returns it with the other node that is meant,
    /// if one is; or says in words what is wrong with it.
    pub(super) fn read(text: &str, own: &Address) -> Result<(Option<Address>, Self), String> {
        if text.len() > LONGEST {
            return Err(format!("a question of more than {LONGEST} bytes"));
        }
        let asked: Self = serde_json::from_str(text).map_err(|error| {
            format!("tellwire {VERSION} {}: {}", phrase::UNKNOWN_QUERY, misread(&error))
        })?;
        let Some(of) = &asked.of else { return Ok((None, asked)) };
        let of: Address = of.parse().map_err(|error| format!("`{of}`: {error}"))?;
        Ok((Some(of).filter(|of| of != own), asked))
    }

    /// Returns who asks, for the log: the peer, and for whom it says that it does.
    pub(super) fn who(&self, peer: String) -> String {
        // Recordings are counted by who asks for them, which nobody may choose.
        match self.by.as_ref().filter(|_| self.question.is_order()) {
            Some(by) => {
                let by: String = by.chars().take(LONGEST_NAME).collect();
                format!("{peer}, which says that it passes this on for {}", OneLine(&by))
            }
            None => peer,
        }
    }
}

/// What is asked, or to be done.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Question {
    /// Who it is, and its cluster.
    Node,
    /// The diagnostics as lines of text, which is all that older clients understand.
    Problems,
    /// The node's active problems.
    Diagnostics,
    /// The other clusters that the node knows, including those about to merge with its own.
    OtherClusters,
    /// The node's stores and journals.
    Stores,
    /// The whole explanation of the cluster, as text.
    Explain,
    Links,
    Groups,
    /// What it has of each kind of entities.
    Entities,
    /// Which node has an entity.
    Home {
        kind: String,
        key: String,
    },
    Counts,
    /// What has happened since an entry; waits for something if there is nothing.
    Events(Since),
    DeadLetters(Since),
    /// What the association with a node carries from now on; recording ends when nobody asks any
    /// more.
    Messages {
        with: String,
        /// Whether the messages themselves are wanted, and not only what and how large they are.
        #[serde(default)]
        payloads: bool,
        since: Since,
    },
    /// The records that followers of its journals have failed with too often.
    SetAside,
    /// Give them those of a journal once more, or one of them.
    TryAgain {
        journal: String,
        number: Option<u64>,
    },
    /// Keep nothing of a journal any more for a follower that is gone for good.
    Forget {
        journal: String,
        follower: String,
    },
    /// Nothing but an answer.
    Ping,
    /// Leave the cluster in order.
    Leave,
    /// Join a cluster through these seeds, or form one if it is the first of them.
    Join {
        seeds: Vec<String>,
    },
    /// Declare a member dead.
    Down {
        node: String,
        /// Whether the answer is to say what comes of it; who does not ask for that expects none.
        #[serde(default)]
        warn: bool,
    },
}

impl Question {
    /// Returns whether the node does something, so that it matters if it got the question.
    pub(super) fn is_order(&self) -> bool {
        // A recording is no command, because it ends by itself.
        matches!(
            self,
            Self::Join { .. }
                | Self::Leave
                | Self::Down { .. }
                | Self::TryAgain { .. }
                | Self::Forget { .. }
        )
    }

    /// Returns whether the answer waits for something to happen. Who waits no more may be
    /// forgotten: what the node was told to do goes on.
    pub(super) fn waits(&self) -> bool {
        match self {
            Self::Events(since) | Self::DeadLetters(since) | Self::Messages { since, .. } => {
                since.wait_ms > 0
            }
            Self::Leave => true,
            _ => false,
        }
    }
}

/// From where on, and how long to wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Since {
    /// The number of the last entry that is known; none for all that is remembered.
    pub(super) after: Option<u64>,
    pub(super) wait_ms: u64,
}

impl Since {
    pub(super) fn wait(self) -> Duration {
        Duration::from_millis(self.wait_ms).min(LONGEST_WAIT)
    }
}

/// Says where JSON is not what was expected, without a word of what is there.
pub(super) fn misread(error: &serde_json::Error) -> String {
    let what = if error.is_data() { "another type was expected" } else { "it is no whole JSON" };
    format!("{what} at column {}", error.column())
}

/// Returns where the node at an address takes questions.
pub(super) fn path_at(address: &Address) -> Result<ActorPath, PathError> {
    PATH.parse::<ActorPath>()?.at(address)
}

/// Where a node takes questions.
pub(super) const PATH: &str = crate::node::losses::QUESTIONS;
/// The version of this node, which says so where it does not know a question.
pub(super) const VERSION: &str = env!("CARGO_PKG_VERSION");
/// Bytes of a question: more than as many seeds as there may be.
const LONGEST: usize = 64 * 1024;
/// Letters of who has given an order: an address, and the owner of a certificate.
const LONGEST_NAME: usize = 300;
/// How long a question waits for something to happen, at most.
const LONGEST_WAIT: Duration = Duration::from_secs(30);
