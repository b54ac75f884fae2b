//! Routes that decode each message on the task that reads the link.

use std::cell::Cell;
use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Weak};

use super::{Leftover, Original, Route};
use crate::codec::{CodecEntry, Decode, RemoteMessage};
use crate::event::Reason;
use crate::format::{Description, MessageCheck};
use crate::node::mailbox::backlog::{Backlog, PendingMessage};
use crate::node::mailbox::decode::{Convert, Decoder, decode, decode_delivery};
use crate::node::mailbox::deferred::{self, DecodeJob, EncodedFrame};
use crate::node::mailbox::directory::RegistrationState;
use crate::node::mailbox::rejected::{Rejected, TellOrigin, TellSource};
use crate::node::mailbox::{Delivery, Envelope, Mailbox, Refused, Room};
use crate::node::observers::Observers;
use crate::node::peer::Peer;

/// A route that decodes messages of type `M`, and converts them for a mailbox of `T`.
pub(in crate::node::mailbox) struct TypedRoute<M, T, F> {
    pub(super) codec: &'static CodecEntry,
    pub(super) decode: Decoder<M>,
    pub(super) convert: F,
    pub(super) registered: Arc<RegistrationState>,
    /// The mailbox. The reference is weak, so that the mailbox is dropped with its registration
    /// instead of with the last link that used the route.
    mailbox: Weak<dyn Mailbox<T>>,
    /// The route to attach to each envelope, if the mailbox may reject messages after accepting
    /// them.
    source: Option<Arc<TellSource>>,
    /// The sender's format, if the route keeps originals.
    description: Option<Arc<Description>>,
    batch: VecDeque<Delivery<T>>,
    refused: Vec<Refused<T>>,
}

impl<M: 'static, T: Send + 'static, F: Convert<M, T>> Route for TypedRoute<M, T, F> {
    fn push(&mut self, payload: &[u8], mut envelope: Envelope) -> Result<(), Rejected> {
        envelope.source.clone_from(&self.source);
        if self.description.is_some() {
            return self.push_keeping(payload, envelope);
        }
        let batch = &mut self.batch;
        decode_delivery(self.codec, self.decode, &self.convert, payload, envelope, |delivery| {
            batch.push_back(delivery);
        })
    }

    fn defer(
        &self,
        encoded: EncodedFrame,
        envelope: Envelope,
    ) -> (Box<dyn PendingMessage>, DecodeJob) {
        let codec = self.codec;
        let decoder = self.decode;
        let mailbox = Weak::clone(&self.mailbox);
        let convert = self.convert.clone();
        // The envelope is made before the decoder can tell whether it skips a field.
        let source = self.source_with_original(encoded.payload()).or(envelope.source);
        let envelope = Envelope { source, ..envelope };
        let decode = move |payload: &[u8]| {
            let from_bytes = |bytes: &[u8]| decoder.decode(codec, bytes);
            decode(codec, from_bytes, &convert, payload, |message| message).map_err(|error| *error)
        };
        deferred::defer(codec, mailbox, encoded, envelope, decode)
    }

    fn flush(&mut self, on_leftover: &mut dyn FnMut(Leftover)) -> u64 {
        if self.registered.backlog().is_some_and(Backlog::is_waiting) {
            while let Some(delivery) = self.batch.pop_front() {
                on_leftover(Leftover::Backlogged(self.to_pending(delivery)));
            }
            return 0;
        }
        let Some(mailbox) = self.mailbox.upgrade() else {
            let gone = self.batch.drain(..).map(|delivery| reject_undelivered(&Ok(()), delivery));
            for rejected in gone {
                on_leftover(Leftover::Rejected(rejected));
            }
            return 0;
        };
        let offered = self.batch.len();
        let lost = self.deliver(&*mailbox, on_leftover);
        let lost = lost + self.refused.len();
        for refused in std::mem::take(&mut self.refused) {
            on_leftover(self.backlog_or_reject(refused));
        }
        (offered - lost.min(offered)) as u64
    }

    fn registered(&self) -> &Arc<RegistrationState> {
        &self.registered
    }

    fn set_original(&mut self, original: Option<Arc<Original>>) {
        let is_changed =
            |source: &&mut Arc<TellSource>| source.original.is_some() || original.is_some();
        if let Some(source) = self.source.as_mut().filter(is_changed) {
            *source = with_original(source, original);
        }
    }

    fn keep_originals(&mut self, description: Arc<Description>) {
        if self.source.is_some() && self.codec.decodes::<M>() {
            self.description = Some(description);
        }
    }
}

fn with_original(source: &TellSource, original: Option<Arc<Original>>) -> Arc<TellSource> {
    let TellSource { codec, registered, origin, .. } = source;
    let (registered, origin) = (Arc::clone(registered), origin.clone());
    Arc::new(TellSource { codec, registered, origin, original, ended: None })
}

impl<M: 'static, T: Send + 'static, F: Convert<M, T>> TypedRoute<M, T, F> {
    /// Creates a route to a mailbox. Returns `None` if `codec` decodes a type other than `M`.
    pub(super) fn new(
        codec: &'static CodecEntry,
        registered: &Arc<RegistrationState>,
        mailbox: Weak<dyn Mailbox<T>>,
        convert: F,
    ) -> Option<Self>
    where
        M: RemoteMessage,
    {
        let codec = codec.for_type::<M>();
        let mut route = Self::with_decoder(codec.decoder()?, codec, registered, mailbox, convert);
        route.decode.check = MessageCheck::new::<M>(codec);
        Some(route)
    }

    /// Creates a route that decodes messages with `decode`, regardless of the type that `codec`
    /// decodes.
    pub(in crate::node::mailbox) fn with_decoder(
        decode: Decode<M>,
        codec: &'static CodecEntry,
        registered: &Arc<RegistrationState>,
        mailbox: Weak<dyn Mailbox<T>>,
        convert: F,
    ) -> Self {
        Self {
            codec,
            decode: Decoder { from_bytes: decode, check: None },
            convert,
            registered: Arc::clone(registered),
            mailbox,
            source: None,
            description: None,
            batch: VecDeque::new(),
            refused: Vec::new(),
        }
    }

    /// Attaches the route to each envelope, so that the mailbox can reject a message later.
    pub(in crate::node::mailbox) fn with_source(
        self,
        observers: &Arc<Observers>,
        peer: &Arc<Peer>,
    ) -> Self {
        let registered = Arc::clone(&self.registered);
        let origin = TellOrigin::new(observers, peer);
        let source =
            TellSource { codec: self.codec, registered, origin, original: None, ended: None };
        Self { source: Some(Arc::new(source)), ..self }
    }

    #[inline(never)]
    fn push_keeping(&mut self, payload: &[u8], mut envelope: Envelope) -> Result<(), Rejected> {
        envelope.set_bytes(payload.len());
        let has_skipped = Cell::new(false);
        let from_bytes = |bytes: &[u8]| {
            let decoded = self.decode.decode_watching(self.codec, bytes)?;
            has_skipped.set(decoded.1);
            Ok(decoded.0)
        };
        let message = match decode(self.codec, from_bytes, &self.convert, payload, |it| it) {
            Ok(message) => message,
            Err(error) => return Err(Rejected::new(*error, envelope)),
        };
        if has_skipped.get() {
            envelope.source = self.source_with_original(payload);
        }
        self.batch.push_back(Delivery::new(message, envelope));
        Ok(())
    }

    /// Returns the source for a message, with its original if the route keeps originals.
    fn source_with_original(&self, payload: &[u8]) -> Option<Arc<TellSource>> {
        let source = self.source.as_ref()?;
        let Some(description) = self.description.clone() else { return Some(Arc::clone(source)) };
        let original = Original { description, payload: payload.to_vec() };
        Some(with_original(source, Some(Arc::new(original))))
    }

    /// Offers the batch to the mailbox until the batch is empty.
    ///
    /// Returns the number of messages that the mailbox left in the batch or lost in a panic.
    fn deliver(
        &mut self,
        mailbox: &dyn Mailbox<T>,
        on_leftover: &mut dyn FnMut(Leftover),
    ) -> usize {
        let mut lost = 0;
        while !self.batch.is_empty() {
            let batch = &mut self.batch;
            let refused = &mut self.refused;
            let before = batch.len();
            let outcome = catch_unwind(AssertUnwindSafe(|| {
                mailbox.try_deliver_batch(batch, refused);
            }));
            if self.batch.len() == before {
                // The mailbox made no progress, so retrying would loop forever.
                lost += before;
                let rejections =
                    self.batch.drain(..).map(|delivery| reject_undelivered(&outcome, delivery));
                for rejected in rejections {
                    on_leftover(Leftover::Rejected(rejected));
                }
            } else if outcome.is_err() {
                lost += 1;
                on_leftover(Leftover::Rejected(Rejected::panicked(
                    "the mailbox",
                    Envelope::default(),
                )));
            }
        }
        lost
    }

    /// Moves a refused message to the backlog if the mailbox is full and the registration has a
    /// backlog. Rejects the message otherwise.
    pub(super) fn backlog_or_reject(&self, refused: Refused<T>) -> Leftover {
        match refused {
            Refused::Full(delivery) if self.registered.backlog().is_some() => {
                Leftover::Backlogged(self.to_pending(delivery))
            }
            refused => Leftover::Rejected(refused.into()),
        }
    }

    pub(super) fn to_pending(&self, delivery: Delivery<T>) -> Box<dyn PendingMessage> {
        Box::new(TypedPending { codec: self.codec, mailbox: Weak::clone(&self.mailbox), delivery })
    }
}

/// A decoded message in a backlog.
pub(crate) struct TypedPending<T> {
    pub(crate) codec: &'static CodecEntry,
    pub(crate) mailbox: Weak<dyn Mailbox<T>>,
    pub(crate) delivery: Delivery<T>,
}

impl<T: Send + 'static> PendingMessage for TypedPending<T> {
    fn bytes(&self) -> u64 {
        self.delivery.envelope.bytes() as u64
    }

    fn offer(self: Box<Self>) -> Result<(), Leftover> {
        let Self { codec, mailbox, delivery } = *self;
        let Some(strong_mailbox) = mailbox.upgrade() else {
            return Err(Leftover::Rejected(reject_undelivered(&Ok(()), delivery)));
        };
        let outcome = catch_unwind(AssertUnwindSafe(|| strong_mailbox.try_deliver(delivery)));
        let panicked =
            |_| Leftover::Rejected(Rejected::panicked("the mailbox", Envelope::default()));
        outcome.map_err(panicked)?.map_err(|refused| match refused {
            Refused::Full(delivery) => {
                Leftover::Backlogged(Box::new(Self { codec, mailbox, delivery }))
            }
            other => Leftover::Rejected(other.into()),
        })
    }

    fn reject(self: Box<Self>, reason: Reason) -> Rejected {
        Rejected::new(reason, self.delivery.envelope)
    }

    fn wait_for_capacity(&self) -> Option<Room> {
        let mailbox = self.mailbox.upgrade()?;
        catch_unwind(AssertUnwindSafe(|| mailbox.room())).ok().flatten()
    }

    fn codec(&self) -> &'static CodecEntry {
        self.codec
    }
}

/// Creates the rejection for a message that its mailbox left in the batch.
fn reject_undelivered<T>(outcome: &std::thread::Result<()>, delivery: Delivery<T>) -> Rejected {
    match outcome {
        Ok(()) => Rejected::new(Reason::MailboxGone, delivery.envelope),
        Err(_) => Rejected::panicked("the mailbox", delivery.envelope),
    }
}
