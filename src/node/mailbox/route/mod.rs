//! Inbound routes: the delivery path from a link to an actor's mailbox for a single message type.
//!
//! A link resolves each (path, manifest) pair once into a [`Route`], which collects a batch of
//! messages and delivers the batch in a single call. A route is valid for as long as its
//! registration exists. Most routes decode the messages; a route to a built-in mailbox leaves
//! decoding to the actor (`encoded.rs`).

mod converting;
mod encoded;
mod local;

use std::any::{Any, TypeId};
use std::cell::Cell;
use std::collections::VecDeque;
use std::fmt;
use std::marker::PhantomData;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Weak};

use tokio::task;

pub(crate) use self::converting::{ConvertingRoute, Original, charge};
use self::encoded::EncodedRoute;
pub(crate) use self::encoded::MAX_ENCODED;
pub(crate) use self::local::{LocalRoute, local_acceptor};
use crate::codec::{Codec, CodecEntry, Decode, RemoteMessage};
use crate::event::Reason;
use crate::format::{Description, MessageCheck};
use crate::node::mailbox::backlog::{Backlog, PendingMessage};
use crate::node::mailbox::bounded::MailboxSender;
use crate::node::mailbox::decode::{Convert, Decoder, decode, decode_delivery};
use crate::node::mailbox::deferred::{self, DecodeJob, EncodedFrame};
use crate::node::mailbox::directory::RegistrationState;
use crate::node::mailbox::rejected::{Rejected, TellOrigin, TellSource};
use crate::node::mailbox::{Delivery, Envelope, Mailbox, Refused, Room};
use crate::node::observers::Observers;
use crate::node::peer::Peer;
use crate::wire::PlainTells;

/// A factory of routes for a message type of a registration. Hides the type of the mailbox.
pub(crate) trait Acceptor: Send + Sync {
    /// Creates a route for messages from `peer` that `codec` decodes. Returns `None` if the
    /// acceptor does not handle the message type.
    fn route(
        &self,
        codec: &'static CodecEntry,
        registered: &Arc<RegistrationState>,
        observers: &Arc<Observers>,
        peer: &Arc<Peer>,
    ) -> Option<Box<dyn Route>>;

    /// Returns the accepted type, if the acceptor has a single Rust type.
    fn message_type(&self) -> Option<AcceptedType> {
        None
    }

    /// Finds the codec entry of a composite type. Codec registries do not contain composite types.
    fn codec_entry(&self, _wire_name: &str) -> Option<&'static CodecEntry> {
        None
    }

    /// Returns whether the actor has handled every message, ignoring a message that the task
    /// `asking` is handling. Custom mailboxes report their own state.
    fn is_idle(&self, _caller: Option<task::Id>) -> bool {
        true
    }

    /// Returns how many times the actor has fetched messages, or 0 for a custom mailbox.
    fn fetch_count(&self) -> u64 {
        0
    }

    /// Returns how many times the actor has fetched messages, if messages are queued. Always
    /// returns `None` for a custom mailbox.
    #[cfg_attr(
        not(feature = "admin"),
        allow(dead_code, reason = "only the admin service calls this method")
    )]
    fn fetch_count_if_pending(&self) -> Option<u64> {
        None
    }

    /// Returns whether the actor is known to have stopped.
    fn is_gone(&self) -> bool {
        false
    }

    /// Returns whether [`is_gone`](Self::is_gone) can become `true`. No event reports that change.
    fn needs_polling(&self) -> bool {
        false
    }

    /// Returns a [`LocalRoute`], if the acceptor takes values of `message_type`.
    fn local_route(&self, _message_type: TypeId) -> Option<Box<dyn Any>> {
        None
    }
}

/// The identity and the preferred wire name of an accepted message type.
pub(crate) struct AcceptedType {
    id: TypeId,
    codec: &'static str,
    pub(crate) manifest: &'static str,
}

impl AcceptedType {
    fn of<M: RemoteMessage>() -> Self {
        Self { id: TypeId::of::<M>(), codec: <M::Codec as Codec<M>>::NAME, manifest: M::MANIFEST }
    }

    /// Returns whether `other` is a different type with the same wire name.
    pub(crate) fn collides_with(&self, other: &Self) -> bool {
        self.manifest == other.manifest && self.codec == other.codec && self.id != other.id
    }
}

/// A route to an actor for a single message type.
pub(crate) trait Route: Send {
    /// Adds a message to the batch.
    fn push(&mut self, payload: &[u8], envelope: Envelope) -> Result<(), Rejected>;
    /// Adds several plain tells to the batch at once. No tell may be larger than [`MAX_ENCODED`].
    ///
    /// Returns `false` if the route does not support this operation, in which case the caller must
    /// push each tell separately.
    fn push_tells(&mut self, _: &PlainTells<'_>) -> bool {
        false
    }
    /// Returns whether the route supports `defer`.
    fn can_defer(&self) -> bool {
        true
    }
    /// Splits a large message into a placeholder for the backlog and a decoding job. The batch must
    /// be empty.
    fn defer(
        &self,
        encoded: EncodedFrame,
        envelope: Envelope,
    ) -> (Box<dyn PendingMessage>, DecodeJob);
    /// Delivers the batch, and returns the number of messages that the mailbox accepted. Passes the
    /// remaining messages to `on_leftover`.
    fn flush(&mut self, on_leftover: &mut dyn FnMut(Leftover)) -> u64;
    /// Returns the registration that the route leads to.
    fn registered(&self) -> &Arc<RegistrationState>;
    /// Releases memory left over from an earlier burst. The batch must be empty.
    fn shrink(&mut self) {}
    /// Sets the original of the following messages, for a mailbox that may forward them.
    fn set_original(&mut self, _: Option<Arc<Original>>) {}
    /// Makes a route to such a mailbox keep the original of each message whose decoder may skip
    /// fields, as those of codecs with names do.
    fn keep_originals(&mut self, _: Arc<Description>) {}
}

/// A route that a peer has been authorized to use.
pub(crate) struct AuthorizedRoute {
    pub(crate) route: Box<dyn Route>,
    /// Whether the route is restricted to certain peers. A restricted grant is valid only until the
    /// membership changes.
    pub(crate) is_restricted: bool,
}

/// A message from a batch that the mailbox did not accept.
pub(crate) enum Leftover {
    /// The message was rejected permanently.
    Rejected(Rejected),
    /// The message must wait in the registration's backlog.
    Backlogged(Box<dyn PendingMessage>),
}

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

/// The acceptor for a custom mailbox.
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

/// Creates an acceptor that converts messages of type `M` to `T` for a built-in mailbox.
pub(crate) fn inbox_acceptor<M: RemoteMessage, T: Send + 'static>(
    mailbox: MailboxSender<T>,
    convert: impl Convert<M, T>,
) -> Box<dyn Acceptor> {
    Box::new(InboxAcceptor { inbox: Arc::new(mailbox), convert, message: PhantomData })
}

/// The acceptor for messages of type `M` to a built-in actor that handles `T`.
struct InboxAcceptor<M, T, F> {
    inbox: Arc<MailboxSender<T>>,
    convert: F,
    message: PhantomData<fn(M)>,
}

impl<M: RemoteMessage, T: Send + 'static, F: Convert<M, T>> Acceptor for InboxAcceptor<M, T, F> {
    fn route(
        &self,
        codec: &'static CodecEntry,
        registered: &Arc<RegistrationState>,
        observers: &Arc<Observers>,
        peer: &Arc<Peer>,
    ) -> Option<Box<dyn Route>> {
        let registered = Arc::clone(registered);
        let origin = TellOrigin::new(observers, peer);
        let source = TellSource { codec, registered, origin, original: None, ended: None };
        Some(Box::new(EncodedRoute::new(&self.inbox, source, self.convert.clone())?))
    }

    fn message_type(&self) -> Option<AcceptedType> {
        Some(AcceptedType::of::<M>())
    }

    fn codec_entry(&self, wire_name: &str) -> Option<&'static CodecEntry> {
        M::ENTRY(wire_name)
    }

    fn is_idle(&self, caller: Option<task::Id>) -> bool {
        self.inbox.is_idle(caller)
    }

    fn fetch_count(&self) -> u64 {
        self.inbox.swap_count()
    }

    fn fetch_count_if_pending(&self) -> Option<u64> {
        self.inbox.swap_count_if_pending()
    }

    fn local_route(&self, message_type: TypeId) -> Option<Box<dyn Any>> {
        LocalRoute::<M>::erased(message_type, &self.inbox, &self.convert)
    }
}

pub(in crate::node::mailbox) struct TypedRoute<M, T, F> {
    codec: &'static CodecEntry,
    decode: Decoder<M>,
    convert: F,
    registered: Arc<RegistrationState>,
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
    fn new(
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
        envelope.bytes = payload.len();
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
    fn backlog_or_reject(&self, refused: Refused<T>) -> Leftover {
        match refused {
            Refused::Full(delivery) if self.registered.backlog().is_some() => {
                Leftover::Backlogged(self.to_pending(delivery))
            }
            refused => Leftover::Rejected(refused.into()),
        }
    }

    fn to_pending(&self, delivery: Delivery<T>) -> Box<dyn PendingMessage> {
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
        self.delivery.envelope.bytes as u64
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

impl fmt::Debug for dyn Acceptor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Acceptor")
    }
}
