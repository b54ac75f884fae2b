//! The conditions under which a node may host a kind in its file or database.
//!
//! Only running members know which store holds the states of a kind. If the hosts had different
//! stores, each restart of the cluster could therefore select another one. Two rules prevent that:
//!
//! - A node that may join other nodes hosts a kind in a file only if it declares itself the only
//!   host.
//! - If a host finds the kind running in another store, its own store is *superseded*. The store
//!   records that, and all its hosts are refused until an operator
//!   [reclaims](Store::reclaim_kind) the kind. The states in the store stay as they are.
//!
//! Between two stores, their [claims](super::store_claims) decide which is superseded. A store that
//! has held the kind waits for a store without a claim, such as that of an older node.
//!
//! A copy of a file has the ID of the original. The host of a file therefore waits while another
//! process hosts the same ID. If that process turns out to be alive, the file is superseded.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::{Notify, OnceCell};

use super::kind::Kind;
use super::store_claims::{Activity, Claimant, is_claimed};
use crate::address::Address;
use crate::diagnostic::Code;
use crate::node::clock::now;
use crate::node::cluster::Cluster;
use crate::node::core::Core;
use crate::service::entity::error::EntitiesError;
use crate::sharding::View;
use crate::store::{Store, StoreError};

/// Whether a node may host a kind in its store.
pub(crate) struct Eligibility {
    node: Address,
    cluster: Cluster,
    store: Store,
    is_only_host: bool,
    status: Mutex<Status>,
    claimant: Claimant,
    /// Lets concurrent callers share the first read of a database.
    first_read: OnceCell<()>,
    twin: Mutex<Twin>,
    /// Notified when a database has to be read or written.
    needs_database: Notify,
    has_warned: AtomicBool,
}

/// Whether the store is superseded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Status {
    /// The store has not answered yet.
    Unknown,
    Current,
    /// This host has met another store, which its own store may not have recorded.
    Unrecorded,
    /// This host has met another store, and its own database belongs to another system.
    Foreign,
    Superseded,
}

/// Another process that hosts a file with the same ID, and precedes this host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Twin {
    None,
    /// The process has either a copy of the file, or has ended without being noticed yet.
    ReachableSince(Instant),
    Unreachable,
}

impl Eligibility {
    /// Returns `None` if the store does not outlive the process.
    pub(crate) fn new(
        kind: &Kind,
        node: &Address,
        cluster: &Cluster,
        store: &Store,
        is_only_host: bool,
    ) -> Option<Self> {
        (store.is_file() || store.capabilities().is_shared).then(|| Self {
            node: node.clone(),
            cluster: cluster.clone(),
            store: store.clone(),
            is_only_host,
            status: Mutex::new(Status::Unknown),
            claimant: Claimant::new(&kind.name, store, is_only_host),
            first_read: OnceCell::new(),
            twin: Mutex::new(Twin::None),
            needs_database: Notify::new(),
            has_warned: AtomicBool::new(false),
        })
    }

    /// Reads the store's records, and fails if the node is already known to be unfit as a host of
    /// the kind. Blocks briefly.
    pub(crate) fn check(&self, core: &Arc<Core>, kind: &Kind) -> Result<(), EntitiesError> {
        // A file that cannot be read also fails every activation, and a database is asked again.
        if let Ok(is_superseded) = self.store.is_superseded_now(&kind.name) {
            self.learn(is_superseded);
        }
        let claimant = &self.claimant;
        if self.store.is_file() || self.is_superseded() {
            claimant.read_now();
        }
        if self.is_superseded() {
            claimant.record_meetings(kind);
            claimant.publish(core, kind, &View::default(), Activity::Stopped);
        }
        match self.refusal(&kind.name) {
            // In an in-process network, the other nodes may be about to receive the same store.
            Some(EntitiesError::NotOnlyHost { .. }) if self.node.scheme() == IN_PROCESS_SCHEME => {}
            Some(error) => return Err(error),
            None => {}
        }
        // A database records the meeting in the background, which needs a started host.
        if self.store.is_file() {
            self.notice_other_store(kind, &View::default());
            // A program that exits on the error could not tell the other file's host of its data.
            if self.is_superseded() && !claimant.has_data() || self.has_lost(kind) {
                return Err(EntitiesError::SecondHost { kind: kind.name.to_string() });
            }
        }
        self.store.add_host(&self.node);
        Ok(())
    }

    /// Reads what the rules need to know from a database, unless that is known already.
    pub(super) async fn read_database(&self, kind: &Kind) -> Result<(), StoreError> {
        let read = || async {
            if self.status() == Status::Unknown {
                self.learn(self.store.is_superseded(&kind.name).await?);
            }
            self.claimant.read().await
        };
        self.first_read.get_or_try_init(read).await?;
        self.claimant.read_meetings(kind).await
    }

    /// Records in a database that it is superseded, and by which stores.
    pub(super) async fn supersede_database(&self, kind: &Kind) -> Result<(), StoreError> {
        self.claimant.record_meetings(kind);
        self.store.supersede(&kind.name).await?;
        *self.status.lock() = Status::Superseded;
        Ok(())
    }

    /// Leaves the database of another system without a record. This host stays refused.
    pub(super) fn forgo_record(&self) {
        *self.status.lock() = Status::Foreign;
    }

    pub(super) fn claimant(&self) -> &Claimant {
        &self.claimant
    }

    /// Returns whether this host has met another store, which its own store has yet to record.
    pub(super) fn is_unrecorded(&self) -> bool {
        self.status() == Status::Unrecorded
    }

    pub(super) fn is_superseded(&self) -> bool {
        matches!(self.status(), Status::Unrecorded | Status::Foreign | Status::Superseded)
    }

    /// Returns whether a database has been read, and no store that the cluster knows supersedes it.
    pub(super) async fn confirm(&self, core: &Arc<Core>, kind: &Kind) -> bool {
        kind.router.states.wait_for_sync(core).await;
        if self.read_database(kind).await.is_err() {
            return false;
        }
        self.notice_other_store(kind, &View::default());
        self.status() == Status::Current
    }

    /// Returns the reason why the node must not host the kind, if any.
    pub(crate) fn refusal(&self, kind: &str) -> Option<EntitiesError> {
        if self.is_superseded() {
            Some(EntitiesError::SecondHost { kind: kind.to_owned() })
        } else {
            self.lacks_declaration().then(|| EntitiesError::NotOnlyHost { kind: kind.to_owned() })
        }
    }

    /// Returns whether the node may host the kind. Logs the first refusal.
    pub(crate) fn may_host(&self, kind: &Kind) -> bool {
        let Some(error) = self.refusal(&kind.name) else { return true };
        if !self.has_warned.swap(true, Ordering::Relaxed) {
            let code = Code::EntityHostMismatch;
            let stores = self.describe_stores(kind);
            tracing::error!(%code, kind = &*kind.name, %error, stores, "not hosting entities");
        }
        false
    }

    /// Names this store and the stores that supersede it, if it is superseded.
    pub(crate) fn describe_stores(&self, kind: &Kind) -> Option<String> {
        self.is_superseded().then(|| self.claimant.describe(kind))?
    }

    /// Supersedes the store if the kind runs in another store, or has data in another store.
    ///
    /// Locks the routes, so the caller must not have locked the kind's hosting state.
    pub(crate) fn notice_other_store(&self, kind: &Kind, view: &View) {
        let claimant = &self.claimant;
        if !claimant.is_read() {
            return;
        }
        let has_live_twin = self.look_for_twin(kind);
        let must_stop = || {
            has_live_twin
                || claimant.must_stop(kind, view)
                || !claimant.has_run() && self.has_lost(kind)
        };
        if !self.is_superseded() && must_stop() {
            *self.status.lock() = Status::Unrecorded;
        }
        if self.store.is_file() && self.is_unrecorded() {
            claimant.record_meetings(kind);
            if self.store.try_supersede(&kind.name) {
                *self.status.lock() = Status::Superseded;
            }
        } else if self.status() == Status::Superseded {
            claimant.record_meetings(kind);
        } else if self.is_unrecorded() || claimant.unread_meeting(kind).is_some() {
            self.needs_database.notify_one();
        }
    }

    /// Returns whether this host has to wait for another process that hosts a file with its ID.
    pub(super) fn has_twin(&self) -> bool {
        *self.twin.lock() != Twin::None
    }

    /// Waits until the database has to be read or written.
    pub(super) async fn when_database_is_needed(&self) {
        self.needs_database.notified().await;
    }

    /// Returns whether a twin has been reachable for so long that it must have another file.
    fn look_for_twin(&self, kind: &Kind) -> bool {
        if !self.store.is_file() || self.store.has_other_host(&self.node) {
            return false;
        }
        let routes = kind.router.routes.read();
        let mut twin = self.twin.lock();
        *twin = match (routes.preceding_host(&self.node, self.store.id()), *twin) {
            (None, _) => Twin::None,
            (Some(host), _) if host.is_lost() => Twin::Unreachable,
            (Some(_), known @ Twin::ReachableSince(_)) => known,
            (Some(_), _) => Twin::ReachableSince(now()),
        };
        let limit = self.cluster.detection_time().saturating_add(TWIN_MARGIN);
        matches!(*twin, Twin::ReachableSince(since) if now().duration_since(since) > limit)
    }

    /// Returns whether the kind runs in another store, unless claims decide between the stores.
    fn has_lost(&self, kind: &Kind) -> bool {
        let id = self.store.id();
        // After two clusters have merged, the hosts of any other store are about to withdraw.
        let is_selected = kind.router.store_in_use() == Some(id);
        if is_selected || !kind.router.routes.read().runs_only_in_other_store(&self.node, id) {
            return false;
        }
        let running = kind.router.routes.read().offer();
        !running.is_some_and(|offer| is_claimed(kind, offer.store))
    }

    fn lacks_declaration(&self) -> bool {
        self.store.is_file()
            && self.cluster.may_join_others()
            && !self.is_only_host
            && !self.store.has_other_host(&self.node)
    }

    fn status(&self) -> Status {
        *self.status.lock()
    }

    fn learn(&self, is_superseded: bool) {
        let mut status = self.status.lock();
        if *status == Status::Unknown {
            *status = if is_superseded { Status::Superseded } else { Status::Current };
        }
    }
}

/// How much longer than expected the detection of a twin's crash may take.
const TWIN_MARGIN: Duration = Duration::from_secs(10);

const IN_PROCESS_SCHEME: &str = "mem";
