//! Death watch on entities: notifies watchers when an entity terminates.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::reference::EntityRef;
use super::service::SERVICE_PATH;
use crate::entity::pdu::{Body, EntityAnswer, EntityPdu};
use crate::node::clock::now;
use crate::node::{AskError, RemoteRef, ReplyTo};
use crate::service::watch::entity::{Ending, Lasts};
use crate::service::watch::{Cause, Terminated, Watch, WatchError};

/// The watchers of the local entities of one kind.
#[derive(Debug, Default)]
pub(super) struct Watchers {
    /// Whether any watchers exist. The flag avoids the lock, because few entities are ever watched.
    has_some: AtomicBool,
    /// The watchers of each key, each with the time at which its request expires. A watcher renews
    /// its request at that time.
    by_key: Mutex<ByKey>,
}

type ByKey = HashMap<Arc<str>, Vec<Watcher>>;
type Watcher = (Instant, ReplyTo);

impl Watchers {
    pub(super) fn add(&self, key: Arc<str>, watcher: ReplyTo) {
        self.has_some.store(true, Ordering::Release);
        let (now, wait) = (now(), watcher.wait().unwrap_or(ASK_AGAIN));
        let mut by_key = self.by_key.lock();
        let watchers = by_key.entry(key).or_default();
        watchers.retain(|(until, _)| *until > now);
        watchers.push((now + wait, watcher));
    }

    /// Notifies the watchers of an entity that the entity has terminated.
    pub(super) fn ended(&self, key: &str) {
        self.take(|by_key| by_key.remove(key).into_iter().collect());
    }

    /// Notifies the watchers of all entities whose key matches `is_one`.
    pub(super) fn all_ended(&self, is_one: impl Fn(&str) -> bool) {
        self.take(|by_key| {
            let ended: Vec<_> = by_key.keys().filter(|key| is_one(key)).cloned().collect();
            ended.iter().filter_map(|key| by_key.remove(key)).collect()
        });
    }

    fn take(&self, take: impl FnOnce(&mut ByKey) -> Vec<Vec<Watcher>>) {
        if self.has_some.load(Ordering::Acquire) {
            let mut by_key = self.by_key.lock();
            let told = take(&mut by_key);
            self.has_some.store(!by_key.is_empty(), Ordering::Release);
            drop(by_key);
            told.into_iter().flatten().for_each(|(_, it)| it.answer(&EntityAnswer::Done));
        }
    }
}

impl EntityRef {
    /// Returns a watch that completes when the entity terminates on its current owner.
    ///
    /// The watch completes when the entity stops, fails, [moves](Cause::Stopped), or loses its
    /// node. An entity that has not started within a second is reported as
    /// [`Unknown`](Cause::Unknown). Passivation of a persistent entity is not a termination.
    ///
    /// An actor or another entity passes the watch to
    /// [`Context::watch`](crate::node::Context::watch).
    pub fn watch(&self) -> Watch {
        Watch::from(self)
    }

    async fn ended(self) -> Result<Terminated, WatchError> {
        let end = self.ended_at_home().await?;
        if end.cause != Cause::Unknown {
            return Ok(end);
        }
        // The entity may be about to start. The delay also keeps callers that immediately watch
        // again from overloading the owner.
        tokio::time::sleep(RETRY_DELAY).await;
        self.ended_at_home().await
    }

    async fn ended_at_home(&self) -> Result<Terminated, WatchError> {
        let core = self.core();
        if self.is_via() {
            return Err(WatchError::Via);
        }
        let stopped = || WatchError::Stopped;
        let of_this = |end| Terminated { key: Some(self.key().into()), ..end };
        let home = self.way_to_ask(now() + ASK_AGAIN).await.ok().flatten();
        let Some(home) = home else {
            if core.tasks.closing.is_cancelled() {
                return Err(stopped());
            }
            let path = format!("/entity/{}", self.kind()).parse().map_err(|_| stopped())?;
            return Ok(of_this(Terminated { path, key: None, cause: Cause::Unknown }));
        };
        let path = home.path().clone();
        let node = path.address().unwrap_or(core.address());
        let service = RemoteRef::to_service(core, SERVICE_PATH, node).ok_or_else(stopped)?;
        let body = Body::Watch(self.key().to_owned());
        let pdu = EntityPdu { kind: self.kind().to_owned(), body };
        let ended = async {
            let mut is_known = false;
            loop {
                match service.ask(&pdu, ASK_AGAIN).await {
                    Ok(EntityAnswer::Refused { .. }) if !is_known => return Cause::Unknown,
                    Ok(_) => return Cause::Stopped,
                    Err(AskError::Timeout(_)) => is_known = true,
                    // If the owner's node is gone, the concurrent watch on the kind's path reports
                    // the termination.
                    Err(_) => tokio::time::sleep(RETRY_DELAY).await,
                }
            }
        };
        tokio::select! {
            cause = ended => Ok(of_this(Terminated { path, key: None, cause })),
            end = home.watch() => end.map(of_this),
        }
    }
}

impl Lasts for EntityRef {
    #[cfg(any(feature = "actix", feature = "kameo", feature = "ractor"))]
    fn node(&self) -> &Arc<crate::node::core::Core> {
        self.core()
    }

    fn name(&self) -> (&str, &str) {
        (self.kind(), self.key())
    }

    fn end(&self) -> Ending {
        Box::pin(self.clone().ended())
    }
}

impl From<&EntityRef> for Watch {
    fn from(entity: &EntityRef) -> Self {
        Self::of_entity(entity.clone())
    }
}

/// The delay before a watch request is repeated after a failure or for an unknown entity.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The interval at which a watcher renews its request.
const ASK_AGAIN: Duration = Duration::from_secs(30);
