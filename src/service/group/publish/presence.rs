//! Presence: the labels of a group's subscriptions and actors on all nodes.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_core::Stream;
use tokio_util::sync::ReusableBoxFuture;

use super::channel::Holder;
use super::error::SubscribeError;
use super::held::Held;
use super::labels::Labels;
use super::pdu::{Interest, Subject};
use crate::deterministic::watch;
use crate::service::group::Group;

/// A stream of the lists of labels that are [present](Group::present) in a group. The stream starts
/// with the current list, and skips the lists between two polls.
pub struct PresenceChanges {
    group: Box<str>,
    next: ReusableBoxFuture<'static, (Reader, Option<Vec<String>>)>,
}

struct Reader {
    held: Held,
    changes: watch::Receiver<()>,
    last: Option<Vec<String>>,
}

impl Group {
    /// Returns the sorted, distinct labels in this group on all nodes. A label belongs to a
    /// [subscription](super::Subscribe::present_as) or to an
    /// [actor](crate::node::Context::present_as).
    ///
    /// The list is eventually consistent. A label ends with its owner, with the link of its
    /// client, or at most 16 s after its node has fallen silent.
    ///
    /// # Errors
    ///
    /// Returns [`SubscribeError`] in the same cases as [`subscribe`](Self::subscribe).
    pub async fn present(&self) -> Result<Vec<String>, SubscribeError> {
        Reader::open(self).await?.list().ok_or(SubscribeError::TooMany)
    }

    /// Returns a stream that yields the result of [`present`](Self::present) now and after each
    /// change.
    ///
    /// # Errors
    ///
    /// Returns [`SubscribeError`] in the same cases as [`subscribe`](Self::subscribe).
    pub async fn presence_changes(&self) -> Result<PresenceChanges, SubscribeError> {
        let reader = Reader::open(self).await?;
        view(&reader.held, Labels::list).flatten().ok_or(SubscribeError::TooMany)?;
        let next = ReusableBoxFuture::new(reader.next());
        Ok(PresenceChanges { group: self.name().into(), next })
    }
}

impl crate::node::Context {
    /// Lists `label` among those [present](Group::present) in the group `name`, until this actor
    /// stops or restarts. A label has at most 256 bytes.
    ///
    /// The actor does not join the group, and receives none of its messages. A later call for the
    /// same group replaces the label, and [`withdraw`](Self::withdraw) removes it.
    ///
    /// # Examples
    ///
    /// ```
    /// use tellwire::prelude::*;
    ///
    /// async fn on_start(user: &str, cx: &mut Context) -> Result<(), BoxError> {
    ///     Ok(cx.present_as("online", user).await?)
    /// }
    /// ```
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped, the actor keeps its previous label.
    ///
    /// # Errors
    ///
    /// Returns [`SubscribeError`] in the same cases as [`Group::subscribe`], or if this actor is an
    /// entity.
    pub async fn present_as(&mut self, name: &str, label: &str) -> Result<(), SubscribeError> {
        if !self.can_attach() {
            return Err(SubscribeError::InEntity);
        }
        let group = self.group(name);
        let hub = group.hub().ok_or(SubscribeError::Stopped)?;
        let interest = Interest { group: name.into(), subject: Subject::Label(label.into()) };
        let held = Held::new(&group.core, hub, [interest], Holder::Reader).await?;
        self.attach(name, held);
        Ok(())
    }

    pub(in crate::service::group) fn end_presence(&mut self, name: &str) {
        self.detach::<Held>(name);
    }
}

impl PresenceChanges {
    /// Waits for a list that differs from the last. Returns `None` when the node has stopped or
    /// left its cluster, or when a client's list exceeds `publish.max_subscription_bytes`.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn next(&mut self) -> Option<Vec<String>> {
        poll_fn(|cx| self.poll_list(cx)).await
    }

    fn poll_list(&mut self, cx: &mut Context<'_>) -> Poll<Option<Vec<String>>> {
        let (reader, list) = ready!(self.next.poll(cx));
        self.next.set(reader.next());
        Poll::Ready(list)
    }
}

impl Stream for PresenceChanges {
    type Item = Vec<String>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.poll_list(cx)
    }
}

debug_by!(PresenceChanges, |changes| changes.group);

impl Reader {
    async fn open(group: &Group) -> Result<Self, SubscribeError> {
        let hub = group.hub().ok_or(SubscribeError::Stopped)?;
        let interest = Interest { group: group.name().into(), subject: Subject::Presence };
        let held = Held::new(&group.core, hub, [interest], Holder::Reader).await?;
        if let Some(relay) = &hub.relay {
            let is_mirrored = || view(&held, Labels::is_mirrored)?.then_some(());
            hub.wait_for_relay(relay, held.generation, is_mirrored).await?;
        }
        let changes = view(&held, |labels| labels.changes.subscribe());
        Ok(Self { changes: changes.ok_or(SubscribeError::Stopped)?, held, last: None })
    }

    fn list(&self) -> Option<Vec<String>> {
        view(&self.held, Labels::list)?
    }

    async fn next(mut self) -> (Self, Option<Vec<String>>) {
        loop {
            self.changes.mark_unchanged();
            let list = self.list();
            if list.is_none() || list != self.last {
                self.last.clone_from(&list);
                return (self, list);
            }
            let ended = &self.held.hub.ended;
            if !matches!(ended.run_until_cancelled(self.changes.changed()).await, Some(Ok(()))) {
                return (self, None);
            }
        }
    }
}

fn view<T>(held: &Held, read: impl FnOnce(&Labels) -> T) -> Option<T> {
    held.hub.table.read().channels.get(held.group())?.labels.as_deref().map(read)
}
