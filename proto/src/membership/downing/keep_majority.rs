//! The [`KeepMajority`] downing strategy.

use super::{Decision, DowningStrategy, View, ViewMember, ViewStatus};

/// A downing strategy that keeps the side with more members, or the side with the oldest member on
/// a tie. This is the default strategy.
///
/// The strategy adapts to changes in the cluster size. If more than half of the members crash at
/// the same time, the remaining members are downed too.
///
/// | Condition (the first match applies) | Decision |
/// |---|---|
/// | Some members are indirectly connected | [`Decision::DownIndirectlyConnected`] |
/// | No member is counted | [`Decision::DownAll`] |
/// | More members are reachable than unreachable, or equally many including the oldest | [`Decision::DownUnreachable`] if the majority is confirmed, otherwise [`Decision::DownAll`] |
/// | Otherwise | [`Decision::DownReachable`] |
///
/// # Confirming the majority
///
/// A status change just before a partition may have reached only one side, and the two sides must
/// never both survive. The side whose leader made the latest changes therefore survives only if the
/// side also had the majority before those changes. Any other side survives only if it had that
/// majority, or if the unreachable members other than the leader did not.
///
/// The previous membership is unknown in a manually constructed [`View`]. This side then survives
/// only if it has the majority in the worst case: the other side sees this side's `Leaving` members
/// as `Exiting`, and its own `Joining` and `WeaklyUp` members as `Up`. In such a view, the lowest
/// address breaks ties instead of the oldest member.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeepMajority {
    role: Option<String>,
}

impl KeepMajority {
    /// Creates a strategy that counts all members.
    #[must_use]
    pub const fn new() -> Self {
        Self { role: None }
    }

    /// Counts only the members with `role`. The other members share the fate of their side.
    #[must_use]
    pub fn with_role(self, role: impl Into<String>) -> Self {
        Self { role: Some(role.into()) }
    }

    /// Returns whether this side has the majority even if the other side sees this side's `Leaving`
    /// members as `Exiting`, and its own `Joining` and `WeaklyUp` members as `Up`.
    fn has_worst_case_majority(&self, view: &View) -> bool {
        let counts = |member: &&ViewMember| {
            if view.is_reachable(&member.address) {
                member.status == ViewStatus::Up
            } else {
                member.status.is_downable()
            }
        };
        let with_role =
            view.members().iter().filter(|member| member.has_role(self.role.as_deref()));
        has_majority(view, &with_role.filter(counts).collect::<Vec<_>>())
    }
}

/// Returns whether this side has the majority of the `counted` members, or wins the tie.
fn has_majority(view: &View, counted: &[&ViewMember]) -> bool {
    let reachable = counted.iter().filter(|member| view.is_reachable(&member.address)).count();
    let unreachable = counted.len() - reachable;
    reachable > unreachable || (reachable == unreachable && view.wins_tie(counted))
}

impl DowningStrategy for KeepMajority {
    fn decide(&self, view: &View) -> Decision {
        if !view.indirectly_connected().is_empty() {
            return Decision::DownIndirectlyConnected;
        }
        let counted: Vec<_> = view.counted(self.role.as_deref()).collect();
        if counted.is_empty() {
            return Decision::DownAll;
        }
        if !has_majority(view, &counted) {
            return Decision::DownReachable;
        }
        let is_sole_survivor = view.is_sole_survivor(self.role.as_deref(), has_majority);
        let is_confirmed = is_sole_survivor.unwrap_or_else(|| self.has_worst_case_majority(view));
        if is_confirmed { Decision::DownUnreachable } else { Decision::DownAll }
    }

    fn keeps_one_side(&self) -> bool {
        true
    }

    fn keeps_majority(&self) -> bool {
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

    #[test]
    fn larger_side_survives() {
        let table = [
            ("a b c | d e", "", DownUnreachable, "de"),
            ("d e | a b c", "", DownReachable, "ed"),
            ("c d e | a b", "", DownUnreachable, "ab"),
            ("a b | c d e", "", DownReachable, "ba"),
            ("a b c | d", "", DownUnreachable, "d"),
        ];
        assert_decisions(&KeepMajority::new(), &table);
    }

    #[test]
    fn side_with_lowest_address_wins_tie() {
        let table = [
            ("a d | b c", "", DownUnreachable, "bc"),
            ("b c | a d", "", DownReachable, "cb"),
            ("a | b", "", DownUnreachable, "b"),
            ("b | a", "", DownReachable, "b"),
        ];
        assert_decisions(&KeepMajority::new(), &table);
    }

    #[test]
    fn tie_break_considers_only_counted_members() {
        let table = [
            ("b e | a:exiting c d", "", DownUnreachable, "cd"),
            ("c d | a:exiting b e", "", DownReachable, "dc"),
            ("b e | a:down c d", "", DownUnreachable, "cd"),
            ("a:joining c d | b e", "", DownReachable, "cda"),
        ];
        assert_decisions(&KeepMajority::new(), &table);
    }

    #[test]
    fn joining_and_exiting_members_do_not_count_toward_majority() {
        let table = [
            ("a b c | d e:joining", "", DownUnreachable, "de"),
            ("a b:joining e:weakly | c d", "", DownReachable, "bea"),
            ("a b c | d:exiting e:exiting f:exiting g", "", DownUnreachable, "g"),
        ];
        assert_decisions(&KeepMajority::new(), &table);
    }

    #[test]
    fn unconfirmed_majority_downs_all_members() {
        let table = [
            // The other side may see both `Leaving` members as `Exiting`.
            ("a b:leaving c:leaving | d e", "", DownAll, "bcdea"),
            ("a b c:leaving | d e", "", DownUnreachable, "de"),
            ("b c:leaving | a d", "", DownReachable, "cb"),
            ("a:leaving b | c d", "", DownAll, "bcda"),
            // The other side may see both of its new members as `Up`.
            ("a b c | d e:joining f:weakly", "", DownUnreachable, "def"),
            ("b c d | e a:joining f:weakly", "", DownAll, "acdefb"),
            ("b c d | e f a:joining g:weakly", "", DownAll, "acdefgb"),
            // The other side may still count its own `Leaving` members.
            ("a b c | d:leaving e:leaving", "", DownUnreachable, "de"),
        ];
        assert_decisions(&KeepMajority::new(), &table);
    }

    #[test]
    fn only_members_with_role_count_but_whole_side_is_downed() {
        let table = [
            ("a/x b/x c | d/x e f g", "", DownUnreachable, "defg"),
            ("d/x e f g | a/x b/x c", "", DownReachable, "efgd"),
            ("a b/x | c/x d", "", DownUnreachable, "cd"),
            ("a c/x | b/x d", "", DownReachable, "ca"),
            ("a b | c", "", DownAll, "bca"),
        ];
        assert_decisions(&KeepMajority::new().with_role("x"), &table);
    }

    #[test]
    fn indirectly_connected_members_are_downed_and_rest_needs_majority() {
        let table = [
            ("a b c d", "b>c c>b", DownIndirectlyConnected, "bc"),
            ("a b c d", "a>b b>a", DownIndirectlyConnected, "ba"),
            ("a b c d | e", "b>c c>b", DownIndirectlyConnected, "bce"),
            ("a b | c d e", "a>b b>a", DownIndirectlyConnected, "ba"),
            ("a b c | d e", "b>c c>b", DownIndirectlyConnected, "bcde"),
        ];
        assert_decisions(&KeepMajority::new(), &table);
    }
}
