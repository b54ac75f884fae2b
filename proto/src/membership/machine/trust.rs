//! Who is believed, and for what.
//!
//! Whoever was let in by the node can say anything to its membership. What counts is decided here,
//! for all PDUs and nowhere else.
//!
//! | PDU to a member | counts from |
//! |---|---|
//! | `InitJoin`, `InitJoinNack`, `Returning`, `Heartbeat` | anybody: it asks, or is about its sender alone |
//! | `Join` | whom this node has told that it may join |
//! | `Status`, `Gossip`, `HeartbeatReply`, `Leave`, `ExitingConfirmed`, `Move` | members |
//! | what an `InitJoin` says of a cluster, `InitJoinAck`, `Card`, `Offer`, `Promise` | members of the cluster that they speak for; who is not known as one has to [prove](Strangers) it first |
//! | `Card` of another cluster that a member passes on | nobody: that cluster is asked itself |
//!
//! | PDU to a node that looks for a cluster | counts from |
//! |---|---|
//! | `InitJoinAck`, `InitJoinNack`, `Returning`, `Card` | whom it has asked |
//! | `Welcome` | the member that it has asked to add it |
//!
//! Of a client nothing counts: nobody can dial it, so it can be no member.
//!
//! [`Strangers`]: crate::membership::strangers::Strangers

use std::time::Instant;

use super::Membership;
use crate::address::{Address, UniqueAddress};
use crate::membership::card::Card;
use crate::membership::cluster_id::ClusterId;
use crate::membership::exchange::{Status, Version};
use crate::membership::gossip::Gossip;
use crate::membership::member::Member;
use crate::membership::pdu::{Admission, Beat, FIRST_PROOF, MembershipPdu};
use crate::membership::refusals::RefusedPdu;

/// From whom a PDU to a member counts.
enum Source {
    Anybody,
    /// Who was told that it may join.
    Admitted,
    Member,
    MemberOf(ClusterId),
}

impl Source {
    fn of(pdu: &MembershipPdu) -> Self {
        match pdu {
            MembershipPdu::HeartbeatReply(beat) if beat.is_proof() => Self::Anybody,
            MembershipPdu::InitJoin { cluster: None, .. }
            | MembershipPdu::InitJoinNack { .. }
            | MembershipPdu::Returning { .. }
            | MembershipPdu::Heartbeat(_)
            // No member has asked for one, whoever sends it.
            | MembershipPdu::Welcome { .. } => Self::Anybody,
            MembershipPdu::Join { .. } => Self::Admitted,
            MembershipPdu::Status(_)
            | MembershipPdu::Gossip(_)
            | MembershipPdu::HeartbeatReply(_)
            | MembershipPdu::Leave { .. }
            | MembershipPdu::ExitingConfirmed { .. }
            | MembershipPdu::Move { .. } => Self::Member,
            MembershipPdu::InitJoin { cluster: Some(cluster), .. }
            | MembershipPdu::InitJoinAck { cluster, .. } => Self::MemberOf(*cluster),
            MembershipPdu::Card { card, .. }
            | MembershipPdu::Offer { card, .. }
            | MembershipPdu::Promise { card, .. } => Self::MemberOf(card.cluster),
        }
    }
}

impl Membership {
    /// Takes a PDU as a member, if it counts from its sender.
    pub(super) fn weigh(&mut self, now: Instant, pdu: MembershipPdu) {
        let from = pdu.sender().clone();
        let is_member = self.gossip.contains(&from);
        match (Source::of(&pdu), pdu) {
            (Source::Admitted, _) if !is_member && !self.may_join(now, &from) => {
                self.send_nack(&from);
            }
            (Source::Member, pdu) if !is_member => self.answer_unknown(now, &pdu),
            (Source::MemberOf(_), MembershipPdu::Card { card, .. })
                if is_member && card.speaker != from =>
            {
                self.ask_about(now, card);
            }
            (Source::MemberOf(cluster), pdu) if !self.is_in(now, &from, cluster) => {
                if let MembershipPdu::InitJoin { settings, .. } = &pdu {
                    // What it asks for is no secret; only what it says has to wait.
                    self.answer_init_join(now, &from, settings);
                }
                if !self.gives_way(&pdu) {
                    self.demand_proof(now, cluster, pdu);
                }
            }
            (_, pdu) => self.take_as_member(now, pdu),
        }
    }

    /// Takes the proof of a node that it is in a cluster, and then what it has said before.
    pub(super) fn take_proof(&mut self, now: Instant, beat: &Beat) {
        for pdu in self.strangers.handle_answer(now, beat) {
            self.take(now, pdu);
        }
    }

    /// Returns whether a node that looks for a cluster has asked for a PDU, if it is an answer.
    pub(super) fn is_awaited(&self, pdu: &MembershipPdu) -> bool {
        match pdu {
            MembershipPdu::InitJoinAck { from, .. }
            | MembershipPdu::InitJoinNack { from }
            | MembershipPdu::Returning { from, .. }
            | MembershipPdu::Card { from, .. } => self.joiner.has_asked(from.address()),
            _ => true,
        }
    }

    /// Declares clients dead that a member without this rule has let in.
    pub(super) fn remove_clients(&mut self) {
        let is_client =
            |member: &&Member| member.node().address().is_nowhere() && !member.status().is_ending();
        let clients = self.gossip.members().filter(is_client).map(Member::node);
        for client in clients.cloned().collect::<Vec<_>>() {
            self.down_terminated(&client);
        }
    }

    /// Returns whether a node is a member of a cluster, as far as this node knows or has asked it.
    fn is_in(&self, now: Instant, node: &UniqueAddress, cluster: ClusterId) -> bool {
        let is_here = self.cluster == Some(cluster) && self.gossip.contains(node);
        is_here || self.strangers.is_in(now, node, cluster)
    }

    /// Returns whether a node was told that it may join, or is to hear why it may not.
    fn may_join(&self, now: Instant, node: &UniqueAddress) -> bool {
        self.gossip.has_tombstone(node) || self.strangers.is_admitted(now, node)
    }

    /// Answers a node that takes itself for a member and is none as far as is known here: it was
    /// removed, or whoever let it in is gone.
    fn answer_unknown(&mut self, now: Instant, pdu: &MembershipPdu) {
        self.refusals.note(RefusedPdu::UnknownSender);
        let (MembershipPdu::Status(_) | MembershipPdu::Gossip(_), Some(cluster)) =
            (pdu, pdu.fence())
        else {
            return;
        };
        let from = pdu.sender();
        if self.gossip.has_tombstone(from) {
            self.tell_state(now, from);
        } else if self.is_in(now, from, cluster) {
            self.invite(now, from);
        } else {
            // Its state may be large, and has no say yet.
            let (from, version) = (from.clone(), Version::of(&Gossip::default()));
            let greeting = MembershipPdu::Status(Status { from, cluster, version });
            self.demand_proof(now, cluster, greeting);
        }
    }

    /// Lets a PDU wait until its sender has answered as a member of the cluster that it speaks for.
    fn demand_proof(&mut self, now: Instant, cluster: ClusterId, pdu: MembershipPdu) {
        let (to, sequence) = (pdu.sender().clone(), self.rng.u64(FIRST_PROOF..));
        if self.strangers.handle_claim(now, (cluster, sequence), pdu) {
            let beat = Beat { from: self.own.clone(), cluster, sequence };
            self.send(&to, MembershipPdu::Heartbeat(beat));
        }
    }

    /// Lets another member speak for this cluster, if it is to give itself up for one that has
    /// removed this node: members of the version before prove nothing to whom they have removed.
    fn gives_way(&mut self, pdu: &MembershipPdu) -> bool {
        let is_removed =
            matches!(pdu, MembershipPdu::InitJoinAck { admission: Admission::WasRemoved, .. });
        let gives_way = is_removed && self.would_yield_to(pdu.sender().address());
        if gives_way {
            self.down_own("the cluster that its own is to join has removed it");
        }
        gives_way
    }

    /// Asks a cluster that a member speaks of what it says of itself: its speaker, or others if
    /// that one was removed here and is not talked to any more, or a member has its address.
    fn ask_about(&mut self, now: Instant, card: Card) {
        if self.gossip.contains(&card.speaker) {
            return;
        }
        let is_removed = self.gossip.has_tombstone(&card.speaker);
        let speaker = card.speaker.address();
        let is_other = |address: &&Address| {
            *address != speaker && self.gossip.members_at(address).next().is_none()
        };
        // The speaker may be a former incarnation of a member, which would take the question for
        // the sign that it was removed.
        let is_replaced = self.gossip.members_at(speaker).next().is_some();
        let asked: Vec<_> = match is_removed || is_replaced {
            true => card.contacts.iter().filter(is_other).cloned().collect(),
            false => vec![speaker.clone()],
        };
        if self.strangers.handle_hearsay(now, card) {
            asked.into_iter().for_each(|address| self.ask_stranger(address));
        }
    }
}
