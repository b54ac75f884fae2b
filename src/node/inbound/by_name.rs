//! Uncached tell delivery: delivers a tell by its target and wire name, to a custom sink or through
//! a single-use route.
//!
//! Tells whose target and manifest arrive as dictionary ids use the link's cached routes instead
//! (`routes.rs`).

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use crate::event::Reason;
use crate::format::Described;
use crate::node::core::Core;
use crate::node::inbound::credit::CreditTracker;
use crate::node::inbound::link_peer::{LinkPeer, unreadable};
use crate::node::mailbox::Envelope;
use crate::node::mailbox::directory::RegistrationState;
use crate::node::mailbox::rejected::{Rejected, RejectedTell};
use crate::node::mailbox::route::Leftover;
use crate::node::mailbox::sink::{DeliverError, InboundTell};
use crate::node::observers::Counters;
use crate::node::outbox::send_window::AccountId;
use crate::node::peer::reply_to::ReplyTo;
use crate::path::ActorPath;
use crate::transport::PeerNames;

/// A tell whose target and wire name are resolved to strings.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NamedTell<'a> {
    pub(crate) target: &'a str,
    pub(crate) wire_name: &'a str,
    pub(crate) payload: &'a [u8],
}

/// A tell to deliver by name, with the receiving node, the sending peer and the flow control
/// account to charge.
pub(super) struct TellByName<'a> {
    pub(super) core: &'a Arc<Core>,
    pub(super) from: &'a LinkPeer,
    pub(super) account: AccountId,
    pub(super) tell: NamedTell<'a>,
    pub(super) described: Option<Described<'a>>,
}

/// Delivers a tell by name. Returns the target's registration if there is one, and the rejection if
/// the tell was rejected.
pub(super) fn deliver_by_name(
    delivery: &TellByName<'_>,
    charges: &mut CreditTracker,
    envelope: Envelope,
) -> (Option<Arc<RegistrationState>>, Option<RejectedTell>) {
    let with_names = |rejected| delivery.tell.rejected(rejected);
    if ActorPath::check_local(delivery.tell.target).is_err() {
        return (None, Some(with_names(Rejected::new(Reason::Malformed, envelope))));
    }
    match &delivery.core.sink {
        Some(_) if delivery.core.directory.is_closed_to(&delivery.from.peer) => {
            (None, Some(with_names(Rejected::new(Reason::NodeStopped, envelope))))
        }
        Some(_) if !delivery.is_for_service() => {
            (None, delivery.deliver_to_sink(envelope).err().map(with_names))
        }
        Some(_) | None => {
            let (registered, delivered) = delivery.deliver_once(charges, envelope);
            (registered, delivered.err().map(with_names))
        }
    }
}

impl NamedTell<'_> {
    /// Adds the target and the wire name to a rejected message.
    pub(crate) fn rejected(&self, rejected: Rejected) -> RejectedTell {
        let target = self.target.to_owned();
        let wire_name = self.wire_name.to_owned();
        RejectedTell { target, wire_name, rejected }
    }
}

impl TellByName<'_> {
    fn deliver_once(
        &self,
        charges: &mut CreditTracker,
        envelope: Envelope,
    ) -> (Option<Arc<RegistrationState>>, Result<(), Rejected>) {
        let NamedTell { target, wire_name, .. } = self.tell;
        let mut route = match self.from.route(self.core, target, wire_name, self.described) {
            Ok(grant) => grant.route,
            Err(error) => return (None, Err(Rejected::new(error, envelope))),
        };
        let registered = Arc::clone(route.registered());
        if let Err(rejected) = route.push(self.tell.payload, envelope) {
            return (Some(registered), Err(rejected));
        }
        let mut outcome = Ok(());
        let accepted = route.flush(&mut |leftover| {
            outcome = match leftover {
                Leftover::Rejected(rejected) => Err(rejected),
                Leftover::Backlogged(pending) => {
                    charges.push_to_backlog(self.core, self.account, &registered, pending)
                }
            };
        });
        Counters::add(&self.core.observers.counters.delivered, accepted);
        (Some(registered), outcome)
    }

    /// Returns whether the tell is for one of the node's services rather than for the user's sink.
    fn is_for_service(&self) -> bool {
        let TellByName { core, from, tell, .. } = self;
        let codec = core.registry.find(tell.wire_name);
        let directory = &core.directory;
        let observers = &core.observers;
        let route = |codec| directory.service_route(tell.target, codec, observers, &from.peer);
        codec.and_then(route).is_some()
    }

    fn deliver_to_sink(&self, mut envelope: Envelope) -> Result<(), Rejected> {
        let (Some(sink), Some(peer)) = (&self.core.sink, &self.from.node) else { return Ok(()) };
        let NamedTell { wire_name, payload, .. } = self.tell;
        let convert = |described: Described<'_>| {
            described.to_local(self.core.registry.find(wire_name), payload)
        };
        let payload = match self.described.map_or(Ok(payload.into()), convert) {
            Ok(payload) => payload,
            Err(error) => return Err(Rejected::new(unreadable(error), envelope)),
        };
        let is_ask = envelope.reply.is_some();
        let late_reason = envelope.reply.as_mut().map(ReplyTo::await_late_reason);
        let inbound = InboundTell {
            target: self.tell.target,
            wire_name,
            payload: &payload,
            sender: envelope.sender,
            reply: envelope.reply,
            #[cfg(feature = "otel")]
            trace_parent: envelope.trace.parent().copied(),
            peer,
            peer_names: self.from.names.as_ref().map(PeerNames::list).unwrap_or_default(),
        };
        let outcome = catch_unwind(AssertUnwindSafe(|| sink.deliver(inbound)));
        let result = outcome.unwrap_or_else(|_| Err(DeliverError::new(Reason::Panicked)));
        if let Some(late_reason) = late_reason {
            late_reason
                .give(result.as_ref().map_or_else(|error| error.reason, |()| Reason::NoReply));
        }
        result.map_err(|error| Rejected {
            error,
            envelope: Envelope::default(),
            is_failed_ask: is_ask,
        })?;
        Counters::add(&self.core.observers.counters.delivered, 1);
        Ok(())
    }
}
