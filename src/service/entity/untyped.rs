//! Messages to entities that are encoded already.

use std::time::Duration;

use super::EntityRef;
use crate::node::Encoded;
use crate::service::routing::message::Untyped;
use crate::service::routing::{AnyError, AskAnyError};

impl EntityRef {
    /// Tells as [`tell`](Self::tell) does, with a message that is encoded already, as
    /// [`RemoteRef::tell_encoded`](crate::RemoteRef::tell_encoded) takes it.
    ///
    /// # Errors
    /// [`AnyError`]: nothing was sent.
    pub fn tell_encoded(&self, wire_name: &str, payload: &[u8]) -> Result<(), AnyError> {
        self.tell_it(&Untyped { wire_name, payload })
    }

    /// Sends such a message as [`send`](Self::send) does. Cancel safe.
    ///
    /// # Errors
    /// [`AnyError`], except [`TellError::Full`](crate::node::TellError::Full) and `NoHost`.
    pub async fn send_encoded(&self, wire_name: &str, payload: &[u8]) -> Result<(), AnyError> {
        self.send_it(&Untyped { wire_name, payload }).await
    }

    /// Asks as [`ask`](Self::ask) does, with such a message, and returns the reply as
    /// [`RemoteRef::ask_encoded`](crate::RemoteRef::ask_encoded) does.
    ///
    /// # Errors
    /// [`AskAnyError`].
    pub async fn ask_encoded(
        &self,
        wire_name: &str,
        payload: &[u8],
        wait: Duration,
    ) -> Result<Encoded, AskAnyError> {
        self.ask_it(&Untyped { wire_name, payload }, wait).await
    }
}
