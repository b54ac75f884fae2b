//! Early takeover: tracks the unreachable members for which the coordinator has stopped waiting.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::address::UniqueAddress;
use crate::entity::view::View;

/// The unreachable members, and whether their shards may be reassigned.
#[derive(Debug, Default)]
pub(super) struct TakeoverTracker {
    /// How long a member must be unreachable before its shards are reassigned. With `None`, the
    /// coordinator waits until the member is removed.
    pub(super) timeout: Option<Duration>,
    members: BTreeMap<UniqueAddress, UnreachableMember>,
}

#[derive(Debug, Clone, Copy)]
struct UnreachableMember {
    /// The time at which the member was first seen unreachable.
    since: Instant,
    /// Whether the coordinator has given up on the member.
    is_given_up: bool,
}

impl TakeoverTracker {
    /// Updates the unreachable members, and returns the members that the coordinator has newly
    /// given up on.
    ///
    /// A coordinator that reaches half of the members or fewer gives up on no member, because the
    /// other side of the partition may be taking over.
    pub(super) fn update(&mut self, now: Instant, view: &View) -> Vec<UniqueAddress> {
        let Some(timeout) = self.timeout else { return Vec::new() };
        let unreachable = view.members.iter().filter(|(_, info)| !info.is_reachable);
        let has_majority = 2 * unreachable.clone().count() < view.members.len();
        let previous = std::mem::take(&mut self.members);
        let mut given_up = Vec::new();
        for (member, _) in unreachable {
            let known = previous.get(member);
            let since = known.map_or(now, |known| known.since);
            let was_given_up = known.is_some_and(|known| known.is_given_up);
            let is_given_up = has_majority && now >= since + timeout;
            if is_given_up && !was_given_up {
                given_up.push(member.clone());
            }
            self.members.insert(member.clone(), UnreachableMember { since, is_given_up });
        }
        given_up
    }

    pub(super) fn is_given_up(&self, member: &UniqueAddress) -> bool {
        self.members.get(member).is_some_and(|member| member.is_given_up)
    }
}
