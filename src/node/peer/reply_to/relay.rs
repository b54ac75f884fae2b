//! Relays the outcome of a forwarded ask to the original caller.
//!
//! A typed caller receives a relayed reply in the format and version that the relaying node
//! accepts, and an untyped caller receives the newest version. A relayed ask waits as long as its
//! caller does, up to an hour.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::ReplyTo;
use crate::event::Reason;
use crate::format::Supplier;
use crate::node::ask::{Answer, Completion, EncodedReply};
use crate::node::error::TellError;
use crate::node::outbox::{OfferError, ReplyName, WireName};
use crate::node::peer::Peer;
use crate::node::peer::caller::Caller;
use crate::node::peer::wire_names::intern_name;

impl ReplyTo {
    /// Converts the handle into the completion of a forwarded ask, so that the forwarded ask's
    /// outcome is relayed to the original caller.
    ///
    /// `timeout` is the timeout of the forwarded ask.
    pub(crate) fn into_completion(self, timeout: Duration) -> Arc<dyn Completion> {
        let handle = Mutex::new(Some(self));
        Arc::new(move |answer: Answer<'_>| {
            let handle = handle.lock().take();
            match (handle, answer) {
                (None, _) => {}
                (Some(handle), Answer::Reply(reply)) => handle.relay(reply),
                (Some(handle), Answer::Failed(reason)) => handle.fail(reason),
                (Some(handle), Answer::ActorFailed(text)) => handle.fail_with(text),
                // The original caller has the same timeout, which elapses at about the same time.
                (Some(mut handle), Answer::TimedOut) if handle.wait() == Some(timeout) => {
                    handle.0.is_answered = true;
                }
                (Some(handle), Answer::TimedOut) => handle.fail(Reason::NoReply),
            }
        })
    }

    /// Sends a reply that another node encoded, with that node's format. A caller that knows no
    /// formats receives the reply in this node's layout.
    fn relay(mut self, reply: EncodedReply<'_>) {
        if self.run_callback(Ok(())) {
            return;
        }
        let Caller { peer, correlation, .. } = &self.0.caller;
        let relayed = match relayed_name(peer, &reply) {
            Err(error) => return self.send_failure(error.reason()),
            Ok(Some(name)) => peer.relay_reply(*correlation, ReplyName::Local(name), reply.payload),
            Ok(None) => {
                let Ok(payload) = reply.local_payload() else {
                    return self.send_failure(Reason::Undecodable);
                };
                peer.relay_reply(*correlation, ReplyName::Relayed(reply.wire_name), &payload)
            }
        };
        match relayed {
            Ok(()) => self.0.is_answered = true,
            Err(OfferError::TooLarge { .. } | OfferError::Unframeable) => {
                self.send_failure(Reason::TooLarge);
            }
            Err(OfferError::Full) => self.send_failure(Reason::OutboxFull),
            Err(OfferError::TooManyFormats) => self.send_failure(Reason::NoReply),
            Err(OfferError::Closed) => self.send_failure(Reason::NodeStopped),
        }
    }
}

/// Returns the name that tells the caller's node the format of a relayed reply, if it needs one.
fn relayed_name(peer: &Peer, reply: &EncodedReply<'_>) -> Result<Option<WireName>, TellError> {
    let Some(described) = reply.described else { return Ok(None) };
    match peer.name_of(described.description.interned(Supplier::Member)) {
        // This node's own format describes the same bytes.
        Err(_) if described.is_plain(reply.codec) => intern_name(reply.wire_name).map(Some),
        name => name,
    }
}
