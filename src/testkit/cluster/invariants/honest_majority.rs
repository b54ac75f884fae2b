//! Invariant: a single observer cannot cause the downing of a member that a majority can reach. See
//! [`HonestMajority`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Invariant, Look};
use crate::address::UniqueAddress;
use crate::membership::gossip::Gossip;
use crate::membership::member::{Member, MemberStatus};

/// Checks that no member is downed on the report of a single observer while a majority can reach
/// the member.
///
/// Only Up and Leaving members of the same data centre count towards the majority, because only
/// these members decide.
///
/// The check runs when a node is first marked Down anywhere, against the preceding state. The
/// invariant is violated if all of the following are true:
///
/// - Exactly one member reported the node as unreachable.
/// - The node itself reported no member as unreachable.
/// - More than half of the members, including the node, did not report the node and could actually
///   reach the node in both directions.
///
/// The following cases are exempt:
///
/// - The test downed the node, or the node was restarted and replaced by a new incarnation.
/// - The network changed recently, so some nodes may not have noticed the change yet.
/// - Two nodes report each other. Both may be downed, because the faulty node cannot be identified.
/// - A node that is cut off downs all members including itself. The decision affects no other node.
/// - The deciding node has no two-way connection to any other node, and so cannot know the views of
///   the others.
///
/// The invariant follows from the decision tables of [`crate::membership::downing`].
#[derive(Debug, Default)]
pub struct HonestMajority {
    downed: BTreeSet<UniqueAddress>,
    /// The state of each incarnation at the previous check.
    before: BTreeMap<UniqueAddress, Gossip>,
}

impl Invariant for HonestMajority {
    fn name(&self) -> &'static str {
        "no member is downed by a single observer when a majority reaches it"
    }

    fn check(&mut self, look: &Look<'_>) -> Result<(), String> {
        let gossip = look.membership.gossip();
        let is_new = |node: &UniqueAddress| !self.downed.contains(node);
        let down = gossip.members().filter(|member| member.status() == MemberStatus::Down);
        let down: Vec<_> = down.map(|member| member.node()).filter(|node| is_new(node)).collect();
        let before = self.before.insert(look.own.clone(), gossip.clone());
        for node in down {
            self.downed.insert(node.clone());
            let observer = before.as_ref().and_then(|before| lone_observer(look, before, node));
            let observer =
                observer.filter(|_| !gives_up_cut_off(look, node) && !talks_to_nobody(look));
            if let Some(observer) = observer {
                return Err(format!("{node} is downed for the word of {observer} alone"));
            }
        }
        Ok(())
    }
}

/// Returns whether the checked node is itself Down, and cannot send its decision to `node`.
fn gives_up_cut_off(look: &Look<'_>, node: &UniqueAddress) -> bool {
    let own = look.membership.gossip().member(look.own).map(Member::status);
    let [from, to] = [look.own, node].map(|node| node.address().port());
    own == Some(MemberStatus::Down) && !look.cluster.carries(from, to)
}

/// Returns whether the checked node has no two-way connection to any other member, and so cannot
/// know the views of the others.
fn talks_to_nobody(look: &Look<'_>) -> bool {
    let own = look.own.address().port();
    let mut others =
        look.membership.gossip().members().map(|member| member.node().address().port());
    let exchanges = |port| look.cluster.carries(own, port) && look.cluster.carries(port, own);
    !others.any(|port| port != own && exchanges(port))
}

/// Returns the only member that reports `node` as unreachable, if a majority can reach `node`.
fn lone_observer<'a>(
    look: &Look<'_>,
    before: &'a Gossip,
    node: &UniqueAddress,
) -> Option<&'a UniqueAddress> {
    let cluster = look.cluster;
    let number = node.address().port();
    let is_well = cluster.own(number) == Some(node) && !cluster.is_paused(number);
    if !is_well || cluster.undisturbed_for() < RECENT || cluster.was_ordered_down(node) {
        return None;
    }
    let table = before.reachability();
    let centre = before.member(node)?.profile().data_centre();
    let counts =
        |it: &Member| it.profile().data_centre() == centre && it.status() != MemberStatus::Down;
    let is_living = |other: &UniqueAddress| before.member(other).is_some_and(counts);
    let observers: Vec<_> =
        table.observers_of(node).into_iter().filter(|other| is_living(other)).collect();
    let &[observer] = observers.as_slice() else { return None };
    if table.unreachable_from(node).into_iter().any(is_living) {
        return None;
    }
    let reaches = |other: &UniqueAddress| {
        let from = other.address().port();
        let is_open = cluster.carries(from, number) && cluster.carries(number, from);
        cluster.own(from) == Some(other) && is_open && !cluster.is_paused(from)
    };
    let votes = |it: &&Member| counts(it) && it.status().takes_part();
    let members: Vec<_> = before.members().filter(votes).collect();
    let honest = members.iter().filter(|it| it.node() != observer && reaches(it.node())).count();
    (2 * honest > members.len()).then_some(observer)
}

/// The time that all nodes need to detect a network change and to gossip the result.
const RECENT: Duration = Duration::from_secs(12);
