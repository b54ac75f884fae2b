//! Replies from contacted nodes, and the join requests that follow from them.

use std::time::Instant;

use super::{JoinStep, Joiner, Stage};
use crate::address::{Address, UniqueAddress};
use crate::membership::cluster_id::ClusterId;
use crate::membership::discovery_responses::{Answer, DiscoveryResponses};
use crate::membership::event::JoinRefusal;
use crate::membership::rejoin_state::FormationGroup;
use crate::membership::summary::{ClusterSummary, MAX_CONTACTS};

/// The maximum number of nodes tracked as having different settings.
const MAX_INCOMPATIBLE_NODES: usize = 1_024;

impl Joiner {
    /// Records a cluster summary received from a member or from a node that reaches a member, and
    /// contacts the newly listed members.
    pub(in crate::membership) fn handle_summary(
        &mut self,
        now: Instant,
        from: &Address,
        summary: ClusterSummary,
    ) {
        let previous = self.targets();
        self.answers_mut().handle_summary_from(now, from, summary);
        if let Stage::Asking { .. } = self.stage {
            let new = self.targets().into_iter().filter(|address| !previous.contains(address));
            self.steps.extend(new.map(JoinStep::SendInitJoin));
        }
    }

    /// Handles a reply stating that the sender was in `cluster`, is now in no cluster, and is
    /// trying to rejoin.
    pub(in crate::membership) fn handle_rejoining_reply(
        &mut self,
        now: Instant,
        from: &UniqueAddress,
        cluster: ClusterId,
    ) {
        if self.has_formation_command {
            return self.handle_nack(now, from);
        }
        // A cluster existed, and may still be running.
        self.cluster_seen_at = Some(now);
        self.is_blocked_by_rejoiner = true;
        self.record_reply(now, from, Answer::Rejoining(cluster));
    }

    /// Asks a member that has contacted this node for admission.
    pub(in crate::membership) fn handle_contact(&mut self, address: &Address) {
        if let Stage::Asking { .. } = self.stage {
            self.steps.push_back(JoinStep::SendInitJoin(address.clone()));
            self.contacts.retain(|known| known != address);
            self.contacts.push_back(address.clone());
            if self.contacts.len() > MAX_CONTACTS {
                self.contacts.pop_front();
            }
        }
    }

    /// Handles a member's offer of admission.
    pub(in crate::membership) fn handle_ack(
        &mut self,
        now: Instant,
        from: &UniqueAddress,
        cluster: ClusterId,
    ) {
        if let Stage::Asking { .. } = self.stage {
            self.consume_formation_command();
            (self.cluster_seen_at, self.invited_at, self.is_refused_for_settings) =
                (Some(now), Some(now), false);
            if self.answers_mut().should_request_summary(cluster) {
                self.steps.push_back(JoinStep::SendInitJoin(from.address().clone()));
            } else {
                self.record_reply(now, from, Answer::Member(from.clone(), cluster));
            }
        }
    }

    /// Handles a member's refusal. A refusal shows that a cluster exists, and the cluster is asked
    /// again in each round.
    ///
    /// A member that knows this node only through the member's own seeds may belong to a
    /// permanently separate cluster, so its refusal does not block formation.
    pub(in crate::membership) fn handle_refused(
        &mut self,
        now: Instant,
        by: &UniqueAddress,
        reason: &JoinRefusal,
    ) {
        if !self.is_contacting(by.address()) || !self.may_block_formation(by.address()) {
            return;
        }
        self.consume_formation_command();
        self.cluster_seen_at = Some(now);
        self.is_refused_for_settings |= matches!(reason, JoinRefusal::Settings { .. });
        self.record_reply(now, by, Answer::Refusing);
        if let Stage::Asking { non_members, .. } = &mut self.stage {
            non_members.remove(by.address());
        }
    }

    /// Records whether the settings of another joining node match this node's settings.
    pub(in crate::membership) fn handle_settings(
        &mut self,
        node: &Address,
        is_compatible: bool,
        settings_diff: Option<String>,
    ) {
        if is_compatible {
            self.incompatible.remove(node);
        } else if self.is_contacting(node) && self.incompatible.len() < MAX_INCOMPATIBLE_NODES {
            self.incompatible.insert(node.clone());
        }
        if self.incompatible.first() == Some(node) {
            self.settings_diff = settings_diff.map(|diff| (node.clone(), diff));
        }
    }

    /// Handles a seed's reply that the seed is not a member.
    pub(in crate::membership) fn handle_nack(&mut self, now: Instant, from: &UniqueAddress) {
        self.record_reply(now, from, Answer::Unjoined);
        match &mut self.stage {
            Stage::Idle => {}
            Stage::Asking { non_members, .. } => {
                if self.seeds.contains(from.address()) {
                    non_members.insert(from.address().clone());
                }
                self.form_if_alone(now);
            }
            Stage::Requested { member, .. } => {
                if member.address() == from.address() {
                    // A rejected `Join` does not reveal whether the sender counts toward forming a
                    // cluster.
                    self.answers_mut().clear_answers();
                    self.restart_search(now);
                }
            }
        }
    }

    /// Records that a node has ended gracefully.
    pub(in crate::membership) fn handle_goodbye(&mut self, now: Instant, node: &UniqueAddress) {
        self.answers_mut().handle_goodbye(node);
        if self.pending_join().is_some_and(|(member, _)| member == node) {
            // The member will never answer, so ask the others without waiting for the timeout.
            self.handle_nack(now, node);
        }
    }

    /// Returns whether another joining node has different settings from this node.
    pub(in crate::membership) fn has_incompatible_peer(&self) -> bool {
        !self.incompatible.is_empty()
    }

    /// Returns the summary of a cluster that this node can reach but has not joined yet.
    pub(in crate::membership) fn reachable_summary(&self, now: Instant) -> Option<&ClusterSummary> {
        self.answers().reachable_summary(now)
    }

    /// Returns whether the node `by`, which refused this node, is no longer in a cluster, and no
    /// other member still refuses this node.
    pub(in crate::membership) fn is_refusal_resolved(&self, now: Instant, by: &Address) -> bool {
        let mut is_resolved = false;
        for (_, node, answer) in self.answers().unexpired(now) {
            match answer {
                Answer::Refusing => return false,
                Answer::Unjoined | Answer::Rejoining(_) => is_resolved |= node == by,
                Answer::Member(..) => {}
            }
        }
        is_resolved
    }

    /// Returns whether `node` has recently sent a reply of any kind.
    pub(in crate::membership) fn has_recent_reply(&self, now: Instant, node: &Address) -> bool {
        self.answers().has_answered(now, node)
    }

    /// Returns whether this node is rejoining and is contacting `node` without a recent reply.
    pub(in crate::membership) fn is_awaiting_reply(&self, now: Instant, node: &Address) -> bool {
        let is_asking = self.rejoin.is_some() && matches!(self.stage, Stage::Asking { .. });
        is_asking && self.is_contacting(node) && !self.has_recent_reply(now, node)
    }

    /// Returns the replies received during the search.
    pub(super) fn answers(&self) -> &DiscoveryResponses {
        self.rejoin.as_ref().map_or(&self.answers, |rejoin| &rejoin.answers)
    }

    pub(super) fn answers_mut(&mut self) -> &mut DiscoveryResponses {
        match &mut self.rejoin {
            Some(rejoin) => &mut rejoin.answers,
            None => &mut self.answers,
        }
    }

    /// Joins a cluster, or proposes a replacement cluster as a former member, if the replies so far
    /// allow.
    pub(super) fn join_if_possible(&mut self, now: Instant) {
        let Stage::Asking { .. } = self.stage else { return };
        let rejoin = self.rejoin.as_ref();
        if let Some((member, cluster)) = self.answers().join_target(now) {
            self.request_join(now, member, cluster);
        } else if let Some(rejoin) = rejoin {
            let mut group = rejoin.formation_group(now, &self.seeds).unwrap_or_default();
            group.excluded.retain(|node| !self.incompatible.contains(node));
            if self.uses_members_file() {
                for node in &self.incompatible {
                    group.nodes.remove(node);
                }
            }
            // A members file may be outdated, so the file cannot override a refusal. A seed with
            // different settings does not count toward formation, but its reply still shows that
            // the seed is in no cluster.
            let is_incompatible =
                |seed| self.incompatible.contains(seed) && self.has_recent_reply(now, seed);
            let misses_seed =
                self.seeds.iter().any(|seed| !group.nodes.contains(seed) && !is_incompatible(seed));
            if self.uses_members_file()
                && (self.has_auth_failure || self.is_refused_for_settings && misses_seed)
            {
                group = FormationGroup::default();
            }
            self.steps.push_back(JoinStep::FormReplacement(group));
        }
    }

    fn record_reply(&mut self, now: Instant, from: &UniqueAddress, answer: Answer) {
        self.answers_mut().handle_answer(now, from.address(), answer);
        self.join_if_possible(now);
    }

    fn request_join(&mut self, now: Instant, member: UniqueAddress, cluster: ClusterId) {
        self.steps.push_back(JoinStep::SendJoin(member.clone(), cluster));
        self.stage =
            Stage::Requested { member, cluster, since: now, next: self.next_round_at(now) };
    }
}
