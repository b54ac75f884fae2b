//! Rejected messages: reporting inbound messages that did not reach their actor, and notifying the
//! senders.

use std::sync::{Arc, Weak};

use crate::address::Address;
use crate::codec::CodecEntry;
use crate::event::{DeadLetter, Reason};
use crate::node::mailbox::directory::RegistrationState;
use crate::node::mailbox::route::Original;
use crate::node::mailbox::services::SYSTEM;
use crate::node::mailbox::sink::DeliverError;
use crate::node::mailbox::{Envelope, Refused};
use crate::node::observers::Observers;
use crate::node::peer::Peer;
use crate::path::ActorPath;

/// A message that was not delivered to its actor.
#[derive(Debug)]
pub(crate) struct Rejected {
    pub(crate) error: DeliverError,
    /// The envelope. For an ask, the envelope's reply handle reports the reason to the caller.
    pub(crate) envelope: Envelope,
    /// Whether the message is an ask that has already been failed, because a custom sink took its
    /// reply handle.
    pub(crate) is_failed_ask: bool,
}

/// A rejected message, together with the target path and wire name.
#[derive(Debug)]
pub(crate) struct RejectedTell {
    pub(crate) target: String,
    pub(crate) wire_name: String,
    pub(crate) rejected: Rejected,
}

/// The route by which a tell arrived. Contains the data needed to reject the tell after a mailbox
/// has accepted the tell.
pub(crate) struct TellSource {
    pub(crate) codec: &'static CodecEntry,
    pub(crate) registered: Arc<RegistrationState>,
    pub(crate) origin: TellOrigin,
    /// The sender's encoding of a single message that this build has not read completely.
    pub(crate) original: Option<Arc<Original>>,
    /// Present if the route carries the notice of a watch.
    pub(crate) ended: Option<Box<Ending>>,
}

/// The link from a queued notice to its watch, which lasts until the watcher takes the notice.
pub(crate) struct Ending {
    /// The incarnation that has ended, if known.
    pub(crate) incarnation: Option<u64>,
    /// Ends the watch. Returns `false` if the watcher has cancelled or renewed the watch since.
    pub(crate) accept: Box<dyn Fn() -> bool + Send + Sync>,
}

/// The sending peer of a route, used to report tells that are rejected after being read.
///
/// This value can remain in a mailbox after the link has closed. The reference to the peer is weak,
/// so that an unused peer can still be evicted.
#[derive(Clone)]
pub(crate) struct TellOrigin {
    observers: Arc<Observers>,
    peer: Weak<Peer>,
    address: Address,
    incarnation: u64,
}

impl Rejected {
    pub(crate) fn new(error: impl Into<DeliverError>, envelope: Envelope) -> Self {
        Self { error: error.into(), envelope, is_failed_ask: false }
    }

    pub(crate) fn panicked(component: &str, envelope: Envelope) -> Self {
        let detail = Some(format!("{component} panicked"));
        Self::new(DeliverError { reason: Reason::Panicked, detail }, envelope)
    }
}

impl<T> From<Refused<T>> for Rejected {
    fn from(refused: Refused<T>) -> Self {
        let (reason, delivery) = refused.into_parts();
        Self::new(reason, delivery.envelope)
    }
}

impl RejectedTell {
    /// Reports the tell from `peer` as a dead letter, and fails an ask with the same reason.
    /// Returns whether the message was an ask.
    pub(crate) fn report(&mut self, observers: &Observers, peer: &Address) -> bool {
        observers.dead_letter(self.reason(), 1, || self.describe(&observers.local, peer));
        self.fail_ask()
    }

    /// Fails the ask with the rejection's reason. Returns `false` if the message is not an ask.
    pub(crate) fn fail_ask(&mut self) -> bool {
        let reason = self.reason();
        let reply = self.rejected.envelope.reply.take();
        let is_ask = reply.is_some() || self.rejected.is_failed_ask;
        if let Some(reply) = reply {
            reply.refuse(reason, self.rejected.error.detail.as_deref());
        }
        is_ask
    }

    /// Returns whether the message is an ask to a built-in or custom service.
    pub(crate) fn is_service_ask(&self) -> bool {
        self.rejected.envelope.reply.is_some() && self.target.starts_with(SYSTEM)
    }

    pub(crate) fn reason(&self) -> Reason {
        self.rejected.error.reason
    }

    /// Builds the dead letter for a tell from `peer` to this node, whose address is `local`.
    fn describe(&self, local: &Address, peer: &Address) -> DeadLetter {
        let target = self.target.parse::<ActorPath>().ok();
        let mut letter = DeadLetter::new(self.reason());
        letter.target = target.and_then(|target| target.at(local).ok());
        letter.manifest = Some(self.wire_name.clone());
        letter.peer = Some(peer.clone());
        letter.detail = self.rejected.error.detail.clone();
        letter
    }
}

impl TellSource {
    /// Returns whether the route's messages come from a client.
    pub(crate) fn is_from_client(&self) -> bool {
        self.origin
            .peer
            .upgrade()
            .is_some_and(|peer| peer.inputs.is_some() && peer.address.is_nowhere())
    }

    /// Reports a tell that arrived by this route as a dead letter, and notifies the sender.
    pub(crate) fn reject(&self, error: impl Into<DeliverError>, envelope: Envelope) {
        let rejected = Rejected::new(error, envelope);
        self.origin.report(self.registered.rejected(self.codec.wire_name(), rejected));
    }
}

debug_by!(TellSource, |source| codec: source.codec.wire_name());

impl TellOrigin {
    pub(crate) fn new(observers: &Arc<Observers>, peer: &Arc<Peer>) -> Self {
        Self {
            observers: Arc::clone(observers),
            peer: Arc::downgrade(peer),
            address: peer.address.clone(),
            incarnation: peer.recv_window().incarnation(),
        }
    }

    /// Returns the peer, unless the node has evicted the peer.
    pub(crate) fn peer(&self) -> Option<Arc<Peer>> {
        self.peer.upgrade()
    }

    #[cfg(feature = "entities")]
    pub(crate) fn address(&self) -> &Address {
        &self.address
    }

    pub(crate) fn observers(&self) -> &Observers {
        &self.observers
    }

    /// Reports the tell as a dead letter, and notifies the peer unless the peer has restarted since
    /// sending.
    pub(crate) fn report(&self, mut tell: RejectedTell) {
        let is_ask = tell.report(&self.observers, &self.address);
        let Some(peer) = self.peer.upgrade().filter(|_| !is_ask) else { return };
        if peer.recv_window().incarnation() == self.incarnation {
            peer.record_refusal(tell.reason(), &tell.target, &tell.wire_name);
            peer.send_refusals();
        }
    }
}
