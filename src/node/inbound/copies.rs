//! Delivery of a published message to several local actors, as if the peer had told each of them.

use std::sync::Arc;

use crate::format::{self, Described, Description};
use crate::node::core::Core;
use crate::node::inbound::by_name::{NamedTell, TellByName, deliver_by_name};
use crate::node::inbound::credit::CreditTracker;
use crate::node::inbound::link_peer::LinkPeer;
use crate::node::mailbox::Envelope;
use crate::node::mailbox::rejected::Rejected;
use crate::node::outbox::send_window::AccountId;
use crate::node::peer::Peer;
use crate::path::ActorPath;
use crate::wire::TextRef;

/// A message from a peer.
pub(crate) struct Copies<'a> {
    pub(crate) peer: Arc<Peer>,
    pub(crate) sender: Option<Arc<ActorPath>>,
    /// The publishing task's innermost failed actor, if the publisher is this node. The copies for
    /// this actor and its ancestors are their own messages.
    pub(crate) author: Option<&'a ActorPath>,
    /// The format and the payload of each form, in the peer's order of preference.
    pub(crate) forms: &'a [(&'a str, &'a [u8])],
}

/// Delivers a message to each target. The peer has no credit for the copies, so a full mailbox
/// causes a dead letter.
pub(crate) fn deliver<'a>(
    core: &Arc<Core>,
    Copies { peer, sender, author, forms }: &Copies<'_>,
    targets: impl Iterator<Item = &'a str>,
) {
    let (node, names) = {
        let view = peer.view();
        (view.peer.clone(), view.identity.peer_names.clone())
    };
    let node = if peer.inputs.is_none() { Some(core.local()) } else { node };
    let from = LinkPeer::new(Arc::clone(peer), None, node, names);
    let mut charges = CreditTracker::without_credit(Arc::clone(peer));
    let forms = Vec::from_iter(forms.iter().map(|(format, payload)| {
        let (wire_name, words) = format::split(format);
        (wire_name, *payload, words.map(|_| Arc::new(Description::new(format))))
    }));
    for target in targets {
        let known = forms.iter().find(|(wire_name, ..)| core.codec(target, wire_name).is_some());
        let Some((wire_name, payload, description)) = known.or(forms.first()) else { return };
        let tell = NamedTell { target, wire_name, payload };
        let below = author.and_then(|author| author.local().strip_prefix(target));
        let is_own = below.is_some_and(|below| below.is_empty() || below.starts_with('/'));
        let envelope = Envelope { sender: sender.clone(), is_own, ..Envelope::default() };
        let outcome = match peer.negotiation.mismatch(wire_name, description.as_ref()) {
            Some(mismatch) => Err(Rejected::new(mismatch, envelope)),
            None => {
                let registry = &core.registry;
                let described =
                    description.as_ref().map(|description| Described { description, registry });
                let account = AccountId::of(TextRef::Literal(target));
                let by_name = TellByName { core, from: &from, account, tell, described };
                deliver_by_name(&by_name, &mut charges, envelope).outcome
            }
        };
        if let Err(rejected) = outcome {
            tell.rejected(rejected).report(&core.observers, &peer.address);
        }
    }
}
