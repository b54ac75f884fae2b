//! The labels of one group, as this node knows them.
//!
//! A member learns all labels from the sessions of the other members and of its own clients. A
//! client mirrors the list of its relay, but only while it has a reader.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::budget::{Budget, Charge};
use super::feed::Feed;
use super::pdu::{Content, INTEREST_BYTES, MAX_LABEL_BYTES};
use super::queue::Wakers;
use crate::deterministic::watch;

#[derive(Default)]
pub(super) struct Labels {
    /// The number of holders of each label. The mirror counts as a holder.
    holders: BTreeMap<Box<str>, usize>,
    readers: usize,
    clients: BTreeMap<u64, Arc<Feed>>,
    pub(super) changes: Arc<watch::Sender<()>>,
    /// Whether the readers have not been told of a change yet.
    has_changed: bool,
    mirror: Mirror,
}

#[derive(Default)]
struct Mirror {
    labels: BTreeMap<Box<str>, Mirrored>,
    is_listing: bool,
    /// Whether a whole list has arrived.
    is_complete: bool,
    /// Whether a label has found no room in the budget.
    is_truncated: bool,
}

struct Mirrored {
    /// Whether the current listing has not named the label yet.
    is_stale: bool,
    _charge: Charge,
}

impl Labels {
    /// Returns `None` if this client cannot hold all labels.
    pub(super) fn list(&self) -> Option<Vec<String>> {
        (!self.mirror.is_truncated).then(|| self.holders.keys().map(ToString::to_string).collect())
    }

    pub(super) fn wake_readers(&mut self, wakers: &mut Wakers) {
        if std::mem::take(&mut self.has_changed) && self.readers > 0 {
            wakers.of_labels.push(Arc::clone(&self.changes));
        }
    }

    pub(super) fn is_mirrored(&self) -> bool {
        self.mirror.is_complete
    }

    pub(super) fn is_unused(&self) -> bool {
        self.holders.is_empty() && self.readers == 0 && self.clients.is_empty()
    }

    pub(super) fn add(&mut self, group: &str, label: &str) {
        let holders = self.holders.entry(label.into()).or_default();
        *holders += 1;
        if *holders == 1 {
            self.announce(group, || Content::Present(label.into()));
        }
    }

    pub(super) fn remove(&mut self, group: &str, label: &str) {
        let Some(holders) = self.holders.get_mut(label) else { return };
        *holders -= 1;
        if *holders == 0 {
            self.holders.remove(label);
            self.announce(group, || Content::Absent(label.into()));
        }
    }

    /// Adds a client, or else a local reader.
    pub(super) fn watch(&mut self, client: Option<&Arc<Feed>>) {
        match client {
            Some(feed) => _ = self.clients.insert(feed.id, Arc::clone(feed)),
            None => self.readers += 1,
        }
    }

    pub(super) fn unwatch(&mut self, group: &str, client: Option<&Arc<Feed>>) {
        match client {
            Some(feed) => _ = self.clients.remove(&feed.id),
            None => self.readers -= 1,
        }
        if self.readers == 0 {
            for label in std::mem::take(&mut self.mirror).labels.keys() {
                self.remove(group, label);
            }
        }
    }

    /// Sends the whole list to a client.
    pub(super) fn send_list(&self, group: &str, feed: &Feed) {
        let labels = self.holders.keys().cloned().map(Content::Present);
        feed.push_presence(
            group,
            [Content::Listing].into_iter().chain(labels).chain([Content::Listed]),
        );
    }

    /// Applies a record from the relay.
    pub(super) fn mirror(&mut self, group: &str, content: &Content, budget: &Arc<Budget>) {
        let mirror = &mut self.mirror;
        match content {
            _ if self.readers == 0 => {}
            Content::Listing => {
                (mirror.is_listing, mirror.is_truncated) = (true, false);
                for mirrored in mirror.labels.values_mut() {
                    mirrored.is_stale = true;
                }
            }
            Content::Present(label) => match mirror.labels.get_mut(label) {
                Some(mirrored) => mirrored.is_stale = false,
                None if budget.share() == 0 || label.len() > MAX_LABEL_BYTES => {
                    (mirror.is_truncated, self.has_changed) = (true, true);
                }
                None => {
                    let charge = budget.charge(INTEREST_BYTES + label.len());
                    let mirrored = Mirrored { is_stale: false, _charge: charge };
                    mirror.labels.insert(label.clone(), mirrored);
                    self.add(group, label);
                }
            },
            Content::Absent(label) => self.remove_mirrored(group, label),
            Content::Listed if mirror.is_listing => {
                (mirror.is_listing, mirror.is_complete) = (false, true);
                let stale = mirror.labels.iter().filter(|(_, mirrored)| mirrored.is_stale);
                for label in Vec::from_iter(stale.map(|(label, _)| label.clone())) {
                    self.remove_mirrored(group, &label);
                }
            }
            Content::Listed | Content::Messages { .. } | Content::Gap => {}
        }
    }

    fn remove_mirrored(&mut self, group: &str, label: &str) {
        if self.mirror.labels.remove(label).is_some() {
            self.remove(group, label);
        }
    }

    fn announce(&mut self, group: &str, content: impl Fn() -> Content) {
        self.has_changed = true;
        for feed in self.clients.values() {
            feed.push_presence(group, [content()]);
        }
    }
}
