//! The shared state of a kind: reads the statuses of all hosts, and publishes this host's status.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::{Hosting, Kind, OrphanEntries};
use crate::address::UniqueAddress;
use crate::node::clock::now;
use crate::node::core::Core;
use crate::service::entity::host::store_claims::CLAIM_PREFIX;
use crate::service::entity::routing::members::Members;
use crate::service::entity::routing::routing_table::{
    Database, FileStore, FormerHighestEpoch, HostStatus, KindProperty,
};
use crate::service::state::pdu::{Content, Entry};
use crate::sharding::pdu::Shards;
use crate::sharding::{Duty, View};

/// What a poll has found in the shared state.
struct Statuses {
    /// The entry of this node.
    own: Option<Arc<Entry>>,
    /// The hosts whose status has changed, each with its shards.
    updates: Vec<(UniqueAddress, Shards)>,
}

impl Kind {
    /// Updates the routing table and the state machine from the membership and the statuses that
    /// hosts have published.
    pub(crate) fn poll(self: &Arc<Self>, core: &Arc<Core>, members: &Members) {
        let local = core.local();
        let Statuses { own, updates } = self.update_routes(core, &local, members);
        let former = self.router.routes.read().former_highest();
        if let Some(former) = former.filter(|epoch| Some(*epoch) > self.property()) {
            self.announce(core, &former);
        }
        let view = self.view(&local, members);
        let successors: Vec<_> =
            self.router.routes.read().successors(local.address()).cloned().collect();
        let replaceable_store = self.eligibility().and_then(|eligibility| {
            eligibility.notice_other_store(self, &members.view);
            eligibility.claimant().replaceable_store(self, &members.view)
        });
        let mut hosting = self.hosting.lock();
        if hosting.local != local {
            hosting.rejoin(local.clone());
        }
        hosting.observe_entry(own);
        if view.members.contains_key(&local) {
            self.select_store(core, &mut hosting, replaceable_store);
        } else if let Some(hosted) = &hosting.hosted {
            let has_shards = !hosting.machine.stays().is_empty() && !hosting.is_closed;
            let states = if has_shards { hosted.runtime.volatile_state_count() } else { 0 };
            let reason = "this node is no longer a member, or may have been downed";
            self.report_lost_states(core, states, reason, hosted.is_leaving);
        }
        let overtaken = hosting.hosted.as_ref().map(|hosted| hosted.runtime.take_overtaken());
        let overtaken = overtaken.unwrap_or_default();
        hosting.expire_transfers();
        self.act_on(core, &mut hosting, |host, now, steps| {
            host.look(now, view, steps);
            host.give_unasked(now, &successors, steps);
            if !overtaken.is_empty() {
                host.refused(&overtaken, steps);
            }
            for (node, shards) in updates.iter().filter(|(node, _)| *node != local) {
                host.heard_from(node, shards, steps);
            }
        });
        self.publish_claim(core, &hosting, &members.view);
        self.publish(core, &mut hosting);
        let runtime = hosting.hosted.as_ref().map(|hosted| Arc::clone(&hosted.runtime));
        drop(hosting);
        if let Some(runtime) = runtime {
            runtime.maintain();
        }
    }

    /// Applies the statuses that hosts have published to the routing table.
    fn update_routes(
        &self,
        core: &Arc<Core>,
        local: &UniqueAddress,
        members: &Members,
    ) -> Statuses {
        let mut updates = Vec::new();
        let mut own = None;
        let has_changed = {
            let mut routes = self.router.routes.write();
            let hosting = self.hosting.lock();
            if hosting.local != *local {
                routes.clear();
            }
            let mut has_changed = routes.retain(|node| members.view.members.contains_key(node));
            for entry in self.router.states.entries(&self.router.state) {
                if entry.key == FileStore::KEY {
                    routes.file = FileStore::read(&entry);
                } else if entry.key == Database::KEY {
                    routes.database = Database::read(&entry);
                }
                if entry.key == local.address().as_str() {
                    own = Some(Arc::clone(&entry));
                }
                let mut nodes = members.view.members.keys();
                let Some(node) = nodes.find(|node| entry.key == node.address().as_str()) else {
                    continue;
                };
                if let Some(shards) = routes.apply_status(core, &self.router.path, node, &entry) {
                    has_changed = true;
                    updates.push((node.clone(), shards));
                }
            }
            self.router.has_had_hosts.fetch_or(routes.has_hosts(), Ordering::Relaxed);
            // After the wait, the status of this node needs another poll to reach the routes.
            let expects = &self.router.expects_local_host;
            let is_starting = members.awaits_roster
                || expects.load(Ordering::Relaxed) && members.view.members.contains_key(local);
            let is_first = hosting.hosted.is_some() && !routes.has_hosts();
            expects.store(is_starting && is_first, Ordering::Relaxed);
            has_changed
        };
        if has_changed {
            self.router.changes.send_replace(());
        }
        Statuses { own, updates }
    }

    /// Returns the membership view, extended with each member's duty and the epoch information of
    /// this kind.
    pub(crate) fn view(&self, local: &UniqueAddress, members: &Members) -> View {
        let former_highest = self.property().map_or(0, |FormerHighestEpoch(epoch)| epoch);
        let mut view = View { former_highest, ..members.view.clone() };
        if self.takeover.lock().must_stop(&members.standing) {
            view.members.remove(local);
        }
        let routes = self.router.routes.read();
        for (node, standing) in &mut view.members {
            standing.duty = routes.duty(node);
        }
        view.overtaken = routes.overtaken();
        view
    }

    pub(crate) fn property<F: KindProperty>(&self) -> Option<F> {
        self.router.states.get(&self.router.state, F::KEY).and_then(|entry| F::read(&entry))
    }

    pub(super) fn announce<F: KindProperty>(&self, core: &Arc<Core>, property: &F) {
        // A failed write is retried at the next poll.
        drop(self.router.states.write(core, &self.router.state, F::KEY, property.content(), None));
    }

    /// Removes the shared state entries of nodes that are no longer members.
    pub(crate) fn remove_orphans(
        &self,
        core: &Arc<Core>,
        view: &View,
        orphans: &mut OrphanEntries,
    ) {
        let now = now();
        let known = std::mem::take(orphans);
        for entry in self.router.states.entries(&self.router.state) {
            // The routes spare decoding the status of each host.
            let owns_entry = |node: &UniqueAddress| {
                let is_current = |status: HostStatus| status.uid == node.uid().get();
                entry.key == node.address().as_str()
                    && (self.router.routes.read().duty(node) != Duty::None
                        || HostStatus::read(&entry).is_some_and(is_current))
            };
            let keys = [FileStore::KEY, Database::KEY, FormerHighestEpoch::KEY];
            if keys.contains(&&*entry.key)
                || entry.key.starts_with(CLAIM_PREFIX)
                || matches!(entry.content, Content::Removed { .. })
                || view.members.keys().any(owns_entry)
            {
                continue;
            }
            // The entry of a joining node may arrive before this node sees the new member.
            let entry_id = (entry.key.clone(), entry.version);
            let since = known.get(&entry_id).copied().unwrap_or(now);
            if now.saturating_duration_since(since) < ORPHAN_RETENTION {
                orphans.insert(entry_id, since);
            } else {
                drop(self.router.states.write(
                    core,
                    &self.router.state,
                    &entry.key,
                    Content::TOMBSTONE,
                    None,
                ));
            }
        }
    }

    /// Publishes this host's status and shards in the shared state table, if they have changed.
    pub(super) fn publish(&self, core: &Arc<Core>, hosting: &mut Hosting) {
        let hosted = hosting.hosted.as_ref().filter(|_| hosting.machine.is_host());
        let status = hosted.map(|hosted| {
            let is_leaving = !hosted.accepts_shards() || hosting.machine.gives_way();
            let status = HostStatus::new(hosting.local.uid().get(), hosted.offer, is_leaving);
            status.with_overtaken(hosting.machine.overtaken())
        });
        let with_shards = |status: HostStatus| {
            status.with_shards(hosting.machine.served_shards().filter(|_| !hosting.is_closed))
        };
        let both = status.as_ref().zip(hosting.published.as_ref());
        if hosting.has_published_shards && both.is_some_and(|(new, old)| new.eq_except_shards(old))
        {
            debug_assert_eq!(status.map(with_shards), hosting.published);
            return;
        }
        let status = status.map(with_shards);
        hosting.has_published_shards = status == hosting.published;
        if hosting.has_published_shards {
            return;
        }
        let content = status.as_ref().map_or(Content::TOMBSTONE, HostStatus::content);
        match self.router.states.write(
            core,
            &self.router.state,
            core.address().as_str(),
            content,
            None,
        ) {
            Ok(_) => hosting.published = status,
            Err(error) => {
                tracing::debug!(kind = %self.name, %error, "failed to publish host status")
            }
        }
    }
}

impl Hosting {
    /// Records this node's entry in the shared state. Other members may have changed the entry, or
    /// may have lacked it when they joined.
    fn observe_entry(&mut self, entry: Option<Arc<Entry>>) {
        let is_known =
            entry.as_ref().zip(self.entry.as_ref()).is_some_and(|(a, b)| Arc::ptr_eq(a, b));
        if !is_known {
            self.published = entry.as_deref().and_then(HostStatus::read);
            self.entry = entry;
            self.has_published_shards = false;
        }
    }
}

/// How long the entry of a non-member is retained.
const ORPHAN_RETENTION: Duration = Duration::from_secs(30);
