//! Who cannot be reached, a line for each cause: a member that does not hear several others is one
//! cause, and they are well.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use litemap::LiteMap;

use super::{Accusation, AccusationEffect, Explanation, Met, Wrong, list};
use crate::address::{Address, UniqueAddress};

impl Explanation {
    /// Says who cannot be reached. Who alone complains of several, or is complained of as well, has
    /// one line in place of theirs.
    #[inline]
    pub(super) fn complaints(&self, met: &dyn Fn(&Address) -> Met) -> Vec<Wrong> {
        let blocking = self.blocking();
        let (mut healthy, mut lines) = (BTreeSet::new(), Vec::new());
        for (observer, subjects) in self.lone_complaints() {
            let is_accused = blocking.iter().any(|it| it.subject == *observer);
            if healthy.contains(observer) || (subjects.len() == 1 && !is_accused) {
                continue;
            }
            if !is_accused {
                let names = list(&subjects);
                let said = format!("alone does not reach {names}: blocks convergence");
                lines.push(Wrong::of_one(observer.address(), observer, said));
            }
            healthy.extend(subjects);
        }
        let others = blocking.iter().filter(|it| !healthy.contains(&it.subject));
        lines.extend(others.map(|it| it.wrong(met(it.subject.address()))));
        lines
    }

    /// Returns the accusations that block convergence somewhere: also that of this node by one of
    /// which it complains itself, so that both say the same.
    #[inline]
    fn blocking(&self) -> Vec<Accusation> {
        let blocks = |it: &Accusation| it.effect == AccusationEffect::Blocks;
        let is_missed = |node: &UniqueAddress| {
            let mut own = self.accusations.iter().filter(|it| it.observers.contains(&self.own));
            own.any(|it| blocks(it) && it.subject == *node)
        };
        let is_mutual =
            |it: &Accusation| it.subject == self.own && it.observers.iter().any(is_missed);
        let blocking = self.accusations.iter().filter(|it| blocks(it) || is_mutual(it)).cloned();
        blocking.map(|it| Accusation { effect: AccusationEffect::Blocks, ..it }).collect()
    }

    /// Returns the members that complain of some of which nobody else does, with these; first who
    /// complains of most.
    #[inline]
    fn lone_complaints(&self) -> Vec<(&UniqueAddress, Vec<&UniqueAddress>)> {
        let mut lone: LiteMap<&UniqueAddress, Vec<&UniqueAddress>> = LiteMap::new();
        for Accusation { subject, observers, effect, .. } in &self.accusations {
            // What others say of this node blocks nothing here.
            let counts = *effect == AccusationEffect::Blocks || *subject == self.own;
            if let ([observer], true) = (&observers[..], counts) {
                lone.entry(observer).or_default().push(subject);
            }
        }
        // Who reaches nobody may be the last one that is left. Newcomers say nothing yet.
        lone.retain(|observer, _| {
            let missed = self.accusations.iter().filter(|it| it.observers.contains(observer));
            missed.count() + 1 + self.waiting.len() < self.members
        });
        let mut lone = lone.into_tuple_vec();
        lone.sort_by_key(|(_, subjects)| Reverse(subjects.len()));
        lone
    }
}

impl Accusation {
    fn wrong(&self, met: Met) -> Wrong {
        let Self { subject, status, observers, .. } = self;
        let said = ["is", "are"].map(|is| format!("{is} {status}"));
        Wrong::of_each(subject.address(), subject, said, met).according_to(observers)
    }
}
