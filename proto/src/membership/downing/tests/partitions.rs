//! Property tests of partitions: each side decides from its own view, and at most one side
//! survives.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;

use proptest::prelude::{Just, Strategy, any, prop_assume, prop_oneof, proptest};

use super::super::{
    Alone, DownAll, DowningStrategy, KeepMajority, KeepOldest, StaticQuorum, Unreachability, View,
    ViewMember, ViewStatus,
};
use super::{address, rows_between};
use crate::address::UniqueAddress;

proptest! {
    #[test]
    fn exactly_one_of_two_sides_survives(
        sides in proptest::collection::vec(any::<bool>(), 2..14),
        ages in ages(),
    ) {
        prop_assume!(sides.contains(&true) && sides.contains(&false));
        let members: Vec<_> = (0..sides.len()).map(|index| up(index, ages[index])).collect();
        let majority = NonZeroUsize::new(sides.len() / 2 + 1).unwrap();
        for strategy in [
            Box::new(KeepMajority::new()) as Box<dyn DowningStrategy>,
            Box::new(KeepOldest::new(Alone::Down)),
            Box::new(KeepOldest::new(Alone::Keep)),
        ] {
            let decide = |side| outcome(&*strategy, &members, |index| sides[index] == side);
            let here = decide(true);
            let there = decide(false);
            assert_ne!(here.survives, there.survives, "{strategy:?}");
            // Both sides down exactly the same members: the members of the losing side.
            assert_eq!(here.downed, there.downed, "{strategy:?}");
        }
        let quorum = StaticQuorum::new(majority);
        for side in [true, false] {
            let size = sides.iter().filter(|other| **other == side).count();
            let outcome = outcome(&quorum, &members, |index| sides[index] == side);
            assert_eq!(outcome.survives, size >= majority.get());
        }
        assert!(!outcome(&DownAll, &members, |index| sides[index]).survives);
    }

    #[test]
    fn at_most_one_of_many_sides_survives(
        sides in proptest::collection::vec(0..4u8, 2..14),
        ages in ages(),
    ) {
        prop_assume!(sides.iter().any(|side| *side != sides[0]));
        let members: Vec<_> = (0..sides.len()).map(|index| up(index, ages[index])).collect();
        let majority = NonZeroUsize::new(sides.len() / 2 + 1).unwrap();
        for strategy in [
            Box::new(KeepMajority::new()) as Box<dyn DowningStrategy>,
            Box::new(KeepOldest::new(Alone::Keep)),
            Box::new(StaticQuorum::new(majority)),
        ] {
            let survives =
                |side: &u8| outcome(&*strategy, &members, |index| sides[index] == *side).survives;
            let present = (0..4).filter(|side| sides.contains(side));
            assert!(present.filter(survives).count() <= 1, "{strategy:?}");
        }
    }

    #[test]
    fn keep_majority_keeps_at_most_one_side_despite_missed_changes(
        members in proptest::collection::vec((any::<bool>(), adjacent_statuses()), 2..12),
    ) {
        assert_at_most_one_survives(&KeepMajority::new(), &[], &members);
    }

    #[test]
    fn keep_oldest_keeps_at_most_one_side_despite_missed_changes(
        full in proptest::collection::vec(any::<bool>(), 1..4),
        members in proptest::collection::vec((any::<bool>(), leader_change()), 1..10),
    ) {
        for alone in [Alone::Down, Alone::Keep] {
            assert_at_most_one_survives(&KeepOldest::new(alone), &full, &members);
        }
    }

    #[test]
    fn all_nodes_agree_on_fully_connected_survivors(
        size in 3..9usize,
        links in proptest::collection::vec(link(), 64),
        crashed in proptest::collection::vec(proptest::bool::weighted(0.15), 8),
    ) {
        let link = |a: usize, b: usize| links[8 * a.min(b) + a.max(b) - 1];
        let living: Vec<_> = (0..size).filter(|index| !crashed[*index]).collect();
        prop_assume!(is_connected(&living, |a, b| link(a, b) == Link::Healthy));
        let is_reported = |a: usize, b: usize| match link(a, b) {
            Link::Healthy => crashed[b],
            Link::Broken => true,
            Link::OneWay => crashed[b] || a < b,
        };
        let decide = |local: &usize| mesh_survivors(*local, size, &living, is_reported);
        let outcomes: BTreeSet<Vec<usize>> = living.iter().map(decide).collect();
        assert_eq!(outcomes.len(), 1, "the nodes disagree");
        let survivors = outcomes.first().unwrap();
        let is_mesh = |nodes: &[usize]| {
            nodes.iter().all(|a| nodes.iter().all(|b| a == b || link(*a, *b) == Link::Healthy))
        };
        assert!(is_mesh(survivors), "some of {survivors:?} cannot reach each other");
        if is_mesh(&living) && 2 * living.len() > size {
            assert_eq!(survivors, &living);
        }
    }
}

/// The result of one side's downing decision.
struct Outcome {
    /// Whether the side survives: the side has downable members, and downs none of them.
    survives: bool,
    downed: BTreeSet<UniqueAddress>,
}

/// Runs the strategy on the first member of a side. The member reaches its whole side, and no other
/// member.
fn outcome(
    strategy: &dyn DowningStrategy,
    members: &[ViewMember],
    is_on_side: impl Fn(usize) -> bool,
) -> Outcome {
    let numbered = members.iter().cloned().enumerate();
    let (here, there): (Vec<_>, Vec<_>) = numbered.partition(|(number, _)| is_on_side(*number));
    let [here, there] =
        [here, there].map(|side| side.into_iter().map(|(_, member)| member).collect::<Vec<_>>());
    let local = here[0].address.clone();
    let seen = here.iter().map(|member| member.address.clone()).collect();
    let view = View::new(local, None, members.to_vec(), rows_between(&here, &there), seen);
    let downed: BTreeSet<_> = strategy.decide(&view).nodes(strategy, &view).into_iter().collect();
    let mut local_side = here.iter().filter(|member| member.status.is_downable()).peekable();
    let has_downable = local_side.peek().is_some();
    let survives = has_downable && !local_side.any(|member| downed.contains(&member.address));
    Outcome { survives, downed }
}

/// Runs the strategy on both sides, each with its own view of the statuses. Both sides see the
/// `full` members as `Up`, and as older than the joining members.
fn assert_at_most_one_survives(
    strategy: &dyn DowningStrategy,
    full: &[bool],
    members: &[(bool, StatusPair)],
) {
    let full = full.iter().map(|side| (*side, [ViewStatus::Up; 2]));
    let members: Vec<(bool, StatusPair)> = full.chain(members.iter().copied()).collect();
    let known_to = |side: usize| -> Vec<ViewMember> {
        let known = |(number, (_, statuses)): (usize, &(bool, StatusPair))| {
            let is_arrival = statuses.iter().any(|status| status.is_arriving());
            let age = if is_arrival { 1_000 } else { 500 - number as u64 };
            ViewMember { status: statuses[side], ..up(number, age) }
        };
        members.iter().enumerate().map(known).collect()
    };
    let survives = |side: usize| {
        let is_on_side = |number: usize| members[number].0 == (side == 0);
        let has_any = (0..members.len()).any(is_on_side);
        has_any && outcome(strategy, &known_to(side), is_on_side).survives
    };
    let has_both = members.iter().any(|member| member.0) && members.iter().any(|member| !member.0);
    assert!(!(has_both && survives(0) && survives(1)), "both sides survive: {members:?}");
}

/// A member's status as seen by each of the two sides.
type StatusPair = [ViewStatus; 2];

/// Generates statuses that are at most one lifecycle step apart.
fn adjacent_statuses() -> impl Strategy<Value = StatusPair> {
    let lifecycle = [
        ViewStatus::Joining,
        ViewStatus::WeaklyUp,
        ViewStatus::Up,
        ViewStatus::Leaving,
        ViewStatus::Exiting,
    ];
    (0..5usize, 0..2usize, any::<bool>()).prop_map(move |(index, step, is_here_first)| {
        let pair = [lifecycle[index], lifecycle[(index + step).min(4)]];
        if is_here_first { pair } else { [pair[1], pair[0]] }
    })
}

/// Generates a change that only a leader makes, and that both sides, one side or neither side has
/// seen.
fn leader_change() -> impl Strategy<Value = StatusPair> {
    let pair = prop_oneof![
        Just([ViewStatus::Joining, ViewStatus::Up]),
        Just([ViewStatus::WeaklyUp, ViewStatus::Up]),
        Just([ViewStatus::Leaving, ViewStatus::Exiting]),
    ];
    (pair, 0..2usize, 0..2usize).prop_map(|(pair, here, there)| [pair[here], pair[there]])
}

fn link() -> impl Strategy<Value = Link> {
    prop_oneof![8 => Just(Link::Healthy), 1 => Just(Link::Broken), 1 => Just(Link::OneWay)]
}

/// The state of the link between two nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Link {
    Healthy,
    /// Both ends report the failure.
    Broken,
    /// Only the node with the lower number monitors the other node, and reports the failure.
    OneWay,
}

/// Returns the `living` members that survive when `local` applies `KeepMajority`. All living
/// members have seen the same gossip.
fn mesh_survivors(
    local: usize,
    size: usize,
    living: &[usize],
    is_reported: impl Fn(usize, usize) -> bool,
) -> Vec<usize> {
    let address_of = |number: usize| up(number, 0).address;
    let pairs = living.iter().flat_map(|a| (0..size).map(move |b| (*a, b)));
    let reported = pairs.filter(|(a, b)| a != b && is_reported(*a, *b));
    let rows =
        reported.map(|(a, b)| Unreachability { observer: address_of(a), subject: address_of(b) });
    let members = (0..size).map(|index| up(index, index as u64)).collect();
    let seen = living.iter().map(|index| address_of(*index)).collect();
    let view = View::new(address_of(local), None, members, rows, seen);
    let strategy = KeepMajority::new();
    let downed = strategy.decide(&view).nodes(&strategy, &view);
    living.iter().copied().filter(|index| !downed.contains(&address_of(*index))).collect()
}

fn is_connected(nodes: &[usize], is_linked: impl Fn(usize, usize) -> bool) -> bool {
    let mut reached: Vec<usize> = nodes.iter().copied().take(1).collect();
    let mut next = 0;
    while let Some(from) = reached.get(next).copied() {
        for node in nodes {
            if !reached.contains(node) && is_linked(from, *node) {
                reached.push(*node);
            }
        }
        next += 1;
    }
    !nodes.is_empty() && reached.len() == nodes.len()
}

fn up(number: usize, up_number: u64) -> ViewMember {
    let address = address(&format!("node{number:02}"));
    ViewMember { address, status: ViewStatus::Up, roles: BTreeSet::new(), up_number }
}

fn ages() -> impl Strategy<Value = Vec<u64>> {
    proptest::collection::vec(0..100u64, 14)
}
