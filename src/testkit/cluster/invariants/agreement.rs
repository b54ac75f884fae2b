//! Eventual agreement on membership: the condition that [`settle`] waits for.
//!
//! Unlike an invariant, agreement cannot be checked after every step, because the nodes need time
//! to converge after the faults have ended.
//!
//! [`settle`]: super::super::SimCluster::settle

use std::collections::BTreeSet;

use super::super::SimCluster;
use crate::address::UniqueAddress;
use crate::membership::machine::Phase;
use crate::membership::member::MemberStatus;

/// Returns the reason why the running nodes do not agree on the membership, or `None` if they
/// agree.
///
/// The nodes agree if all have the same converged version of the state, in which exactly the
/// running nodes are members, all Up and reachable. A cluster without running nodes agrees.
#[must_use]
pub fn obstacle(cluster: &SimCluster) -> Option<String> {
    let running: BTreeSet<_> = cluster.running().filter_map(|node| cluster.own(node)).collect();
    let first = cluster.running().next()?;
    cluster.running().find_map(|node| node_disagreement(cluster, node, first, &running))
}

/// Returns a single-line description of a node's view of the cluster.
#[must_use]
pub fn describe(cluster: &SimCluster, node: u16) -> String {
    let Some(membership) = cluster.membership(node) else {
        return format!("node {node} is not running");
    };
    let gossip = membership.gossip();
    let members = gossip.members().map(|member| {
        let mark = if gossip.has_seen(member.node()) { "" } else { " (not seen)" };
        format!("{}{}{mark}", member.node().address().port(), member.status())
    });
    let rows = gossip.reachability().records().map(|record| {
        let ends = [record.observer, record.subject].map(|end| end.address().port());
        format!("{}>{} {:?}", ends[0], ends[1], record.status)
    });
    let members: Vec<_> = members.collect();
    let rows: Vec<_> = rows.collect();
    format!("node {node} {:?}: {members:?} {rows:?}", membership.phase())
}

fn node_disagreement(
    cluster: &SimCluster,
    node: u16,
    first: u16,
    running: &BTreeSet<&UniqueAddress>,
) -> Option<String> {
    let membership = cluster.membership(node)?;
    if membership.phase() != Phase::Member {
        return Some(format!("node {node} is not a member; its phase is {:?}", membership.phase()));
    }
    let gossip = membership.gossip();
    let members: BTreeSet<_> = gossip.members().map(|member| member.node()).collect();
    if members != *running {
        return Some(format!("the members known to node {node} differ from the running nodes"));
    }
    if let Some(member) = gossip.members().find(|member| member.status() != MemberStatus::Up) {
        return Some(format!("node {node} sees {} as {}", member.node(), member.status()));
    }
    if cluster.gossip(first).is_some_and(|other| other.clock() != gossip.clock()) {
        return Some(format!("nodes {first} and {node} have different state versions"));
    }
    // Check reachability separately, because unreachable members of another data centre do not
    // block convergence.
    if let Some(unreachable) = membership.state().unreachable().first() {
        return Some(format!("node {node} sees {unreachable} as unreachable"));
    }
    let is_converged = cluster.with_perspective(node, |view| view.is_converged());
    (is_converged != Some(true)).then(|| format!("node {node} has not converged"))
}
