//! Death watch: notifies watchers when an actor terminates, on the same node or on another node.
//!
//! ```text
//! watcher's node                watched actor's node
//!      │ ── Watch 7, /user/cart ─────────► │  to /system/watch, repeated on each new link
//!      │ ◄─ Watching 7, registration 12 ── │
//!      │                 ⋮                 │  the actor terminates
//!      │ ◄─ the actor's last message ───── │
//!      │ ◄─ Ended 7 ────────────────────── │  to the watcher's path, so after that message
//! ```
//!
//! The watched node drops all watches when the link closes, and the watching node resends its
//! watches on the next link. A resent watch carries the registration number of the watched actor,
//! so the termination is reported even if another actor has taken over the path. A watch on a
//! [`TypedPath`](crate::node::TypedPath) carries that number from the start.
//!
//! A failed node cannot report terminations. The watching node detects such failures from its own
//! links and from cluster membership.

mod barrier;
#[cfg(feature = "entities")]
pub(super) mod entity;
#[cfg(feature = "entities")]
mod held;
mod incoming;
mod mailbox;
mod monitor;
mod notice;
mod outgoing;
mod pdu;
mod peers;
mod reporter;
mod service;
mod targets;

use std::fmt;
use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub(super) use self::barrier::FlushBarrier;
#[cfg(feature = "entities")]
use self::entity::{EntityWatchesSlot, WatchableEntity};
use self::pdu::{TerminatedWire, WatchPdu};
use self::service::WatchService;
pub use self::targets::Watchable;
use crate::address::Address;
use crate::codec::{Bincode, RemoteMessage};
use crate::node::hooks::ServicePlan;
use crate::node::{Context, Peers, RemoteRef, ResolveError};
use crate::path::ActorPath;

/// The notification that a watched actor has terminated.
///
/// A watching actor must accept this message, for example with the row `ended(local): Terminated`
/// of a [`protocol!`](crate::protocol). No peer can send the message.
///
/// A full mailbox accepts the notification too, even with `WhenFull::Refuse`.
///
/// An actor on a node that was downed but is still running keeps running. Such an actor can send
/// messages to a watcher that has already received this notification.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "TerminatedWire", try_from = "TerminatedWire")]
#[non_exhaustive]
pub struct Terminated {
    /// The full path of the actor. For an entity, this is the path of the entity's kind.
    pub path: ActorPath,
    /// The key of the entity, or `None` for an ordinary actor.
    pub key: Option<Arc<str>>,
    /// The cause of the termination.
    pub cause: Cause,
    /// The [incarnation](crate::node::TypedPath::incarnation) that has terminated. A watch on a
    /// `TypedPath` always reports the incarnation, and a watch on a reference reports the
    /// incarnation if the actor's node has confirmed the watch. The field is not serialized.
    pub incarnation: Option<u64>,
}

/// The reason why a watched actor is reported as terminated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Cause {
    /// The actor stopped, its path was unregistered, or the receiver of its mailbox was dropped.
    Stopped,
    /// The actor's node shut down or left the cluster.
    NodeLeft,
    /// The actor's node was downed by the cluster or quarantined by this node, or this node is
    /// rejoining its cluster as a new incarnation. In the last case, the actor is probably alive,
    /// but its node regards this node's actors as terminated.
    NodeDowned,
    /// The actor's node restarted, or rejoined its cluster after being downed. After a rejoin, the
    /// node's actors are reachable again.
    NodeRestarted,
    /// The actor's node is not in this node's cluster, and was unreachable for longer than the
    /// watcher's timeout.
    Unreachable,
    /// The actor does not exist.
    Unknown,
    /// The actor's node has reached its limit of watches. The actor may still be alive.
    Unwatchable,
    /// The actor panicked. Some actor frameworks report a panic as a normal [stop](Self::Stopped).
    Panicked,
}

/// The error returned when a watch cannot be started or continued.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WatchError {
    /// The actor's node has reached its limit of watches.
    #[error("cannot watch actors on {node}: the node has reached its watch limit")]
    Unwatchable {
        /// The address of the actor's node.
        node: Address,
    },
    /// This node has reached its limit of watches on the actor's node (`outbox.max_watches`).
    #[error("too many watches on actors of this peer (limit {limit}, set by `outbox.max_watches`)")]
    TooMany {
        /// The value of `outbox.max_watches`.
        limit: usize,
    },
    /// The watching actor does not accept [`Terminated`]. This is a programming error.
    #[error("{path} cannot watch actors because it does not accept `Terminated`")]
    NotAccepted {
        /// The path of the watching actor.
        path: ActorPath,
    },
    /// This node cannot address the node of the watched path.
    #[error(transparent)]
    Resolve(ResolveError),
    /// This node has stopped.
    #[error("this node has stopped")]
    Stopped,
    /// The target is an entity that is reached [via](crate::service::entity::EntityRef::via) a
    /// host, and such entities cannot be watched. This is a programming error.
    #[cfg(feature = "entities")]
    #[error("entities can only be watched from a cluster member, not `via` a host")]
    Via,
}

debug_in_words!(WatchError);

/// A death watch that has not started yet. The watch starts when awaited or passed to
/// [`Context::watch`].
#[derive(Debug, Clone)]
#[must_use = "a watch does not start until it is awaited"]
pub struct Watch {
    pub(super) target: Target,
    pub(super) unreachable_timeout: Option<Duration>,
}

/// The target of a watch.
#[derive(Debug, Clone)]
pub(super) enum Target {
    /// An actor, and its incarnation if only that incarnation is watched.
    Actor(RemoteRef, Option<u64>),
    #[cfg(feature = "entities")]
    Entity(Arc<dyn WatchableEntity>),
}

impl Watch {
    /// Returns the watching node.
    #[cfg(any(feature = "actix", feature = "kameo", feature = "ractor"))]
    pub(crate) fn node(&self) -> &Arc<crate::node::core::Core> {
        match &self.target {
            Target::Actor(actor, _) => actor.core(),
            #[cfg(feature = "entities")]
            Target::Entity(entity) => entity.node(),
        }
    }

    /// Sets how long the actor's node may be unreachable before the actor is reported as
    /// [`Unreachable`](Cause::Unreachable). The default is `association.give_up_after`, and the
    /// minimum is 1 s.
    ///
    /// The timeout starts when the link is found to be broken, which heartbeats detect within
    /// seconds. The timeout does not apply if both nodes are in the same cluster, where downing
    /// decides about unreachable nodes.
    pub fn unreachable_after(self, timeout: Duration) -> Self {
        Self { unreachable_timeout: Some(timeout), ..self }
    }
}

impl From<&RemoteRef> for Watch {
    fn from(actor: &RemoteRef) -> Self {
        Self { target: Target::Actor(actor.clone(), None), unreachable_timeout: None }
    }
}

impl IntoFuture for Watch {
    type Output = Result<Terminated, WatchError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    /// Starts the watch immediately. Dropping the future cancels the watch. If this node stops, the
    /// future returns [`WatchError::Stopped`].
    fn into_future(self) -> Self::IntoFuture {
        let (actor, incarnation) = match self.target {
            Target::Actor(actor, incarnation) => (actor, incarnation),
            #[cfg(feature = "entities")]
            Target::Entity(entity) => return entity.terminated(),
        };
        let started = WatchService::of(actor.core())
            .map(|watches| watches.watch(&actor, incarnation, self.unreachable_timeout));
        Box::pin(async move { started?.await })
    }
}

impl RemoteRef {
    /// Waits for the actor to terminate, and returns the cause.
    ///
    /// ```no_run
    /// # async fn wait(cart: tellwire::RemoteRef) -> Result<(), Box<dyn std::error::Error>> {
    /// let terminated = cart.watch().await?;
    /// println!("{} terminated: {}", terminated.path, terminated.cause);
    /// # Ok(()) }
    /// ```
    ///
    /// An actor that has already terminated is reported immediately. Dropping the future cancels
    /// the watch. If this node stops, the future returns [`WatchError::Stopped`], and the actor may
    /// still be alive.
    ///
    /// The watch takes effect when the actor's node has received the request, at the latest by the
    /// reply to any later ask. If another actor takes over the path before then, the new actor is
    /// watched.
    pub fn watch(&self) -> Watch {
        Watch::from(self)
    }
}

impl Context {
    /// Subscribes this actor to the termination of another actor.
    ///
    /// This actor receives a single [`Terminated`] message, after all messages that the watched
    /// actor sent to this actor.
    ///
    /// Watching a reference again renews the watch, which costs a round trip. The notification is
    /// then about the actor that has the path at that time, and a notification about an earlier
    /// actor is dropped, even if it is already queued. A registry can therefore watch a path upon
    /// each claim, and remove the path upon `Terminated`. Constant renewals cannot suppress the
    /// notification: it is delivered once several in a row have found no actor.
    ///
    /// To learn of the end of every actor at a path, watch a [`TypedPath`](crate::node::TypedPath).
    /// Each incarnation then has its own watch, a watch on an earlier incarnation ends immediately,
    /// and [`Terminated::is`] identifies the incarnation.
    ///
    /// # Errors
    /// Returns [`WatchError`] if the watch cannot be started, in which case no notification
    /// follows. If the other node has reached its limit of watches, a notification with
    /// [`Cause::Unwatchable`] is sent instead.
    pub fn watch(&self, actor: impl Watchable) -> Result<(), WatchError> {
        let watch = actor.into_watch(self)?;
        let watches = WatchService::of(self.core())?;
        WatchService::check_accepts(self)?;
        #[cfg(feature = "entities")]
        if self.entity().is_some() || matches!(watch.target, Target::Entity(_)) {
            return EntityWatchesSlot::of(self.core())?.watch_for(self, watch);
        }
        match watch.target {
            Target::Actor(actor, incarnation) => {
                watches.watch_for(self, &actor, incarnation, watch.unreachable_timeout)
            }
            #[cfg(feature = "entities")]
            Target::Entity(_) => Ok(()),
        }
    }

    /// Cancels a watch. This actor receives no [`Terminated`] for the watch afterwards, even if the
    /// message is already queued.
    ///
    /// A watch on a `TypedPath` and a watch on a reference to the same path are separate watches.
    pub fn unwatch(&self, actor: impl Watchable) {
        let Ok(watch) = actor.into_watch(self) else { return };
        #[cfg(feature = "entities")]
        if self.entity().is_some() || matches!(watch.target, Target::Entity(_)) {
            if let Ok(entity_watches) = EntityWatchesSlot::of(self.core()) {
                entity_watches.unwatch_for(self, watch);
            }
            return;
        }
        if let (Target::Actor(actor, incarnation), Ok(watches)) =
            (watch.target, WatchService::of(self.core()))
        {
            watches.unwatch_for(self, &actor, incarnation);
        }
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Stopped => "the actor stopped",
            Self::NodeLeft => "the actor's node shut down",
            Self::NodeDowned => "the actor's node was declared dead",
            Self::NodeRestarted => "the actor's node restarted",
            Self::Unreachable => "the actor's node was unreachable for too long",
            Self::Unknown => "the actor does not exist",
            Self::Unwatchable => "the actor's node has reached its watch limit",
            Self::Panicked => "the actor panicked",
        })
    }
}

impl RemoteMessage for Terminated {
    const MANIFEST: &'static str = "tellwire.v1.Terminated";
    type Codec = Bincode;
}

/// The plan from which a node starts the death watch service. The service accepts any peer, but a
/// peer may watch only the actors to which the peer may send messages.
pub(super) const SERVICE: ServicePlan = ServicePlan {
    path: Some(outgoing::SERVICE_PATH),
    codecs: codecs![WatchPdu],
    allowed_senders: Peers::Any,
    start: service::start,
};

/// The plan that registers the `Terminated` message. Only the watcher's own node may send this
/// message, because a peer could otherwise report a live actor as terminated.
pub(super) const TERMINATED_SERVICE: ServicePlan = ServicePlan {
    path: None,
    codecs: codecs![Terminated],
    allowed_senders: Peers::Nobody,
    start: |_, _| None,
};
