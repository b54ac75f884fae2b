//! The `protocol!` macro.
//!
//! `protocol!` is a table, and not a macro on a trait. A macro on a trait would derive the messages
//! from the methods' arguments, which ties the wire format to Rust signatures. The signatures that
//! users declare would also differ from those that they implement. With a table, messages remain
//! ordinary types with explicit manifests, so untyped references, the command line, Python and
//! older nodes need no knowledge of a protocol. The generated enum of rows never reaches the wire
//! or a store.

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
/// The type after `|` is a *refusal*, and implements `Error`. If the method returns an error of
/// that type, the caller receives the value itself. A refusal rolls an entity back too, but is
/// final: `ask_once` stores it, and a stored message is not retried.
///
/// If the method of a plain row calls `take_reply`, `forward` or `reply_stream` on its context, the
/// value that it returns is discarded. The compiler checks these replies only in the rows below.
///
/// # Kinds of rows
///
/// A row can name a kind in parentheses. The method of such a row returns `Result<(), BoxError>`.
///
/// | Row | The method also receives | Senders use |
/// |---|---|---|
/// | `take(later): Take => u32 \| SoldOut` | `Reply<Result<u32, SoldOut>>` | `ask` or `tell` |
/// | `sales(stream): Sales => Sale` | `StreamSender<Sale>` | `ask_stream` |
/// | `counted(local): Counted` | Nothing | `tell_local`, `pipe`, timers, watches |
///
/// **A `later` row** answers through a [`Reply`](crate::node::Reply), which the method can store,
/// move to another task, or forward. The context no longer has the ask. Callers cannot distinguish
/// the row from a plain row.
///
/// **A `stream` row** answers with a sequence of items. The stream is open when the method starts,
/// and the method or its task must [`finish`](crate::stream::StreamSender::finish) it. An error of
/// the method ends the stream with [`StreamError::Failed`](crate::stream::StreamError::Failed). If
/// an untyped sender sends the message as a tell, the method does not run, and the node logs an
/// error.
///
/// **A `local` row** takes any `Send` type, and has no reply. The message is never serialized, and
/// no peer can send it. The row `ended(local): Terminated` receives the notifications of the
/// actor's watches.
///
/// A protocol with `later` or `local` rows cannot serve a kind. Entities use tasks instead.
///
/// # Functions of the marker type
///
/// A handler calls these functions with its context:
///
/// | Function | Effect |
/// |---|---|
/// | `Stock::me(cx)` | Returns the actor's [`TypedPath`](crate::node::TypedPath) |
/// | `Stock::pipe(cx, future)` | Runs a future, and passes its output to a `local` row |
/// | `Stock::start_timer(cx, name, schedule, message)` | Starts a timer for a `local` row |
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
                $method:ident $(($kind:ident))?: $message:ty $(=> $reply:ty $(| $refusal:ty)?)?
            ),+ $(,)?
        }
    ) => {
        $(#[$attribute])*
        #[derive(Debug, Clone, Copy)]
        $visibility struct $name;

        #[allow(dead_code)]
        impl $name {
            /// Returns the typed path of the actor whose handler is running.
            ///
            /// # Errors
            ///
            /// Returns an error if `cx` does not belong to an actor that serves this protocol.
            $visibility fn me(
                cx: &$crate::node::Context,
            ) -> ::core::result::Result<$crate::node::TypedPath<Self>, $crate::node::EffectError> {
                cx.typed_path::<Self>()
            }

            /// Runs `future` beside the actor, and passes its output to a `local` row. The future
            /// is dropped when the actor stops or restarts.
            ///
            /// # Errors
            ///
            /// Returns an error if `cx` does not belong to an actor that serves this protocol, or
            /// if the actor has too many pending futures.
            $visibility fn pipe<M>(
                cx: &mut $crate::node::Context,
                future: impl ::core::future::Future<Output = M> + ::core::marker::Send + 'static,
            ) -> ::core::result::Result<(), $crate::node::EffectError>
            where
                Self: $crate::node::HandlesLocal<M>,
            {
                cx.pipe_to_row::<Self, M>(future)
            }

            /// Passes a clone of `message` to a `local` row according to `schedule`. The timer
            /// follows the rules of `Context::start_timer`, and shares its names.
            ///
            /// # Errors
            ///
            /// Returns an error if `cx` does not belong to an actor that serves this protocol, if
            /// the name is not 1 to 128 bytes long, or if the actor already has 1,024 timers.
            $visibility fn start_timer<M: ::core::clone::Clone + ::core::marker::Send + 'static>(
                cx: &mut $crate::node::Context,
                name: &str,
                schedule: $crate::time::Schedule,
                message: M,
            ) -> ::core::result::Result<(), $crate::node::EffectError>
            where
                Self: $crate::node::HandlesLocal<M>,
            {
                cx.start_timer_of_row::<Self, M>(name, schedule, message)
            }
        }

        $crate::__protocol_row! { entities $name [$($($kind)?)+] }

        #[doc = concat!("The handlers of the protocol [`", stringify!($name), "`].")]
        // The message of a local row may be more private than the protocol.
        #[allow(private_interfaces)]
        $visibility trait $actor: ::core::marker::Send + 'static {
            $(
                $crate::__protocol_row! {
                    method [$($kind)?] [$($reply $(, $refusal)?)?] $method($message)
                    $(#[doc = $doc])*
                    #[doc = ""]
                    #[doc = concat!("Handles `", stringify!($message), "`.")]
                }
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
        #[allow(non_camel_case_types, private_interfaces)]
        #[allow(clippy::large_enum_variant, clippy::enum_variant_names)]
        const _: () = {
            $visibility enum __Row {
                $($method($message),)+
            }

            impl<__Actor: $actor> $crate::node::HasState<__Actor> for $name {}

            impl $crate::codec::schema::Outlined for $name {
                fn outline(_rows: &mut $crate::codec::schema::Rows) {
                    $($crate::__protocol_row!(
                        outline [$($kind)?] [$($reply $(, $refusal)?)?] _rows $message
                    );)+
                }
            }

            $(
                $crate::__protocol_row! {
                    declare [$($kind)?] [$($reply $(, $refusal)?)?] $name $method($message)
                    $(#[doc = $doc])*
                }
            )+

            impl $crate::node::Protocol for $name {
                type Row = __Row;

                fn accept<__Builder: $crate::node::Accepts<Self>>(builder: __Builder) -> __Builder {
                    $(let builder = $crate::__protocol_row!(
                        accept [$($kind)?] builder $method($message)
                    );)+
                    builder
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
                        $(__Row::$method(message) => $crate::__protocol_row!(
                            handle [$($kind)?] [$($reply $(, $refusal)?)?]
                            (<__Actor as $actor>::$method) (actor, message, cx, responder)
                        ),)+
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

/// Expands the parts of [`protocol!`] that depend on a row's kind, reply and refusal.
///
/// Only `declare` reports an invalid row. The other rules tolerate it, so that there is one error.
#[doc(hidden)]
#[macro_export]
macro_rules! __protocol_row {
    // The type of an ask's reply.
    (reply []) => { () };
    (reply [$reply:ty]) => { $reply };
    (reply [$reply:ty, $refusal:ty]) => { ::core::result::Result<$reply, $refusal> };

    // The type of a reply without its refusal.
    (success []) => { () };
    (success [$reply:ty $(, $refusal:ty)?]) => { $reply };

    (entities $name:ident [$(stream)*]) => {
        impl $crate::node::EntityProtocol for $name {}
    };
    (entities $name:ident $kinds:tt) => {};

    (declare [$(later)?] $replies:tt $name:ident $method:ident($message:ty) $(#[$doc:meta])*) => {
        $(#[$doc])*
        impl $crate::node::Handles<$message> for $name {
            type Reply = $crate::__protocol_row!(reply $replies);
        }
    };
    (declare [stream] [$item:ty] $name:ident $method:ident($message:ty) $(#[$doc:meta])*) => {
        $(#[$doc])*
        impl $crate::node::Streams<$message> for $name {
            type Item = $item;
        }
    };
    (declare [local] [] $name:ident $method:ident($message:ty) $(#[$doc:meta])*) => {
        $(#[$doc])*
        impl $crate::node::HandlesLocal<$message> for $name {
            fn row(message: $message) -> __Row {
                __Row::$method(message)
            }
        }
    };
    (declare [stream] [] $name:ident $method:ident $($rest:tt)*) => {
        ::core::compile_error!(concat!(
            "the `stream` row `", stringify!($method), "` needs the type of its items: ",
            "add `=> Item`"
        ));
    };
    (declare [stream] $replies:tt $name:ident $method:ident $($rest:tt)*) => {
        ::core::compile_error!(concat!(
            "the `stream` row `", stringify!($method), "` cannot have a refusal: return an error ",
            "from the handler, or stream items of type `Result`"
        ));
    };
    (declare [local] $replies:tt $name:ident $method:ident $($rest:tt)*) => {
        ::core::compile_error!(concat!(
            "the `local` row `", stringify!($method), "` cannot have a reply: remove the reply, ",
            "and put a `oneshot::Sender` into the message"
        ));
    };
    (declare [$kind:ident] $replies:tt $name:ident $method:ident $($rest:tt)*) => {
        ::core::compile_error!(concat!(
            "the row `", stringify!($method), "` has the unknown kind `", stringify!($kind),
            "`: use `later`, `stream` or `local`, or remove the parentheses"
        ));
    };

    (method [later] $replies:tt $($row:tt)*) => {
        $crate::__protocol_row! {
            signature [reply: $crate::node::Reply<$crate::__protocol_row!(reply $replies)>] []
            $($row)*
        }
    };
    (method [stream] $replies:tt $($row:tt)*) => {
        $crate::__protocol_row! {
            signature
            [items: $crate::stream::StreamSender<$crate::__protocol_row!(success $replies)>] []
            $($row)*
        }
    };
    (method $kind:tt $replies:tt $($row:tt)*) => {
        $crate::__protocol_row! { signature [] $replies $($row)* }
    };

    (
        signature [$($handle:ident: $handle_type:ty)?] $replies:tt $method:ident($message:ty)
        $(#[$doc:meta])*
    ) => {
        $(#[$doc])*
        fn $method(
            &mut self,
            message: $message,
            $($handle: $handle_type,)?
            cx: &mut $crate::node::Context,
        ) -> impl ::core::future::Future<
            Output = ::core::result::Result<
                $crate::__protocol_row!(success $replies),
                $crate::BoxError,
            >,
        > + ::core::marker::Send;
    };

    (outline [$(later)?] $replies:tt $rows:ident $message:ty) => {
        $rows.reply::<$message, $crate::__protocol_row!(reply $replies)>()
    };
    (outline [stream] [$item:ty] $rows:ident $message:ty) => { $rows.stream::<$message, $item>() };
    (outline $($row:tt)*) => {};

    (accept [local] $builder:ident $method:ident($message:ty)) => {
        $builder.accept_local::<$message>(__Row::$method)
    };
    (accept [$(later)? $(stream)?] $builder:ident $method:ident($message:ty)) => {
        $builder.accept_row::<$message>(__Row::$method)
    };
    (accept $kind:tt $builder:ident $($row:tt)*) => { $builder };

    (
        handle [later] $replies:tt ($($handler:tt)*)
        ($actor:ident, $message:ident, $cx:ident, $responder:ident)
    ) => {{
        let (mut row, reply) = $crate::node::LaterRow::begin($cx);
        let result = $($handler)*($actor, $message, reply, row.context()).await;
        if let ::core::option::Option::Some(error) = row.end(result) {
            let result = ::core::result::Result::Err(error);
            $crate::__protocol_row!(respond $replies $responder, result, $cx);
        }
    }};
    (
        handle [stream] $replies:tt ($($handler:tt)*)
        ($actor:ident, $message:ident, $cx:ident, $responder:ident)
    ) => {{
        let result = match $crate::stream::StreamRow::begin($cx) {
            ::core::result::Result::Ok((row, items)) => {
                let result = $($handler)*($actor, $message, items, $cx).await;
                row.end(result, $cx)
            }
            ::core::result::Result::Err(error) => ::core::result::Result::Err(error),
        };
        $responder.reply(result, $cx);
    }};
    (
        handle $kind:tt $replies:tt ($($handler:tt)*)
        ($actor:ident, $message:ident, $cx:ident, $responder:ident)
    ) => {{
        let result = $($handler)*($actor, $message, $cx).await;
        $crate::__protocol_row!(respond $replies $responder, result, $cx);
    }};

    (respond [$reply:ty, $refusal:ty] $responder:ident, $result:ident, $cx:ident) => {
        $responder.reply_or_refuse::<$reply, $refusal>($result, $cx)
    };
    (respond $replies:tt $responder:ident, $result:ident, $cx:ident) => {
        $responder.reply::<$crate::__protocol_row!(success $replies)>($result, $cx)
    };
}
