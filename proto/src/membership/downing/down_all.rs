//! The [`DownAll`] downing strategy.

use super::{Decision, DowningStrategy, View};

/// A downing strategy that downs all members if any member remains unreachable.
///
/// Use this strategy for clusters that are restarted as a whole, where a partial cluster is worse
/// than none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DownAll;

impl DowningStrategy for DownAll {
    fn decide(&self, _view: &View) -> Decision {
        Decision::DownAll
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::assert_decisions;
    use super::*;

    #[test]
    fn any_unreachable_member_downs_all_members() {
        let table = [
            ("a b c | d", "", Decision::DownAll, "bcda"),
            ("a | b", "", Decision::DownAll, "ba"),
            ("a b", "a>b b>a", Decision::DownAll, "ba"),
            ("a b:joining c:exiting | d", "", Decision::DownAll, "bda"),
        ];
        assert_decisions(&DownAll, &table);
    }
}
