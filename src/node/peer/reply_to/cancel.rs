//! Cancellation, as the receiver of an ask sees it: the caller has dropped the ask, or timed out.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::ReplyTo;
use crate::event::Reason;
use crate::node::clock::{now, sleep_until};
use crate::node::peer::Peer;

impl ReplyTo {
    /// Returns whether the caller's timeout has elapsed, so that a reply would arrive too late.
    ///
    /// The timeout is counted from the arrival of the ask on this node, so the caller may time out
    /// somewhat earlier.
    #[must_use]
    #[inline]
    pub fn is_expired(&self) -> bool {
        self.0.deadline.is_some_and(|deadline| deadline.at <= now())
    }

    /// Returns whether the caller has stopped waiting, because it has dropped the ask or its
    /// timeout has [elapsed](Self::is_expired).
    ///
    /// Built-in actors skip such asks; a custom [`Mailbox`](crate::node::Mailbox) can use this
    /// method to do the same.
    #[must_use]
    #[inline]
    pub fn is_cancelled(&self) -> bool {
        self.0.caller.has_cancelled() || self.is_expired()
    }

    /// Returns a future that completes when the ask is [cancelled](Self::is_cancelled).
    ///
    /// The future does not borrow the handle. Once the handle has been used or dropped, only the
    /// timeout completes the future.
    ///
    /// # Cancel safety
    ///
    /// The future is cancel safe.
    pub fn cancelled(&self) -> impl Future<Output = ()> + Send + use<> {
        let caller = &self.0.caller;
        self.0.has_listener.store(true, Ordering::Relaxed);
        let token = caller.peer.cancellations.token(caller.correlation);
        let expires_at = self.expires_at();
        async move { _ = token.run_until_cancelled(sleep_until(expires_at)).await }
    }

    /// Returns the dead letter reason for skipping this ask, or `None` if the caller is waiting.
    pub(crate) fn skip_reason(&self) -> Option<Reason> {
        let cancelled = self.0.caller.has_cancelled().then_some(Reason::Cancelled);
        cancelled.or_else(|| self.is_expired().then_some(Reason::Expired))
    }

    /// Prepares for forwarding the ask's cancellation. Returns the ask's peer and correlation
    /// number.
    pub(crate) fn listen_for_cancel(&self) -> (Arc<Peer>, u64) {
        let caller = &self.0.caller;
        self.0.has_listener.store(true, Ordering::Relaxed);
        caller.peer.cancellations.listen(caller.correlation);
        (Arc::clone(&caller.peer), caller.correlation)
    }
}
