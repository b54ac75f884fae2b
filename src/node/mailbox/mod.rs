//! Mailboxes: the [`Mailbox`] trait, through which an actor receives typed messages, and the
//! delivery path from a link to a mailbox.
//!
//! The built-in mailbox is in `bounded.rs`.

pub(crate) mod access;
pub(crate) mod backlog;
pub(crate) mod bounded;
pub(crate) mod decode;
pub(crate) mod deferred;
pub(crate) mod directory;
pub(crate) mod paused;
pub(crate) mod queue;
pub(crate) mod received;
pub(crate) mod rejected;
pub(crate) mod route;
pub(crate) mod services;
pub(crate) mod sink;

use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use tokio::sync::mpsc;

use crate::event::Reason;
use crate::node::mailbox::rejected::TellSource;
use crate::node::peer::reply_to::ReplyTo;
use crate::node::peer::reply_to::shedding::{Shedding, Verdict};
use crate::path::ActorPath;
use crate::trace::Trace;
#[cfg(feature = "otel")]
use crate::trace::TraceParent;

/// A non-blocking receiver of an actor's decoded messages.
///
/// The trait is implemented for [`mpsc::Sender`], for closures `Fn(M)`, and for the built-in
/// [`MailboxSender`](crate::node::MailboxSender).
///
/// The methods must not block, because they run on the task that reads the peer's link, or on the
/// task that delivers messages from the backlog. If a method panics, only the message being
/// delivered is lost.
///
/// A closure or an `mpsc::Sender<M>` receives the message without its [`Envelope`], so an ask to
/// such a mailbox fails with [`Reason::NoReply`]. To reply, use an `mpsc::Sender<Delivery<M>>` or
/// implement the trait. See [`try_deliver`](Self::try_deliver) for what happens to a refused
/// message.
///
/// # Examples
///
/// ```
/// use tellwire::Node;
/// use tellwire::node::{Delivery, Mailbox, Refused};
/// use tellwire::transport::InProcessNetwork;
/// use tokio::sync::mpsc::{self, error::TrySendError};
///
/// struct Queue(mpsc::Sender<Delivery<u64>>);
///
/// impl Mailbox<u64> for Queue {
///     fn try_deliver(&self, delivery: Delivery<u64>) -> Result<(), Refused<u64>> {
///         self.0.try_send(delivery).map_err(|error| match error {
///             TrySendError::Full(delivery) => Refused::Full(delivery),
///             TrySendError::Closed(delivery) => Refused::Gone(delivery),
///         })
///     }
/// }
///
/// #[tokio::main]
/// async fn main() -> Result<(), Box<dyn std::error::Error>> {
///     let builder = Node::builder("Shop").transport(InProcessNetwork::new());
///     let node = builder.listen("mem://shop:1").start().await?;
///     let (sender, mut receiver) = mpsc::channel(16);
///     let path = node.register::<u64, _>("/user/orders", Queue(sender))?;
///
///     node.resolve(path)?.tell(&7_u64)?;
///     assert_eq!(receiver.recv().await.map(|delivery| delivery.message), Some(7));
///     Ok(())
/// }
/// ```
pub trait Mailbox<M>: Send + Sync + 'static {
    /// Attempts to deliver a single message without waiting.
    ///
    /// # Errors
    ///
    /// Returns [`Refused`], containing the message, if the mailbox cannot accept the message. A
    /// message refused as `Full` is offered again when the mailbox has capacity, unless the
    /// registration uses [`WhenFull::Refuse`]. Any other refused message becomes a dead letter, and
    /// an ask fails with the dead letter's reason.
    fn try_deliver(&self, delivery: Delivery<M>) -> Result<(), Refused<M>>;

    /// Delivers messages from the front of `batch` until `batch` is empty, and appends the refused
    /// messages to `refused`.
    ///
    /// A batch contains all messages for this mailbox from a single read of the link. The default
    /// implementation calls [`try_deliver`](Self::try_deliver) for each message.
    fn try_deliver_batch(&self, batch: &mut VecDeque<Delivery<M>>, refused: &mut Vec<Refused<M>>) {
        while let Some(delivery) = batch.pop_front() {
            if let Err(refusal) = self.try_deliver(delivery) {
                refused.push(refusal);
            }
        }
    }

    /// Returns `true` if the receiver is known to be gone. The default is `false`.
    ///
    /// Once the receiver is gone, watchers of the path are notified, and another mailbox can be
    /// registered at the path.
    fn is_gone(&self) -> bool {
        false
    }

    /// Returns `false` if accepted messages are known to be unhandled. The default is `true`.
    ///
    /// A graceful shutdown waits for the mailbox to become idle.
    fn is_idle(&self) -> bool {
        true
    }

    /// Returns a future that completes when a full mailbox has capacity again or is gone.
    ///
    /// The default is `None`, in which case a message refused as `Full` is retried every 2 ms.
    fn room(&self) -> Option<Room> {
        None
    }
}

/// A future that completes when a mailbox has capacity again.
///
/// The future is dropped when the registration ends.
pub type Room = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The overflow policy for a full mailbox, chosen at registration.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum WhenFull {
    /// Applies backpressure, so that no message is lost.
    ///
    /// Messages wait in a backlog in front of the mailbox, and peers send no more than the backlog
    /// can hold. Beyond that limit, `tell` to this actor returns `Full`, and `send` waits.
    #[default]
    HoldBack,
    /// Refuses new messages without slowing senders down. Each refused message becomes a dead
    /// letter with `Reason::MailboxFull`.
    ///
    /// The mailbox has no backlog, so large messages are decoded on the task that reads the link.
    /// The peer's other messages are delayed during the decoding.
    Refuse,
}

/// A message with its envelope.
#[derive(Debug)]
#[non_exhaustive]
pub struct Delivery<M> {
    /// The message.
    pub message: M,
    /// The sender, and the handle to reply with.
    pub envelope: Envelope,
}

/// The metadata of a message: the sender and the reply handle.
///
/// An envelope is moved and stored with every message, so its size is kept to four machine words.
/// Rarely used data is stored behind pointers.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Envelope {
    /// The path of the sending actor, if the message names a sender.
    pub sender: Option<Arc<ActorPath>>,
    /// The reply handle, if the message is an ask. Dropping the handle fails the ask with
    /// [`Reason::NoReply`].
    pub reply: Option<ReplyTo>,
    /// The size of the encoded message in bytes.
    pub(crate) size: u32,
    /// Whether the message is its receiver's own; see [`lineage`](crate::node::lineage).
    pub(crate) is_own: bool,
    /// The route of a message that is queued in decoded form. Used to reject the message if the
    /// actor stops before handling the message.
    pub(crate) source: Option<Arc<TellSource>>,
    /// The key of the target entity, if the message is for an entity.
    #[cfg(feature = "entities")]
    pub(crate) key: Option<Arc<str>>,
    /// The trace context. Adds a machine word when the `otel` feature is enabled.
    pub(crate) trace: Trace,
}

/// A message that a mailbox refused, together with the cause.
#[derive(Debug)]
#[non_exhaustive]
pub enum Refused<M> {
    /// The mailbox is temporarily full.
    Full(Delivery<M>),
    /// The actor is gone, so the message can never be delivered.
    Gone(Delivery<M>),
    /// The mailbox has no capacity for this message, and the message must not wait, because later
    /// messages may be for other recipients.
    Overflow(Delivery<M>),
}

impl<M> Delivery<M> {
    /// Creates a delivery from a message and its envelope.
    #[must_use]
    pub fn new(message: M, envelope: Envelope) -> Self {
        Self { message, envelope }
    }

    /// Converts the message with `convert`, keeping the envelope.
    pub fn map<N>(self, convert: impl FnOnce(M) -> N) -> Delivery<N> {
        Delivery { message: convert(self.message), envelope: self.envelope }
    }
}

impl Envelope {
    /// Creates a bare envelope for a message of `bytes` encoded bytes.
    #[inline]
    pub(crate) fn sized(bytes: usize) -> Self {
        let mut envelope = Self::default();
        envelope.set_bytes(bytes);
        envelope
    }

    /// Returns the size of the encoded message.
    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        self.size as usize
    }

    #[inline]
    #[expect(clippy::cast_possible_truncation, reason = "the length of a frame is a `u32`")]
    pub(crate) fn set_bytes(&mut self, bytes: usize) {
        self.size = bytes as u32;
    }

    /// Completes a message that was delivered without its envelope. The receiver cannot reply, so
    /// an ask ends without a reply.
    fn complete(self) {
        if let Some(reply) = self.reply {
            reply.confirm();
        }
    }

    /// Returns whether the message is an ask whose caller has stopped waiting.
    #[inline]
    pub(crate) fn is_cancelled(&self) -> bool {
        self.reply.as_ref().is_some_and(ReplyTo::is_cancelled)
    }

    /// Returns whether the message is the notice of a watch.
    #[inline]
    pub(crate) fn is_notice(&self) -> bool {
        self.source.as_ref().is_some_and(|source| source.ended.is_some())
    }

    /// Returns whether the message is a notice that must be dropped. Any other notice ends its
    /// watch, so call this method once, immediately before the handler.
    #[inline]
    pub(crate) fn is_outdated_notice(&self) -> bool {
        let ending = self.source.as_ref().and_then(|source| source.ended.as_ref());
        ending.is_some_and(|ending| !(ending.accept)())
    }

    /// Returns whether the message can start without [`judge`](Self::judge).
    #[inline]
    pub(crate) fn is_clear(&self, shedding: &Shedding) -> bool {
        self.reply.as_ref().is_none_or(|ask| shedding.is_clear_for(ask))
    }

    /// Decides whether the message at the front of a queue runs. Only asks are skipped or shed.
    pub(crate) fn judge(&mut self, shedding: &mut Shedding, is_enabled: bool) -> Verdict {
        self.reply.as_mut().map_or(Verdict::Run, |ask| shedding.judge(ask, is_enabled))
    }

    /// Returns whether the message is an ask that should not start yet; see [`paused`].
    #[inline]
    pub(crate) fn is_paused(&self) -> bool {
        self.reply.as_ref().is_some_and(ReplyTo::is_paused)
    }

    /// Skips a [cancelled](Self::is_cancelled) ask, and reports the ask as a single dead letter.
    #[cold]
    pub(crate) fn skip(self) {
        let reason = self.reply.as_ref().and_then(ReplyTo::skip_reason);
        self.reject(reason.unwrap_or(Reason::Cancelled));
    }

    /// Reports the message as a dead letter, and notifies the caller or sender.
    pub(crate) fn reject(mut self, reason: Reason) {
        if let Some(source) = self.source.take() {
            source.reject(reason, self);
        } else if let Some(reply) = self.reply {
            reply.fail(reason);
        }
    }

    /// Returns the span in which the message was sent, if the span is part of a trace.
    ///
    /// Built-in actors do not need this method, because their handlers already run within the
    /// trace.
    #[cfg(feature = "otel")]
    #[must_use]
    pub fn trace_parent(&self) -> Option<&TraceParent> {
        self.trace.parent()
    }

    /// Returns whether the envelope contains only the size, and therefore needs no drop.
    #[inline]
    pub(crate) fn is_bare(&self) -> bool {
        let has_trace = self.trace.bytes().is_some();
        #[cfg(feature = "entities")]
        if self.key.is_some() {
            return false;
        }
        self.sender.is_none()
            && self.reply.is_none()
            && self.source.is_none()
            && !self.is_own
            && !has_trace
    }
}

impl<M> Refused<M> {
    /// Returns the dead letter reason and the refused message.
    pub fn into_parts(self) -> (Reason, Delivery<M>) {
        match self {
            Self::Full(delivery) | Self::Overflow(delivery) => (Reason::MailboxFull, delivery),
            Self::Gone(delivery) => (Reason::MailboxGone, delivery),
        }
    }

    /// Converts the refused message with `convert`, keeping the variant and the envelope.
    ///
    /// A mailbox that wraps another mailbox can use this method to restore the original message.
    pub fn map<N>(self, convert: impl FnOnce(M) -> N) -> Refused<N> {
        match self {
            Self::Full(delivery) => Refused::Full(delivery.map(convert)),
            Self::Gone(delivery) => Refused::Gone(delivery.map(convert)),
            Self::Overflow(delivery) => Refused::Overflow(delivery.map(convert)),
        }
    }
}

impl<M: Send + 'static> Mailbox<M> for mpsc::Sender<M> {
    fn is_gone(&self) -> bool {
        self.is_closed()
    }

    fn try_deliver(&self, delivery: Delivery<M>) -> Result<(), Refused<M>> {
        let Delivery { message, envelope } = delivery;
        match self.try_send(message) {
            Ok(()) => {
                envelope.complete();
                Ok(())
            }
            Err(mpsc::error::TrySendError::Full(message)) => {
                Err(Refused::Full(Delivery::new(message, envelope)))
            }
            Err(mpsc::error::TrySendError::Closed(message)) => {
                Err(Refused::Gone(Delivery::new(message, envelope)))
            }
        }
    }

    fn room(&self) -> Option<Room> {
        let sender = self.clone();
        // The permit only signals free capacity. Release the permit immediately, because
        // `try_deliver` acquires its own.
        Some(Box::pin(async move { drop(sender.reserve().await) }))
    }
}

impl<M: Send + 'static> Mailbox<M> for mpsc::Sender<Delivery<M>> {
    fn is_gone(&self) -> bool {
        self.is_closed()
    }

    fn try_deliver(&self, delivery: Delivery<M>) -> Result<(), Refused<M>> {
        self.try_send(delivery).map_err(|error| match error {
            mpsc::error::TrySendError::Full(delivery) => Refused::Full(delivery),
            mpsc::error::TrySendError::Closed(delivery) => Refused::Gone(delivery),
        })
    }

    fn room(&self) -> Option<Room> {
        let sender = self.clone();
        // The permit only signals free capacity. Release the permit immediately, because
        // `try_deliver` acquires its own.
        Some(Box::pin(async move { drop(sender.reserve().await) }))
    }
}

impl<M, F: Fn(M) + Send + Sync + 'static> Mailbox<M> for F {
    fn try_deliver(&self, delivery: Delivery<M>) -> Result<(), Refused<M>> {
        self(delivery.message);
        delivery.envelope.complete();
        Ok(())
    }
}
