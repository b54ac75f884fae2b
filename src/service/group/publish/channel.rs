//! Channels: the readers of one group on this node, and the group's labels.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::budget::Budget;
use super::feed::Feed;
use super::item::Messages;
use super::labels::Labels;
use super::pdu::Subject;
use super::queue::{Queue, QueuedRun, Wakers};

#[derive(Default)]
pub(super) struct Channel {
    queues: BTreeMap<u64, Arc<Queue>>,
    clients: BTreeMap<u64, Arc<Feed>>,
    members: Vec<Arc<Feed>>,
    /// `None` while nobody has or reads a label.
    pub(super) labels: Option<Box<Labels>>,
}

/// The owner of an interest.
#[derive(Clone)]
pub(super) enum Holder {
    Subscription(Arc<Queue>),
    /// A local reader of the labels, or an actor that has a label without a subscription.
    Reader,
    Member(Arc<Feed>),
    Client(Arc<Feed>),
}

/// The readers that get a message or a gap.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Audience {
    /// The subscriptions and clients of this node. The publishing member serves the other members.
    Local,
    Cluster,
}

impl Channel {
    pub(super) fn add(&mut self, group: &str, subject: &Subject, holder: &Holder) {
        match (subject, holder) {
            (Subject::Messages, Holder::Subscription(queue)) => {
                self.queues.insert(queue.id, Arc::clone(queue));
            }
            (Subject::Messages, Holder::Client(feed)) => {
                self.clients.insert(feed.id, Arc::clone(feed));
            }
            (Subject::Messages, Holder::Member(feed)) => self.members.push(Arc::clone(feed)),
            (Subject::Messages, Holder::Reader) => {}
            (Subject::Presence, _) => self.labels.get_or_insert_default().watch(holder.client()),
            (Subject::Label(label), _) => self.labels.get_or_insert_default().add(group, label),
        }
    }

    pub(super) fn remove(&mut self, group: &str, subject: &Subject, holder: &Holder) {
        match (subject, holder, &mut self.labels) {
            (Subject::Messages, Holder::Subscription(queue), _) => {
                _ = self.queues.remove(&queue.id)
            }
            (Subject::Messages, Holder::Client(feed) | Holder::Member(feed), _) => {
                self.clients.remove(&feed.id);
                self.members.retain(|member| member.id != feed.id);
                feed.forget(group);
            }
            (Subject::Presence, _, Some(labels)) => labels.unwatch(group, holder.client()),
            (Subject::Label(label), _, Some(labels)) => labels.remove(group, label),
            _ => {}
        }
        self.labels.take_if(|labels| labels.is_unused());
    }

    pub(super) fn wake_readers(&mut self, wakers: &mut Wakers) {
        if let Some(labels) = &mut self.labels {
            labels.wake_readers(wakers);
        }
    }

    pub(super) fn is_unused(&self) -> bool {
        self.queues.is_empty()
            && self.clients.is_empty()
            && self.members.is_empty()
            && self.labels.is_none()
    }

    pub(super) fn push(
        &self,
        messages: Messages<'_>,
        audience: Audience,
        budget: &Arc<Budget>,
        wakers: &mut Wakers,
    ) {
        for feed in self.feeds(audience) {
            feed.push(messages);
        }
        if self.queues.is_empty() {
            return;
        }
        let share = budget.share();
        let run = QueuedRun::new(messages, budget);
        for queue in self.queues() {
            queue.push(&run, share, wakers);
        }
    }

    pub(super) fn push_gap(&self, group: &str, audience: Audience, wakers: &mut Wakers) {
        for feed in self.feeds(audience) {
            feed.push_gap(group);
        }
        for queue in self.queues() {
            queue.push_gap(wakers);
        }
    }

    pub(super) fn queues(&self) -> impl Iterator<Item = &Arc<Queue>> {
        self.queues.values()
    }

    fn feeds(&self, audience: Audience) -> impl Iterator<Item = &Arc<Feed>> {
        let members = self.members.iter().filter(move |_| audience == Audience::Cluster);
        members.chain(self.clients.values())
    }
}

impl Holder {
    pub(super) fn client(&self) -> Option<&Arc<Feed>> {
        match self {
            Self::Client(feed) => Some(feed),
            Self::Subscription(_) | Self::Reader | Self::Member(_) => None,
        }
    }
}
