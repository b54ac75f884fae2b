//! A client's copy of the catalog.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::RwLock;
use tokio::sync::Notify;

use super::log::{is_tombstone, size_of_entry};
use super::pdu::{NODE_ENTRY, NodeEntry};
use crate::address::{Uid, UniqueAddress};
use crate::deterministic::watch;
use crate::membership::profile::Profile;
use crate::service::state::pdu::Entry;

/// The catalog as a client last received it. It stays in use while no member is reachable.
#[derive(Default)]
pub(in crate::service) struct Replica {
    tables: RwLock<Tables>,
    nodes: RwLock<Arc<[ListedNode]>>,
    is_synced: watch::Sender<bool>,
    listeners: RwLock<Vec<Listener>>,
    /// Wakes the follower when a member reports a change.
    pub(super) hint: Notify,
}

type Listener = Box<dyn Fn(&Changes) + Send + Sync>;

/// The changed states, each with the changed keys, or with `None` if any keys may have changed.
type Changes = BTreeMap<String, Option<Vec<String>>>;

/// A cluster member, as the followed member sees it.
pub(in crate::service) struct ListedNode {
    pub(in crate::service) node: UniqueAddress,
    pub(in crate::service) profile: Arc<Profile>,
    /// Whether the member is reachable, and is not leaving.
    pub(in crate::service) is_available: bool,
}

/// Catalog entries by state and key.
#[derive(Default)]
pub(super) struct Tables {
    /// Contains no empty maps.
    by_state: BTreeMap<String, BTreeMap<String, Arc<Entry>>>,
    bytes: usize,
}

impl Replica {
    /// Registers a callback for changes. No lock of the replica is held during the call.
    pub(in crate::service) fn listen(&self, listener: impl Fn(&Changes) + Send + Sync + 'static) {
        self.listeners.write().push(Box::new(listener));
    }

    pub(in crate::service) fn get(&self, state: &str, key: &str) -> Option<Arc<Entry>> {
        self.tables.read().by_state.get(state)?.get(key).cloned()
    }

    /// Returns the entries of a state, sorted by key.
    pub(in crate::service) fn entries(&self, state: &str) -> Vec<Arc<Entry>> {
        let tables = self.tables.read();
        tables.by_state.get(state).into_iter().flat_map(BTreeMap::values).cloned().collect()
    }

    /// Returns the names of all states that have entries.
    pub(in crate::service) fn states(&self) -> Vec<String> {
        self.tables.read().by_state.keys().cloned().collect()
    }

    pub(in crate::service) fn nodes(&self) -> Arc<[ListedNode]> {
        Arc::clone(&self.nodes.read())
    }

    /// Waits until the client has received a complete catalog for the first time.
    pub(in crate::service) async fn wait_for_sync(&self) {
        // The sender is part of `self`, so the wait cannot fail.
        drop(self.is_synced.subscribe().wait_for(|is_synced| *is_synced).await);
    }

    /// Applies changes, and returns the new size of the replica in bytes.
    pub(super) fn apply(&self, entries: Vec<Entry>) -> usize {
        let mut changed = Changes::new();
        for entry in &entries {
            let keys = changed.entry(entry.state.clone()).or_default();
            keys.get_or_insert_default().push(entry.key.clone());
        }
        let bytes = self.tables.write().apply(entries);
        self.notify(&changed);
        bytes
    }

    /// Replaces all entries with the complete catalog of a member.
    pub(super) fn replace(&self, tables: Tables) {
        let mut changed: Changes =
            tables.by_state.keys().map(|state| (state.clone(), None)).collect();
        let previous = std::mem::replace(&mut *self.tables.write(), tables);
        changed.extend(previous.by_state.into_keys().map(|state| (state, None)));
        self.notify(&changed);
        self.is_synced.send_replace(true);
    }

    fn notify(&self, changed: &Changes) {
        if changed.contains_key(NODES) {
            let nodes = self.entries(NODES).iter().filter_map(|entry| read_node(entry)).collect();
            *self.nodes.write() = nodes;
        }
        if !changed.is_empty() {
            for listener in self.listeners.read().iter() {
                listener(changed);
            }
        }
    }
}

impl Tables {
    /// Applies changes, and returns the new size in bytes.
    pub(super) fn apply(&mut self, entries: Vec<Entry>) -> usize {
        for entry in entries {
            let table = self.by_state.entry(entry.state.clone()).or_default();
            self.bytes -= table.remove(&entry.key).map_or(0, |previous| size_of_entry(&previous));
            if !is_tombstone(&entry) {
                self.bytes += size_of_entry(&entry);
                table.insert(entry.key.clone(), Arc::new(entry));
            } else if table.is_empty() {
                self.by_state.remove(&entry.state);
            }
        }
        self.bytes
    }
}

fn read_node(entry: &Entry) -> Option<ListedNode> {
    let NodeEntry { uid, profile, is_available } = entry.content.decode(NODE_ENTRY)?;
    let node = UniqueAddress::new(entry.key.parse().ok()?, Uid::new(uid));
    Some(ListedNode { node, profile: Arc::new(profile), is_available })
}

/// The name of the state that lists the cluster members. It exists only in the catalog.
pub(in crate::service) const NODES: &str = "\0nodes";
