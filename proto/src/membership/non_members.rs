//! Verification of non-members: [`NonMembers`] tracks the nodes that are not in this node's member
//! list.
//!
//! A non-member that claims to be a member, of this cluster or another, must prove the claim by
//! answering a challenge. Only the node running at the sender's address receives the challenge,
//! and only a member of the claimed cluster can answer:
//!
//! ```text
//!   non-member                                  this node
//!      |--- Card, Offer, … of cluster B -------->|  buffers the PDU
//!      |<-- Heartbeat of cluster B, number n ----|
//!      |--- HeartbeatReply n ------------------->|  accepts the buffered PDU and later PDUs
//! ```
//!
//! A member answers a challenge for its cluster from any sender, even from a removed node.

use std::mem::discriminant;
use std::time::{Duration, Instant};

use litemap::LiteMap;

use super::cluster_id::ClusterId;
use super::gossip::MAX_MEMBERS;
use super::pdu::{Beat, MembershipPdu};
use super::summary::ClusterSummary;
use crate::address::UniqueAddress;

/// The membership claims and proofs of nodes that are not members.
#[derive(Debug, Default)]
pub(super) struct NonMembers {
    claims: LiteMap<UniqueAddress, Claim>,
    /// The nodes that have proved their membership, with the cluster and the time of the proof.
    proven: LiteMap<UniqueAddress, (ClusterId, Instant)>,
    /// The nodes that were offered admission, with the time of the offer.
    admitted: LiteMap<UniqueAddress, Instant>,
    /// Members' second-hand reports of other clusters, which the reported clusters have yet to
    /// confirm.
    reported_clusters: LiteMap<ClusterId, (ClusterSummary, Instant)>,
}

/// A node's unverified claim to be a member of a cluster, with the challenge number that the node
/// must echo.
#[derive(Debug)]
struct Claim {
    cluster: ClusterId,
    challenge: u64,
    since: Instant,
    /// The buffered PDUs: the latest of each kind, in the order in which the kinds first arrived.
    buffered: Vec<MembershipPdu>,
}

impl NonMembers {
    /// Buffers `pdu` until its sender has proved to be a member of `cluster`.
    ///
    /// Returns whether to send `challenge`. Returns `false` while an earlier challenge
    /// has not timed out, or if too many claims are pending.
    pub(super) fn handle_claim(
        &mut self,
        now: Instant,
        cluster: ClusterId,
        challenge: u64,
        pdu: MembershipPdu,
    ) -> bool {
        self.claims.retain(|_, claim| now < claim.since + CHALLENGE_TIMEOUT);
        let from = pdu.sender().clone();
        if let Some(claim) = self.claims.get_mut(&from).filter(|claim| claim.cluster == cluster) {
            claim.buffer(pdu);
            return false;
        }
        let has_capacity = self.claims.len() < MAX_CLAIMS || self.claims.contains_key(&from);
        if has_capacity {
            let claim = Claim { cluster, challenge, since: now, buffered: vec![pdu] };
            self.claims.insert(from, claim);
        }
        has_capacity
    }

    /// Handles the reply to a challenge and returns the buffered PDUs. Returns no PDUs if `beat`
    /// does not match a pending challenge.
    pub(super) fn handle_answer(&mut self, now: Instant, beat: &Beat) -> Vec<MembershipPdu> {
        let is_match =
            |claim: &Claim| claim.cluster == beat.cluster && claim.challenge == beat.sequence;
        if !self.claims.get(&beat.from).is_some_and(is_match) {
            return Vec::new();
        }
        self.proven.retain(|_, (_, proven_at)| now < *proven_at + PROOF_TTL);
        if self.proven.len() < MAX_PROOFS {
            self.proven.insert(beat.from.clone(), (beat.cluster, now));
        }
        self.claims.remove(&beat.from).map(|claim| claim.buffered).unwrap_or_default()
    }

    /// Returns whether `node` has recently proved to be a member of `cluster`.
    pub(super) fn is_proven_member(
        &self,
        now: Instant,
        node: &UniqueAddress,
        cluster: ClusterId,
    ) -> bool {
        let proven = self.proven.get(node);
        proven.is_some_and(|(proven_cluster, proven_at)| {
            *proven_cluster == cluster && now < *proven_at + PROOF_TTL
        })
    }

    /// Records that `node` was offered admission.
    pub(super) fn admit(&mut self, now: Instant, node: &UniqueAddress) {
        if self.admitted.len() >= MAX_MEMBERS {
            self.admitted.retain(|_, offered_at| now < *offered_at + ADMISSION_TTL);
        }
        if self.admitted.len() >= MAX_MEMBERS {
            // A node that is forgotten here will ask for admission again.
            self.admitted.clear();
        }
        self.admitted.insert(node.clone(), now);
    }

    /// Returns whether `node` holds an unexpired offer of admission.
    pub(super) fn is_admitted(&self, now: Instant, node: &UniqueAddress) -> bool {
        self.admitted.get(node).is_some_and(|offered_at| now < *offered_at + ADMISSION_TTL)
    }

    /// Records a member's report of another cluster. Returns whether a query to the reported
    /// cluster is due.
    pub(super) fn handle_cluster_report(&mut self, now: Instant, summary: ClusterSummary) -> bool {
        self.reported_clusters.retain(|_, (_, reported_at)| now < *reported_at + REPORT_TTL);
        let known = self.reported_clusters.get(&summary.cluster);
        let is_due = match known {
            Some((_, reported_at)) => now >= *reported_at + REPORT_QUERY_INTERVAL,
            None => self.reported_clusters.len() < MAX_REPORTED_CLUSTERS,
        };
        if is_due {
            self.reported_clusters.insert(summary.cluster, (summary, now));
        }
        is_due
    }

    /// Returns the summaries of other clusters that members have reported.
    pub(super) fn reported_clusters(&self) -> impl Iterator<Item = &ClusterSummary> {
        self.reported_clusters.values().map(|(summary, _)| summary)
    }
}

impl Claim {
    fn buffer(&mut self, pdu: MembershipPdu) {
        let kind = discriminant(&pdu);
        match self.buffered.iter_mut().find(|buffered| discriminant(*buffered) == kind) {
            Some(earlier) => *earlier = pdu,
            None => self.buffered.push(pdu),
        }
    }
}

/// The timeout for answering a challenge, and thus the time for which a claim is buffered. Equal to
/// the validity of an offer.
const CHALLENGE_TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum number of nodes with a pending claim.
const MAX_CLAIMS: usize = 32;
/// How long a proof stays valid. A cluster merge takes less time.
const PROOF_TTL: Duration = Duration::from_secs(10);
/// The maximum number of cached proofs. Further nodes must repeat the proof each time.
const MAX_PROOFS: usize = 256;
/// How long a node that was offered admission has to join or to ask again.
const ADMISSION_TTL: Duration = Duration::from_secs(60);
/// The minimum interval between queries to a cluster that members have reported.
const REPORT_QUERY_INTERVAL: Duration = Duration::from_secs(1);
/// How long a report of another cluster is retained: the maximum duration of a dial.
const REPORT_TTL: Duration = Duration::from_secs(30);
/// The maximum number of reported clusters retained at a time.
const MAX_REPORTED_CLUSTERS: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::address::Uid;
    use crate::membership::tests::unique;

    const CLUSTER: ClusterId = ClusterId::new(7);

    fn pdu_from(from: UniqueAddress) -> MembershipPdu {
        MembershipPdu::InitJoinNack { from }
    }

    fn answer(from: UniqueAddress, sequence: u64) -> Beat {
        Beat { from, cluster: CLUSTER, sequence }
    }

    #[test]
    fn claim_needs_matching_challenge_reply_and_expires() {
        let mut non_members = NonMembers::default();
        let now = Instant::now();
        assert!(non_members.handle_claim(now, CLUSTER, 1, pdu_from(unique(1))));
        assert!(!non_members.handle_claim(now, CLUSTER, 2, pdu_from(unique(1))));
        assert!(non_members.handle_answer(now, &answer(unique(1), 2)).is_empty());
        assert!(non_members.handle_answer(now, &answer(unique(2), 1)).is_empty());
        assert!(!non_members.is_proven_member(now, &unique(1), CLUSTER));
        assert_eq!(non_members.handle_answer(now, &answer(unique(1), 1)), [pdu_from(unique(1))]);
        assert!(non_members.is_proven_member(now, &unique(1), CLUSTER));
        assert!(!non_members.is_proven_member(now, &unique(1), ClusterId::new(8)));
        assert!(!non_members.is_proven_member(now + PROOF_TTL, &unique(1), CLUSTER));
        let later = now + CHALLENGE_TIMEOUT;
        assert!(non_members.handle_claim(now, CLUSTER, 1, pdu_from(unique(2))));
        assert!(non_members.handle_claim(later, CLUSTER, 3, pdu_from(unique(2))));
    }

    #[test]
    fn tables_are_bounded() {
        let mut non_members = NonMembers::default();
        let now = Instant::now();
        for uid in 0..10_000 {
            let node = UniqueAddress::new(unique(1).address().clone(), Uid::new(uid));
            if non_members.handle_claim(now, CLUSTER, 1, pdu_from(node.clone())) && uid % 2 == 0 {
                non_members.handle_answer(now, &answer(node.clone(), 1));
            }
            non_members.admit(now, &node);
        }
        assert_eq!(non_members.claims.len(), MAX_CLAIMS);
        assert!(non_members.proven.len() <= MAX_PROOFS);
        assert!(non_members.admitted.len() <= MAX_MEMBERS);
    }
}
