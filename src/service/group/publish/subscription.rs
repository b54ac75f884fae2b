//! Subscriptions: streams of the messages that are published to a group.

use std::future::{IntoFuture, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_core::Stream;

use super::channel::Holder;
use super::decode::Decoder;
use super::error::SubscribeError;
use super::held::Held;
use super::hub::Hub;
use super::pdu::{Interest, Subject};
use super::queue::{Entry, Queue, Run};
use crate::codec::RemoteMessage;
use crate::event::Reason;
use crate::node::core::Core;
use crate::service::group::Group;

/// An item of a [`Subscription`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Published<M> {
    /// The next message.
    Message(M),
    /// Messages may have been lost. A subscriber that keeps a view reads its source again.
    Gap,
}

/// A subscription that has not begun, as returned by [`Group::subscribe`]. Awaiting the value
/// returns the [`Subscription`] or a [`SubscribeError`].
#[must_use = "a subscription begins only when it is awaited"]
pub struct Subscribe<M> {
    core: Arc<Core>,
    hub: Option<Arc<Hub>>,
    group: Box<str>,
    label: Option<Box<str>>,
    capacity: usize,
    decoder: Decoder<M>,
}

/// A stream of the messages that are published to a group. Dropping the stream unsubscribes.
///
/// Messages arrive at most once, and in order per publishing node. Wherever a message may be
/// missing, the stream yields [`Published::Gap`]: after it has fallen behind by its
/// [capacity](Subscribe::capacity), after a broken link, after the loss of a member, after a
/// client's change of relay, and in place of a message that cannot be decoded as an `M`.
pub struct Subscription<M> {
    held: Held,
    queue: Arc<Queue>,
    /// The run that is being read, and the offset of its next item.
    current: Option<(Run, usize)>,
    decoder: Decoder<M>,
}

impl Group {
    /// Subscribes to the messages that are [published](Self::publish) to this group on any node.
    ///
    /// Once the subscription has begun, each later message arrives or is reported as a gap. To keep
    /// a view without holes, subscribe first, then read the state, and read again at each gap.
    ///
    /// A client subscribes through a member, which must
    /// [allow](crate::NodeBuilder::allow_subscribers) the client.
    ///
    /// # Examples
    ///
    /// ```standalone_crate
    /// use tellwire::{Node, group::Published};
    ///
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let node = Node::builder("Chat").listen("tcp://127.0.0.1:0").start().await?;
    /// let room = node.group("room/7");
    /// let mut feed = room.subscribe::<String>().present_as("ada").await?;
    /// room.publish(&"hello".to_owned())?;
    /// assert_eq!(feed.next().await, Some(Published::Message("hello".to_owned())));
    /// assert_eq!(room.present().await?, ["ada"]);
    /// # Ok(()) }
    /// ```
    pub fn subscribe<M: RemoteMessage>(&self) -> Subscribe<M> {
        self.subscribe_with(Decoder::typed())
    }

    pub(in crate::service::group) fn subscribe_with<M>(&self, decoder: Decoder<M>) -> Subscribe<M> {
        Subscribe {
            core: Arc::clone(&self.core),
            hub: self.hub().cloned(),
            group: self.name().into(),
            label: None,
            capacity: DEFAULT_CAPACITY,
            decoder,
        }
    }
}

impl<M> Subscribe<M> {
    /// Lists `label` among those [present](Group::present) while the subscription lasts. A label
    /// has at most 256 bytes.
    pub fn present_as(self, label: impl Into<String>) -> Self {
        Self { label: Some(label.into().into()), ..self }
    }

    /// Sets the bytes of unread messages beyond which the oldest are dropped. Default: 1 MiB.
    pub fn capacity(self, bytes: usize) -> Self {
        Self { capacity: bytes, ..self }
    }

    async fn begin(self) -> Result<Subscription<M>, SubscribeError> {
        let Self { core, hub, group, label, capacity, decoder } = self;
        let hub = hub.ok_or(SubscribeError::Stopped)?;
        let queue = Queue::new(hub.next_id(), capacity, &hub.budget);
        let messages = Interest::messages(&group);
        let label = label.map(|label| Interest { group, subject: Subject::Label(label) });
        let holder = Holder::Subscription(Arc::clone(&queue));
        let held = Held::new(&core, &hub, [messages].into_iter().chain(label), holder).await?;
        Ok(Subscription { held, queue, current: None, decoder })
    }
}

impl<M: 'static> IntoFuture for Subscribe<M> {
    type Output = Result<Subscription<M>, SubscribeError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.begin())
    }
}

impl<M> Subscription<M> {
    /// Waits for the next message or gap. Returns `None` when the node has stopped, or has
    /// left its cluster for good.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn next(&mut self) -> Option<Published<M>> {
        if self.current.is_none() {
            // A subscriber that never catches up must still let other tasks run.
            tokio::task::consume_budget().await;
        }
        poll_fn(|cx| self.poll_published(cx)).await
    }

    fn poll_published(&mut self, cx: &Context<'_>) -> Poll<Option<Published<M>>> {
        loop {
            if let Some(published) = self.read_current() {
                return Poll::Ready(Some(published));
            }
            match ready!(self.queue.poll_pop(cx)) {
                Some(Entry::Run(run)) => {
                    self.decoder.select(&self.held.core.registry, &run.formats);
                    self.current = Some((run, 0));
                }
                Some(Entry::Gap) => return Poll::Ready(Some(Published::Gap)),
                None => return Poll::Ready(None),
            }
        }
    }

    fn read_current(&mut self) -> Option<Published<M>> {
        let (run, offset) = self.current.take()?;
        let (item, rest) = run.formats.split_item(run.items.get(offset..)?)?;
        let published = self.decoder.decode(item).map_or_else(
            |error| {
                let why = error.map_or_else(|| "no form".to_owned(), |error| error.to_string());
                run.formats.report(
                    &self.held.core,
                    self.held.group(),
                    Reason::Undecodable,
                    1,
                    &why,
                );
                Published::Gap
            },
            Published::Message,
        );
        let next = (!rest.is_empty()).then(|| offset + item.len());
        self.current = next.map(|next| (run, next));
        Some(published)
    }
}

impl<M> Stream for Subscription<M> {
    type Item = Published<M>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.poll_published(cx)
    }
}

debug_by!(Subscribe<M>, |subscribe| subscribe.group);
debug_by!(Subscription<M>, |subscription| subscription.held.group());

const DEFAULT_CAPACITY: usize = 1024 * 1024;
