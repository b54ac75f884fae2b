//! Graceful leaving, which other members must not mistake for a crash.

use tellwire::membership::event::{ClusterEvent, StopCause};
use tellwire::membership::member::MemberStatus;
use tellwire::testkit::cluster::SimCluster;

use crate::{
    check, form_cluster, has_emitted, none_downed, random, run_for_random, running, secs,
    wait_agreed,
};

#[test]
fn new_leader_takes_over_after_leader_leaves() {
    check("new_leader_takes_over_after_leader_leaves", |cluster| {
        let nodes = random(cluster, 2..=6);
        form_cluster(cluster, nodes)?;
        let requester = random(cluster, 1..=nodes);
        cluster.leave(requester, 1);
        let has_left = |cluster: &SimCluster| cluster.stop_cause(1) == Some(StopCause::Left);
        cluster.run_until("the leader has left", secs(60), has_left)?;
        wait_agreed(cluster, secs(60))?;
        cluster.require("no member was downed", none_downed(cluster))?;
        let state = cluster.membership(2).map(|membership| membership.state());
        let leader = state.as_ref().and_then(|state| state.leader());
        cluster.require("the next member is the leader", leader == cluster.own(2))
    });
}

#[test]
fn leader_leaves_despite_crashed_member() {
    check("leader_leaves_despite_crashed_member", |cluster| {
        let nodes = random(cluster, 4..=7);
        form_cluster(cluster, nodes)?;
        cluster.crash(nodes);
        run_for_random(cluster, 0..=10_000)?;
        cluster.leave(2, 1);
        let has_left = |cluster: &SimCluster| cluster.stop_cause(1) == Some(StopCause::Left);
        cluster.run_until("the leader has left", secs(90), has_left)?;
        wait_agreed(cluster, secs(60))?;
        let rest: Vec<_> = (2..nodes).collect();
        cluster.require("all other members are running", running(cluster) == rest)
    });
}

#[test]
fn several_members_leave_concurrently() {
    check("several_members_leave_concurrently", |cluster| {
        form_cluster(cluster, 6)?;
        let mut nodes: Vec<u16> = (1..=6).collect();
        cluster.rng().shuffle(&mut nodes);
        let count = usize::from(random(cluster, 2..=5));
        for node in &nodes[..count] {
            cluster.leave(*node, *node);
            run_for_random(cluster, 0..=500)?;
        }
        let have_left = |cluster: &SimCluster| {
            nodes[..count].iter().all(|node| cluster.stop_cause(*node) == Some(StopCause::Left))
        };
        cluster.run_until("all have left", secs(90), have_left)?;
        wait_agreed(cluster, secs(60))?;
        cluster.require("no member was downed", none_downed(cluster))
    });
}

#[test]
fn last_member_leaves() {
    check("last_member_leaves", |cluster| {
        form_cluster(cluster, 1)?;
        cluster.leave(1, 1);
        let has_left = |cluster: &SimCluster| cluster.stop_cause(1) == Some(StopCause::Left);
        cluster.run_until("the member has left", secs(30), has_left)
    });
}

#[test]
fn member_leaves_during_partition() {
    check("member_leaves_during_partition", |cluster| {
        form_cluster(cluster, 7)?;
        cluster.split(&[&[1, 2], &[3, 4, 5, 6, 7]]);
        run_for_random(cluster, 0..=8_000)?;
        let requester = random(cluster, 3..=7);
        cluster.leave(requester, 4);
        let rest = [3, 5, 6, 7];
        cluster.run_until("only the rest of the majority is running", secs(120), |cluster| {
            running(cluster) == rest
        })?;
        cluster.require("the member has left", cluster.stop_cause(4) == Some(StopCause::Left))?;
        wait_agreed(cluster, secs(60))?;
        let is_graceful_removal = |event: &ClusterEvent| {
            matches!(event, ClusterEvent::Removed { member, previous: MemberStatus::Exiting }
                if member.node().address().port() == 4)
        };
        cluster.require(
            "all members saw a graceful removal",
            rest.iter().all(|node| has_emitted(cluster, *node, is_graceful_removal)),
        )
    });
}
