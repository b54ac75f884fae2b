//! Sync: two stores exchange what the other one lacks of a journal, also after weeks apart, or by
//! way of a third one.
//!
//! ```text
//! caller                                         node there
//!   │ ── Greet: how far I have each part ─────────► │
//!   │ ◄────────── how far it has each ───────────── │
//!   │ ── Exchange: records it lacks ──────────────► │  stores them, and then
//!   │ ◄────────── records that I lack ───────────── │  answers; again, until neither lacks any
//! ```
//! The node there remembers nothing of a session, so whatever ends one, the next one goes on there.

mod delta;
mod forks;
mod noted;
mod pdu;
mod serve;
mod session;

use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use self::pdu::{SyncAnswer, SyncPdu};
use self::serve::Opened;
use self::session::Session;
use super::Journal;
use super::versions::v1_entry;
use crate::address::Address;
use crate::codec::{CodecEntry, Origin, RemoteMessage};
use crate::event::OneLine;
use crate::node::Peers;
use crate::node::door::ServicePlan;
use crate::store::StoreError;

/// A sync that is to begin: await it.
#[must_use = "it begins when it is awaited"]
pub struct Syncing {
    session: Session,
}

/// What a sync has brought.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Synced {
    /// Records that the other store lacked.
    pub sent: u64,
    /// Records that this store lacked.
    pub received: u64,
    /// Bytes that went there, with all that frames them; what the transport adds is not counted.
    pub bytes_sent: u64,
    /// Bytes that came from there, counted in the same way.
    pub bytes_received: u64,
    /// The time that it took.
    pub took: Duration,
    /// Whether the bound on the bytes ended it, and more is to be exchanged.
    pub is_exhausted: bool,
}

/// Why a sync has failed. What was exchanged before that stays, and the next one goes on there.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SyncError {
    /// The node there has not [opened](Journal::open_to) the journal to this one.
    #[error("{peer} has not opened its journal `{}` to this node (`open_to`)", OneLine(journal))]
    Closed {
        /// The node.
        peer: Address,
        /// The journal.
        journal: String,
    },
    /// The journal has messages of another type there.
    #[error(
        "the journal `{journal}` has messages of one type here and of another one at {peer}: one of \
         the two takes no `{}`",
        OneLine(.message)
    )]
    OtherType {
        /// The node.
        peer: Address,
        /// The journal.
        journal: String,
        /// The format that one of them does not take.
        message: String,
    },
    /// The bound on the bytes is too small for anything to pass, now or in a later sync.
    #[error("a sync of at most {max} bytes brings nothing: the next record needs some {needed}")]
    Budget {
        /// The bound.
        max: u64,
        /// What it has to be: exact once the size of the next record is known, and else an
        /// estimate.
        needed: u64,
    },
    /// The other node was not reached, was lost, or cannot go on.
    #[error("the sync with {peer} has failed: {}", OneLine(.why))]
    Failed {
        /// The node.
        peer: Address,
        /// What has happened.
        why: String,
    },
    /// The store of this node has failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

debug_in_words!(SyncError);

impl<M: RemoteMessage> Journal<M> {
    /// Lets other nodes sync with this journal, for as long as this node runs. Nobody may before.
    pub fn open_to(&self, peers: Peers) {
        if let Some(opened) = self.core.slots.get::<Opened>() {
            opened.open(&self.open, &self.store, peers, CodecEntry::decodes::<M>);
        }
    }

    /// Exchanges with another node what either lacks of the journal of this name.
    ///
    /// ```standalone_crate
    /// # use tellwire::Node;
    /// # use tellwire::node::Peers;
    /// # use tellwire::service::journal::Store;
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let hub = Node::builder("Clinic").listen("tcp://127.0.0.1:0").start().await?;
    /// # let site = Node::builder("Clinic").listen("tcp://127.0.0.1:0").start().await?;
    /// hub.journal::<String>("visits", &Store::in_memory())?.open_to(Peers::Any);
    ///
    /// let visits = site.journal::<String>("visits", &Store::in_memory())?;
    /// visits.append(&"ada, 9:15".to_owned()).await?;
    /// let done = visits.sync(&hub.address()).max_bytes(64 * 1024).await?;
    /// assert_eq!((done.sent, done.received, done.is_exhausted), (1, 0, false));
    /// # Ok(()) }
    /// ```
    pub fn sync(&self, peer: &Address) -> Syncing {
        let (core, journal) =
            (Arc::clone(&self.core), (self.store.clone(), Arc::clone(&self.name)));
        let session = Session::new(core, journal, peer.clone(), CodecEntry::decodes::<M>);
        Syncing { session }
    }
}

impl Syncing {
    /// Ends the sync before more than so many bytes pass, in both directions together. Then
    /// [`Synced::is_exhausted`] is true, and the next sync goes on there.
    pub fn max_bytes(mut self, bytes: u64) -> Self {
        self.session.max = Some(bytes);
        self
    }
}

impl IntoFuture for Syncing {
    type Output = Result<Synced, SyncError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    /// Cancel safe: what has arrived by then stays.
    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.session.run())
    }
}

debug_by!(Syncing, |it| with: it.session.peer);

/// The service, as nodes start it. Each journal says to whom it is [open](Journal::open_to).
pub(crate) const SERVICE: ServicePlan =
    ServicePlan { path: None, codecs: CODECS, from: Peers::Any, start: serve::start };

static CODECS: &[CodecEntry] = &[
    CodecEntry::new::<SyncPdu>(Origin::new(file!(), line!(), module_path!())),
    CodecEntry::new::<SyncAnswer>(Origin::new(file!(), line!(), module_path!())),
    v1_entry::<SyncPdu>(Origin::new(file!(), line!(), module_path!())),
    v1_entry::<SyncAnswer>(Origin::new(file!(), line!(), module_path!())),
];
