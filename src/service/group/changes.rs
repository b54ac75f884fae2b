//! Group membership events: a stream of the actors that join and leave a group.

use std::collections::{BTreeSet, VecDeque};
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_core::Stream;
use tokio_util::sync::ReusableBoxFuture;

use super::Group;
use super::topic::Incarnation;
use crate::deterministic::watch;
use crate::path::ActorPath;

/// A change in the members of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum GroupChange {
    /// An actor has joined the group.
    Joined(ActorPath),
    /// An actor is no longer in the group.
    Left(ActorPath),
}

/// A stream of changes in the members of a group. The stream starts with a `Joined` event for each
/// current member.
pub struct GroupChanges {
    group: Group,
    known: BTreeSet<(ActorPath, Incarnation)>,
    pending: VecDeque<GroupChange>,
    changed: ReusableBoxFuture<'static, watch::Receiver<()>>,
    stopped: ReusableBoxFuture<'static, ()>,
}

impl GroupChanges {
    pub(super) fn new(group: Group) -> Self {
        let mut changes = group.topic.changes.subscribe();
        changes.mark_changed();
        Self {
            known: BTreeSet::new(),
            pending: VecDeque::new(),
            changed: ReusableBoxFuture::new(changed(changes)),
            stopped: ReusableBoxFuture::new(group.core.tasks.closing.clone().cancelled_owned()),
            group,
        }
    }

    /// Waits for the next change. Returns `None` when the node has stopped.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn next(&mut self) -> Option<GroupChange> {
        poll_fn(|cx| self.poll_change(cx)).await
    }

    fn poll_change(&mut self, cx: &mut Context<'_>) -> Poll<Option<GroupChange>> {
        loop {
            if let Some(change) = self.pending.pop_front() {
                return Poll::Ready(Some(change));
            }
            if self.stopped.poll(cx).is_ready() {
                let closing = self.group.core.tasks.closing.clone();
                self.stopped.set(closing.cancelled_owned());
                return Poll::Ready(None);
            }
            let changes = ready!(self.changed.poll(cx));
            self.changed.set(changed(changes));
            let members = &self.group.view().members;
            let current: BTreeSet<_> =
                members.iter().map(|member| (member.path.clone(), member.incarnation)).collect();
            let left = self.known.difference(&current).map(|(path, _)| path.clone());
            self.pending.extend(left.map(GroupChange::Left));
            let joined = current.difference(&self.known).map(|(path, _)| path.clone());
            self.pending.extend(joined.map(GroupChange::Joined));
            self.known = current;
        }
    }
}

async fn changed(mut changes: watch::Receiver<()>) -> watch::Receiver<()> {
    // An error would mean that the topic was dropped, but this stream keeps the topic alive.
    changes.changed().await.ok();
    changes
}

impl Stream for GroupChanges {
    type Item = GroupChange;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.poll_change(cx)
    }
}

debug_by!(GroupChanges, |changes| changes.group.topic.name);
