//! Routes to built-in mailboxes, which queue messages in encoded form for the actor to decode.
//!
//! Four kinds of messages are still decoded on the task that reads the link:
//!
//! - messages with a sender, and asks, so that the caller learns immediately if decoding fails;
//! - a client's first message on a route, because a client such as the command line may disconnect
//!   before a busy actor takes the message;
//! - messages that are expensive to copy;
//! - messages that have to wait in the backlog.

use std::sync::{Arc, Weak};

use super::{Leftover, Route, TypedRoute};
use crate::codec::RemoteMessage;
use crate::event::Reason;
use crate::node::mailbox::backlog::{Backlog, PendingMessage};
use crate::node::mailbox::bounded::MailboxSender;
use crate::node::mailbox::decode::{Convert, decode_delivery};
use crate::node::mailbox::deferred::{DecodeJob, EncodedFrame};
use crate::node::mailbox::directory::RegistrationState;
use crate::node::mailbox::queue::{LazyDecoder, MessageQueue};
use crate::node::mailbox::rejected::{Rejected, TellSource};
use crate::node::mailbox::{Delivery, Envelope, Mailbox, Refused};
use crate::wire::PlainTells;

/// A route to a built-in mailbox for a single message type.
pub(super) struct EncodedRoute<M, T, F> {
    /// The route for messages that are decoded before delivery to the mailbox.
    typed: TypedRoute<M, T, F>,
    inbox: Weak<MailboxSender<T>>,
    decoder: Arc<LazyDecoder<T>>,
    batch: MessageQueue<T>,
    /// Whether the next message is a client's first message on this route.
    is_first_from_client: bool,
}

impl<M: RemoteMessage, T: Send + 'static, F: Convert<M, T>> EncodedRoute<M, T, F> {
    /// Creates a route to a mailbox. Returns `None` if the codec decodes a type other than `M`.
    pub(super) fn new(
        inbox: &Arc<MailboxSender<T>>,
        source: TellSource,
        convert: F,
    ) -> Option<Self> {
        let inbox = Arc::downgrade(inbox);
        let mailbox: Weak<dyn Mailbox<T>> = Weak::<MailboxSender<T>>::clone(&inbox);
        let decoding = convert.clone();
        let typed = TypedRoute::new(source.codec, &source.registered, mailbox, convert)?;
        let is_first_from_client = source.is_from_client();
        let decoder = Arc::new(LazyDecoder::new(typed.decode, decoding, Arc::new(source)));
        Some(Self { typed, inbox, decoder, batch: MessageQueue::new(), is_first_from_client })
    }

    /// Attaches the route to the envelope of a message that is delivered in decoded form.
    fn attach_source(&self, envelope: Envelope) -> Envelope {
        Envelope { source: Some(Arc::clone(self.decoder.source())), ..envelope }
    }

    /// Drains the batch, decoding each message, wrapping the message with `to_leftover`, and
    /// passing the result to `on_leftover`.
    ///
    /// Returns the number of messages, excluding messages that failed to decode.
    fn drain_batch(
        &mut self,
        on_leftover: &mut dyn FnMut(Leftover),
        to_leftover: impl Fn(&Self, Delivery<T>) -> Leftover,
    ) -> u64 {
        let mut drained = 0;
        let mut message = None;
        while let Some(envelope) = self.batch.pop(&mut message) {
            if let Some(message) = message.take() {
                drained += 1;
                on_leftover(to_leftover(
                    self,
                    Delivery::new(message, self.attach_source(envelope)),
                ));
            }
        }
        drained
    }
}

impl<M: RemoteMessage, T: Send + 'static, F: Convert<M, T>> Route for EncodedRoute<M, T, F> {
    #[inline]
    fn push(&mut self, payload: &[u8], envelope: Envelope) -> Result<(), Rejected> {
        if payload.len() <= MAX_ENCODED && envelope.is_bare() && !self.is_first_from_client {
            // A bare envelope owns no resources, so skip the call to its destructor.
            std::mem::forget(envelope);
            self.batch.push_encoded(&self.decoder, payload);
            return Ok(());
        }
        self.is_first_from_client = false;
        let envelope = self.attach_source(envelope);
        let TypedRoute { codec, decode, convert, .. } = &self.typed;
        decode_delivery(codec, *decode, convert, payload, envelope, |delivery| {
            self.batch.push(delivery)
        })
    }

    fn push_tells(&mut self, tells: &PlainTells<'_>) -> bool {
        self.batch.push_tells(&self.decoder, tells);
        true
    }

    fn defer(
        &self,
        encoded: EncodedFrame,
        envelope: Envelope,
    ) -> (Box<dyn PendingMessage>, DecodeJob) {
        self.typed.defer(encoded, self.attach_source(envelope))
    }

    fn flush(&mut self, on_leftover: &mut dyn FnMut(Leftover)) -> u64 {
        let offered = self.batch.len() as u64;
        if self.registered().backlog().is_some_and(Backlog::is_waiting) {
            return offered
                - self.drain_batch(on_leftover, |route, delivery| {
                    Leftover::Backlogged(route.typed.to_pending(delivery))
                });
        }
        let inbox = self.inbox.upgrade();
        let gone = Err(Reason::MailboxGone);
        match inbox.map_or(gone, |inbox| inbox.try_deliver_all(&mut self.batch)) {
            Ok(()) => offered,
            Err(Reason::MailboxFull) => {
                offered
                    - self.drain_batch(on_leftover, |route, delivery| {
                        route.typed.backlog_or_reject(Refused::Full(delivery))
                    })
            }
            Err(_) => {
                while let Some(envelope) = self.batch.pop_undecoded() {
                    on_leftover(Leftover::Rejected(Rejected::new(Reason::MailboxGone, envelope)));
                }
                0
            }
        }
    }

    fn registered(&self) -> &Arc<RegistrationState> {
        &self.typed.registered
    }

    fn shrink(&mut self) {
        self.batch.shrink(RETAINED_BYTES);
    }
}

/// The maximum size in bytes of a message that is queued in encoded form.
///
/// Copying a larger message costs more than letting the actor's thread free memory that the reading
/// thread allocated.
pub(crate) const MAX_ENCODED: usize = 4 * 1024;
/// The buffer capacity in bytes that a route retains when its link has many routes.
const RETAINED_BYTES: usize = 4 * 1024;
