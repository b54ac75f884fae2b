//! Uncached tell delivery: delivers a tell by its target and wire name, to a custom sink or through
//! a single-use route.
//!
//! Most tells use the link's cached routes instead (`routes.rs`).

use std::sync::Arc;

use crate::event::Reason;
use crate::format::Described;
use crate::node::core::Core;
use crate::node::inbound::credit::CreditTracker;
use crate::node::inbound::link_peer::LinkPeer;
use crate::node::inbound::sink_types::SinkType;
use crate::node::inbound::to_sink::deliver_with_sink;
use crate::node::inbound::unbatched::LinkState;
use crate::node::mailbox::Envelope;
use crate::node::mailbox::directory::RegistrationState;
use crate::node::mailbox::rejected::{Rejected, RejectedTell};
use crate::node::mailbox::route::{Leftover, charge};
use crate::node::mailbox::sink::DeliverError;
use crate::node::observers::Counters;
use crate::node::outbox::send_window::AccountId;
use crate::path::ActorPath;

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

/// The result of a delivery by name.
pub(super) struct Delivered {
    /// The target's registration, if the tell has reached one without a cached route.
    pub(super) registered: Option<Arc<RegistrationState>>,
    pub(super) outcome: Result<(), Rejected>,
}

/// Delivers a tell by name.
pub(super) fn deliver_by_name(
    delivery: &TellByName<'_>,
    charges: &mut CreditTracker,
    envelope: Envelope,
) -> Delivered {
    let TellByName { core, from, tell, described, .. } = *delivery;
    if ActorPath::check_local(tell.target).is_err() {
        return Delivered::rejected(Reason::Malformed, envelope);
    }
    if core.sink.is_none() {
        return delivery.deliver_once(tell, described, charges, envelope);
    }
    let sink_type = SinkType::new(core, &from.peer, core.registry.find(tell.wire_name));
    deliver_with_sink(delivery, sink_type, &mut LinkState { charges, route: None }, envelope)
}

impl Delivered {
    pub(super) fn rejected(error: impl Into<DeliverError>, envelope: Envelope) -> Self {
        Self { registered: None, outcome: Err(Rejected::new(error, envelope)) }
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
    /// Delivers `tell` to its mailbox. The peer has been charged for the payload of `self.tell`.
    pub(super) fn deliver_once(
        &self,
        tell: NamedTell<'_>,
        described: Option<Described<'_>>,
        charges: &mut CreditTracker,
        envelope: Envelope,
    ) -> Delivered {
        let mut route = match self.from.route(self.core, tell.target, tell.wire_name, described) {
            Ok(grant) => grant.route,
            Err(error) => return Delivered::rejected(error, envelope),
        };
        let registered = Arc::clone(route.registered());
        let mut outcome = route.push(tell.payload, envelope);
        let accepted = route.flush(&mut |leftover| {
            outcome = match charge(leftover, self.tell.payload.len() as u64) {
                Leftover::Rejected(rejected) => Err(rejected),
                Leftover::Backlogged(pending) => {
                    let path = self.tell.target;
                    charges.push_to_backlog(self.core, self.account, path, &registered, pending)
                }
            };
        });
        Counters::add(&self.core.observers.counters.delivered, accepted);
        Delivered { registered: Some(registered), outcome }
    }
}
