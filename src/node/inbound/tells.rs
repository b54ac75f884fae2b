//! Tell batching: collects the tells of one link and delivers them to the mailboxes.
//!
//! Most tells wait in the batch of their route until all frames of a read are dispatched. A message
//! that must not overtake the batched tells flushes the batches first. Tells are charged to the
//! peer at the flush, because only then is it known which tells are finished.

use std::iter;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::association::control::Amount;
use crate::event::Reason;
use crate::frame::FrameFault;
use crate::node::core::Core;
use crate::node::inbound::by_name::{Delivered, NamedTell, TellByName, deliver_by_name};
use crate::node::inbound::credit::CreditTracker;
use crate::node::inbound::link_peer::LinkPeer;
use crate::node::inbound::routes::{PushError, RouteKey, Routes};
use crate::node::inbound::sink_types::SinkTypes;
use crate::node::mailbox::Envelope;
use crate::node::mailbox::directory::MessageOrigin;
use crate::node::mailbox::rejected::{Rejected, RejectedTell};
use crate::node::mailbox::route::{AuthorizedRoute, Leftover};
use crate::node::mailbox::sink::DeliverError;
use crate::node::outbox::send_window::AccountId;
use crate::node::peer::Peer;
use crate::wire::{PlainTells, TellHeader, TextRef};

/// The undelivered tells of one link, and the routes to their actors.
pub(super) struct Tells {
    pub(super) core: Arc<Core>,
    pub(super) routes: Routes,
    pub(super) charges: CreditTracker,
    pub(super) sink_types: SinkTypes,
    /// The generation of the member set at the last check of the peer's permissions.
    generation: Option<u64>,
    /// The number of tells that the mailboxes have accepted since the last `take_delivered`.
    delivered: u64,
}

impl Tells {
    pub(super) fn new(core: Arc<Core>, peer: Arc<Peer>, sender: MessageOrigin) -> Self {
        let routes = Routes::new(sender);
        let charges = CreditTracker::new(peer);
        let sink_types = SinkTypes::default();
        Self { core, routes, charges, sink_types, generation: None, delivered: 0 }
    }

    /// Evicts the restricted routes if the member set has changed, so that the peer's permissions
    /// are checked again.
    pub(super) fn revalidate_routes(&mut self) {
        if self.routes.has_restricted() && !self.core.is_current_generation(self.generation) {
            // Read the generation first, so that the next call detects any change from this point
            // on.
            self.generation = self.core.gossip.generation();
            self.routes.evict_restricted();
        }
    }

    /// Handles a tell, whether addressed by dictionary ids or by literal strings.
    pub(super) fn handle_tell(
        &mut self,
        from: &mut LinkPeer,
        header: &TellHeader<'_>,
        payload: &[u8],
    ) -> Result<(), FrameFault> {
        let envelope = from.envelope(header)?;
        if self.core.sink.is_some() {
            let tell = iter::once((payload, envelope));
            return self.deliver_unbatched(from, header.target, header.manifest, tell);
        }
        match self.key(from, header)? {
            Some(key) => self.push(from, key, payload, envelope),
            None => self.deliver_by_name(from, header, payload, envelope),
        }
    }

    /// Returns the key of a tell's route, or `None` if the tell has a literal and gets no cached
    /// route. May deliver the batches.
    #[inline]
    pub(super) fn key(
        &mut self,
        from: &LinkPeer,
        header: &TellHeader<'_>,
    ) -> Result<Option<RouteKey>, FrameFault> {
        if let (TextRef::Id(target), TextRef::Id(manifest)) = (header.target, header.manifest) {
            return Ok(Some(RouteKey::of_ids(target, manifest)));
        }
        match self.routes.find(header.target, header.manifest) {
            Some(key) => Ok(Some(key)),
            None => self.cache_literal_route(from, header),
        }
    }

    /// Resolves and caches the route of a tell with a literal. Only a registered path is cached, so
    /// a peer cannot fill the cache with texts of its own.
    #[inline(never)]
    fn cache_literal_route(
        &mut self,
        from: &LinkPeer,
        header: &TellHeader<'_>,
    ) -> Result<Option<RouteKey>, FrameFault> {
        self.deliver(from);
        let target = from.dictionary.resolve(header.target)?;
        let wire_name = from.dictionary.resolve(header.manifest)?;
        if !self.routes.make_room() {
            return Ok(None);
        }
        let grant = self.create_route(from, target, header.manifest, wire_name).ok();
        let grant = grant.filter(|grant| grant.route.registered().local() == target);
        Ok(grant.and_then(|grant| self.routes.add(header.target, header.manifest, grant)))
    }

    /// Adds a tell to the batch of its route, and resolves the route if necessary.
    #[inline]
    pub(super) fn push(
        &mut self,
        from: &LinkPeer,
        key: RouteKey,
        payload: &[u8],
        envelope: Envelope,
    ) -> Result<(), FrameFault> {
        if let Err(error) = self.routes.push(key, payload, envelope) {
            self.retry_push(from, key, payload, error)?;
        }
        if self.routes.is_full() {
            self.deliver(from);
        }
        Ok(())
    }

    /// Handles a run of consecutive plain tells.
    pub(super) fn push_all(
        &mut self,
        from: &LinkPeer,
        tells: PlainTells<'_>,
    ) -> Result<(), FrameFault> {
        if self.core.sink.is_some() {
            let plain = tells.payloads().map(|payload| (payload, Envelope::default()));
            let target = TextRef::Id(tells.target);
            return self.deliver_unbatched(from, target, TextRef::Id(tells.manifest), plain);
        }
        if self.routes.push_tells(&tells) {
            if self.routes.is_full() {
                self.deliver(from);
            }
            return Ok(());
        }
        let key = RouteKey::of_ids(tells.target, tells.manifest);
        tells.payloads().try_for_each(|payload| self.push(from, key, payload, Envelope::default()))
    }

    /// Handles a tell that its route did not accept immediately: flushes the batches, resolves the
    /// route if necessary, and retries.
    #[cold]
    fn retry_push(
        &mut self,
        from: &LinkPeer,
        key: RouteKey,
        payload: &[u8],
        error: PushError,
    ) -> Result<(), FrameFault> {
        let (envelope, resolved) = match error {
            PushError::Rejected(rejected) => {
                self.report(from, [self.rejected_tell(from, key, rejected)]);
                return Ok(());
            }
            PushError::Flush(envelope) => {
                self.deliver(from);
                (envelope, Ok(()))
            }
            PushError::Resolve(envelope) => {
                self.deliver(from);
                (envelope, self.resolve_route(from, key)?)
            }
        };
        let rejected = match resolved {
            Ok(()) => match self.routes.push(key, payload, envelope) {
                Ok(()) => return Ok(()),
                Err(PushError::Rejected(rejected)) => rejected,
                // The registration has ended since the route was resolved.
                Err(PushError::Flush(envelope) | PushError::Resolve(envelope)) => {
                    self.count_rejected(key, payload);
                    Rejected::new(Reason::UnknownPath, envelope)
                }
            },
            Err(error) => {
                self.count_rejected(key, payload);
                Rejected::new(error, envelope)
            }
        };
        self.report(from, [self.rejected_tell(from, key, rejected)]);
        Ok(())
    }

    /// Adds the target and the wire name to a rejected message.
    pub(super) fn rejected_tell(
        &self,
        from: &LinkPeer,
        key: RouteKey,
        rejected: Rejected,
    ) -> RejectedTell {
        let (target, manifest) = self.routes.names(key);
        let text = |name| from.dictionary.resolve(name).unwrap_or_default().to_owned();
        RejectedTell { target: text(target), wire_name: text(manifest), rejected }
    }

    /// Charges a tell that no route has counted.
    fn count_rejected(&mut self, key: RouteKey, payload: &[u8]) {
        let account = self.routes.account(key);
        self.charges.charge(account, Amount::one(payload.len() as u64));
    }

    /// Resolves and caches the route for a key. The inner error is the reason why the peer gets no
    /// route.
    pub(super) fn resolve_route(
        &mut self,
        from: &LinkPeer,
        key: RouteKey,
    ) -> Result<Result<(), DeliverError>, FrameFault> {
        let (target, manifest) = self.routes.names(key);
        let target = from.dictionary.resolve(target)?;
        let grant = self.create_route(from, target, manifest, from.dictionary.resolve(manifest)?);
        Ok(grant.map(|grant| self.routes.insert(key, grant)))
    }

    fn create_route(
        &self,
        from: &LinkPeer,
        target: &str,
        manifest: TextRef<'_>,
        wire_name: &str,
    ) -> Result<AuthorizedRoute, DeliverError> {
        let described = from.describe(&self.core.registry, manifest, wire_name)?;
        from.route(&self.core, target, wire_name, described)
    }

    /// Delivers a tell immediately, by the strings of its target and manifest.
    fn deliver_by_name(
        &mut self,
        from: &LinkPeer,
        header: &TellHeader<'_>,
        payload: &[u8],
        envelope: Envelope,
    ) -> Result<(), FrameFault> {
        // Flush first, because earlier messages for the same actor may be waiting in a batch.
        self.deliver(from);
        let tell = NamedTell {
            target: from.dictionary.resolve(header.target)?,
            wire_name: from.dictionary.resolve(header.manifest)?,
            payload,
        };
        let account = AccountId::of(header.target);
        self.charges.charge(account, Amount::one(payload.len() as u64));
        let described = from.describe(&self.core.registry, header.manifest, tell.wire_name);
        let Delivered { registered, outcome } = match described {
            Err(error) => Delivered::rejected(error, envelope),
            Ok(described) => {
                let by_name = TellByName { core: &self.core, from, account, tell, described };
                deliver_by_name(&by_name, &mut self.charges, envelope)
            }
        };
        self.charges.settle(|_| registered.as_ref());
        self.report(from, outcome.err().map(|rejected| tell.rejected(rejected)));
        Ok(())
    }

    /// Delivers every batch, settles the charges, and reports the rejected tells.
    #[inline]
    pub(super) fn deliver(&mut self, from: &LinkPeer) {
        if self.routes.has_batches() || !self.charges.is_settled() {
            self.deliver_batches(from);
        }
    }

    fn deliver_batches(&mut self, from: &LinkPeer) {
        let Self { core, routes, charges, .. } = self;
        let mut rejected = Vec::new();
        for (account, tells) in routes.counts() {
            charges.charge(account, tells);
        }
        let accepted = routes.flush(|key, account, registered, leftover| {
            let result = match leftover {
                Leftover::Rejected(rejected) => Err(rejected),
                Leftover::Backlogged(pending) => {
                    charges.push_to_backlog(core, account, registered.local(), registered, pending)
                }
            };
            if let Err(tell) = result {
                rejected.push((key, tell));
            }
        });
        charges.settle(|account| routes.registered(account));
        self.delivered += accepted;
        for (key, tell) in rejected {
            self.report(from, [self.rejected_tell(from, key, tell)]);
        }
    }

    /// Returns the number of tells that the mailboxes have accepted since the last call.
    pub(super) fn take_delivered(&mut self) -> u64 {
        std::mem::take(&mut self.delivered)
    }

    /// Reports rejected tells to the local observers, the caller of the ask or the peer, as
    /// appropriate.
    pub(super) fn report(&self, from: &LinkPeer, rejected: impl IntoIterator<Item = RejectedTell>) {
        let peer = &from.peer;
        for mut tell in rejected {
            let is_late = tell.reason() == Reason::NodeStopped;
            if is_late && peer.was_sent_final_count.load(Ordering::Acquire) {
                continue;
            }
            let services = self.core.directory.services();
            let is_for_service = services.is_service_traffic(&tell.target, &tell.wire_name);
            if tell.reason() == Reason::NotAccepted && is_for_service {
                // A new member's service may send messages before this node has learned of the
                // membership. Services repeat their messages, so nothing is lost.
                tracing::debug!(
                    peer = %peer.address,
                    target = tell.target,
                    "dropped a service message from a peer that is not a member"
                );
                tell.fail_ask();
                continue;
            }
            if tell.reason() == Reason::NotAccepted && tell.is_service_ask() {
                // A query that a new member forwards can also arrive early. The caller is notified,
                // so nothing is lost. Log only when the target changes, because a CLI command sends
                // several queries, and an open dashboard sends a query every second.
                let denied = peer.view().failure.denied_service.replace(tell.target.clone());
                let is_repeat = denied.as_ref() == Some(&tell.target);
                if let Some(held_back) = (!is_repeat).then(|| self.core.log.admit()).flatten() {
                    let peer = &peer.address;
                    let target = &tell.target;
                    let reason = tell.rejected.error.detail.as_deref();
                    tracing::info!(
                        %peer,
                        target,
                        reason,
                        held_back,
                        "denied a query from a peer that is not allowed, or not yet allowed, to \
                         send it"
                    );
                }
                tell.fail_ask();
                continue;
            }
            if (is_late || tell.reason() == Reason::UnknownPath) && tell.is_service_ask() {
                // Peers send asks to probe whether this node has a service, or still has it, so the
                // rejection is expected.
                tracing::debug!(peer = %peer.address, target = tell.target, "no such service");
                tell.fail_ask();
                continue;
            }
            if !tell.report(&self.core.observers, &peer.address) {
                peer.record_refusal(tell.reason(), &tell.target, &tell.wire_name);
            }
        }
    }
}
