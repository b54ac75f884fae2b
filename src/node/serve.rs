//! The builder and the handle of an actor that serves a protocol.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use crate::codec::RemoteMessage;
use crate::node::actor::{
    ActorBuilder, Call, Context, HandlesLocal, LocalActor, Protocol, Restarting, Served, ServedBy,
};
use crate::node::error::{AskError, TellError};
use crate::node::mailbox::WhenFull;
use crate::node::mailbox::access::Peers;
use crate::node::mailbox::directory::RegisterError;
use crate::node::remote_ref::RemoteRef;
use crate::node::typed_path::TypedPath;
use crate::node::typed_ref::{Handles, TypedRef};

/// A builder for an actor that serves the protocol `P` with the handlers of `A`.
///
/// [`Node::serve`](crate::Node::serve) returns this builder.
#[must_use = "the actor is not started until `spawn` is called"]
pub struct ServeBuilder<P: Protocol, A>(ActorBuilder<Call<P>, Restarting<Served<P, A>>>);

/// A handle to a spawned actor that serves the protocol `P`. Dropping the handle leaves the actor
/// running.
///
/// The handle dereferences to [`LocalActor`], which stops the actor and waits for its end. The
/// messages of the protocol are sent by path, as with a [`TypedRef`].
pub struct TypedActor<P> {
    local: LocalActor,
    reference: TypedRef<P>,
}

impl Context {
    /// Returns a builder for a child: an actor at the segment `name` below this actor's path, which
    /// implements a [`protocol!`](crate::protocol) and restarts after a panic.
    ///
    /// # Lifetime
    ///
    /// A child stops before its parent restarts or stops, and before the parent's `on_stop`. The
    /// child finishes its current message and runs its own `on_stop`, and its queued messages
    /// become dead letters. A child that needs more than 5 s is cancelled at its next `.await`. It
    /// gets another 5 s for each level of descendants, which stop before its `on_stop`.
    /// The child of a singleton is suspended and stopped together with the singleton's run.
    ///
    /// The failure of a child does not affect the parent. To escalate, limit the child's restarts,
    /// and watch the child. After a restart, a parent receives no `Terminated` for any earlier
    /// child, even if the notification was already queued.
    ///
    /// A child accepts messages from the same peers as its parent, unless the builder sets
    /// `only_from`.
    ///
    /// # Replacing a child
    ///
    /// A new child replaces a child with the same name. The old child stops in the way described
    /// above. The new child receives all further messages, and starts when the old one has stopped.
    ///
    /// An existing watch on the old child, also the parent's, ends when that child has stopped. A
    /// watch that begins after the replacement ends at once.
    ///
    /// # Limits
    ///
    /// The builder's `spawn` fails if the actor has 65,536 children, if `name` is not a valid
    /// segment, if the path would have more than 32 segments, or if this actor is an entity.
    ///
    /// # Examples
    ///
    /// ```
    /// use tellwire::prelude::*;
    ///
    /// tellwire::protocol! { Upload, trait UploadActor { part: u32 } }
    ///
    /// struct Parts;
    ///
    /// impl UploadActor for Parts {
    ///     async fn part(&mut self, _: u32, _: &mut Context) -> Result<(), BoxError> {
    ///         Ok(())
    ///     }
    /// }
    ///
    /// fn start_upload(cx: &mut Context) -> Result<(), BoxError> {
    ///     cx.serve(Upload, "upload", || Parts).spawn()?;
    ///     Ok(())
    /// }
    /// ```
    pub fn serve<P: ServedBy<A>, A: Send + 'static>(
        &self,
        _protocol: P,
        name: &str,
        mut factory: impl FnMut() -> A + Send + 'static,
    ) -> ServeBuilder<P, A> {
        let actor = Restarting::new(move || Served::new(factory()));
        ServeBuilder::new(P::accept(self.child(name, actor).with_restarts()))
    }
}

impl<P: ServedBy<A>, A: Send + 'static> ServeBuilder<P, A> {
    /// Wraps a builder that already accepts the rows of the protocol.
    pub(crate) fn new(builder: ActorBuilder<Call<P>, Restarting<Served<P, A>>>) -> Self {
        Self(builder)
    }

    /// Sets the behavior for a full mailbox.
    pub fn when_full(self, when_full: WhenFull) -> Self {
        Self(self.0.when_full(when_full))
    }

    /// Accepts messages only from the given peers. Actors on this node can always send to the
    /// actor.
    pub fn only_from(self, peers: Peers) -> Self {
        Self(self.0.only_from(peers))
    }

    /// Sets the delays between restarts, as [`ActorBuilder::restart_delay`] does.
    pub fn restart_delay(self, first: Duration, max: Duration) -> Self {
        Self(self.0.restart_delay(first, max))
    }

    /// Limits the number of consecutive restarts, as [`ActorBuilder::max_restarts`] does.
    pub fn max_restarts(self, count: u32) -> Self {
        Self(self.0.max_restarts(count))
    }

    /// Also restarts the actor when a handler returns an error. By default, the actor continues
    /// with its state.
    pub fn restart_on_error(self) -> Self {
        Self(self.0.restart_on_error())
    }

    /// Registers the actor and starts its task.
    ///
    /// # Errors
    ///
    /// Returns [`RegisterError`] if the actor cannot be registered at its path. The actor is then
    /// not started.
    pub fn spawn(self) -> Result<TypedActor<P>, RegisterError> {
        let core = Arc::clone(self.0.core());
        let peer = Arc::clone(core.peers.local());
        let local = self.0.spawn()?;
        let reference = TypedRef::new(RemoteRef::new(core, peer, local.path().clone()));
        Ok(TypedActor { local, reference })
    }
}

impl<P> TypedActor<P> {
    /// Returns the actor's typed path, which can be sent to other actors and nodes.
    #[must_use]
    pub fn typed_path(&self) -> TypedPath<P> {
        TypedPath::new(self.local.path().clone(), self.local.registration())
    }

    /// Returns a reference to the actor, which can be cloned and has further ways to send.
    #[must_use]
    pub fn typed_ref(&self) -> &TypedRef<P> {
        &self.reference
    }

    /// Sends a message without waiting.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`RemoteRef::tell`].
    pub fn tell<M: RemoteMessage>(&self, message: &M) -> Result<(), TellError>
    where
        P: Handles<M>,
    {
        self.reference.tell(message)
    }

    /// Sends a message, waiting for capacity in the outbox.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`RemoteRef::send`].
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped before it completes, nothing is sent.
    pub async fn send<M: RemoteMessage>(&self, message: &M) -> Result<(), TellError>
    where
        P: Handles<M>,
    {
        self.reference.send(message).await
    }

    /// Sends a message and waits for the reply, with the timeout `wait`.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`RemoteRef::ask`].
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. Dropping the future cancels the ask, but the actor may
    /// still process the message.
    pub async fn ask<M: RemoteMessage>(
        &self,
        message: &M,
        wait: Duration,
    ) -> Result<P::Reply, AskError>
    where
        P: Handles<M>,
    {
        self.reference.ask(message, wait).await
    }

    /// Puts the message of a `local` row into the actor's mailbox, without waiting. The message may
    /// overtake earlier messages that were sent by path.
    ///
    /// The message names a sender only if a handler of this actor or of a descendant sends it.
    ///
    /// # Errors
    ///
    /// Returns [`TellError`] if the mailbox is full, or the actor has stopped.
    pub fn tell_local<M>(&self, message: M) -> Result<(), TellError>
    where
        P: HandlesLocal<M>,
    {
        self.local.tell_as(Call::<P>(P::row(message)))
    }

    /// Like [`tell_local`](Self::tell_local), but waits for capacity in the mailbox.
    ///
    /// # Errors
    ///
    /// Returns [`TellError`] if the actor has stopped.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped before it completes, nothing is sent.
    pub async fn send_local<M>(&self, message: M) -> Result<(), TellError>
    where
        P: HandlesLocal<M>,
    {
        self.local.send_as(Call::<P>(P::row(message))).await
    }
}

impl<P> Deref for TypedActor<P> {
    type Target = LocalActor;

    fn deref(&self) -> &LocalActor {
        &self.local
    }
}

impl<P> From<TypedActor<P>> for LocalActor {
    fn from(actor: TypedActor<P>) -> Self {
        actor.local
    }
}

impl<P: Protocol, A> fmt::Debug for ServeBuilder<P, A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ServeBuilder").field(&self.0).finish()
    }
}

debug_by!(TypedActor<P>, |actor| actor.typed_path().to_string());
