//! The messages that read and edit stored states.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Payload;
use super::query::{Cursor, Fingerprint, Selection};
use super::rows::{ReadRows, RowSelection};
use crate::codec::{Bincode, RemoteMessage};

/// A read of committed states. It is sent to the path of a kind, with the key of an entity.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Read {
    /// The wire names of the states that the caller accepts. `codec:` stands for all its manifests.
    pub(crate) accepted: Vec<String>,
    pub(crate) subject: Subject,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Subject {
    State,
    /// The state, once it no longer has this version. Only the owner waits for that, and for at
    /// most [`LONG_POLL`].
    Change {
        version: u64,
    },
    Page {
        selection: Selection,
        max_bytes: usize,
    },
    /// Travels as a [`ReadRows`].
    #[serde(skip)]
    Rows(RowSelection),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ReadAnswer {
    State(Versioned),
    Page(Rows),
    Unchanged,
    /// The host does not own the entity, or is leaving.
    Moved,
    Refused(Refusal),
}

/// The errors that a host reports for a read.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Refusal {
    NotReadable,
    /// A gateway has forwarded the read to a node without entities. This build never sends the
    /// refusal, but the indices of the variants are part of the wire format.
    UnknownManifest,
    UnknownIndex(String),
    IndexBuilding(String),
    NeedsIndex,
    TooMany,
    Store(String),
    /// Only a [`ReadRows`] gets this answer.
    UnknownCollection(String),
}

/// A state with the version of its stored form. A missing state has the version 0.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Versioned {
    pub(crate) version: u64,
    pub(crate) state: Option<Payload>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Rows {
    pub(crate) rows: Vec<Row>,
    pub(crate) has_more: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Row {
    /// The value in the index, or nothing if the query uses no index.
    pub(crate) value: Vec<u8>,
    pub(crate) key: String,
    pub(crate) state: Payload,
}

/// A change that a host asks the owner of an entity to make between two turns.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Edit {
    pub(crate) kind: String,
    pub(crate) key: String,
    pub(crate) action: Action,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Action {
    /// Briefly starts no turn, so that a `Replace` can succeed on a busy entity.
    Hold,
    Replace {
        version: u64,
        state: Payload,
    },
    Purge {
        version: Option<u64>,
    },
    /// Travels as an [`Erase`].
    #[serde(skip)]
    Erase {
        version: Option<u64>,
    },
}

/// A purge that also detaches the requests and tasks that the entity has sent.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Erase {
    pub(crate) kind: String,
    pub(crate) key: String,
    pub(crate) version: Option<u64>,
}

/// An edit from a node that does not host the kind. It is sent to the path of the kind, with the
/// key of an entity, and any host passes it on to the owner.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum EditRequest {
    Action(Action),
    /// Stands for [`Action::Erase`], which has no encoding.
    Erase,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum EditAnswer {
    Done,
    /// The state has another version.
    Conflict,
    /// Nothing has changed.
    Failed(String),
    /// The change may be stored.
    InDoubt(String),
    /// Only an [`EditRequest`] gets this answer.
    NotEditable,
}

impl From<ReadRows> for Read {
    fn from(ReadRows { accepted, selection }: ReadRows) -> Self {
        Self { accepted, subject: Subject::Rows(selection) }
    }
}

impl Action {
    /// Returns whether the action may be sent again after its answer was lost.
    pub(crate) fn is_repeatable(&self) -> bool {
        matches!(self, Self::Hold | Self::Purge { version: None } | Self::Erase { version: None })
    }
}

impl Rows {
    /// Returns a page with an ID of no type, which the caller reports as `RowIdType`.
    pub(crate) fn of_another_type() -> Self {
        let state = Payload::from((String::new(), Vec::new()));
        Self { rows: vec![Row { value: Vec::new(), key: String::new(), state }], has_more: false }
    }

    /// Returns the position of the next page, if there is one.
    pub(crate) fn next(&self, query: Fingerprint) -> Option<Cursor> {
        let last = self.rows.last().filter(|_| self.has_more)?;
        Some(Cursor { value: last.value.clone(), key: last.key.clone(), origin: Some(query) })
    }

    /// Returns an empty last page if `limit` is 0.
    ///
    /// Such a read still takes place, so that it fails like any other.
    pub(crate) fn emptied_if_zero(self, limit: usize) -> Self {
        if limit == 0 { Self { rows: Vec::new(), has_more: false } } else { self }
    }
}

impl RemoteMessage for Read {
    const MANIFEST: &'static str = "tellwire.v1.Read";
    type Codec = Bincode;
}

impl RemoteMessage for ReadAnswer {
    const MANIFEST: &'static str = "tellwire.v1.ReadAnswer";
    type Codec = Bincode;
}

impl RemoteMessage for Edit {
    const MANIFEST: &'static str = "tellwire.v1.Edit";
    type Codec = Bincode;
}

impl RemoteMessage for Erase {
    const MANIFEST: &'static str = "tellwire.v1.Erase";
    type Codec = Bincode;
}

impl RemoteMessage for EditRequest {
    const MANIFEST: &'static str = "tellwire.v1.EditRequest";
    type Codec = Bincode;
}

impl RemoteMessage for EditAnswer {
    const MANIFEST: &'static str = "tellwire.v1.EditAnswer";
    type Codec = Bincode;
}

/// How long an owner waits for a change. It bounds the delay of a change that bypasses the owner.
pub(crate) const LONG_POLL: Duration = Duration::from_secs(10);
