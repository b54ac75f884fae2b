//! Streamed replies from the members of a group.

use std::time::Duration;

use super::{Group, RouteAskError, TypedGroup, balance};
use crate::codec::RemoteMessage;
use crate::node::Streams;
use crate::service::stream::ReplyStream;

impl Group {
    /// Sends a message to one member, and returns the stream with which the member replies.
    ///
    /// The member is chosen as for [`ask_any`](Self::ask_any), and an open stream counts as a
    /// pending ask. A stream that has opened is never repeated at another member. See
    /// [`RemoteRef::ask_stream`](crate::RemoteRef::ask_stream) for the timeout.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. Dropping the future or the stream cancels the request.
    ///
    /// # Errors
    ///
    /// Returns [`RouteAskError`] if no member is available or the ask fails.
    pub async fn ask_stream<M: RemoteMessage, T: RemoteMessage>(
        &self,
        message: &M,
        wait: Duration,
    ) -> Result<ReplyStream<T>, RouteAskError> {
        let (opened, load) = balance::ask(self, message, wait).await?;
        Ok(ReplyStream::typed(&self.core, &opened)?.holding(load))
    }
}

impl<A> TypedGroup<A> {
    /// Sends the message of a [`stream` row](Streams) to one member, and returns its stream.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`Group::ask_stream`].
    pub async fn ask_stream<M: RemoteMessage>(
        &self,
        message: &M,
        wait: Duration,
    ) -> Result<ReplyStream<A::Item>, RouteAskError>
    where
        A: Streams<M>,
    {
        self.untyped().ask_stream(message, wait).await
    }
}
