//! Builds the view of a group from its entries, or from an earlier view and the changed entries.

use std::sync::Arc;

use super::entry::GroupEntry;
use super::{Groups, LiveNodes};
use crate::address::Address;
use crate::service::group::topic::{Incarnation, Outdated, Selector, Topic};
use crate::service::group::view::{Actors, View};
use crate::service::state::pdu::Entry;

/// A view under construction.
struct Builder<'a> {
    topic: &'a Topic,
    selector: &'a Selector,
    live_nodes: Arc<LiveNodes>,
    own_address: Option<Address>,
    actors: Actors,
    has_standby_nodes: bool,
}

impl Groups {
    /// Returns the current members of a group.
    pub(in crate::service::group) fn view(&self, topic: &Topic, selector: &Selector) -> Arc<View> {
        topic.view(selector, |version, outdated| {
            let mut builder = Builder {
                topic,
                selector,
                live_nodes: Arc::clone(&self.live_nodes.read()),
                own_address: self.core.upgrade().map(|core| core.address().clone()),
                actors: Actors::default(),
                has_standby_nodes: false,
            };
            // A view does not list its standby nodes, so their changes need all entries.
            let is_node = |key: &Arc<str>| key.parse::<Address>().is_ok();
            match outdated.filter(|outdated| !outdated.changed.iter().any(is_node)) {
                Some(outdated) => builder.update(self, &outdated),
                None => builder.add_all(self),
            }
            View::new(version, builder.actors, builder.has_standby_nodes)
        })
    }
}

impl Builder<'_> {
    fn add_all(&mut self, groups: &Groups) {
        let mut entries = groups.entries(&self.topic.name);
        entries.dedup_by(|later, first| later.key == first.key);
        for entry in &entries {
            self.add(entry);
        }
    }

    fn update(&mut self, groups: &Groups, Outdated { view, changed }: &Outdated) {
        self.actors = view.actors.clone();
        self.has_standby_nodes = view.has_standby_nodes;
        for key in changed {
            self.actors.remove(key);
            if let Some(entry) = groups.entry(&self.topic.name, key) {
                self.add(&entry);
            }
        }
    }

    fn add(&mut self, entry: &Entry) {
        let Some((path, value)) = GroupEntry::read(entry) else { return };
        let address =
            path.as_ref().map_or_else(|| entry.key.parse().ok(), |path| path.address().cloned());
        let node = address.as_ref().and_then(|address| self.live_nodes.0.get(address));
        let Some(node) = node.filter(|node| node.uid.get() == value.uid) else { return };
        if !self.selector.includes(&node.profile) {
            return;
        }
        let Some(path) = path else {
            self.has_standby_nodes |= !node.has_left;
            return;
        };
        if !node.knows_local_node {
            return;
        }
        let registration = value.registration.unwrap_or(0);
        let incarnation = Incarnation { uid: node.uid, registration };
        let member = self.topic.member(&entry.key, path, incarnation);
        if address == self.own_address {
            self.actors.local.insert(Arc::clone(&member));
        }
        if node.is_available {
            self.actors.available.insert(member);
        } else {
            self.actors.unavailable.insert(member);
        }
    }
}
