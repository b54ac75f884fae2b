//! The interface for the Python package and the command line, which know messages only by name.
//!
//! The module has the untyped forms of mailboxes, replies, groups, entities, tasks, effects, reads
//! and `verify`. Nothing here is covered by semantic versioning. A gateway uses the encoded calls
//! of [`RemoteRef`] instead.
//!
//! The traits of a service are implemented beside the typed methods whose logic they share.

use std::time::Duration;

pub use crate::node::mailbox::received::Received;
use crate::node::{AskError, Encoded, Mailbox, Registration, RemoteRef, ReplyTo, TellError};
#[cfg(feature = "entities")]
pub use crate::service::entity::encoded::{
    ContextExt, EncodedEntity, EncodedRequest, EncodedRows, EncodedState, EntitiesBuilderExt,
    EntityRefExt, LeaseGate, LimitSlot, StoreExt, TaskIds, Verdict, VerifyBuilderExt,
    entities_encoded, find_encoded, tasks_encoded, untimed,
};
pub use crate::service::group::encoded::{GroupExt, PublishExt};
pub use crate::service::stream::sender::{EncodedStreamSender, reply_stream_encoded};

/// The registration of actors that do their own decoding.
pub trait RegistrationExt {
    /// Adds a mailbox that receives messages with any of `wire_names` in encoded form.
    ///
    /// Names that have no Rust type in this program must also be added to the node's registry with
    /// [`CodecRegistry::with_names`](crate::codec::CodecRegistry::with_names).
    fn accept_encoded(
        self,
        wire_names: impl IntoIterator<Item = impl Into<String>>,
        mailbox: impl Mailbox<Received>,
    ) -> Self;
}

impl RegistrationExt for Registration {
    fn accept_encoded(
        self,
        wire_names: impl IntoIterator<Item = impl Into<String>>,
        mailbox: impl Mailbox<Received>,
    ) -> Self {
        Self::accept_encoded(self, wire_names, mailbox)
    }
}

/// Replies without Rust types.
pub trait ReplyToExt {
    /// Sends an already encoded reply without waiting. `wire_name` consists of the format and the
    /// manifest, as in `json:shop.v1.Receipt`.
    ///
    /// # Errors
    ///
    /// Returns [`TellError`] in the same cases as a tell, and reports the reason to the caller.
    fn reply_encoded(self, wire_name: &str, payload: &[u8]) -> Result<(), TellError>;

    /// Like [`ReplyTo::fail_with`], for a handler that has succeeded with a result that cannot be
    /// encoded. A task then gives up, instead of repeating its work.
    #[cfg(feature = "entities")]
    fn fail_to_encode(self, error: impl std::fmt::Display);
}

impl ReplyToExt for ReplyTo {
    fn reply_encoded(self, wire_name: &str, payload: &[u8]) -> Result<(), TellError> {
        Self::reply_encoded(self, wire_name, payload)
    }

    #[cfg(feature = "entities")]
    fn fail_to_encode(self, error: impl std::fmt::Display) {
        Self::fail_to_encode(self, error);
    }
}

/// The replay of recorded messages, each in the whole format of its writer.
#[expect(async_fn_in_trait, reason = "callers know the only implementation")]
pub trait RemoteRefExt {
    /// Like [`RemoteRef::tell_encoded`], with a format instead of a wire name.
    ///
    /// # Errors
    ///
    /// Returns the same errors as `tell_encoded`.
    fn tell_in_format(&self, format: &str, payload: &[u8]) -> Result<(), TellError>;

    /// Like [`RemoteRef::ask_encoded`], with a format instead of a wire name.
    ///
    /// # Errors
    ///
    /// Returns the same errors as `ask_encoded`.
    async fn ask_in_format(
        &self,
        format: &str,
        payload: &[u8],
        wait: Duration,
    ) -> Result<Encoded, AskError>;
}

impl RemoteRefExt for RemoteRef {
    fn tell_in_format(&self, format: &str, payload: &[u8]) -> Result<(), TellError> {
        Self::tell_in_format(self, format, payload)
    }

    async fn ask_in_format(
        &self,
        format: &str,
        payload: &[u8],
        wait: Duration,
    ) -> Result<Encoded, AskError> {
        Self::ask_in_format(self, format, payload, wait).await
    }
}
