//! The acceptor for a custom mailbox.

use std::sync::Arc;

use tokio::task;

use super::{AcceptedType, Acceptor, Route, TypedRoute};
use crate::codec::{CodecEntry, RemoteMessage};
use crate::node::mailbox::Mailbox;
use crate::node::mailbox::directory::RegistrationState;
use crate::node::observers::Observers;
use crate::node::peer::Peer;

/// Creates an acceptor for a mailbox of messages of type `M`.
pub(crate) fn acceptor<M: RemoteMessage>(mailbox: Arc<dyn Mailbox<M>>) -> Box<dyn Acceptor> {
    Box::new(MailboxAcceptor { mailbox, attaches_source: false })
}

/// Creates an acceptor for a mailbox that may reject a message after accepting the message.
#[cfg(feature = "entities")]
pub(crate) fn rejecting_acceptor<M: RemoteMessage>(
    mailbox: Arc<dyn Mailbox<M>>,
) -> Box<dyn Acceptor> {
    Box::new(MailboxAcceptor { mailbox, attaches_source: true })
}

struct MailboxAcceptor<M> {
    mailbox: Arc<dyn Mailbox<M>>,
    /// Whether each message carries its route in its envelope.
    attaches_source: bool,
}

impl<M: RemoteMessage> Acceptor for MailboxAcceptor<M> {
    fn route(
        &self,
        codec: &'static CodecEntry,
        registered: &Arc<RegistrationState>,
        observers: &Arc<Observers>,
        peer: &Arc<Peer>,
    ) -> Option<Box<dyn Route>> {
        let identity = |message: M| message;
        let route = TypedRoute::new(codec, registered, Arc::downgrade(&self.mailbox), identity)?;
        Some(Box::new(if self.attaches_source {
            route.with_source(observers, peer)
        } else {
            route
        }))
    }

    fn is_idle(&self, _: Option<task::Id>) -> bool {
        self.mailbox.is_idle()
    }

    fn message_type(&self) -> Option<AcceptedType> {
        Some(AcceptedType::of::<M>())
    }

    fn codec_entry(&self, wire_name: &str) -> Option<&'static CodecEntry> {
        M::ENTRY(wire_name)
    }

    fn is_gone(&self) -> bool {
        self.mailbox.is_gone()
    }

    fn needs_polling(&self) -> bool {
        true
    }
}
