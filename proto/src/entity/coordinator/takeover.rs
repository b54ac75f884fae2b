//! Early takeover: tracks the unreachable members for which the coordinator has stopped waiting.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::address::UniqueAddress;
use crate::entity::view::View;

/// The unreachable members, and whether their shards may be reassigned.
#[derive(Debug, Default)]
pub(super) struct Absent {
    /// How long a member must be unreachable before its shards are reassigned. With `None`, the
    /// coordinator waits until the member is removed.
    pub(super) patience: Option<Duration>,
    /// For each member, the time at which it was first seen unreachable, and whether the
    /// coordinator has given up on the member.
    members: BTreeMap<UniqueAddress, (Instant, bool)>,
}

impl Absent {
    /// Updates the unreachable members, and returns the members that the coordinator has newly
    /// given up on.
    ///
    /// A coordinator that reaches half of the members or fewer gives up on no member, because the
    /// other side of the partition may be taking over.
    pub(super) fn look(&mut self, now: Instant, view: &View) -> Vec<UniqueAddress> {
        let Some(patience) = self.patience else { return Vec::new() };
        let away = view.members.iter().filter(|(_, it)| !it.is_reachable);
        let has_most = 2 * away.clone().count() < view.members.len();
        let before = std::mem::take(&mut self.members);
        let mut given_up = Vec::new();
        for (member, _) in away {
            let (since, was_given_up) = before.get(member).copied().unwrap_or((now, false));
            let is_given_up = has_most && now >= since + patience;
            if is_given_up && !was_given_up {
                given_up.push(member.clone());
            }
            self.members.insert(member.clone(), (since, is_given_up));
        }
        given_up
    }

    pub(super) fn is_given_up(&self, member: &UniqueAddress) -> bool {
        self.members.get(member).is_some_and(|(_, is_given_up)| *is_given_up)
    }
}
