//! The [`KeepOldest`] downing strategy.

use super::{Decision, DowningStrategy, View, ViewMember, ViewStatus};

/// The policy for a partition that isolates the oldest member from all other members.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Alone {
    /// The oldest member is downed and the other members survive, provided that there are at least
    /// two other members.
    #[default]
    Down,
    /// The oldest member survives, and all other members are downed.
    Keep,
}

/// A downing strategy that keeps the side with the oldest member, so that the work on that member
/// does not need to move.
///
/// With [`Alone::Down`], the default, a crash of the oldest member does not down the rest of the
/// cluster.
///
/// | Condition (the first match applies) | Decision |
/// |---|---|
/// | Some members are indirectly connected | [`Decision::DownIndirectlyConnected`] |
/// | No member is counted | [`Decision::DownAll`] |
/// | The oldest member is on this side, and is not alone against two or more members | [`Decision::DownUnreachable`] if confirmed, otherwise [`Decision::DownAll`] |
/// | The oldest member is on the other side, alone against two or more members | The same as in the previous row |
/// | Otherwise | [`Decision::DownReachable`] |
///
/// With `Alone::Keep`, it is irrelevant whether the oldest member is alone.
///
/// The confirmation guards against status changes that reached only one side. If this side's leader
/// made the latest changes, this side must also win with the membership from before the changes.
/// Any other side must either do so, or rule out that another side without the leader does. If
/// the previous membership is unknown, the rule is evaluated again for the worst case. `Leaving`
/// members are excluded, because the other side may see them as `Exiting`. `Joining` and `WeaklyUp`
/// members count when deciding whether the oldest member is alone, because the other side may see
/// them as `Up`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeepOldest {
    alone: Alone,
    role: Option<String>,
}

impl KeepOldest {
    /// Creates a strategy that considers all members.
    #[must_use]
    pub const fn new(alone: Alone) -> Self {
        Self { alone, role: None }
    }

    /// Considers only the members with `role`. The other members share the fate of their side.
    #[must_use]
    pub fn with_role(self, role: impl Into<String>) -> Self {
        Self { role: Some(role.into()), ..self }
    }

    /// Returns whether this side survives even if the other side sees `Leaving` members as
    /// `Exiting`, and `Joining` and `WeaklyUp` members as `Up`.
    fn survives_worst_case(&self, view: &View) -> bool {
        let with_role =
            || view.members().iter().filter(|member| member.has_role(self.role.as_deref()));
        let is_up = |member: &&ViewMember| member.status == ViewStatus::Up;
        let may_be_up = |member: &&ViewMember| is_up(member) || member.status.is_arriving();
        self.survives(view, with_role().filter(is_up), with_role().filter(may_be_up))
    }

    /// Returns whether this side survives. The oldest member is chosen from `candidates`, and the
    /// size of each side is counted in `counted`.
    fn survives<'a>(
        &self,
        view: &View,
        candidates: impl Iterator<Item = &'a ViewMember>,
        counted: impl Iterator<Item = &'a ViewMember>,
    ) -> bool {
        let is_reachable = |member: &&ViewMember| view.is_reachable(&member.address);
        let Some(oldest) = candidates.min_by_key(|member| (member.up_number, &member.address))
        else {
            return false;
        };
        let (reachable, unreachable): (Vec<_>, Vec<_>) = counted.partition(is_reachable);
        let (with_oldest, others) = if is_reachable(&oldest) {
            (reachable.len(), unreachable.len())
        } else {
            (unreachable.len(), reachable.len())
        };
        is_reachable(&oldest) != self.downs_lone_oldest(with_oldest, others)
    }

    /// Returns whether the side with the oldest member is downed because the oldest member is
    /// alone.
    fn downs_lone_oldest(&self, with_oldest: usize, others: usize) -> bool {
        match self.alone {
            Alone::Down => with_oldest == 1 && others >= 2,
            Alone::Keep => false,
        }
    }
}

impl DowningStrategy for KeepOldest {
    #[inline]
    fn decide(&self, view: &View) -> Decision {
        if !view.indirectly_connected().is_empty() {
            return Decision::DownIndirectlyConnected;
        }
        let counted = || view.counted(self.role.as_deref());
        if counted().next().is_none() {
            return Decision::DownAll;
        }
        if !self.survives(view, counted(), counted()) {
            return Decision::DownReachable;
        }
        let survives_with = |view: &View, members: &[&ViewMember]| {
            self.survives(view, members.iter().copied(), members.iter().copied())
        };
        let is_sole_survivor = view.is_sole_survivor(self.role.as_deref(), survives_with);
        let is_confirmed = is_sole_survivor.unwrap_or_else(|| self.survives_worst_case(view));
        if is_confirmed { Decision::DownUnreachable } else { Decision::DownAll }
    }

    fn keeps_one_side(&self) -> bool {
        true
    }

    fn counted_role(&self) -> Option<&str> {
        self.role.as_deref()
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::assert_decisions;
    use super::Decision::{DownAll, DownIndirectlyConnected, DownReachable, DownUnreachable};
    use super::*;

    const DOWN_IF_ALONE: KeepOldest = KeepOldest::new(Alone::Down);
    const KEEP_IF_ALONE: KeepOldest = KeepOldest::new(Alone::Keep);

    #[test]
    fn side_with_oldest_survives_regardless_of_size() {
        let table = [
            ("a b | c d e", "", DownUnreachable, "cde"),
            ("c d e | a b", "", DownReachable, "dec"),
            ("a b c | d#0 e", "", DownReachable, "bca"),
            ("d#0 e | a b c", "", DownUnreachable, "abc"),
        ];
        assert_decisions(&DOWN_IF_ALONE, &table);
        assert_decisions(&KEEP_IF_ALONE, &table);
    }

    #[test]
    fn lowest_address_breaks_tie_between_equal_ages() {
        let table = [
            ("a#1 c | b#1 d", "", DownUnreachable, "bd"),
            ("b#1 d | a#1 c", "", DownReachable, "db"),
        ];
        assert_decisions(&DOWN_IF_ALONE, &table);
    }

    #[test]
    fn lone_oldest_is_downed_only_against_two_or_more_members() {
        let table = [
            ("a | b c", "", DownReachable, "a"),
            ("b c | a", "", DownUnreachable, "a"),
            ("a | b", "", DownUnreachable, "b"),
            ("b | a", "", DownReachable, "b"),
            ("a | b c:exiting", "", DownUnreachable, "b"),
        ];
        assert_decisions(&DOWN_IF_ALONE, &table);
    }

    #[test]
    fn keeping_lone_oldest_downs_all_other_members() {
        let table = [
            ("a | b c", "", DownUnreachable, "bc"),
            ("b c | a", "", DownReachable, "cb"),
            ("a | b c:joining d:weakly", "", DownUnreachable, "bcd"),
        ];
        assert_decisions(&KEEP_IF_ALONE, &table);
    }

    #[test]
    fn all_are_downed_if_sides_may_disagree_whether_oldest_is_alone() {
        let table = [
            // The other side may see b as `Exiting`, which leaves a alone.
            ("a b:leaving | c d", "", DownAll, "bcda"),
            ("a b c:leaving | d e", "", DownUnreachable, "de"),
            // The other side may see c as `Up`, so that a is alone against two members.
            ("a | b c:joining", "", DownAll, "bca"),
            ("a | b c:weakly", "", DownAll, "bca"),
            // The other side may see b as `Up`, so that a is not alone.
            ("c d | a b:joining", "", DownAll, "abdc"),
            ("c d | a b:weakly", "", DownAll, "abdc"),
            // The other side may see d as `Exiting`, which leaves only one member on this side.
            ("c d:leaving | a", "", DownAll, "adc"),
            ("c d:leaving e | a", "", DownUnreachable, "a"),
        ];
        assert_decisions(&DOWN_IF_ALONE, &table);
    }

    #[test]
    fn all_are_downed_if_other_side_may_see_oldest_as_exiting() {
        let table = [
            ("a:leaving c | b d", "", DownAll, "bcda"),
            ("a:leaving b | c d e:joining", "", DownAll, "bcdea"),
            ("a:leaving b c | d e", "", DownUnreachable, "de"),
            ("a:leaving | b", "", DownAll, "ba"),
            ("a:leaving b:leaving", "a>b", DownIndirectlyConnected, "ba"),
        ];
        assert_decisions(&DOWN_IF_ALONE, &table);
    }

    #[test]
    fn only_up_or_leaving_member_can_be_oldest() {
        let table = [
            ("b e | a:exiting c d", "", DownUnreachable, "cd"),
            ("b e | a:joining c d", "", DownUnreachable, "acd"),
            ("c d | a:down b e", "", DownReachable, "dc"),
            ("a:joining | b:weakly", "", DownAll, "ba"),
        ];
        assert_decisions(&DOWN_IF_ALONE, &table);
    }

    #[test]
    fn oldest_is_chosen_within_role_but_whole_side_is_downed() {
        let table = [
            ("b/x c/x | a d/x e", "", DownUnreachable, "ade"),
            ("a d/x e | b/x c/x", "", DownReachable, "dea"),
            ("b/x a | c/x d/x", "", DownReachable, "ab"),
            ("a b | c", "", DownAll, "bca"),
        ];
        assert_decisions(&DOWN_IF_ALONE.with_role("x"), &table);
    }

    #[test]
    fn indirectly_connected_members_are_downed_and_rest_needs_oldest() {
        let table = [
            ("a b c", "b>c c>b", DownIndirectlyConnected, "bc"),
            ("a b c", "a>b b>a", DownIndirectlyConnected, "ba"),
            ("a b c | d e", "b>c c>b", DownIndirectlyConnected, "bcde"),
            ("c d e | a b", "d>e e>d", DownIndirectlyConnected, "dec"),
            ("c d e | a", "d>e e>d", DownIndirectlyConnected, "ade"),
        ];
        assert_decisions(&DOWN_IF_ALONE, &table);
    }
}
