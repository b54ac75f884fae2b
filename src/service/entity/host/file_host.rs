//! The conditions under which a node may host a kind in a file.
//!
//! Only running members know which file holds the states of a kind. If several nodes each had a
//! file, a restart of the cluster could therefore select an empty file. Two rules prevent that:
//!
//! - A node that may join other nodes must declare itself the only host. Any other node can only
//!   form a cluster of its own, which amounts to the same declaration.
//! - A host that meets a running host with another store records that in its file, and is refused
//!   from then on. The record has no effect in a file that has states of the kind, because that
//!   may be the file that the operator decides to keep.

use std::sync::atomic::{AtomicBool, Ordering};

use super::kind::Kind;
use crate::address::Address;
use crate::diagnostic::Code;
use crate::node::cluster::Cluster;
use crate::service::entity::error::EntitiesError;
use crate::store::Store;

/// A host whose store is a file.
pub(crate) struct FileHost {
    node: Address,
    cluster: Cluster,
    store: Store,
    is_declared: bool,
    is_marked: AtomicBool,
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
            is_marked: AtomicBool::new(false),
            has_warned: AtomicBool::new(false),
        })
    }

    /// Fails if the node is already known to be unfit as the host of the kind. Blocks briefly.
    pub(crate) fn check(&self, kind: &Kind) -> Result<(), EntitiesError> {
        // In an in-process network, the other nodes may be about to receive the same store.
        if self.lacks_declaration() && self.node.scheme() != IN_PROCESS_SCHEME {
            return Err(EntitiesError::NotOnlyHost { kind: kind.name.to_string() });
        }
        // A store that cannot be read also fails every activation.
        let was_second = self.is_declared
            && self.store.is_hosted_elsewhere(&kind.name).unwrap_or(false)
            && !self.store.backend().has_local_states(&kind.name);
        if was_second || self.notice_other_host(kind) {
            return Err(EntitiesError::SecondHost { kind: kind.name.to_string() });
        }
        self.store.add_host(&self.node);
        Ok(())
    }

    /// Returns whether the node must not host the kind, because other nodes may have their own
    /// files.
    pub(crate) fn lacks_declaration(&self) -> bool {
        !self.is_declared
            && self.cluster.may_join_others()
            && !self.store.has_other_host(&self.node)
    }

    /// Logs the missing declaration once.
    pub(crate) fn warn_of_missing_declaration(&self, kind: &str) {
        if !self.has_warned.swap(true, Ordering::Relaxed) {
            let error = EntitiesError::NotOnlyHost { kind: kind.to_owned() };
            tracing::warn!(code = %Code::EntityHostMismatch, kind, %error, "not hosting entities");
        }
    }

    /// Returns whether another node runs the kind with another store, and marks the file if so.
    ///
    /// Locks the routes, so the caller must not have locked the kind's hosting state.
    pub(crate) fn notice_other_host(&self, kind: &Kind) -> bool {
        let has_other_host = {
            let routes = kind.router.routes.read();
            routes.reachable_owner(0).is_some_and(|owner| *owner.address() != self.node)
                && routes.offer().is_some_and(|offer| ![0, self.store.id()].contains(&offer.store))
        };
        if has_other_host && !self.is_marked.load(Ordering::Relaxed) {
            let is_marked = self.store.mark_hosted_elsewhere(&kind.name);
            self.is_marked.store(is_marked, Ordering::Relaxed);
        }
        has_other_host
    }
}

const IN_PROCESS_SCHEME: &str = "mem";
