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
        let accused = self.accused();
        let mut healthy = BTreeSet::new();
        let mut all = Vec::new();
        for (observer, subjects) in self.lone_complaints() {
            let is_accused = accused.iter().any(|(next, _)| next.subject == *observer);
            if healthy.contains(observer) || (subjects.len() == 1 && !is_accused) {
                continue;
            }
            if !is_accused {
                let own = accused.iter().filter(|(next, _)| subjects.contains(&&next.subject));
                let outcome = own.map(|(_, outcome)| *outcome).find(|o| *o != Outcome::Harmless);
                let outcome = outcome.unwrap_or(Outcome::Harmless);
                let message = format!("cannot reach members that the others reach: {outcome}");
                let isolated = Diagnostic::new(Code::MemberIsolated, observer.address(), message);
                all.push(isolated.with_detail(addresses(subjects.iter().copied())));
            }
            healthy.extend(subjects);
        }
        for (accusation, outcome) in &accused {
            if healthy.contains(&accusation.subject) {
                continue;
            }
            let mut diagnostic = self.unreachable(accusation, *outcome);
            // These members have no diagnostic of their own, although downing may choose one of
            // them.
            let missed = accused.iter().map(|(other, _)| other).filter(|other| {
                healthy.contains(&other.subject) && other.observers.contains(&accusation.subject)
            });
            let missed = addresses(missed.map(|other| &other.subject));
            if !missed.is_empty() {
                // A running member must not share a line with members that have crashed.
                diagnostic.message.insert_str(0, "running, but ");
                diagnostic = diagnostic.with_detail(format_args!("nor does it reach {missed}"));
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
            || self.across_centres.iter().any(|(_, outcome)| *outcome != Outcome::Harmless)
    }

    /// Returns the outcome of an accusation, or `None` if the accusation should not be reported.
    pub(super) fn outcome(&self, accusation: &Accusation) -> Option<Outcome> {
        let across = self.across_centres.iter().find(|(node, _)| *node == accusation.subject);
        let here = (accusation.effect == AccusationEffect::Blocks).then_some(Outcome::Blocks);
        across.map(|(_, outcome)| *outcome).or(here)
    }

    /// Returns the accusations that should be reported.
    ///
    /// An accusation against this node is included if this node also reports one of the observers,
    /// so that both nodes produce the same diagnostics.
    fn accused(&self) -> Vec<(&Accusation, Outcome)> {
        let missed = |node: &UniqueAddress| {
            let mut own = self.accusations.iter().filter(|it| it.observers.contains(&self.own));
            self.outcome(own.find(|it| it.subject == *node)?)
        };
        let outcome = |it: &Accusation| match it.subject == self.own {
            true => it.observers.iter().find_map(missed),
            false => self.outcome(it),
        };
        self.accusations.iter().filter_map(|it| Some((it, outcome(it)?))).collect()
    }

    /// Returns each observer that is alone in reporting some members, together with those members.
    /// The observers with the most reports come first.
    fn lone_complaints(&self) -> Vec<(&UniqueAddress, Vec<&UniqueAddress>)> {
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
            let missed = || self.accusations.iter().filter(|it| it.observers.contains(observer));
            let others = self.waiting.iter().map(|it| &it.node).filter(|node| node != observer);
            let mute = others.filter(|node| !missed().any(|it| it.subject == **node));
            missed().count() + 1 + mute.count() < self.members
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
pub(super) const HAS_LEFT: &str = "it says that it has left";
