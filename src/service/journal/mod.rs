//! Journals: append-only logs of messages, on disk or in memory, with delivery to actors on any
//! node.
//!
//! ```text
//! append ─▶ store ─▶ Batch ─▶ actor on any node, one record at a time
//!             ▲                 │
//!             └─ offset ◀───────┘
//! ```
//!
//! A follower receives each record at least once and in order, even across crashes. Processing is
//! exactly once if the handler commits its effect and its offset in a single [`Transaction`].

mod abandoned;
mod deletion;
#[cfg(feature = "entities")]
mod emitter;
mod fold;
mod follow;
mod lease;
mod link;
mod missed;
mod naming;
mod parked;
mod pdu;
mod queue;
mod reads;
mod receive;
mod records;
#[cfg(feature = "entities")]
mod repair;
mod restored;
mod retry;
mod single_follower;
mod source;
mod status;
mod subscriptions;
mod sync;
mod tail;
mod transaction;
mod worker_group;

use std::any::TypeId;
use std::marker::PhantomData;
use std::sync::Arc;

#[cfg(feature = "admin")]
pub(crate) use self::abandoned::abandoned_followers;
#[cfg(feature = "entities")]
pub(crate) use self::emitter::Emitter;
pub use self::fold::Fold;
use self::follow::Target;
pub use self::follow::{FollowError, Follower, FollowerBuilder};
pub use self::parked::ParkedRecord;
#[cfg(feature = "admin")]
pub(crate) use self::parked::ParkedRecords;
use self::pdu::{Batch, BatchResult};
use self::receive::JournalReceiver;
pub use self::records::{Record, Records};
#[cfg(feature = "entities")]
pub use self::repair::StoredState;
#[cfg(any(feature = "metrics", feature = "page"))]
pub(crate) use self::status::DeliveryMode;
pub(crate) use self::status::DeliveryRegistry;
pub(super) use self::sync::SERVICE as SYNC_SERVICE;
pub use self::sync::{SyncBuilder, SyncError, SyncReport};
pub use self::tail::Tail;
pub use self::transaction::{Committed, Transaction};
use crate::codec::{CodecEntry, CodecError, CodecFault, DecodeError, RemoteMessage};
use crate::format;
use crate::node::core::Core;
use crate::node::diagnostics::check_round_trip;
use crate::node::hooks::ServicePlan;
use crate::node::{Node, NodeBuilder, Peers, RemoteRef};
use crate::service::group::Group;
use crate::service::redelivery::DEFAULT_MAX_ATTEMPTS;
pub use crate::store::Retention;
pub use crate::store::transfer::{CopyBuilder, CopyError, CopyPhase, CopyProgress, CopyReport};
use crate::store::{DELETED_FORMAT, FormatName, OpenJournal, Outcome, WriteOp};
#[doc(no_inline)]
pub use crate::store::{Store, StoreError};
#[cfg(feature = "entities")]
pub(crate) use crate::store::{Version, slot_of};

/// An append-only log of messages of type `M`, kept in a [`Store`]. Opened by [`Node::journal`].
///
/// Records are numbered from 1. With a file or database store, a record is durable when
/// [`append`](Self::append) returns. Read records with [`records`](Self::records) or
/// [`tail`](Self::tail), or have them delivered to actors on any node:
///
/// - [`follow`](Self::follow) delivers every record to an actor, in order.
/// - [`share`](Self::share) distributes the records over a group of workers.
///
/// # Delivery
///
/// Delivery is at least once. The journal stores each follower's offset and resumes from there
/// after a crash, so a record may arrive again. Make handlers idempotent, or commit the effect
/// together with the offset in a [`Transaction`].
///
/// # Failures
///
/// If the store fails, an append returns [`JournalError::Store`], and the record may or may not
/// have been written. Earlier records are unaffected, and the handle remains usable. A follower
/// retries a record that its actor fails to handle, and eventually [parks](Self::parked) the
/// record. See [`FollowerBuilder`].
///
/// # Lifetime and schemas
///
/// Cloning a `Journal` is cheap. The journal is open in this process while a handle, reader, fold
/// or follower of it exists, or while it is [open to syncs](Self::open_to). The node monitors only
/// open journals: keep a handle if it should report stalled followers and parked records.
///
/// Each record is stored with its writer's layout and [schema hash](RemoteMessage::SCHEMA).
/// A build with a changed type reads the record by name if the type declares `evolve`, or if the
/// hashes do not differ. Otherwise it gets [`JournalError::Unreadable`] for the record, and a
/// follower treats the record as undecodable.
///
/// # Limits
///
/// - A record must fit into `inbound.max_message` (16 MiB by default), less 8 KiB for framing. The
///   framing takes at most half of that setting. If the record's format is longer than half of the
///   room for framing, the excess counts towards the record's size.
/// - Up to 4,096 journals of one remote node deliver to this node concurrently. Other journals wait
///   their turn.
/// - Up to 65,536 writers can [sync](Self::sync) a journal.
/// - An [offset store](NodeBuilder::offset_store) keeps a limited number of positions.
///
/// # Examples
///
/// ```
/// use tellwire::Node;
/// use tellwire::node::Context;
/// use tellwire::Store;
///
/// #[tokio::main]
/// async fn main() -> Result<(), Box<dyn std::error::Error>> {
///     let node = Node::builder("Clinic").listen("tcp://127.0.0.1:0").start().await?;
///     let store = Store::in_memory(); // or `Store::open(path)?`, for durability
///     let visits = node.journal::<String>("visits", &store)?;
///     let number = visits.append(&"ada, 9:15".to_owned()).await?;
///     assert_eq!(number, 1);
///
///     node.spawn("/user/billing", async |visit: String, _: &mut Context| println!("{visit}"))?;
///     let billing = node.resolve(node.path("/user/billing")?)?;
///     let follower = visits.follow(&billing).named("billing").start()?;
///     assert!(follower.when_confirmed(number).await);
///     Ok(())
/// }
/// ```
pub struct Journal<M> {
    core: Arc<Core>,
    store: Store,
    name: Arc<str>,
    open: Arc<OpenJournal>,
    message: PhantomData<fn() -> M>,
}

/// An error from opening, writing or reading a journal.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum JournalError {
    /// The name is empty or longer than 1,024 bytes. This is a programming error.
    #[error("invalid journal name: {length} bytes long, expected 1 to 1024")]
    Name {
        /// The length of the name in bytes.
        length: usize,
    },
    /// A journal with this name contains messages of another type. This is a programming error.
    #[error("journal `{name}` contains messages of a type other than `{asked}`")]
    OtherType {
        /// The name of the journal.
        name: String,
        /// The manifest of the requested type.
        asked: &'static str,
    },
    /// The journal and the transaction belong to different stores. This is a programming error.
    #[error("journal `{name}` and the transaction belong to different stores")]
    OtherStore {
        /// The name of the journal.
        name: String,
    },
    /// The message could not be encoded.
    #[error(transparent)]
    Message(#[from] CodecError),
    /// The message is too large to be sent to a follower. The limit derives from the setting
    /// `inbound.max_message`.
    #[error("message too large: {size} bytes (limit {limit}, derived from `inbound.max_message`)")]
    TooLarge {
        /// The size of the encoded message in bytes.
        size: usize,
        /// The maximum size in bytes.
        limit: usize,
    },
    /// This program cannot decode a record. The record remains in the journal for other programs.
    #[error("record {number} is unreadable: {why}")]
    Unreadable {
        /// The number of the record.
        number: u64,
        /// The decoding error.
        why: DecodeError,
    },
    /// Records were deleted before a [`Fold`] had applied them, so the fold cannot continue.
    #[error(
        "records {first} to {last} were deleted before they were applied to the state; a fold \
         needs `Retention::All` or `UntilConfirmed`, and `records` reads the remaining records"
    )]
    Gone {
        /// The number of the first deleted record.
        first: u64,
        /// The number of the last deleted record.
        last: u64,
    },
    /// A [`Fold`] has no snapshot, and the state cannot be built because the first records are
    /// gone.
    #[error(
        "the fold `{name}` has no snapshot, and the records before {first} are gone; `adopt` a \
         snapshot of the same function (available: {adoptable:?}), or read the remaining records \
         with `records`"
    )]
    NoSnapshot {
        /// The name of the fold.
        name: String,
        /// The number of the journal's first record.
        first: u64,
        /// The names of up to 16 snapshots that the fold can [adopt](Fold::adopt).
        adoptable: Vec<String>,
    },
    /// A [`Fold`] stores no snapshots, because it has read fields or variants that this build does
    /// not know, and the retention policy would delete the records that the state is rebuilt from.
    #[error(
        "the fold `{name}` has read records with unknown fields or variants, and so cannot store a \
         snapshot before they expire; list removed fields in `ignore`, or deploy the newer build"
    )]
    UnknownFields {
        /// The name of the fold.
        name: String,
    },
    /// The snapshot of a [`Fold`] cannot be decoded, and the state cannot be rebuilt because the
    /// first records are gone.
    #[error("the snapshot `{name}` cannot be decoded and the state cannot be rebuilt: {why}")]
    Snapshot {
        /// The name of the fold.
        name: String,
        /// The decoding error.
        why: CodecFault,
    },
    /// The snapshot of a [`Fold`] was written with another schema hash, and the state cannot be
    /// rebuilt because the first records are gone. The snapshot is unchanged.
    #[error("the snapshot `{name}` is unreadable and the first records are gone: {why}")]
    SnapshotSchema {
        /// The name of the fold.
        name: String,
        /// The type and both hashes.
        why: DecodeError,
    },
    /// A [`Tail`] has ended, because the node has stopped or the tail has already reported the
    /// deletion of its journal.
    #[error("the tail has ended: the node has stopped or the journal was deleted")]
    Stopped,
    /// The store returned an error.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A stored state was to be replaced by a value of another type. Nothing was written.
    #[error(
        "the stored state is a `{stored}`, not a `{given}`; use `replace_type` to change its type"
    )]
    OtherState {
        /// The wire name of the stored state.
        stored: String,
        /// The manifest of the given value.
        given: &'static str,
    },
}

debug_in_words!(JournalError);

impl Node {
    /// Opens the journal `name` in `store`. A new journal is created by its first append.
    ///
    /// # Errors
    ///
    /// Returns [`JournalError`] if the name is empty or too long, if the journal has messages of
    /// another type, or if a later build could misread the type: a bincode type with an incomplete
    /// layout, or a Postcard type without a schema hash.
    pub fn journal<M: RemoteMessage>(
        &self,
        name: &str,
        store: &Store,
    ) -> Result<Journal<M>, JournalError> {
        if name.is_empty() || name.len() > MAX_NAME_BYTES {
            return Err(JournalError::Name { length: name.len() });
        }
        format::check_storable::<M>()?;
        // A deleted journal can be opened, so that an interrupted deletion can be completed.
        let format = store.backend().first_format(name);
        check_type::<M>(self.core(), name, format.as_ref().filter(|it| ***it != *DELETED_FORMAT))?;
        let core = Arc::clone(self.core());
        let name = Arc::from(name);
        let open = store.journals().open(&name, TypeId::of::<M>());
        let open = open.ok_or_else(|| type_mismatch::<M>(&name))?;
        let journal = Journal { core, store: store.clone(), name, open, message: PhantomData };
        DeliveryRegistry::of(&journal.core).add_store(store);
        abandoned::start_monitor(&journal.core);
        Ok(journal)
    }
}

impl NodeBuilder {
    /// Persists the offsets of this node's actors in the journals that they
    /// [follow](Journal::follow).
    ///
    /// The stored offsets prevent redelivery after both the journal's node and this node have
    /// crashed. If `store` is restored from a backup, the actors receive the records again that
    /// they handled since the backup.
    ///
    /// A node has one offset store, and fails to start if it is given two.
    ///
    /// # Limits
    ///
    /// The store keeps a separate *position* for each actor, journal and start of the journal's
    /// program.
    ///
    /// - The store keeps the positions for the last 10,000 starts of a journal's program. Older
    ///   records may be redelivered after [`remove_follower`](Journal::remove_follower).
    /// - An actor has up to about 130,000 positions, or 15,000 with the longest journal names.
    ///   Beyond that limit, the positions with the oldest records are dropped, with a log message.
    ///   The actor continues from its confirmed offset, and may receive a record again whose
    ///   confirmation was lost.
    /// - Positions written by transactions are never dropped, so they grow without bound. Accept
    ///   records for such an actor only from peers that you trust with its store.
    /// - A position includes the last 1,024 ranges of parked records that the actor has skipped.
    ///   Older parked records count as handled after `remove_follower` or a restore. In
    ///   PostgreSQL, each range also counts as a position.
    pub fn offset_store(self, store: &Store) -> Self {
        let store = store.clone();
        self.before_opening(move |node| {
            DeliveryRegistry::of(node.core()).add_store(&store);
            let receiver: Option<Arc<JournalReceiver>> = node.core().slots.get();
            receiver.map_or(Ok(()), |receiver| receiver.persist_in(&store))
        })
    }
}

impl<M: RemoteMessage> Journal<M> {
    /// Appends a message, and returns its record number once the record is durable. Concurrent
    /// appends share an fsync.
    ///
    /// # Errors
    ///
    /// Returns [`JournalError`] if the message cannot be encoded or is too large, if the journal
    /// has messages of another type, or if the store fails. After a store error, the record may
    /// still have been written.
    ///
    /// # Cancel safety
    ///
    /// This method is not cancel safe. If the future is dropped, the record may still be written,
    /// so appending the message again can create a duplicate. To retry without duplicates, use
    /// [`append_at`](Self::append_at) with the same number.
    pub async fn append(&self, message: &M) -> Result<u64, JournalError> {
        self.write(vec![self.append_op(message)?]).await
    }

    /// Appends several messages atomically. Returns the number of the last appended record, or 0 if
    /// `messages` is empty.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`append`](Self::append).
    ///
    /// # Cancel safety
    ///
    /// This method is not cancel safe. If the future is dropped, either all of the records are
    /// written or none.
    pub async fn append_all<'a>(
        &self,
        messages: impl IntoIterator<Item = &'a M>,
    ) -> Result<u64, JournalError>
    where
        M: 'a,
    {
        let ops: Result<Vec<_>, _> =
            messages.into_iter().map(|message| self.append_op(message)).collect();
        self.write(ops?).await
    }

    /// Appends a message only if the new record receives the number `number` (optimistic
    /// concurrency).
    ///
    /// Use this method when the message depends on a state that was folded from the records. Pass
    /// the number of the last record in the state, plus one.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError::Refused`] if another writer has appended in the meantime, in which
    /// case nothing was written. Otherwise, returns the same errors as [`append`](Self::append).
    pub async fn append_at(&self, number: u64, message: &M) -> Result<u64, JournalError> {
        let journal = Arc::clone(&self.name);
        self.write(vec![WriteOp::Expect { journal, number }, self.append_op(message)?]).await
    }

    /// Returns a reader that starts at the record number `from`.
    pub fn records(&self, from: u64) -> Records<M> {
        Records::new(self.clone(), from.saturating_sub(1))
    }

    /// Returns a builder for a follower that delivers every record, in order, to an actor on any
    /// node.
    ///
    /// A record is handled when the actor returns without an error, or when the actor has [taken
    /// and confirmed](crate::node::ReplyTo::confirm) the reply. The actor then receives the next
    /// record. After a failure, the actor receives the same record again.
    ///
    /// The follower needs a [name](FollowerBuilder::named) unless the actor's node has a fixed
    /// port on the loopback interface, or a local transport.
    pub fn follow(&self, actor: &RemoteRef) -> FollowerBuilder {
        self.follow_builder(Target::Actor(actor.clone()))
    }

    /// Returns a builder for a follower that distributes the records over a group of competing
    /// consumers.
    ///
    /// Each record goes to one member. An idle member receives the next records, and the unhandled
    /// records of a member that stops are reassigned.
    ///
    /// Order is preserved only as far as concurrent processing allows. After a crash, more records
    /// may be redelivered than with a single [follower](Self::follow). The handlers must be
    /// idempotent, and cannot use [`Transaction::handled`].
    ///
    /// # Scheduling
    ///
    /// Idle workers receive the next records in turn, and fast workers receive batches.
    ///
    /// - **Slow worker.** After 0.5 s, a worker finishes its current record and returns the rest of
    ///   its batch. If a worker hangs, or its supervisor keeps failing to restart the worker, its
    ///   records wait.
    /// - **Failing records.** When both new and failed records are waiting, each class gets half of
    ///   the workers' time. Once 4,096 failed records or 4 MiB are waiting, new records wait until
    ///   some are handled or parked.
    /// - **Failing worker.** A worker that fails eight new records in a row backs off for 0.1 s
    ///   after each failure, and receives the newest records until it succeeds. If other workers
    ///   are making progress, the log and `explain` name the failing worker, and also any worker
    ///   that does not accept the record type.
    /// - **Last attempt.** With `max_attempts` of two or more, a record's last attempt waits for a
    ///   healthier worker that has not yet tried the record, unless such workers are unreachable or
    ///   have been busy with the same records for a minute.
    /// - **Panics.** A worker that panics backs off for 0.1 s. By default, a kameo supervisor gives
    ///   up after five restarts in quick succession. If a singleton of another framework stops
    ///   itself, the record in its mailbox uses up an attempt, so set `max_attempts` to at least
    ///   two.
    pub fn share(&self, group: &Group) -> FollowerBuilder {
        self.follow_builder(Target::Group(group.clone()))
    }

    fn follow_builder(&self, target: Target) -> FollowerBuilder {
        let core = Arc::clone(&self.core);
        let store = self.store.clone();
        FollowerBuilder {
            core,
            store,
            journal: Arc::clone(&self.open),
            target,
            max_attempts: DEFAULT_MAX_ATTEMPTS,
            name: None,
            predecessor: naming::Predecessor::Unspecified,
        }
    }

    fn append_op(&self, message: &M) -> Result<WriteOp, JournalError> {
        let (codec, bytes) = self.core.encode_stored(message)?;
        let limit = max_record_bytes::<M>(&self.core);
        if bytes.len() > limit {
            return Err(JournalError::TooLarge { size: bytes.len(), limit });
        }
        check_round_trip(message, codec, M::MANIFEST, &bytes)?;
        let format = FormatName { codec, manifest: format::without_codec::<M>() };
        Ok(WriteOp::Append { journal: Arc::clone(&self.name), format, message: bytes })
    }

    /// Fails if the journal's records are of another type. With a shared store, the type is not
    /// known until the first read or write.
    async fn check_stored_type(&self) -> Result<(), JournalError> {
        let format = stored_format(&self.core, &self.store, &self.name).await?;
        // Close the journal, so that this handle does not prevent opening it with the correct type.
        check_type::<M>(&self.core, &self.name, format.as_ref()).inspect_err(|_| self.open.close())
    }

    async fn write(&self, ops: Vec<WriteOp>) -> Result<u64, JournalError> {
        self.check_stored_type().await?;
        match self.store.write(ops).await? {
            Outcome::Written(last) => Ok(last),
            // These outcomes occur only for other kinds of writes, such as transactions and syncs.
            Outcome::AlreadyHandled
            | Outcome::Refused { .. }
            | Outcome::Stale
            | Outcome::Merged { .. } => Ok(0),
        }
    }
}

impl<M> Journal<M> {
    /// Returns the number of the last record, or 0 if the journal is empty.
    ///
    /// With a shared store, the result is the last record that this node has seen. Other nodes may
    /// have appended [newer](Self::newest) records.
    ///
    /// Up to 1,024 closed journals of a shared store stay cached. If you open any other journal of
    /// such a store, the result is 0 until the first read or write.
    ///
    /// # Errors
    ///
    /// The signature allows a [`StoreError`], but the number comes from a cache, so this method
    /// currently does not fail.
    pub fn last(&self) -> Result<u64, StoreError> {
        Ok(self.store.backend().last(&self.name))
    }

    /// Returns the number of the last record appended by any node, or 0 if the journal is empty.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError`] if the store cannot be read.
    pub async fn newest(&self) -> Result<u64, StoreError> {
        let store = self.store.clone();
        let name = Arc::clone(&self.name);
        self.store
            .run_blocking(&self.core, move || store.backend().read_last(&name))
            .await
            .unwrap_or(Ok(0))
    }

    /// Sets the retention policy. Records that the policy does not retain are deleted within about
    /// a minute.
    ///
    /// The policy lasts until the store is closed, so call this method at every start. The policy
    /// outlives the handles of the journal. In PostgreSQL, closed journals are checked round-robin,
    /// 16 every 10 s, so deletion takes longer if hundreds of them have a policy.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError::Synced`] for [`Retention::UntilConfirmed`] if the journal is, or has
    /// been, [synced](Self::sync). Returns another [`StoreError`] if the store fails.
    pub async fn set_retention(&self, retention: Retention) -> Result<(), StoreError> {
        sync::retention::set_retention(&self.core, &self.store, &self.name, retention).await
    }

    /// Stops the follower with the given [name](Follower::name), and deletes its offset and its
    /// [parked records](Self::parked). Returns whether the journal knew the follower.
    ///
    /// Records are no longer [retained](Retention::UntilConfirmed) for the follower. If the
    /// follower is started again, it receives all records, except for those that its node's
    /// [offset store](NodeBuilder::offset_store) marks as handled.
    ///
    /// A running actor still handles the records that its node has already received. A follower
    /// that is started again also receives its parked records again, within the limits of its
    /// offset store.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError`] if the store cannot be written.
    pub async fn remove_follower(&self, follower: &str) -> Result<bool, StoreError> {
        self.store.forget(&self.name, follower).await
    }
}

/// Returns the format of the first record of a journal in a shared store. A local store has been
/// checked when the journal was opened, and returns `None` unless the journal was deleted.
async fn stored_format(
    core: &Core,
    store: &Store,
    journal: &Arc<str>,
) -> Result<Option<Arc<str>>, StoreError> {
    let tables = store.backend();
    if tables.is_deleted(journal) {
        return Ok(Some(DELETED_FORMAT.into()));
    } else if !store.capabilities().is_shared {
        return Ok(None);
    } else if let Some(format) = tables.first_format(journal) {
        return Ok(Some(format));
    }
    let reader = store.clone();
    let journal = Arc::clone(journal);
    let read = store.run_blocking(core, move || reader.backend().read_first_format(&journal)).await;
    Ok(read.transpose()?.flatten())
}

/// Returns the size of the largest record that fits into a message, together with its format.
fn max_record_bytes<M: RemoteMessage>(core: &Core) -> usize {
    let limit = core.settings.inbound.max_message;
    let framing = FRAMING_BYTES.min(limit / 2);
    // Half of the room for the framing is free for the format.
    let long_format = format::of::<M>().len().saturating_sub(framing / 2);
    limit.saturating_sub(framing + long_format)
}

/// Fails if the first record of a journal has a format that does not decode into `M`.
fn check_type<M: RemoteMessage>(
    core: &Core,
    journal: &str,
    format: Option<&Arc<str>>,
) -> Result<(), JournalError> {
    let Some(format) = format else { return Ok(()) };
    if **format == *DELETED_FORMAT {
        return Err(StoreError::Deleted { journal: journal.to_owned() }.into());
    }
    let entry = core.registry.find(format).or_else(|| M::ENTRY(format));
    if entry.map(CodecEntry::for_type::<M>).is_some_and(CodecEntry::decodes::<M>) {
        Ok(())
    } else {
        Err(type_mismatch::<M>(journal))
    }
}

fn type_mismatch<M: RemoteMessage>(journal: &str) -> JournalError {
    JournalError::OtherType { name: journal.to_owned(), asked: M::MANIFEST }
}

/// Returns a diagnostic for each local actor that has spent a long time on a record while other
/// records wait.
#[cfg(feature = "admin")]
pub(crate) fn slow_actors(core: &Core) -> Vec<crate::diagnostic::Diagnostic> {
    let receiver: Option<Arc<JournalReceiver>> = core.slots.get();
    receiver.map_or_else(Vec::new, |receiver| receiver.slow_actors(core))
}

impl<M> Clone for Journal<M> {
    fn clone(&self) -> Self {
        let core = Arc::clone(&self.core);
        let store = self.store.clone();
        let open = Arc::clone(&self.open);
        Self { core, store, name: Arc::clone(&self.name), open, message: PhantomData }
    }
}

debug_by!(Journal<M>, |journal| journal.name);

/// The service definition. Any peer may send batches, because each actor enforces its own
/// restriction on senders.
pub(super) const SERVICE: ServicePlan = ServicePlan {
    path: Some(follow::SERVICE_PATH),
    codecs: codecs![Batch, BatchResult],
    allowed_senders: Peers::Any,
    start: receive::start,
};

/// The part of the service that accepts the batches of named followers.
pub(super) const NAMED_SERVICE: ServicePlan = ServicePlan {
    path: None,
    codecs: codecs![pdu::NamedBatch],
    allowed_senders: Peers::Any,
    start: receive::start_named,
};

/// The maximum length of a journal name in bytes.
const MAX_NAME_BYTES: usize = 1_024;
/// The number of bytes reserved for framing when a record is sent.
const FRAMING_BYTES: usize = 8 * 1_024;

#[cfg(all(test, feature = "tcp"))]
mod tests;
