//! Tell batching: collects the tells of one link and delivers them to the mailboxes.
//!
//! Most tells identify their target and manifest by dictionary ids, and wait in the batch of their
//! route until all frames of a read are dispatched. A message that must not overtake the batched
//! tells flushes the batches first. Tells are charged to the peer at the flush, because only then
//! is it known which tells are finished.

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
use crate::node::mailbox::Envelope;
use crate::node::mailbox::directory::MessageOrigin;
use crate::node::mailbox::rejected::{Rejected, RejectedTell};
use crate::node::mailbox::route::Leftover;
use crate::node::mailbox::sink::DeliverError;
use crate::node::outbox::send_window::AccountId;
use crate::node::peer::Peer;
use crate::wire::{PlainTells, TellHeader, TextRef};

/// The undelivered tells of one link, and the routes to their actors.
pub(super) struct Tells {
    pub(super) core: Arc<Core>,
    pub(super) routes: Routes,
    pub(super) charges: CreditTracker,
    /// The generation of the member set at the last check of the peer's permissions.
    generation: Option<u64>,
    /// The number of tells that the mailboxes have accepted since the last `take_delivered`.
    delivered: u64,
}

impl Tells {
    pub(super) fn new(core: Arc<Core>, peer: Arc<Peer>, sender: MessageOrigin) -> Self {
        let routes = Routes::new(sender);
        let charges = CreditTracker::new(peer);
        Self { core, routes, charges, generation: None, delivered: 0 }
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
        match (header.target, header.manifest) {
            (TextRef::Id(target), TextRef::Id(manifest)) if self.core.sink.is_none() => {
                self.push(from, RouteKey { target, manifest }, payload, envelope)
            }
            _ => self.deliver_by_name(from, header, payload, envelope),
        }
    }

    /// Handles a tell addressed by dictionary ids, using a route that is resolved once per link.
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
        if self.routes.push_tells(&tells) {
            if self.routes.is_full() {
                self.deliver(from);
            }
            return Ok(());
        }
        let key = RouteKey { target: tells.target, manifest: tells.manifest };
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
                self.report(from, [from.rejected_tell(key, rejected)]);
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
        self.report(from, [from.rejected_tell(key, rejected)]);
        Ok(())
    }

    /// Charges a tell that no route has counted.
    fn count_rejected(&mut self, key: RouteKey, payload: &[u8]) {
        let account = AccountId::of(TextRef::Id(key.target));
        self.charges.charge(account, Amount::one(payload.len() as u64));
    }

    /// Resolves and caches the route for a key. The inner error is the reason why the peer gets no
    /// route.
    pub(super) fn resolve_route(
        &mut self,
        from: &LinkPeer,
        key: RouteKey,
    ) -> Result<Result<(), DeliverError>, FrameFault> {
        let target = from.dictionary.get(key.target)?;
        let wire_name = from.dictionary.get(key.manifest)?;
        let described = from.describe(&self.core.registry, TextRef::Id(key.manifest), wire_name);
        let grant = described
            .map_err(DeliverError::from)
            .and_then(|described| from.route(&self.core, target, wire_name, described));
        Ok(grant.map(|grant| self.routes.insert(key, grant)))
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
    pub(super) fn deliver(&mut self, from: &LinkPeer) {
        let rejected = self.flush(from);
        self.report(from, rejected);
    }

    fn flush(&mut self, from: &LinkPeer) -> Vec<RejectedTell> {
        let Self { core, routes, charges, .. } = self;
        let mut rejected = Vec::new();
        for (target, tells) in routes.counts() {
            charges.charge(AccountId::of(TextRef::Id(target)), tells);
        }
        let accepted = routes.flush(|key, registered, leftover| {
            let result = match leftover {
                Leftover::Rejected(rejected) => Err(rejected),
                Leftover::Backlogged(pending) => charges.push_to_backlog(
                    core,
                    AccountId::of(TextRef::Id(key.target)),
                    registered,
                    pending,
                ),
            };
            rejected.extend(result.err().map(|tell| from.rejected_tell(key, tell)));
        });
        charges.settle(|account| routes.registered(account.index()));
        self.delivered += accepted;
        rejected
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
