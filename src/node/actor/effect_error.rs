//! The errors and limits of timers, pipes, reminders, posts, events and rows.

use crate::codec::{CodecError, DecodeError, RemoteMessage};
use crate::event::OneLine;
use crate::node::core::Core;

/// The error returned when a handler cannot start a timer or a pipe, stage an effect, or read an
/// outcome or a row.
///
/// A call that fails has no effect. The handler may continue, and its other effects still apply,
/// except after [`RowRead`](Self::RowRead) and [`Forgotten`](Self::Forgotten).
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EffectError {
    /// The actor is not an entity whose kind has a store.
    #[error(
        "reminders, posts and events require an entity with a store; call `persist_in` when \
         starting the kind, or `persist_keys_in` for a custom actor"
    )]
    NotPersistent,
    /// The kind has no journal for events of this type.
    #[error("no journal for events of type `{manifest}`; call `emits` when starting the kind")]
    NoJournal {
        /// The manifest of the event.
        manifest: &'static str,
    },
    /// The kind's journal for events of this type has been deleted.
    #[error("cannot emit to the journal `{journal}`, which has been deleted")]
    JournalDeleted {
        /// The name of the journal.
        journal: String,
    },
    /// The actor does not accept the message of its own timer, reminder or continuation.
    #[error("this actor does not accept messages of type `{manifest}`")]
    NotAccepted {
        /// The manifest of the message.
        manifest: &'static str,
    },
    /// The receiver of a post is known to use another store, or no store.
    #[error("cannot post to the entity kind `{kind}`, which is not persisted in the same store")]
    OtherStore {
        /// The kind of the receiver.
        kind: String,
    },
    /// The kind of a post's receiver is not a valid name, so no node can host it.
    #[error("invalid entity kind name `{kind}`")]
    Kind {
        /// The kind of the receiver.
        kind: String,
    },
    /// The key of a post's receiver is empty or longer than 512 bytes.
    #[error("invalid entity key: {length} bytes long, expected 1 to 512")]
    Key {
        /// The length of the key in bytes.
        length: usize,
    },
    /// The name of a timer or reminder is empty or longer than 128 bytes.
    #[error("invalid timer or reminder name: {length} bytes long, expected 1 to {MAX_NAME_BYTES}")]
    Name {
        /// The length of the name in bytes.
        length: usize,
    },
    /// A message exceeds 1 MiB, or the effects of one turn exceed 16 MiB.
    #[error("too large: {size} bytes (limit {limit})")]
    TooLarge {
        /// The size in bytes.
        size: usize,
        /// The maximum size in bytes.
        limit: usize,
    },
    /// The actor already has 1,024 timers or announcements, or the turn has already staged 1,024
    /// effects.
    #[error(
        "too many timers or announcements of one actor, or effects in one turn (limit {limit})"
    )]
    TooMany {
        /// The maximum number.
        limit: usize,
    },
    /// The actor already has as many pending pipes as its mailbox has capacity.
    #[error("too many pending pipes (limit {limit}, set by `inbound.mailbox_capacity`)")]
    TooManyPipes {
        /// The maximum number of piped futures whose output has not been handled.
        limit: usize,
    },
    /// An entity has started a pipe, an announcement, or a timer with a local message. None of
    /// these could move with the entity to another node.
    #[error(
        "an entity cannot use pipes, announcements or local messages; run the work as a task, and \
         give timers a registered message"
    )]
    InEntity,
    /// The message could not be encoded.
    #[error(transparent)]
    Encode(#[from] CodecError),
    /// `outcome` was called for a message that is not the continuation of a request or a task.
    #[error("the current message is not the continuation of a request or a task")]
    NoOutcome,
    /// A task has started a task or a request, and could never receive the outcome. If the attempt
    /// fails, the task gives up without a retry. If an older node has accepted such a call, the
    /// outcome is parked.
    #[error(
        "a task cannot start a task or a request, because it receives no outcome; start the next \
         step from the entity's continuation, or use `post`"
    )]
    InTask,
    /// The reply to a request, or the output of a task, is not of the expected type.
    #[error("failed to decode the outcome: {0}")]
    Decode(DecodeError),
    /// A row, or the message of a reminder or a continuation, can be encoded but not decoded, so
    /// the entity could never read it. An example is a skipped field in bincode.
    #[error("the message could not be decoded again: {0}")]
    Undecodable(CodecError),
    /// The kind has not declared a collection with this name and these types.
    #[error(
        "the kind has no collection `{}` with these types; declare it when starting the kind",
        OneLine(.name)
    )]
    UnknownCollection {
        /// The name of the collection.
        name: String,
    },
    /// The ID of a row is longer than 512 bytes.
    #[error("invalid row ID: {length} bytes long, expected at most 512")]
    RowId {
        /// The length of the ID in bytes.
        length: usize,
    },
    /// The entity has rows that were stored with another type of ID, which a read would miss.
    #[error("the collection `{}` has stored rows with another type of ID", OneLine(.name))]
    RowIdType {
        /// The name of the collection.
        name: String,
    },
    /// A collection has more rows than `clear` removes in one commit.
    #[error(
        "the collection `{}` has more than {limit} rows to clear; remove pages of rows in \
         several turns first",
        OneLine(.name)
    )]
    TooManyRows {
        /// The name of the collection.
        name: String,
        /// The maximum number of rows.
        limit: usize,
    },
    /// A stored row is not of the collection's type.
    #[error("failed to decode the row: {0}")]
    RowDecode(DecodeError),
    /// The store has failed, or another owner has changed the rows. The turn ends like a failed
    /// commit, even if the handler ignores this error.
    #[error("failed to read rows: {0}")]
    RowRead(String),
    /// The handler has put a row, set a reminder or started a timer after `forget`, which would
    /// delete it. The turn is rolled back, even if the handler ignores this error.
    #[error(
        "cannot add a row, a reminder or a timer after `forget`; to start over, reset the state \
         and `clear` the collections instead"
    )]
    Forgotten,
}

debug_in_words!(EffectError);

/// Validates the name of a timer or reminder.
pub(crate) fn check_name(name: &str) -> Result<(), EffectError> {
    match name.len() {
        1..=MAX_NAME_BYTES => Ok(()),
        length => Err(EffectError::Name { length }),
    }
}

/// Encodes the message of an effect, and checks its size. Returns the codec's name and the bytes.
pub(crate) fn encode_payload<M: RemoteMessage>(
    core: &Core,
    message: &M,
) -> Result<(&'static str, Vec<u8>), EffectError> {
    let (codec, payload) = core.encode_stored(message)?;
    check_size(&payload)?;
    Ok((codec, payload))
}

/// Checks the size of an effect's encoded message.
pub(crate) fn check_size(payload: &[u8]) -> Result<(), EffectError> {
    match payload.len() {
        0..=MAX_PAYLOAD_BYTES => Ok(()),
        size => Err(EffectError::TooLarge { size, limit: MAX_PAYLOAD_BYTES }),
    }
}

const MAX_NAME_BYTES: usize = 128;
pub(crate) const MAX_PAYLOAD_BYTES: usize = 1 << 20;
