//! Tells and forwarded messages to an entity. A tell is buffered while the entity has no owner.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use super::{EntityRef, POLL_INTERVAL};
use crate::event::Reason;
use crate::node::clock::now;
use crate::node::{Envelope, RemoteRef, TellError};
use crate::service::entity::ids::check_key;
use crate::service::entity::routing::router::Router;
use crate::service::first_contact::FirstContact;
use crate::service::routing::RouteError;
use crate::service::routing::message::Message;
use crate::service::routing::pending::Limits;

impl EntityRef {
    pub(in crate::service) fn tell_message<M: Message>(
        &self,
        message: &M,
    ) -> Result<(), RouteError> {
        let tell = |route: &RemoteRef| message.tell(route, self.sender.as_deref(), false);
        if let Some(via) = &self.via {
            check_key(&self.key)?;
            return Ok(tell(via)?);
        }
        let router = self.known_router()?;
        // Hold the lock until the message is in the outbox, so that no message is queued behind the
        // `Last` marker that this node sends for a moving shard.
        let routes = router.routes.read();
        let owner = routes.owner(&self.key).filter(|owner| !owner.is_unreachable());
        match owner.filter(|_| !router.pending.contains(&self.key)) {
            Some(owner) => Ok(tell(&self.route_to(owner))?),
            None if !routes.has_hosts() && !router.expects_first_host(&self.core) => {
                Err(self.no_host())
            }
            None => self.buffer(router, message),
        }
    }

    pub(in crate::service) async fn send_message<M: Message + Sync>(
        &self,
        message: &M,
    ) -> Result<(), RouteError> {
        loop {
            let route = self.via.clone().or_else(|| self.current_route());
            let capacity = route.as_ref().map(|route| route.capacity_available());
            // A buffered tell could expire, whereas this method waits for a host.
            if route.is_none() && self.awaits_first_host() {
                drop(timeout(POLL_INTERVAL, self.changed()).await);
                continue;
            }
            match self.tell_message(message) {
                Err(RouteError::Tell(TellError::Full)) => {}
                Err(RouteError::NoHost { .. }) if !self.core.tasks.closing.is_cancelled() => {}
                result => return result,
            }
            let has_capacity = async {
                match capacity {
                    Some(capacity) => capacity.await,
                    None => std::future::pending().await,
                }
            };
            drop(timeout(POLL_INTERVAL, has_capacity).await);
        }
    }

    /// Forwards an incoming tell.
    ///
    /// Backpressure on the tell's sender would also stall all other senders to local entities. If
    /// the outbox is full, the tell is therefore buffered, and later tells queue behind it.
    pub(in crate::service) fn forward_tell<M: Message>(
        &self,
        message: &M,
    ) -> Result<(), RouteError> {
        match self.tell_message(message) {
            Err(RouteError::Tell(TellError::Full) | RouteError::NoHost { .. }) => {
                self.buffer(self.known_router()?, message)
            }
            result => result,
        }
    }

    /// Forwards an incoming message as soon as the entity has an owner.
    pub(in crate::service) async fn forward<M: Message + Sync>(
        &self,
        sender: &str,
        message: &M,
        mut envelope: Envelope,
    ) {
        let Some(asker) = envelope.reply.take() else {
            let sent = self.send_message(message).await;
            if let (Err(_), Some(source)) = (sent, envelope.source.take()) {
                source.reject(Reason::MailboxGone, envelope);
            }
            return;
        };
        let deadline = now() + asker.wait().unwrap_or(DEFAULT_FORWARD_TIMEOUT);
        match self.wait_for_route(deadline).await {
            Ok(Some(route)) => drop(message.relay(&route, sender, asker)),
            Ok(None) | Err(_) => asker.fail(Reason::MailboxGone),
        }
    }

    #[cold]
    fn buffer<M: Message>(&self, router: &Arc<Router>, message: &M) -> Result<(), RouteError> {
        if self.core.tasks.closing.is_cancelled() {
            return Err(TellError::Stopped.into());
        }
        let tell = message.buffer(self.sender.as_deref())?;
        let outbox = &self.core.settings.outbox;
        let limits = Limits { messages: outbox.max_held_frames, bytes: outbox.max_held_bytes };
        if router.pending.push(Arc::clone(&self.key), tell, limits)? {
            router.flush_buffered(&self.core);
        }
        Ok(())
    }

    fn awaits_first_host(&self) -> bool {
        let Ok(router) = self.known_router() else { return false };
        let has_hosts = router.routes.read().has_hosts();
        !has_hosts
            && !self.core.tasks.closing.is_cancelled()
            && (FirstContact::missing(&self.core).is_some()
                || router.expects_first_host(&self.core))
    }
}

/// How long a forwarded ask waits for an owner if the caller did not specify a timeout.
const DEFAULT_FORWARD_TIMEOUT: Duration = Duration::from_secs(60);
