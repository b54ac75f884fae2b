//! Handler context: replying, sending and stopping from within a message handler.

mod lifecycle;

use std::fmt;
use std::sync::Arc;
use std::time::SystemTime;

use super::handle::Control;
use super::own::Own;
use super::restart::RestartOn;
use super::span::HandlingSpan;
use crate::codec::RemoteMessage;
#[cfg(feature = "entities")]
use crate::event::Reason;
use crate::node::core::Core;
use crate::node::error::{AskError, ResolveError, TellError};
use crate::node::mailbox::rejected::TellSource;
use crate::node::peer::reply_to::ReplyTo;
use crate::node::remote_ref::RemoteRef;
use crate::path::{ActorPath, IntoActorPath};
use crate::time::system_time;

/// The context that a handler receives with each message.
///
/// A handler uses the context to [`reply`](Self::reply), to send messages with its own actor as the
/// sender ([`tell`](Self::tell), [`forward`](Self::forward)), and to [`stop`](Self::stop) the
/// actor. If the handler of an ask returns without replying or calling
/// [`take_reply`](Self::take_reply), the ask fails at once instead of timing out.
///
/// To send an error message to the caller, return an error from the handler, or use
/// [`fail`](Self::fail).
///
/// In an entity with a state or a store, each message is handled in a *turn*, which is committed or
/// rolled back as a whole. Whatever the handler sends through the context waits for the commit.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
///
/// use tellwire::Node;
/// use tellwire::node::{AskError, Context};
/// use tellwire::transport::InProcessNetwork;
///
/// #[tokio::main]
/// async fn main() -> Result<(), Box<dyn std::error::Error>> {
///     let builder = Node::builder("Shop").transport(InProcessNetwork::new());
///     let node = builder.listen("mem://shop:1").start().await?;
///     node.spawn("/user/divide", async |divisor: u64, cx: &mut Context| {
///         match 100_u64.checked_div(divisor) {
///             Some(quotient) => cx.reply(&quotient),
///             None => {
///                 cx.fail("division by zero");
///                 Ok(())
///             }
///         }
///     })?;
///
///     let divide = node.resolve("/user/divide")?;
///     let timeout = Duration::from_secs(30);
///     assert_eq!(divide.ask::<u64, u64>(&4, timeout).await?, 25);
///     let failed = divide.ask::<u64, u64>(&0, timeout).await;
///     assert!(matches!(failed, Err(AskError::ActorFailed(text)) if text == "division by zero"));
///     Ok(())
/// }
/// ```
pub struct Context {
    pub(super) core: Arc<Core>,
    pub(super) path: ActorPath,
    /// The number of the actor's registration.
    registration: u64,
    sender: Option<Arc<ActorPath>>,
    pub(super) reply: Option<ReplyTo>,
    /// The callback of `reply`, which remains here if the handler takes or uses the reply handle.
    #[cfg(any(feature = "entities", feature = "store"))]
    handling: Option<Arc<dyn crate::node::peer::reply_to::CompletionCallback>>,
    /// The route of the message, if the message is a tell that arrived already decoded.
    pub(super) source: Option<Arc<TellSource>>,
    /// Whether the latest message had a bare envelope, so that `sender`, `reply` and `source` are
    /// all `None`.
    is_bare: bool,
    pub(super) kind: MessageKind,
    /// Whether the actor, a descendant or one of their pipes has sent the current message.
    pub(super) is_own_message: bool,
    pub(super) is_stopping: bool,
    /// Whether the current message was not handled, although the handler returned.
    pub(super) is_unhandled: bool,
    pub(super) restart_on: RestartOn,
    /// Whether a hook or a handler has returned an error that requires a restart.
    pub(super) has_failed: bool,
    /// The tracing span of the current message.
    span: HandlingSpan,
    /// The trace context with which the current message was sent.
    #[cfg(feature = "otel")]
    trace: crate::trace::Trace,
    /// The state that an ordinary actor shares with its handles, or `None` in an entity.
    pub(super) control: Option<Arc<Control>>,
    /// The timers and the pipes of an ordinary actor, if it has used any since it last started.
    pub(super) own: Option<Box<Own>>,
    /// The entity that handles the message, if the actor is an entity.
    #[cfg(feature = "entities")]
    pub(super) entity: Option<super::EntityId>,
    /// The effects of the current message that wait for the commit of the entity's state.
    #[cfg(feature = "entities")]
    pub(super) staged: super::staged::StagedEffects,
}

/// The kind of the current message, which decides how its loss is reported.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum MessageKind {
    Tell,
    /// An ask, or the delivery of a service that waits for the outcome.
    Awaited,
}

/// The error returned when a reply cannot be sent.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReplyError {
    /// The message has no recipient for a reply: the message is a tell without a sender, or the ask
    /// has already been answered.
    #[error("the message has no recipient for a reply")]
    Nobody,
    /// The sender's path cannot be resolved.
    #[error(transparent)]
    Resolve(#[from] ResolveError),
    /// The reply was refused, like a failed tell.
    #[error(transparent)]
    Tell(#[from] TellError),
    /// The caller's node already has the maximum number of open streams on this node.
    #[error("too many open streams for this peer (limit {limit})")]
    TooManyStreams {
        /// The maximum number of open streams per peer.
        limit: usize,
    },
}

debug_in_words!(ReplyError);

impl Context {
    pub(super) fn new(core: Arc<Core>, path: ActorPath, registration: u64) -> Self {
        Self {
            core,
            path,
            registration,
            sender: None,
            reply: None,
            source: None,
            #[cfg(any(feature = "entities", feature = "store"))]
            handling: None,
            is_bare: true,
            kind: MessageKind::Tell,
            is_own_message: false,
            is_stopping: false,
            is_unhandled: false,
            restart_on: RestartOn::Nothing,
            has_failed: false,
            span: HandlingSpan::none(),
            #[cfg(feature = "otel")]
            trace: crate::trace::Trace::default(),
            control: None,
            own: None,
            #[cfg(feature = "entities")]
            entity: None,
            #[cfg(feature = "entities")]
            staged: super::staged::StagedEffects::default(),
        }
    }

    /// Returns the actor's full path, including the node's address.
    #[must_use]
    pub fn path(&self) -> &ActorPath {
        &self.path
    }

    /// Returns the path of the message's sender, if the message names a sender.
    #[must_use]
    pub fn sender(&self) -> Option<&ActorPath> {
        self.sender.as_deref()
    }

    /// Returns the span in which the message was sent, if that span is part of a trace. A Rust
    /// handler already runs in a child of that span.
    #[cfg(feature = "otel")]
    #[must_use]
    pub fn trace_parent(&self) -> Option<&crate::trace::TraceParent> {
        self.trace.parent()
    }

    /// Returns whether the message is an ask that is still waiting for a reply.
    #[must_use]
    pub fn is_ask(&self) -> bool {
        self.reply.as_ref().is_some_and(|reply| reply.callback().is_none())
    }

    /// Returns whether the message is an ask whose caller has stopped waiting, because the caller
    /// has dropped the ask or timed out.
    #[must_use]
    pub fn is_cancelled(&self) -> bool {
        self.reply.as_ref().is_some_and(ReplyTo::is_cancelled)
    }

    /// Returns a future that completes when the current ask is [cancelled](Self::is_cancelled).
    ///
    /// The node never interrupts a handler because of a cancellation. For a tell, or after the
    /// reply handle has been taken or used, the future never completes.
    ///
    /// # Examples
    ///
    /// ```
    /// use tellwire::node::{Context, ReplyError};
    ///
    /// async fn report(query: String, cx: &mut Context) -> Result<(), ReplyError> {
    ///     tokio::select! {
    ///         rows = count_rows(&query) => cx.reply(&rows),
    ///         () = cx.cancelled() => Ok(()),
    ///     }
    /// }
    /// # async fn count_rows(_: &str) -> u64 { 0 }
    /// ```
    ///
    /// # Cancel safety
    ///
    /// The future is cancel safe.
    pub fn cancelled(&self) -> impl Future<Output = ()> + Send + use<> {
        let cancelled = self.reply.as_ref().map(ReplyTo::cancelled);
        async move {
            match cancelled {
                Some(cancelled) => cancelled.await,
                None => std::future::pending().await,
            }
        }
    }

    /// Takes the reply handle, in order to reply later or from another task.
    ///
    /// In a turn, a reply through the returned handle also waits for the commit, even if another
    /// task sends the reply. A handle that is used during a later turn waits for that turn's commit
    /// too. [`ReplyTo::fail`] does not wait.
    pub fn take_reply(&mut self) -> Option<ReplyTo> {
        self.reply.take()
    }

    /// Replies to the current message. The reply to an ask goes to the caller, and the reply to a
    /// tell is sent as a tell to the sender.
    ///
    /// In a turn, the reply is sent after the commit. If the commit fails, the reply is discarded:
    /// an ask fails, and a tell becomes a dead letter. A reply to a reminder, a post or a tell
    /// without a sender is discarded without an error, so that it does not roll the turn back. If
    /// the outbox refuses the reply to a tell after the commit, that tell becomes a dead letter
    /// with `OutboxFull`.
    ///
    /// # Errors
    /// Returns [`ReplyError`] if the reply has no recipient or cannot be sent. A waiting caller is
    /// then notified immediately that there is no reply.
    pub fn reply<R: RemoteMessage>(&mut self, reply: &R) -> Result<(), ReplyError> {
        if let Some(reply_to) = self.reply.take() {
            return Ok(reply_to.reply(reply)?);
        }
        #[cfg(feature = "entities")]
        if self.staged.stored.is_some() || self.sender.is_none() && self.staged.is_turn_of_tell() {
            return Ok(());
        }
        let sender = self.sender.as_deref().ok_or(ReplyError::Nobody)?;
        Ok(self.stage_tell(&self.resolve(sender)?, self.path.local(), reply)?)
    }

    /// Fails the current ask with an error message. Sends nothing if the message is a tell or has
    /// already been answered.
    ///
    /// The caller receives [`AskError::ActorFailed`] with the message, as if the handler had
    /// returned it as an error.
    ///
    /// A journal record, a reminder or a post counts as failed, and is delivered again. The turn of
    /// an entity is rolled back, as if its handler had returned the error. To keep a change and
    /// still report a problem, reply with a `Result`.
    pub fn fail(&mut self, reason: impl fmt::Display) {
        self.mark_failed();
        #[cfg(feature = "entities")]
        if self.is_in_turn() {
            self.staged.record_failure(Reason::NoReply, &reason.to_string());
        }
        if let Some(reply_to) = self.reply.take() {
            reply_to.fail_with(reason);
        }
    }

    /// Sends a tell to another actor, with this actor as the sender.
    ///
    /// In the turn of an entity, the message is sent after the commit, and is discarded if the turn
    /// is rolled back or its commit fails. Tasks and all other actors send immediately, as does
    /// [`RemoteRef::tell`].
    ///
    /// Delivery is at most once, because the node may crash between the commit and the send. To
    /// reach another entity exactly once, use `post`.
    ///
    /// # Errors
    /// Returns the same errors as [`RemoteRef::tell`]. If the outbox refuses the message after a
    /// commit, the message becomes a dead letter.
    pub fn tell<M: RemoteMessage>(&self, to: &RemoteRef, message: &M) -> Result<(), TellError> {
        #[cfg(feature = "entities")]
        if self.turn_for_publishing().is_some() {
            return self.stage_tell(to, self.path.local(), message);
        }
        to.tell_as(Some(self.path.local()), message)
    }

    /// Forwards a message to `to`. If the current message is an ask, the reply from `to` is relayed
    /// to the caller through this node.
    ///
    /// The original sender is preserved if `to` is on this node. A remote actor sees this actor as
    /// the sender, because a peer does not accept a sender on a third node.
    ///
    /// In a turn, the message is sent after the commit, and discarded if the turn or its commit
    /// fails. If the outbox refuses the message after the commit, an ask fails with `NoReply`, and
    /// a tell becomes a dead letter with `OutboxFull`.
    ///
    /// # Errors
    /// Returns `AskError` if the message was not sent. A waiting caller is then notified
    /// immediately that there is no reply.
    pub fn forward<M: RemoteMessage>(
        &mut self,
        to: &RemoteRef,
        message: &M,
    ) -> Result<(), AskError> {
        let is_local = to.path().address() == Some(self.core.address());
        let sender = match &self.sender {
            Some(sender) if is_local => sender.to_string(),
            _ => self.path.local().to_owned(),
        };
        let Some(reply_to) = self.reply.take_if(|reply| reply.callback().is_none()) else {
            return Ok(self.stage_tell(to, &sender, message)?);
        };
        #[cfg(feature = "entities")]
        if self.staged.turn().is_some() {
            let prepared = to.prepare(&sender, message)?;
            reply_to.after_commit(move |reply_to| prepared.relay(reply_to));
            return Ok(());
        }
        to.relay(&sender, message, reply_to)
    }

    /// Sends a tell: after the commit in a turn, and otherwise immediately.
    fn stage_tell<M: RemoteMessage>(
        &self,
        to: &RemoteRef,
        sender: &str,
        message: &M,
    ) -> Result<(), TellError> {
        #[cfg(feature = "entities")]
        if let Some(turn) = self.staged.turn() {
            let prepared = to.prepare(sender, message)?;
            turn.stage(move |outcome| {
                if outcome.is_ok() {
                    prepared.tell();
                }
            });
            return Ok(());
        }
        to.tell_as(Some(sender), message)
    }

    /// Returns a reference to another actor.
    ///
    /// # Errors
    /// Returns the same errors as [`Node::resolve`](crate::Node::resolve).
    pub fn resolve(&self, path: impl IntoActorPath) -> Result<RemoteRef, ResolveError> {
        let (path, peer) = self.core.locate(path.into_actor_path()?)?;
        Ok(RemoteRef::new(Arc::clone(&self.core), peer, path))
    }

    /// Returns the node's value of type `S`, if [`Node::service`](crate::Node::service) has created
    /// one.
    ///
    /// This gives a closure access to shared dependencies, such as an HTTP client.
    #[must_use]
    pub fn service<S: Send + Sync + 'static>(&self) -> Option<Arc<S>> {
        self.core.slots.get()
    }

    /// Returns the current time, on the clock that reminders follow.
    ///
    /// In an entity that is persisted in PostgreSQL, this is the time of the database server.
    /// Otherwise it is the node's wall clock, which tests can control.
    #[must_use]
    pub fn now(&self) -> SystemTime {
        #[cfg(feature = "entities")]
        if let Some(time) = self.staged.host().and_then(|host| host.store_time()) {
            return system_time(time);
        }
        system_time(self.core.clock.ms())
    }

    /// Stops the actor after the current message. Messages that remain in the mailbox become dead
    /// letters.
    ///
    /// The queued messages of an entity go to a new instance instead, which starts from the stored
    /// or the initial state.
    pub fn stop(&mut self) {
        self.is_stopping = true;
    }

    /// Returns the node's shared state, for use by services.
    pub(crate) fn core(&self) -> &Arc<Core> {
        &self.core
    }

    /// Returns the number of the actor's registration.
    pub(crate) fn registration(&self) -> u64 {
        self.registration
    }
}

debug_by!(Context, |context| path: context.path.to_string());
