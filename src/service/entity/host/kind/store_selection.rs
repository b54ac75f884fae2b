//! Store selection: agreement on which store holds the states of a kind.
//!
//! The first persistent host that owns shards announces its store in the shared state table. From
//! then on, a node with a different store, or without a store, runs no entities of the kind.
//! Otherwise, such a node would start the entities with empty states as soon as the other hosts
//! were briefly unavailable. The rules of [`Eligibility`] keep the selection across restarts.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{Hosted, Hosting, Kind};
use crate::diagnostic::Code;
use crate::node::core::Core;
use crate::service::entity::host::diagnostics::{FILE_REPLACED, FILE_UNUSED};
use crate::service::entity::host::eligibility::Eligibility;
use crate::service::entity::host::store_claims::Activity;
use crate::service::entity::routing::routing_table::{Database, FileStore, KindProperty};
use crate::service::state::pdu::Content;
use crate::sharding::View;

impl Kind {
    /// Sets the conditions under which this node is about to host the kind.
    pub(crate) fn set_eligibility(&self, eligibility: Option<Eligibility>) {
        *self.eligibility.lock() = eligibility.map(Arc::new);
    }

    pub(crate) fn eligibility(&self) -> Option<Arc<Eligibility>> {
        self.eligibility.lock().clone()
    }

    /// Returns the ID of the store that a host has announced.
    pub(crate) fn selected_store(&self) -> Option<u128> {
        let file = self.property::<FileStore>().map(|file| file.store);
        file.or_else(|| Some(self.property::<Database>()?.0))
    }

    /// Offers this node as a host, unless the states are in a store that this node lacks. The
    /// local store takes the place of `replaceable_store`.
    pub(super) fn select_store(
        self: &Arc<Self>,
        core: &Arc<Core>,
        hosting: &mut Hosting,
        replaceable_store: Option<u128>,
    ) {
        let Some(hosted) = &hosting.hosted else { return };
        if hosted.has_file && !self.is_synchronized(core, hosting) {
            return;
        }
        let local_store = hosted.offer.store;
        let has_shards = !hosting.machine.stays().is_empty();
        let eligibility = self.eligibility();
        if eligibility.as_ref().is_some_and(|host| !host.may_host(self) || host.has_twin()) {
            hosting.machine.withdraw();
            return self.act_on(core, hosting, |host, _, steps| host.release(steps));
        }
        if let Some(eligibility) = eligibility.filter(|_| has_shards) {
            eligibility.claimant().notice_shards();
        }
        self.has_used_file.fetch_or(has_shards && hosted.has_file, Ordering::Relaxed);
        let had_file = self.property().is_some_and(|file: FileStore| file.node == *core.address());
        let selected = self.selected_store();
        match selected {
            Some(_) if selected == replaceable_store => self.announce_store(core, hosted),
            Some(store) if store != local_store && (hosted.has_file || !has_shards) => {
                hosting.machine.withdraw();
                self.warn_of_unused_file(hosting, had_file);
            }
            None if has_shards && local_store != 0 => self.announce_store(core, hosted),
            _ if !hosted.is_leaving => hosted.offer_to(&mut hosting.machine),
            _ => {}
        }
    }

    /// Selects the local store, in the place of any other store.
    fn announce_store(&self, core: &Arc<Core>, hosted: &Hosted) {
        let store = hosted.offer.store;
        if hosted.has_file {
            self.announce(core, &FileStore { store, node: core.address().clone() });
            self.retract::<Database>(core);
        } else {
            self.announce(core, &Database(store));
            self.retract::<FileStore>(core);
        }
    }

    fn retract<F: KindProperty>(&self, core: &Arc<Core>) {
        if self.property::<F>().is_some() {
            let router = &self.router;
            // The write fails only while the node stops.
            drop(router.states.write(core, &router.state, F::KEY, Content::TOMBSTONE, None));
        }
    }

    /// Publishes the claim of the local store, if any.
    pub(super) fn publish_claim(&self, core: &Arc<Core>, hosting: &Hosting, view: &View) {
        let Some(eligibility) = self.eligibility() else { return };
        let uid = hosting.local.uid().get();
        let is_refused = eligibility.is_superseded() && hosting.machine.stays().is_empty();
        let activity = match &hosting.hosted {
            Some(hosted) if is_refused && hosted.runtime.is_idle() => Activity::Refused(uid),
            Some(_) => Activity::Running(uid),
            None => Activity::Stopped,
        };
        // In this order, the claim of a refused host includes the host's last commit.
        self.notice_commits(hosting.hosted.as_ref());
        eligibility.claimant().publish(core, self, view, activity);
    }

    /// Publishes the claim of the local store, in which an entity has begun a commit.
    pub(crate) fn publish_commit(&self, core: &Arc<Core>) {
        self.publish_claim(core, &self.hosting.lock(), &View::default());
    }

    /// Records that the local store has data, if an entity has begun a commit.
    pub(super) fn notice_commits(&self, hosted: Option<&Hosted>) {
        let has_committed =
            |hosted: &Hosted| hosted.runtime.store().is_some_and(|store| store.has_begun_commit());
        let eligibility = self.eligibility().filter(|_| hosted.is_some_and(has_committed));
        if let Some(eligibility) = eligibility {
            eligibility.claimant().notice_commit();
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
