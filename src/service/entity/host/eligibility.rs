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
//! A store that has held the kind is not superseded by a store that was empty when its host
//! started. That host is probably a mistake, and must not stop the rightful host for good.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::kind::Kind;
use crate::address::Address;
use crate::diagnostic::Code;
use crate::node::cluster::Cluster;
use crate::service::entity::error::EntitiesError;
use crate::service::entity::routing::routing_table::Established;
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
    /// Whether the store is a file in which the kind has run.
    has_run: AtomicBool,
    has_recorded_run: AtomicBool,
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

impl Eligibility {
    /// Returns `None` if the store does not outlive the process.
    pub(crate) fn new(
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
            has_run: AtomicBool::new(false),
            has_recorded_run: AtomicBool::new(false),
            unrecorded: Notify::new(),
            has_warned: AtomicBool::new(false),
        })
    }

    /// Reads the store's records, and fails if the node is already known to be unfit as a host of
    /// the kind. Blocks briefly.
    pub(crate) fn check(&self, kind: &Kind) -> Result<(), EntitiesError> {
        // A file that cannot be read also fails every activation, and a database is asked again.
        if let Ok(is_superseded) = self.store.is_superseded_now(&kind.name) {
            self.learn(is_superseded);
        }
        if self.store.is_file() {
            let is_recorded = self.store.has_recorded_run(&kind.name).unwrap_or(false);
            let has_run = is_recorded || self.store.backend().has_local_states(&kind.name);
            self.has_run.store(has_run, Ordering::Relaxed);
            // A host that is not declared is usually alone, and then has no use for the record.
            self.has_recorded_run.store(is_recorded || !self.is_only_host, Ordering::Relaxed);
        }
        match self.refusal(&kind.name) {
            // In an in-process network, the other nodes may be about to receive the same store.
            Some(EntitiesError::NotOnlyHost { .. }) if self.node.scheme() == IN_PROCESS_SCHEME => {}
            Some(error) => return Err(error),
            None => {}
        }
        // A database records the meeting in the background, which needs a started host.
        if self.store.is_file() && self.has_lost(kind) {
            self.notice_other_store(kind);
            return Err(EntitiesError::SecondHost { kind: kind.name.to_string() });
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

    /// Records that the kind runs in this store, if that is a file.
    pub(crate) fn notice_shards(&self, kind: &str) {
        if self.store.is_file() && !self.has_recorded_run.load(Ordering::Relaxed) {
            self.has_run.store(true, Ordering::Relaxed);
            self.has_recorded_run.store(self.store.try_record_run(kind), Ordering::Relaxed);
        }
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
        if matches!(self.status(), Status::Unrecorded | Status::Superseded) {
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

    /// Supersedes the store if the kind runs in another store.
    ///
    /// Locks the routes, so the caller must not have locked the kind's hosting state.
    pub(crate) fn notice_other_store(&self, kind: &Kind) {
        let is_usable = matches!(self.status(), Status::Unknown | Status::Current);
        if is_usable && self.has_lost(kind) && !self.has_precedence(kind) {
            *self.status.lock() = Status::Unrecorded;
            self.unrecorded.notify_one();
        }
        let needs_record = self.status() == Status::Unrecorded && self.store.is_file();
        if needs_record && self.store.try_supersede(&kind.name) {
            *self.status.lock() = Status::Superseded;
        }
    }

    /// Waits until this host has met another store, which its database has to record.
    pub(super) async fn when_unrecorded(&self) {
        self.unrecorded.notified().await;
    }

    fn has_lost(&self, kind: &Kind) -> bool {
        let id = self.store.id();
        // After two clusters have merged, the host of any other file is about to withdraw.
        let is_selected = self.store.is_file() && kind.router.store_in_use() == Some(id);
        !is_selected && kind.router.routes.read().runs_only_in_other_store(&self.node, id)
    }

    /// Returns whether this store may have held the kind before the store in which the kind runs.
    fn has_precedence(&self, kind: &Kind) -> bool {
        let may_have_data = self.had_data.get().copied().unwrap_or(!self.store.is_file());
        (may_have_data || self.has_run.load(Ordering::Relaxed))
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

const IN_PROCESS_SCHEME: &str = "mem";
