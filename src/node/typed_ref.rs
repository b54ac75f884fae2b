//! Typed actor references, with which sending an unsupported message is a compile error.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::marker::PhantomData;
use std::time::Duration;

use crate::codec::RemoteMessage;
use crate::node::error::{AskError, TellError};
use crate::node::remote_ref::RemoteRef;
use crate::path::ActorPath;

/// Declares that an actor type accepts messages of type `M`.
///
/// [`protocol!`](crate::protocol) implements this trait, and also checks the handlers. For any
/// other actor, implement the trait for the actor's own type or for a marker type.
///
/// ```standalone_crate
/// use std::time::Duration;
/// use tellwire::Node;
/// use tellwire::node::{Context, Handles};
///
/// # #[derive(serde::Serialize, serde::Deserialize)] struct AddItem(String);
/// # #[derive(serde::Serialize, serde::Deserialize)] struct Checkout;
/// # #[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)] struct Receipt(u32);
/// # tellwire::remote_messages! {
/// #     table SHOP, codec = tellwire::codec::Bincode;
/// #     "shop.v1.AddItem" => AddItem, "shop.v1.Checkout" => Checkout, "shop.v1.Receipt" => Receipt
/// # }
/// struct Cart;
///
/// impl Handles<AddItem> for Cart {
///     type Reply = ();
/// }
/// impl Handles<Checkout> for Cart {
///     type Reply = Receipt;
/// }
///
/// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = Node::builder("Shop").listen("tcp://127.0.0.1:0").start().await?;
/// # node.spawn("/user/cart", async |_: Checkout, cx: &mut Context| cx.reply(&Receipt(7)))?;
/// let cart = node.resolve_typed::<Cart>("/user/cart")?;
/// let receipt = cart.ask(&Checkout, Duration::from_secs(1)).await?;
/// # assert_eq!(receipt, Receipt(7));
/// # Ok(()) }
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` does not accept messages of type `{M}`",
    note = "if the actor handles this message, add a row to its `protocol!`, or `impl Handles<{M}> \
            for {Self}`",
    note = "for a `(stream)` row, call `ask_stream`; for a `(local)` row, call `tell_local` on the \
            handle that `spawn` returns"
)]
pub trait Handles<M: RemoteMessage> {
    /// The reply to an ask. Use `()` for a message that is only sent as a tell.
    type Reply: RemoteMessage;
}

/// A [`RemoteRef`] that can send only the messages that the actor type `A` [accepts](Handles).
///
/// [`Node::reach`](crate::Node::reach) creates a typed reference from a
/// [`TypedPath`](crate::node::TypedPath), and [`Node::resolve_typed`](crate::Node::resolve_typed)
/// from any path. The check happens only at compile time: nothing verifies that the actor at the
/// path matches `A`. If the actor does not accept a message, the message fails in the same way as
/// with a `RemoteRef`. The [delivery guarantees](RemoteRef#delivery) are also the same.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
///
/// use tellwire::Node;
/// use tellwire::node::{Context, Handles};
/// use tellwire::transport::InProcessNetwork;
///
/// struct Doubler;
///
/// impl Handles<u64> for Doubler {
///     type Reply = u64;
/// }
///
/// #[tokio::main]
/// async fn main() -> Result<(), Box<dyn std::error::Error>> {
///     let builder = Node::builder("Shop").transport(InProcessNetwork::new());
///     let node = builder.listen("mem://shop:1").start().await?;
///     node.spawn("/user/double", async |n: u64, cx: &mut Context| cx.reply(&(2 * n)))?;
///
///     let double = node.resolve_typed::<Doubler>("/user/double")?;
///     assert_eq!(double.ask(&21_u64, Duration::from_secs(30)).await?, 42);
///     Ok(())
/// }
/// ```
pub struct TypedRef<A> {
    untyped: RemoteRef,
    actor_type: PhantomData<fn(A)>,
}

impl<A> TypedRef<A> {
    pub(crate) fn new(untyped: RemoteRef) -> Self {
        Self { untyped, actor_type: PhantomData }
    }

    /// Returns the underlying reference, which can send messages of any type.
    #[must_use]
    pub fn untyped(&self) -> &RemoteRef {
        &self.untyped
    }

    /// Returns the actor's full path, including the address.
    #[must_use]
    pub fn path(&self) -> &ActorPath {
        self.untyped.path()
    }

    /// Returns a reference whose messages name the local actor `sender` as their sender.
    ///
    /// The receiver can see the sender's path.
    #[must_use]
    pub fn sent_by(&self, sender: &ActorPath) -> Self {
        Self::new(self.untyped.sent_by(sender))
    }

    /// Sends a message without waiting.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`RemoteRef::tell`].
    pub fn tell<M: RemoteMessage>(&self, message: &M) -> Result<(), TellError>
    where
        A: Handles<M>,
    {
        self.untyped.tell(message)
    }

    /// Sends a message without waiting, and names the local actor `sender` as the sender. In a
    /// handler, use [`Context::tell_typed`](crate::node::Context::tell_typed).
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`RemoteRef::tell`].
    pub fn tell_from<M: RemoteMessage>(
        &self,
        sender: &ActorPath,
        message: &M,
    ) -> Result<(), TellError>
    where
        A: Handles<M>,
    {
        self.untyped.tell_from(sender, message)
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
        A: Handles<M>,
    {
        self.untyped.send(message).await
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
    ) -> Result<A::Reply, AskError>
    where
        A: Handles<M>,
    {
        self.untyped.ask(message, wait).await
    }

    /// Like [`ask`](Self::ask), but fails as soon as the peer is known to be unreachable, instead
    /// of waiting for the peer to return.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`RemoteRef::ask_if_up`].
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe in the same way as [`ask`](Self::ask).
    pub async fn ask_if_up<M: RemoteMessage>(
        &self,
        message: &M,
        wait: Duration,
    ) -> Result<A::Reply, AskError>
    where
        A: Handles<M>,
    {
        self.untyped.ask_if_up(message, wait).await
    }
}

/// Formats the actor's full path.
impl<A> fmt::Display for TypedRef<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.untyped.fmt(f)
    }
}

/// References are equal if their paths are equal, as with [`RemoteRef`]. To distinguish the
/// incarnations at a path, compare [typed paths](crate::node::TypedPath).
impl<A> PartialEq for TypedRef<A> {
    fn eq(&self, other: &Self) -> bool {
        self.untyped == other.untyped
    }
}

impl<A> Eq for TypedRef<A> {}

impl<A> Hash for TypedRef<A> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.untyped.hash(state);
    }
}

impl<A> Clone for TypedRef<A> {
    fn clone(&self) -> Self {
        Self::new(self.untyped.clone())
    }
}

debug_by!(TypedRef<A>, |typed| typed.untyped.path().to_string());
