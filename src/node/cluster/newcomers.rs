//! Nodes that would become members, or have this one become a member of their cluster, where links
//! are encrypted: [`Newcomers`].
//!
//! Whoever has a certificate is let in by the node, and may claim each address that it names, also
//! where nobody can dial it: a client's names a host as well. So what such a node says waits here
//! until it has answered at its own address, which takes a certificate that is good for a server
//! there. Whom this node has dialled before, for whatever reason, waits for nothing.
//!
//! ```text
//!   Join of a node that has dialled this one ─▶ Newcomers ─ dials it ─▶ it answers ─▶ the membership
//!                                                               └────▶ it does not ─▶ a warning
//! ```

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use tokio::task::JoinSet;

use crate::address::{Address, UniqueAddress};
use crate::membership::explain::JoinProgress;
use crate::membership::pdu::MembershipPdu;
use crate::node::core::Core;
use crate::node::observers::log_error;
use crate::transport::{LinkError, LinkErrorKind, Privacy};

/// What those have said who have yet to answer at their addresses.
#[derive(Debug, Default)]
pub(crate) struct Newcomers {
    waiting: HashMap<UniqueAddress, Vec<MembershipPdu>>,
    /// Those among them that are not dialled yet.
    next: VecDeque<UniqueAddress>,
    dials: JoinSet<Answer>,
}

/// A node, and whether it has answered; none if somebody else finds that out.
type Answer = (UniqueAddress, Option<Result<(), LinkError>>);

impl Newcomers {
    /// Takes a PDU of so many bytes from a node that is no member; returns it if it has not to
    /// wait.
    pub(crate) fn receive(
        &mut self,
        core: &Arc<Core>,
        from: &UniqueAddress,
        (pdu, size): (MembershipPdu, usize),
    ) -> Option<MembershipPdu> {
        // To a client the membership does not listen.
        if !lets_in(&pdu) || from.address().is_nowhere() || core.has_answered(from) {
            return Some(pdu);
        }
        if !self.waiting.contains_key(from) {
            if self.waiting.len() >= MOST_WAITING {
                return None;
            }
            self.next.push_back(from.clone());
            self.dial(core);
        }
        let pdus = self.waiting.entry(from.clone()).or_default();
        // What is not kept is said again within seconds.
        if pdus.len() < MOST_PDUS && size <= LARGEST_PDU {
            pdus.push(pdu);
        }
        None
    }

    /// Waits for the next node that answers, and returns what it has said. Cancel safe.
    pub(crate) async fn met(&mut self, core: &Arc<Core>) -> (UniqueAddress, Vec<MembershipPdu>) {
        loop {
            let Some(dialled) = self.dials.join_next().await else {
                return std::future::pending().await;
            };
            let (node, answer) = match dialled {
                Ok(answer) => answer,
                Err(error) => {
                    // Nobody knows whose dial that was. All of them ask again.
                    log_error(&error, "dialling a node that wants to be a member");
                    *self = Self::default();
                    continue;
                }
            };
            self.dial(core);
            let pdus = self.waiting.remove(&node).unwrap_or_default();
            match answer {
                Some(Ok(())) => return (node, pdus),
                Some(Err(error)) => report(core, &node, &error),
                None => {}
            }
        }
    }

    fn dial(&mut self, core: &Arc<Core>) {
        while self.dials.len() < MOST_DIALS {
            let Some(node) = self.next.pop_front() else { return };
            let (of, core) = (Arc::clone(core), core);
            let dialling = async move {
                let answer = of.call_back(&node).await;
                (node, answer)
            };
            self.dials.spawn_on(dialling, &core.tasks.runtime);
        }
    }
}

/// Says what keeps this node out, as far as it can know, while it waits for a member to let it in.
pub(crate) fn advice(core: &Core, progress: Option<&JoinProgress>) -> Option<String> {
    let Some(JoinProgress::Requested { of, .. }) = progress else { return None };
    let (own, member) = (core.address(), of.address());
    let is_encrypted = |at: &Address| core.privacy(at.scheme()) == Some(Privacy::Encrypted);
    if is_encrypted(own) {
        let checks = "lets this node in once it has reached this one at";
        return Some(format!("{member} {checks} {own}; {CAUSES}"));
    }
    is_encrypted(member).then(|| {
        format!(
            "{member} lets nobody in whom it may not dial: if it is `encrypted_only`, or was not told to \
             `allow_plaintext`, not this node at {own}"
        )
    })
}

/// Returns whether a PDU has a cluster take its sender for a member, be it another cluster's.
fn lets_in(pdu: &MembershipPdu) -> bool {
    match pdu {
        MembershipPdu::Join { .. }
        | MembershipPdu::Welcome { .. }
        | MembershipPdu::InitJoinAck { .. }
        | MembershipPdu::Card { .. }
        | MembershipPdu::Offer { .. }
        | MembershipPdu::Promise { .. } => true,
        // They ask, are about their sender alone, or count from members only.
        MembershipPdu::InitJoin { .. }
        | MembershipPdu::InitJoinNack { .. }
        | MembershipPdu::Returning { .. }
        | MembershipPdu::Status(_)
        | MembershipPdu::Gossip(_)
        | MembershipPdu::Heartbeat(_)
        | MembershipPdu::HeartbeatReply(_)
        | MembershipPdu::Leave { .. }
        | MembershipPdu::ExitingConfirmed { .. }
        | MembershipPdu::Move { .. } => false,
    }
}

fn report(core: &Core, node: &UniqueAddress, error: &LinkError) {
    if let Some(peer) = core.peers.get(node.address()) {
        peer.view().last_error = Some(error.clone());
    }
    let describe = |reason: &str| match core.privacy(node.address().scheme()) {
        // The node does answer, and the fault is on this side.
        _ if error.kind() == LinkErrorKind::OwnCertificate => reason.to_owned(),
        Some(Privacy::Plaintext) => {
            format!("it wants to be a member, and may not be dialled: {reason}")
        }
        _ => {
            format!(
                "it wants to be a member, and does not answer at its address: {reason}; {CAUSES}"
            )
        }
    };
    let described = error
        .clone()
        .with_message(describe(error.message()))
        .with_summary(describe(error.summary()), error.detail().map(str::to_owned));
    core.observers.refused(node.address(), Some(node.uid()), described);
}

/// What an operator can look at.
const CAUSES: &str = "see the advertised address, firewalls in between, and whether the certificate is good for a server";
/// Nodes that are dialled at the same time, and leave room for other [doubts](crate::node::link).
const MOST_DIALS: usize = 8;
/// Nodes that wait to be dialled, or for their answer.
const MOST_WAITING: usize = 256;
/// PDUs of one of them that are kept.
const MOST_PDUS: usize = 4;
/// Bytes of a PDU that is kept. Only those with the state of a whole cluster are larger, and they
/// come from nodes that have answered before.
const LARGEST_PDU: usize = 16 * 1024;
