//! Invariant: member statuses are monotonic. See [`Forward`].

use std::collections::BTreeMap;

use super::{Invariant, Look};
use crate::address::UniqueAddress;
use crate::membership::member::MemberStatus;

/// Checks that no node ever sees a member return to an earlier status.
///
/// The invariant follows from the ordering of [`MemberStatus`] and from rule 3 of
/// [`crate::membership`].
#[derive(Debug, Default)]
pub struct Forward {
    /// The last status of each member, as seen by each incarnation.
    seen: BTreeMap<UniqueAddress, BTreeMap<UniqueAddress, MemberStatus>>,
}

impl Invariant for Forward {
    fn name(&self) -> &'static str {
        "a status never goes backwards"
    }

    fn check(&mut self, context: &Look<'_>) -> Result<(), String> {
        let seen = self.seen.entry(context.own.clone()).or_default();
        for member in context.membership.gossip().members() {
            let status = member.status();
            let previous = seen.insert(member.node().clone(), status).unwrap_or(status);
            if previous > status {
                return Err(format!("{} went from {previous} back to {status}", member.node()));
            }
        }
        Ok(())
    }
}
