//! Actors whose handlers return a `Result`.

use std::fmt;
use std::future::Future;

use super::{Actor, Context, Outcome};

/// An actor whose handler returns a `Result`, so that it can use the `?` operator.
///
/// Wrap the actor in [`Fallible`] to spawn it. An error fails an ask with its text, and is logged
/// for any other message. The actor continues with the next message.
///
/// # Examples
///
/// ```
/// use tellwire::Node;
/// use tellwire::node::{Context, Fallible, ReplyError, TryActor};
/// use tellwire::transport::InProcessNetwork;
///
/// struct Counter {
///     total: u64,
/// }
///
/// impl TryActor<u64> for Counter {
///     type Error = ReplyError;
///
///     async fn try_receive(&mut self, amount: u64, cx: &mut Context) -> Result<(), ReplyError> {
///         self.total += amount;
///         cx.reply(&self.total)
///     }
/// }
///
/// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = Node::builder("Shop").transport(InProcessNetwork::new());
/// # let node = node.listen("mem://shop:1").start().await?;
/// node.spawn::<u64, _>("/user/counter", Fallible(Counter { total: 0 }))?;
/// # Ok(()) }
/// ```
pub trait TryActor<M>: Send + 'static {
    /// The error of the handler.
    type Error: fmt::Display + Send;

    /// Handles a message.
    fn try_receive(
        &mut self,
        message: M,
        cx: &mut Context,
    ) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Runs before the first message, like [`Actor::on_start`]. After an error, the actor stops,
    /// unless it [restarts](crate::Node::restarting).
    fn on_start(
        &mut self,
        cx: &mut Context,
    ) -> impl Future<Output = Result<(), Self::Error>> + Send {
        _ = cx;
        async { Ok(()) }
    }

    /// Runs after the last message, like [`Actor::on_stop`].
    fn on_stop(&mut self, cx: &mut Context) -> impl Future<Output = ()> + Send {
        _ = cx;
        async {}
    }
}

/// A wrapper that turns a [`TryActor`] into an [`Actor`].
#[derive(Debug, Clone, Default)]
pub struct Fallible<A>(pub A);

impl<M: Send + 'static, A: TryActor<M>> Actor<M> for Fallible<A> {
    async fn receive(&mut self, message: M, cx: &mut Context) {
        let failure = self.0.try_receive(message, cx).await.failure();
        cx.log_failure(failure);
    }

    async fn on_start(&mut self, cx: &mut Context) {
        let failure = self.0.on_start(cx).await.failure();
        if failure.is_some() {
            cx.fail_start();
        }
        cx.log_failure(failure);
    }

    async fn on_stop(&mut self, cx: &mut Context) {
        self.0.on_stop(cx).await;
    }
}
