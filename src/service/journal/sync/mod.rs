//! Offline sync (anti-entropy): two stores exchange the records of a journal that the other store
//! lacks. Stores can sync after weeks without contact, or indirectly through a third store.
//!
//! Each writer appends to its own *part* of the journal, and a version vector lists the last record
//! that a store has of each part.
//!
//! ```text
//! caller                                      serving node
//!   │ ── Greet: version vector ───────────────► │
//!   │ ◄── Greeted: version vector ───────────── │
//!   │ ── Exchange: records the server lacks ──► │  stores the records before answering
//!   │ ◄── Exchanged: records the caller lacks ─ │  repeated until neither side lacks any
//! ```
//!
//! The serving node keeps no session state, so the next sync resumes wherever an interrupted sync
//! ended.

mod delta;
mod forks;
mod pdu;
pub(super) mod retention;
mod server;
mod session;
mod tracker;

use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use self::pdu::{SyncAnswer, SyncPdu};
use self::server::SyncServer;
use self::session::Session;
use super::Journal;
use crate::address::Address;
use crate::codec::{CodecEntry, RemoteMessage};
use crate::event::OneLine;
use crate::node::Peers;
use crate::node::hooks::ServicePlan;
use crate::store::StoreError;

/// A sync that has not started yet. Await this value to run the sync.
#[must_use = "a sync does nothing unless it is awaited"]
pub struct SyncBuilder {
    session: Session,
}

/// The statistics of a successful sync.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct SyncReport {
    /// The number of records sent to the other store.
    pub sent: u64,
    /// The number of new records received from the other store.
    pub received: u64,
    /// The number of bytes sent, including framing but excluding transport overhead.
    pub bytes_sent: u64,
    /// The number of bytes received, including framing but excluding transport overhead.
    pub bytes_received: u64,
    /// The duration of the sync.
    pub took: Duration,
    /// Whether the sync ended at the byte limit, with records left to exchange.
    pub is_exhausted: bool,
}

/// An error from a sync. Records that were exchanged before the error are kept, and the next sync
/// resumes from there.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SyncError {
    /// The peer has not [opened](Journal::open_to) the journal to this node.
    #[error("{peer} has not opened its journal `{}` to this node (`open_to`)", OneLine(journal))]
    Closed {
        /// The address of the peer.
        peer: Address,
        /// The name of the journal.
        journal: String,
    },
    /// The journal has different message types on the two nodes.
    #[error(
        "the journal `{journal}` has different message types on this node and on {peer}: one of \
         the nodes does not accept `{}`",
        OneLine(.message)
    )]
    OtherType {
        /// The address of the peer.
        peer: Address,
        /// The name of the journal.
        journal: String,
        /// The format that one of the nodes does not accept.
        message: String,
    },
    /// The byte limit is too small to transfer any record. Later syncs with the same limit will
    /// fail too.
    #[error(
        "the sync limit of {max} bytes is too small: the next record needs about {needed} bytes"
    )]
    Budget {
        /// The limit in bytes.
        max: u64,
        /// The required limit in bytes. The value is exact if the size of the next record is known,
        /// and an estimate otherwise.
        needed: u64,
    },
    /// The peer was unreachable, the link was lost, or the peer could not continue.
    #[error("the sync with {peer} failed: {}", OneLine(.why))]
    Failed {
        /// The address of the peer.
        peer: Address,
        /// A description of the failure.
        why: String,
    },
    /// The store of this node has failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

debug_in_words!(SyncError);

impl<M: RemoteMessage> Journal<M> {
    /// Allows `peers` to sync with this journal for as long as this node runs. By default, no peer
    /// may sync.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError::Synced`] if the journal has the policy
    /// [`UntilConfirmed`](super::Retention::UntilConfirmed). The journal then stays closed.
    pub fn open_to(&self, peers: Peers) -> Result<(), StoreError> {
        retention::claim_sync(&self.store, &self.name)?;
        if let Some(server) = self.core.slots.get::<SyncServer>() {
            server.open(&self.open, &self.store, peers, CodecEntry::decodes::<M>);
        }
        Ok(())
    }

    /// Syncs this journal with the journal of the same name on `peer`. Each side receives the
    /// records that it lacks. The sync fails if the journal has the policy
    /// [`UntilConfirmed`](super::Retention::UntilConfirmed).
    ///
    /// Records from the same writer always keep their order. A copied or restored store continues
    /// as a new writer, and gets back the records that the store had previously synced to others.
    ///
    /// A node cannot pass on records that its retention has already deleted. The sync succeeds
    /// without those records, and both nodes log the count. The serving node does so when a later
    /// record of the same writer arrives.
    ///
    /// Either store may be in PostgreSQL. For a hub of several nodes, call
    /// [`open_to`](Self::open_to) on each node, and sync with any of them. Records lost in a
    /// database failover come back from the sites, after the records appended in the meantime.
    ///
    /// A sync adds the follower `fold (sync)` to the journal in both stores. That follower never
    /// confirms a record, and `set_retention` refuses `UntilConfirmed` while the follower exists.
    /// Once a journal is no longer synced, pass that name to `remove_follower`.
    ///
    /// Both nodes need the `store` feature. If both have `lz4`, records are compressed in transit.
    ///
    /// ```standalone_crate
    /// # use tellwire::Node;
    /// # use tellwire::node::Peers;
    /// # use tellwire::Store;
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let hub = Node::builder("Clinic").listen("tcp://127.0.0.1:0").start().await?;
    /// # let site = Node::builder("Clinic").listen("tcp://127.0.0.1:0").start().await?;
    /// hub.journal::<String>("visits", &Store::in_memory())?.open_to(Peers::Any)?;
    ///
    /// let visits = site.journal::<String>("visits", &Store::in_memory())?;
    /// visits.append(&"ada, 9:15".to_owned()).await?;
    /// let synced = visits.sync(&hub.address()).max_bytes(64 * 1024).await?;
    /// assert_eq!((synced.sent, synced.received, synced.is_exhausted), (1, 0, false));
    /// # Ok(()) }
    /// ```
    pub fn sync(&self, peer: &Address) -> SyncBuilder {
        let core = Arc::clone(&self.core);
        let store = self.store.clone();
        let journal = Arc::clone(&self.name);
        let session = Session::new(core, store, journal, peer.clone(), CodecEntry::decodes::<M>);
        SyncBuilder { session }
    }
}

impl SyncBuilder {
    /// Limits the total number of bytes transferred in both directions.
    ///
    /// If the limit ends the sync, [`SyncReport::is_exhausted`] is `true`, and the next sync
    /// resumes from there.
    ///
    /// The limit includes framing, but not the overhead of TCP and TLS. If not even one record
    /// fits, [`SyncError::Budget`] states the required size.
    pub fn max_bytes(mut self, bytes: u64) -> Self {
        self.session.max_bytes = Some(bytes);
        self
    }
}

impl IntoFuture for SyncBuilder {
    type Output = Result<SyncReport, SyncError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    /// Runs the sync. The future is cancel safe: records that were already stored are kept.
    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.session.run())
    }
}

debug_by!(SyncBuilder, |syncing| with: syncing.session.peer);

/// The service definition. Any peer may send requests, because each journal checks to which peers
/// it is [open](Journal::open_to).
pub(crate) const SERVICE: ServicePlan = ServicePlan {
    path: None,
    codecs: codecs![SyncPdu, SyncAnswer],
    allowed_senders: Peers::Any,
    start: server::start,
};
