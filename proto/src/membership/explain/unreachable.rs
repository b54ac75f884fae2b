//! Diagnostics for unreachable members.
//!
//! If a single observer reports several members as unreachable, the observer is the likely cause.
//! The diagnostics then name the observer instead of those members.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use litemap::LiteMap;

use super::{Accusation, AccusationEffect, Explanation, Outcome, list};
use crate::address::UniqueAddress;
use crate::diagnostic::{Code, Diagnostic};

impl Explanation {
    pub(super) fn unreachable_members(&self) -> Vec<Diagnostic> {
        let reportable = self.reportable();
        let mut healthy = BTreeSet::new();
        let mut all = Vec::new();
        for (observer, subjects) in self.lone_observers() {
            let is_reported = reportable.iter().any(|(report, _)| report.subject == *observer);
            if healthy.contains(observer) || (subjects.len() == 1 && !is_reported) {
                continue;
            }
            if !is_reported {
                let reports =
                    reportable.iter().filter(|(report, _)| subjects.contains(&&report.subject));
                let outcome =
                    reports.map(|(_, outcome)| *outcome).find(|o| *o != Outcome::Harmless);
                let outcome = outcome.unwrap_or(Outcome::Harmless);
                let message =
                    format!("cannot reach members that other members can reach: {outcome}");
                let isolated = Diagnostic::new(Code::MemberIsolated, observer.address(), message);
                all.push(isolated.with_detail(addresses(subjects.iter().copied())));
            }
            healthy.extend(subjects);
        }
        for (accusation, outcome) in &reportable {
            if healthy.contains(&accusation.subject) {
                continue;
            }
            let mut diagnostic = self.unreachable(accusation, *outcome);
            // These members have no diagnostic of their own, although downing may choose one of
            // them.
            let unreached = reportable.iter().map(|(other, _)| other).filter(|other| {
                healthy.contains(&other.subject) && other.observers.contains(&accusation.subject)
            });
            let unreached = addresses(unreached.map(|other| &other.subject));
            if !unreached.is_empty() {
                // A running member must not share a line with members that have crashed.
                diagnostic.message.insert_str(0, "running, but ");
                diagnostic =
                    diagnostic.with_detail(format_args!("it also cannot reach {unreached}"));
            }
            all.push(diagnostic);
        }
        all
    }

    fn unreachable(&self, accusation: &Accusation, outcome: Outcome) -> Diagnostic {
        let Accusation { subject, status, observers, .. } = accusation;
        let node = subject.address();
        let code = match outcome {
            Outcome::Blocks => Code::MemberUnreachable,
            Outcome::Harmless | Outcome::Undecided => Code::MemberRemoteUnreachable,
        };
        let diagnostic = Diagnostic::new(code, node, format_args!("{status}: {outcome}"))
            .with_detail(format_args!("according to {}", addresses(observers)));
        if self.has_left(node) {
            return diagnostic.with_detail(HAS_LEFT);
        }
        diagnostic.with_link_error(self.link_errors.get(node))
    }

    /// Returns whether another data centre, or a member of another data centre, is reported as
    /// unreachable.
    pub(super) fn has_unreachable_centre(&self) -> bool {
        !self.unreachable_data_centres.is_empty()
            || self.cross_centre_outcomes.iter().any(|(_, outcome)| *outcome != Outcome::Harmless)
    }

    /// Returns the outcome of an accusation, or `None` if the accusation should not be reported.
    pub(super) fn outcome(&self, accusation: &Accusation) -> Option<Outcome> {
        let cross_centre =
            self.cross_centre_outcomes.iter().find(|(node, _)| *node == accusation.subject);
        let local = (accusation.effect == AccusationEffect::Blocks).then_some(Outcome::Blocks);
        cross_centre.map(|(_, outcome)| *outcome).or(local)
    }

    /// Returns the accusations that should be reported.
    ///
    /// An accusation against this node is included if this node also reports one of the observers,
    /// so that both nodes produce the same diagnostics.
    fn reportable(&self) -> Vec<(&Accusation, Outcome)> {
        let local_outcome = |node: &UniqueAddress| {
            let mut local_reports =
                self.accusations.iter().filter(|report| report.observers.contains(&self.own));
            self.outcome(local_reports.find(|report| report.subject == *node)?)
        };
        let outcome = |report: &Accusation| {
            if report.subject == self.own {
                report.observers.iter().find_map(local_outcome)
            } else {
                self.outcome(report)
            }
        };
        self.accusations.iter().filter_map(|report| Some((report, outcome(report)?))).collect()
    }

    /// Returns each observer that is alone in reporting some members, together with those members.
    /// The observers with the most reports come first.
    fn lone_observers(&self) -> Vec<(&UniqueAddress, Vec<&UniqueAddress>)> {
        let mut lone: LiteMap<&UniqueAddress, Vec<&UniqueAddress>> = LiteMap::new();
        for accusation @ Accusation { subject, observers, .. } in &self.accusations {
            // An accusation against this node has no local outcome, but still counts here.
            let counts = self.outcome(accusation).is_some() || *subject == self.own;
            if let ([observer], true) = (&observers[..], counts) {
                lone.entry(observer).or_default().push(subject);
            }
        }
        // An observer that reaches no member may be the last survivor, so do not blame the
        // observer. Joining members do not report failures yet, so they do not count as reachable.
        lone.retain(|observer, _| {
            let reports =
                || self.accusations.iter().filter(|report| report.observers.contains(observer));
            let others =
                self.waiting.iter().map(|waiting| &waiting.node).filter(|node| node != observer);
            let joining = others.filter(|node| !reports().any(|report| report.subject == **node));
            reports().count() + 1 + joining.count() < self.members
        });
        let mut lone = lone.into_tuple_vec();
        lone.sort_by_key(|(_, subjects)| Reverse(subjects.len()));
        lone
    }
}

fn addresses<'a>(nodes: impl IntoIterator<Item = &'a UniqueAddress>) -> String {
    list(&Vec::from_iter(nodes.into_iter().map(UniqueAddress::address)))
}

/// The reason given for an unreachable member that has announced its departure.
pub(super) const HAS_LEFT: &str = "it has announced its departure";
