//! The [`StaticQuorum`] downing strategy.

use std::num::NonZeroUsize;

use super::{Decision, DowningStrategy, View};

/// A downing strategy that keeps the side with at least a fixed number of members. The quorum must
/// be more than half of the maximum cluster size.
///
/// Use this strategy for clusters of fixed size. Unlike a majority, the quorum does not shrink when
/// members leave, so a cluster that has become smaller than the quorum does not survive the next
/// crash.
///
/// The strategy counts the members in the current view, with no safety margin for a status change
/// that has reached only one side.
///
/// | Condition (the first match applies) | Decision |
/// |---|---|
/// | More than `2 * size - 1` members are counted, so both sides could have a quorum | [`Decision::DownAll`] |
/// | Some members are indirectly connected | [`Decision::DownIndirectlyConnected`] |
/// | The reachable members form a quorum | [`Decision::DownUnreachable`] |
/// | Otherwise | [`Decision::DownReachable`] |
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StaticQuorum {
    size: NonZeroUsize,
    role: Option<String>,
}

impl StaticQuorum {
    /// Creates a strategy with a quorum of `size`, for a cluster of at most `2 * size - 1` members.
    #[must_use]
    pub const fn new(size: NonZeroUsize) -> Self {
        Self { size, role: None }
    }

    /// Counts only the members with `role`. The other members share the fate of their side.
    #[must_use]
    pub fn with_role(self, role: impl Into<String>) -> Self {
        Self { role: Some(role.into()), ..self }
    }
}

impl DowningStrategy for StaticQuorum {
    #[inline]
    fn decide(&self, view: &View) -> Decision {
        let counted = || view.counted(self.role.as_deref());
        let (size, max_members) = self.counted_between();
        if counted().count() > max_members {
            return Decision::DownAll;
        }
        if !view.indirectly_connected().is_empty() {
            return Decision::DownIndirectlyConnected;
        }
        let reachable = counted().filter(|member| view.is_reachable(&member.address)).count();
        if reachable >= size { Decision::DownUnreachable } else { Decision::DownReachable }
    }

    fn counted_role(&self) -> Option<&str> {
        self.role.as_deref()
    }

    fn counted_between(&self) -> (usize, usize) {
        (self.size.get(), self.size.get().saturating_mul(2) - 1)
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::assert_decisions;
    use super::Decision::{DownAll, DownIndirectlyConnected, DownReachable, DownUnreachable};
    use super::*;

    #[test]
    fn side_with_quorum_survives() {
        let table = [
            ("a b c | d e", "", DownUnreachable, "de"),
            ("d e | a b c", "", DownReachable, "ed"),
            ("a b c | d", "", DownUnreachable, "d"),
            ("a b | c d", "", DownReachable, "ba"),
            ("c d | a b", "", DownReachable, "dc"),
            ("a b | c", "", DownReachable, "ba"),
        ];
        assert_decisions(&quorum(3), &table);
    }

    #[test]
    fn cluster_too_large_for_quorum_downs_all_members() {
        let table = [
            ("a b c d e | f", "", DownAll, "bcdefa"),
            ("a b c d e f", "b>c c>b", DownAll, "bcdefa"),
            ("a b c d e:joining | f", "", DownUnreachable, "f"),
            ("a b c d e:exiting | f", "", DownUnreachable, "f"),
        ];
        assert_decisions(&quorum(3), &table);
    }

    #[test]
    fn only_up_or_leaving_members_count_toward_quorum() {
        let table = [
            ("a b c:leaving | d", "", DownUnreachable, "d"),
            ("a b c:joining | d", "", DownReachable, "bca"),
            ("a b c:weakly | d", "", DownReachable, "bca"),
            ("a b c:exiting | d", "", DownReachable, "ba"),
            ("a b c:down | d", "", DownReachable, "ba"),
            ("a b c | d:joining e:weakly", "", DownUnreachable, "de"),
        ];
        assert_decisions(&quorum(3), &table);
    }

    #[test]
    fn only_members_with_role_count_but_whole_side_is_downed() {
        let table = [
            ("a/x b/x c | d/x e f g", "", DownUnreachable, "defg"),
            ("d/x e f g | a/x b/x c", "", DownReachable, "efgd"),
            ("a b c | d/x e/x f/x g/x", "", DownAll, "bcdefga"),
        ];
        assert_decisions(&quorum(2).with_role("x"), &table);
    }

    #[test]
    fn indirectly_connected_members_are_downed_and_rest_needs_quorum() {
        let table = [
            ("a b c d e", "b>c c>b", DownIndirectlyConnected, "bc"),
            ("a b c d | e", "b>c c>b", DownIndirectlyConnected, "bce"),
            ("a b c | d e", "b>c c>b", DownIndirectlyConnected, "bcde"),
            ("a b | c d e", "a>b b>a", DownIndirectlyConnected, "ba"),
        ];
        assert_decisions(&quorum(3), &table);
    }

    fn quorum(size: usize) -> StaticQuorum {
        StaticQuorum::new(NonZeroUsize::new(size).unwrap())
    }
}
