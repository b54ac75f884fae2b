//! The conditions under which a node may host a kind in a file.
//!
//! Only running members know which file holds the states of a kind. If several nodes each had a
//! file, a restart of the cluster could therefore select an empty file. Two rules prevent that on a
//! node that may join other nodes:
//!
//! - The node must declare itself the only host.
//! - A host that meets a running host with another store records that in its file, and is refused
//!   from then on, unless the kind has ever run in that file.
//!
//! Any other node can only form a cluster of its own, and hosts the kind in any case. Running
//! without seeds once is therefore how an operator makes a refused node the host.

use std::sync::atomic::{AtomicBool, Ordering};

use super::kind::Kind;
use crate::address::Address;
use crate::diagnostic::Code;
use crate::node::cluster::Cluster;
use crate::service::entity::error::EntitiesError;
use crate::store::Store;
use crate::store::hosts::HostRecord;

/// A host whose store is a file.
pub(crate) struct FileHost {
    node: Address,
    cluster: Cluster,
    store: Store,
    is_declared: bool,
    /// Whether an earlier run has met another host, and the kind has never run in this file.
    was_second: AtomicBool,
    has_recorded_here: AtomicBool,
    has_recorded_elsewhere: AtomicBool,
    has_warned: AtomicBool,
}

impl FileHost {
    /// Returns `None` if the store is not a file.
    pub(crate) fn new(
        node: &Address,
        cluster: &Cluster,
        store: &Store,
        is_declared: bool,
    ) -> Option<Self> {
        store.is_file().then(|| Self {
            node: node.clone(),
            cluster: cluster.clone(),
            store: store.clone(),
            is_declared,
            was_second: AtomicBool::new(false),
            has_recorded_here: AtomicBool::new(false),
            has_recorded_elsewhere: AtomicBool::new(false),
            has_warned: AtomicBool::new(false),
        })
    }

    /// Reads the file's records, and fails if the node is already known to be unfit as the host of
    /// the kind. Blocks briefly.
    pub(crate) fn check(&self, kind: &Kind) -> Result<(), EntitiesError> {
        // A store that cannot be read also fails every activation.
        let has = |record| self.store.has_hosting_record(&kind.name, record).unwrap_or(false);
        let has_run = has(HostRecord::Here);
        let was_second = !has_run
            && has(HostRecord::Elsewhere)
            && !self.store.backend().has_local_states(&kind.name);
        self.was_second.store(was_second, Ordering::Relaxed);
        // A host that no rule applies to has no use for the record.
        self.has_recorded_here
            .store(has_run || !(self.is_declared || was_second), Ordering::Relaxed);
        match self.refusal(&kind.name) {
            // In an in-process network, the other nodes may be about to receive the same store.
            Some(EntitiesError::NotOnlyHost { .. }) if self.node.scheme() == IN_PROCESS_SCHEME => {}
            Some(error) => return Err(error),
            None => {}
        }
        if self.notice_other_host(kind) {
            return Err(EntitiesError::SecondHost { kind: kind.name.to_string() });
        }
        self.store.add_host(&self.node);
        Ok(())
    }

    /// Returns the reason why the node must not host the kind, if any.
    pub(crate) fn refusal(&self, kind: &str) -> Option<EntitiesError> {
        if !self.cluster.may_join_others() {
            None
        } else if !self.is_declared && !self.store.has_other_host(&self.node) {
            Some(EntitiesError::NotOnlyHost { kind: kind.to_owned() })
        } else {
            let was_second = self.was_second.load(Ordering::Relaxed);
            was_second.then(|| EntitiesError::SecondHost { kind: kind.to_owned() })
        }
    }

    /// Returns whether the node may host the kind. Logs the first refusal.
    pub(crate) fn may_host(&self, kind: &str) -> bool {
        let Some(error) = self.refusal(kind) else { return true };
        if !self.has_warned.swap(true, Ordering::Relaxed) {
            tracing::warn!(code = %Code::EntityHostMismatch, kind, %error, "not hosting entities");
        }
        false
    }

    /// Records that the kind runs in this file.
    pub(crate) fn notice_shards(&self, kind: &str) {
        self.was_second.store(false, Ordering::Relaxed);
        self.record_once(kind, HostRecord::Here, &self.has_recorded_here);
    }

    /// Returns whether another node runs the kind with another store, and records it if so.
    ///
    /// Locks the routes, so the caller must not have locked the kind's hosting state.
    pub(crate) fn notice_other_host(&self, kind: &Kind) -> bool {
        let has_other_host = {
            let routes = kind.router.routes.read();
            routes.reachable_owner(0).is_some_and(|owner| *owner.address() != self.node)
                && routes.offer().is_some_and(|offer| ![0, self.store.id()].contains(&offer.store))
        };
        if has_other_host {
            self.record_once(&kind.name, HostRecord::Elsewhere, &self.has_recorded_elsewhere);
        }
        has_other_host
    }

    fn record_once(&self, kind: &str, record: HostRecord, is_done: &AtomicBool) {
        if !is_done.load(Ordering::Relaxed) {
            is_done.store(self.store.record_hosting(kind, record), Ordering::Relaxed);
        }
    }
}

const IN_PROCESS_SCHEME: &str = "mem";
