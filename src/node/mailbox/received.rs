//! Untyped delivery: encoded messages for actors that know message types only by name and do their
//! own decoding.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::task;

use crate::codec::CodecEntry;
use crate::event::Reason;
use crate::node::mailbox::directory::RegistrationState;
use crate::node::mailbox::route::{Acceptor, Route, TypedRoute};
use crate::node::mailbox::sink::DeliverError;
use crate::node::mailbox::{Delivery, Mailbox};
use crate::node::observers::Observers;
use crate::node::peer::Peer;

/// A received message in its encoded form.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Received {
    /// The name of the serialization format, such as `json`.
    pub codec: &'static str,
    /// The name of the message type, such as `shop.v1.AddItem`.
    pub manifest: &'static str,
    /// The message, encoded in the format `codec`.
    pub payload: Vec<u8>,
}

impl Received {
    /// Returns the format and the manifest, such as `json:shop.v1.AddItem`.
    #[must_use]
    pub fn wire_name(&self) -> String {
        format!("{}:{}", self.codec, self.manifest)
    }
}

impl Delivery<Received> {
    /// Reports a message as a dead letter after the mailbox has accepted the message.
    ///
    /// Use this method when the actor cannot handle the message, for example with
    /// [`Reason::Undecodable`] or [`Reason::ActorStopped`]. `detail` becomes the detail of the dead
    /// letter. If the message is an ask, the caller receives `reason`.
    pub fn reject(self, reason: Reason, detail: impl fmt::Display) {
        let Self { mut envelope, .. } = self;
        let Some(source) = envelope.source.take() else { return };
        if reason == Reason::Undecodable {
            // The message was counted as delivered when the mailbox accepted the message.
            // `decode_failures` is subtracted from that count.
            source.origin.observers().counters.decode_failures.fetch_add(1, Ordering::Release);
        }
        source.reject(DeliverError { reason, detail: Some(detail.to_string()) }, envelope);
    }
}

/// Creates an acceptor that delivers messages with any of `wire_names` in encoded form.
pub(crate) fn acceptor(
    wire_names: Vec<String>,
    mailbox: Arc<dyn Mailbox<Received>>,
) -> Box<dyn Acceptor> {
    Box::new(ReceivedAcceptor { wire_names, mailbox })
}

struct ReceivedAcceptor {
    wire_names: Vec<String>,
    mailbox: Arc<dyn Mailbox<Received>>,
}

impl Acceptor for ReceivedAcceptor {
    fn route(
        &self,
        entry: &'static CodecEntry,
        registered: &Arc<RegistrationState>,
        observers: &Arc<Observers>,
        peer: &Arc<Peer>,
    ) -> Option<Box<dyn Route>> {
        if !self.wire_names.contains(&entry.wire_name()) {
            return None;
        }
        let codec = entry.codec();
        let manifest = entry.manifest();
        let receive = move |payload| Received { codec, manifest, payload };
        let mailbox = Arc::downgrade(&self.mailbox);
        let copy = |payload: &[u8]| Ok(payload.to_vec());
        let route = TypedRoute::with_decoder(copy, entry, registered, mailbox, receive);
        Some(Box::new(route.with_source(observers, peer)))
    }

    fn is_idle(&self, _: Option<task::Id>) -> bool {
        self.mailbox.is_idle()
    }

    fn is_gone(&self) -> bool {
        self.mailbox.is_gone()
    }

    fn needs_polling(&self) -> bool {
        true
    }
}
