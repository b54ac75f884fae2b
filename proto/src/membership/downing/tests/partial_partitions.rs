//! Tests of partial partitions in which all connected members have the same reachability table.
//! `"a-b"` is short for `"a>b b>a"`.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;

use proptest::prelude::{Strategy, any, prop_assume, proptest};

use super::super::Decision::{DownAll, DownIndirectlyConnected, DownReachable, DownUnreachable};
use super::super::{
    Alone, DowningStrategy, KeepMajority, KeepOldest, Marks, StaticQuorum, Unreachability, View,
    ViewMember, ViewStatus,
};
use super::{DecisionCase, address, marked_by, names, rows_between, shared_view};

/// Guarantee: minimal-downing.
#[test]
fn fewest_members_are_downed_to_restore_full_connectivity() {
    let table = [
        // Two pairs cannot reach each other, and c reaches all members. Every member makes the same
        // decision.
        ("a b c d e", "a-d a-e b-d b-e", DownIndirectlyConnected, "de"),
        ("c a b d e", "a-d a-e b-d b-e", DownIndirectlyConnected, "de"),
        ("e a b c d", "a-d a-e b-d b-e", DownIndirectlyConnected, "de"),
        // A single broken link.
        ("a b c d e", "b-c", DownIndirectlyConnected, "c"),
        // A member does not hear another member; then two members do not hear a third.
        ("a b c d e", "b>c", DownIndirectlyConnected, "b"),
        ("a b c d e", "b>d c>d", DownIndirectlyConnected, "d"),
        // Only the links to c work.
        ("a b c d e", "a-b a-d a-e b-d b-e d-e", DownIndirectlyConnected, "bde"),
        // A ring in which each member reaches its two neighbours.
        ("a b c d e", "a-c c-e e-b b-d d-a", DownIndirectlyConnected, "cde"),
    ];
    for strategy in strategies() {
        assert_shared(&*strategy, &table);
    }
}

#[test]
fn ties_favor_oldest_and_up_members() {
    let table = [
        ("a b#0 c", "a-b", DownIndirectlyConnected, "a"),
        ("a:joining b c", "a-b", DownIndirectlyConnected, "a"),
        ("a:weakly b c", "a-b", DownIndirectlyConnected, "a"),
        // An `Exiting` member departs anyway, and does not need to be downed.
        ("a b:exiting c d", "a-b b-c", DownIndirectlyConnected, ""),
    ];
    assert_shared(&KeepMajority::new(), &table);
}

#[test]
fn strategy_still_decides_about_isolated_members() {
    let table = [
        ("a b c | d e", "b-c", DownIndirectlyConnected, "cde"),
        ("d e | a b c", "d-e", DownIndirectlyConnected, "ed"),
        // Before they were isolated, the unreachable members reported a connected member.
        ("a b c | d e", "d>b e>b", DownUnreachable, "de"),
        ("a | b c d", "b>a c>a d>a", DownReachable, "a"),
        ("a b c | d e", "", DownUnreachable, "de"),
        ("d e | a b c", "", DownReachable, "ed"),
    ];
    assert_shared(&KeepMajority::new(), &table);
}

#[test]
fn both_ends_are_downed_without_shared_table() {
    let table = [
        // The other members receive the reports of a, but a receives no messages.
        ("a b", "a>b", DownIndirectlyConnected, "ba"),
        ("c d a b", "a>c a>d b>c b>d", DownIndirectlyConnected, "abdc"),
        // If a majority hears the observer, only the observer is downed.
        ("b a c d", "a>b a>c a>d", DownIndirectlyConnected, "a"),
    ];
    assert_shared(&KeepMajority::new(), &table);
    let decide_with_marks = |marked: &str| {
        let marked = marked.split(' ').map(address).collect();
        let view = super::view("a b c d e", "b>c c>b");
        let view = marked_by(view, marked);
        let nodes = DownIndirectlyConnected.nodes(&KeepMajority::new(), &view);
        (view.awaits_marks(), names(nodes))
    };
    assert_eq!(decide_with_marks("a b c d"), (true, "bc".into()));
    assert_eq!(decide_with_marks("a b c d e"), (false, "c".into()));
}

#[test]
fn joining_member_with_lowest_address_does_not_down_winning_side() {
    let table = [
        ("b c | d a:joining", "", DownUnreachable, "ad"),
        ("d a:joining | b c", "", DownReachable, "ad"),
        ("b c d | e a:joining f:weakly", "", DownUnreachable, "aef"),
        // The leader has promoted a to `Up`, and the other side has missed the change.
        ("b c | d a#200", "", DownUnreachable, "ad"),
        // The leader is on the other side, and may have promoted a before the partition.
        ("c d | b a:joining", "", DownUnreachable, "ab"),
    ];
    assert_shared(&KeepMajority::new(), &table);
}

#[test]
fn side_of_leader_must_also_win_without_its_latest_change() {
    let marked = ["a", "b"].map(address).into();
    let agreed = ["b", "c", "d"].map(address).into();
    let view = super::view("b a#200 | c d", "").with_marks(Marks { marked, agreed, monitored: 9 });
    assert_eq!(KeepMajority::new().decide(&view), DownAll);
}

#[test]
fn oldest_member_that_missed_its_exit_still_wins_tie() {
    let strategy = KeepMajority::new();
    assert_eq!(strategy.decide(&shared_view("d:leaving#0 c | a b", "")), DownUnreachable);
    let marked = ["a", "b"].map(address).into();
    let agreed = ["a", "b", "c", "d"].map(address).into();
    let marks = Marks { marked, agreed, monitored: 9 };
    let view = super::view("a b | c d:exiting#0", "").with_marks(marks);
    assert_eq!(strategy.decide(&view), DownAll);
}

#[test]
fn side_without_leader_survives_unless_rival_may_have_missed_change() {
    // The second column lists the members that counted before the latest changes of the leader a.
    let table = [
        // Member b may still count only a and itself, and is the older of the two.
        ("c d | a b:exiting#0", "a b", DownAll),
        ("d e f g | a b c", "a b c", DownAll),
        // The others cannot win without the leader.
        ("b c | a", "a", DownUnreachable),
        ("c d e | a b", "a b", DownUnreachable),
    ];
    for (sides, before, decision) in table {
        let view = super::view(sides, "");
        let reachable = view.downable().filter(|node| view.is_reachable(node));
        let marked = reachable.cloned().collect();
        let agreed = before.split(' ').map(address).collect();
        let view = view.with_marks(Marks { marked, agreed, monitored: 9 });
        assert_eq!(KeepMajority::new().decide(&view), decision, "{sides}");
    }
}

#[test]
fn strict_tie_requires_lowest_address_and_oldest_member() {
    let decide = |sides| KeepMajority::new().decide(&super::view(sides, "").with_strict_ties());
    assert_eq!(decide("a#1 b | c#2 d"), DownUnreachable);
    assert_eq!(decide("a#2 b | c#1 d"), DownReachable);
    assert_eq!(decide("c#1 d | a#2 b"), DownReachable);
}

proptest! {
    #[test]
    fn all_nodes_choose_same_minimal_set(
        size in 2..8usize,
        links in proptest::collection::vec(proptest::bool::weighted(0.7), 49),
        ages in proptest::collection::vec(0..4_u64, 7),
    ) {
        let is_open = |a: usize, b: usize| a == b || links[7 * a.min(b) + a.max(b)];
        let members: Vec<_> =
            (0..size).map(|index| member(index, ViewStatus::Up, ages[index])).collect();
        let pairs = (0..size).flat_map(|a| (0..size).map(move |b| (a, b)));
        let rows: Vec<_> = pairs.filter(|(a, b)| !is_open(*a, *b)).map(|(a, b)| {
            let [observer, subject] = [a, b].map(|index| members[index].address.clone());
            Unreachability { observer, subject }
        }).collect();
        let all: BTreeSet<_> = members.iter().map(|member| member.address.clone()).collect();
        prop_assume!(is_connected(size, is_open));
        let downed_by = |local: &ViewMember| {
            let view =
                View::new(local.address.clone(), None, members.clone(), rows.clone(), all.clone());
            marked_by(view, all.clone()).indirectly_connected().clone()
        };
        let outcomes: BTreeSet<_> = members.iter().map(downed_by).collect();
        assert_eq!(outcomes.len(), 1, "the nodes disagree");
        let downed = outcomes.first().unwrap();
        assert!(
            rows.iter().all(|row| downed.contains(&row.observer) || downed.contains(&row.subject))
        );
        let covers = |set: &u32| {
            let is_in = |index: usize| set >> index & 1 == 1;
            (0..size).all(|a| (0..size).all(|b| is_open(a, b) || is_in(a) || is_in(b)))
        };
        let min_size = (0_u32..1 << size).filter(covers).map(u32::count_ones).min();
        assert_eq!(Some(downed.len()), min_size.map(|size| size as usize));
    }

    /// The leader makes a change that each side may have missed, and then the network is
    /// partitioned.
    #[test]
    fn at_most_one_side_survives_despite_missed_leader_change(
        members in proptest::collection::vec((0..3_usize, status_change(), any::<bool>()), 2..9),
        has_seen_change in any::<[bool; 2]>(),
        has_relayed_reports in any::<bool>(),
    ) {
        let known = |is_new: bool| -> Vec<ViewMember> {
            let statuses = members.iter().map(|(_, [old, new], moves)| {
                if is_new && *moves { *new } else { *old }
            });
            let with_age = |(number, status): (usize, ViewStatus)| {
                let is_late = members[number].1[0].is_arriving();
                member(number, status, if is_late { 1_000 } else { 500 - number as u64 })
            };
            statuses.enumerate().map(with_age).collect()
        };
        let leader = known(false).iter().position(|member| member.status.is_counted());
        for strategy in strategies().into_iter().take(3) {
            let survives = |side: usize| {
                let leads = leader.is_some_and(|leader| members[leader].0 == side);
                let members_known = known(leads || has_seen_change[side]);
                let is_on_side = |index: &usize| members[*index].0 == side;
                let (here, there): (Vec<_>, Vec<_>) = (0..members.len()).partition(is_on_side);
                let [here, there] = [here, there].map(|indices| {
                    Vec::from_iter(indices.into_iter().map(|index| members_known[index].clone()))
                });
                let Some(local) = here.first().map(|member| member.address.clone()) else {
                    return false;
                };
                let seen: BTreeSet<_> = here.iter().map(|member| member.address.clone()).collect();
                let counted = known(false).into_iter().filter(|member| member.status.is_counted());
                let agreed = counted.map(|member| member.address).collect();
                let marks = Marks { marked: seen.clone(), agreed, monitored: 9 };
                let mut rows = rows_between(&here, &there);
                if has_relayed_reports {
                    // These reports were relayed by a member that has since failed.
                    rows.extend(rows_between(&there, &here));
                }
                let view = View::new(local, None, members_known, rows, seen).with_marks(marks);
                let downed = strategy.decide(&view).nodes(&*strategy, &view);
                let mut local_side =
                    here.iter().filter(|member| member.status.is_downable()).peekable();
                local_side.peek().is_some()
                    && !local_side.any(|member| downed.contains(&member.address))
            };
            assert!(!(survives(0) && survives(1)), "both sides survive with {strategy:?}");
        }
    }
}

/// Returns the strategies that keep one side. Only the first three guard against changes that
/// reached a single side.
fn strategies() -> Vec<Box<dyn DowningStrategy>> {
    vec![
        Box::new(KeepMajority::new()),
        Box::new(KeepOldest::new(Alone::Down)),
        Box::new(KeepOldest::new(Alone::Keep)),
        Box::new(StaticQuorum::new(NonZeroUsize::new(3).unwrap())),
    ]
}

fn assert_shared(strategy: &dyn DowningStrategy, table: &[DecisionCase]) {
    for (sides, rows, decision, nodes) in table {
        let expand = |row: &str| match row.split_once('-') {
            Some((a, b)) => format!("{a}>{b} {b}>{a}"),
            None => row.to_owned(),
        };
        let expanded: Vec<_> = rows.split_whitespace().map(expand).collect();
        let view = shared_view(sides, &expanded.join(" "));
        let decided = strategy.decide(&view);
        assert_eq!(decided, *decision, "{strategy:?}: {sides} {rows}");
        assert_eq!(names(decided.nodes(strategy, &view)), *nodes, "{strategy:?}: {sides} {rows}");
    }
}

/// Generates a status, and the status to which the leader may change it.
fn status_change() -> impl Strategy<Value = [ViewStatus; 2]> {
    proptest::sample::select(vec![
        [ViewStatus::Up, ViewStatus::Up],
        [ViewStatus::Joining, ViewStatus::Up],
        [ViewStatus::WeaklyUp, ViewStatus::Up],
        [ViewStatus::Leaving, ViewStatus::Exiting],
    ])
}

fn is_connected(size: usize, is_open: impl Fn(usize, usize) -> bool) -> bool {
    let mut reached = BTreeSet::from([0]);
    for _ in 0..size {
        let next = (0..size).filter(|index| reached.iter().any(|from| is_open(*from, *index)));
        reached = next.collect();
    }
    reached.len() == size
}

fn member(number: usize, status: ViewStatus, up_number: u64) -> ViewMember {
    let address = address(&format!("node{number:02}"));
    ViewMember { address, status, roles: BTreeSet::new(), up_number }
}
