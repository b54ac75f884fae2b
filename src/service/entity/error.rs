//! The errors of starting a kind and of reading its states, and the reporting of later failures.

use std::fmt::Display;

use crate::codec::DecodeError;
use crate::diagnostic::{Code, Diagnostic, Subject};
use crate::event::{OneLine, Reason};
use crate::node::core::Core;
use crate::node::{AskError, RegisterError};
use crate::path::PathError;
use crate::service::routing::RouteAskError;
use crate::service::singleton::NEEDS_MEMBERS_FILE;

/// The error returned when an entity kind cannot be started on this node. Nothing was started.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EntitiesError {
    /// The kind has already been started on this node.
    #[error("entity kind `{kind}` is already started on this node")]
    Taken {
        /// The name of the kind.
        kind: String,
    },
    /// The name of the kind is not a valid path segment.
    #[error("invalid entity kind name: {0}")]
    Name(#[from] PathError),
    /// The shard count is not a power of two from 16 to 16,384.
    #[error("invalid shard count {shards}; expected a power of two from 16 to 16384")]
    Shards {
        /// The requested shard count.
        shards: u16,
    },
    /// `tasks_of`, `remembered`, `takes_over_after`, `emits`, `schedule`, `readable`, `index`,
    /// `collection` or `max_state_bytes` was used without
    /// [`persist_in`](crate::entity::EntitiesBuilder::persist_in).
    #[error(
        "entity kind `{kind}` has no store, which tasks, `remembered`, `takes_over_after`, \
         `emits`, `schedule`, `readable`, `index`, `collection` and `max_state_bytes` require; \
         call `persist_in` as well, or `persist_keys_in` for a custom actor"
    )]
    #[doc(alias = "NotPersistent")]
    NotKept {
        /// The name of the kind.
        kind: String,
    },
    /// The kind has a state, but neither
    /// [`persist_in`](crate::entity::EntitiesBuilder::persist_in) nor
    /// [`in_memory`](crate::entity::EntitiesBuilder::in_memory) was called.
    #[error(
        "entity kind `{kind}` has a state that would not be stored; call `persist_in`, or \
         `in_memory` if the states may be lost when their hosts stop"
    )]
    StateNotStored {
        /// The name of the kind.
        kind: String,
    },
    /// `persist_in` was called for custom actors, or for the actors of another framework.
    #[error(
        "`persist_in` cannot store the fields of the actors of entity kind `{kind}`; implement \
         `PersistentEntity`, or call `persist_keys_in` to store only keys and effects"
    )]
    NoState {
        /// The name of the kind.
        kind: String,
    },
    /// A later build could misread the stored states, because their type has an incomplete layout
    /// in bincode, or no schema hash in Postcard.
    #[error("entity kind `{kind}` cannot store its state: {why}")]
    StateType {
        /// The name of the kind.
        kind: String,
        /// The type and the remedy.
        why: crate::codec::CodecError,
    },
    /// The kind's store is a file and the node may join other nodes, but
    /// [`only_host`](crate::entity::EntitiesBuilder::only_host) was not called.
    #[error(
        "entity kind `{kind}` is stored in a file, which the other members of the cluster cannot \
         use; use PostgreSQL, or host the kind on one node only and call `only_host` there"
    )]
    NotOnlyHost {
        /// The name of the kind.
        kind: String,
    },
    /// The kind runs in another store, or the cluster or this store remembers that it did. The
    /// refusal lasts until [`Store::reclaim_kind`](crate::Store::reclaim_kind) is called.
    #[error(
        "entity kind `{kind}` runs or has run in another store than this node's; check that the \
         store's disk is mounted or its URL is right, and that no other node hosts the kind in \
         another store; to choose a store that is refused, stop the hosts of both and run \
         `tellwire store reclaim STORE {kind}`; both stores keep their states"
    )]
    SecondHost {
        /// The name of the kind.
        kind: String,
    },
    /// The node advertises an address beyond loopback, and would forget its cluster in a restart.
    /// The entities could then run in two clusters.
    #[error("the entities of kind `{kind}` {NEEDS_MEMBERS_FILE}")]
    NoMembersFile {
        /// The name of the kind.
        kind: String,
    },
    /// A journal that was passed to `emits` is not in the kind's store.
    #[error("entity kind `{kind}` and its journal `{journal}` must be in the same store")]
    OtherStore {
        /// The name of the kind.
        kind: String,
        /// The name of the journal.
        journal: String,
    },
    /// A schedule that was passed to `schedule` is invalid.
    ///
    /// The schedule does not recur, repeats a key, or has an invalid key or message.
    #[error("invalid schedule for the key `{key}` of entity kind `{kind}`: {reason}")]
    Schedule {
        /// The name of the kind.
        kind: String,
        /// The key of the entity.
        key: String,
        /// What is wrong with the schedule.
        reason: String,
    },
    /// The kind's mailbox could not be registered on this node.
    #[error(transparent)]
    Register(RegisterError),
    /// This node has stopped.
    #[error("this node has stopped")]
    Stopped,
    /// An index that was passed to `index` is invalid.
    #[error("invalid index `{}` of entity kind `{kind}`: {reason}", OneLine(.name))]
    Index {
        /// The name of the kind.
        kind: String,
        /// The name of the index.
        name: String,
        /// What is wrong with the index.
        reason: String,
    },
    /// The store that was passed to `persist_in` was opened read-only.
    #[error("entity kind `{kind}` cannot use a read-only store; open the store for writing")]
    ReadOnlyStore {
        /// The name of the kind.
        kind: String,
    },
    /// A collection that was passed to `collection` is invalid, or its stored rows have another
    /// type of ID.
    #[error("invalid collection `{}` of entity kind `{kind}`: {reason}", OneLine(.name))]
    Collection {
        /// The name of the kind.
        kind: String,
        /// The name of the collection.
        name: String,
        /// What is wrong with the collection.
        reason: String,
    },
}

/// The error returned by `read`, `read_rows`, `observe` and `find`.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// The host has started the kind without `readable`.
    #[error("the states of this kind are private; call `persist_in` and `readable` on its hosts")]
    NotReadable,
    /// No host has declared an index with this name.
    #[error("the kind has no index `{}`; declare it with `index` on the hosts", OneLine(.0))]
    UnknownIndex(String),
    /// The index with this name does not cover all states yet, or holds the values of another
    /// function. Try again later.
    #[error(
        "the index `{}` is being built, or differs between the hosts; see `explain`",
        OneLine(.0)
    )]
    IndexBuilding(String),
    /// The query has a condition or a direction, but no index.
    #[error("`equals`, `prefix`, `range` and `reverse` require a query with an index")]
    NeedsIndex,
    /// This node observes too many keys, or too many reads are waiting at the host.
    #[error("too many queries or reads are waiting, or too many keys are observed")]
    TooMany,
    /// The store has kept failing until the timeout, most recently with this message.
    #[error("failed to read the store: {}", OneLine(.0))]
    Store(String),
    /// This node cannot decode the stored state, or the state does not fit into a message.
    #[error("failed to decode the stored state: {0}")]
    Decode(#[from] DecodeError),
    /// No host has answered in time, the key is invalid, or `only_from` excludes this node.
    #[error(transparent)]
    Route(#[from] RouteAskError),
    /// The cursor is from a page of another query.
    #[error(
        "the cursor belongs to another query; keep the kind, the index, `equals`, `prefix` and \
         the direction for all pages"
    )]
    CursorMismatch,
    /// The host has not declared a collection with this name.
    #[error("the kind has no collection `{}`; declare it on the hosts", OneLine(.0))]
    UnknownCollection(String),
    /// The collection with this name has rows whose IDs are of another type.
    #[error("the collection `{}` has stored rows with another type of ID", OneLine(.0))]
    RowIdType(String),
}

debug_in_words!(EntitiesError, ReadError);

/// Returns whether a failed ask may have reached its entity.
pub(crate) fn may_have_run(error: &RouteAskError) -> bool {
    // A node that stops fails its own pending asks with this reason.
    error.may_have_run() || *error == AskError::Failed(Reason::NodeStopped).into()
}

/// Reports a failure of an entity of this kind. The detail distinguishes the occurrences.
pub(crate) fn report(core: &Core, kind: &str, code: Code, message: &str, detail: impl Display) {
    let problem = Diagnostic::new(code, Subject::entities(kind), message);
    core.diagnostics().report(problem.on_node(core.address()).with_detail(detail));
}
