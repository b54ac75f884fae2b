//! Verification of non-members: [`Strangers`] tracks the nodes that are not in this node's member
//! list.
//!
//! A stranger that claims to be a member, of this cluster or another, must prove the claim by
//! answering a challenge. Only the node running at the stranger's address receives the challenge,
//! and only a member of the claimed cluster can answer:
//!
//! ```text
//!   stranger                                    this node
//!      |--- Card, Offer, … of cluster B -------->|  waits
//!      |<-- Heartbeat of cluster B, number n ----|
//!      |--- HeartbeatReply n ------------------->|  is taken, and so is what follows
//! ```
//!
//! Members of every version answer a heartbeat for their cluster from any sender. The exception is
//! that members of the first version do not answer a sender that they have removed.

use std::mem::discriminant;
use std::time::{Duration, Instant};

use litemap::LiteMap;

use super::card::Card;
use super::cluster_id::ClusterId;
use super::gossip::MAX_MEMBERS;
use super::pdu::{Beat, MembershipPdu};
use crate::address::UniqueAddress;

/// The membership claims and proofs of nodes that are not members.
#[derive(Debug, Default)]
pub(super) struct Strangers {
    claims: LiteMap<UniqueAddress, Claim>,
    /// The nodes that have proved their membership, with the cluster and the time of the proof.
    proven: LiteMap<UniqueAddress, (ClusterId, Instant)>,
    /// The nodes that were offered admission, with the time of the offer.
    admitted: LiteMap<UniqueAddress, Instant>,
    /// Members' second-hand reports of other clusters, which the reported clusters have yet to
    /// confirm.
    hearsay: LiteMap<ClusterId, (Card, Instant)>,
}

/// A node's unverified claim to be a member of a cluster, with the challenge number that the node
/// must echo.
#[derive(Debug)]
struct Claim {
    cluster: ClusterId,
    number: u64,
    since: Instant,
    /// The buffered PDUs: the latest of each kind, in the order in which the kinds first arrived.
    waiting: Vec<MembershipPdu>,
}

impl Strangers {
    /// Buffers `pdu` until its sender has proved to be a member of `cluster`.
    ///
    /// Returns whether to send the challenge `number`. Returns `false` while an earlier challenge
    /// has not timed out, or if too many claims are pending.
    pub(super) fn handle_claim(
        &mut self,
        now: Instant,
        (cluster, number): (ClusterId, u64),
        pdu: MembershipPdu,
    ) -> bool {
        self.claims.retain(|_, claim| now < claim.since + PATIENCE);
        let from = pdu.sender().clone();
        if let Some(claim) = self.claims.get_mut(&from).filter(|claim| claim.cluster == cluster) {
            claim.keep(pdu);
            return false;
        }
        let has_room = self.claims.len() < MOST_CLAIMS || self.claims.contains_key(&from);
        if has_room {
            let claim = Claim { cluster, number, since: now, waiting: vec![pdu] };
            self.claims.insert(from, claim);
        }
        has_room
    }

    /// Handles the reply to a challenge and returns the buffered PDUs. Returns no PDUs if `beat`
    /// does not match a pending challenge.
    pub(super) fn handle_answer(&mut self, now: Instant, beat: &Beat) -> Vec<MembershipPdu> {
        let is_it = |claim: &Claim| claim.cluster == beat.cluster && claim.number == beat.sequence;
        if !self.claims.get(&beat.from).is_some_and(is_it) {
            return Vec::new();
        }
        self.proven.retain(|_, (_, at)| now < *at + PROOF_HOLDS);
        if self.proven.len() < MOST_PROVEN {
            self.proven.insert(beat.from.clone(), (beat.cluster, now));
        }
        self.claims.remove(&beat.from).map(|claim| claim.waiting).unwrap_or_default()
    }

    /// Returns whether `node` has recently proved to be a member of `cluster`.
    pub(super) fn is_in(&self, now: Instant, node: &UniqueAddress, cluster: ClusterId) -> bool {
        let proven = self.proven.get(node);
        proven.is_some_and(|(its, at)| *its == cluster && now < *at + PROOF_HOLDS)
    }

    /// Records that `node` was offered admission.
    pub(super) fn admit(&mut self, now: Instant, node: &UniqueAddress) {
        if self.admitted.len() >= MAX_MEMBERS {
            self.admitted.retain(|_, at| now < *at + ADMISSION_HOLDS);
        }
        if self.admitted.len() >= MAX_MEMBERS {
            // A node that is forgotten here will ask for admission again.
            self.admitted.clear();
        }
        self.admitted.insert(node.clone(), now);
    }

    /// Returns whether `node` holds an unexpired offer of admission.
    pub(super) fn is_admitted(&self, now: Instant, node: &UniqueAddress) -> bool {
        self.admitted.get(node).is_some_and(|at| now < *at + ADMISSION_HOLDS)
    }

    /// Records a member's report of another cluster. Returns whether a query to the reported
    /// cluster is due.
    pub(super) fn handle_hearsay(&mut self, now: Instant, card: Card) -> bool {
        self.hearsay.retain(|_, (_, at)| now < *at + HEARSAY_HOLDS);
        let known = self.hearsay.get(&card.cluster);
        let is_due = match known {
            Some((_, at)) => now >= *at + HEARSAY_PAUSE,
            None => self.hearsay.len() < MOST_HEARSAY,
        };
        if is_due {
            self.hearsay.insert(card.cluster, (card, now));
        }
        is_due
    }

    /// Returns the summaries of other clusters that members have reported.
    pub(super) fn hearsay(&self) -> impl Iterator<Item = &Card> {
        self.hearsay.values().map(|(card, _)| card)
    }
}

impl Claim {
    fn keep(&mut self, pdu: MembershipPdu) {
        let kind = discriminant(&pdu);
        match self.waiting.iter_mut().find(|waiting| discriminant(*waiting) == kind) {
            Some(earlier) => *earlier = pdu,
            None => self.waiting.push(pdu),
        }
    }
}

/// The timeout for answering a challenge, and thus the time for which a claim is buffered. Equal to
/// the validity of an offer.
const PATIENCE: Duration = Duration::from_secs(3);
/// The maximum number of nodes with a pending claim.
const MOST_CLAIMS: usize = 32;
/// How long a proof stays valid. A cluster merge takes less time.
const PROOF_HOLDS: Duration = Duration::from_secs(10);
/// The maximum number of cached proofs. Further nodes must repeat the proof each time.
const MOST_PROVEN: usize = 256;
/// How long a node that was offered admission has to join or to ask again.
const ADMISSION_HOLDS: Duration = Duration::from_secs(60);
/// The minimum interval between queries to a cluster that members have reported.
const HEARSAY_PAUSE: Duration = Duration::from_secs(1);
/// How long a report of another cluster is retained: the maximum duration of a dial.
const HEARSAY_HOLDS: Duration = Duration::from_secs(30);
/// The maximum number of reported clusters retained at a time.
const MOST_HEARSAY: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::address::Uid;
    use crate::membership::tests::unique;

    const CLUSTER: ClusterId = ClusterId::new(7);

    fn word(from: UniqueAddress) -> MembershipPdu {
        MembershipPdu::InitJoinNack { from }
    }

    fn answer(from: UniqueAddress, sequence: u64) -> Beat {
        Beat { from, cluster: CLUSTER, sequence }
    }

    #[test]
    fn a_claim_waits_for_its_own_number_and_not_for_ever() {
        let (mut strangers, now) = (Strangers::default(), Instant::now());
        assert!(strangers.handle_claim(now, (CLUSTER, 1), word(unique(1))));
        assert!(!strangers.handle_claim(now, (CLUSTER, 2), word(unique(1))));
        assert!(strangers.handle_answer(now, &answer(unique(1), 2)).is_empty());
        assert!(strangers.handle_answer(now, &answer(unique(2), 1)).is_empty());
        assert!(!strangers.is_in(now, &unique(1), CLUSTER));
        assert_eq!(strangers.handle_answer(now, &answer(unique(1), 1)), [word(unique(1))]);
        assert!(strangers.is_in(now, &unique(1), CLUSTER));
        assert!(!strangers.is_in(now, &unique(1), ClusterId::new(8)));
        assert!(!strangers.is_in(now + PROOF_HOLDS, &unique(1), CLUSTER));
        let later = now + PATIENCE;
        assert!(strangers.handle_claim(now, (CLUSTER, 1), word(unique(2))));
        assert!(strangers.handle_claim(later, (CLUSTER, 3), word(unique(2))));
    }

    #[test]
    fn however_many_there_are_they_have_a_bounded_room() {
        let (mut strangers, now) = (Strangers::default(), Instant::now());
        for uid in 0..10_000 {
            let node = UniqueAddress::new(unique(1).address().clone(), Uid::new(uid));
            if strangers.handle_claim(now, (CLUSTER, 1), word(node.clone())) && uid % 2 == 0 {
                strangers.handle_answer(now, &answer(node.clone(), 1));
            }
            strangers.admit(now, &node);
        }
        assert_eq!(strangers.claims.len(), MOST_CLAIMS);
        assert!(strangers.proven.len() <= MOST_PROVEN);
        assert!(strangers.admitted.len() <= MAX_MEMBERS);
    }
}
