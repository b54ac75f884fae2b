//! The tells of one link, on their way to the mailboxes.
//!
//! Most come by two numbers, those of their target and manifest, and wait in the batch of their
//! route until the frames of one read are dispatched. Whatever may not overtake them delivers the
//! batches first. Only then is it known which tells are done, so only then are they charged to the
//! peer.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::association::control::Amount;
use crate::event::Reason;
use crate::frame::FrameFault;
use crate::node::core::Core;
use crate::node::inbound::by_name::{NamedTell, TellByName, deliver_by_name};
use crate::node::inbound::charges::Charges;
use crate::node::inbound::link_peer::LinkPeer;
use crate::node::inbound::routes::{Key, Routes, Unpushed};
use crate::node::mailbox::Envelope;
use crate::node::mailbox::directory::Sender;
use crate::node::mailbox::rejected::{Rejected, RejectedTell};
use crate::node::mailbox::route::Leftover;
use crate::node::mailbox::sink::DeliverError;
use crate::node::outbox::send_window::AccountId;
use crate::node::peer::Peer;
use crate::wire::{PlainTells, TellHeader, TextRef};

/// The tells of one link that are not delivered yet, and the ways to their actors.
pub(super) struct Tells {
    pub(super) core: Arc<Core>,
    pub(super) routes: Routes,
    pub(super) charges: Charges,
    /// The generation of the members when it was last looked what the peer may send.
    members: Option<u64>,
    /// How many the mailboxes have taken since the last `take_delivered`.
    delivered: u64,
}

impl Tells {
    pub(super) fn new(core: Arc<Core>, peer: Arc<Peer>, sender: Sender) -> Self {
        let (routes, charges) = (Routes::new(sender), Charges::new(peer));
        Self { core, routes, charges, members: None, delivered: 0 }
    }

    /// Has it looked again what the peer may send, if the members are others.
    pub(super) fn heed_members(&mut self) {
        if self.routes.has_limited() && !self.core.is_present(self.members) {
            // Read first: what changes from here on is seen the next time.
            self.members = self.core.gossip.generation();
            self.routes.forget_limited();
        }
    }

    /// Takes a tell of whatever form.
    pub(super) fn take(
        &mut self,
        from: &mut LinkPeer,
        header: &TellHeader<'_>,
        payload: &[u8],
    ) -> Result<(), FrameFault> {
        let envelope = from.envelope(header)?;
        match (header.target, header.manifest) {
            (TextRef::Id(target), TextRef::Id(manifest)) if self.core.sink.is_none() => {
                self.push(from, (target, manifest), payload, envelope)
            }
            _ => self.deliver_by_name(from, header, payload, envelope),
        }
    }

    /// Takes a tell by its dictionary ids, through a route that is resolved once per link.
    #[inline]
    pub(super) fn push(
        &mut self,
        from: &LinkPeer,
        key: Key,
        payload: &[u8],
        envelope: Envelope,
    ) -> Result<(), FrameFault> {
        if let Err(unpushed) = self.routes.push(key, payload, envelope) {
            self.push_again(from, key, payload, unpushed)?;
        }
        if self.routes.is_full() {
            self.deliver(from);
        }
        Ok(())
    }

    /// Takes plain tells that came one behind the other.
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
        let key = (tells.target, tells.manifest);
        tells.payloads().try_for_each(|payload| self.push(from, key, payload, Envelope::default()))
    }

    /// Takes a tell that its route did not take at once: delivers the others, resolves the route
    /// and tries again.
    #[cold]
    fn push_again(
        &mut self,
        from: &LinkPeer,
        key: Key,
        payload: &[u8],
        unpushed: Unpushed,
    ) -> Result<(), FrameFault> {
        let (envelope, resolved) = match unpushed {
            Unpushed::Rejected(rejected) => {
                self.report(from, [from.named(key, rejected)]);
                return Ok(());
            }
            Unpushed::Flush(envelope) => {
                self.deliver(from);
                (envelope, Ok(()))
            }
            Unpushed::Resolve(envelope) => {
                self.deliver(from);
                (envelope, self.resolve_route(from, key)?)
            }
        };
        let rejected = match resolved {
            Ok(()) => match self.routes.push(key, payload, envelope) {
                Ok(()) => return Ok(()),
                Err(Unpushed::Rejected(rejected)) => rejected,
                // The registration has ended since the route was resolved.
                Err(Unpushed::Flush(envelope) | Unpushed::Resolve(envelope)) => {
                    self.count_rejected(key, payload);
                    Rejected::new(Reason::UnknownPath, envelope)
                }
            },
            Err(why) => {
                self.count_rejected(key, payload);
                Rejected::new(why, envelope)
            }
        };
        self.report(from, [from.named(key, rejected)]);
        Ok(())
    }

    /// Charges a tell that no route has counted.
    fn count_rejected(&mut self, (target, _): Key, payload: &[u8]) {
        let account = AccountId::of(TextRef::Id(target));
        self.charges.count(account, Amount::one(payload.len() as u64));
    }

    /// Looks for the way to the actor; the inner error says why the peer gets none.
    pub(super) fn resolve_route(
        &mut self,
        from: &LinkPeer,
        key: Key,
    ) -> Result<Result<(), DeliverError>, FrameFault> {
        let (target, wire_name) = (from.dictionary.get(key.0)?, from.dictionary.get(key.1)?);
        if let Err(mismatch) = from.check_schema(wire_name) {
            return Ok(Err(mismatch));
        }
        let codec = self.core.codec(target, wire_name);
        let grant = self.core.route(target, codec, &from.peer);
        Ok(grant.map(|grant| self.routes.insert(key, grant)))
    }

    /// Delivers a tell at once, by the texts of its target and its manifest.
    fn deliver_by_name(
        &mut self,
        from: &LinkPeer,
        header: &TellHeader<'_>,
        payload: &[u8],
        envelope: Envelope,
    ) -> Result<(), FrameFault> {
        // Messages for the same actor may wait in a batch.
        self.deliver(from);
        let tell = NamedTell {
            target: from.dictionary.resolve(header.target)?,
            wire_name: from.dictionary.resolve(header.manifest)?,
            payload,
        };
        let account = AccountId::of(header.target);
        self.charges.count(account, Amount::one(payload.len() as u64));
        let (registered, rejected) = match from.check_schema(tell.wire_name) {
            Err(why) => (None, Some(tell.rejected(Rejected::new(why, envelope)))),
            Ok(()) => {
                let by_name = TellByName { core: &self.core, from, account, tell };
                deliver_by_name(&by_name, &mut self.charges, envelope)
            }
        };
        self.charges.settle(|_| registered.as_ref());
        self.report(from, rejected);
        Ok(())
    }

    /// Delivers every batch, settles the charges, and reports what was rejected.
    pub(super) fn deliver(&mut self, from: &LinkPeer) {
        let rejected = self.flush(from);
        self.report(from, rejected);
    }

    fn flush(&mut self, from: &LinkPeer) -> Vec<RejectedTell> {
        let Self { core, routes, charges, .. } = self;
        let mut rejected = Vec::new();
        for (target, tells) in routes.counts() {
            charges.count(AccountId::of(TextRef::Id(target)), tells);
        }
        let taken = routes.flush(|key, registered, leftover| {
            let taken = match leftover {
                Leftover::Rejected(rejected) => Err(rejected),
                Leftover::Waits(parked) => {
                    charges.park(core, AccountId::of(TextRef::Id(key.0)), registered, parked)
                }
            };
            rejected.extend(taken.err().map(|tell| from.named(key, tell)));
        });
        charges.settle(|account| routes.registered(account.index()));
        self.delivered += taken;
        rejected
    }

    /// Returns how many tells the mailboxes have taken since the last call.
    pub(super) fn take_delivered(&mut self) -> u64 {
        std::mem::take(&mut self.delivered)
    }

    /// Tells whoever has to know of rejected tells: this node's user, the asker or the peer.
    pub(super) fn report(&self, from: &LinkPeer, rejected: impl IntoIterator<Item = RejectedTell>) {
        let peer = &from.peer;
        for mut tell in rejected {
            let is_late = tell.reason() == Reason::NodeStopped;
            if is_late && peer.has_heard_last.load(Ordering::Acquire) {
                continue;
            }
            let services = self.core.directory.services();
            let is_of_service = services.is_theirs(&tell.target, &tell.wire_name);
            if tell.reason() == Reason::NotAccepted && is_of_service {
                // A member may speak before this node has heard that it is one, and says all of it
                // again.
                tracing::debug!(peer = %peer.address, target = tell.target, "no member");
                tell.answer();
                continue;
            }
            if tell.reason() == Reason::NotAccepted && tell.asks_a_service() {
                // So may a question come that it passes on. Whoever has asked is told, so nothing
                // is lost.
                // One use of the command line asks several times, and an open page each second.
                let denied = peer.view().denied.replace(tell.target.clone());
                let is_said = denied.as_ref() == Some(&tell.target);
                if let Some(held_back) = (!is_said).then(|| self.core.log.admit()).flatten() {
                    let (peer, target) = (&peer.address, &tell.target);
                    let why = tell.rejected.why.detail.as_deref();
                    tracing::info!(%peer, target, why, held_back, "a peer may not ask this node, or not yet");
                }
                tell.answer();
                continue;
            }
            if (is_late || tell.reason() == Reason::UnknownPath) && tell.asks_a_service() {
                // Whoever wants to know whether this node has the service, or still has, asks it.
                tracing::debug!(peer = %peer.address, target = tell.target, "no such service");
                tell.answer();
                continue;
            }
            if !tell.report(&self.core.observers, &peer.address) {
                peer.note_refusal(tell.reason(), &tell.target, &tell.wire_name);
            }
        }
    }
}
