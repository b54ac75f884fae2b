//! Entity message queue.
//!
//! A message keeps its original type until its turn begins, so that the message can be encoded
//! again if the shard moves first.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio_util::sync::CancellationToken;

use crate::codec::RemoteMessage;
use crate::node::core::Core;
use crate::node::hooks;
use crate::node::mailbox::paused::Paused;
use crate::node::mailbox::sink::DeliverError;
use crate::node::{Delivery, Encoded, Envelope, RemoteRef, Room, TellError};

/// A message for an entity that handles `T`.
pub(in crate::service::entity) enum Message<T> {
    Native(T, Encode<T>),
    Convertible(Box<dyn Convertible<T>>),
}

/// A queued message with its envelope.
pub(super) type Queued<T> = Delivery<Message<T>>;
/// Prepares an accepted message `M` for the queue of an entity that handles `T`.
pub(in crate::service::entity) type Wrap<M, T> = Arc<dyn Fn(M) -> Message<T> + Send + Sync>;

type Encode<T> = fn(&RemoteRef, &T) -> Result<Encoded, TellError>;

/// A message of an accepted type other than `T`.
pub(in crate::service::entity) trait Convertible<T>: Send {
    fn convert(self: Box<Self>) -> T;
    fn encode(&self, to: &RemoteRef) -> Result<Encoded, TellError>;
}

struct Unconverted<M, F> {
    message: M,
    convert: Arc<F>,
}

/// The queued messages of one entity. Mutating methods also update `total`, the number of bytes
/// queued for all entities of the node.
pub(super) struct Queue<T> {
    messages: VecDeque<Queued<T>>,
    bytes: usize,
    /// The messages from peers that have too many unread replies. These messages are older than
    /// `messages`, and have separate limits, so that a stalled peer cannot fill the queue.
    paused: Paused<Message<T>>,
    /// Wakes the task that waits for `paused` when the queue changes.
    changed: Option<CancellationToken>,
}

impl<T: Send + 'static> Message<T> {
    /// Returns the wrapper for messages that need no conversion.
    pub(in crate::service::entity) fn native() -> Wrap<T, T>
    where
        T: RemoteMessage,
    {
        Arc::new(|message| Self::Native(message, RemoteRef::encode_value))
    }

    /// Returns the wrapper for messages that `convert` turns into `T`.
    pub(in crate::service::entity) fn converted<M: RemoteMessage>(
        convert: impl Fn(M) -> T + Send + Sync + 'static,
    ) -> Wrap<M, T> {
        let convert = Arc::new(convert);
        Arc::new(move |message| {
            Self::Convertible(Box::new(Unconverted { message, convert: Arc::clone(&convert) }))
        })
    }

    /// Converts the message into the type that the entity handles. Returns `None` if the
    /// application's conversion panics.
    pub(super) fn into_inner(self) -> Option<T> {
        match self {
            Self::Native(message, _) => Some(message),
            Self::Convertible(message) => catch_unwind(AssertUnwindSafe(|| message.convert())).ok(),
        }
    }

    /// Encodes the message in a version and format that the peer accepts.
    pub(super) fn encode(&self, to: &RemoteRef) -> Result<Encoded, TellError> {
        match self {
            Self::Native(message, encode) => encode(to, message),
            Self::Convertible(message) => message.encode(to),
        }
    }
}

impl<M: RemoteMessage, T, F: Fn(M) -> T + Send + Sync> Convertible<T> for Unconverted<M, F> {
    fn convert(self: Box<Self>) -> T {
        (self.convert)(self.message)
    }

    fn encode(&self, to: &RemoteRef) -> Result<Encoded, TellError> {
        to.encode_value(&self.message)
    }
}

impl<T> Queue<T> {
    pub(super) fn len(&self) -> usize {
        self.messages.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty() && self.paused.is_empty()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn push_back(&mut self, queued: Queued<T>, total: &AtomicUsize) {
        self.add(queued.envelope.bytes, total);
        self.messages.push_back(queued);
        self.wake();
    }

    pub(super) fn push_front(&mut self, queued: Queued<T>, total: &AtomicUsize) {
        self.unpause(total);
        self.add(queued.envelope.bytes, total);
        self.messages.push_front(queued);
    }

    /// Takes the first message that may start now, and moves the messages that have to wait to
    /// `paused`.
    pub(super) fn pop_ready(&mut self, total: &AtomicUsize, core: &Core) -> Option<Queued<T>> {
        let mut ready = self.paused.pop();
        while ready.is_none() {
            let queued = self.pop(total)?;
            if self.paused.is_empty() && !queued.envelope.is_paused() {
                return Some(queued);
            }
            ready = self.paused.admit(queued, |peer| core.may_hold_more(peer));
        }
        ready
    }

    /// Returns a future that completes when [`pop_ready`](Self::pop_ready) may have a message, or
    /// when `wake` is cancelled.
    pub(super) fn ready(&mut self, wake: &CancellationToken) -> Room {
        let changed = self.changed.insert(wake.child_token()).clone();
        let resumed = self.paused.ready();
        Box::pin(async move { _ = changed.run_until_cancelled(resumed).await })
    }

    /// Takes the first message, even if its peer has too many unread replies.
    pub(super) fn pop_any(&mut self, total: &AtomicUsize) -> Option<Queued<T>> {
        self.unpause(total);
        self.pop(total)
    }

    fn pop(&mut self, total: &AtomicUsize) -> Option<Queued<T>> {
        let queued = self.messages.pop_front()?;
        self.bytes -= queued.envelope.bytes;
        total.fetch_sub(queued.envelope.bytes, Ordering::Relaxed);
        Some(queued)
    }

    /// Moves the messages that `select` picks to `removed`. Both parts keep their order.
    pub(super) fn extract(
        &mut self,
        removed: &mut Vec<Queued<T>>,
        total: &AtomicUsize,
        mut select: impl FnMut(&Queued<T>) -> bool,
    ) {
        self.unpause(total);
        for _ in 0..self.len() {
            match self.pop(total) {
                Some(queued) if select(&queued) => removed.push(queued),
                Some(queued) => self.push_back(queued, total),
                None => {}
            }
        }
    }

    /// Moves the paused messages back to the front of the queue.
    fn unpause(&mut self, total: &AtomicUsize) {
        let paused: Vec<_> = self.paused.drain().collect();
        for queued in paused.into_iter().rev() {
            self.add(queued.envelope.bytes, total);
            self.messages.push_front(queued);
        }
        self.wake();
    }

    /// Completes the future that [`ready`](Self::ready) has returned.
    pub(super) fn wake(&mut self) {
        if let Some(changed) = self.changed.take() {
            changed.cancel();
        }
    }

    fn add(&mut self, bytes: usize, total: &AtomicUsize) {
        self.bytes += bytes;
        total.fetch_add(bytes, Ordering::Relaxed);
    }
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        Self { messages: VecDeque::new(), bytes: 0, paused: Paused::new(), changed: None }
    }
}

/// Marks the shutdown report as incomplete if queued messages are lost during a shutdown,
/// regardless of their dead letter reason.
pub(super) fn record_lost_messages<T>(core: &Core, lost: &[Queued<T>]) {
    if !lost.is_empty() && core.is_stopping() {
        hooks::mark_handover_incomplete(core);
    }
}

/// Turns a message into a dead letter, and notifies its sender.
pub(super) fn reject(mut envelope: Envelope, error: impl Into<DeliverError>) {
    match (envelope.source.take(), envelope.reply.take()) {
        (Some(source), reply) => source.reject(error, Envelope { reply, ..envelope }),
        (None, Some(reply)) => reply.fail(error.into().reason),
        (None, None) => {}
    }
}
