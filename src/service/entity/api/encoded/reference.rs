//! Messages, reads and edits of an entity without Rust types.

use std::time::Duration;

use crate::format::Usage;
use crate::node::Encoded;
use crate::node::clock::deadline_after;
use crate::service::entity::api::ask_once::{AskOnceError, with_fingerprint};
use crate::service::entity::api::collections::RowPage;
use crate::service::entity::api::observe::StateStream;
use crate::service::entity::error::ReadError;
use crate::service::entity::host::edits::EditError;
use crate::service::entity::pdu::rows::{RowId, Span};
use crate::service::entity::pdu::states::Versioned;
use crate::service::entity::pdu::{AskOnce, Payload, to_untyped};
use crate::service::entity::routing::reference::EntityRef;
use crate::service::routing::message::Untyped;
use crate::service::routing::{RouteAskError, RouteError};
use crate::service::stream::ReplyStream;

/// The methods of an [`EntityRef`] for messages and states without Rust types.
#[expect(async_fn_in_trait, reason = "callers know the only implementation")]
pub trait EntityRefExt {
    /// Like [`tell`](EntityRef::tell), but sends an already encoded message. See
    /// [`RemoteRef::tell_encoded`](crate::RemoteRef::tell_encoded) for the arguments.
    ///
    /// # Errors
    ///
    /// Returns `RouteError` if the key is invalid, the kind has no host, or the message could not
    /// be queued. Nothing was sent.
    fn tell_encoded(&self, wire_name: &str, payload: &[u8]) -> Result<(), RouteError>;

    /// Like [`send`](EntityRef::send), but sends an already encoded message.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped before it completes, nothing is sent.
    ///
    /// # Errors
    ///
    /// Returns [`RouteError`] as `tell_encoded` does, but never
    /// [`TellError::Full`](crate::node::TellError::Full) or `NoHost`.
    async fn send_encoded(&self, wire_name: &str, payload: &[u8]) -> Result<(), RouteError>;

    /// Like [`ask`](EntityRef::ask), but sends an already encoded message. The reply is returned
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
    async fn ask_encoded(
        &self,
        wire_name: &str,
        payload: &[u8],
        wait: Duration,
    ) -> Result<Encoded, RouteAskError>;

    /// Like [`ask_stream`](EntityRef::ask_stream), but sends an already encoded message and does
    /// not decode the items.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`ask`](EntityRef::ask).
    async fn ask_stream_encoded(
        &self,
        wire_name: &str,
        payload: &[u8],
        wait: Duration,
    ) -> Result<ReplyStream<Encoded>, RouteAskError>;

    /// Like [`ask_once`](EntityRef::ask_once), but without Rust types.
    ///
    /// The entity handles the first of the `forms` of the message that it accepts. If possible, the
    /// reply has one of the `accepted` wire names, where `json:` stands for any type in JSON. Each
    /// list has at most 32 entries.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`ask_once`](EntityRef::ask_once).
    async fn ask_once_encoded(
        &self,
        id: &str,
        forms: Vec<Encoded>,
        accepted: Vec<String>,
        wait: Duration,
    ) -> Result<Encoded, AskOnceError>;

    /// Like [`ask_once_with_fingerprint`](EntityRef::ask_once_with_fingerprint), but without Rust
    /// types, as in [`ask_once_encoded`](Self::ask_once_encoded).
    ///
    /// # Errors
    ///
    /// Returns the same errors as `ask_once_with_fingerprint`.
    async fn ask_once_encoded_with_fingerprint(
        &self,
        id: &str,
        fingerprint: &[u8],
        forms: Vec<Encoded>,
        accepted: Vec<String>,
        wait: Duration,
    ) -> Result<Encoded, AskOnceError>;

    /// Like [`read`](EntityRef::read), but does not decode the state. If possible, the host
    /// converts the state to one of the `accepted` wire names, of which there are at most 32.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`read`](EntityRef::read).
    async fn read_encoded(
        &self,
        accepted: Vec<String>,
        wait: Duration,
    ) -> Result<Option<Encoded>, ReadError>;

    /// Like [`read_rows`](EntityRef::read_rows), but returns the values as
    /// [`read_encoded`](Self::read_encoded) does.
    ///
    /// # Errors
    ///
    /// Returns the same errors as `read_rows`.
    async fn read_rows_encoded<I: RowId>(
        &self,
        collection: &str,
        span: Span<I>,
        accepted: Vec<String>,
        wait: Duration,
    ) -> Result<RowPage<I, Encoded>, ReadError>;

    /// Like [`observe`](EntityRef::observe), but yields the states as
    /// [`read_encoded`](Self::read_encoded) returns them.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`observe`](EntityRef::observe).
    async fn observe_encoded(
        &self,
        accepted: Vec<String>,
        wait: Duration,
    ) -> Result<StateStream<Encoded>, ReadError>;

    /// Begins an [`update`](EntityRef::update) of a state without a Rust type. Returns the version
    /// for [`finish_update_encoded`](Self::finish_update_encoded), and the state as it is stored.
    ///
    /// # Errors
    ///
    /// Returns the same errors as `update`.
    async fn begin_update_encoded(&self, wait: Duration) -> Result<(u64, Encoded), EditError>;

    /// Replaces the state if it still has this version. Otherwise returns `false`, and briefly
    /// holds the entity's turns, so that the caller can begin again and succeed.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`update`](EntityRef::update).
    async fn finish_update_encoded(
        &self,
        version: u64,
        state: Encoded,
        wait: Duration,
    ) -> Result<bool, EditError>;
}

impl EntityRefExt for EntityRef {
    fn tell_encoded(&self, wire_name: &str, payload: &[u8]) -> Result<(), RouteError> {
        self.tell_message(&Untyped { wire_name, payload })
    }

    async fn send_encoded(&self, wire_name: &str, payload: &[u8]) -> Result<(), RouteError> {
        self.send_message(&Untyped { wire_name, payload }).await
    }

    async fn ask_encoded(
        &self,
        wire_name: &str,
        payload: &[u8],
        wait: Duration,
    ) -> Result<Encoded, RouteAskError> {
        self.ask_message(&Untyped { wire_name, payload }, wait).await
    }

    async fn ask_stream_encoded(
        &self,
        wire_name: &str,
        payload: &[u8],
        wait: Duration,
    ) -> Result<ReplyStream<Encoded>, RouteAskError> {
        Ok(ReplyStream::encoded(self.core(), &self.ask_encoded(wire_name, payload, wait).await?)?)
    }

    async fn ask_once_encoded(
        &self,
        id: &str,
        forms: Vec<Encoded>,
        accepted: Vec<String>,
        wait: Duration,
    ) -> Result<Encoded, AskOnceError> {
        let reply = self.ask_until_answered(&wrap_encoded(id, forms, accepted), wait).await?;
        reply.to_encoded(self.core()).map_err(AskOnceError::Reply)
    }

    async fn ask_once_encoded_with_fingerprint(
        &self,
        id: &str,
        fingerprint: &[u8],
        forms: Vec<Encoded>,
        accepted: Vec<String>,
        wait: Duration,
    ) -> Result<Encoded, AskOnceError> {
        let ask = with_fingerprint(wrap_encoded(id, forms, accepted), fingerprint);
        let reply = self.ask_until_answered(&ask, wait).await?;
        reply.to_encoded(self.core()).map_err(AskOnceError::Reply)
    }

    async fn read_encoded(
        &self,
        accepted: Vec<String>,
        wait: Duration,
    ) -> Result<Option<Encoded>, ReadError> {
        let stored = self.read_state(accepted, wait).await?;
        Ok(stored.state.map(|state| state.to_encoded(self.core())).transpose()?)
    }

    async fn read_rows_encoded<I: RowId>(
        &self,
        collection: &str,
        span: Span<I>,
        accepted: Vec<String>,
        wait: Duration,
    ) -> Result<RowPage<I, Encoded>, ReadError> {
        self.read_rows_with(collection, span, accepted, Payload::to_encoded, wait).await
    }

    async fn observe_encoded(
        &self,
        accepted: Vec<String>,
        wait: Duration,
    ) -> Result<StateStream<Encoded>, ReadError> {
        self.observe_with(accepted, Payload::to_encoded, wait).await
    }

    async fn begin_update_encoded(&self, wait: Duration) -> Result<(u64, Encoded), EditError> {
        let Versioned { version, state } = self.editor()?.read(wait).await?;
        let state = state.ok_or(EditError::NotFound)?;
        state.check_included()?;
        Ok((version, to_untyped(Usage::State, self.core(), &state.format, &state.bytes.0)?))
    }

    async fn finish_update_encoded(
        &self,
        version: u64,
        state: Encoded,
        wait: Duration,
    ) -> Result<bool, EditError> {
        self.editor()?.replace(version, state.into(), deadline_after(wait)).await
    }
}

fn wrap_encoded(id: &str, forms: Vec<Encoded>, accepted: Vec<String>) -> AskOnce {
    AskOnce { id: id.to_owned(), accepted, forms: forms.into_iter().map(Payload::from).collect() }
}
