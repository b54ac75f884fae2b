//! Joining a cluster: in any order, concurrently, late, after a restart, and while a member is
//! unreachable.

use tellwire::membership::downing::StableAfter;
use tellwire::membership::event::ClusterEvent;
use tellwire::membership::machine::Phase;
use tellwire::membership::member::MemberStatus;
use tellwire::membership::profile::Profile;
use tellwire::membership::settings::ClusterSettings;
use tellwire::testkit::cluster::{SimCluster, Start};

use crate::{
    check, cluster_count, form_cluster, has_emitted, random, run_for_random, secs, status,
    wait_agreed,
};

#[test]
fn nodes_join_in_any_order() {
    check("nodes_join_in_any_order", |cluster| {
        let mut nodes: Vec<u16> = (1..=random(cluster, 2..=7)).collect();
        cluster.rng().shuffle(&mut nodes);
        for node in nodes {
            cluster.boot([node], &[1, 2]);
            run_for_random(cluster, 0..=6_000)?;
        }
        wait_agreed(cluster, secs(60))?;
        cluster.require("there is one cluster", cluster_count(cluster) == 1)
    });
}

#[test]
fn nodes_join_all_at_once() {
    check("nodes_join_all_at_once", |cluster| {
        let nodes = random(cluster, 1..=8);
        let mut seeds = [1, 2, 3];
        cluster.rng().shuffle(&mut seeds);
        cluster.boot(1..=nodes.max(3), &seeds);
        wait_agreed(cluster, secs(60))?;
        cluster.require("there is one cluster", cluster_count(cluster) == 1)
    });
}

#[test]
fn cluster_forms_only_after_late_first_seed_starts() {
    check("cluster_forms_only_after_late_first_seed_starts", |cluster| {
        cluster.boot(2..=5, &[1, 2, 3]);
        run_for_random(cluster, 6_000..=30_000)?;
        let is_joining = |node| {
            cluster.membership(node).map(|membership| membership.phase()) == Some(Phase::Joining)
        };
        cluster.require("only the first seed forms a cluster", (2..=5).all(is_joining))?;
        cluster.boot([1], &[1, 2, 3]);
        wait_agreed(cluster, secs(60))
    });
}

#[test]
fn restarted_first_seed_joins_existing_cluster() {
    check("restarted_first_seed_joins_existing_cluster", |cluster| {
        form_cluster(cluster, 4)?;
        let before = cluster.membership(2).and_then(|membership| membership.cluster());
        cluster.crash(1);
        run_for_random(cluster, 0..=20_000)?;
        cluster.restart(1, Start::default(), &[1, 2, 3]);
        wait_agreed(cluster, secs(90))?;
        let after = cluster.membership(1).and_then(|membership| membership.cluster());
        cluster.require("the seed is in the same cluster as before", after == before)
    });
}

#[test]
fn quick_restarts_change_roles() {
    check("quick_restarts_change_roles", |cluster| {
        form_cluster(cluster, 4)?;
        let node = random(cluster, 1..=4);
        let seeds: Vec<_> = (1..=4).filter(|seed| *seed != node).collect();
        for role in ["one", "two", "three"] {
            run_for_random(cluster, 0..=4_000)?;
            let roles = role.parse().into_iter();
            let profile = Profile::default().with_roles(roles).unwrap_or_default();
            cluster.restart(node, Start::default().with_profile(profile), &seeds);
        }
        wait_agreed(cluster, secs(120))?;
        let has_role = |observer: u16| {
            let member = cluster.gossip(observer)?.member(cluster.own(node)?)?;
            Some(member.profile().has_role("three"))
        };
        cluster.require(
            "all members know the node's latest role",
            (1..=4).all(|observer| has_role(observer) == Some(true)),
        )
    });
}

#[test]
fn joiner_is_weakly_up_while_member_is_unreachable() {
    check("joiner_is_weakly_up_while_member_is_unreachable", |cluster| {
        for node in 1..=4 {
            start_with_slow_downing(cluster, node);
        }
        wait_agreed(cluster, secs(60))?;
        let paused = random(cluster, 1..=4);
        cluster.pause(paused);
        cluster.run_for(secs(15))?;
        start_with_slow_downing(cluster, 5);
        let is_weakly_up = |cluster: &SimCluster| {
            (1..=5)
                .filter(|observer| *observer != paused)
                .all(|observer| status(cluster, observer, 5) == Some(MemberStatus::WeaklyUp))
        };
        cluster.run_until("the joiner is WeaklyUp for all", secs(60), is_weakly_up)?;
        cluster.resume(paused);
        wait_agreed(cluster, secs(60))?;
        let is_joiner_up = |event: &ClusterEvent| match event {
            ClusterEvent::Up(member) => member.node().address().port() == 5,
            _ => false,
        };
        cluster.require("the joiner became Up", has_emitted(cluster, 5, is_joiner_up))
    });
}

/// Starts a node that waits ten minutes before downing an unreachable member.
fn start_with_slow_downing(cluster: &mut SimCluster, node: u16) {
    let mut settings = ClusterSettings::default();
    settings.downing.stable_after = StableAfter::Fixed(secs(600));
    cluster.start(node, Start::default().with_settings(settings));
    cluster.join(node, &[1, 2, 3, 4]);
}
