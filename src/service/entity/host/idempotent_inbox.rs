//! The inbox for idempotent asks: unwraps them for local entities, and forwards the others
//! unchanged.

use super::inbox::{Destination, InboxTarget, refuse};
use crate::event::Reason;
use crate::node::{AskError, Delivery, Mailbox, Refused, RemoteRef, ReplyTo, TellError};
use crate::service::entity::pdu::{Answer, IdempotentAsk, MAX_FORMS};
use crate::service::routing::message::{BufferedTell, Message};

/// The mailbox of a kind for each [`IdempotentAsk`].
pub(crate) struct IdempotentInbox(pub(crate) InboxTarget);

/// An ask on its way to an owner, which may run an earlier release.
struct Forwarded<A>(A);

impl<A: IdempotentAsk> Mailbox<A> for IdempotentInbox {
    fn try_deliver(&self, delivery: Delivery<A>) -> Result<(), Refused<A>> {
        let Delivery { message: ask, mut envelope, .. } = delivery;
        let forms = ask.ask().forms.len().max(ask.ask().accepted.len());
        if envelope.reply.is_none() || !ask.ask().has_valid_id() || forms > MAX_FORMS {
            refuse(envelope, Reason::Undecodable, "the message is not a valid idempotent ask");
            return Ok(());
        }
        match self.0.route(&mut envelope) {
            Destination::Local { shard, key } if self.0.runtime.store().is_some() => {
                self.enqueue(shard, &key, Delivery::new(ask, envelope));
            }
            Destination::Local { .. } => {
                if let Some(asker) = envelope.reply {
                    asker.reply_from_service(&Answer::Unsupported);
                }
            }
            Destination::Owner { key } => {
                let forwarded = self.0.forward(&key, Forwarded(ask), envelope);
                return forwarded.map_err(|refused| refused.map(|Forwarded(ask)| ask));
            }
            Destination::NodeFull => return Err(Refused::Full(Delivery::new(ask, envelope))),
            Destination::QueueFull => return Err(Refused::Overflow(Delivery::new(ask, envelope))),
            Destination::Nowhere => {}
        }
        Ok(())
    }

    fn is_idle(&self) -> bool {
        self.0.runtime.is_idle()
    }
}

impl IdempotentInbox {
    fn enqueue(
        &self,
        shard: u16,
        key: &std::sync::Arc<str>,
        delivery: Delivery<impl IdempotentAsk>,
    ) {
        use crate::node::mailbox::sink::DeliverError;
        use crate::node::peer::reply_to::recorded::Idempotency;
        use crate::service::entity::pdu::AskOnce;
        use crate::service::entity::runtime::reject;

        let Delivery { message, mut envelope, .. } = delivery;
        let (AskOnce { id, accepted, forms }, fingerprint) = message.into_parts();
        let Some((core, asker)) = self.0.core.upgrade().zip(envelope.reply.as_mut()) else {
            return;
        };
        asker.set_idempotency(Idempotency { id: id.into(), fingerprint, accepted });
        match self.0.runtime.decode_any(&core, &forms) {
            Ok(mut message) => {
                message.set_envelope(envelope);
                self.0.runtime.push(shard, key, &mut *message);
            }
            Err(error) => {
                reject(envelope, DeliverError { reason: Reason::Undecodable, detail: Some(error) })
            }
        }
    }
}

impl<A: IdempotentAsk> Message for Forwarded<A> {
    fn tell(&self, to: &RemoteRef, sender: Option<&str>, if_ready: bool) -> Result<(), TellError> {
        self.0.tell(to, sender, if_ready)
    }

    fn buffer(&self, sender: Option<&str>) -> Result<BufferedTell, TellError> {
        self.0.buffer(sender)
    }

    fn relay(&self, to: &RemoteRef, sender: &str, reply_to: ReplyTo) -> Result<(), AskError> {
        // A failed relay reports `NoReply`, after which the caller would keep retrying.
        if to.peer().negotiation.lists::<A>() == Some(false) {
            reply_to.reply_from_service(&Answer::Unsupported);
            return Ok(());
        }
        self.0.relay(to, sender, reply_to)
    }
}
