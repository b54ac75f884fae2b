//! Multiple data centres. Each data centre makes its own membership decisions and monitors the
//! other data centres.

use tellwire::membership::event::ClusterEvent;
use tellwire::membership::member::MemberStatus;
use tellwire::membership::profile::Profile;
use tellwire::testkit::cluster::{SimCluster, Start};

use crate::{
    TestResult, check, has_emitted, none_downed, random, run_for_random, running, secs, status,
    wait_agreed,
};

#[test]
fn healthy_data_centres_agree_and_are_not_reported_unreachable() {
    check("healthy_data_centres_agree_and_are_not_reported_unreachable", |cluster| {
        let centres = form_data_centres(cluster, 3, 1..=7)?;
        cluster.run_for(secs(60))?;
        let [first, ..] = centres.as_slice() else { return Ok(()) };
        cluster.isolate(first.nodes[0]);
        run_for_random(cluster, 500..=3_000)?;
        cluster.settle(secs(60))?;
        require_no_centre_events(cluster, &running(cluster))
    });
}

#[test]
fn unreachable_data_centre_is_reported_and_kept_until_it_returns() {
    check("unreachable_data_centre_is_reported_and_kept_until_it_returns", |cluster| {
        let centres = form_data_centres(cluster, 2, 1..=7)?;
        let [local, remote] = centres.as_slice() else { return Ok(()) };
        cluster.split(&[&local.nodes, &remote.nodes]);
        wait_reported_unreachable(cluster, local, remote)?;
        wait_reported_unreachable(cluster, remote, local)?;
        cluster.start(NEWCOMER, start_options(local.name));
        cluster.join(NEWCOMER, &local.nodes);
        let is_up = |cluster: &SimCluster| {
            status(cluster, local.nodes[0], NEWCOMER) == Some(MemberStatus::Up)
        };
        cluster.run_until("a new member comes Up meanwhile", secs(30), is_up)?;
        run_for_random(cluster, 10_000..=300_000)?;
        cluster.recover();
        wait_agreed(cluster, secs(60))?;
        for (observers, other) in [(local, remote), (remote, local)] {
            for node in &observers.nodes {
                require_centre_events(
                    cluster,
                    *node,
                    &[("lost", other.name), ("found", other.name)],
                )?;
            }
        }
        cluster.require("no member was downed", none_downed(cluster))
    });
}

#[test]
fn crashed_data_centre_is_removed_by_manual_downing() {
    check("crashed_data_centre_is_removed_by_manual_downing", |cluster| {
        let centres = form_data_centres(cluster, 3, 1..=4)?;
        let [lost, survivors @ ..] = centres.as_slice() else { return Ok(()) };
        for &node in &lost.nodes {
            cluster.crash(node);
        }
        for centre in survivors {
            wait_reported_unreachable(cluster, centre, lost)?;
        }
        cluster.run_for(secs(60))?;
        cluster.require("no member was downed", none_downed(cluster))?;
        for &node in &lost.nodes {
            cluster.down(survivors[0].nodes[0], node);
        }
        wait_agreed(cluster, secs(60))?;
        for node in running(cluster) {
            require_centre_events(cluster, node, &[("lost", lost.name)])?;
        }
        Ok(())
    });
}

#[test]
fn partition_between_two_data_centres_does_not_affect_third() {
    check("partition_between_two_data_centres_does_not_affect_third", |cluster| {
        let centres = form_data_centres(cluster, 3, 1..=4)?;
        let [left, right, third] = centres.as_slice() else { return Ok(()) };
        let pairs = left.nodes.iter().flat_map(|a| right.nodes.iter().map(move |b| (*a, *b)));
        for (a, b) in pairs {
            cluster.cut(a, b);
        }
        wait_reported_unreachable(cluster, left, right)?;
        wait_reported_unreachable(cluster, right, left)?;
        cluster.start(NEWCOMER, start_options(right.name));
        cluster.join(NEWCOMER, &right.nodes);
        for &node in &left.nodes {
            cluster.cut(node, NEWCOMER);
        }
        cluster.run_for(secs(60))?;
        require_no_centre_events(cluster, &third.nodes)?;
        for node in third.nodes.iter().chain(&right.nodes) {
            let is_lost = |event: &ClusterEvent| match event {
                ClusterEvent::Unreachable(member) => {
                    !left.nodes.contains(&member.node().address().port())
                        || third.nodes.contains(node)
                }
                _ => false,
            };
            let is_unaffected = !has_emitted(cluster, *node, is_lost);
            cluster
                .require("only the other side of the partition is unreachable", is_unaffected)?;
        }
        cluster.recover();
        wait_agreed(cluster, secs(60))?;
        for (observers, other) in [(left, right), (right, left)] {
            for node in &observers.nodes {
                require_centre_events(
                    cluster,
                    *node,
                    &[("lost", other.name), ("found", other.name)],
                )?;
            }
        }
        cluster.require("no member was downed", none_downed(cluster))
    });
}

#[test]
fn leaving_data_centre_is_not_reported_unreachable() {
    check("leaving_data_centre_is_not_reported_unreachable", |cluster| {
        let centres = form_data_centres(cluster, 2, 1..=4)?;
        let [staying, leaving] = centres.as_slice() else { return Ok(()) };
        for node in &leaving.nodes {
            cluster.leave(*node, *node);
            run_for_random(cluster, 0..=3_000)?;
        }
        cluster.run_until("the data centre has left", secs(90), |cluster| {
            running(cluster) == staying.nodes
        })?;
        wait_agreed(cluster, secs(30))?;
        require_no_centre_events(cluster, &staying.nodes)
    });
}

#[test]
fn remote_crash_is_reported_and_handled_by_its_data_centre() {
    check("remote_crash_is_reported_and_handled_by_its_data_centre", |cluster| {
        let centres = form_data_centres(cluster, 2, 3..=7)?;
        let [local, remote] = centres.as_slice() else { return Ok(()) };
        let index = usize::from(random(cluster, 1..=3)) - 1;
        cluster.crash(remote.nodes[index]);
        wait_agreed(cluster, secs(90))?;
        let port = remote.nodes[index];
        let is_lost = |event: &ClusterEvent| match event {
            ClusterEvent::Unreachable(member) => member.node().address().port() == port,
            _ => false,
        };
        cluster.require("the crash was reported", has_emitted(cluster, local.nodes[0], is_lost))?;
        require_no_centre_events(cluster, &running(cluster))
    });
}

#[test]
fn survivors_in_several_data_centres_agree_after_random_faults() {
    check("survivors_in_several_data_centres_agree_after_random_faults", |cluster| {
        let centres = form_data_centres(cluster, 3, 1..=3)?;
        for _ in 0..random(cluster, 3..=12) {
            random_action(cluster, &centres);
            run_for_random(cluster, 0..=8_000)?;
        }
        cluster.end_faults();
        cluster.run_for(secs(60))?;
        // The members of a data centre without running nodes must be downed by an operator.
        let running = running(cluster);
        let gone =
            centres.iter().filter(|centre| !centre.nodes.iter().any(|node| running.contains(node)));
        let gone: Vec<u16> = gone.flat_map(|centre| centre.nodes.clone()).collect();
        let Some(operator_node) = running.first() else { return Ok(()) };
        for &node in &gone {
            cluster.down(*operator_node, node);
        }
        cluster.run_for(secs(60))
    });
}

/// The nodes of a data centre.
struct DataCentre {
    name: &'static str,
    nodes: Vec<u16>,
}

/// Forms a cluster of `count` data centres, each with a random size from `sizes`, and waits until
/// all members are `Up`.
fn form_data_centres(
    cluster: &mut SimCluster,
    count: usize,
    sizes: std::ops::RangeInclusive<u16>,
) -> Result<Vec<DataCentre>, tellwire::testkit::cluster::Failure> {
    let mut next = 1;
    let mut centres = Vec::new();
    for name in ["north", "east", "south"].into_iter().take(count) {
        let size = random(cluster, sizes.clone());
        centres.push(DataCentre { name, nodes: (next..next + size).collect() });
        next += size;
    }
    for centre in &centres {
        for node in &centre.nodes {
            cluster.start(*node, start_options(centre.name));
            cluster.join(*node, &[1, 2]);
        }
    }
    wait_agreed(cluster, secs(90))?;
    Ok(centres)
}

fn start_options(centre: &str) -> Start {
    let name = centre.parse().expect("a valid data centre name");
    Start::default().with_profile(Profile::default().with_data_centre(name))
}

/// Waits until every node of `observers` reports the data centre `lost` as unreachable, both in an
/// event and in its state.
fn wait_reported_unreachable(
    cluster: &mut SimCluster,
    observers: &DataCentre,
    lost: &DataCentre,
) -> TestResult {
    let expected = format_event("lost", lost.name);
    let is_known = |cluster: &SimCluster, node: u16| {
        let state = cluster.membership(node).map(|membership| membership.state());
        let is_in_state = state.is_some_and(|state| {
            state.unreachable_data_centres().iter().any(|name| name.as_str() == lost.name)
        });
        is_in_state && centre_events(cluster, node).contains(&expected)
    };
    cluster.run_until("the lost data centre is reported", secs(30), |cluster| {
        observers.nodes.iter().all(|node| is_known(cluster, *node))
    })
}

fn require_no_centre_events(cluster: &mut SimCluster, nodes: &[u16]) -> TestResult {
    nodes.iter().try_for_each(|node| require_centre_events(cluster, *node, &[]))
}

/// Fails the run unless the node's data centre events are exactly `expected`.
fn require_centre_events(
    cluster: &mut SimCluster,
    node: u16,
    expected: &[(&str, &str)],
) -> TestResult {
    let expected: Vec<_> =
        expected.iter().map(|(change, centre)| format_event(change, centre)).collect();
    let actual = centre_events(cluster, node);
    let description = format!("node {node} emits {expected:?} (got {actual:?})");
    cluster.require(&description, actual == expected)
}

/// Returns the data centre reachability events that a node has emitted.
fn centre_events(cluster: &SimCluster, node: u16) -> Vec<String> {
    let describe = |event: &ClusterEvent| match event {
        ClusterEvent::DataCentreUnreachable(name) => Some(format_event("lost", name.as_str())),
        ClusterEvent::DataCentreReachable(name) => Some(format_event("found", name.as_str())),
        _ => None,
    };
    cluster.events(node).filter_map(describe).collect()
}

fn format_event(change: &str, centre: &str) -> String {
    format!("{change} {centre}")
}

/// Applies a random action to a node or to a whole data centre.
fn random_action(cluster: &mut SimCluster, centres: &[DataCentre]) {
    let all: Vec<u16> = centres.iter().flat_map(|centre| centre.nodes.clone()).collect();
    let centre = &centres[cluster.rng().usize(..centres.len())];
    let node = centre.nodes[cluster.rng().usize(..centre.nodes.len())];
    let others: Vec<u16> = all.iter().copied().filter(|other| *other != node).collect();
    match random(cluster, 0..=9) {
        0 => cluster.crash(node),
        1 | 2 => cluster.restart(node, start_options(centre.name), &others),
        3 => cluster.pause(node),
        4 => {
            for &node in &all {
                cluster.resume(node);
            }
        }
        5 | 6 => {
            let outside: Vec<u16> =
                all.iter().copied().filter(|node| !centre.nodes.contains(node)).collect();
            cluster.split(&[&centre.nodes, &outside]);
        }
        7 => cluster.isolate(node),
        8 => cluster.leave(node, node),
        _ => cluster.recover(),
    }
}

/// The number of the node that joins after the cluster has formed.
const NEWCOMER: u16 = 40;
