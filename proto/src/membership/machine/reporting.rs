//! State reporting: cluster snapshots for applications, and explanations for operators.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use super::{Membership, Phase};
use crate::address::UniqueAddress;
use crate::diagnostic::{Code, Diagnostic, Subject};
use crate::membership::convergence::Perspective;
use crate::membership::downing::Cause;
use crate::membership::explain::{
    Accusation, AccusationEffect, Explanation, Forecast, JoinProgress, LostDataCentre, WaitReason,
    Waiting, seconds,
};
use crate::membership::failover::FailoverStatus;
use crate::membership::leader;
use crate::membership::member::{Member, MemberStatus};
use crate::membership::state::{ClusterState, Convergence, StateParts};

impl Membership {
    /// Returns a snapshot of the cluster as seen by this node. The snapshot is built once per state
    /// change and is cheap to clone.
    #[must_use]
    pub fn state(&self) -> ClusterState {
        self.snapshot.get_or_init(|| self.take_snapshot()).clone()
    }

    /// Explains the current state of the cluster, including the reasons for any delays.
    #[must_use]
    pub fn explain(&self, now: Instant) -> Explanation {
        let view = self.perspective();
        let blockers = view.obstacles();
        let joining = self.joiner.progress(now);
        let refusal = self.refused.get(&self.own).filter(|record| {
            self.is_still_refused(now) && !self.joiner.is_refusal_resolved(now, record.by.address())
        });
        let refused = refusal.map(|record| (record.by.clone(), record.reason.clone()));
        let shortfall = self.settings.minimum.shortfall(&self.gossip);
        let waiting = self.waiting_members(&view);
        let mut reported = self.probation_diagnostics(now);
        let delays = self.describe_join_delays(now, joining.as_ref().filter(|_| refused.is_none()));
        let self_address = self.own.address();
        reported.extend(
            delays.iter().map(|text| Diagnostic::new(Code::NodeNotJoined, self_address, text)),
        );
        reported.extend(self.fragility_diagnostic(now, &view));
        if let Some(message) = self.describe_unconfirmed(now) {
            reported.push(cluster_diagnostic(Code::ClusterFormationBlocked, &message));
        }
        if self.is_member() && self.may_be_removed() {
            let message = "the process was paused, and may have been removed meanwhile; it admits \
                 no new members until half of the members that it monitors have answered";
            reported.push(Diagnostic::new(Code::NodePaused, self_address, message));
        }
        let is_handing_off =
            self.phase == Phase::Exiting && self.termination.handoff_done_at.is_none();
        if is_handing_off && !blockers.unreachable.is_empty() {
            reported.push(Diagnostic::new(Code::NodeExiting, self_address, EXITING_MESSAGE));
        }
        reported.extend(
            shortfall
                .as_ref()
                .and_then(|shortfall| self.below_minimum_diagnostic(shortfall, &waiting)),
        );
        Explanation {
            own: self.own.clone(),
            phase: self.phase,
            cluster: self.cluster,
            leader: leader::leader(&view).cloned(),
            members: self.gossip.member_count(),
            joining,
            awaited_nodes: self.joiner.awaited_nodes(now),
            failover: FailoverStatus::default(),
            cannot_heal: self.describe_succession_obstacle(),
            silent: Vec::new(),
            unheard: Vec::new(),
            unproven: Vec::new(),
            refused,
            islands: self.other_clusters(now),
            not_seen: blockers.not_seen.into_iter().cloned().collect(),
            is_recording_change: self.is_recording_change(),
            unreachable_data_centres: self.unreachable_data_centres(),
            accusations: self.unreachability_reports(&blockers.unreachable),
            cross_centre_outcomes: self.cross_centre_outcomes(),
            turned_away: self.refused_joiners(now),
            setting_differences: self.settings_diffs(),
            shortfall,
            departed: self.exiting_confirmed.clone(),
            removed: self.gossip.shared_tombstones().clone(),
            missing: self.missing_members(now),
            waiting,
            // After an even split, the outcome is unknown until the lease request has been
            // answered.
            downing: self.forecast(now).filter(|_| self.downing.poll_lease_request().is_none()),
            refusals: self.refusals.clone(),
            remarks: reported.iter().map(Diagnostic::to_string).collect(),
            reported,
            link_errors: BTreeMap::new(),
            detection_time: self.detection_time(),
        }
    }

    /// Describes what else delays a node that is looking for its cluster. `progress` is `None`
    /// while members refuse the node, because the refusal is the more useful reason.
    fn describe_join_delays(&self, now: Instant, progress: Option<&JoinProgress>) -> Vec<String> {
        let mut messages = Vec::new();
        self.joiner.describe_uncounted(now, &mut messages);
        messages.extend(self.describe_uncounted(now));
        messages.extend(self.describe_awaited_voters(now));
        if let (Some(since), Phase::Joining) = (self.can_form_since, self.phase) {
            let time =
                seconds(self.formation_delay.saturating_sub(now.saturating_duration_since(since)));
            messages.push(format!(
                "enough nodes are present: this node forms a cluster in {time}, unless \
                     another node does so first"
            ));
        }
        let Some(progress) = progress else { return messages };
        let incompatible = self
            .joiner
            .describe_awaited_seeds(now)
            .or_else(|| self.joiner.describe_incompatible_seed(now));
        messages.extend(incompatible.or_else(|| self.joiner.describe_formation_delay(now)));
        let reaches_none = matches!(
            progress,
            JoinProgress::Returning { out_of_reach, .. } if out_of_reach.is_empty()
        );
        if reaches_none && !self.former_centres.is_empty() {
            messages.push(
                "enough members of each data centre are required, because each data centre can \
                 run independently"
                    .to_owned(),
            );
        }
        messages
    }

    /// Returns a diagnostic if the cluster would not survive the loss of a single member.
    fn fragility_diagnostic(&self, now: Instant, view: &Perspective<'_>) -> Option<Diagnostic> {
        if !self.is_member() || view.neighbours().nth(1).is_none() {
            return None;
        }
        let flaw = self.downing.describe_misconfiguration(&self.downing_view(now))?;
        let message = format!("losing a single member would down all members: {flaw}");
        Some(cluster_diagnostic(Code::ClusterFragile, &message))
    }

    /// Returns a diagnostic for a cluster below its minimum size. Returns `None` if a member is
    /// waiting for the minimum, because the waiting member already has a diagnostic.
    fn below_minimum_diagnostic(&self, shortfall: &str, waiting: &[Waiting]) -> Option<Diagnostic> {
        let is_reported = waiting.iter().any(|entry| entry.reason == WaitReason::TooFewMembers);
        let is_up =
            self.gossip.member(&self.own).is_some_and(|member| member.status() == MemberStatus::Up);
        (is_up && self.is_member() && !is_reported).then(|| {
            cluster_diagnostic(Code::ClusterBelowMinimum, BELOW_MINIMUM_MESSAGE)
                .with_detail(shortfall)
        })
    }

    fn take_snapshot(&self) -> ClusterState {
        let view = self.perspective();
        let is_converged = self.cluster.is_some() && view.is_converged();
        let lost = self.gossip.reachability().unreachable_from(&self.own);
        let mut unreachable_centres = BTreeSet::new();
        unreachable_centres.extend(self.reported.unreachable_centres.keys().cloned());
        let mut unreachable = self.unreachable();
        for node in &self.reported.silent_members {
            unreachable.insert(node.clone());
        }
        ClusterState::new(StateParts {
            self_node: self.own.clone(),
            cluster: self.cluster,
            members: self.gossip.members().cloned().collect(),
            unreachable,
            locally_unreachable: lost.into_iter().cloned().collect(),
            unreachable_centres,
            leader: leader::leader(&view).cloned(),
            seen: self.gossip.seen().cloned().collect(),
            convergence: if is_converged { Convergence::Reached } else { Convergence::Pending },
        })
    }

    fn unreachable_data_centres(&self) -> Vec<LostDataCentre> {
        let mut centres = Vec::new();
        for (name, observers) in &self.reported.unreachable_centres {
            let mut members = 0;
            let mut addresses = Vec::new();
            for member in self.gossip.members() {
                if member.profile().data_centre() == name {
                    members += 1;
                    if member.status() != MemberStatus::Down {
                        addresses.push(member.node().address().clone());
                    }
                }
            }
            let name = name.clone();
            let observers = observers.iter().cloned().collect();
            centres.push(LostDataCentre { name, members, observers, addresses });
        }
        centres
    }

    fn unreachability_reports(&self, blocking: &[&UniqueAddress]) -> Vec<Accusation> {
        let reachability = self.gossip.reachability();
        let accusation = |subject: &UniqueAddress| Accusation {
            subject: subject.clone(),
            status: reachability.aggregate(subject),
            observers: reachability.observers_of(subject).into_iter().cloned().collect(),
            effect: if blocking.contains(&subject) {
                AccusationEffect::Blocks
            } else {
                AccusationEffect::Harmless
            },
        };
        reachability.all_unreachable().into_iter().map(accusation).collect()
    }

    fn waiting_members(&self, view: &Perspective<'_>) -> Vec<Waiting> {
        let entering = self.gossip.members().filter(|member| member.status().is_entering());
        let is_converged = view.is_converged();
        let has_enough = self.settings.minimum.is_met(&self.gossip);
        let waiting = |member: &Member| {
            let reason = if member.profile().data_centre() != view.data_centre {
                WaitReason::OtherDataCentre
            } else if !has_enough {
                WaitReason::TooFewMembers
            } else if !is_converged {
                WaitReason::NotConverged
            } else {
                WaitReason::Leader(leader::leader(view).cloned())
            };
            Waiting { node: member.node().clone(), status: member.status(), reason }
        };
        entering.map(waiting).collect()
    }

    pub(super) fn forecast(&self, now: Instant) -> Option<Forecast> {
        let forecast = if self.is_view_stale {
            self.downing.forecast_with(now, &self.downing_view(now))
        } else {
            self.downing.forecast()
        };
        let (deadline, verdict) = forecast
            .filter(|(_, verdict)| self.is_member() && !self.is_pointless_self_down(verdict))?;
        let by = match verdict.cause {
            Cause::Unstable => None,
            Cause::Stable | Cause::Quarantined => leader::leader(&self.perspective()).cloned(),
        };
        let due_in = deadline.saturating_duration_since(now);
        let decision = verdict.decision;
        let cause = verdict.cause;
        let nodes = verdict.nodes;
        Some(Forecast { due_in, decision, cause, nodes, by })
    }
}

fn cluster_diagnostic(code: Code, message: &str) -> Diagnostic {
    Diagnostic::new(code, Subject::cluster(), message)
}

const EXITING_MESSAGE: &str = "leaves without waiting for downing, once its handoff has finished \
     or timed out (`cluster.leave_timeout`, or the shutdown deadline)";
const BELOW_MINIMUM_MESSAGE: &str = "the cluster is smaller than this node's `minimum` setting: \
     if the leader has the same setting, a restarted member does not become Up until there are \
     enough members";
