//! The methods of a node that start actors from a factory.

use crate::node::{Actor, ActorBuilder, Node, Restarting, ServeBuilder, Served, ServedBy};
use crate::path::IntoActorPath;

impl Node {
    /// Returns a builder for an actor that implements a [`protocol!`](crate::protocol). The actor
    /// accepts the messages of the protocol, and [restarts](Self::restarting) after a panic.
    pub fn serve<P: ServedBy<A>, A: Send + 'static>(
        &self,
        _protocol: P,
        path: impl IntoActorPath,
        mut factory: impl FnMut() -> A + Send + 'static,
    ) -> ServeBuilder<P, A> {
        ServeBuilder::new(P::accept(self.restarting(path, move || Served::new(factory()))))
    }

    /// Returns a builder for an actor that restarts after a panic, with a new state from `factory`.
    ///
    /// The actor keeps its path, its queued messages, its groups and its own watches, and its
    /// watchers notice nothing. Its timers, pipes and children end, and `on_stop` does not run. The
    /// message that has caused the panic is not repeated: an ask fails with
    /// [`Reason::Panicked`](crate::event::Reason::Panicked), and a tell becomes a dead letter.
    /// Only a journal delivers its record again, as after any failure.
    ///
    /// The factory runs in the actor's task, before `on_start`. If either panics, or if `on_start`
    /// returns an error, the actor restarts too. Repeated failures in the start or in the actor's
    /// own messages are [delayed](ActorBuilder::restart_delay). A stop during a delay ends the
    /// actor. A shutdown keeps draining the queue, unless the start has failed.
    ///
    /// The actor of a singleton does not restart in place. It stops, and the singleton starts a new
    /// run with a higher number.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use tellwire::prelude::*;
    ///
    /// #[derive(Default)]
    /// struct Total(u64);
    ///
    /// impl Actor<u64> for Total {
    ///     async fn receive(&mut self, amount: u64, cx: &mut Context) {
    ///         self.0 = self.0.checked_add(amount).expect("the total has overflowed");
    ///         cx.reply(&self.0).expect("the message is an ask");
    ///     }
    /// }
    ///
    /// # #[tokio::main] async fn main() -> Result<(), BoxError> {
    /// # let node = Node::builder("Shop").listen("127.0.0.1:0").start().await?;
    /// node.restarting("/user/total", Total::default).accept::<u64>().spawn()?;
    ///
    /// let total = node.resolve("/user/total")?;
    /// let timeout = Duration::from_secs(30);
    /// assert_eq!(total.ask::<u64, u64>(&5, timeout).await?, 5);
    /// assert!(total.ask::<u64, u64>(&u64::MAX, timeout).await.is_err());
    /// assert_eq!(total.ask::<u64, u64>(&2, timeout).await?, 2);
    /// # Ok(()) }
    /// ```
    pub fn restarting<T: Send + 'static, A: Actor<T>>(
        &self,
        path: impl IntoActorPath,
        factory: impl FnMut() -> A + Send + 'static,
    ) -> ActorBuilder<T, Restarting<A>> {
        self.actor(path, Restarting::new(factory)).with_restarts()
    }
}
