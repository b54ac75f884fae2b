//! Messages to groups without Rust types. Only `bindings` exports these methods.

use std::time::Duration;

use super::publish::{Decoder, item};
use super::{BroadcastError, Group, PublishError, RouteAskError, RouteError, Subscribe, balance};
use crate::node::clock::deadline_after;
use crate::node::peer::encode::with_scratch;
use crate::node::{Context, Encoded, RemoteRef};
use crate::service::routing::message::Untyped;
use crate::service::stream::ReplyStream;

/// The methods of a [`Group`] for messages without Rust types.
#[expect(async_fn_in_trait, reason = "callers know the only implementation")]
pub trait GroupExt {
    /// Like [`tell_any`](Group::tell_any), but sends an already encoded message. See
    /// [`RemoteRef::tell_encoded`](crate::RemoteRef::tell_encoded) for the arguments.
    ///
    /// # Errors
    ///
    /// Returns `RouteError` if the group is empty or the message could not be queued. Nothing was
    /// sent.
    fn tell_any_encoded(&self, wire_name: &str, payload: &[u8]) -> Result<(), RouteError>;

    /// Like [`send_any`](Group::send_any), but sends an already encoded message.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped before it completes, nothing is sent.
    ///
    /// # Errors
    ///
    /// Returns [`RouteError`] as `tell_any_encoded` does, but never `TellError::Full`.
    async fn send_any_encoded(&self, wire_name: &str, payload: &[u8]) -> Result<(), RouteError>;

    /// Like [`ask_any`](Group::ask_any), but sends an already encoded message. The reply is
    /// returned undecoded, as by [`RemoteRef::ask_encoded`](crate::RemoteRef::ask_encoded).
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. Dropping the future cancels the ask and stops any
    /// retries, but a member may still process the message.
    ///
    /// # Errors
    ///
    /// Returns [`RouteAskError`] if no member is available or the ask fails.
    async fn ask_any_encoded(
        &self,
        wire_name: &str,
        payload: &[u8],
        wait: Duration,
    ) -> Result<Encoded, RouteAskError>;

    /// Returns a reference to each member that [`ask_all`](Group::ask_all) would ask. The caller
    /// asks them, because each member may need another format.
    ///
    /// # Errors
    ///
    /// Returns the errors of `ask_all`.
    async fn members_to_ask(&self, wait: Duration) -> Result<Vec<RemoteRef>, RouteAskError>;

    /// Like [`tell_all`](Group::tell_all), but sends an already encoded message.
    ///
    /// # Errors
    ///
    /// Returns [`BroadcastError`] if the message could not be queued for some members. The error
    /// lists those members.
    fn tell_all_encoded(&self, wire_name: &str, payload: &[u8]) -> Result<usize, BroadcastError>;

    /// Like [`ask_stream`](Group::ask_stream), but sends an already encoded message and does not
    /// decode the items.
    ///
    /// # Errors
    ///
    /// Returns [`RouteAskError`] if no member is available or the ask fails.
    async fn ask_stream_encoded(
        &self,
        wire_name: &str,
        payload: &[u8],
        wait: Duration,
    ) -> Result<ReplyStream<Encoded>, RouteAskError>;

    /// Like [`publish`](Group::publish), but sends an already encoded message.
    ///
    /// # Errors
    ///
    /// Returns the errors of `publish`, also for an invalid wire name.
    fn publish_encoded(&self, wire_name: &str, payload: &[u8]) -> Result<(), PublishError>;

    /// Like [`subscribe`](Group::subscribe), but yields each message undecoded, in all the formats
    /// in which it was published. The codec `format`, such as `messagepack`, comes first.
    fn subscribe_encoded(&self, format: &str) -> Subscribe<Vec<Encoded>>;
}

impl GroupExt for Group {
    fn tell_any_encoded(&self, wire_name: &str, payload: &[u8]) -> Result<(), RouteError> {
        balance::tell(self, &Untyped { wire_name, payload })
    }

    async fn send_any_encoded(&self, wire_name: &str, payload: &[u8]) -> Result<(), RouteError> {
        balance::send(self, &Untyped { wire_name, payload }).await
    }

    async fn ask_any_encoded(
        &self,
        wire_name: &str,
        payload: &[u8],
        wait: Duration,
    ) -> Result<Encoded, RouteAskError> {
        Ok(balance::ask(self, &Untyped { wire_name, payload }, wait).await?.0)
    }

    async fn members_to_ask(&self, wait: Duration) -> Result<Vec<RemoteRef>, RouteAskError> {
        let view = self.complete_view(deadline_after(wait)).await?;
        Ok(view.members.iter().filter_map(|member| self.reference(member)).collect())
    }

    fn tell_all_encoded(&self, wire_name: &str, payload: &[u8]) -> Result<usize, BroadcastError> {
        self.broadcast(&Untyped { wire_name, payload })
    }

    async fn ask_stream_encoded(
        &self,
        wire_name: &str,
        payload: &[u8],
        wait: Duration,
    ) -> Result<ReplyStream<Encoded>, RouteAskError> {
        let (reply, load) = balance::ask(self, &Untyped { wire_name, payload }, wait).await?;
        Ok(ReplyStream::encoded(&self.core, &reply)?.holding(load))
    }

    fn publish_encoded(&self, wire_name: &str, payload: &[u8]) -> Result<(), PublishError> {
        with_scratch(|item| {
            let formats = item::wrap(wire_name, payload, item)?;
            self.publish_item(&formats, item)
        })
    }

    fn subscribe_encoded(&self, format: &str) -> Subscribe<Vec<Encoded>> {
        self.subscribe_with(Decoder::encoded(format))
    }
}

/// Publishing from a handler without Rust types.
pub trait PublishExt {
    /// Like [`publish`](Context::publish), but sends an already encoded message.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`GroupExt::publish_encoded`]. Nothing was sent.
    fn publish_encoded(
        &self,
        group: &str,
        wire_name: &str,
        payload: &[u8],
    ) -> Result<(), PublishError>;
}

impl PublishExt for Context {
    fn publish_encoded(
        &self,
        group: &str,
        wire_name: &str,
        payload: &[u8],
    ) -> Result<(), PublishError> {
        self.publish_with(group, |item| item::wrap(wire_name, payload, item))
    }
}
