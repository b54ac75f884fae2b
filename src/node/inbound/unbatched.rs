//! The tells of a node with a custom sink, which use the link's cached routes, but no batches.
//!
//! The sink learns the result of each tell that it passes on, so each tell is flushed on its own,
//! and the batches are empty between two tells. The charges are still settled once for each read.

use crate::association::control::Amount;
use crate::event::Reason;
use crate::frame::FrameFault;
use crate::node::inbound::by_name::{Delivered, NamedTell, TellByName};
use crate::node::inbound::credit::CreditTracker;
use crate::node::inbound::link_peer::LinkPeer;
use crate::node::inbound::routes::{PushError, RouteKey, Routes};
use crate::node::inbound::tells::Tells;
use crate::node::inbound::to_sink::deliver_with_sink;
use crate::node::mailbox::Envelope;
use crate::node::mailbox::route::Leftover;
use crate::node::observers::Counters;
use crate::node::outbox::send_window::AccountId;
use crate::path::ActorPath;
use crate::wire::TextRef;

/// The state of a link that the delivery of a tell changes.
pub(super) struct LinkState<'a> {
    pub(super) charges: &'a mut CreditTracker,
    /// `None` for a tell that has not arrived in a frame of its own.
    pub(super) route: Option<CachedRoute<'a>>,
}

/// The place of a tell's route in the link's cache.
pub(super) struct CachedRoute<'a> {
    routes: &'a mut Routes,
    target: TextRef<'a>,
    manifest: TextRef<'a>,
    /// The key of the route, once the cache has one.
    key: Option<RouteKey>,
}

impl Tells {
    /// Delivers consecutive tells with the same target and manifest, one by one.
    #[inline(never)]
    pub(super) fn deliver_unbatched<'a>(
        &mut self,
        from: &LinkPeer,
        target: TextRef<'_>,
        manifest: TextRef<'_>,
        tells: impl Iterator<Item = (&'a [u8], Envelope)>,
    ) -> Result<(), FrameFault> {
        let path = from.dictionary.resolve(target)?;
        let wire_name = from.dictionary.resolve(manifest)?;
        let core = &self.core;
        let described = from.describe(&core.registry, manifest, wire_name);
        let sink_type = self.sink_types.get(core, &from.peer, manifest, wire_name);
        let mut key = self.routes.find(target, manifest);
        let account = key.map_or_else(|| AccountId::of(target), |key| self.routes.account(key));
        // Only a registered path gets a route.
        let is_valid = key.is_some() || ActorPath::check_local(path).is_ok();
        for (payload, envelope) in tells {
            let Self { routes, charges, .. } = self;
            let tell = NamedTell { target: path, wire_name, payload };
            charges.charge(account, Amount::one(payload.len() as u64));
            let route = Some(CachedRoute { routes, target, manifest, key });
            let mut link = LinkState { charges, route };
            let Delivered { registered, outcome } = match &described {
                Err(mismatch) => Delivered::rejected(mismatch.clone(), envelope),
                Ok(_) if !is_valid => Delivered::rejected(Reason::Malformed, envelope),
                Ok(described) => {
                    let delivery = TellByName { core, from, account, tell, described: *described };
                    deliver_with_sink(&delivery, sink_type, &mut link, envelope)
                }
            };
            key = link.route.and_then(|route| route.key);
            if let Some(registered) = &registered {
                // The cache does not know the registration that this tell has reached.
                charges.settle(|id| {
                    if id == account { Some(registered) } else { routes.registered(id) }
                });
            }
            if let Err(rejected) = outcome {
                self.report(from, [tell.rejected(rejected)]);
            }
        }
        Ok(())
    }
}

impl LinkState<'_> {
    /// Delivers a tell to its mailbox as the peer has sent it.
    #[inline]
    pub(super) fn deliver_unchanged(
        &mut self,
        delivery: &TellByName<'_>,
        envelope: Envelope,
    ) -> Delivered {
        let TellByName { core, account, tell, described, .. } = *delivery;
        let Self { charges, route } = self;
        let Some(route) = route else {
            return delivery.deliver_once(tell, described, charges, envelope);
        };
        let mut outcome = match route.push(delivery, envelope) {
            Ok(()) => Ok(()),
            Err(PushError::Rejected(rejected)) => Err(rejected),
            Err(PushError::Flush(envelope) | PushError::Resolve(envelope)) => {
                return delivery.deliver_once(tell, described, charges, envelope);
            }
        };
        let accepted = route.routes.flush(|_, _, registered, leftover| {
            outcome = match leftover {
                Leftover::Rejected(rejected) => Err(rejected),
                Leftover::Backlogged(pending) => {
                    charges.push_to_backlog(core, account, tell.target, registered, pending)
                }
            };
        });
        Counters::add(&core.observers.counters.delivered, accepted);
        Delivered { registered: None, outcome }
    }
}

impl CachedRoute<'_> {
    /// Adds the tell to the batch of its route, and resolves the route if necessary.
    #[inline]
    fn push(&mut self, delivery: &TellByName<'_>, envelope: Envelope) -> Result<(), PushError> {
        // The registration may have ended since the last tell, or while the sink had this one.
        if !self.key.is_some_and(|key| self.routes.contains(key)) {
            self.key = self.resolve(delivery);
        }
        match self.key {
            Some(key) => self.routes.push(key, delivery.tell.payload, envelope),
            None => Err(PushError::Resolve(envelope)),
        }
    }

    /// Caches the route, unless the peer gets none, or the cache has no room.
    #[cold]
    fn resolve(&mut self, delivery: &TellByName<'_>) -> Option<RouteKey> {
        let TellByName { core, from, tell, described, .. } = *delivery;
        let has_ids = matches!((self.target, self.manifest), (TextRef::Id(_), TextRef::Id(_)));
        if !has_ids && !self.routes.make_room() {
            return None;
        }
        let grant = from.route(core, tell.target, tell.wire_name, described).ok();
        let grant = grant.filter(|grant| grant.route.registered().local() == tell.target)?;
        self.routes.add(self.target, self.manifest, grant)
    }
}
