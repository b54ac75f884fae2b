//! Stateful closure actors: an actor that consists of a state and a handler closure.

use std::future::Future;

use crate::node::actor::{Actor, Context, Outcome};

/// A closure that handles messages `M` with a mutable state `S`:
/// `FnMut(&mut S, M, &mut Context) -> Future`.
pub trait StatefulFn<'a, S: 'a, M>: FnMut(&'a mut S, M, &'a mut Context) -> Self::Future {
    /// The output of the closure's future.
    type Outcome: Outcome;
    /// The future that the closure returns.
    type Future: Future<Output = Self::Outcome> + Send + 'a;
}

/// An actor that consists of a state and a handler closure.
#[derive(Clone)]
pub(crate) struct Stateful<S, F> {
    pub(crate) state: S,
    pub(crate) handler: F,
}

impl<S, M, F> Actor<M> for Stateful<S, F>
where
    S: Send + 'static,
    M: Send + 'static,
    F: for<'a> StatefulFn<'a, S, M> + Send + 'static,
{
    async fn receive(&mut self, message: M, cx: &mut Context) {
        let failure = (self.handler)(&mut self.state, message, cx).await.failure();
        cx.log_failure(failure);
    }
}

impl<'a, S, M, F, Fut> StatefulFn<'a, S, M> for F
where
    S: 'a,
    F: FnMut(&'a mut S, M, &'a mut Context) -> Fut,
    Fut: Future + Send + 'a,
    Fut::Output: Outcome,
{
    type Outcome = Fut::Output;
    type Future = Fut;
}
