//! Uncached tell delivery: delivers a tell by its target and wire name, to a custom sink or through
//! a single-use route.
//!
//! Tells whose target and manifest arrive as dictionary ids use the link's cached routes instead
//! (`routes.rs`).

use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::event::Reason;
use crate::format::Described;
use crate::node::core::{Core, CustomSink};
use crate::node::inbound::credit::CreditTracker;
use crate::node::inbound::link_peer::LinkPeer;
use crate::node::inbound::to_sink::deliver_to_sink;
use crate::node::mailbox::Envelope;
use crate::node::mailbox::access::Peers;
use crate::node::mailbox::directory::RegistrationState;
use crate::node::mailbox::rejected::{Rejected, RejectedTell};
use crate::node::mailbox::route::{Leftover, charge};
use crate::node::mailbox::services::SYSTEM;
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
    /// The target's registration, if the tell has reached one.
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
    if core.replaces_directory() && core.directory.is_closed_to(&from.peer) {
        return Delivered::rejected(Reason::NodeStopped, envelope);
    }
    match delivery.sink() {
        // The peer counts this tell as lost, so a wrapper must neither handle nor refuse it.
        Some(_) if from.peer.was_sent_final_count.load(Ordering::Acquire) => {
            Delivered::rejected(Reason::NodeStopped, envelope)
        }
        Some(sink) => deliver_to_sink(&*sink.sink, delivery, charges, envelope),
        None => delivery.deliver_once(tell, described, charges, envelope),
    }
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
                    charges.push_to_backlog(self.core, self.account, &registered, pending)
                }
            };
        });
        Counters::add(&self.core.observers.counters.delivered, accepted);
        Delivered { registered: Some(registered), outcome }
    }

    /// Returns the custom sink that receives this tell, if any.
    fn sink(&self) -> Option<&CustomSink> {
        self.core.sink.as_ref().filter(|sink| {
            let is_hidden = sink.wraps_directory && self.is_internal();
            !is_hidden && !self.is_for_service()
        })
    }

    /// Returns whether the tell is for a system path, or is a notice such as `Terminated`, which
    /// the directory accepts only from this node.
    fn is_internal(&self) -> bool {
        let services = self.core.directory.services();
        let codec = self.core.registry.find(self.tell.wire_name);
        self.tell.target.starts_with(SYSTEM)
            || codec.and_then(|codec| services.allowed_senders(codec)) == Some(&Peers::Nobody)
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
}
