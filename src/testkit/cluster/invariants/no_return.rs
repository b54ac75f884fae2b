//! Invariant: removed members never return. See [`NoReturn`].

use std::collections::{BTreeMap, BTreeSet};

use super::{Invariant, Look};
use crate::address::UniqueAddress;

/// Checks that no node sees an incarnation as a member again after seeing the incarnation removed.
///
/// The invariant follows from rules 1 and 4 of [`crate::membership`].
#[derive(Debug, Default)]
pub struct NoReturn {
    nodes: BTreeMap<UniqueAddress, SeenMembers>,
}

/// The current and removed members, as seen by an incarnation.
#[derive(Debug, Default)]
struct SeenMembers {
    members: BTreeSet<UniqueAddress>,
    removed: BTreeSet<UniqueAddress>,
}

impl Invariant for NoReturn {
    fn name(&self) -> &'static str {
        "a removed member never returns with the same UID"
    }

    fn check(&mut self, context: &Look<'_>) -> Result<(), String> {
        let gossip = context.membership.gossip();
        let seen = self.nodes.entry(context.own.clone()).or_default();
        let members: BTreeSet<_> = gossip.members().map(|member| member.node().clone()).collect();
        seen.removed.extend(seen.members.difference(&members).cloned());
        seen.removed.extend(gossip.tombstones().map(|(node, _)| node.clone()));
        let returned = members.intersection(&seen.removed).next();
        if let Some(node) = returned {
            return Err(format!("{node} was removed and is a member again"));
        }
        seen.members = members;
        Ok(())
    }
}
