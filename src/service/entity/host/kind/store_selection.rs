//! Store selection: agreement on which store holds the states of a kind.
//!
//! The first persistent host that owns shards announces its store in the shared state table. From
//! then on, a node with a different store, or without a store, runs no entities of the kind.
//! Otherwise, such a node would start the entities with empty states as soon as the other hosts
//! were briefly unavailable. The rules of [`Eligibility`] keep the selection across restarts.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{Hosting, Kind};
use crate::diagnostic::Code;
use crate::node::core::Core;
use crate::service::entity::host::diagnostics::{FILE_REPLACED, FILE_UNUSED};
use crate::service::entity::host::eligibility::Eligibility;
use crate::service::entity::routing::routing_table::{Database, Established, FileStore};

impl Kind {
    /// Sets the conditions under which this node is about to host the kind.
    pub(crate) fn set_eligibility(&self, eligibility: Option<Eligibility>) {
        *self.eligibility.lock() = eligibility.map(Arc::new);
    }

    pub(crate) fn eligibility(&self) -> Option<Arc<Eligibility>> {
        self.eligibility.lock().clone()
    }

    /// Offers this node as a host, unless the states are in a store that this node lacks.
    pub(super) fn select_store(&self, core: &Arc<Core>, hosting: &mut Hosting) {
        let Some(hosted) = &hosting.hosted else { return };
        if hosted.has_file && !self.is_synchronized(core, hosting) {
            return;
        }
        let local_store = hosted.offer.store;
        let has_shards = !hosting.machine.stays().is_empty();
        let eligibility = self.eligibility();
        match &eligibility {
            Some(eligibility) if !eligibility.may_host(&self.name) => {
                return hosting.machine.withdraw();
            }
            Some(eligibility) if has_shards => eligibility.notice_shards(&self.name),
            _ => {}
        }
        self.has_used_file.fetch_or(has_shards && hosted.has_file, Ordering::Relaxed);
        let file = self.property::<FileStore>();
        let had_file = file.as_ref().is_some_and(|file| file.node == *core.address());
        let selected = file.map(|file| file.store).or_else(|| Some(self.property::<Database>()?.0));
        let is_in_use = has_shards && selected.is_none_or(|store| store == local_store);
        let is_established = is_in_use && eligibility.is_some_and(|host| host.had_data());
        if is_established && self.property() != Some(Established(local_store)) {
            self.announce(core, &Established(local_store));
        }
        match selected {
            Some(store) if store != local_store && (hosted.has_file || !has_shards) => {
                hosting.machine.withdraw();
                self.warn_of_unused_file(hosting, had_file);
            }
            None if has_shards && hosted.has_file => {
                self.announce(
                    core,
                    &FileStore { store: local_store, node: core.address().clone() },
                );
            }
            None if has_shards && local_store != 0 => self.announce(core, &Database(local_store)),
            _ if !hosted.is_leaving => hosted.offer_to(&mut hosting.machine),
            _ => {}
        }
    }

    /// Returns whether this node has had states in a file, but the cluster uses a different store.
    pub(crate) fn is_file_unused(&self) -> bool {
        let hosting = self.hosting.lock();
        hosting.hosted.as_ref().is_some_and(|hosted| hosted.is_file_unused)
            && !hosting.machine.is_host()
    }

    /// Warns once that the local file is not used. `had_file` is true if an earlier incarnation of
    /// this node had the store that is in use.
    fn warn_of_unused_file(&self, hosting: &mut Hosting, had_file: bool) {
        let Some(hosted) = &mut hosting.hosted else { return };
        if hosted.is_file_unused || !(had_file || self.has_used_file.load(Ordering::Relaxed)) {
            return;
        }
        hosted.is_file_unused = true;
        let code = Code::EntityHostMismatch;
        let kind = &self.name;
        if had_file {
            tracing::warn!(%code, %kind, "not hosting entities: this node {FILE_REPLACED}");
        } else {
            tracing::warn!(
                %code,
                %kind,
                "the entity states in this node's file store {FILE_UNUSED}"
            );
        }
    }

    /// Returns whether this incarnation has synchronized the shared state with the other members.
    /// If not, starts a task that waits for the synchronization.
    fn is_synchronized(&self, core: &Arc<Core>, hosting: &Hosting) -> bool {
        let uid = hosting.local.uid().get();
        let is_synchronized = hosting.synchronized_uid.load(Ordering::Acquire) == uid;
        if !is_synchronized && !hosting.is_synchronizing.swap(true, Ordering::AcqRel) {
            let states = Arc::clone(&self.router.states);
            let task_core = Arc::clone(core);
            let synchronized_uid = Arc::clone(&hosting.synchronized_uid);
            let is_synchronizing = Arc::clone(&hosting.is_synchronizing);
            core.tasks.spawn(async move {
                states.wait_for_sync(&task_core).await;
                synchronized_uid.store(uid, Ordering::Release);
                is_synchronizing.store(false, Ordering::Release);
            });
        }
        is_synchronized
    }
}
