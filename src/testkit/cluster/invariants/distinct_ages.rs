//! Invariant: members of a data centre have distinct ages. See [`DistinctAges`].

use std::collections::BTreeMap;

use super::{Invariant, Look};
use crate::membership::member::Member;

/// Checks that no node ever sees two members of the same data centre with the same up number. Up
/// numbers order members by age.
///
/// The invariant holds because a data centre's leader assigns numbers only when the state is
/// converged, so the next leader knows all assigned numbers.
///
/// There is a single exception, in which addresses break the tie. A leader that crashes immediately
/// after assigning numbers may have told only joining nodes, which the next leader need not
/// consult. The check is therefore skipped once a member has been removed.
#[derive(Debug)]
pub struct DistinctAges;

impl Invariant for DistinctAges {
    fn name(&self) -> &'static str {
        "no two members of a data centre have the same up number"
    }

    fn check(&mut self, context: &Look<'_>) -> Result<(), String> {
        let mut by_up_number: BTreeMap<_, &Member> = BTreeMap::new();
        let has_removals = context.membership.gossip().tombstones().next().is_some();
        for member in context.membership.gossip().members() {
            let Some(number) = member.up_number() else { continue };
            let centre = member.profile().data_centre();
            let other = by_up_number.insert((centre, number), member);
            if let Some(other) = other.filter(|_| !has_removals) {
                let left = other.node();
                let right = member.node();
                return Err(format!("{left} and {right} both have up number {number:?}"));
            }
        }
        Ok(())
    }
}
