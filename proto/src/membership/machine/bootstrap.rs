//! Downing during bootstrap: the voting rules for a cluster that is waiting for its minimum size,
//! so that no member is `Up` yet.
//!
//! If no member had a vote, any failure would end the cluster, and each side of a partition would
//! be sufficient to form the cluster again. However, both sides may keep admitting nodes. Each side
//! therefore counts in its favour only the members known to all, and counts against itself every
//! member that it cannot reach. The other side then knows of each such vote, so the two sides
//! cannot both win.
//!
//! The member with the lowest address counts as the oldest. No members file is written until the
//! first members are `Up`.

use super::Membership;
use crate::address::UniqueAddress;
use crate::membership::downing::{ViewMember, ViewStatus};

impl Membership {
    /// Returns whether a minimum size is configured and no member has become `Up` yet.
    pub(super) fn is_bootstrapping(&self) -> bool {
        let minimum = &self.settings.minimum;
        let mut is_bootstrapping = minimum.members > 1 || !minimum.of_role.is_empty();
        for member in self.gossip.members() {
            is_bootstrapping &= member.up_number().is_none();
        }
        is_bootstrapping
    }

    /// Gives the founding members votes by marking them `Up` in `members`. Returns the member that
    /// decides for this side, or `None` if the cluster is not in bootstrap.
    pub(super) fn assign_bootstrap_votes(
        &self,
        members: &mut [ViewMember],
    ) -> Option<UniqueAddress> {
        if !self.is_bootstrapping() {
            return None;
        }
        let unreachable = self.perspective().unreachable();
        let mut decider = None;
        // A leaving member acts as leader during bootstrap, and may have let other members exit
        // without this side's knowledge.
        let mut has_unreachable_leaver = false;
        for member in &*members {
            let is_leaving = matches!(member.status, ViewStatus::Leaving | ViewStatus::Exiting);
            has_unreachable_leaver |= is_leaving && unreachable.contains(&member.address);
        }
        for member in members {
            let is_unreachable =
                member.address != self.own && unreachable.contains(&member.address);
            let stays = member.status.is_arriving()
                || member.status.is_counted() && !has_unreachable_leaver;
            let is_known = stays && self.agreed_members.contains_key(&member.address);
            if is_known || is_unreachable && member.status.is_downable() {
                // All founders get the same age, so addresses break ties, as they would on
                // promotion.
                (member.status, member.up_number) = (ViewStatus::Up, 1);
                if !is_unreachable && decider.is_none() {
                    decider = Some(member.address.clone());
                }
            }
        }
        decider
    }
}
