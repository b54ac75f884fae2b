//! Multiple data centres. Each data centre makes its own membership decisions and monitors the
//! other data centres.

use tellwire::membership::event::ClusterEvent;
use tellwire::membership::member::MemberStatus;
use tellwire::membership::profile::Profile;
use tellwire::testkit::cluster::{SimCluster, Start};

use crate::{Run, agreed, check, draw, has_told, nobody_was_downed, running, secs, status, wait};

#[test]
fn members_of_several_data_centres_agree_and_raise_no_alarm() {
    check("members_of_several_data_centres_agree_and_raise_no_alarm", |cluster| {
        let centres = centres(cluster, 3, 1..=7)?;
        cluster.run_for(secs(60))?;
        let [first, ..] = centres.as_slice() else { return Ok(()) };
        cluster.isolate(first.nodes[0]);
        wait(cluster, 500..=3_000)?;
        cluster.settle(secs(60))?;
        no_alarm(cluster, &running(cluster))
    });
}

#[test]
fn a_lost_data_centre_is_reported_and_kept_until_it_returns() {
    check("a_lost_data_centre_is_reported_and_kept_until_it_returns", |cluster| {
        let centres = centres(cluster, 2, 1..=7)?;
        let [here, there] = centres.as_slice() else { return Ok(()) };
        cluster.split(&[&here.nodes, &there.nodes]);
        alarmed(cluster, here, there)?;
        alarmed(cluster, there, here)?;
        cluster.start(NEWCOMER, start(here.name));
        cluster.join(NEWCOMER, &here.nodes);
        let is_up = |it: &SimCluster| status(it, here.nodes[0], NEWCOMER) == Some(MemberStatus::Up);
        cluster.run_until("a new member comes Up meanwhile", secs(30), is_up)?;
        wait(cluster, 10_000..=300_000)?;
        cluster.recover();
        agreed(cluster, secs(60))?;
        for (observers, other) in [(here, there), (there, here)] {
            for node in &observers.nodes {
                told(cluster, *node, &[("lost", other.name), ("found", other.name)])?;
            }
        }
        cluster.require("nobody was downed", nobody_was_downed(cluster))
    });
}

#[test]
fn one_of_three_data_centres_is_lost_and_downed_by_hand() {
    check("one_of_three_data_centres_is_lost_and_downed_by_hand", |cluster| {
        let centres = centres(cluster, 3, 1..=4)?;
        let [lost, left @ ..] = centres.as_slice() else { return Ok(()) };
        lost.nodes.iter().for_each(|node| cluster.crash(*node));
        for centre in left {
            alarmed(cluster, centre, lost)?;
        }
        cluster.run_for(secs(60))?;
        cluster.require("nobody was downed", nobody_was_downed(cluster))?;
        lost.nodes.iter().for_each(|node| cluster.down(left[0].nodes[0], *node));
        agreed(cluster, secs(60))?;
        for node in running(cluster) {
            told(cluster, node, &[("lost", lost.name)])?;
        }
        Ok(())
    });
}

#[test]
fn a_break_between_two_data_centres_does_not_matter_to_a_third() {
    check("a_break_between_two_data_centres_does_not_matter_to_a_third", |cluster| {
        let centres = centres(cluster, 3, 1..=4)?;
        let [left, right, third] = centres.as_slice() else { return Ok(()) };
        let pairs = left.nodes.iter().flat_map(|a| right.nodes.iter().map(move |b| (*a, *b)));
        pairs.for_each(|(a, b)| cluster.cut(a, b));
        alarmed(cluster, left, right)?;
        alarmed(cluster, right, left)?;
        cluster.start(NEWCOMER, start(right.name));
        cluster.join(NEWCOMER, &right.nodes);
        left.nodes.iter().for_each(|node| cluster.cut(*node, NEWCOMER));
        cluster.run_for(secs(60))?;
        no_alarm(cluster, &third.nodes)?;
        for node in third.nodes.iter().chain(&right.nodes) {
            let is_lost = |event: &ClusterEvent| match event {
                ClusterEvent::Unreachable(member) => {
                    !left.nodes.contains(&member.node().address().port())
                        || third.nodes.contains(node)
                }
                _ => false,
            };
            let is_calm = !has_told(cluster, *node, is_lost);
            cluster.require("only the other side of the break is lost", is_calm)?;
        }
        cluster.recover();
        agreed(cluster, secs(60))?;
        for (observers, other) in [(left, right), (right, left)] {
            for node in &observers.nodes {
                told(cluster, *node, &[("lost", other.name), ("found", other.name)])?;
            }
        }
        cluster.require("nobody was downed", nobody_was_downed(cluster))
    });
}

#[test]
fn a_data_centre_that_leaves_raises_no_alarm() {
    check("a_data_centre_that_leaves_raises_no_alarm", |cluster| {
        let centres = centres(cluster, 2, 1..=4)?;
        let [stays, leaves] = centres.as_slice() else { return Ok(()) };
        for node in &leaves.nodes {
            cluster.leave(*node, *node);
            wait(cluster, 0..=3_000)?;
        }
        cluster.run_until("it is gone", secs(90), |it| running(it) == stays.nodes)?;
        agreed(cluster, secs(30))?;
        no_alarm(cluster, &stays.nodes)
    });
}

#[test]
fn a_crash_elsewhere_is_reported_and_left_to_its_data_centre() {
    check("a_crash_elsewhere_is_reported_and_left_to_its_data_centre", |cluster| {
        let centres = centres(cluster, 2, 3..=7)?;
        let [here, there] = centres.as_slice() else { return Ok(()) };
        let place = usize::from(draw(cluster, 1..=3)) - 1;
        cluster.crash(there.nodes[place]);
        agreed(cluster, secs(90))?;
        let port = there.nodes[place];
        let is_lost = |event: &ClusterEvent| matches!(event, ClusterEvent::Unreachable(it) if it.node().address().port() == port);
        cluster.require("it was reported", has_told(cluster, here.nodes[0], is_lost))?;
        no_alarm(cluster, &running(cluster))
    });
}

#[test]
fn whatever_happens_in_several_data_centres_those_that_are_left_agree() {
    check("whatever_happens_in_several_data_centres_those_that_are_left_agree", |cluster| {
        let centres = centres(cluster, 3, 1..=3)?;
        for _ in 0..draw(cluster, 3..=12) {
            disturb(cluster, &centres);
            wait(cluster, 0..=8_000)?;
        }
        cluster.end_faults();
        cluster.run_for(secs(60))?;
        // The members of a data centre without running nodes must be downed by an operator.
        let running = running(cluster);
        let gone = centres.iter().filter(|it| !it.nodes.iter().any(|node| running.contains(node)));
        let gone: Vec<u16> = gone.flat_map(|centre| centre.nodes.clone()).collect();
        let Some(by) = running.first() else { return Ok(()) };
        gone.iter().for_each(|node| cluster.down(*by, *node));
        cluster.run_for(secs(60))
    });
}

/// The nodes of a data centre.
struct Centre {
    name: &'static str,
    nodes: Vec<u16>,
}

/// Forms a cluster of `count` data centres, each with a random size from `sizes`, and waits until
/// all members are `Up`.
fn centres(
    cluster: &mut SimCluster,
    count: usize,
    sizes: std::ops::RangeInclusive<u16>,
) -> Result<Vec<Centre>, tellwire::testkit::cluster::Failure> {
    let mut next = 1;
    let mut centres = Vec::new();
    for name in ["north", "east", "south"].into_iter().take(count) {
        let size = draw(cluster, sizes.clone());
        centres.push(Centre { name, nodes: (next..next + size).collect() });
        next += size;
    }
    for centre in &centres {
        for node in &centre.nodes {
            cluster.start(*node, start(centre.name));
            cluster.join(*node, &[1, 2]);
        }
    }
    agreed(cluster, secs(90))?;
    Ok(centres)
}

fn start(centre: &str) -> Start {
    let name = centre.parse().expect("the names are fit");
    Start::default().with_profile(Profile::default().with_data_centre(name))
}

/// Waits until every node of `observers` reports the data centre `lost` as unreachable, both in an
/// event and in its state.
fn alarmed(cluster: &mut SimCluster, observers: &Centre, lost: &Centre) -> Run {
    let expected = spelt(("lost", lost.name));
    let is_known = |it: &SimCluster, node: u16| {
        let state = it.membership(node).map(|membership| membership.state());
        let is_in_state = state.is_some_and(|state| {
            state.unreachable_data_centres().iter().any(|name| name.as_str() == lost.name)
        });
        is_in_state && alarms(it, node).contains(&expected)
    };
    cluster.run_until("the lost data centre is reported", secs(30), |it| {
        observers.nodes.iter().all(|node| is_known(it, *node))
    })
}

fn no_alarm(cluster: &mut SimCluster, nodes: &[u16]) -> Run {
    nodes.iter().try_for_each(|node| told(cluster, *node, &[]))
}

/// Fails the run unless the node's data centre events are exactly `expected`.
fn told(cluster: &mut SimCluster, node: u16, expected: &[(&str, &str)]) -> Run {
    let expected: Vec<_> = expected.iter().copied().map(spelt).collect();
    let told = alarms(cluster, node);
    let what = format!("node {node} tells {expected:?}, and not {told:?}");
    cluster.require(&what, told == expected)
}

/// Returns the data centre reachability events that a node has emitted.
fn alarms(cluster: &SimCluster, node: u16) -> Vec<String> {
    let alarm = |event: &ClusterEvent| match event {
        ClusterEvent::DataCentreUnreachable(name) => Some(spelt(("lost", name.as_str()))),
        ClusterEvent::DataCentreReachable(name) => Some(spelt(("found", name.as_str()))),
        _ => None,
    };
    cluster.events(node).filter_map(alarm).collect()
}

fn spelt((what, centre): (&str, &str)) -> String {
    format!("{what} {centre}")
}

/// Applies a random action to a node or to a whole data centre.
fn disturb(cluster: &mut SimCluster, centres: &[Centre]) {
    let all: Vec<u16> = centres.iter().flat_map(|centre| centre.nodes.clone()).collect();
    let centre = &centres[cluster.rng().usize(..centres.len())];
    let node = centre.nodes[cluster.rng().usize(..centre.nodes.len())];
    let others: Vec<u16> = all.iter().copied().filter(|other| *other != node).collect();
    match draw(cluster, 0..=9) {
        0 => cluster.crash(node),
        1 | 2 => cluster.restart(node, start(centre.name), &others),
        3 => cluster.pause(node),
        4 => all.iter().for_each(|node| cluster.resume(*node)),
        5 | 6 => {
            let far: Vec<u16> =
                all.iter().copied().filter(|node| !centre.nodes.contains(node)).collect();
            cluster.split(&[&centre.nodes, &far]);
        }
        7 => cluster.isolate(node),
        8 => cluster.leave(node, node),
        _ => cluster.recover(),
    }
}

/// The number of the node that joins after the cluster has formed.
const NEWCOMER: u16 = 40;
