//! Untyped messaging for entities: sends already encoded messages.

use std::time::Duration;

use crate::node::Encoded;
use crate::service::entity::routing::reference::EntityRef;
use crate::service::routing::message::Untyped;
use crate::service::routing::{RouteAskError, RouteError};

impl EntityRef {
    /// Like [`tell`](Self::tell), but sends an already encoded message. See
    /// [`RemoteRef::tell_encoded`](crate::RemoteRef::tell_encoded) for the arguments.
    ///
    /// # Errors
    ///
    /// Returns `RouteError` if the key is invalid, the kind has no host, or the message could not
    /// be queued. Nothing was sent.
    pub fn tell_encoded(&self, wire_name: &str, payload: &[u8]) -> Result<(), RouteError> {
        self.tell_message(&Untyped { wire_name, payload })
    }

    /// Like [`send`](Self::send), but sends an already encoded message.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped before it completes, nothing is sent.
    ///
    /// # Errors
    ///
    /// Returns [`RouteError`] as `tell_encoded` does, but never
    /// [`TellError::Full`](crate::node::TellError::Full) or `NoHost`.
    pub async fn send_encoded(&self, wire_name: &str, payload: &[u8]) -> Result<(), RouteError> {
        self.send_message(&Untyped { wire_name, payload }).await
    }

    /// Like [`ask`](Self::ask), but sends an already encoded message. The reply is returned
    /// undecoded, as by [`RemoteRef::ask_encoded`](crate::RemoteRef::ask_encoded).
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. Dropping the future cancels the ask and stops any
    /// retries, but the entity may still process the message.
    ///
    /// # Errors
    ///
    /// Returns [`RouteAskError`] if the key is invalid, the entity has no owner before the timeout,
    /// or the ask fails.
    pub async fn ask_encoded(
        &self,
        wire_name: &str,
        payload: &[u8],
        wait: Duration,
    ) -> Result<Encoded, RouteAskError> {
        self.ask_message(&Untyped { wire_name, payload }, wait).await
    }
}
