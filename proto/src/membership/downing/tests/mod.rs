//! Test helpers for downing: a text notation for views, and tests that apply to all strategies.
//!
//! `"a b:joining | c/x#0"` is the view of node a, in which a and b are reachable. Member c has the
//! role x and the up number 0, and is unreachable from both a and b. The first member is the local
//! node and the leader. By default, members are `Up`, and their ages follow their names. The
//! members to the left of `|` have seen the current gossip. The additional row `"b>c"` states that
//! b cannot reach c.

use std::borrow::Borrow;
use std::collections::BTreeSet;

use super::{Decision, DowningStrategy, Marks, Unreachability, View, ViewMember, ViewStatus};
use crate::address::UniqueAddress;

mod partial_partitions;
mod partitions;

/// A test case for a strategy: the sides, additional rows, the expected decision, and the expected
/// downed members.
pub(super) type DecisionCase = (&'static str, &'static str, Decision, &'static str);

pub(super) fn assert_decisions(strategy: &dyn DowningStrategy, table: &[DecisionCase]) {
    for (sides, rows, decision, nodes) in table {
        let view = view(sides, rows);
        let decided = strategy.decide(&view);
        assert_eq!(decided, *decision, "{sides} {rows}");
        assert_eq!(names(decided.nodes(strategy, &view)), *nodes, "{sides} {rows}");
    }
}

/// Returns a view in which `leader` is the leader, instead of the local node.
pub(super) fn view_led_by(leader: &str, sides: &str) -> View {
    view_of(sides, "", Some(address(leader)))
}

pub(super) fn view(sides: &str, rows: &str) -> View {
    view_of(sides, rows, None)
}

/// Returns a view in which the members to the left of `|` have marked the current gossip as seen.
pub(super) fn shared_view(sides: &str, rows: &str) -> View {
    let here = sides.split('|').next().unwrap_or_default();
    let marked = here.split_whitespace().map(|text| member(text).address).collect();
    marked_by(view(sides, rows), marked)
}

/// Adds seen marks to a view whose counted members have not changed recently.
pub(super) fn marked_by(view: View, marked: BTreeSet<UniqueAddress>) -> View {
    let agreed = view.counted(None).map(|member| member.address.clone()).collect();
    view.with_marks(Marks { marked, agreed, monitored: 9 })
}

fn view_of(sides: &str, rows: &str, leader: Option<UniqueAddress>) -> View {
    let (here, there) = sides.split_once('|').unwrap_or((sides, ""));
    let here: Vec<_> = here.split_whitespace().map(member).collect();
    let there: Vec<_> = there.split_whitespace().map(member).collect();
    let local = here[0].address.clone();
    let seen = here.iter().map(|member| member.address.clone()).collect();
    let rows: Vec<_> =
        rows.split_whitespace().map(row).chain(rows_between(&here, &there)).collect();
    let members = here.into_iter().chain(there).collect();
    let leader = leader.or_else(|| Some(local.clone()));
    View::new(local, leader, members, rows, seen)
}

pub(super) fn rows_between(
    observers: &[ViewMember],
    subjects: &[ViewMember],
) -> Vec<Unreachability> {
    let pairs = observers
        .iter()
        .flat_map(|observer| subjects.iter().map(move |subject| (observer, subject)));
    let unreachability = |(observer, subject): (&ViewMember, &ViewMember)| Unreachability {
        observer: observer.address.clone(),
        subject: subject.address.clone(),
    };
    pairs.map(unreachability).collect()
}

pub(super) fn address(name: &str) -> UniqueAddress {
    format!("tcp://Split@{name}:2551#{:016x}", name.len()).parse().unwrap()
}

pub(super) fn names(nodes: impl IntoIterator<Item: Borrow<UniqueAddress>>) -> String {
    nodes.into_iter().map(|node| node.borrow().address().host().to_owned()).collect()
}

fn row(text: &str) -> Unreachability {
    let (observer, subject) = text.split_once('>').unwrap();
    Unreachability { observer: address(observer), subject: address(subject) }
}

fn member(text: &str) -> ViewMember {
    let (text, age) = text.split_once('#').unwrap_or((text, ""));
    let (text, status) = text.split_once(':').unwrap_or((text, "up"));
    let (name, role) = text.split_once('/').unwrap_or((text, ""));
    let up_number = age.parse().unwrap_or_else(|_| u64::from(name.as_bytes()[0]));
    let roles = role.split_terminator('/').map(str::to_owned).collect();
    ViewMember { address: address(name), status: status_of(status), roles, up_number }
}

fn status_of(text: &str) -> ViewStatus {
    match text {
        "joining" => ViewStatus::Joining,
        "weakly" => ViewStatus::WeaklyUp,
        "up" => ViewStatus::Up,
        "leaving" => ViewStatus::Leaving,
        "exiting" => ViewStatus::Exiting,
        "down" => ViewStatus::Down,
        other => panic!("invalid status `{other}`"),
    }
}

#[test]
fn local_node_is_downed_last() {
    #[derive(Debug)]
    struct FixedDecision(Decision);

    impl DowningStrategy for FixedDecision {
        fn decide(&self, _view: &View) -> Decision {
            self.0
        }
    }

    let table = [
        (Decision::DownUnreachable, "cd"),
        (Decision::DownReachable, "ab"),
        (Decision::DownAll, "acdb"),
        (Decision::DownSelf, "b"),
    ];
    for (decision, nodes) in table {
        assert_eq!(names(decision.nodes(&FixedDecision(decision), &view("b a | c d", ""))), nodes);
    }
    // A strategy that returns this decision twice cannot resolve the partition, so all members are
    // downed.
    let twice = FixedDecision(Decision::DownIndirectlyConnected);
    let stuck = view("b a e | c d", "a>b b>a");
    assert_eq!(names(twice.0.nodes(&twice, &stuck)), "acdeb");
}

#[test]
fn exiting_and_down_members_are_not_downed() {
    let view = view("a b:exiting | c:exiting d:down e", "");
    let downed: BTreeSet<_> = Decision::DownAll.nodes(&super::DownAll, &view).into_iter().collect();
    assert_eq!(names(downed), "ae");
}
