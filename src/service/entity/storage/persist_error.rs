//! The errors of reads and commits. They become text only in a reply, a dead letter or a log.

use std::fmt;

use crate::phrase;
use crate::store::StoreError;

/// The reason why a state could not be read or written.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PersistError {
    /// The store has failed, with this message.
    #[error("{0}")]
    Failed(String),
    /// The store has failed during a commit, which may have been stored anyway.
    #[error(fmt = write_in_doubt)]
    InDoubt(String),
    /// The turn was cancelled during its commit, which may have been stored anyway.
    #[error(
        "the entity left this node before the store confirmed the commit{}",
        phrase::MAY_BE_STORED
    )]
    Cancelled,
    /// The store has rejected the content of a commit. Nothing was written.
    #[error("{0}")]
    Rejected(String),
    /// The codec or an index function has failed on the state. Nothing was written.
    #[error("failed to persist the state: {0}")]
    Unencodable(String),
    /// The shard has been claimed with this later epoch.
    #[error("another node has taken over the entity")]
    Fenced(u64),
    /// The stored state or a stored message has changed since the last read. Nothing was written.
    #[error("the stored state changed since the entity read it")]
    Stale,
}

impl PersistError {
    pub(crate) fn from_store(error: StoreError) -> Self {
        match error {
            StoreError::Refused { highest } => Self::Fenced(highest),
            error => Self::Failed(error.to_string()),
        }
    }

    /// Marks a failure of the store as that of a commit, whose outcome is unknown.
    pub(crate) fn of_commit(self) -> Self {
        if let Self::Failed(text) = self { Self::InDoubt(text) } else { self }
    }

    /// Returns whether the content is at fault, so that a retry would fail too.
    pub(crate) fn is_rejection(&self) -> bool {
        matches!(self, Self::Rejected(_) | Self::Unencodable(_))
    }
}

/// Ends the message with the phrase by which callers recognize an unknown outcome. A long message
/// is shortened, because the phrase would otherwise be cut off on its way to the caller.
fn write_in_doubt(text: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    let mut ends = text.char_indices().map(|(index, _)| index);
    let (text, _) = text.split_at(ends.find(|end| *end > MAX_ERROR_BYTES).unwrap_or(text.len()));
    let suffix = if phrase::says_outcome_is_unknown(text) { "" } else { phrase::MAY_BE_STORED };
    write!(f, "{text}{suffix}")
}

const MAX_ERROR_BYTES: usize = 900;
