//! Protocols: one table of messages and replies, which types both the callers and the actor.
//!
//! `protocol!` is a table, and not a macro on a trait. A macro on a trait would derive the messages
//! from the methods' arguments, which ties the wire format to Rust signatures. The signatures that
//! users declare would also differ from those that they implement. With a table, messages remain
//! ordinary types with explicit manifests, so untyped references, the command line, Python and
//! older nodes need no knowledge of a protocol. The generated enum of rows never reaches the wire
//! or a store.

use std::error::Error;
use std::future::Future;
use std::marker::PhantomData;

use super::{Actor, ActorBuilder, Context};
use crate::BoxError;
use crate::codec::RemoteMessage;

/// Declares the messages of an actor and their replies, for its callers and for its handlers.
///
/// The macro defines a marker type, here `Stock`, and a trait, here `StockActor`. Callers use the
/// marker in a typed reference, such as [`TypedRef`](crate::node::TypedRef). The actor implements
/// the trait, which has one method for each row:
///
/// | Row | The method returns | An ask returns |
/// |---|---|---|
/// | `add: Add => u32` | `Result<u32, BoxError>` | `u32` |
/// | `take: Take => u32 \| SoldOut` | `Result<u32, BoxError>` | `Result<u32, SoldOut>` |
/// | `reset: Reset` | `Result<(), BoxError>` | `()` |
///
/// Messages and replies are ordinary [registered](crate::RemoteMessage) types, so callers without
/// the table can send them too. Any message may be sent as a tell, whose reply is discarded.
///
/// [`Node::serve`](crate::Node::serve) runs the implementation as an actor or as a singleton, and
/// `Node::serve_entities` as a kind of entities. The trait also has the optional hooks `on_start`
/// and `on_stop`.
///
/// # Errors and refusals
///
/// If a method returns an error, an ask fails with
/// [`AskError::ActorFailed`](crate::node::AskError::ActorFailed) and the text of the error. For a
/// tell, the node logs the error. An actor continues with its state, and an entity is rolled back.
///
/// The type after `|` is a *refusal*, and implements [`Error`]. If the method returns an error of
/// that type, the caller receives the value itself. A refusal rolls an entity back too, but is
/// final: `ask_once` stores it, and a stored message is not retried.
///
/// If a method has taken the reply handle, for example to stream or to forward, the value that it
/// returns is discarded.
///
/// # Examples
///
/// ```standalone_crate
/// use std::time::Duration;
///
/// use serde::{Deserialize, Serialize};
/// use tellwire::prelude::*;
///
/// #[derive(Serialize, Deserialize)]
/// struct Add(u32);
/// #[derive(Serialize, Deserialize)]
/// struct Take(u32);
/// #[derive(Debug, PartialEq, Serialize, Deserialize, thiserror::Error)]
/// #[error("sold out")]
/// struct SoldOut;
///
/// remote_messages! {
///     table STOCK, codec = Bincode;
///     "stock.v1.Add" => Add,
///     "stock.v1.Take" => Take,
///     "stock.v1.SoldOut" => SoldOut,
/// }
///
/// tellwire::protocol! {
///     /// The stock of one product.
///     Stock, trait StockActor {
///         add: Add,
///         /// Returns the number of items that are left.
///         take: Take => u32 | SoldOut,
///     }
/// }
///
/// #[derive(Default)]
/// struct Shelf(u32);
///
/// impl StockActor for Shelf {
///     async fn add(&mut self, Add(count): Add, _: &mut Context) -> Result<(), BoxError> {
///         self.0 += count;
///         Ok(())
///     }
///
///     async fn take(&mut self, Take(count): Take, _: &mut Context) -> Result<u32, BoxError> {
///         self.0 = self.0.checked_sub(count).ok_or(SoldOut)?;
///         Ok(self.0)
///     }
/// }
///
/// # #[tokio::main] async fn main() -> Result<(), BoxError> {
/// # let node = Node::builder("Shop").listen("127.0.0.1:0").start().await?;
/// node.serve(Stock, "/user/stock", Shelf::default).spawn()?;
///
/// let stock = node.resolve_typed::<Stock>("/user/stock")?;
/// let timeout = Duration::from_secs(30);
/// stock.tell(&Add(5))?;
/// assert_eq!(stock.ask(&Take(2), timeout).await?, Ok(3));
/// assert_eq!(stock.ask(&Take(4), timeout).await?, Err(SoldOut));
/// # Ok(()) }
/// ```
#[macro_export]
macro_rules! protocol {
    (
        $(#[$attribute:meta])*
        $visibility:vis $name:ident, trait $actor:ident {
            $(
                $(#[doc = $doc:expr])*
                $method:ident: $message:ty $(=> $reply:ty $(| $refusal:ty)?)?
            ),+ $(,)?
        }
    ) => {
        $(#[$attribute])*
        #[derive(Debug, Clone, Copy)]
        $visibility struct $name;

        $(
            $(#[doc = $doc])*
            impl $crate::node::Handles<$message> for $name {
                type Reply = $crate::__protocol_row!(reply $($reply $(, $refusal)?)?);
            }
        )+

        #[doc = concat!("The handlers of the protocol [`", stringify!($name), "`].")]
        $visibility trait $actor: ::core::marker::Send + 'static {
            $(
                $(#[doc = $doc])*
                #[doc = ""]
                #[doc = concat!("Handles `", stringify!($message), "`.")]
                fn $method(
                    &mut self,
                    message: $message,
                    cx: &mut $crate::node::Context,
                ) -> impl ::core::future::Future<
                    Output = ::core::result::Result<
                        $crate::__protocol_row!(reply $($reply)?),
                        $crate::BoxError,
                    >,
                > + ::core::marker::Send;
            )+

            /// Runs before the first message of each start or activation. After an error, an actor
            /// restarts, and an entity fails the message that has activated it.
            fn on_start(
                &mut self,
                _cx: &mut $crate::node::Context,
            ) -> impl ::core::future::Future<
                Output = ::core::result::Result<(), $crate::BoxError>,
            > + ::core::marker::Send {
                async { ::core::result::Result::Ok(()) }
            }

            /// Runs after the last message, but not after a panic. In an entity, the hook runs
            /// on a clone of the state, so its changes are discarded.
            fn on_stop(
                &mut self,
                _cx: &mut $crate::node::Context,
            ) -> impl ::core::future::Future<Output = ()> + ::core::marker::Send {
                async {}
            }
        }

        // The names in this block must not hide the types of the rows.
        #[allow(non_camel_case_types, clippy::large_enum_variant, clippy::enum_variant_names)]
        const _: () = {
            $visibility enum __Row {
                $($method($message),)+
            }

            impl $crate::node::Protocol for $name {
                type Row = __Row;

                fn accept<__Builder: $crate::node::Accepts<Self>>(builder: __Builder) -> __Builder {
                    builder$(.accept_row::<$message>(__Row::$method))+
                }
            }

            impl<__Actor: $actor> $crate::node::ServedBy<__Actor> for $name {
                async fn handle(
                    actor: &mut __Actor,
                    row: __Row,
                    cx: &mut $crate::node::Context,
                    responder: $crate::node::Responder,
                ) {
                    match row {
                        $(__Row::$method(message) => {
                            let result = <__Actor as $actor>::$method(actor, message, cx).await;
                            $crate::__protocol_row!(respond responder, result, cx $($(, $refusal)?)?);
                        })+
                    }
                }

                async fn start(
                    actor: &mut __Actor,
                    cx: &mut $crate::node::Context,
                ) -> ::core::result::Result<(), $crate::BoxError> {
                    <__Actor as $actor>::on_start(actor, cx).await
                }

                async fn stop(actor: &mut __Actor, cx: &mut $crate::node::Context) {
                    <__Actor as $actor>::on_stop(actor, cx).await;
                }
            }
        };
    };
}

/// Expands the optional parts of a row of [`protocol!`].
#[doc(hidden)]
#[macro_export]
macro_rules! __protocol_row {
    (reply) => { () };
    (reply $reply:ty) => { $reply };
    (reply $reply:ty, $refusal:ty) => { ::core::result::Result<$reply, $refusal> };
    (respond $responder:ident, $result:ident, $cx:ident) => {
        $responder.reply($result, $cx)
    };
    (respond $responder:ident, $result:ident, $cx:ident, $refusal:ty) => {
        $responder.reply_or_refuse::<_, $refusal>($result, $cx)
    };
}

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

/// Any message of the protocol `P`, in a mailbox.
pub struct Call<P: Protocol>(pub(crate) P::Row);

/// The actor that passes the messages of the protocol `P` to the handlers of `A`.
pub struct Served<P, A> {
    handlers: A,
    protocol: PhantomData<fn(P)>,
}

/// A builder of an actor or of a kind that handles the messages of `P`.
pub trait Accepts<P: Protocol> {
    /// Accepts the messages of one row.
    #[must_use]
    fn accept_row<M: RemoteMessage + Sync>(
        self,
        row: impl Fn(M) -> P::Row + Copy + Send + Sync + 'static,
    ) -> Self;
}

/// Turns the result of a handler into a reply, a refusal or a failure.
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
}

impl<P: Protocol> std::fmt::Debug for Call<P> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Call").finish_non_exhaustive()
    }
}

debug_by!(Served<P, A>, |_served| std::any::type_name::<A>());
