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
//! Between two files, their [claims](super::file_claims) decide which is superseded. Otherwise, a
//! store that has held the kind is not superseded by a store that was empty when its host started.
//! That host is probably a mistake, and must not stop the rightful host for good.
//!
//! A copy of a file has the ID of the original. The host of a file therefore waits while another
//! process hosts the same ID. If that process turns out to be alive, the file is superseded.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::file_claims::{Activity, Claimant, is_claimed};
use super::kind::Kind;
use crate::address::Address;
use crate::diagnostic::Code;
use crate::node::clock::now;
use crate::node::cluster::Cluster;
use crate::node::core::Core;
use crate::service::entity::error::EntitiesError;
use crate::service::entity::routing::routing_table::Established;
use crate::sharding::View;
use crate::store::Store;

/// Whether a node may host a kind in its store.
pub(crate) struct Eligibility {
    node: Address,
    cluster: Cluster,
    store: Store,
    is_only_host: bool,
    status: Mutex<Status>,
    /// Whether the store had states or stored messages of the kind when this host started.
    had_data: OnceLock<bool>,
    /// `None` for a database.
    claimant: Option<Claimant>,
    twin: Mutex<Twin>,
    /// Notified when the status of a database becomes [`Status::Unrecorded`].
    unrecorded: Notify,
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
    /// Returns `None` if the store does not outlive the process. Blocks briefly.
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
            had_data: OnceLock::new(),
            claimant: store.is_file().then(|| Claimant::new(&kind.name, store, is_only_host)),
            twin: Mutex::new(Twin::None),
            unrecorded: Notify::new(),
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
        if let Some(claimant) = self.claimant.as_ref().filter(|_| self.is_superseded()) {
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
        if let Some(claimant) = &self.claimant {
            self.notice_other_store(kind, &View::default());
            // A program that exits on the error could not tell the other file's host of its data.
            if self.is_superseded() && !claimant.has_data() || self.has_lost(kind) {
                return Err(EntitiesError::SecondHost { kind: kind.name.to_string() });
            }
        }
        self.store.add_host(&self.node);
        Ok(())
    }

    /// Finds out whether the store has data of the kind. Waits until the store answers.
    pub(crate) async fn look_for_data(&self, kind: &Kind) {
        loop {
            match self.store.has_data(&kind.name).await {
                Ok(has_data) => {
                    self.had_data.get_or_init(|| has_data);
                    return;
                }
                Err(error) => tracing::debug!(kind = %kind.name, %error, "failed to look for data"),
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Returns whether the store is known to have had data of the kind when this host started.
    pub(crate) fn had_data(&self) -> bool {
        self.had_data.get() == Some(&true)
    }

    /// Returns the file, unless the store is a database.
    pub(super) fn claimant(&self) -> Option<&Claimant> {
        self.claimant.as_ref()
    }

    pub(super) fn is_superseded(&self) -> bool {
        matches!(self.status(), Status::Unrecorded | Status::Superseded)
    }

    /// Returns whether the store is known not to be superseded. Repeats the read of
    /// [`check`](Self::check) if that has failed.
    pub(super) async fn confirm(&self, kind: &str) -> bool {
        if self.status() == Status::Unknown {
            if let Ok(is_superseded) = self.store.is_superseded(kind).await {
                self.learn(is_superseded);
            }
        }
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
    pub(crate) fn may_host(&self, kind: &str) -> bool {
        let Some(error) = self.refusal(kind) else { return true };
        if !self.has_warned.swap(true, Ordering::Relaxed) {
            tracing::error!(code = %Code::EntityHostMismatch, kind, %error, "not hosting entities");
        }
        false
    }

    /// Supersedes the store if the kind runs in another store, or has data in another file.
    ///
    /// Locks the routes, so the caller must not have locked the kind's hosting state.
    pub(crate) fn notice_other_store(&self, kind: &Kind, view: &View) {
        let has_live_twin = self.look_for_twin(kind);
        let must_stop = || {
            has_live_twin
                || self.claimant().is_some_and(|claimant| claimant.must_stop(kind, view))
                || self.has_lost(kind) && !self.has_precedence(kind)
        };
        if !self.is_superseded() && must_stop() {
            *self.status.lock() = Status::Unrecorded;
            self.unrecorded.notify_one();
        }
        let Some(claimant) = self.claimant().filter(|_| self.is_superseded()) else { return };
        claimant.record_meetings(kind);
        if self.status() == Status::Unrecorded && self.store.try_supersede(&kind.name) {
            *self.status.lock() = Status::Superseded;
        }
    }

    /// Returns whether this host has to wait for another process that hosts a file with its ID.
    pub(super) fn has_twin(&self) -> bool {
        *self.twin.lock() != Twin::None
    }

    /// Waits until this host has met another store, which its database has to record.
    pub(super) async fn when_unrecorded(&self) {
        self.unrecorded.notified().await;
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
        // After two clusters have merged, the host of any other file is about to withdraw.
        let is_selected = self.store.is_file() && kind.router.store_in_use() == Some(id);
        if is_selected || !kind.router.routes.read().runs_only_in_other_store(&self.node, id) {
            return false;
        }
        let running = kind.router.routes.read().offer();
        !(self.store.is_file() && running.is_some_and(|offer| is_claimed(kind, offer.store)))
    }

    /// Returns whether this store may have held the kind before the store in which the kind runs.
    fn has_precedence(&self, kind: &Kind) -> bool {
        let may_have_data = self.had_data.get().copied().unwrap_or(!self.store.is_file());
        (may_have_data || self.claimant().is_some_and(Claimant::has_run))
            && kind.property().is_none_or(|Established(store)| store == self.store.id())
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

const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// How much longer than expected the detection of a twin's crash may take.
const TWIN_MARGIN: Duration = Duration::from_secs(10);

const IN_PROCESS_SCHEME: &str = "mem";
