//! The inbox for idempotent asks: unwraps them for local entities, and forwards the others
//! unchanged.

use super::inbox::{Destination, InboxTarget, refuse};
use crate::event::Reason;
use crate::node::{Delivery, Mailbox, Refused};
use crate::service::entity::pdu::{Answer, IdempotentAsk, MAX_FORMS};

/// The mailbox of a kind for each [`IdempotentAsk`].
pub(crate) struct IdempotentInbox(pub(crate) InboxTarget);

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
            Destination::Owner { key } => return self.0.forward(&key, ask, envelope),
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
