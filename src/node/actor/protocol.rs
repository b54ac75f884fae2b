//! Protocols: one table of messages and replies, which types both the callers and the actor.

mod local;
mod macros;
mod reply;

use std::error::Error;
use std::future::Future;
use std::marker::PhantomData;

pub use self::local::HandlesLocal;
pub use self::reply::{LaterRow, Reply, SameReply};
use super::{Actor, ActorBuilder, Context};
use crate::BoxError;
use crate::codec::RemoteMessage;
use crate::node::mailbox::route::local_acceptor;

/// The marker type of a [`protocol!`](crate::protocol). Only the macro implements this trait.
pub trait Protocol: Sized + 'static {
    /// An enum with one variant for each row. It never reaches the wire or a store.
    #[doc(hidden)]
    type Row: Send + 'static;

    /// Makes a builder accept the message of each row.
    #[doc(hidden)]
    fn accept<B: Accepts<Self>>(builder: B) -> B;
}

/// A [`Protocol`] whose handlers `A` implements. Only the macro implements this trait.
pub trait ServedBy<A>: Protocol {
    #[doc(hidden)]
    fn handle(
        actor: &mut A,
        row: Self::Row,
        cx: &mut Context,
        responder: Responder,
    ) -> impl Future<Output = ()> + Send;

    #[doc(hidden)]
    fn start(actor: &mut A, cx: &mut Context) -> impl Future<Output = Result<(), BoxError>> + Send;

    #[doc(hidden)]
    fn stop(actor: &mut A, cx: &mut Context) -> impl Future<Output = ()> + Send;
}

/// A [`Protocol`] that can serve a kind of entities, because it has no `later` or `local` rows.
/// Only the macro implements this trait.
#[diagnostic::on_unimplemented(
    message = "the protocol `{Self}` cannot serve a kind of entities",
    label = "this protocol has `later` or `local` rows",
    note = "an entity runs slow work as a task: start it with `cx.start_task`, and handle its \
            outcome in a plain row"
)]
pub trait EntityProtocol: Protocol {}

/// Declares that the entities of a type, or of a protocol, can have the state `S`.
#[diagnostic::on_unimplemented(
    message = "`{S}` is not the state of `{Self}`",
    note = "the state of a protocol is the type that implements its handlers; `untyped()` reads \
            any type"
)]
pub trait HasState<S> {}

/// Declares that an actor type answers messages of type `M` with a [stream](crate::stream).
///
/// A `stream` row of a [`protocol!`](crate::protocol) implements this trait. For any other actor,
/// implement the trait instead of [`Handles`](crate::node::Handles).
#[diagnostic::on_unimplemented(
    message = "`{Self}` does not answer this type of message with a stream",
    note = "for a single reply, call `ask`",
    note = "if the actor streams, mark the row of its `protocol!` with `(stream)`, or `impl \
            Streams<Message> for {Self}`"
)]
pub trait Streams<M: RemoteMessage> {
    /// The type of the stream's items.
    type Item: RemoteMessage;
}

/// Any message of the protocol `P`, in a mailbox.
pub struct Call<P: Protocol>(pub(crate) P::Row);

/// The actor that passes the messages of the protocol `P` to the handlers of `A`.
pub struct Served<P, A> {
    handlers: A,
    protocol: PhantomData<fn(P)>,
}

/// A builder of an actor or of a kind that handles the messages of `P`.
#[doc(hidden)]
pub trait Accepts<P: Protocol>: Sized {
    /// Accepts the messages of one row.
    #[must_use]
    fn accept_row<M: RemoteMessage + Sync>(
        self,
        row: impl Fn(M) -> P::Row + Copy + Send + Sync + 'static,
    ) -> Self;

    /// Accepts the messages of a local row. A kind has no such rows.
    #[must_use]
    fn accept_local<M: Send + 'static>(self, _row: fn(M) -> P::Row) -> Self {
        self
    }
}

/// Turns the result of a handler into a reply, a refusal or a failure.
#[doc(hidden)]
#[derive(Debug, Clone, Copy)]
pub struct Responder {
    /// Undoes the effects of a handler that has refused its message.
    pub(crate) roll_back: fn(&mut Context),
}

impl Responder {
    /// Sends the reply of a row without a refusal.
    #[inline]
    pub fn reply<R: RemoteMessage>(self, result: Result<R, BoxError>, cx: &mut Context) {
        match result {
            Ok(reply) if cx.is_ask() => {
                // The caller is informed of the error too.
                if let Err(error) = cx.reply(&reply) {
                    tracing::debug!(path = %cx.path(), %error, "failed to send a reply");
                }
            }
            Ok(_) => {}
            Err(error) => cx.report_error(format!("{error:#}")),
        }
    }

    /// Sends the reply of a row with the refusal `E`.
    #[inline]
    pub fn reply_or_refuse<R, E>(self, result: Result<R, BoxError>, cx: &mut Context)
    where
        E: Error + 'static,
        Result<R, E>: RemoteMessage,
    {
        let result = match result {
            Ok(reply) => Ok(Ok(reply)),
            // A reply that an entity has already staged would contradict the refusal.
            #[cfg(feature = "entities")]
            Err(error) if cx.has_replied() => Err(error),
            Err(error) => error.downcast::<E>().map(|refusal| {
                (self.roll_back)(cx);
                Err(*refusal)
            }),
        };
        self.reply(result, cx);
    }
}

impl<P, A> Served<P, A> {
    pub(crate) fn new(handlers: A) -> Self {
        Self { handlers, protocol: PhantomData }
    }
}

impl<P: ServedBy<A>, A: Send + 'static> Actor<Call<P>> for Served<P, A> {
    fn receive(&mut self, call: Call<P>, cx: &mut Context) -> impl Future<Output = ()> + Send {
        P::handle(&mut self.handlers, call.0, cx, Responder { roll_back: |_| {} })
    }

    async fn on_start(&mut self, cx: &mut Context) {
        if let Err(error) = P::start(&mut self.handlers, cx).await {
            cx.fail_start();
            cx.log_failure(Some(format!("{error:#}")));
        }
    }

    fn on_stop(&mut self, cx: &mut Context) -> impl Future<Output = ()> + Send {
        P::stop(&mut self.handlers, cx)
    }
}

impl<P: Protocol, A: Actor<Call<P>>> Accepts<P> for ActorBuilder<Call<P>, A> {
    fn accept_row<M: RemoteMessage + Sync>(
        self,
        row: impl Fn(M) -> P::Row + Copy + Send + Sync + 'static,
    ) -> Self {
        self.accept_as(move |message| Call(row(message)))
    }

    fn accept_local<M: Send + 'static>(self, row: fn(M) -> P::Row) -> Self {
        self.accept_acceptor(|mailbox| local_acceptor(mailbox, move |message| Call(row(message))))
    }
}

impl<P: Protocol> std::fmt::Debug for Call<P> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Call").finish_non_exhaustive()
    }
}

debug_by!(Served<P, A>, |_served| std::any::type_name::<A>());
