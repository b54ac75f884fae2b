//! Adapter for tower: registers a [`tower_service::Service`] on a node. The service's readiness
//! applies backpressure to senders, and its response becomes the reply.
//!
//! ```no_run,standalone_crate
//! # #[derive(serde::Serialize, serde::Deserialize)] struct Resize(u32);
//! # tellwire::remote_messages! { table PICTURES, codec = tellwire::codec::Bincode; "pictures.v1.Resize" => Resize }
//! # async fn start<S>(node: tellwire::Node, resizer: S) -> Result<(), Box<dyn std::error::Error>>
//! # where S: tower_service::Service<Resize, Response = u32, Error = std::io::Error, Future: Send> + Send + 'static {
//! tellwire::adapter::tower(resizer).accept::<Resize>().register(&node, "/user/resizer")?;
//! # Ok(()) }
//! ```
//! Requests run concurrently as far as the service's readiness allows, up to 1,024 at a time. A
//! shutdown and the next run of a singleton wait for the running requests. If `poll_ready` fails,
//! the path is released.
//!
//! With the `entities` feature, `adapter::entities` runs a service for each entity key. Its
//! requests run concurrently too.

use std::fmt::Display;
use std::future::{Future, poll_fn};
use std::sync::Arc;
use std::task::Poll;

use parking_lot::Mutex;
use tokio::task;
use tokio_util::sync::CancellationToken;
use tower_service::Service;

use super::bridge::{AcceptedTypes, Forward, Forwarded, FrameworkActor};
#[cfg(feature = "entities")]
use super::entities::{EntitiesOf, EntityActor, Passed, Resident, TurnEnd};
use super::in_flight::{DEFAULT_CAPACITY, InFlightLimit};
use super::send_reply;
use crate::codec::RemoteMessage;
use crate::event::{OneLine, Reason};
use crate::node::core::Core;
use crate::node::{Context, Node, RegisterError, ReplyTo};
use crate::path::{ActorPath, IntoActorPath};
#[cfg(feature = "entities")]
use crate::service::entity::EntitiesBuilder;

/// Returns a builder for registering a tower service on a node.
pub fn tower<S: Send + 'static>(service: S) -> TowerActor<S> {
    TowerActor { service, accepted: AcceptedTypes::new() }
}

/// A builder that collects the request types that a tower service accepts through its node.
#[must_use = "the service is not registered until `register` is called"]
pub struct TowerActor<S> {
    service: S,
    accepted: AcceptedTypes<Target<S>>,
}

impl<S: Send + 'static> TowerActor<S> {
    /// Accepts requests of type `M`. An ask receives the response as its reply, or fails with the
    /// text of the service's error.
    pub fn accept<M>(mut self) -> Self
    where
        M: RemoteMessage,
        S: Service<M, Response: RemoteMessage, Error: Display, Future: Send + 'static>,
    {
        self.accepted.add(|message: M| Box::new(Request(message)) as _);
        self
    }

    /// Registers the service at `path` until it fails, and returns the full path.
    ///
    /// # Errors
    /// Returns a `RegisterError` if the service cannot be registered. The node is then unchanged.
    pub fn register(
        self,
        node: &Node,
        path: impl IntoActorPath,
    ) -> Result<ActorPath, RegisterError> {
        self.accepted.register(node, path, Target::new(self.service))
    }
}

#[cfg(feature = "entities")]
impl<S> EntityActor for TowerActor<S> {}

/// The function `spawn` returns `adapter::tower(service)`.
#[cfg(feature = "entities")]
impl<S: Send + 'static> EntitiesOf<TowerActor<S>> {
    /// Accepts requests of type `M`, like [`TowerActor::accept`].
    pub fn accept<M>(self) -> Self
    where
        M: RemoteMessage + Sync,
        S: Service<M, Response: RemoteMessage, Error: Display, Future: Send + 'static>,
    {
        self.add::<Target<S>, M>(|message| Box::new(Request(message)))
    }

    /// Returns the regular entity builder for hosting the services on `node` under the name `kind`.
    pub fn on(self, node: &Node, kind: &str) -> EntitiesBuilder<Passed, Resident> {
        self.into_builder(node, kind, |builder| Target::new(builder.service))
    }
}

/// A service and its running requests.
struct Target<S> {
    /// `None` once the service has failed or has been stopped.
    service: Arc<Mutex<Option<S>>>,
    in_flight: InFlightLimit,
    closed: CancellationToken,
    /// Cancelled to drop the running requests.
    killed: CancellationToken,
}

impl<S> Target<S> {
    fn new(service: S) -> Self {
        let (closed, killed) = Default::default();
        let in_flight = InFlightLimit::concurrent(DEFAULT_CAPACITY);
        Self { service: Arc::new(Mutex::new(Some(service))), in_flight, closed, killed }
    }

    /// Drops the service.
    fn close(&self) {
        let service = self.service.lock().take();
        drop(service);
        self.closed.cancel();
    }

    /// Waits until the service can take a request. Returns `None` if the service is gone.
    async fn ready<M>(&self) -> Option<Result<(), String>>
    where
        S: Service<M, Error: Display>,
    {
        let ready = poll_fn(|cx| match &mut *self.service.lock() {
            Some(service) => service.poll_ready(cx).map_err(|error| error.to_string()).map(Some),
            None => Poll::Ready(None),
        });
        self.closed.run_until_cancelled(ready).await?
    }
}

impl<S> Clone for Target<S> {
    fn clone(&self) -> Self {
        Self {
            service: Arc::clone(&self.service),
            in_flight: self.in_flight.clone(),
            closed: self.closed.clone(),
            killed: self.killed.clone(),
        }
    }
}

impl<S: Send + 'static> FrameworkActor for Target<S> {
    fn is_idle(&self, _: Option<task::Id>) -> bool {
        self.unhandled() == 0
    }

    fn unhandled(&self) -> usize {
        self.in_flight.count()
    }

    fn is_terminated(&self) -> bool {
        self.closed.is_cancelled()
    }

    async fn terminated(&self) -> bool {
        self.closed.cancelled().await;
        self.in_flight.drained().await;
        false
    }

    #[cfg(feature = "entities")]
    async fn end_of_turn(&self, end: TurnEnd) {
        // `call` has returned, and `poll_ready` decides when the service takes the next request.
        if end == TurnEnd::Replied {
            self.in_flight.latest_finished().await;
        }
    }

    async fn stop_gracefully(&self) {
        self.in_flight.drained().await;
        self.close();
    }

    async fn kill(&self) {
        self.killed.cancel();
        self.stop_gracefully().await;
    }
}

/// A message to be passed to a service.
struct Request<M>(M);

impl<S, M> Forward<Target<S>> for Request<M>
where
    M: RemoteMessage,
    S: Service<M, Response: RemoteMessage, Error: Display, Future: Send + 'static> + Send + 'static,
{
    fn forward(
        self: Box<Self>,
        target: &Target<S>,
        asker: Option<ReplyTo>,
        cx: &Context,
    ) -> Forwarded {
        let caller = Caller { asker, node: Arc::clone(cx.core()), path: cx.path().clone() };
        let target = target.clone();
        Forwarded::pending(async move {
            if let Some(Err(error)) = target.ready::<M>().await {
                target.close();
                caller.fail_permanently(&error);
                return false;
            }
            let in_flight = target.in_flight.clone();
            let forwarded = in_flight.with_permit(move |permit| {
                let response = target.service.lock().as_mut().map(|service| service.call(self.0));
                let Some(response) = response else {
                    caller.fail(Reason::ActorStopped);
                    return false;
                };
                Arc::clone(&caller.node).tasks.spawn(async move {
                    target.killed.run_until_cancelled(caller.answer(response)).await;
                    drop(permit);
                });
                true
            });
            forwarded.accepted().await
        })
    }
}

/// The destination of a response. Without an asker, an error is logged.
struct Caller {
    asker: Option<ReplyTo>,
    node: Arc<Core>,
    path: ActorPath,
}

impl Caller {
    async fn answer<R: RemoteMessage, E: Display>(
        self,
        response: impl Future<Output = Result<R, E>>,
    ) {
        let outcome = response.await;
        match (outcome, self.asker) {
            (Ok(response), Some(asker)) => send_reply(asker, &response),
            (Ok(_), None) => {}
            (Err(error), Some(asker)) => asker.fail_with(error),
            (Err(error), None) => {
                if let Some(held_back) = self.node.log.admit() {
                    let error = OneLine(error);
                    let path = self.path;
                    tracing::warn!(%path, %error, held_back, "tower service request failed");
                }
            }
        }
    }

    fn fail(self, reason: Reason) {
        if let Some(asker) = self.asker {
            asker.fail(reason);
        }
    }

    fn fail_permanently(self, error: &str) {
        let path = self.path;
        tracing::error!(%path, error = %OneLine(error), "tower service failed permanently");
        if let Some(asker) = self.asker {
            asker.fail_with(error);
        }
    }
}

impl<S> std::fmt::Debug for TowerActor<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TowerActor").finish_non_exhaustive()
    }
}
