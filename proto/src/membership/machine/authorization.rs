//! PDU authorization: the accepted senders for each kind of PDU.
//!
//! Any peer that passes the node's handshake can send arbitrary membership PDUs. All decisions on
//! accepting a PDU are made in this module.
//!
//! | PDU sent to a member | Accepted from |
//! |---|---|
//! | `InitJoin`, `InitJoinNack`, `Returning`, `Heartbeat` | Any peer, because the PDU is a request or concerns only its sender |
//! | `Join` | Nodes that were offered admission by this node |
//! | `Status`, `Gossip`, `HeartbeatReply`, `Leave`, `ExitingConfirmed`, `Move` | Members |
//! | `InitJoinAck`, `Card`, `Offer`, `Promise`, and the cluster id in an `InitJoin` | Members of the claimed cluster; an unknown sender must first [prove](Strangers) its membership |
//! | A `Card` of another cluster, forwarded by a member | No sender; the other cluster is asked directly |
//!
//! | PDU sent to a joining node | Accepted from |
//! |---|---|
//! | `InitJoinAck`, `InitJoinNack`, `Returning`, `Card` | Nodes that the joining node has asked |
//! | `Welcome` | The recipient of the `Join` |
//!
//! All PDUs from clients are refused. A client cannot be dialled, and therefore cannot be a member.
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

/// The senders from which a member accepts a PDU.
enum Source {
    Anybody,
    /// Nodes that have been offered admission.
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
            // A member never expects a `Welcome`, and refuses the PDU later regardless of the
            // sender.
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
    /// Processes a PDU as a member, if the sender is authorized to send the PDU.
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
                    // The reply contains no secrets, so answer now. Only the sender's claim must
                    // wait for proof.
                    self.answer_init_join(now, &from, settings);
                }
                if !self.gives_way(&pdu) {
                    self.demand_proof(now, cluster, pdu);
                }
            }
            (_, pdu) => self.take_as_member(now, pdu),
        }
    }

    /// Handles the response to a membership challenge, and then processes the PDUs that were
    /// waiting for the proof.
    pub(super) fn take_proof(&mut self, now: Instant, beat: &Beat) {
        for pdu in self.strangers.handle_answer(now, beat) {
            self.take(now, pdu);
        }
    }

    /// Returns whether a joining node expects this PDU. A reply is expected only from a node that
    /// was asked.
    pub(super) fn is_awaited(&self, pdu: &MembershipPdu) -> bool {
        match pdu {
            MembershipPdu::InitJoinAck { from, .. }
            | MembershipPdu::InitJoinNack { from }
            | MembershipPdu::Returning { from, .. }
            | MembershipPdu::Card { from, .. } => self.joiner.has_asked(from.address()),
            _ => true,
        }
    }

    /// Downs any clients that were admitted by an older member, which does not refuse clients.
    pub(super) fn remove_clients(&mut self) {
        let is_client =
            |member: &&Member| member.node().address().is_nowhere() && !member.status().is_ending();
        let clients = self.gossip.members().filter(is_client).map(Member::node);
        for client in clients.cloned().collect::<Vec<_>>() {
            self.down_terminated(&client);
        }
    }

    /// Returns whether `node` is a member of `cluster`, according to the local state or to a recent
    /// proof.
    fn is_in(&self, now: Instant, node: &UniqueAddress, cluster: ClusterId) -> bool {
        let is_here = self.cluster == Some(cluster) && self.gossip.contains(node);
        is_here || self.strangers.is_in(now, node, cluster)
    }

    /// Returns whether a `Join` from `node` is processed: the node was offered admission, or was
    /// removed and must be told so.
    fn may_join(&self, now: Instant, node: &UniqueAddress) -> bool {
        self.gossip.has_tombstone(node) || self.strangers.is_admitted(now, node)
    }

    /// Answers a node that acts as a member but is missing from the local member list. Either the
    /// node was removed, or the member that admitted the node is gone.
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
            // The sender's state may be large and is not trusted yet, so queue an empty `Status` in
            // its place.
            let (from, version) = (from.clone(), Version::of(&Gossip::default()));
            let greeting = MembershipPdu::Status(Status { from, cluster, version });
            self.demand_proof(now, cluster, greeting);
        }
    }

    /// Queues a PDU and challenges the sender to prove its membership in `cluster`.
    fn demand_proof(&mut self, now: Instant, cluster: ClusterId, pdu: MembershipPdu) {
        let (to, sequence) = (pdu.sender().clone(), self.rng.u64(FIRST_PROOF..));
        if self.strangers.handle_claim(now, (cluster, sequence), pdu) {
            let beat = Beat { from: self.own.clone(), cluster, sequence };
            self.send(&to, MembershipPdu::Heartbeat(beat));
        }
    }

    /// Downs this speaker if its cluster is to merge into a cluster that has removed this node, so
    /// that another member becomes the speaker. Returns whether the node was downed.
    ///
    /// Members running the previous version do not answer challenges from nodes that they have
    /// removed.
    fn gives_way(&mut self, pdu: &MembershipPdu) -> bool {
        let is_removed =
            matches!(pdu, MembershipPdu::InitJoinAck { admission: Admission::WasRemoved, .. });
        let gives_way = is_removed && self.would_yield_to(pdu.sender().address());
        if gives_way {
            self.down_own("the cluster that its own is to join has removed it");
        }
        gives_way
    }

    /// Verifies a forwarded summary by probing the other cluster directly.
    ///
    /// The probe goes to the other cluster's speaker. The other contacts are probed instead if the
    /// speaker was removed here and can no longer be contacted, or if a local member has the
    /// speaker's address.
    fn ask_about(&mut self, now: Instant, card: Card) {
        if self.gossip.contains(&card.speaker) {
            return;
        }
        let is_removed = self.gossip.has_tombstone(&card.speaker);
        let speaker = card.speaker.address();
        let is_other = |address: &&Address| {
            *address != speaker && self.gossip.members_at(address).next().is_none()
        };
        // The speaker may be an earlier incarnation of a member, which would take the probe as a
        // sign of its own removal.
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
