//! Reports on the progress of the search, and on the nodes that the joiner waits for.

use std::time::Instant;

use super::{Joiner, Stage};
use crate::address::Address;
use crate::membership::discovery_responses::Answer;
use crate::membership::explain::{JoinProgress, describe_uncounted, list, seconds};
use crate::membership::machine::FormationRule;
use crate::membership::sets::set_of;

impl Joiner {
    /// Returns the progress of the search, or `None` if no search is running.
    pub(in crate::membership) fn progress(&self, now: Instant) -> Option<JoinProgress> {
        let time_until = |deadline: Instant| deadline.saturating_duration_since(now);
        match &self.stage {
            Stage::Idle => None,
            Stage::Asking { .. } if self.rejoin.is_some() => {
                let rejoin = self.rejoin.as_ref()?;
                // Omit the seed names, because the nodes that they resolved to are listed already.
                let mut targets = self.targets();
                targets.retain(|address| !self.seed_names.contains(address));
                Some(JoinProgress::Returning {
                    asked: targets,
                    free: rejoin.answers.unjoined(now).cloned().collect(),
                    out_of_reach: rejoin.answers.blocking_contacts(now),
                })
            }
            Stage::Asking { .. } if !self.answers.blocking_contacts(now).is_empty() => {
                Some(JoinProgress::Barred { out_of_reach: self.answers.blocking_contacts(now) })
            }
            Stage::Asking { since, non_members, .. } => Some(JoinProgress::Asking {
                seeds: self.other_seeds().cloned().collect(),
                refused: self
                    .answers
                    .unjoined(now)
                    .filter(|seed| non_members.contains(seed))
                    .count(),
                attempt: self.attempts,
                // Show no countdown while members answer, because each reply restarts the timeout.
                forms_in: self
                    .forms_at(*since)
                    .filter(|_| !self.has_recent_member_reply(now))
                    .map(time_until),
            }),
            Stage::Requested { member, since, .. } => Some(JoinProgress::Requested {
                of: member.clone(),
                gives_up_in: time_until(*since + self.settings.retry_after),
            }),
        }
    }

    /// Appends diagnostic messages about the non-members that do not count toward forming a cluster
    /// with this node.
    pub(in crate::membership) fn describe_uncounted(
        &self,
        now: Instant,
        messages: &mut Vec<String>,
    ) {
        let (Some(rejoin), Stage::Asking { .. }) = (&self.rejoin, &self.stage) else {
            return;
        };
        let mut incompatible = Vec::new();
        let mut from_later_cluster = Vec::new();
        for (_, node, answer) in rejoin.answers.unexpired(now) {
            let is_excluded = rejoin.excludes(answer);
            let is_non_member = *answer == Answer::Unjoined && self.uses_members_file();
            if self.incompatible.contains(node) && (is_excluded || is_non_member) {
                incompatible.push(node);
            } else if is_excluded {
                from_later_cluster.push(node);
            }
        }
        if let (Some(node), true) = (self.incompatible.first(), incompatible.is_empty()) {
            messages
                .push(format!("{node} had different settings, so a strict majority is required"));
        }
        let settings_reason = match &self.settings_diff {
            Some((node, diff)) if incompatible.contains(&node) => {
                format!("different settings ({node} has {diff})")
            }
            _ => "different settings".to_owned(),
        };
        for (nodes, reason) in &[
            (incompatible, settings_reason.as_str()),
            (from_later_cluster, "previously in a cluster without this node"),
        ] {
            if !nodes.is_empty() {
                messages.push(describe_uncounted(nodes, reason));
            }
        }
    }

    /// Returns the nodes that count toward forming a cluster but have not reported being
    /// non-members. A seed that had left the former cluster counts only if all seeds must answer.
    pub(in crate::membership) fn awaited_nodes(&self, now: Instant) -> Vec<Address> {
        let mut awaited = Vec::new();
        let Some(rejoin) = &self.rejoin else { return awaited };
        let non_members = set_of(rejoin.answers.unjoined(now));
        for node in self.targets() {
            let counts = rejoin.is_former(&node) || self.needs_all_seeds() && self.has_seed(&node);
            if counts && !non_members.contains(&node) && !self.seed_names.contains(&node) {
                awaited.push(node);
            }
        }
        awaited
    }

    /// Describes the seeds that this node must wait for before forming a cluster, after members
    /// refused the node because of its settings.
    pub(in crate::membership) fn describe_awaited_seeds(&self, now: Instant) -> Option<String> {
        let mut silent = Vec::new();
        for seed in self.other_seeds() {
            if !self.has_recent_reply(now, seed)
                || self.is_first_seed() && self.incompatible.contains(seed)
            {
                silent.push(seed);
            }
        }
        let settings_clause =
            if self.is_first_seed() { " and have the same settings as this node" } else { "" };
        (self.needs_all_seeds() && !silent.is_empty()).then(|| {
            format!(
                "members with different settings refused this node, so regardless of how many \
                 nodes are present, all seeds must report that they are in no \
                 cluster{settings_clause} (waiting for: {})",
                list(&silent)
            )
        })
    }

    /// Describes a deadlock in which this first seed waits for another seed, which waits for its
    /// former cluster and does not count this node because their settings differ.
    pub(in crate::membership) fn describe_incompatible_seed(&self, now: Instant) -> Option<String> {
        let Stage::Asking { non_members, .. } = &self.stage else { return None };
        for seed in self.other_seeds() {
            let is_waiting = self.has_recent_reply(now, seed) && !non_members.contains(seed);
            if self.is_first_seed() && is_waiting && self.incompatible.contains(seed) {
                let diff = match &self.settings_diff {
                    Some((node, diff)) if node == seed => format!(" (it has {diff})"),
                    _ => String::new(),
                };
                return Some(format!(
                    "{seed} is waiting for its former cluster and has different settings{diff}: \
                     no cluster is formed until the settings match"
                ));
            }
        }
        None
    }

    /// Describes why no cluster is formed although no member answers: a cluster was heard of
    /// recently, or seeds are waiting for their former cluster.
    pub(in crate::membership) fn describe_formation_delay(&self, now: Instant) -> Option<String> {
        let mut rejoining = Vec::new();
        for (_, node, answer) in self.answers().unexpired(now) {
            match answer {
                Answer::Member(..) | Answer::Refusing => return None,
                Answer::Rejoining(_) => rejoining.push(node),
                Answer::Unjoined => {}
            }
        }
        if self.rejoin.is_some() {
            let remaining = seconds(self.answers().cluster_assumed_for(now)?);
            return Some(format!(
                "a recently seen cluster may still be running, so formation is delayed for \
                 {remaining}, or longer if that cluster is seen again"
            ));
        }
        if !rejoining.is_empty() && !self.has_formation_command {
            return Some(format!(
                "cluster formation is left to former members that are also in no cluster ({}): \
                 run `explain` on those nodes to see what they are waiting for",
                list(&rejoining)
            ));
        }
        let silent = self.unaccounted_seeds();
        let reason = match self.rule {
            FormationRule::MembersFile => "its members file has no usable record",
            _ => "a seed that does not refuse connections may be a paused member",
        };
        (!silent.is_empty()).then(|| {
            format!("this first seed waits for an answer from {}, because {reason}", list(&silent))
        })
    }

    fn needs_all_seeds(&self) -> bool {
        self.is_refused_for_settings && (self.uses_members_file() || self.is_first_seed())
    }

    /// Returns whether a member has answered within the last three rounds.
    fn has_recent_member_reply(&self, now: Instant) -> bool {
        let window = self.settings.ask_interval * 3;
        self.cluster_seen_at.is_some_and(|at| now.saturating_duration_since(at) < window)
    }
}
