//! Who counts in a cluster that waits for its minimum, so that no member has come Up.
//!
//! Were it nobody, each loss would end all, and each side of a partition would be enough to form
//! the cluster anew. But both sides may let more nodes in. So a side counts for itself only those
//! of whom all members have heard, and against itself all that it does not reach: then the other
//! side knows each of its votes, and the two cannot both win.

use super::Membership;
use crate::address::UniqueAddress;
use crate::membership::downing::{ViewMember, ViewStatus};

impl Membership {
    /// Returns whether a minimum is set, and no member has come Up.
    pub(super) fn is_founding(&self) -> bool {
        let minimum = &self.settings.minimum;
        let mut is_founding = minimum.members > 1 || !minimum.of_role.is_empty();
        for member in self.gossip.members() {
            is_founding &= member.up_number().is_none();
        }
        is_founding
    }

    /// Gives such members their votes, and returns who decides for this side.
    pub(super) fn count_founders(&self, members: &mut [ViewMember]) -> Option<UniqueAddress> {
        if !self.is_founding() {
            return None;
        }
        let (missing, mut decider) = (self.view().unreachable(), None);
        // Who leaves leads here, and may have let others go of whom this side does not know it.
        let mut is_led_there = false;
        for member in &*members {
            let leaves = matches!(member.status, ViewStatus::Leaving | ViewStatus::Exiting);
            is_led_there |= leaves && missing.contains(&member.address);
        }
        for member in members {
            let is_missing = member.address != self.own && missing.contains(&member.address);
            let stays = member.status.is_arriving() || member.status.is_counted() && !is_led_there;
            let is_known = stays && self.agreed.contains_key(&member.address);
            if is_known || is_missing && member.status.is_downable() {
                // All are of one age, so their addresses decide, by which they would come Up too.
                (member.status, member.up_number) = (ViewStatus::Up, 1);
                if !is_missing && decider.is_none() {
                    decider = Some(member.address.clone());
                }
            }
        }
        decider
    }
}
