//! The reply handle of a `later` row.

use std::fmt;
use std::future::Future;
use std::marker::PhantomData;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::codec::RemoteMessage;
use crate::node::actor::Context;
use crate::node::error::{AskError, TellError};
use crate::node::peer::reply_to::ReplyTo;
use crate::node::typed_ref::{Handles, TypedRef};
use crate::path::ActorPath;

/// A single-use handle for answering the message of a `later` row of a
/// [`protocol!`](crate::protocol).
///
/// `R` is the type that the ask returns, which is a `Result` if the row has a refusal. The handle
/// can be stored, or moved to another task. Dropping it fails the ask without waiting for the
/// timeout.
///
/// If the handler returns an error or panics before the handle has been used, the caller receives
/// that failure or refusal, and the handle has no further effect.
///
/// If the message is a tell, the handle discards the reply. A journal record counts as handled when
/// the handle replies or forwards, and is delivered again if the handle fails or is dropped.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
///
/// use tellwire::node::Reply;
/// use tellwire::prelude::*;
///
/// tellwire::protocol! {
///     Gate, trait GateActor {
///         /// Returns the announcement with which the gate opens.
///         wait(later): () => String,
///         open: String,
///     }
/// }
///
/// #[derive(Default)]
/// struct Waiting(Vec<Reply<String>>);
///
/// impl GateActor for Waiting {
///     async fn wait(
///         &mut self,
///         (): (),
///         reply: Reply<String>,
///         _: &mut Context,
///     ) -> Result<(), BoxError> {
///         self.0.retain(|reply| !reply.is_cancelled());
///         self.0.push(reply);
///         Ok(())
///     }
///
///     async fn open(&mut self, announcement: String, _: &mut Context) -> Result<(), BoxError> {
///         for reply in self.0.drain(..) {
///             reply.send(&announcement)?;
///         }
///         Ok(())
///     }
/// }
///
/// # #[tokio::main] async fn main() -> Result<(), BoxError> {
/// # let node = Node::builder("Airport").listen("127.0.0.1:0").start().await?;
/// node.serve(Gate, "/user/gate", Waiting::default).spawn()?;
///
/// let gate = node.resolve_typed::<Gate>("/user/gate")?;
/// let open = async { gate.tell(&"boarding".to_owned()) };
/// let (heard, opened) = tokio::join!(gate.ask(&(), Duration::from_secs(30)), open);
/// opened?;
/// assert_eq!(heard?, "boarding");
/// # Ok(()) }
/// ```
#[must_use = "dropping the handle fails the ask"]
pub struct Reply<R> {
    /// `None` for a tell.
    caller: Option<SharedCaller>,
    actor: ActorPath,
    sender: Option<ActorPath>,
    reply_type: PhantomData<fn(R)>,
}

/// Keeps an ask open while the handler of a `later` row runs, even if the [`Reply`] is dropped.
///
/// Unless the handler succeeds, dropping the row returns an unanswered ask to the context. An
/// error, a panic and an interruption then fail the ask as in any other row.
#[doc(hidden)]
#[derive(Debug)]
pub struct LaterRow<'a> {
    caller: Option<SharedCaller>,
    cx: &'a mut Context,
}

/// The requirement that a forwarded ask has the reply type `R`. It exists for its error message.
#[doc(hidden)]
#[diagnostic::on_unimplemented(
    message = "cannot forward an ask for `{R}` to a row that replies with `{Self}`",
    label = "the row of this message has another reply or refusal",
    note = "give both rows the same reply and refusal, or ask the actor in a task and convert its \
            reply"
)]
pub trait SameReply<R> {}

impl<R> SameReply<R> for R {}

/// The waiting caller, until the handle or the handler's error answers.
type SharedCaller = Arc<Mutex<Option<ReplyTo>>>;

impl<R: RemoteMessage> Reply<R> {
    /// Sends the reply without waiting. In a row with a refusal, pass `&Ok(reply)` or
    /// `&Err(refusal)`.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`ReplyTo::reply`], and reports the reason to the caller.
    pub fn send(self, reply: &R) -> Result<(), TellError> {
        match self.take_caller() {
            // A refusal is final, so it acknowledges the record too.
            Some(record) if record.is_journal_delivery() => record.confirm(),
            Some(caller) => caller.reply(reply)?,
            None => {}
        }
        Ok(())
    }

    /// Fails the ask with [`AskError::ActorFailed`] and the text of `error`, which is truncated to
    /// 1 KiB.
    pub fn fail(self, error: impl fmt::Display) {
        if let Some(caller) = self.take_caller() {
            caller.fail_with(error);
        }
    }

    /// Sends `message` to `to`, whose reply is relayed to the caller through this node. The row of
    /// `message` must have the same reply and refusal. A tell is forwarded as a tell.
    ///
    /// The receiver sees the same sender as after [`Context::forward`].
    ///
    /// # Errors
    ///
    /// Returns [`AskError`] if the message was not sent. A waiting caller is then notified
    /// immediately that there is no reply.
    pub fn forward<A, M>(self, to: &TypedRef<A>, message: &M) -> Result<(), AskError>
    where
        A: Handles<M>,
        A::Reply: SameReply<R>,
        M: RemoteMessage,
    {
        let to = to.untyped();
        // A peer does not accept a sender on a third node.
        let sender = match &self.sender {
            Some(sender) if to.path().address() == self.actor.address() => sender.to_string(),
            _ => self.actor.local().to_owned(),
        };
        match self.take_caller() {
            Some(record) if record.is_journal_delivery() => {
                to.tell_as(Some(&sender), message)?;
                record.confirm();
            }
            Some(caller) => to.relay(&sender, message, caller)?,
            None if self.caller.is_none() => to.tell_as(Some(&sender), message)?,
            None => {}
        }
        Ok(())
    }

    /// Returns whether the message is an ask that is still waiting for a reply.
    #[must_use]
    pub fn is_ask(&self) -> bool {
        let Some(caller) = &self.caller else { return false };
        caller.lock().as_ref().is_some_and(|caller| !caller.is_journal_delivery())
    }

    /// Returns whether the caller has stopped waiting, because it has dropped the ask, has timed
    /// out, or has received the handler's error. A tell is never cancelled.
    #[must_use]
    pub fn is_cancelled(&self) -> bool {
        let Some(caller) = &self.caller else { return false };
        caller.lock().as_ref().is_none_or(ReplyTo::is_cancelled)
    }

    /// Returns a future that completes when the ask is [cancelled](Self::is_cancelled).
    ///
    /// The future does not borrow the handle. If the ask is answered after this call, only the
    /// timeout completes the future.
    ///
    /// # Cancel safety
    ///
    /// The future is cancel safe.
    pub fn cancelled(&self) -> impl Future<Output = ()> + Send + use<R> {
        let ask = self.caller.as_ref().map(|caller| caller.lock().as_ref().map(ReplyTo::cancelled));
        async move {
            let Some(unanswered) = ask else { return std::future::pending().await };
            if let Some(cancelled) = unanswered {
                cancelled.await;
            }
        }
    }

    fn take_caller(&self) -> Option<ReplyTo> {
        self.caller.as_ref()?.lock().take()
    }
}

impl<'a> LaterRow<'a> {
    /// Moves the caller of the current message from the context into a handle.
    pub fn begin<R>(cx: &'a mut Context) -> (Self, Reply<R>) {
        let caller = cx.take_reply().map(|caller| Arc::new(Mutex::new(Some(caller))));
        let actor = cx.path().clone();
        let sender = cx.sender().cloned();
        let reply = Reply { caller: caller.clone(), actor, sender, reply_type: PhantomData };
        (Self { caller, cx }, reply)
    }

    /// Returns the context for the handler.
    pub fn context(&mut self) -> &mut Context {
        self.cx
    }

    /// Ends the row with the handler's result. After a success, only the handle can answer the ask.
    pub fn end<E>(mut self, result: Result<(), E>) -> Option<E> {
        if result.is_ok() {
            self.caller = None;
        }
        result.err()
    }
}

impl Drop for LaterRow<'_> {
    fn drop(&mut self) {
        if let Some(caller) = &self.caller {
            self.cx.reply = caller.lock().take();
        }
    }
}

debug_by!(Reply<R>, |reply| actor: reply.actor.to_string());
