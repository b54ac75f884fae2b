//! Streamed replies from entities.

use std::time::Duration;

use super::typed::{PersistentEntity, TypedEntityRef};
use crate::codec::RemoteMessage;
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

impl<E: PersistentEntity> TypedEntityRef<E> {
    /// Sends a message, and returns the stream with which the entity replies.
    ///
    /// A handler that has opened a stream still returns a reply, which is discarded.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`EntityRef::ask_stream`].
    pub async fn ask_stream<T: RemoteMessage>(
        &self,
        message: &E::Message,
        wait: Duration,
    ) -> Result<ReplyStream<T>, RouteAskError> {
        self.untyped().ask_stream(message, wait).await
    }
}
