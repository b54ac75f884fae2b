//! Journals: append-only records of messages that must not be lost, on disk or in memory, and
//! actors anywhere that follow them.
//!
//! ```text
//! append ─▶ store ─▶ Batch ─▶ actor of another node, one record after the other
//!             ▲                        │
//!             └── how far it has come ◀┘
//! ```
//! A follower gets each record at least once and in order, whatever crashes. It is done exactly
//! once where the effect and the position are one [`Transaction`].

mod aside;
mod fold;
mod follow;
mod missed;
mod outflows;
mod pdu;
mod queue;
mod reach;
mod reads;
mod receive;
mod records;
#[cfg(feature = "entities")]
mod repair;
mod restored;
mod retry;
mod share;
mod source;
mod subscriptions;
mod sync;
mod transaction;
mod turn;
mod unfed;
mod versions;

use std::any::TypeId;
use std::marker::PhantomData;
use std::sync::Arc;

pub use self::aside::SetAside;
#[cfg(feature = "admin")]
pub(crate) use self::aside::Shelf;
pub use self::fold::Fold;
use self::follow::Who;
pub use self::follow::{Follow, FollowError, Follower};
pub(crate) use self::outflows::Outflows;
#[cfg(any(feature = "metrics", feature = "page"))]
pub(crate) use self::outflows::Passing;
use self::pdu::{Batch, Handled};
use self::receive::Followed;
pub use self::records::{Record, Records};
#[cfg(feature = "entities")]
pub use self::repair::StoredState;
pub(super) use self::sync::SERVICE as SYNC_SERVICE;
pub use self::sync::{SyncError, Synced, Syncing};
pub use self::transaction::{Committed, Transaction};
#[cfg(feature = "admin")]
pub(crate) use self::unfed::unfed;
use crate::codec::{
    Codec, CodecEntry, CodecError, CodecFault, DecodeError, Origin, RemoteMessage, encode,
};
use crate::format;
use crate::node::core::Core;
use crate::node::door::ServicePlan;
use crate::node::{Node, NodeBuilder, Peers, RemoteRef};
use crate::service::group::Group;
pub use crate::store::{Keep, Store, StoreError};
use crate::store::{OpenJournal, Outcome, Step};
#[cfg(feature = "entities")]
pub(crate) use crate::store::{Version, slot_of};

/// An append-only log of messages of type `M`, kept in a [`Store`]. Opened by [`Node::journal`].
///
/// Records are numbered from 1. With a file or database store, a record is durable when
/// [`append`](Self::append) returns. Read records with [`records`](Self::records), or have them
/// delivered to actors on any node:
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
/// # Lifetime and schemas
///
/// Cheap to clone. The journal is open in this process while a handle, reader, fold or follower of
/// it exists, or while it is [open to syncs](Self::open_to). The node monitors only open journals:
/// keep a handle if it should report stalled followers and parked records.
///
/// Each record is stored with the [schema hash](RemoteMessage::SCHEMA) of its writer. A program
/// with another hash for that manifest gets [`JournalError::Unreadable`] for the record, and a
/// follower treats it as undecodable. Nothing is compared if either program has no hash.
///
/// # Examples
///
/// ```
/// use tellwire::Node;
/// use tellwire::node::Context;
/// use tellwire::service::journal::Store;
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
///     let follower = visits.follow(&billing).start()?;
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

/// Why a journal could not be opened, written or read.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum JournalError {
    /// A name that is empty, or longer than 1 024 bytes; the caller's fault.
    #[error("the name of the journal has {length} bytes, and may have 1 to 1024")]
    Name {
        /// Its length in bytes.
        length: usize,
    },
    /// A journal of that name has messages of another type; the caller's fault.
    #[error("the journal `{name}` has messages of another type than `{asked}`")]
    OtherType {
        /// The name.
        name: String,
        /// The manifest of the type that was asked for.
        asked: &'static str,
    },
    /// The journal is in another store than the transaction; the caller's fault.
    #[error("the journal `{name}` is in another store than the transaction")]
    OtherStore {
        /// The name.
        name: String,
    },
    /// A message that cannot be encoded.
    #[error(transparent)]
    Message(#[from] CodecError),
    /// A message that is too large to be sent to a follower (`inbound.max_message`).
    #[error("the message has {size} bytes, and may have {limit} (`inbound.max_message`)")]
    TooLarge {
        /// Its size.
        size: usize,
        /// The bound.
        limit: usize,
    },
    /// A record that this program cannot read. It stays for others.
    #[error("record {number} is unreadable: {why}")]
    Unreadable {
        /// Its number.
        number: u64,
        /// What is wrong with it.
        why: DecodeError,
    },
    /// Records that were removed before a [`Fold`] has had them.
    #[error("records {first} to {last} were removed before the state had them")]
    Gone {
        /// The first one.
        first: u64,
        /// The last one.
        last: u64,
    },
    /// The kept state of a [`Fold`] cannot be read, and the first records are gone.
    #[error("the state `{name}` cannot be read, nor be folded anew: {why}")]
    Snapshot {
        /// Its name.
        name: String,
        /// What is wrong with it.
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
    /// What the store says.
    #[error(transparent)]
    Store(#[from] StoreError),
}

debug_in_words!(JournalError);

impl Node {
    /// Opens a journal of a store; the first record makes it.
    ///
    /// # Errors
    /// [`JournalError`]; nothing was opened.
    pub fn journal<M: RemoteMessage>(
        &self,
        name: &str,
        store: &Store,
    ) -> Result<Journal<M>, JournalError> {
        if name.is_empty() || name.len() > MAX_NAME {
            return Err(JournalError::Name { length: name.len() });
        }
        check_type::<M>(self.core(), name, store.tables().first_format(name).as_ref())?;
        let (core, name) = (Arc::clone(self.core()), Arc::from(name));
        let open = store.journals().open(&name, TypeId::of::<M>());
        let open = open.ok_or_else(|| other_type::<M>(&name))?;
        let journal = Journal { core, store: store.clone(), name, open, message: PhantomData };
        Outflows::of(&journal.core).add_store(store);
        unfed::watch(&journal.core);
        Ok(journal)
    }
}

impl NodeBuilder {
    /// Keeps in a store how far the actors of this node have come in the journals that they
    /// [follow](Journal::follow), so that they do not get the same records again when both nodes
    /// have crashed, and do get again what the store lacks after it was put back from a backup.
    pub fn positions(self, store: &Store) -> Self {
        let store = store.clone();
        self.before_opening(move |node| {
            Outflows::of(node.core()).add_store(&store);
            let followed: Option<Arc<Followed>> = node.core().slots.get();
            followed.into_iter().for_each(|followed| followed.keep_in(&store));
            Ok(())
        })
    }
}

impl<M: RemoteMessage> Journal<M> {
    /// Appends a message, and returns its number once it is durable. Appends of many tasks at a
    /// time share the wait for the disk. Not cancel safe: it may be written all the same.
    ///
    /// # Errors
    /// [`JournalError`]; after one of the store, it may be written all the same.
    pub async fn append(&self, message: &M) -> Result<u64, JournalError> {
        self.write(vec![self.step(message)?]).await
    }

    /// Appends messages, all or none, and returns the number of the last one; 0 if there are none.
    ///
    /// # Errors
    /// As for [`append`](Self::append).
    pub async fn append_all<'a>(
        &self,
        messages: impl IntoIterator<Item = &'a M>,
    ) -> Result<u64, JournalError>
    where
        M: 'a,
    {
        let steps: Result<Vec<_>, _> = messages.into_iter().map(|it| self.step(it)).collect();
        self.write(steps?).await
    }

    /// Appends a message if the next record has this number: for who folds a state from the
    /// records, and decides by that what to append. `number` is one higher than that of the last
    /// record in the state.
    ///
    /// # Errors
    /// As for [`append`](Self::append); [`StoreError::Refused`] if others have appended meanwhile:
    /// then nothing was written.
    pub async fn append_at(&self, number: u64, message: &M) -> Result<u64, JournalError> {
        let journal = Arc::clone(&self.name);
        self.write(vec![Step::Expect { journal, number }, self.step(message)?]).await
    }

    /// Returns the records from this number on.
    pub fn records(&self, from: u64) -> Records<M> {
        Records::new(self.clone(), from.saturating_sub(1))
    }

    /// Begins to have an actor get each record, on whatever node it is.
    ///
    /// A record is handled when the actor has returned, without an error, or has [taken and
    /// confirmed](crate::node::ReplyTo::confirm) it. It gets the next one then, and the same one
    /// again after a failure.
    pub fn follow(&self, actor: &RemoteRef) -> Follow {
        self.followed_by(Who::Actor(actor.clone()))
    }

    /// Begins to have each record handled by one member of a group: whoever has done its part gets
    /// the next ones, and what a member has not handled when it ends goes to another one.
    ///
    /// The order is kept as far as several members at a time allow. After a crash, more records may
    /// come again than with a single [follower](Self::follow).
    pub fn share(&self, group: &Group) -> Follow {
        self.followed_by(Who::Group(group.clone()))
    }

    fn followed_by(&self, who: Who) -> Follow {
        let (core, store) = (Arc::clone(&self.core), self.store.clone());
        Follow { core, store, journal: Arc::clone(&self.open), who, tries: TRIES }
    }

    fn step(&self, message: &M) -> Result<Step, JournalError> {
        let mut bytes = Vec::new();
        encode(message, &mut bytes)?;
        let limit = self.core.settings.inbound.max_message.saturating_sub(MARGIN);
        if bytes.len() > limit {
            return Err(JournalError::TooLarge { size: bytes.len(), limit });
        }
        let format = (M::Codec::NAME, format::manifest_with_hashes::<M>());
        Ok(Step::Append { journal: Arc::clone(&self.name), format, message: bytes })
    }

    /// Refuses the journal if its records are of another type; where nodes share a store, that is
    /// not known before the first one is read or written.
    async fn check(&self) -> Result<(), JournalError> {
        let tables = self.store.tables();
        if tables.shared().is_none() {
            return Ok(());
        }
        let mut format = tables.first_format(&self.name);
        if format.is_none() {
            let (store, name) = (self.store.clone(), Arc::clone(&self.name));
            let read = self.store.block(&self.core, move || store.first_format(&name)).await;
            format = read.transpose()?.flatten();
        }
        // It must not keep out the right one.
        check_type::<M>(&self.core, &self.name, format.as_ref()).inspect_err(|_| self.open.close())
    }

    async fn write(&self, steps: Vec<Step>) -> Result<u64, JournalError> {
        self.check().await?;
        match self.store.write(steps).await? {
            Outcome::Written(last) => Ok(last),
            // Only a transaction handles records, and only a sync merges.
            Outcome::WasHandled
            | Outcome::Refused { .. }
            | Outcome::Stale
            | Outcome::Merged { .. } => Ok(0),
        }
    }
}

impl<M> Journal<M> {
    /// Returns the number of the last record; 0 if there is none. In a store that nodes share, it
    /// is the last one that this node has seen: others may have appended [newer](Self::newest)
    /// ones.
    ///
    /// # Errors
    /// [`StoreError`].
    pub fn last(&self) -> Result<u64, StoreError> {
        Ok(self.store.tables().last(&self.name))
    }

    /// Returns the number of the last record, whoever has appended it; 0 if there is none.
    ///
    /// # Errors
    /// [`StoreError`].
    pub async fn newest(&self) -> Result<u64, StoreError> {
        let (store, name) = (self.store.clone(), Arc::clone(&self.name));
        self.store.block(&self.core, move || store.newest(&name)).await.unwrap_or(Ok(0))
    }

    /// Sets which records are kept from now on, until the store is closed: call it at each start.
    /// Others are removed within a minute or so.
    ///
    /// The policy outlives the handles of the journal. In PostgreSQL, closed journals are checked
    /// in turns, 16 every 10 s, so removal takes longer if hundreds of them have a policy.
    ///
    /// # Errors
    /// [`StoreError`].
    pub async fn keep(&self, keep: Keep) -> Result<(), StoreError> {
        let journal = Arc::clone(&self.name);
        self.store.write(vec![Step::Keep { journal, keep }]).await.map(drop)
    }

    /// Forgets how far a follower has come, by its [name](Follower::name), and ends its following:
    /// so nothing is [kept](Keep::UntilConfirmed) for it, and if it is told to follow again, it
    /// gets all records, but for those that the [store](NodeBuilder::positions) of its node says it
    /// has handled. Returns whether the journal knew it. What was [set aside](Self::set_aside) for
    /// it is removed.
    ///
    /// # Errors
    /// [`StoreError`].
    pub async fn forget(&self, follower: &str) -> Result<bool, StoreError> {
        self.store.forget(&self.name, follower).await
    }
}

/// Fails if the first record of a journal has a format that does not decode into `M`.
fn check_type<M: RemoteMessage>(
    core: &Core,
    journal: &str,
    format: Option<&Arc<str>>,
) -> Result<(), JournalError> {
    let Some(format) = format else { return Ok(()) };
    let entry = core.registry.find(format).or_else(|| M::ENTRY(format));
    if entry.is_some_and(CodecEntry::decodes::<M>) { Ok(()) } else { Err(other_type::<M>(journal)) }
}

fn other_type<M: RemoteMessage>(journal: &str) -> JournalError {
    JournalError::OtherType { name: journal.to_owned(), asked: M::MANIFEST }
}

/// Says which actors of a node have had a record of a journal for long, while others wait.
#[cfg(feature = "admin")]
pub(crate) fn slow_actors(core: &Core) -> Vec<crate::diagnostic::Diagnostic> {
    let followed: Option<Arc<Followed>> = core.slots.get();
    followed.map_or_else(Vec::new, |followed| followed.slow(core))
}

impl<M> Clone for Journal<M> {
    fn clone(&self) -> Self {
        let (core, store) = (Arc::clone(&self.core), self.store.clone());
        let open = Arc::clone(&self.open);
        Self { core, store, name: Arc::clone(&self.name), open, message: PhantomData }
    }
}

debug_by!(Journal<M>, |it| it.name);

/// The service, as nodes start it. Each actor says whose records it takes.
pub(super) const SERVICE: ServicePlan = ServicePlan {
    path: Some(follow::SERVICE_PATH),
    codecs: CODECS,
    from: Peers::Any,
    start: receive::start,
};

static CODECS: &[CodecEntry] = &[
    CodecEntry::new::<Batch>(Origin::new(file!(), line!(), module_path!())),
    versions::v1_entry::<Batch>(Origin::new(file!(), line!(), module_path!())),
    CodecEntry::new::<Handled>(Origin::new(file!(), line!(), module_path!())),
];

/// Bytes in the name of a journal.
const MAX_NAME: usize = 1_024;
/// How often a record is tried by default: an hour long.
const TRIES: u32 = 370;
/// Bytes that a record needs beside its message on its way.
const MARGIN: usize = 8 * 1_024;

#[cfg(all(test, feature = "tcp"))]
mod tests;
