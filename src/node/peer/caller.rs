//! The caller of an ask, as far as the encoding of replies is concerned.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::codec::RemoteMessage;
use crate::node::error::TellError;
use crate::node::outbox::WireName;
use crate::node::peer::Peer;
use crate::node::peer::encode::SendFailure;
use crate::node::peer::negotiation::ChosenEncoding;
use crate::node::peer::reply_formats::ReplyFormats;
use crate::node::peer::wire_names::{intern_name, resolve_reply_name};

/// A caller that is waiting for a reply, or for the rest of a stream. Each value counts as an
/// unanswered ask, for which a graceful shutdown waits.
#[derive(Debug)]
pub(crate) struct Caller {
    /// The node from which the ask arrived.
    pub(crate) peer: Arc<Peer>,
    pub(crate) correlation: u64,
    /// The reply formats that the original caller accepts, if the peer forwarded the ask.
    pub(super) formats: Option<ReplyFormats>,
    /// The lowest message limit on the way back to the original caller, in bytes, if the peer
    /// forwarded the ask and specified a limit.
    pub(super) limit: Option<u32>,
}

impl Caller {
    #[inline]
    pub(super) fn new(peer: Arc<Peer>, correlation: u64) -> Self {
        peer.unanswered.fetch_add(1, Ordering::Relaxed);
        Self { peer, correlation, formats: None, limit: None }
    }

    /// Returns the maximum size in bytes of a reply that can reach the original caller.
    #[inline]
    pub(crate) fn max_reply(&self) -> usize {
        let forwarded = self.limit.and_then(|limit| usize::try_from(limit).ok());
        self.peer.max_message().min(forwarded.unwrap_or(usize::MAX))
    }

    /// Fails if an encoded reply of `size` bytes cannot reach the original caller.
    pub(super) fn check_size(&self, size: usize) -> Result<(), TellError> {
        let limit = self.max_reply();
        if size > limit { Err(TellError::TooLarge { size, limit }) } else { Ok(()) }
    }

    /// Returns whether the caller has dropped the ask.
    #[inline]
    pub(crate) fn has_cancelled(&self) -> bool {
        self.peer.cancellations.contains(self.correlation)
    }

    /// Picks the encoding of a reply. The choice is never provisional, because the reply is for the
    /// known incarnation that sent the ask.
    pub(crate) fn choose<R: RemoteMessage>(&self) -> Result<ChosenEncoding<R>, SendFailure> {
        let Some(formats) = &self.formats else { return self.peer.negotiation.choose_reply() };
        formats.choose().map_or_else(|| self.peer.negotiation.choose_reply(), Ok)
    }

    /// Resolves the wire name of an already encoded reply. Fails if the caller does not accept the
    /// name.
    pub(crate) fn resolve_name(&self, wire_name: &str) -> Result<WireName, TellError> {
        match &self.formats {
            Some(formats) if formats.accepts(wire_name) => intern_name(wire_name),
            _ => resolve_reply_name(&self.peer, wire_name),
        }
    }
}

impl Clone for Caller {
    fn clone(&self) -> Self {
        let mut caller = Self::new(Arc::clone(&self.peer), self.correlation);
        caller.formats.clone_from(&self.formats);
        caller.limit = self.limit;
        caller
    }
}

impl Drop for Caller {
    #[inline]
    fn drop(&mut self) {
        // Use release ordering, so that a thread that sees no unanswered asks also sees the last
        // reply in the outbox.
        self.peer.unanswered.fetch_sub(1, Ordering::Release);
    }
}
