//! Membership diagnostics: derives typed diagnostics from an [`Explanation`].

use std::time::Duration;

use super::unreachable::HAS_LEFT;
use super::{
    Explanation, Island, IslandOutlook, LostDataCentre, MAX_LISTED, Missing, SilentSeed,
    WaitReason, Waiting, list,
};
use crate::address::{Address, UniqueAddress};
use crate::diagnostic::{Code, Diagnostic, Subject, SubjectKind, deduplicate, lines};
use crate::link_error::{LinkError, LinkErrorKind};
use crate::membership::event::JoinRefusal;
use crate::membership::machine::Phase;

impl Explanation {
    /// Returns the problems that prevent this node from being a full member or its cluster from
    /// being complete, and the problems of the node's singletons and entities.
    #[must_use]
    pub fn diagnostics(&self) -> Vec<Diagnostic> {
        if self.is_outside() {
            // A node outside the cluster has only stale information about the members.
            return self.diagnostics_outside();
        }
        let mut all = self.unreachable_members();
        all.extend(self.unreachable_data_centres.iter().map(|lost| self.unreachable_centre(lost)));
        all.extend(self.missing_members());
        let refused = self.turned_away.iter().filter(|(_, refusal)| {
            !(self.has_incompatible_island() && matches!(refusal, JoinRefusal::Settings { .. }))
        });
        all.extend(refused.map(|(node, refusal)| self.join_refused(node, refusal)));
        all.extend(
            self.islands.iter().filter(|island| island.is_problem()).map(Island::diagnostic),
        );
        all.extend(self.waiting.iter().filter_map(|waiting| self.not_up(waiting)));
        all.extend(self.unreachable_seeds());
        all.extend(self.reported.iter().cloned());
        deduplicate(all)
    }

    /// Returns the [diagnostics](Self::diagnostics) as text, with one line for each cause.
    #[must_use]
    pub fn problems(&self) -> Vec<String> {
        lines(&self.diagnostics())
    }

    /// Returns whether this node refuses a node's requests to join.
    #[doc(hidden)]
    #[must_use]
    pub fn is_turned_away(&self, node: &Address) -> bool {
        self.turned_away.iter().any(|(refused, _)| refused == node)
    }

    /// Returns whether a member has announced its departure.
    #[doc(hidden)]
    #[must_use]
    pub fn has_left(&self, node: &Address) -> bool {
        self.departed.iter().any(|leaver| leaver.address() == node)
    }

    /// Returns whether a node is a member of another cluster that is reported as a problem.
    #[doc(hidden)]
    #[must_use]
    pub fn is_elsewhere(&self, node: &Address) -> bool {
        let mut islands = self.islands.iter().filter(|island| island.is_problem());
        islands.any(|island| island.member.address() == node || island.contacts.contains(node))
    }

    /// Returns whether the cluster has removed a later incarnation at the address of `node`.
    #[doc(hidden)]
    #[must_use]
    pub fn was_back(&self, node: &UniqueAddress) -> bool {
        let removed_at = self.removed.get(node);
        let mut removed = self.removed.iter();
        removed.any(|(other, at)| other.address() == node.address() && Some(at) > removed_at)
    }

    /// Returns whether this node should be in a cluster, but is not a member.
    #[doc(hidden)]
    pub fn is_outside(&self) -> bool {
        matches!(self.phase, Phase::Joining | Phase::Stopped(_))
    }

    /// Returns the diagnostics of a node outside any cluster. All reasons why the node cannot join
    /// are combined into a single diagnostic.
    fn diagnostics_outside(&self) -> Vec<Diagnostic> {
        if self.refused.is_none() && self.joining.is_none() {
            return self.reported.clone();
        }
        let (refusals, problems): (Vec<_>, Vec<_>) =
            self.reported.iter().partition(|diagnostic| diagnostic.code == Code::HandshakeRefused);
        let mut reasons = match &self.refused {
            Some((by, refusal)) => {
                vec![format!("{} refused the join request: {refusal}", by.address())]
            }
            None => self.silent_seeds(),
        };
        let is_explained = !reasons.is_empty();
        reasons.extend(problems.iter().map(|diagnostic| match &diagnostic.detail {
            Some(detail) => format!("{} ({detail})", diagnostic.message),
            None => diagnostic.message.clone(),
        }));
        // A node that is ready to form a cluster does not wait for the first seed.
        let is_blocked = matches!(self.joining, Some(super::JoinProgress::Asking { .. }))
            && problems.iter().any(|problem| problem.code == Code::ClusterFormationBlocked);
        let progress = self.progress().filter(|_| self.refused.is_none() && !is_blocked);
        reasons.extend(progress.map(|progress| format!("this node {progress}")));

        let message = format!("not in a cluster yet: {}", reasons.join("; "));
        let not_joined = Diagnostic::new(Code::NodeNotJoined, self.own.address(), message);
        let refusals = refusals.into_iter().filter(|_| !is_explained).cloned();
        [not_joined.caused_by(self.main_cause(&problems))].into_iter().chain(refusals).collect()
    }

    /// Returns the code of the cause that an operator should investigate first.
    fn main_cause(&self, reported: &[&Diagnostic]) -> Option<Code> {
        let codes = || {
            reported.iter().map(|diagnostic| diagnostic.code).filter(|c| *c != Code::NodeNotJoined)
        };
        let blocked = codes().find(|code| *code == Code::ClusterFormationBlocked);
        let refused = self.refused.as_ref().map(|_| Code::MemberJoinRefused);
        let links = self.silent.iter().map(|seed| self.seed_error(seed).code());
        let link = links.rev().max_by_key(|code| code.is_authentication());
        blocked.or(refused).or(link).or(codes().next())
    }

    /// Describes the seeds that do not answer, grouped by error.
    fn silent_seeds(&self) -> Vec<String> {
        let mut reasons: Vec<(LinkError, Vec<&Address>)> = Vec::new();
        for seed in &self.silent {
            let error = self.seed_error(seed);
            match reasons.iter_mut().find(|(known, _)| known.summary() == error.summary()) {
                Some((_, seeds)) => seeds.push(&seed.address),
                None => reasons.push((error, vec![&seed.address])),
            }
        }
        let describe = |(error, seeds): &(LinkError, Vec<_>)| {
            format!("cannot communicate with {}: {}", list(seeds), error.reason())
        };
        reasons.iter().take(MAX_LISTED).map(describe).collect()
    }

    fn seed_error(&self, seed: &SilentSeed) -> LinkError {
        let typed = self.link_errors.get(&seed.address).cloned();
        typed.unwrap_or_else(|| LinkError::new(LinkErrorKind::Other, &seed.why))
    }

    /// Reports the seeds that may be in another cluster.
    pub(super) fn unreachable_seeds(&self) -> Vec<Diagnostic> {
        let report = |seed: &SilentSeed| {
            let error = self.seed_error(seed);
            let is_running =
                matches!(error.kind(), LinkErrorKind::Refused | LinkErrorKind::Authentication);
            let message = match (is_running, self.members > 1) {
                (true, _) => "seed refuses links, so it is in another cluster or not in a cluster",
                (false, true) => {
                    "seed does not answer and is not a member; if it is running, it is in another \
                     cluster or not in a cluster"
                }
                (false, false) => {
                    "seed does not answer, and this node is the only member; if the seed is \
                     running, there may be two clusters"
                }
            };
            Diagnostic::new(Code::SeedUnreachable, &seed.address, message)
                .with_link_error(Some(&error))
        };
        let mut seeds = Vec::from_iter(self.unheard.iter().map(report));
        // All members report the same line, in whatever order they list their seeds.
        seeds.sort_by(|one, other| one.subject.name.cmp(&other.subject.name));
        seeds
    }

    fn missing_members(&self) -> impl Iterator<Item = Diagnostic> {
        self.missing.iter().filter_map(|missing| {
            use LinkErrorKind::{Connect, Dns, Timeout};
            let node = &missing.node;
            let error = self.link_errors.get(node);
            // Only one member of an incompatible cluster is known, so the missing nodes may be its
            // other members.
            let is_offline =
                error.is_some_and(|error| matches!(error.kind(), Dns | Connect | Timeout));
            let may_be_elsewhere = self.has_incompatible_island() && !is_offline;
            let is_absent = !may_be_elsewhere && !self.is_elsewhere(node);
            (is_absent && !self.is_turned_away(node))
                .then(|| missing.diagnostic().with_link_error(error))
        })
    }

    fn has_incompatible_island(&self) -> bool {
        self.islands.iter().any(|island| matches!(island.outlook, IslandOutlook::Settings { .. }))
    }

    pub(super) fn join_refused(&self, node: &Address, refusal: &JoinRefusal) -> Diagnostic {
        let message = format!("not allowed to join: {refusal}");
        let refused = Diagnostic::new(Code::MemberJoinRefused, node, message);
        match self.setting_differences.iter().find(|(other, _)| other == node) {
            Some((_, values)) => refused.with_detail(format_args!("it has {values}")),
            None => refused,
        }
    }

    fn unreachable_centre(&self, lost: &LostDataCentre) -> Diagnostic {
        let subject = Subject::new(SubjectKind::DataCentre, &lost.name);
        let message = "unreachable; its members remain until they answer or are downed manually";
        let observers = list(&Vec::from_iter(lost.observers.iter().map(UniqueAddress::address)));
        let mut reasons: Vec<(Option<String>, Vec<&Address>)> = Vec::new();
        for member in &lost.addresses {
            let left = self.has_left(member).then(|| HAS_LEFT.to_owned());
            let reason = left.or_else(|| self.link_errors.get(member).map(LinkError::reason));
            match reasons.iter_mut().find(|(known, _)| *known == reason) {
                Some((_, members)) => members.push(member),
                None => reasons.push((reason, vec![member])),
            }
        }
        let causes = lost.addresses.iter().filter_map(|member| self.link_errors.get(member));
        let cause = causes.map(LinkError::code).rev().max_by_key(|code| code.is_authentication());
        let diagnostic = Diagnostic::new(Code::DataCentreUnreachable, subject, message)
            .caused_by(cause)
            .with_detail(format_args!("according to {observers}"));
        let details = reasons.iter().take(MAX_LISTED).map(|(reason, members)| match reason {
            Some(reason) => format!("{}: {reason}", list(members)),
            None => list(members),
        });
        details.fold(diagnostic, Diagnostic::with_detail)
    }

    /// Reports a joining member, unless the reason for its wait has a separate diagnostic.
    fn not_up(&self, Waiting { node, status, reason }: &Waiting) -> Option<Diagnostic> {
        let message = format!("{status}, and not up yet: {reason}");
        let not_up = Diagnostic::new(Code::MemberNotUp, node.address(), message);
        match reason {
            WaitReason::TooFewMembers => {
                let shortfall = self.shortfall.as_deref().unwrap_or_default();
                let detail = format!("{shortfall}; singletons and entities wait too");
                Some(not_up.caused_by(Code::ClusterBelowMinimum).with_detail(detail))
            }
            WaitReason::OtherDataCentre if !self.has_unreachable_centre() => Some(not_up),
            _ => None,
        }
    }
}

impl Missing {
    pub(super) fn diagnostic(&self) -> Diagnostic {
        let message = "was a member before this cluster was formed or merged, and has not \
             rejoined; restart it, or run `explain` on that node";
        let minutes = self.over_in.as_secs().div_ceil(60);
        Diagnostic::new(Code::MemberMissing, &self.node, message)
            .with_detail(format_args!("reported for {minutes} more min"))
    }
}

impl Island {
    /// Returns the diagnostic about this cluster, whether or not the clusters are about to merge.
    #[must_use]
    pub fn diagnostic(&self) -> Diagnostic {
        let is_kept_apart = self.outlook == IslandOutlook::KeptApart;
        let code = if is_kept_apart { Code::ClusterKeptApart } else { Code::ClusterSeparate };
        let message =
            format!("belongs to another cluster, {}: {}", self.cluster, self.describe_outlook());
        Diagnostic::new(code, self.member.address(), message)
    }

    /// Describes whether the two clusters will merge.
    pub(super) fn describe_outlook(&self) -> String {
        match (&self.outlook, &self.speakers) {
            (IslandOutlook::Reuniting, Some((local, other))) if self.is_problem() => {
                format!("{MERGE_OVERDUE}, especially {} and {}", local.address(), other.address())
            }
            (IslandOutlook::Reuniting, None) if self.is_problem() => MERGE_OVERDUE.to_owned(),
            (outlook, _) => outlook.to_string(),
        }
    }

    /// Returns whether the other cluster should be reported as a problem. This is not the case if
    /// the clusters are about to merge, or if the only contact was a `join` command that has been
    /// withdrawn.
    fn is_problem(&self) -> bool {
        match self.outlook {
            IslandOutlook::Reuniting => self.known_for >= MERGE_TIMEOUT,
            IslandOutlook::KeptApart => self.is_sought,
            _ => true,
        }
    }
}

/// The time after which a pending merge of two clusters is reported.
const MERGE_TIMEOUT: Duration = Duration::from_secs(15);
const MERGE_OVERDUE: &str =
    "the clusters should have merged by now; all of their members must reach and accept each other";
