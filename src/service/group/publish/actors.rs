//! Publishing to the actors that have joined a group, with one copy for each node.
//!
//! The copy goes straight from the publisher, also from a client, so that each actor's `only_from`
//! applies to the publisher.

use std::sync::Arc;

use super::item::{Formats, form_of};
use super::pdu::ForActors;
use crate::codec::Bytes;
use crate::event::Reason;
use crate::node::core::Core;
use crate::node::inbound::copies::{self, Copies};
use crate::node::losses::PUBLISHED_PATH;
use crate::node::observers::Counters;
use crate::node::{RemoteRef, TellError};
use crate::path::ActorPath;
use crate::service::group::Group;
use crate::service::group::topic::GroupMember;

/// Sends an item to the actors of a group. `tell` sends the same message as an ordinary tell.
pub(super) fn send(
    group: &Group,
    formats: &Formats,
    item: &[u8],
    tell: &dyn Fn(&RemoteRef) -> Result<(), TellError>,
) {
    let view = group.view();
    if view.members.is_empty() {
        return;
    }
    let copy = ForActors {
        group: group.name().into(),
        sender: group.sender.as_deref().map(str::to_owned),
        formats: formats.list().to_vec(),
        item: Bytes(item.to_vec()),
    };
    let report = |count: usize, sent: Result<(), TellError>| {
        if let Err(error) = sent {
            Counters::add(&group.core.observers.counters.unsent, count as u64);
            formats.report(
                &group.core,
                group.name(),
                reason_for(&error),
                count,
                &error.to_string(),
            );
        }
    };
    for (members, node) in
        view.by_node(|address| RemoteRef::to_service(&group.core, PUBLISHED_PATH, address))
    {
        match node.filter(|node| node.peer().negotiation.lists::<ForActors>() == Some(true)) {
            Some(node) => report(members.len(), node.tell(&copy)),
            None => {
                let tell_member = |member: &Arc<GroupMember>| group.actor(member).and_then(tell);
                for sent in members.iter().map(tell_member) {
                    report(1, sent);
                }
            }
        }
    }
}

/// Delivers a copy to the local actors of its group.
pub(super) fn deliver(core: &Arc<Core>, copy: ForActors, from: &ActorPath) {
    let ForActors { group, sender, formats, item } = copy;
    let Some((formats, from)) = Formats::from_peer(formats).zip(from.address()) else { return };
    let local = (from == core.address()).then(|| Arc::clone(core.peers.local()));
    let Some(peer) = local.or_else(|| core.peers.get(from)) else { return };
    let forms = formats.list().iter().enumerate();
    let forms = forms.filter_map(|(index, format)| Some((&**format, form_of(&item.0, index)?)));
    let sender = sender.and_then(|sender| sender.parse::<ActorPath>().ok());
    let sender = sender.filter(ActorPath::is_local).and_then(|sender| sender.at(from).ok());
    let view = Group::named(core, &group).view();
    let copies = Copies { peer, sender: sender.map(Arc::new), forms: &Vec::from_iter(forms) };
    copies::deliver(core, &copies, view.local.iter().map(ActorPath::local));
}

fn reason_for(error: &TellError) -> Reason {
    match error {
        TellError::Full => Reason::OutboxFull,
        TellError::TooLarge { .. } => Reason::TooLarge,
        TellError::Stopped => Reason::NodeStopped,
        TellError::SchemaMismatch { .. } => Reason::SchemaMismatch,
        _ => Reason::UnknownManifest,
    }
}
