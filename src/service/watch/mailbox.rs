//! The mailbox for the messages of the death watch protocol, at every path.

use std::collections::VecDeque;
use std::sync::Weak;

use super::notice::Position;
use super::pdu::WatchPdu;
use super::service::WatchService;
use crate::node::mailbox::{Delivery, Mailbox, Refused};

/// Passes messages to the service. The reference is weak, because the core owns the mailbox.
pub(super) struct PduMailbox(pub(super) Weak<WatchService>);

impl Mailbox<WatchPdu> for PduMailbox {
    /// Handles messages that come straight from a link.
    fn try_deliver_batch(
        &self,
        batch: &mut VecDeque<Delivery<WatchPdu>>,
        _: &mut Vec<Refused<WatchPdu>>,
    ) {
        let watches = self.0.upgrade();
        while let Some(Delivery { message, envelope }) = batch.pop_front() {
            // The service always names its sender.
            if let Some((watches, from)) = watches.as_ref().zip(envelope.sender) {
                watches.handle(message, &from, Position::Back);
            }
        }
    }

    /// Handles a message at the front of an actor's backlog.
    fn try_deliver(&self, delivery: Delivery<WatchPdu>) -> Result<(), Refused<WatchPdu>> {
        if let Some((watches, from)) = self.0.upgrade().zip(delivery.envelope.sender) {
            watches.handle(delivery.message, &from, Position::Front);
        }
        Ok(())
    }
}
