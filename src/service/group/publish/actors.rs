//! Publishing to the actors that have joined a group, with one copy for each node.
//!
//! The copy goes straight from the publisher, also from a client, so that each actor's `only_from`
//! and a sink see the real sender. The copies have no flow control, because one slow actor would
//! hold back all others.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use super::item::{Formats, form_of};
use super::pdu::{ForActors, is_valid_name};
use crate::codec::Bytes;
use crate::event::Reason;
use crate::node::core::Core;
use crate::node::inbound::copies::{self, Copies};
use crate::node::lineage::Lineage;
use crate::node::losses::PUBLISHED_PATH;
use crate::node::observers::Counters;
use crate::node::{RemoteRef, TellError};
use crate::path::ActorPath;
use crate::service::first_contact::FirstContact;
use crate::service::group::Group;
use crate::service::group::view::NodeMembers;

/// The messages of a node with seeds that does not know its cluster's actors yet.
#[derive(Default)]
pub(super) struct EarlyCopies {
    is_over: AtomicBool,
    /// `None` unless a task is waiting to send the messages.
    held: Mutex<Option<Held>>,
}

#[derive(Default)]
struct Held {
    messages: VecDeque<(Group, Formats, Vec<u8>)>,
    bytes: usize,
}

impl EarlyCopies {
    /// Takes care of a message and returns `true`, if the first contact is still to come.
    pub(super) fn hold(&self, group: &Group, formats: &Formats, item: &[u8]) -> bool {
        if self.is_over.load(Ordering::Acquire) {
            return false;
        }
        let mut guard = self.held.lock();
        if guard.is_none() && !group.is_starting() {
            self.is_over.store(true, Ordering::Release);
            return false;
        } else if guard.is_none() {
            let (waiter, token) = (group.clone(), group.core.tasks.first_tells.token());
            group.core.tasks.spawn_uncancelled(async move {
                Self::send_after_contact(&waiter).await;
                drop(token);
            });
        }
        let held = guard.get_or_insert_default();
        let limits = &group.core.settings.outbox;
        if held.messages.len() < limits.max_frames && held.bytes < limits.max_bytes {
            held.bytes += item.len();
            held.messages.push_back((group.clone(), formats.clone(), item.to_vec()));
        } else {
            drop(guard);
            report(group, formats, 1, Reason::OutboxFull, NO_CONTACT);
        }
        true
    }

    async fn send_after_contact(waiter: &Group) {
        let Group { core, groups: Some(groups), .. } = waiter else { return };
        FirstContact::wait(core).await;
        let has_started = !waiter.is_starting() && !core.tasks.closing.is_cancelled();
        let has_contact = FirstContact::missing(core).is_none();
        while let Some((group, formats, item)) = groups.hub.early_copies.take() {
            if !has_started || !has_contact && group.view().members.is_empty() {
                report(&group, &formats, 1, Reason::Unreachable, NO_CONTACT);
                continue;
            }
            send(&group, &formats, &item);
        }
    }

    /// Takes the oldest message. Later messages are sent directly once none is left.
    fn take(&self) -> Option<(Group, Formats, Vec<u8>)> {
        let mut held = self.held.lock();
        let message = held.as_mut()?.messages.pop_front();
        if message.is_none() {
            *held = None;
            self.is_over.store(true, Ordering::Release);
        }
        message
    }
}

/// Sends an item to the actors of a group.
pub(super) fn send(group: &Group, formats: &Formats, item: &[u8]) {
    let view = group.view();
    if view.members.is_empty() && view.actors.unavailable.is_empty() {
        return;
    }
    let copy = ForActors {
        group: group.name().into(),
        sender: group.sender.as_deref().map(str::to_owned),
        formats: formats.list().to_vec(),
        item: Bytes(item.to_vec()),
    };
    let resolve = |address: &_| RemoteRef::to_service(&group.core, PUBLISHED_PATH, address);
    // The copy for this node names the author, so that a failed actor recognizes its own message.
    let lineage = Lineage::current();
    let tell = |node: &RemoteRef| match lineage.as_ref().and_then(Lineage::innermost) {
        Some(author) if author.address() == node.path().address() => node.tell_from(author, &copy),
        _ => node.tell(&copy),
    };
    for NodeMembers { count, node } in view.by_node(resolve) {
        let sent = node.as_ref().map_or(Err(TellError::Stopped), tell);
        if let Err(error) = sent {
            report(group, formats, *count, reason_for(&error), &error.to_string());
        }
    }
}

/// Delivers a copy to the local actors of its group.
pub(super) fn deliver(core: &Arc<Core>, copy: ForActors, from: &ActorPath) {
    let ForActors { group, sender, formats, item } = copy;
    let author = Some(from).filter(|from| from.address() == Some(core.address()));
    let Some((formats, from)) = Formats::from_peer(formats).zip(from.address()) else { return };
    let local = (from == core.address()).then(|| Arc::clone(core.peers.local()));
    let peer = local.or_else(|| core.peers.get(from));
    let Some(peer) = peer.filter(|_| is_valid_name(&group)) else { return };
    let forms = formats.list().iter().enumerate();
    let forms = forms.filter_map(|(index, format)| Some((&**format, form_of(&item.0, index)?)));
    let sender = sender.and_then(|sender| sender.parse::<ActorPath>().ok());
    let sender = sender.filter(ActorPath::is_local).and_then(|sender| sender.at(from).ok());
    let view = Group::named(core, &group).view();
    let copies =
        Copies { peer, sender: sender.map(Arc::new), author, forms: &Vec::from_iter(forms) };
    copies::deliver(core, &copies, view.actors.local.iter().map(|member| member.path.local()));
}

fn report(group: &Group, formats: &Formats, count: usize, reason: Reason, why: &str) {
    Counters::add(&group.core.observers.counters.unsent, count as u64);
    formats.report(&group.core, group.name(), reason, count, why);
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

const NO_CONTACT: &str = "the group's actors are unknown, because no seed has answered";
