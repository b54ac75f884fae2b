//! Determines from the nodes' views which members have survived a fault.

use std::collections::BTreeSet;

use tellwire::membership::MemberStatus;

use crate::view::View;

/// Returns whether no node is a member, in which case a new cluster must be formed.
pub(crate) fn has_no_members(views: &[Option<View>]) -> bool {
    views.iter().all(|view| view.as_ref().is_some_and(|view| !view.is_member()))
}

/// Returns whether each side of a partition has survived, `group` first. A side survives if any of
/// its members has downed or removed the whole other side.
pub(crate) fn surviving_sides(views: &[Option<View>], group: &BTreeSet<usize>) -> [bool; 2] {
    let all: BTreeSet<usize> = (0..views.len()).collect();
    let others: BTreeSet<usize> = all.difference(group).copied().collect();
    let survives = |side: &BTreeSet<usize>, other: &BTreeSet<usize>| {
        let mut views = side.iter().filter_map(|index| views[*index].as_ref());
        views.any(|view| view.is_member() && !has_live_member_in(view, other))
    };
    [survives(group, &others), survives(&others, group)]
}

/// Returns whether the view contains a member of `group` that has not been downed.
fn has_live_member_in(view: &View, group: &BTreeSet<usize>) -> bool {
    let mut members = view.members.iter();
    members
        .any(|(member, state)| group.contains(&member.node) && state.status != MemberStatus::Down)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn side_survives_once_it_has_downed_other_side() {
        let sides = |texts: [&str; 2]| {
            let views = texts.map(|text| Some(View::parse(text).expect(text)));
            surviving_sides(&views, &BTreeSet::from([0]))
        };
        let undecided = ["Member c 0#7 0#7=Up 1#8=Up?", "Member c 1#8 0#7=Up? 1#8=Up"];
        assert_eq!(sides(undecided), [false, false]);
        let split = ["Member c 0#7 0#7=Up", "Member c 1#8 0#7=Down? 1#8=Up"];
        assert_eq!(sides(split), [true, true]);
        let resolved = ["Stopped(Downed) c 0#7", "Member c 1#8 1#8=Up"];
        assert_eq!(sides(resolved), [false, true]);
    }
}
