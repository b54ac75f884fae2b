//! Started actix actors: actors whose context reports when the handlers have returned.

use std::pin::Pin;
use std::task::{self, Poll, ready};

use ::actix::{Actor, ActorFuture, Addr, ArbiterHandle, AsyncContext, Context, SyncContext};
use tokio::sync::{mpsc, oneshot};

/// Starts an actix actor for `adapter::entities`, like `Actor::start_in_arbiter`.
///
/// The entity forwards a message only after the previous handler has returned, and after its
/// `AtomicResponse` or `wait` future has ended. If a handler stops the actor, the next actor
/// therefore gets the waiting messages. Other asynchronous results overlap, as is usual in actix.
pub fn start<A: Actor<Context = Context<A>>>(
    arbiter: &ArbiterHandle,
    create: impl FnOnce(&mut Context<A>) -> A + Send + 'static,
) -> Started<A> {
    let (barriers, requests) = mpsc::channel(1);
    let address = A::start_in_arbiter(arbiter, |cx| {
        cx.spawn(BarrierTask { requests, waiting: None });
        create(cx)
    });
    Started { address, barrier: Some(Barrier(barriers)) }
}

/// An actix actor for an entity. Use [`start`], or `Started::from` for an actor of a `SyncArbiter`.
pub struct Started<A: Actor> {
    pub(super) address: Addr<A>,
    /// `None` for a synchronous actor, whose result marks the return of its handler.
    pub(super) barrier: Option<Barrier>,
}

/// A handle for waiting until an actor has taken all earlier messages, and can take another.
#[derive(Clone)]
pub(super) struct Barrier(mpsc::Sender<oneshot::Sender<()>>);

/// The future in the actor's context that serves a [`Barrier`]. The future ends with the last
/// handle, because an actor with a running future does not stop.
struct BarrierTask {
    requests: mpsc::Receiver<oneshot::Sender<()>>,
    waiting: Option<oneshot::Sender<()>>,
}

impl<A: Actor> Started<A> {
    /// Returns the actor's address.
    #[must_use]
    pub fn address(&self) -> &Addr<A> {
        &self.address
    }
}

impl<A: Actor<Context = SyncContext<A>>> From<Addr<A>> for Started<A> {
    fn from(address: Addr<A>) -> Self {
        Self { address, barrier: None }
    }
}

impl Barrier {
    /// Waits until the actor has passed the barrier or has terminated.
    pub(super) async fn pass(&self) {
        let (request, passed) = oneshot::channel();
        if self.0.send(request).await.is_ok() {
            drop(passed.await);
        }
    }
}

impl<A: Actor<Context = Context<A>>> ActorFuture<A> for BarrierTask {
    type Output = ();

    fn poll(
        mut self: Pin<&mut Self>,
        _: &mut A,
        cx: &mut Context<A>,
        task: &mut task::Context<'_>,
    ) -> Poll<()> {
        // The actor is blocked or stopping. If the actor resumes, actix polls its futures again.
        if cx.waiting() {
            return Poll::Pending;
        }
        drop(self.waiting.take());
        let Some(request) = ready!(self.requests.poll_recv(task)) else { return Poll::Ready(()) };
        // The message may have arrived after actix last polled the mailbox. actix polls the mailbox
        // before the futures, so the next poll is late enough.
        self.waiting = Some(request);
        task.waker().wake_by_ref();
        Poll::Pending
    }
}

impl<A: Actor> std::fmt::Debug for Started<A> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Started").finish_non_exhaustive()
    }
}
