//! Death watch on entities: the requests that a watcher sends to the owner of an entity.

use std::time::Duration;

use super::reference::EntityRef;
use crate::node::clock::now;
use crate::node::{AskError, RemoteRef};
use crate::service::entity::ids::SERVICE_PATH;
use crate::service::entity::runtime::watchers::RENEW_INTERVAL;
use crate::service::watch::entity::{TerminationFuture, WatchableEntity};
use crate::service::watch::{Cause, Terminated, Watch, WatchError};
use crate::sharding::pdu::{Body, EntityAnswer, EntityPdu};

impl EntityRef {
    /// Returns a watch that completes when the entity terminates on its current owner.
    ///
    /// The watch completes when the entity stops, fails, [moves](Cause::Stopped), or loses its
    /// node. To continue after a move, watch again. An entity that has not started within a second,
    /// or has not restarted since a crash, is reported as [`Unknown`](Cause::Unknown), so send the
    /// entity a message first. `Terminated::key` identifies the entity. Passivation of a persistent
    /// entity is not a termination.
    ///
    /// An actor or another entity passes the watch to
    /// [`Context::watch`](crate::node::Context::watch). The kind of a watching entity must be
    /// started with `accept::<Terminated>()`. Clients cannot watch entities.
    ///
    /// An entity's watches move with its state. The watches are dropped when the state is lost, and
    /// after a crash even if the state is persistent. Watching twice is harmless, so watch again
    /// whenever the `number` in [`Context::entity`](crate::node::Context::entity) changes.
    pub fn watch(&self) -> Watch {
        Watch::from(self)
    }

    async fn terminated(self) -> Result<Terminated, WatchError> {
        let terminated = self.watch_on_owner().await?;
        if terminated.cause != Cause::Unknown {
            return Ok(terminated);
        }
        // The entity may be about to start. The delay also keeps callers that immediately watch
        // again from overloading the owner.
        tokio::time::sleep(RETRY_DELAY).await;
        self.watch_on_owner().await
    }

    async fn watch_on_owner(&self) -> Result<Terminated, WatchError> {
        let core = self.core();
        if self.is_via() {
            return Err(WatchError::Via);
        }
        let stopped = || WatchError::Stopped;
        let with_key = |terminated| Terminated {
            key: Some(self.key().into()),
            incarnation: None,
            ..terminated
        };
        let ended_at =
            |path, cause| with_key(Terminated { path, key: None, cause, incarnation: None });
        let owner = self.wait_for_route(now() + RENEW_INTERVAL).await.ok().flatten();
        let Some(owner) = owner else {
            if core.tasks.closing.is_cancelled() {
                return Err(stopped());
            }
            let path = format!("/entity/{}", self.kind()).parse().map_err(|_| stopped())?;
            return Ok(ended_at(path, Cause::Unknown));
        };
        let path = owner.path().clone();
        let node = path.address().unwrap_or(core.address());
        let service = RemoteRef::to_service(core, SERVICE_PATH, node).ok_or_else(stopped)?;
        let body = Body::Watch(self.key().to_owned());
        let pdu = EntityPdu { kind: self.kind().to_owned(), body };
        let ended = async {
            let mut is_known = false;
            loop {
                match service.ask(&pdu, RENEW_INTERVAL).await {
                    Ok(EntityAnswer::Refused { .. }) if !is_known => return Cause::Unknown,
                    Ok(_) => return Cause::Stopped,
                    Err(AskError::Timeout(_)) => is_known = true,
                    // If the owner's node is gone, the concurrent watch on the kind's path reports
                    // the termination.
                    Err(_) => tokio::time::sleep(RETRY_DELAY).await,
                }
            }
        };
        tokio::select! { biased;
            cause = ended => Ok(ended_at(path, cause)),
            terminated = owner.watch() => terminated.map(with_key),
        }
    }
}

impl WatchableEntity for EntityRef {
    #[cfg(any(feature = "actix", feature = "kameo", feature = "ractor"))]
    fn node(&self) -> &std::sync::Arc<crate::node::core::Core> {
        self.core()
    }

    fn name(&self) -> (&str, &str) {
        (self.kind(), self.key())
    }

    fn terminated(&self) -> TerminationFuture {
        Box::pin(self.clone().terminated())
    }
}

impl From<&EntityRef> for Watch {
    fn from(entity: &EntityRef) -> Self {
        Self::for_entity(entity.clone())
    }
}

/// The delay before a watch request is repeated after a failure or for an unknown entity.
const RETRY_DELAY: Duration = Duration::from_secs(1);
