//! Rejoining: [`RejoinState`] is the state of a node whose membership has ended and that remembers
//! the former members.
//!
//! The node queries its seeds and the former members. The node joins a cluster only if the contacts
//! named by the cluster are reachable, because the node would otherwise be downed again.
//!
//! Silence does not prove that no cluster exists. The node may form a new cluster only together
//! with former members that report being in no cluster, and only if this group would have won the
//! downing decision. A silent node may be in a cluster, so silent nodes get a grace period from the
//! moment when the group becomes sufficient: the network may have healed just then. Even a node
//! outside any cluster can show that a cluster exists, because a node that reaches a member
//! forwards the summary of the member's cluster.
//!
//! The following nodes do not count toward the group:
//!
//! - A node that was downed after this node had gone, because the other node must follow a more
//!   recent downing decision.
//! - A restarted node that remembers the cluster without this node, unless this node has restarted
//!   too. When nodes were stopped one after another, the nodes stopped earlier need the nodes
//!   stopped later.
//! - A node with different settings, which the cluster would not admit.
//!
//! Nodes can exclude each other, so that no group is ever sufficient. The first two kinds therefore
//! count as a last resort, once every former member and every seed is known to be in no cluster.
//!
//! Among the nodes that rejoin together, the node with the lowest address forms the cluster. That
//! node may remember a membership for which the group is not sufficient; the next node then takes
//! over.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::cluster_id::ClusterId;
use super::discovery_responses::{Answer, DiscoveryResponses};
use crate::address::Address;

/// The state of a node that is trying to rejoin.
#[derive(Debug, Clone)]
pub(super) struct RejoinState {
    self_address: Address,
    /// The node's former cluster.
    cluster: ClusterId,
    /// The addresses of the former cluster's members.
    former: BTreeSet<Address>,
    /// How long a peer has to answer, and how long an answer stays valid.
    answer_timeout: Duration,
    /// Whether the node knows the former cluster only from before a restart.
    pub(super) is_remembered: bool,
    pub(super) answers: DiscoveryResponses,
    /// The voters that this node or a contacted node remembers. They are asked, but not awaited.
    pub(super) referred: BTreeSet<Address>,
}

/// The group of nodes with which this node may form a cluster, provided that the group is
/// sufficient.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct FormationGroup {
    /// The nodes that are in no cluster, including this node.
    pub(super) nodes: BTreeSet<Address>,
    /// The number of nodes in the group that take precedence over this node in forming the cluster.
    pub(super) rank: u32,
    /// The grace period for further answers; zero if no answer is outstanding.
    pub(super) grace_period: Duration,
    /// The nodes that are in no cluster but do not count. Empty while any node is silent.
    pub(super) excluded: BTreeSet<Address>,
}

impl FormationGroup {
    /// Adds the excluded nodes, which first get their turns to form a cluster by the normal rules.
    pub(super) fn admit_excluded(&mut self, own: &Address) {
        let lower = self.excluded.iter().filter(|node| *node < own).count();
        self.rank = self.rank.saturating_add(u32::try_from(lower + 1).unwrap_or(u32::MAX));
        self.nodes.append(&mut self.excluded);
    }
}

impl RejoinState {
    /// Creates the state of a node that was in `cluster` together with the members `former`.
    /// Answers stay valid for `answer_timeout`.
    pub(super) fn new(
        self_address: Address,
        cluster: ClusterId,
        former: BTreeSet<Address>,
        answer_timeout: Duration,
    ) -> Self {
        let answers = DiscoveryResponses::new(self_address.clone(), answer_timeout);
        let referred = BTreeSet::new();
        Self {
            self_address,
            cluster,
            former,
            answer_timeout,
            is_remembered: false,
            answers,
            referred,
        }
    }

    /// Returns the id of the former cluster.
    pub(super) fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Returns the addresses of the former cluster's members, excluding this node.
    pub(super) fn former(&self) -> impl Iterator<Item = &Address> {
        self.former.iter().filter(|address| **address != self.self_address)
    }

    /// Returns whether `node` was a member of the former cluster.
    pub(super) fn is_former(&self, node: &Address) -> bool {
        self.former.contains(node)
    }

    /// Returns the group of nodes that are in no cluster, or `None` if there is evidence of a
    /// running cluster.
    pub(super) fn formation_group(
        &self,
        now: Instant,
        seeds: &[Address],
    ) -> Option<FormationGroup> {
        if self.answers.cluster_assumed_for(now).is_some() {
            // A cluster was reported recently, and its members may be about to answer.
            return None;
        }
        let is_same_cluster = |cluster: &ClusterId| {
            [self.cluster, ClusterId::REMEMBERED_EXCLUDES_ASKER].contains(cluster)
        };
        // A node that was removed earlier does not count this node, and would not use its time slot
        // for forming the cluster.
        let takes_precedence = |address: &Address| {
            *address < self.self_address && (self.is_remembered || self.former.contains(address))
        };
        let mut nodes = BTreeSet::from([self.self_address.clone()]);
        let mut excluded = BTreeSet::new();
        let mut rank = 0;
        let mut grace_period = Duration::ZERO;
        for (_, address, answer) in self.answers.unexpired(now) {
            if matches!(answer, Answer::Rejoining(cluster) if *cluster != self.cluster) {
                // The peer comes from another cluster, and is querying members unknown to this
                // node.
                grace_period = self.answer_timeout / 2;
            }
            match answer {
                // A cluster exists.
                Answer::Member(..) | Answer::Refusing => return None,
                _ if self.excludes(answer) => {
                    excluded.insert(address.clone());
                    continue;
                }
                Answer::Rejoining(cluster)
                    if is_same_cluster(cluster) && takes_precedence(address) =>
                {
                    rank += 1;
                }
                Answer::Unjoined | Answer::Rejoining(_) => {}
            }
            nodes.insert(address.clone());
        }
        // Silent seeds count as well. A seed may be in a cluster. A seed may also remember an
        // earlier cluster, as after a staggered shutdown, and be forming a cluster that counts on
        // this node right now.
        let is_silent = |address: &Address| {
            *address != self.self_address && !self.answers.has_answered(now, address)
        };
        let any_silent = self.former.iter().any(is_silent) || seeds.iter().any(is_silent);
        let grace_period = if any_silent { self.answer_timeout } else { grace_period };
        excluded.retain(|_| !any_silent);
        Some(FormationGroup { nodes, rank, grace_period, excluded })
    }

    /// Returns whether a peer that gave `answer` must be excluded from the group.
    pub(super) fn excludes(&self, answer: &Answer) -> bool {
        *answer == Answer::Rejoining(ClusterId::EXCLUDES_ASKER)
            || *answer == Answer::Rejoining(ClusterId::REMEMBERED_EXCLUDES_ASKER)
                && !self.is_remembered
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::summary::{ClusterSummary, Stance};
    use crate::membership::tests::unique;

    const SECOND: Duration = Duration::from_secs(1);
    const OLD: ClusterId = ClusterId::new(7);
    const NEW: ClusterId = ClusterId::new(8);

    fn address(n: u16) -> Address {
        unique(n).address().clone()
    }

    /// Returns the state of node 2, whose former cluster consisted of nodes 1 to 5.
    fn rejoin_state() -> (RejoinState, Instant) {
        let former = (1..=5).map(address).collect();
        let now = Instant::now();
        (RejoinState::new(address(2), OLD, former, 3 * SECOND), now)
    }

    fn group(nodes: &[u16], rank: u32, grace_period: u32) -> Option<FormationGroup> {
        let nodes = nodes.iter().copied().map(address).collect();
        Some(FormationGroup {
            nodes,
            rank,
            grace_period: grace_period * SECOND,
            excluded: BTreeSet::new(),
        })
    }

    fn member(n: u16, cluster: ClusterId) -> Answer {
        Answer::Member(unique(n), cluster)
    }

    fn summary(cluster: ClusterId, size: u32, contacts: &[u16]) -> ClusterSummary {
        let contacts = contacts.iter().map(|n| address(*n)).collect();
        ClusterSummary { cluster, speaker: unique(1), size, contacts, stance: Stance::Ready }
    }

    #[test]
    fn previously_removed_node_takes_no_precedence() {
        let former = (2..=3).map(address).collect();
        let now = Instant::now();
        let mut node = RejoinState::new(address(2), OLD, former, 3 * SECOND);
        for other in [1, 3] {
            node.answers.handle_answer(now, &address(other), Answer::Rejoining(OLD));
        }
        assert_eq!(node.formation_group(now, &[]), group(&[1, 2, 3], 0, 0));
    }

    #[test]
    fn joins_only_when_all_contacts_are_reachable() {
        let (mut node, now) = rejoin_state();
        node.answers.handle_summary(now, summary(NEW, 3, &[1, 2, 3]));
        node.answers.handle_answer(now, &address(3), member(3, NEW));
        assert_eq!(node.answers.join_target(now), None);
        assert_eq!(node.answers.unreached_contacts(now), BTreeSet::from([&address(1)]));
        node.answers.handle_answer(now, &address(1), member(1, NEW));
        assert!(node.answers.join_target(now).is_some_and(|(_, cluster)| cluster == NEW));
        assert_eq!(node.answers.join_target(now + 3 * SECOND), None, "the answers have expired");
    }

    #[test]
    fn answer_of_v1_member_suffices_without_summary() {
        let (mut node, now) = rejoin_state();
        assert!(node.answers.should_request_summary(OLD));
        node.answers.handle_answer(now, &address(4), member(4, OLD));
        assert_eq!(node.answers.join_target(now), Some((unique(4), OLD)));
    }

    #[test]
    fn joins_largest_cluster() {
        let (mut node, now) = rejoin_state();
        for (n, cluster, size) in [(3, OLD, 1), (4, NEW, 2), (5, ClusterId::new(9), 1)] {
            node.answers.handle_summary(now, summary(cluster, size, &[n]));
            node.answers.handle_answer(now, &address(n), member(n, cluster));
        }
        assert_eq!(node.answers.join_target(now), Some((unique(4), NEW)));
    }

    #[test]
    fn summary_from_member_overrides_summary_from_non_member() {
        let (mut node, now) = rejoin_state();
        let outdated = summary(OLD, 4, &[1, 3, 4, 5]);
        let current = summary(OLD, 2, &[3, 4]);
        let current = ClusterSummary { speaker: unique(3), ..current };
        // Node 5 is a restarted former member, and has since received the outdated summary from
        // this node.
        node.answers.handle_summary_from(now, &address(5), outdated.clone());
        for second in 1..=10 {
            let now = now + SECOND * second;
            node.answers.handle_answer(now, &address(5), Answer::Unjoined);
            node.answers.handle_summary_from(now, &address(5), outdated.clone());
            for n in [3, 4] {
                node.answers.handle_summary_from(now, &address(n), current.clone());
                node.answers.handle_answer(now, &address(n), member(n, OLD));
            }
        }
        assert!(node.answers.join_target(now + 10 * SECOND).is_some());
    }

    #[test]
    fn joins_larger_side_of_split_cluster() {
        let (mut node, now) = rejoin_state();
        let smaller = ClusterSummary { speaker: unique(4), ..summary(OLD, 1, &[4]) };
        for summary in [smaller.clone(), summary(OLD, 2, &[1, 3]), smaller] {
            node.answers.handle_summary(now, summary);
        }
        for n in [1, 4] {
            node.answers.handle_answer(now, &address(n), member(n, OLD));
            assert_eq!(
                node.answers.join_target(now),
                None,
                "a contact of the larger side has not answered"
            );
        }
        node.answers.handle_answer(now, &address(3), member(3, OLD));
        assert!(node.answers.join_target(now).is_some_and(|(member, _)| member != unique(4)));
    }

    #[test]
    fn summary_without_a_member_that_has_left_replaces_the_larger_summary() {
        let (mut node, now) = rejoin_state();
        node.answers.handle_summary(now, summary(OLD, 3, &[1, 3, 4]));
        let current = ClusterSummary { speaker: unique(3), ..summary(OLD, 2, &[3, 4]) };
        node.answers.handle_summary(now, current);
        for n in [3, 4] {
            node.answers.handle_answer(now, &address(n), member(n, OLD));
        }
        assert!(node.answers.join_target(now).is_some());
    }

    #[test]
    fn forwards_summary_only_of_reachable_cluster() {
        let (mut node, now) = rejoin_state();
        node.answers.handle_summary(now, summary(NEW, 2, &[1, 3]));
        assert_eq!(node.answers.reachable_summary(now), None);
        node.answers.handle_answer(now, &address(1), member(1, NEW));
        assert!(node.answers.reachable_summary(now).is_some_and(|summary| summary.cluster == NEW));
        assert_eq!(
            node.answers.reachable_summary(now + 3 * SECOND),
            None,
            "the cluster may no longer exist"
        );
    }

    #[test]
    fn forwarded_summary_blocks_formation_and_keeps_known_contacts() {
        let (mut node, now) = rejoin_state();
        node.answers.handle_summary_from(now, &address(3), summary(NEW, 2, &[1, 3]));
        let later = now + 2 * SECOND;
        node.answers.handle_summary_from(later, &address(4), summary(NEW, 1, &[1]));
        assert_eq!(node.answers.unreached_contacts(later), [1, 3].map(address).iter().collect());
        assert_eq!(node.formation_group(now + 7 * SECOND, &[]), None);
        assert!(node.formation_group(now + 8 * SECOND, &[]).is_some());
    }

    #[test]
    fn silent_nodes_get_grace_period() {
        let (mut node, now) = rejoin_state();
        for n in [3, 4] {
            node.answers.handle_answer(now, &address(n), Answer::Unjoined);
        }
        assert_eq!(node.formation_group(now, &[]), group(&[2, 3, 4], 0, 3));
        for n in [1, 5] {
            node.answers.handle_answer(now, &address(n), Answer::Unjoined);
        }
        assert_eq!(node.formation_group(now, &[]), group(&[1, 2, 3, 4, 5], 0, 0));
        assert_eq!(node.formation_group(now, &[address(6)]), group(&[1, 2, 3, 4, 5], 0, 3));
        node.answers.handle_answer(now, &address(5), Answer::Refusing);
        assert_eq!(node.formation_group(now, &[]), None);
    }

    #[test]
    fn lowest_rejoining_node_forms_cluster_only_if_none_exists() {
        let (mut node, now) = rejoin_state();
        node.answers.handle_answer(now, &address(1), Answer::Unjoined);
        node.answers.handle_answer(now, &address(3), Answer::Rejoining(OLD));
        assert_eq!(node.formation_group(now, &[]), group(&[1, 2, 3], 0, 3));
        let mut with_first = node.clone();
        with_first.answers.handle_answer(now, &address(1), Answer::Rejoining(OLD));
        assert_eq!(with_first.formation_group(now, &[]), group(&[1, 2, 3], 1, 3));
        let mut with_summary = node.clone();
        with_summary.answers.handle_summary(now, summary(NEW, 3, &[1]));
        assert_eq!(
            with_summary.formation_group(now, &[]),
            None,
            "the node was redirected to that cluster"
        );
        node.answers.handle_answer(now, &address(4), member(4, NEW));
        assert_eq!(node.formation_group(now, &[]), None);
    }
}
