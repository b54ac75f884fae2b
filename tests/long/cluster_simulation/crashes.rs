//! Node crashes, and process pauses that resemble crashes.

use tellwire::membership::downing::{Alone, KeepOldest};
use tellwire::membership::event::{ClusterEvent, StopCause};
use tellwire::membership::member::MemberStatus;
use tellwire::testkit::cluster::{SimCluster, Start};

use crate::{check, form_cluster, none_downed, random, run_for_random, running, secs, wait_agreed};

#[test]
fn crashed_member_is_unreachable_then_downed_then_removed() {
    check("crashed_member_is_unreachable_then_downed_then_removed", |cluster| {
        let nodes = random(cluster, 3..=7);
        form_cluster(cluster, nodes)?;
        let crashed = random(cluster, 1..=nodes);
        cluster.crash(crashed);
        wait_agreed(cluster, secs(90))?;
        for node in running(cluster) {
            let events = failure_events(cluster, node, crashed);
            let expected = ["unreachable", "downed", "removed"];
            cluster.require("the events were emitted in order", events.ends_with(&expected))?;
        }
        Ok(())
    });
}

#[test]
fn members_crash_in_sequence_and_rejoin() {
    check("members_crash_in_sequence_and_rejoin", |cluster| {
        form_cluster(cluster, 5)?;
        for _ in 0..3 {
            let node = random(cluster, 1..=5);
            cluster.crash(node);
            wait_agreed(cluster, secs(90))?;
            let seeds: Vec<_> = (1..=5).filter(|seed| *seed != node).collect();
            cluster.restart(node, Start::default(), &seeds);
            wait_agreed(cluster, secs(90))?;
        }
        cluster.require("all nodes are running", running(cluster) == [1, 2, 3, 4, 5])
    });
}

#[test]
fn strategy_decides_whether_last_of_six_members_survives() {
    check("strategy_decides_whether_last_of_six_members_survives", |cluster| {
        let keeps_oldest = cluster.rng().bool();
        for node in 1..=6 {
            let start = Start::default();
            let start = if keeps_oldest {
                start.with_strategy(KeepOldest::new(Alone::Keep))
            } else {
                start
            };
            cluster.start(node, start);
            cluster.join(node, &[1, 2]);
        }
        wait_agreed(cluster, secs(60))?;
        let survivor = if keeps_oldest { oldest(cluster) } else { random(cluster, 1..=6) };
        for node in 1..=6 {
            if node != survivor {
                cluster.crash(node);
            }
        }
        cluster.run_for(secs(120))?;
        if keeps_oldest {
            cluster.require("the oldest member survives", running(cluster) == [survivor])?;
            cluster.require("the oldest member converges alone", cluster.agrees())
        } else {
            let is_downed = cluster.stop_cause(survivor) == Some(StopCause::Downed);
            cluster.require("a minority of one is downed", is_downed)
        }
    });
}

#[test]
fn short_pauses_down_no_member() {
    check("short_pauses_down_no_member", |cluster| {
        form_cluster(cluster, 5)?;
        for _ in 0..6 {
            let node = random(cluster, 1..=5);
            cluster.pause(node);
            run_for_random(cluster, 100..=3_000)?;
            cluster.resume(node);
            run_for_random(cluster, 0..=2_000)?;
        }
        wait_agreed(cluster, secs(30))?;
        cluster.require("no member was downed", none_downed(cluster))
    });
}

#[test]
fn pause_of_all_nodes_downs_no_member() {
    check("pause_of_all_nodes_downs_no_member", |cluster| {
        form_cluster(cluster, 5)?;
        for node in 1..=5 {
            cluster.pause(node);
        }
        run_for_random(cluster, 1_000..=600_000)?;
        for node in 1..=5 {
            cluster.resume(node);
        }
        wait_agreed(cluster, secs(60))?;
        cluster.require("all nodes are running", running(cluster).len() == 5)?;
        cluster.require("no member was downed", none_downed(cluster))
    });
}

/// Returns the `Unreachable`, `Downed` and `Removed` events that `node` has emitted about the node
/// `crashed`, in order.
fn failure_events(cluster: &SimCluster, node: u16, crashed: u16) -> Vec<&'static str> {
    let is_crashed =
        |member: &tellwire::membership::member::Member| member.node().address().port() == crashed;
    let event_name = |event: &ClusterEvent| match event {
        ClusterEvent::Unreachable(member) if is_crashed(member) => Some("unreachable"),
        ClusterEvent::Downed(member) if is_crashed(member) => Some("downed"),
        ClusterEvent::Removed { member, previous: MemberStatus::Down } if is_crashed(member) => {
            Some("removed")
        }
        _ => None,
    };
    cluster.events(node).filter_map(event_name).collect()
}

fn oldest(cluster: &SimCluster) -> u16 {
    let members = cluster.gossip(1).into_iter().flat_map(|gossip| gossip.members());
    let oldest = members.min_by(|a, b| a.age_order(b));
    oldest.map_or(1, |member| member.node().address().port())
}

#[test]
fn majority_survives_two_crashes_at_any_interval() {
    check("majority_survives_two_crashes_at_any_interval", |cluster| {
        form_cluster(cluster, 5)?;
        cluster.crash(4);
        run_for_random(cluster, 0..=20_000)?;
        cluster.crash(5);
        cluster.run_until("the crashed members are removed", secs(90), |cluster| {
            cluster.running().count() == 3 && cluster.agrees()
        })
    });
}
