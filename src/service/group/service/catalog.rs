//! Groups and the catalog: a member publishes the group entries, and a client reads them.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::entry::{GroupEntry, PREFIX, state_of};
use super::{Groups, LiveNode};
use crate::address::Address;
use crate::node::core::Core;
use crate::service::catalog::{NODES, Server};
use crate::service::first_contact::FirstContact;
use crate::service::state::pdu::Entry;

impl Groups {
    pub(super) fn connect_catalog(self: &Arc<Self>, core: &Core) {
        if let Some(server) = core.slots.get::<Server>() {
            server.publish(PREFIX, |entry| GroupEntry::read(entry).map(|_| entry.content.clone()));
        }
        let Some(catalog) = &self.catalog else { return };
        let listener = Arc::downgrade(self);
        catalog.listen(move |changed| {
            let Some(groups) = listener.upgrade() else { return };
            if let Some(core) = groups.core.upgrade().filter(|_| changed.contains_key(NODES)) {
                groups.refresh_members(&core);
            }
            for (state, keys) in changed {
                let topic = state.strip_prefix(PREFIX).and_then(|name| groups.topic_in_use(name));
                let Some(topic) = topic else { continue };
                let Some(keys) = keys else {
                    topic.invalidate();
                    continue;
                };
                for key in keys {
                    topic.invalidate_entry(key);
                }
            }
        });
    }

    /// Returns the entries of a group, sorted by key.
    pub(super) fn entries(&self, name: &str) -> Vec<Arc<Entry>> {
        let state = state_of(name);
        let mut entries = self.states.entries(&state);
        if let Some(catalog) = &self.catalog {
            entries.extend(catalog.entries(&state));
            entries.sort_by(|one, other| one.key.cmp(&other.key));
        }
        entries
    }

    /// Returns one entry of a group.
    pub(super) fn entry(&self, name: &str, key: &str) -> Option<Arc<Entry>> {
        let state = state_of(name);
        self.states.get(&state, key).or_else(|| self.catalog.as_ref()?.get(&state, key))
    }

    /// Returns the cluster members that a client knows from the catalog.
    pub(super) fn listed_nodes(&self) -> Vec<(Address, LiveNode)> {
        let listed = self.catalog.as_ref().map(|catalog| catalog.nodes()).unwrap_or_default();
        let nodes = listed.iter().map(|listed| {
            let node = LiveNode {
                uid: listed.node.uid(),
                profile: Arc::clone(&listed.profile),
                is_available: listed.is_available,
                knows_local_node: true,
                has_left: false,
            };
            (listed.node.address().clone(), node)
        });
        nodes.collect()
    }

    /// Returns whether calls must wait, because the first contact is imminent and the member lists
    /// may be incomplete. A node that is its own only seed has nobody to wait for.
    pub(in crate::service::group) fn is_starting(&self, core: &Core) -> bool {
        if self.has_started.load(Ordering::Acquire) {
            return false;
        }
        let expects_others = self.catalog.is_some() || self.cluster.expects_others();
        if expects_others && FirstContact::is_imminent(core) {
            return true;
        }
        // The maintenance task may not have seen the change that has ended the wait.
        self.refresh_members(core);
        self.has_started.store(true, Ordering::Release);
        false
    }

    /// Waits until this node has learned the cluster's groups for the first time.
    pub(in crate::service::group) async fn wait_for_sync(&self, core: &Arc<Core>) {
        match &self.catalog {
            Some(catalog) => {
                if core.tasks.closing.run_until_cancelled(catalog.wait_for_sync()).await.is_some() {
                    // The task that has fetched the catalog may not have recorded that yet.
                    FirstContact::update(core, None);
                }
            }
            None => self.states.wait_for_sync(core).await,
        }
    }
}
