//! Adapter for tower: runs a [`tower_service::Service`] as an actor. The service's readiness
//! applies backpressure to senders, and its response becomes the reply.
//!
//! ```no_run,standalone_crate
//! # #[derive(serde::Serialize, serde::Deserialize)] struct Resize(u32);
//! # tellwire::remote_messages! { table PICTURES, codec = tellwire::codec::Bincode; "pictures.v1.Resize" => Resize }
//! # async fn start<S>(node: tellwire::Node, resizer: S) -> Result<(), Box<dyn std::error::Error>>
//! # where S: tower_service::Service<Resize, Response = u32, Error = std::io::Error, Future: Send> + Send + 'static {
//! node.spawn("/user/resizer", tellwire::adapter::tower(resizer))?;
//! # Ok(()) }
//! ```
//! Requests run concurrently as far as the service's readiness allows, up to 1,024 at a time.

use std::fmt::Display;
use std::future::poll_fn;
use std::sync::Arc;

use tokio::sync::Semaphore;
use tower_service::Service;

use super::send_reply;
use crate::codec::RemoteMessage;
use crate::event::OneLine;
use crate::node::{Actor, Context};

/// Wraps a tower service in an actor.
pub fn tower<S>(service: S) -> TowerActor<S> {
    TowerActor { service, permits: Arc::new(Semaphore::new(MAX_CONCURRENT_REQUESTS)) }
}

/// An actor that passes each message to a tower service as a request.
#[derive(Debug)]
pub struct TowerActor<S> {
    service: S,
    permits: Arc<Semaphore>,
}

impl<M, S> Actor<M> for TowerActor<S>
where
    M: Send + 'static,
    S: Service<M> + Send + 'static,
    S::Response: RemoteMessage + Sync,
    S::Error: Display + Send,
    S::Future: Send + 'static,
{
    async fn receive(&mut self, message: M, cx: &mut Context) {
        // The semaphore is never closed.
        let permit = Arc::clone(&self.permits).acquire_owned().await;
        if let Err(error) = poll_fn(|cx| self.service.poll_ready(cx)).await {
            cx.fail(&error);
            let error = OneLine(&error);
            tracing::error!(path = %cx.path(), %error, "tower service failed permanently");
            return cx.stop_unhandled();
        }
        let response = self.service.call(message);
        let asker = cx.take_reply();
        let path = cx.path().clone();
        let core = Arc::clone(cx.core());
        cx.core().tasks.spawn(async move {
            match (response.await, asker) {
                (Ok(response), Some(asker)) => send_reply(asker, &response),
                (Ok(_), None) => {}
                (Err(error), Some(asker)) => asker.fail_with(error),
                (Err(error), None) => {
                    if let Some(held_back) = core.log.admit() {
                        let error = OneLine(error);
                        tracing::warn!(%path, %error, held_back, "tower service request failed");
                    }
                }
            }
            drop(permit);
        });
    }
}

/// The maximum number of concurrent requests, regardless of the service's readiness.
const MAX_CONCURRENT_REQUESTS: usize = 1024;
