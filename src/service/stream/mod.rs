//! Streamed replies: an actor answers an ask with a sequence of items, with backpressure.
//!
//! The handler of a `stream` row of a [`protocol!`](crate::protocol) receives a [`StreamSender`].
//! Any other handler calls [`Context::reply_stream`](crate::node::Context::reply_stream). The
//! caller uses `ask_stream` on an actor, a group or an entity.
//!
//! ```standalone_crate
//! use std::time::Duration;
//!
//! use tellwire::Node;
//! use tellwire::node::{Context, ReplyError};
//!
//! async fn words(text: String, cx: &mut Context) -> Result<(), ReplyError> {
//!     let mut out = cx.reply_stream::<String>()?;
//!     tokio::spawn(async move {
//!         for word in text.split(' ') {
//!             if out.send(&word.to_owned()).await.is_err() {
//!                 return; // The caller has dropped the stream.
//!             }
//!         }
//!         out.finish();
//!     });
//!     Ok(())
//! }
//!
//! # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let node = Node::builder("Text").listen("tcp://127.0.0.1:0").start().await?;
//! node.spawn("/user/words", words)?;
//! let actor = node.resolve("/user/words")?;
//! let text = "green tea".to_owned();
//! let mut stream = actor.ask_stream::<_, String>(&text, Duration::from_secs(5)).await?;
//! let mut received = Vec::new();
//! while let Some(word) = stream.next().await {
//!     received.push(word?);
//! }
//! assert_eq!(received, ["green", "tea"]);
//! # Ok(()) }
//! ```
//!
//! The reply to the ask only names the stream. The consumer then pulls numbered batches from the
//! producer's node, one at a time, and repeats a request after a link failure.

mod consumer;
mod formats;
mod pdu;
mod producer;
mod row;
pub(crate) mod sender;
mod service;

use std::time::Duration;

pub use self::consumer::ReplyStream;
pub(super) use self::pdu::StreamOpened;
use self::pdu::{PullReply, StreamPdu};
pub use self::row::StreamRow;
pub use self::sender::StreamSender;
use crate::codec::{DecodeError, RemoteMessage};
use crate::event::OneLine;
use crate::node::hooks::ServicePlan;
use crate::node::{AskError, Encoded, Peers, RemoteRef, Streams, TellError, TypedActor, TypedRef};

/// The error that ends a [`ReplyStream`]. All earlier items have been delivered.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StreamError {
    /// The producer has [failed](StreamSender::fail) the stream with this message.
    #[error("the stream failed: {}", OneLine(.0))]
    Failed(String),
    /// The sender was dropped without a call to `finish`, or the producer's node is stopping.
    #[error("the producer stopped before finishing the stream")]
    Aborted,
    /// The producer's node no longer has the stream, because that node has restarted or has lost
    /// contact with this node.
    #[error("the stream no longer exists: its node restarted, or lost contact with this node")]
    Expired,
    /// The producer's node has stopped or is unreachable, or this node has stopped.
    #[error("the stream was lost: {0}")]
    Lost(AskError),
    /// An item cannot be decoded as the requested type.
    #[error("an item of the stream cannot be decoded: {0}")]
    Item(DecodeError),
}

/// The error returned when an item cannot be sent on a stream.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StreamSendError {
    /// The consumer has dropped the stream or is unreachable, or this node has stopped. Stop
    /// producing items.
    #[error("the stream has no consumer any more")]
    Closed,
    /// Too many items are unacknowledged. Only `try_send` returns this error.
    #[error("the consumer of the stream is behind")]
    Full,
    /// The handler of a persistent entity has filled the stream's buffer, which cannot drain before
    /// the turn is committed. The stream stays open.
    #[error(
        "the stream is full, and opens only after this turn is committed; move the sender into a \
         tokio task"
    )]
    Uncommitted,
    /// The item cannot be encoded, is too large, or has a type that the consumer does not accept.
    /// The stream stays open.
    #[error(transparent)]
    Item(#[from] TellError),
}

debug_in_words!(StreamError, StreamSendError);

impl RemoteRef {
    /// Sends a message, and returns the stream with which the actor replies.
    ///
    /// The timeout `wait` covers only the time until the actor opens the stream. This node must be
    /// able to reach the producer's node, even if the ask was forwarded.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. Dropping the future or the stream cancels the request.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`ask`](Self::ask), and [`AskError::Reply`] if the actor sends an
    /// ordinary reply.
    pub async fn ask_stream<M: RemoteMessage, T: RemoteMessage>(
        &self,
        message: &M,
        wait: Duration,
    ) -> Result<ReplyStream<T>, AskError> {
        ReplyStream::typed(self.core(), &self.ask(message, wait).await?)
    }

    /// Like [`ask_stream`](Self::ask_stream), but sends an already encoded message and does not
    /// decode the items, like [`ask_encoded`](Self::ask_encoded).
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`ask_stream`](Self::ask_stream).
    pub async fn ask_stream_encoded(
        &self,
        wire_name: &str,
        payload: &[u8],
        wait: Duration,
    ) -> Result<ReplyStream<Encoded>, AskError> {
        ReplyStream::encoded(self.core(), &self.ask_encoded(wire_name, payload, wait).await?)
    }
}

impl<A> TypedRef<A> {
    /// Sends the message of a [`stream` row](Streams), and returns the stream with which the actor
    /// replies.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`RemoteRef::ask_stream`].
    pub async fn ask_stream<M: RemoteMessage>(
        &self,
        message: &M,
        wait: Duration,
    ) -> Result<ReplyStream<A::Item>, AskError>
    where
        A: Streams<M>,
    {
        self.untyped().ask_stream(message, wait).await
    }
}

impl<P> TypedActor<P> {
    /// Sends the message of a [`stream` row](Streams), and returns the stream with which the actor
    /// replies.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`RemoteRef::ask_stream`].
    pub async fn ask_stream<M: RemoteMessage>(
        &self,
        message: &M,
        wait: Duration,
    ) -> Result<ReplyStream<P::Item>, AskError>
    where
        P: Streams<M>,
    {
        self.typed_ref().ask_stream(message, wait).await
    }
}

/// The startup definition of the stream service. Any peer may send requests, because only the
/// caller of the ask knows the id of a stream.
pub(super) const SERVICE: ServicePlan = ServicePlan {
    path: Some(service::SERVICE_PATH),
    codecs: codecs![StreamPdu, PullReply, StreamOpened],
    allowed_senders: Peers::Any,
    start: service::start,
};

/// The time after which each side gives up on a silent counterpart.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval at which each side of an idle stream shows that it is alive.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
