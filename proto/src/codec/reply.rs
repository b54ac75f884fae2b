//! Conversion of kameo handler results into remote replies.
//!
//! The trait is defined here rather than with the other adapters because of trait coherence: only
//! in the crate that defines [`RemoteMessage`] can the compiler rely on kameo's [`Infallible`] not
//! implementing `RemoteMessage`.

use kameo::error::Infallible;

use super::RemoteMessage;

/// A handler result that can be sent as a reply: either a message, or the `Ok` type of a `Result`
/// of two messages.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be sent as a reply",
    note = "wrap the value in a struct, and register it in `tellwire::remote_messages!`"
)]
pub trait RemoteReply<E>: Sized {
    /// Whether the handler can return an error.
    const MAY_FAIL: bool;
    /// The reply type that the caller receives.
    type Remote: RemoteMessage;

    /// Reassembles the handler's return value, which kameo has split into a value and an error.
    fn remote(outcome: Result<Self, E>) -> Self::Remote;
}

impl<R: RemoteMessage> RemoteReply<Infallible> for R {
    const MAY_FAIL: bool = false;
    type Remote = R;

    fn remote(outcome: Result<R, Infallible>) -> R {
        match outcome {
            Ok(reply) => reply,
            Err(never) => match never {},
        }
    }
}

impl<T, E> RemoteReply<E> for T
where
    T: RemoteMessage,
    E: RemoteMessage,
    Result<T, E>: RemoteMessage,
{
    const MAY_FAIL: bool = true;
    type Remote = Result<T, E>;

    fn remote(outcome: Self::Remote) -> Self::Remote {
        outcome
    }
}
