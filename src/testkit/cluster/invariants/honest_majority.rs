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
    previous: BTreeMap<UniqueAddress, Gossip>,
}

impl Invariant for HonestMajority {
    fn name(&self) -> &'static str {
        "no member is downed by a single observer when a majority reaches it"
    }

    fn check(&mut self, context: &Look<'_>) -> Result<(), String> {
        let gossip = context.membership.gossip();
        let is_new = |node: &UniqueAddress| !self.downed.contains(node);
        let down = gossip.members().filter(|member| member.status() == MemberStatus::Down);
        let down: Vec<_> = down.map(|member| member.node()).filter(|node| is_new(node)).collect();
        let previous = self.previous.insert(context.own.clone(), gossip.clone());
        for node in down {
            self.downed.insert(node.clone());
            let observer =
                previous.as_ref().and_then(|previous| lone_observer(context, previous, node));
            let observer = observer
                .filter(|_| !is_self_downed_and_cut_off(context, node) && !is_isolated(context));
            if let Some(observer) = observer {
                return Err(format!("{node} was downed on the report of {observer} alone"));
            }
        }
        Ok(())
    }
}

/// Returns whether the checked node is itself Down, and cannot send its decision to `node`.
fn is_self_downed_and_cut_off(context: &Look<'_>, node: &UniqueAddress) -> bool {
    let own_status = context.membership.gossip().member(context.own).map(Member::status);
    let [from, to] = [context.own, node].map(|node| node.address().port());
    own_status == Some(MemberStatus::Down) && !context.cluster.carries(from, to)
}

/// Returns whether the checked node has no two-way connection to any other member, and so cannot
/// know the views of the others.
fn is_isolated(context: &Look<'_>) -> bool {
    let own_port = context.own.address().port();
    let mut others =
        context.membership.gossip().members().map(|member| member.node().address().port());
    let is_connected =
        |port| context.cluster.carries(own_port, port) && context.cluster.carries(port, own_port);
    !others.any(|port| port != own_port && is_connected(port))
}

/// Returns the only member that reports `node` as unreachable, if a majority can reach `node`.
fn lone_observer<'a>(
    context: &Look<'_>,
    previous: &'a Gossip,
    node: &UniqueAddress,
) -> Option<&'a UniqueAddress> {
    let cluster = context.cluster;
    let number = node.address().port();
    let is_running = cluster.own(number) == Some(node) && !cluster.is_paused(number);
    if !is_running || cluster.undisturbed_for() < DETECTION_TIME || cluster.was_ordered_down(node) {
        return None;
    }
    let table = previous.reachability();
    let centre = previous.member(node)?.profile().data_centre();
    let counts = |member: &Member| {
        member.profile().data_centre() == centre && member.status() != MemberStatus::Down
    };
    let is_alive = |other: &UniqueAddress| previous.member(other).is_some_and(counts);
    let observers: Vec<_> =
        table.observers_of(node).into_iter().filter(|other| is_alive(other)).collect();
    let &[observer] = observers.as_slice() else { return None };
    if table.unreachable_from(node).into_iter().any(is_alive) {
        return None;
    }
    let reaches = |other: &UniqueAddress| {
        let from = other.address().port();
        let is_open = cluster.carries(from, number) && cluster.carries(number, from);
        cluster.own(from) == Some(other) && is_open && !cluster.is_paused(from)
    };
    let votes = |member: &&Member| counts(member) && member.status().takes_part();
    let members: Vec<_> = previous.members().filter(votes).collect();
    let honest =
        members.iter().filter(|member| member.node() != observer && reaches(member.node())).count();
    (2 * honest > members.len()).then_some(observer)
}

/// The time that all nodes need to detect a network change and to gossip the result.
const DETECTION_TIME: Duration = Duration::from_secs(12);
