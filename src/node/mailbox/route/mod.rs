//! Inbound routes: the delivery path from a link to an actor's mailbox for a single message type.
//!
//! A link resolves each (path, manifest) pair once into a [`Route`], which collects a batch of
//! messages and delivers the batch in a single call. A route is valid for as long as its
//! registration exists. Most routes decode the messages (`typed.rs`); a route to a built-in mailbox
//! leaves decoding to the actor (`encoded.rs`). An [`Acceptor`] creates the routes to a built-in
//! mailbox (`inbox.rs`) or to any other mailbox (`custom.rs`).

mod converting;
mod custom;
mod encoded;
mod inbox;
mod local;
mod typed;

use std::any::{Any, TypeId};
use std::fmt;
use std::sync::Arc;

use tokio::task;

pub(crate) use self::converting::{ConvertingRoute, Original, charge};
pub(crate) use self::custom::acceptor;
#[cfg(feature = "entities")]
pub(crate) use self::custom::rejecting_acceptor;
pub(crate) use self::encoded::MAX_ENCODED;
pub(crate) use self::inbox::{inbox_acceptor, local_acceptor};
pub(crate) use self::local::LocalRoute;
pub(in crate::node::mailbox) use self::typed::{TypedPending, TypedRoute};
use crate::codec::{Codec, CodecEntry, RemoteMessage};
use crate::format::Description;
use crate::node::mailbox::Envelope;
use crate::node::mailbox::backlog::PendingMessage;
use crate::node::mailbox::deferred::{DecodeJob, EncodedFrame};
use crate::node::mailbox::directory::RegistrationState;
use crate::node::mailbox::rejected::Rejected;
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

impl fmt::Debug for dyn Acceptor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Acceptor")
    }
}
