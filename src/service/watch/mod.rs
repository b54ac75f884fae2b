//! Death watch: who watches an actor learns of its end, wherever the two are.
//!
//! ```text
//! watcher's node                                watched actor's node
//!      │ ── Watch 7 /user/cart ─────────────────► │  to /system/watch, on each new link again
//!      │ ◄──────────── Watching 7, the 12th here ─│
//!      │                     ⋮                    │  the actor ends
//!      │ ◄── its last message to the watcher ──── │
//!      │ ◄── Ended 7 ──────────────────────────── │  to the watcher's path, so behind that
//! ```
//! The watched side forgets everything when the link ends, and the watching side says it again on
//! the next one, with the number of the registration that it watches: so the end of a former actor
//! is told although another one is there. What no actor can say, the watching side concludes from
//! its own links and its cluster: that the node is gone.

#[cfg(feature = "entities")]
pub(super) mod keyed;
mod pdu;
mod rest;
mod service;
mod watched;
mod watching;

use std::fmt;
use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

#[cfg(feature = "entities")]
use self::keyed::{Keyed, Lasts};
use self::pdu::{End, WatchPdu};
pub(super) use self::rest::Rest;
use self::service::Watches;
use crate::address::Address;
use crate::codec::{Bincode, RemoteMessage};
use crate::node::door::ServicePlan;
use crate::node::{Context, Peers, RemoteRef};
use crate::path::ActorPath;

/// The end of an actor that was watched: a message like any other, which an actor that watches
/// accepts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "End", try_from = "End")]
#[non_exhaustive]
pub struct Terminated {
    /// The whole path of the actor; of an entity, that of its kind.
    pub path: ActorPath,
    /// The key, if it was an entity.
    pub key: Option<Arc<str>>,
    /// What has ended it.
    pub cause: Cause,
}

/// What has ended an actor that was watched.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Cause {
    /// It has stopped, its path was unregistered, or nobody reads its mailbox any more.
    Stopped,
    /// Its node was shut down, or has left the cluster.
    NodeLeft,
    /// The cluster has declared its node dead, or this node never talks to it again.
    NodeDowned,
    /// Its node has restarted, or begins anew after its cluster had declared it dead: then its
    /// actors are there again.
    NodeRestarted,
    /// Its node is in no cluster with this one, and was away for as long as the watcher allows.
    Unreachable,
    /// There is no such actor.
    Unknown,
    /// Its node is of the first version and tells nobody, or has too many watchers. The actor may
    /// be alive.
    Unwatchable,
    /// It has panicked; some frameworks do not tell that from a [stop](Self::Stopped).
    Panicked,
}

/// Why an actor is not watched.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WatchError {
    /// The node there is of the first version and tells nobody, or has too many watchers.
    #[error("{node} does not tell who ends there")]
    Unwatchable {
        /// The node.
        node: Address,
    },
    /// This node watches as many actors there as it may (`outbox.max_watches`).
    #[error("{limit} actors there are watched, as many as may be (`outbox.max_watches`)")]
    TooMany {
        /// The bound.
        limit: usize,
    },
    /// The actor that wants to watch does not accept [`Terminated`]; the caller's fault.
    #[error("{path} does not accept `Terminated`, by which it would be told")]
    NotAccepted {
        /// The actor that wants to watch.
        path: ActorPath,
    },
    /// This node has stopped.
    #[error("this node has stopped")]
    Stopped,
    /// It is of an entity that is reached [via](crate::service::entity::EntityRef::via) a host; the
    /// caller's fault.
    #[cfg(feature = "entities")]
    #[error("members alone watch entities, and not `via` a host")]
    Via,
}

debug_in_words!(WatchError);

/// A watch that begins when it is awaited, or given to [`Context::watch`].
#[derive(Debug, Clone)]
#[must_use = "it begins when it is awaited"]
pub struct Watch {
    pub(super) target: Target,
    pub(super) patience: Option<Duration>,
}

/// What is watched.
#[derive(Debug, Clone)]
pub(super) enum Target {
    Actor(RemoteRef),
    #[cfg(feature = "entities")]
    Entity(Arc<dyn Lasts>),
}

impl Watch {
    /// Returns the node that watches.
    #[cfg(any(feature = "actix", feature = "kameo", feature = "ractor"))]
    pub(crate) fn node(&self) -> &Arc<crate::node::core::Core> {
        match &self.target {
            Target::Actor(actor) => actor.core(),
            #[cfg(feature = "entities")]
            Target::Entity(entity) => entity.node(),
        }
    }

    /// Sets how long the actor's node may be away, if it is in no cluster with this one: then the
    /// actor counts as [`Unreachable`](Cause::Unreachable). Default: `association.give_up_after`;
    /// at least 1 s.
    ///
    /// It counts from when the link is found to be broken, which heartbeats tell within seconds. In
    /// a cluster, downing decides about a node that is away.
    pub fn unreachable_after(self, time: Duration) -> Self {
        Self { patience: Some(time), ..self }
    }
}

impl From<&RemoteRef> for Watch {
    fn from(actor: &RemoteRef) -> Self {
        Self { target: Target::Actor(actor.clone()), patience: None }
    }
}

impl IntoFuture for Watch {
    type Output = Result<Terminated, WatchError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    /// Begins the watch at once. Dropping the future ends it; the end of this node does with
    /// [`WatchError::Stopped`].
    fn into_future(self) -> Self::IntoFuture {
        #[cfg_attr(
            not(feature = "entities"),
            expect(clippy::infallible_destructuring_match, reason = "there are entities too")
        )]
        let actor = match self.target {
            Target::Actor(actor) => actor,
            #[cfg(feature = "entities")]
            Target::Entity(entity) => return entity.end(),
        };
        let watches = Watches::of(actor.core());
        let begun = watches.map(|watches| watches.watch(&actor, self.patience));
        Box::pin(async move { begun?.await })
    }
}

impl RemoteRef {
    /// Waits for the end of the actor, and tells what it was.
    ///
    /// ```no_run
    /// # async fn wait(cart: tellwire::RemoteRef) -> Result<(), Box<dyn std::error::Error>> {
    /// let end = cart.watch().await?;
    /// println!("{} has ended: {}", end.path, end.cause);
    /// # Ok(()) }
    /// ```
    ///
    /// An actor that is gone already is reported at once. Dropping the future ends the watch, and
    /// so does the end of this node, with [`WatchError::Stopped`]: the actor may live on.
    ///
    /// The watch stands once the other node has heard of it, so with the reply to any later ask. If
    /// another actor takes the place of this one before, that one is watched.
    pub fn watch(&self) -> Watch {
        Watch::from(self)
    }
}

impl Context {
    /// Has this actor told when another one ends: by the message [`Terminated`], once, behind all
    /// that the other one has told it. Watching twice is watching once.
    ///
    /// # Errors
    /// [`WatchError`]: it is not told. A node that turns out later to tell nobody is reported with
    /// [`Cause::Unwatchable`].
    pub fn watch(&self, actor: impl Into<Watch>) -> Result<(), WatchError> {
        let watch = actor.into();
        let watches = Watches::of(self.core())?;
        watches.check_accepts(self)?;
        #[cfg(feature = "entities")]
        if self.entity().is_some() || matches!(watch.target, Target::Entity(_)) {
            return Keyed::of(self.core())?.watch_for(self, watch);
        }
        match watch.target {
            Target::Actor(actor) => watches.watch_for(self, &actor, watch.patience),
            #[cfg(feature = "entities")]
            Target::Entity(_) => Ok(()),
        }
    }

    /// Ends a watch. No [`Terminated`] comes for it from here on, unless it is in the mailbox
    /// already.
    pub fn unwatch(&self, actor: &RemoteRef) {
        #[cfg(feature = "entities")]
        if let Some((_, keyed)) = self.entity().zip(Keyed::of(self.core()).ok()) {
            return keyed.unwatch_for(self, actor.into());
        }
        if let Ok(watches) = Watches::of(self.core()) {
            watches.unwatch_for(self, actor);
        }
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Stopped => "it has stopped",
            Self::NodeLeft => "its node was shut down",
            Self::NodeDowned => "its node was declared dead",
            Self::NodeRestarted => "its node has restarted",
            Self::Unreachable => "its node was away for too long",
            Self::Unknown => "there is no such actor",
            Self::Unwatchable => "its node tells nobody who ends there",
            Self::Panicked => "it has panicked",
        })
    }
}

impl RemoteMessage for Terminated {
    const MANIFEST: &'static str = "tellwire.v1.Terminated";
    type Codec = Bincode;
}

/// The service, as nodes start it. Each actor says who may know of it: whoever may send to it.
pub(super) const SERVICE: ServicePlan = ServicePlan {
    path: Some(watching::SERVICE_PATH),
    codecs: codecs![WatchPdu],
    from: Peers::Any,
    start: service::start,
};

/// What watchers are told, by the service of their own node: another one could say that an actor
/// has ended which is alive.
pub(super) const ENDS: ServicePlan = ServicePlan {
    path: None,
    codecs: codecs![Terminated],
    from: Peers::Nobody,
    start: |_, _| None,
};
