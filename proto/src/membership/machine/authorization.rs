//! PDU authorization: the accepted senders for each kind of PDU.
//!
//! Any peer that passes the node's handshake can send arbitrary membership PDUs. All decisions on
//! accepting a PDU are made in this module.
//!
//! | PDU sent to a member | Accepted from |
//! |---|---|
//! | `InitJoin`, `InitJoinNack`, `Returning`, `Voters`, `Heartbeat` | Any peer, because the PDU is a request or concerns only its sender |
//! | `Join` | Nodes that were offered admission by this node |
//! | `Status`, `Gossip`, `HeartbeatReply`, `Leave`, `ExitingConfirmed`, `Move` | Members |
//! | `InitJoinAck`, `Card`, `Offer`, `Promise`, and the cluster id in an `InitJoin` | Members of the claimed cluster; an unknown sender must first [prove](NonMembers) its membership |
//! | A `Card` of another cluster, forwarded by a member | No sender; the other cluster is asked directly |
//!
//! | PDU sent to a joining node | Accepted from |
//! |---|---|
//! | `InitJoinAck`, `InitJoinNack`, `Returning`, `Voters`, `Card` | Nodes that the joining node has asked |
//! | `Welcome` | The recipient of the `Join` |
//!
//! All PDUs from clients are refused. A client cannot be dialled, and therefore cannot be a member.
//!
//! [`NonMembers`]: crate::membership::non_members::NonMembers

use std::time::Instant;

use super::Membership;
use crate::address::{Address, UniqueAddress};
use crate::membership::cluster_id::ClusterId;
use crate::membership::exchange::{Status, Version};
use crate::membership::gossip::Gossip;
use crate::membership::pdu::{Admission, Beat, MIN_CHALLENGE, MembershipPdu};
use crate::membership::refusals::RefusedPdu;
use crate::membership::summary::ClusterSummary;

/// The senders from which a member accepts a PDU.
enum AllowedSender {
    Any,
    /// Nodes that have been offered admission.
    Admitted,
    Member,
    MemberOf(ClusterId),
}

impl AllowedSender {
    fn of(pdu: &MembershipPdu) -> Self {
        match pdu {
            MembershipPdu::HeartbeatReply(beat) if beat.is_proof() => Self::Any,
            MembershipPdu::InitJoin { cluster: None, .. }
            | MembershipPdu::InitJoinNack { .. }
            | MembershipPdu::Returning { .. }
            | MembershipPdu::Voters { .. }
            | MembershipPdu::Heartbeat(_)
            // A member never expects a `Welcome`, and refuses the PDU later regardless of the
            // sender.
            | MembershipPdu::Welcome { .. } => Self::Any,
            MembershipPdu::Join { .. } => Self::Admitted,
            MembershipPdu::Status(_)
            | MembershipPdu::Gossip(_)
            | MembershipPdu::HeartbeatReply(_)
            | MembershipPdu::Leave { .. }
            | MembershipPdu::ExitingConfirmed { .. }
            | MembershipPdu::Move { .. } => Self::Member,
            MembershipPdu::InitJoin { cluster: Some(cluster), .. }
            | MembershipPdu::InitJoinAck { cluster, .. } => Self::MemberOf(*cluster),
            MembershipPdu::Card { card: summary, .. }
            | MembershipPdu::Offer { card: summary, .. }
            | MembershipPdu::Promise { card: summary, .. } => Self::MemberOf(summary.cluster),
        }
    }
}

impl Membership {
    /// Processes a PDU as a member, if the sender is authorized to send the PDU.
    pub(super) fn authorize_and_process(&mut self, now: Instant, pdu: MembershipPdu) {
        let from = pdu.sender().clone();
        let is_member = self.gossip.contains(&from);
        match (AllowedSender::of(&pdu), pdu) {
            (AllowedSender::Admitted, _) if !is_member && !self.may_join(now, &from) => {
                self.send_nack(&from);
            }
            (AllowedSender::Member, pdu) if !is_member => self.reply_to_unknown_sender(now, &pdu),
            (AllowedSender::MemberOf(_), MembershipPdu::Card { card: summary, .. })
                if is_member && summary.speaker != from =>
            {
                self.verify_forwarded_summary(now, summary);
            }
            (AllowedSender::MemberOf(cluster), pdu) if !self.is_member_of(now, &from, cluster) => {
                if let MembershipPdu::InitJoin { settings, .. } = &pdu {
                    // The reply contains no secrets, so answer now. Only the sender's claim must
                    // wait for proof.
                    self.reply_to_init_join(now, &from, settings);
                }
                if !self.step_down_as_speaker(&pdu) {
                    self.challenge(now, cluster, pdu);
                }
            }
            (_, pdu) => self.process_as_member(now, pdu),
        }
    }

    /// Handles the response to a membership challenge, and then processes the PDUs that were
    /// waiting for the proof.
    pub(super) fn process_challenge_response(&mut self, now: Instant, beat: &Beat) {
        for pdu in self.non_members.handle_answer(now, beat) {
            self.process_pdu(now, pdu);
        }
    }

    /// Returns whether a joining node expects this PDU. A reply is expected only from a node that
    /// was asked.
    pub(super) fn is_expected(&self, pdu: &MembershipPdu) -> bool {
        match pdu {
            MembershipPdu::InitJoinAck { from, .. }
            | MembershipPdu::InitJoinNack { from }
            | MembershipPdu::Returning { from, .. }
            | MembershipPdu::Voters { from, .. }
            | MembershipPdu::Card { from, .. } => self.joiner.has_contacted(from.address()),
            _ => true,
        }
    }

    /// Returns whether `node` is a member of `cluster`, according to the local state or to a recent
    /// proof.
    fn is_member_of(&self, now: Instant, node: &UniqueAddress, cluster: ClusterId) -> bool {
        let is_local_member = self.cluster == Some(cluster) && self.gossip.contains(node);
        is_local_member || self.non_members.is_proven_member(now, node, cluster)
    }

    /// Returns whether a `Join` from `node` is processed: the node was offered admission, or was
    /// removed and must be told so.
    fn may_join(&self, now: Instant, node: &UniqueAddress) -> bool {
        self.gossip.has_tombstone(node) || self.non_members.is_admitted(now, node)
    }

    /// Answers a node that acts as a member but is missing from the local member list. Either the
    /// node was removed, or the member that admitted the node is gone.
    fn reply_to_unknown_sender(&mut self, now: Instant, pdu: &MembershipPdu) {
        self.refusals.record(RefusedPdu::UnknownSender);
        let (MembershipPdu::Status(_) | MembershipPdu::Gossip(_), Some(cluster)) =
            (pdu, pdu.fence())
        else {
            return;
        };
        let from = pdu.sender();
        if self.gossip.has_tombstone(from) {
            self.notify_with_state(now, from);
        } else if self.is_member_of(now, from, cluster) {
            self.invite(now, from);
        } else {
            // The sender's state may be large and is not trusted yet, so queue an empty `Status` in
            // its place.
            let from = from.clone();
            let version = Version::of(&Gossip::default());
            let placeholder = MembershipPdu::Status(Status { from, cluster, version });
            self.challenge(now, cluster, placeholder);
        }
    }

    /// Queues a PDU and challenges the sender to prove its membership in `cluster`.
    fn challenge(&mut self, now: Instant, cluster: ClusterId, pdu: MembershipPdu) {
        let to = pdu.sender().clone();
        let sequence = self.rng.u64(MIN_CHALLENGE..);
        if self.non_members.handle_claim(now, cluster, sequence, pdu) {
            let beat = Beat { from: self.own.clone(), cluster, sequence };
            self.send(&to, MembershipPdu::Heartbeat(beat));
        }
    }

    /// Downs this speaker if its cluster is to merge into a cluster that has removed this node, so
    /// that another member becomes the speaker. Returns whether the node was downed.
    ///
    /// The other cluster quarantines the nodes that it has removed, so this node cannot negotiate.
    fn step_down_as_speaker(&mut self, pdu: &MembershipPdu) -> bool {
        let is_removed =
            matches!(pdu, MembershipPdu::InitJoinAck { admission: Admission::WasRemoved, .. });
        let steps_down = is_removed && self.would_yield_to(pdu.sender().address());
        if steps_down {
            self.down_self(
                "it was removed from the cluster into which its own cluster is about to merge",
            );
        }
        steps_down
    }

    /// Verifies a forwarded summary by probing the other cluster directly.
    ///
    /// The probe goes to the other cluster's speaker. The other contacts are probed instead if the
    /// speaker was removed here and can no longer be contacted, or if a local member has the
    /// speaker's address.
    fn verify_forwarded_summary(&mut self, now: Instant, summary: ClusterSummary) {
        if self.gossip.contains(&summary.speaker) {
            return;
        }
        let is_removed = self.gossip.has_tombstone(&summary.speaker);
        let speaker = summary.speaker.address();
        let is_other = |address: &&Address| {
            *address != speaker && self.gossip.members_at(address).next().is_none()
        };
        // The speaker may be an earlier incarnation of a member, which would take the probe as a
        // sign of its own removal.
        let is_replaced = self.gossip.members_at(speaker).next().is_some();
        let targets: Vec<_> = if is_removed || is_replaced {
            summary.contacts.iter().filter(is_other).cloned().collect()
        } else {
            vec![speaker.clone()]
        };
        if self.non_members.handle_cluster_report(now, summary) {
            for address in targets {
                self.probe(address);
            }
        }
    }
}
