//! Asks to an entity: waits for a route, and retries an attempt that has lost its receiver.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::{timeout, timeout_at};

use super::{EntityRef, MAX_RETRY_DELAY, MIN_RETRY_DELAY, POLL_INTERVAL};
use crate::backoff::Backoff;
use crate::deterministic::watch;
use crate::event::Reason;
use crate::node::clock::{deadline_after, now, sleep_until};
use crate::node::{AskError, EntityId, RemoteRef};
use crate::service::entity::ids::{HANDLING, check_key};
use crate::service::routing::message::Askable;
use crate::service::routing::retry::{IndeterminateAsk, is_receiver_gone, may_have_started};
use crate::service::routing::{RouteAskError, RouteError};

/// The attempts of one ask, which share its timeout.
struct Attempts<'a> {
    entity: &'a EntityRef,
    wait: Duration,
    deadline: Instant,
    backoff: Backoff,
    last_error: Option<AskError>,
    lost: IndeterminateAsk,
}

impl EntityRef {
    pub(in crate::service) async fn ask_message<M, R>(
        &self,
        message: &M,
        wait: Duration,
    ) -> Result<R, RouteAskError>
    where
        M: Askable<R>,
    {
        if !self.is_for_reads && self.is_calling_entity() {
            return Err(AskError::SelfAsk.into());
        }
        let mut attempts = Attempts::new(self, wait);
        // The whole timeout remains for a first attempt that has a route at once.
        let mut unspent = Some(wait).filter(|wait| !wait.is_zero());
        loop {
            // Subscribe first, so that no change after the choice of the route is missed.
            let changes = self.router.as_ref().map(|router| router.changes.subscribe());
            let (route, remaining) = match self.ready_route()?.zip(unspent.take()) {
                Some(ready) => ready,
                None => Box::pin(attempts.next_route()).await?,
            };
            // A queued ask cannot be withdrawn, and would reach the next process at that address.
            // Only an ask that has not been queued can still go to another owner.
            if self.via.is_none() && !route.peer().is_linked() {
                Box::pin(self.wait_for_link(&route, attempts.deadline)).await;
                continue;
            }
            let answer = tokio::select! { biased;
                answer = message.ask(&route, remaining) => answer,
                // The entity has a new owner, and the old owner will never fail the ask.
                () = self.moved_from(&route, changes) => Err(AskError::Failed(Reason::LinkLost)),
            };
            let delay = match answer {
                Ok(reply) => return Ok(reply),
                Err(error) => attempts.retry_delay(error)?,
            };
            drop(timeout(delay.min(remaining), self.changed()).await);
        }
    }

    /// Returns whether the caller is a handler of the target entity.
    fn is_calling_entity(&self) -> bool {
        // Compare pointers, because two nodes in one process may have kinds with the same name.
        let is_target = |caller: &EntityId| {
            caller.key == self.key
                && self
                    .router
                    .as_ref()
                    .is_some_and(|router| Arc::ptr_eq(&router.name, &caller.kind))
        };
        HANDLING.try_with(is_target).unwrap_or(false)
    }

    /// Waits for a route to the entity. Returns `None` if the deadline passes or the node stops
    /// first.
    pub(crate) async fn wait_for_route(
        &self,
        deadline: Instant,
    ) -> Result<Option<Arc<RemoteRef>>, RouteAskError> {
        if self.via.is_some() {
            return Ok(self.ready_route()?.filter(|_| now() < deadline));
        }
        let mut changes = self.known_router()?.changes.subscribe();
        while now() < deadline && !self.core.tasks.closing.is_cancelled() {
            changes.mark_unchanged();
            if let Some(route) = self.ready_route()? {
                return Ok(Some(route));
            }
            let next_poll = now() + POLL_INTERVAL;
            drop(timeout_at(deadline.min(next_poll).into(), changes.changed()).await);
        }
        Ok(None)
    }

    /// Returns the route that an ask can take now, if any.
    fn ready_route(&self) -> Result<Option<Arc<RemoteRef>>, RouteError> {
        if let Some(via) = &self.via {
            check_key(&self.key)?;
            return Ok(Some(Arc::clone(via)));
        }
        let router = self.known_router()?;
        // Earlier buffered tells must be sent first.
        let follows_tells = !self.is_for_reads && router.pending.contains(&self.key);
        if follows_tells || self.core.tasks.closing.is_cancelled() {
            return Ok(None);
        }
        Ok(self.current_route().or_else(|| {
            // Only an entity may ask a local shard whose handoff has begun.
            HANDLING.try_with(|_| ()).ok()?;
            Some(self.route_to(&router.local_route(&self.core, &self.key)?))
        }))
    }

    /// Dials the target of `route`, and waits until the link is up or the route may have changed.
    async fn wait_for_link(&self, route: &RemoteRef, deadline: Instant) {
        let peer = route.peer();
        let linked = peer.linked.notified();
        if !peer.is_linked() {
            peer.request_dial();
            tokio::select! { biased;
                () = linked => {}
                () = self.changed() => {}
                () = sleep_until(Some(deadline.min(now() + POLL_INTERVAL))) => {}
            }
        }
    }

    /// Waits until the entity is owned by a node other than the target of `route`.
    async fn moved_from(&self, route: &RemoteRef, changes: Option<watch::Receiver<()>>) {
        let router = self.router.as_ref().filter(|_| self.via.is_none());
        if let Some(((router, mut changes), host)) = router.zip(changes).zip(route.path().address())
        {
            while changes.changed().await.is_ok() {
                // A reachable host that is still in the table will either reply or fail the ask.
                let is_live = !route.is_unreachable() && router.routes.read().host(host).is_some();
                if !is_live && self.next_hop().is_some_and(|owner| owner != *host) {
                    return;
                }
            }
        }
        std::future::pending().await
    }

    #[cold]
    fn no_owner(&self) -> RouteAskError {
        let has_hosts = self.router.as_ref().is_some_and(|router| router.routes.read().has_hosts());
        if has_hosts && !self.core.tasks.closing.is_cancelled() {
            self.mark_wanted();
            RouteAskError::NoHome { kind: self.name.to_string() }
        } else {
            self.no_host().into()
        }
    }
}

impl<'a> Attempts<'a> {
    fn new(entity: &'a EntityRef, wait: Duration) -> Self {
        // A client is not notified of handoffs, and each failed attempt is a dead letter at its
        // host, so only a client backs off.
        let max_delay = if entity.is_via() { MAX_RETRY_DELAY } else { MIN_RETRY_DELAY };
        Self {
            entity,
            wait,
            deadline: deadline_after(wait),
            backoff: Backoff::new(MIN_RETRY_DELAY, max_delay),
            last_error: None,
            lost: IndeterminateAsk::default(),
        }
    }

    /// Waits for the route of the next attempt, and returns the route with the remaining time.
    async fn next_route(&mut self) -> Result<(Arc<RemoteRef>, Duration), RouteAskError> {
        let Some(route) = self.entity.wait_for_route(self.deadline).await? else {
            let last = self.last_error.take().map(RouteAskError::Ask);
            return Err(self.lost.or(last.unwrap_or_else(|| self.entity.no_owner())));
        };
        Ok((route, self.deadline.saturating_duration_since(now())))
    }

    /// Records a failed attempt. Returns the delay before the next attempt, or the error of the
    /// whole ask if it must not be retried.
    fn retry_delay(&mut self, error: AskError) -> Result<Duration, RouteAskError> {
        let may_repeat = self.entity.repeats_lost_asks || !may_have_started(&error);
        match error {
            // The host that the client was given does not run this kind.
            AskError::Failed(Reason::UnknownPath) if self.entity.via.is_some() => {
                Err(self.lost.or(RouteAskError::NoHost { kind: self.entity.name.to_string() }))
            }
            error if is_receiver_gone(&error) && may_repeat => {
                self.lost.record(&error);
                self.last_error = Some(error);
                Ok(self.backoff.next_delay())
            }
            AskError::Timeout(_) => Err(AskError::Timeout(self.wait).into()),
            error => Err(self.lost.or(error.into())),
        }
    }
}
