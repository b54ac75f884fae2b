//! Stream senders: the handles through which an actor produces the items of a streamed reply.

use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::formats::{Formats, ItemFormat};
use super::pdu::End;
use super::producer::Producer;
use super::{StreamSendError, service};
use crate::codec::{Encoding, RemoteMessage};
use crate::node::core::Core;
use crate::node::{Context, Node, ReplyError, ReplyTo, TellError};

/// The sending half of a streamed reply, from a `stream` row or [`Context::reply_stream`].
///
/// Call [`finish`](Self::finish) or [`fail`](Self::fail) after the last item. If the sender is
/// dropped instead, for example by a panic, the consumer receives the buffered items and then
/// [`StreamError::Aborted`](super::StreamError::Aborted).
pub struct StreamSender<T: 'static> {
    encoded: EncodedStreamSender,
    encoding: &'static Encoding<T>,
    format: Arc<ItemFormat>,
    scratch: Vec<u8>,
}

/// A [`StreamSender`] for already encoded items, created by [`reply_stream_encoded`].
pub struct EncodedStreamSender(Arc<Producer>);

impl Context {
    /// Answers the current ask with a stream of items, for a caller that uses `ask_stream`.
    ///
    /// Move the sender into a task to let the actor continue with its next message. A persistent
    /// entity must do so, because the caller learns of the stream only after the commit. An entity
    /// without a store opens the stream at once, and aborts it if the turn fails. The items are not
    /// part of the commit, and the stream does not move with the entity.
    ///
    /// See the [module documentation](super) for an example.
    ///
    /// # Errors
    ///
    /// Returns [`ReplyError`] if the message is not an unanswered ask, if the caller does not
    /// accept `T`, or if the caller's node has 4,096 open streams. A waiting caller is notified.
    pub fn reply_stream<T: RemoteMessage>(&mut self) -> Result<StreamSender<T>, ReplyError> {
        let reply_to = self.is_ask().then(|| self.take_reply()).flatten();
        StreamSender::open(self.core(), reply_to.ok_or(ReplyError::Nobody)?)
    }
}

impl Node {
    /// Answers an ask with a stream, like [`Context::reply_stream`]. Use this method in a custom
    /// mailbox, or after [`Context::take_reply`].
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`Context::reply_stream`].
    pub fn reply_stream<T: RemoteMessage>(
        &self,
        reply_to: ReplyTo,
    ) -> Result<StreamSender<T>, ReplyError> {
        StreamSender::open(self.core(), reply_to)
    }
}

/// Like [`reply_stream`](Node::reply_stream), but for already encoded items, which may differ
/// in their types.
///
/// # Errors
///
/// Returns the same errors as [`Context::reply_stream`].
pub fn reply_stream_encoded(
    node: &Node,
    reply_to: ReplyTo,
) -> Result<EncodedStreamSender, ReplyError> {
    EncodedStreamSender::open(node.core(), reply_to)
}

impl<T: RemoteMessage> StreamSender<T> {
    fn open(core: &Core, reply_to: ReplyTo) -> Result<Self, ReplyError> {
        let chosen = match reply_to.caller().choose::<T>().map_err(TellError::from) {
            Ok(chosen) => chosen,
            Err(error) => {
                reply_to.fail_with(format_args!("cannot stream to the caller: {error}"));
                return Err(error.into());
            }
        };
        let format = Formats::of(core).sent(chosen.wire_name());
        let encoded = EncodedStreamSender::open(core, reply_to)?;
        encoded.0.accept(&format);
        let scratch = Vec::with_capacity(USUAL_ITEM_BYTES);
        Ok(Self { encoded, encoding: chosen.encoding, format, scratch })
    }

    /// Returns a second sender. The stream is aborted only when both have been dropped.
    pub(super) fn share(&self) -> EncodedStreamSender {
        self.encoded.0.senders.fetch_add(1, Ordering::Relaxed);
        EncodedStreamSender(Arc::clone(&self.encoded.0))
    }

    /// Sends an item. Waits while 1,024 items or 1 MiB are unacknowledged (backpressure).
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped before it completes, nothing is sent.
    ///
    /// # Errors
    ///
    /// Returns [`StreamSendError::Closed`] if the consumer is gone, and [`StreamSendError::Item`]
    /// if the item cannot be encoded or is too large. In the handler of a persistent entity,
    /// returns [`StreamSendError::Uncommitted`] instead of waiting.
    pub async fn send(&mut self, item: &T) -> Result<(), StreamSendError> {
        self.scratch.clear();
        self.encoding.encode_sent(item, &mut self.scratch).map_err(TellError::from)?;
        loop {
            match self.encoded.try_send(&self.format.wire_name, &self.scratch) {
                #[cfg(feature = "entities")]
                Err(StreamSendError::Full) if self.encoded.0.waits_for_calling_handler() => {
                    return Err(StreamSendError::Uncommitted);
                }
                Err(StreamSendError::Full) => self.encoded.0.ready().await,
                sent => return sent,
            }
        }
    }

    /// Returns whether the consumer is gone; see [`closed`](Self::closed).
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.encoded.is_closed()
    }

    /// Returns a future that completes when the consumer has dropped the stream or is unreachable,
    /// or when this node stops. The future is cancel safe, and does not borrow the sender.
    pub fn closed(&self) -> impl Future<Output = ()> + Send + use<T> {
        self.encoded.closed()
    }

    /// Ends the stream successfully, after the items that were sent.
    pub fn finish(self) {
        self.encoded.finish();
    }

    /// Ends the stream with [`StreamError::Failed`](super::StreamError::Failed), after the items
    /// that were sent. The message is truncated to 1,000 bytes.
    pub fn fail(self, error: impl fmt::Display) {
        self.encoded.fail(error);
    }
}

impl EncodedStreamSender {
    fn open(core: &Core, reply_to: ReplyTo) -> Result<Self, ReplyError> {
        if reply_to.is_journal_delivery() {
            return Err(ReplyError::Nobody);
        }
        service::open(core, reply_to).map(Self)
    }

    /// Returns whether the consumer accepts items with `wire_name`, like [`ReplyTo::accepts`].
    #[must_use]
    pub fn accepts(&self, wire_name: &str) -> bool {
        self.0.accepts(wire_name)
    }

    /// Sends an item without waiting.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`StreamSender::send`], or [`StreamSendError::Full`] instead of
    /// waiting.
    pub fn try_send(&self, wire_name: &str, payload: &[u8]) -> Result<(), StreamSendError> {
        self.0.push(wire_name, payload)
    }

    /// Returns a future that completes when [`try_send`](Self::try_send) no longer returns `Full`.
    /// The future is cancel safe, and does not borrow the sender.
    pub fn ready(&self) -> impl Future<Output = ()> + Send + use<> {
        let producer = Arc::clone(&self.0);
        async move { producer.ready().await }
    }

    /// Returns whether the consumer is gone, like [`StreamSender::is_closed`].
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.0.closed.is_cancelled()
    }

    /// Waits until the consumer is gone, like [`StreamSender::closed`].
    pub fn closed(&self) -> impl Future<Output = ()> + Send + use<> {
        self.0.closed.clone().cancelled_owned()
    }

    /// Ends the stream successfully, like [`StreamSender::finish`].
    pub fn finish(self) {
        self.0.end(End::Finished);
    }

    /// Ends the stream with an error, like [`StreamSender::fail`].
    pub fn fail(self, error: impl fmt::Display) {
        let mut text = error.to_string();
        let end = (0..=MAX_ERROR_BYTES).rfind(|end| text.is_char_boundary(*end));
        text.truncate(end.unwrap_or_default());
        self.0.end(End::Failed(text));
    }
}

impl Drop for EncodedStreamSender {
    fn drop(&mut self) {
        if self.0.senders.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.0.end(End::Aborted);
        }
    }
}

debug_by!(StreamSender<T>, |sender| sender.format.wire_name);
debug_by!(EncodedStreamSender, |sender| is_closed: sender.is_closed());

/// The initial capacity of the buffer in which items are encoded, in bytes.
const USUAL_ITEM_BYTES: usize = 256;
/// The maximum length of an error message, which fits into the smallest `inbound.max_message`.
const MAX_ERROR_BYTES: usize = 1_000;
