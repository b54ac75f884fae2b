//! Streamed replies from entities.

use std::time::Duration;

use super::typed_ref::TypedEntityRef;
use crate::codec::RemoteMessage;
use crate::node::Streams;
use crate::service::entity::routing::reference::EntityRef;
use crate::service::routing::RouteAskError;
use crate::service::stream::ReplyStream;

impl EntityRef {
    /// Sends a message, and returns the stream with which the entity replies.
    ///
    /// The stream stays on the node that opened it, even if the entity moves. See
    /// [`RemoteRef::ask_stream`](crate::RemoteRef::ask_stream) for the timeout.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. Dropping the future or the stream cancels the request.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`ask`](Self::ask).
    pub async fn ask_stream<M: RemoteMessage, T: RemoteMessage>(
        &self,
        message: &M,
        wait: Duration,
    ) -> Result<ReplyStream<T>, RouteAskError> {
        Ok(ReplyStream::typed(self.core(), &self.ask(message, wait).await?)?)
    }
}

impl<E> TypedEntityRef<E> {
    /// Sends a message, and returns the stream with which the entity replies.
    ///
    /// The message is that of a `stream` row. A `PersistentEntity` declares its items by
    /// implementing [`Streams`]. Its handler opens the stream and still returns a reply, which is
    /// discarded.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`EntityRef::ask_stream`].
    pub async fn ask_stream<M: RemoteMessage>(
        &self,
        message: &M,
        wait: Duration,
    ) -> Result<ReplyStream<E::Item>, RouteAskError>
    where
        E: Streams<M>,
    {
        self.untyped().ask_stream(message, wait).await
    }
}
