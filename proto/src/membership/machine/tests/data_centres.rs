//! Tests of monitoring and partitions between data centres.

use super::restarting::rejoin_due_nodes;
use super::{
    BTreeSet, ClusterEvent, MemberStatus, Phase, Profile, Simulation, StopCause, address, label,
    settings, singleton_on, subject,
};
use crate::diagnostic::{Code, Diagnostic, Subject, SubjectKind, group};
use crate::link_error::{LinkError, LinkErrorKind};

/// Forms a cluster with nodes in the default data centre and in the data centre `moon`.
fn formed(local: &[u16], moon: &[u16]) -> Simulation {
    let mut sim = Simulation::new();
    for &n in local {
        sim.start(n, local);
    }
    for &n in moon {
        start_on_moon(&mut sim, n, local);
    }
    sim.run(40);
    for n in local.iter().chain(moon) {
        assert!(sim.members(*n).iter().all(|(_, status)| *status == MemberStatus::Up), "{n}");
        assert_eq!(sim.members(*n).len(), local.len() + moon.len(), "{n}");
        assert_eq!(centre_events(&sim, *n), [""; 0], "by {n}");
    }
    sim
}

fn start_on_moon(sim: &mut Simulation, n: u16, seeds: &[u16]) {
    let moon = Profile::default().with_data_centre(label("moon"));
    sim.start_with(n, seeds, settings(), moon);
}

/// Returns the data centre reachability events that node `n` has emitted.
fn centre_events(sim: &Simulation, n: u16) -> Vec<String> {
    let describe = |event: &ClusterEvent| match event {
        ClusterEvent::DataCentreUnreachable(_) | ClusterEvent::DataCentreReachable(_) => {
            Some(event.to_string())
        }
        _ => None,
    };
    sim.events[&n].iter().filter_map(describe).collect()
}

const MOON_UNREACHABLE: &str = "data centre moon is unreachable";
const MOON_REACHABLE: &str = "data centre moon is reachable again";

#[test]
fn unreachable_data_centre_is_reported_and_not_downed() {
    let mut sim = formed(&[1, 2, 3], &[11, 12]);
    sim.partition(&[1, 2, 3], &[11, 12]);
    sim.run(8);
    for n in [1, 2, 3] {
        assert_eq!(centre_events(&sim, n), [MOON_UNREACHABLE], "by {n}");
        assert_eq!(
            sim.events_about(n, 11).last().map(String::as_str),
            Some("unreachable"),
            "by {n}"
        );
        let state = sim.nodes[&n].state();
        assert_eq!(state.unreachable_data_centres().len(), 1, "by {n}");
    }
    let mut explanation = sim.nodes[&1].explain(sim.now);
    let [lost] = &explanation.unreachable_data_centres[..] else { panic!("{explanation}") };
    assert_eq!((lost.name.as_str(), lost.members, lost.observers.len()), ("moon", 2, 3));
    assert_eq!(explanation.downing, None);
    let text = explanation.to_string();
    assert!(
        text.contains("converged") && text.contains("data centre moon is unreachable"),
        "{text}"
    );
    explanation.link_errors.insert(address(11), LinkError::new(LinkErrorKind::Connect, "no route"));
    let [problem] = &explanation.diagnostics()[..] else { panic!("{explanation}") };
    assert_eq!(
        (problem.code, problem.cause),
        (Code::DataCentreUnreachable, Some(Code::LinkConnect))
    );
    assert_eq!(problem.subject, Subject::new(SubjectKind::DataCentre, "moon"));
    for value in [address(11).as_str(), address(12).as_str(), "no route"] {
        assert!(problem.to_string().contains(value), "{problem}");
    }
    sim.run(3_600);
    assert_eq!(sim.members(1).len(), 5);
    sim.heal();
    sim.run(8);
    for n in [1, 2, 3] {
        assert_eq!(centre_events(&sim, n), [MOON_UNREACHABLE, MOON_REACHABLE], "by {n}");
        assert!(sim.nodes[&n].state().unreachable_data_centres().is_empty(), "by {n}");
        assert!(sim.nodes[&n].state().unreachable().is_empty(), "by {n}");
        assert_eq!(sim.members(n).len(), 5, "by {n}");
    }
}

#[test]
fn one_responsive_member_keeps_data_centre_reachable() {
    let mut sim = formed(&[1, 2, 3], &[11, 12, 13]);
    sim.partition(&[1, 2, 3], &[11, 12]);
    sim.run(20);
    assert_eq!(centre_events(&sim, 1), [""; 0]);
    sim.partition(&[1, 2, 3], &[13]);
    sim.run(8);
    assert_eq!(centre_events(&sim, 1), [MOON_UNREACHABLE]);
    sim.cut_links.retain(|(a, b)| *a.max(b) != 12);
    sim.run(2);
    assert_eq!(centre_events(&sim, 1), [MOON_UNREACHABLE, MOON_REACHABLE]);
}

#[test]
fn newcomer_neither_clears_nor_repeats_unreachable_centre_event() {
    let mut sim = formed(&[1, 2, 3], &[11]);
    sim.partition(&[1, 2, 3, 4], &[11]);
    sim.run(8);
    sim.start(4, &[1, 2]);
    sim.run(20);
    assert_eq!(
        sim.status(4, 1),
        Some(MemberStatus::Up),
        "the local leader keeps promoting members"
    );
    assert_eq!(centre_events(&sim, 1), [MOON_UNREACHABLE]);
    assert_eq!(centre_events(&sim, 4), [MOON_UNREACHABLE], "the newcomer also receives the event");
}

#[test]
fn centre_stays_unreachable_after_observers_leave_until_it_replies() {
    for heals_early in [false, true] {
        let mut sim = formed(&[1, 2], &[11, 12]);
        sim.partition(&[1, 2, 3], &[11, 12]);
        sim.run(8);
        sim.start(3, &[1, 2]);
        sim.run(2);
        for n in [1, 2] {
            sim.with(n, |node, now| node.handle_leave(now, &address(n)).unwrap());
        }
        sim.run(2);
        assert_eq!(sim.status(2, 3), Some(MemberStatus::Exiting));
        if heals_early {
            sim.heal();
        }
        sim.run(2);
        for n in [2, 3] {
            let events = centre_events(&sim, n);
            let unreachable = sim.nodes[&n].state().unreachable().len();
            if heals_early {
                assert!(
                    events == [MOON_UNREACHABLE, MOON_REACHABLE] && unreachable == 0,
                    "by {n}: {events:?}"
                )
            } else {
                assert!(events == [MOON_UNREACHABLE] && unreachable == 2, "by {n}: {events:?}")
            }
        }
        sim.heal();
        sim.run(8);
        assert_eq!(centre_events(&sim, 3), [MOON_UNREACHABLE, MOON_REACHABLE]);
    }
}

#[test]
fn single_member_centre_can_restart_leave_and_be_downed() {
    let mut sim = formed(&[1, 2, 3], &[11]);
    sim.crash(11);
    sim.run(2);
    start_on_moon(&mut sim, 11, &[1, 2]);
    sim.run(20);
    assert_eq!(sim.status(11, 1), Some(MemberStatus::Up));
    sim.with(11, |node, now| node.handle_leave(now, &address(11)).unwrap());
    for _ in 0..10 {
        sim.run(1);
        sim.finish_handoffs();
    }
    sim.run(10);
    assert_eq!(sim.members(1).len(), 3);
    assert_eq!(centre_events(&sim, 1), [""; 0]);
    start_on_moon(&mut sim, 12, &[1, 2]);
    sim.run(10);
    sim.crash(12);
    sim.run(8);
    assert_eq!(centre_events(&sim, 1), [MOON_UNREACHABLE]);
    sim.with(2, |node, now| node.handle_down(now, &address(12)).unwrap());
    sim.run(5);
    sim.assert_converged(&[1, 2, 3]);
    assert_eq!(
        centre_events(&sim, 1),
        [MOON_UNREACHABLE],
        "a removed data centre is not reported as reachable"
    );
}

#[test]
fn only_five_members_per_centre_monitor_other_centre() {
    let local: Vec<u16> = (1..=7).collect();
    let moon: Vec<u16> = (11..=17).collect();
    let sim = formed(&local, &moon);
    let mut pairs = BTreeSet::new();
    for (n, node) in &sim.nodes {
        let peers = node.heartbeats.suspicions(sim.now).map(|(peer, _)| peer.address().port());
        pairs.extend(peers.filter(|peer| (*n < 10) != (*peer < 10)).map(|peer| (*n, peer)));
    }
    let monitors: BTreeSet<_> = pairs.iter().map(|(from, _)| *from).collect();
    assert_eq!((monitors.len(), pairs.len()), (10, 50), "{pairs:?}");
}

#[test]
fn node_rejoining_crashed_centre_stays_weakly_up() {
    let mut sim = formed(&[1, 2], &[11, 12]);
    sim.crash(11);
    sim.run(30);
    assert_eq!(
        sim.nodes[&12].phase(),
        Phase::Stopped(StopCause::Downed),
        "downed by the tie-break"
    );
    sim.crash(12);
    start_on_moon(&mut sim, 12, &[1, 2]);
    sim.run(20);
    let newcomer = sim.nodes[&12].own().clone();
    for _ in 0..300 {
        sim.run(1);
        assert_eq!(sim.status(12, 1), Some(MemberStatus::WeaklyUp));
        assert_eq!(*sim.nodes[&12].own(), newcomer);
    }
    let explanation = sim.nodes[&12].explain(sim.now);
    assert_eq!(explanation.downing, None, "{explanation}");
    sim.with(1, |node, now| node.handle_down(now, &address(11)).unwrap());
    sim.run(10);
    assert_eq!(sim.status(12, 1), Some(MemberStatus::Up));
    assert_eq!(sim.members(12).len(), 3);
}

#[test]
fn cluster_with_unreachable_centre_absorbs_other_cluster() {
    let mut sim = formed(&[1, 2, 3], &[11, 12]);
    sim.partition(&[1, 2, 3, 4], &[11, 12]);
    sim.run(20);
    sim.start(4, &[4]);
    sim.run(5);
    assert_eq!(sim.members(4).len(), 1);
    sim.with(4, |node, now| {
        node.handle_join_as_member(now, vec![address(4), address(1)]).unwrap();
    });
    sim.run(10);
    assert!(matches!(sim.nodes[&4].phase(), Phase::Stopped(StopCause::Merged)));
}

#[test]
fn downed_newcomer_does_not_form_cluster_alone() {
    let mut sim = formed(&[1, 2], &[11]);
    sim.crash(2);
    sim.run(6);
    sim.start(3, &[1, 2]);
    sim.run(1);
    assert_eq!(sim.status(3, 3), Some(MemberStatus::Joining));
    sim.with(1, |node, now| node.handle_down(now, &address(3)).unwrap());
    sim.run(5);
    assert!(matches!(sim.nodes[&3].phase(), Phase::Stopped(_)));
    sim.partition(&[3], &[1, 2, 11]);
    let rejoined = crate::address::UniqueAddress::new(address(3), crate::address::Uid::new(77));
    sim.with(3, |node, now| node.handle_renewal(now, rejoined));
    sim.run(60);
    assert_eq!(sim.nodes[&3].phase(), Phase::Joining);
}

#[test]
fn node_removed_by_other_centre_stops() {
    let mut sim = formed(&[1, 2], &[11, 12]);
    sim.partition(&[1, 2], &[11, 12]);
    sim.run(10);
    for n in [11, 12] {
        sim.with(1, |node, now| node.handle_down(now, &address(n)).unwrap());
    }
    sim.run(10);
    assert_eq!(sim.members(1).len(), 2);
    sim.heal();
    // Links to removed members are refused, so the quarantine is their only sign of the removal.
    let by = sim.nodes[&1].own().clone();
    sim.with(11, |node, now| node.handle_quarantined_by(now, &by));
    assert!(matches!(sim.nodes[&11].phase(), Phase::Stopped(StopCause::Downed)));
}

#[test]
fn downing_member_of_other_centre_warns_that_it_keeps_running() {
    let mut sim = formed(&[1, 2], &[3]);
    sim.partition(&[1, 2], &[3]);
    let warnings = sim.with(1, |node, now| node.handle_down(now, &address(3)));
    let warnings = warnings.unwrap().join("\n");
    assert!(
        warnings.contains("until the partition heals") && !warnings.contains("downs itself"),
        "{warnings}"
    );
}

#[test]
fn downed_member_is_not_listed_with_its_unreachable_data_centre() {
    let mut sim = formed(&[1, 2], &[11, 12]);
    sim.partition(&[1, 2], &[11, 12]);
    sim.run(10);
    sim.with(1, |node, now| node.handle_down(now, &address(12)).unwrap());
    let text = sim.only_problem(1, Code::DataCentreUnreachable).to_string();
    assert!(text.contains(address(11).as_str()) && !text.contains(address(12).as_str()), "{text}");
}

#[test]
fn newcomer_downing_its_partitioned_centre_gets_same_warning() {
    let mut sim = formed(&[1, 2], &[11, 12]);
    sim.partition(&[1, 2, 13], &[11, 12]);
    sim.run(10);
    start_on_moon(&mut sim, 13, &[1, 2]);
    sim.run(20);
    let warnings = sim.with(13, |node, now| node.handle_down(now, &address(11)));
    let warnings = warnings.unwrap().join("\n");
    assert!(
        warnings.contains("until the partition heals") && !warnings.contains("downs itself"),
        "{warnings}"
    );
}

/// Advances time while stopped nodes rejoin, and returns the resulting number of members.
fn members_after(sim: &mut Simulation, seconds: u32) -> usize {
    for _ in 0..seconds {
        sim.run(1);
        rejoin_due_nodes(sim, 0);
    }
    sim.nodes.values().filter(|node| node.phase() == Phase::Member).count()
}

#[test]
fn centre_downed_during_partition_waits_for_other_centres() {
    let mut sim = formed(&[1, 2, 3], &[11, 12]);
    sim.partition(&[1, 2, 3], &[11, 12]);
    sim.crash(11);
    members_after(&mut sim, 30);
    start_on_moon(&mut sim, 11, &[1, 2]);
    assert_eq!(members_after(&mut sim, 60), 3);
    let message = sim.only_problem(12, Code::NodeNotJoined).message;
    assert!(message.contains("enough members of each data centre"), "{message}");

    // The other data centre ends as well, but enough nodes of each data centre remain.
    sim.crash(2);
    sim.crash(3);
    members_after(&mut sim, 30);
    sim.start(2, &[1, 2]);
    assert_eq!(members_after(&mut sim, 60), 0);
    sim.heal();
    assert_eq!(members_after(&mut sim, 60), 4);
    assert_eq!(sim.members(12).len(), 4);
}

#[test]
fn broken_link_between_centres_is_reported_identically_by_all() {
    let mut sim = formed(&[1, 2, 3], &[11, 12]);
    sim.partition(&[2], &[12]);
    sim.run(30);
    let report = |n: &u16| sim.only_problem(*n, Code::MemberRemoteUnreachable).to_string();
    let lines: BTreeSet<_> = sim.nodes.keys().map(report).collect();
    let [line] = &Vec::from_iter(&lines)[..] else { panic!("{lines:#?}") };
    assert!([2, 12].iter().all(|n| line.contains(address(*n).as_str())), "{line}");
    assert!(line.contains("it also cannot reach"), "{line}");
}

#[test]
fn crashed_member_that_blocks_newcomers_is_reported_once_with_remedy() {
    let mut sim = formed(&[1, 2], &[11, 12, 13]);
    for n in [11, 12, 13] {
        sim.crash(n);
    }
    for n in [11, 12] {
        start_on_moon(&mut sim, n, &[1, 2]);
    }
    sim.run(60);
    for n in [1, 11] {
        let problem = sim.only_problem(n, Code::MemberRemoteUnreachable);
        assert_eq!(problem.subject, subject(13), "on node {n}");
        assert!(problem.message.contains("manually down"), "on node {n}: {problem}");
    }
}

#[test]
fn partition_bridged_by_other_centre_downs_fewest_members() {
    for (isolated, from) in [(3, &[1, 2][..]), (1, &[2, 3]), (12, &[11]), (1, &[2, 3, 11])] {
        let mut sim = formed(&[1, 2, 3], &[11, 12]);
        let others = |sim: &Simulation| {
            let others = sim.nodes.iter().filter(|(n, _)| **n != isolated);
            Vec::from_iter(others.map(|(_, node)| (node.own().clone(), node.phase())))
        };
        let before = others(&sim);
        sim.partition(&[isolated], from);
        assert_eq!(members_after(&mut sim, 120), 4, "{isolated}");
        assert_eq!(others(&sim), before, "{isolated}");
    }
}

#[test]
fn leaving_newcomer_in_crashed_centre_is_not_downed() {
    let mut sim = formed(&[1, 2], &[11, 12]);
    for n in [11, 12] {
        sim.crash(n);
    }
    start_on_moon(&mut sim, 11, &[1, 2]);
    sim.run(40);
    sim.with(11, |node, now| node.handle_leave(now, &address(11))).unwrap();
    sim.run(30);
    assert_eq!(sim.nodes[&11].phase(), Phase::Stopped(StopCause::Left));
    assert_eq!(sim.members(1).len(), 3);
}

#[test]
fn manual_down_wait_ignores_earlier_reports_from_other_centre() {
    for by in [2, 11] {
        let mut sim = formed(&[1, 2, 3], &[11, 12]);
        sim.partition(&[1], &[11, 12]);
        sim.run(10);
        sim.partition(&[1], &[2, 3]);
        sim.with(by, |node, now| node.handle_down(now, &address(1))).unwrap();
        let node = &sim.nodes[&by];
        let until = node.unwarned_until().unwrap() + node.detection_time();
        sim.run_for(until - sim.now);
        assert_eq!(sim.nodes[&1].phase(), Phase::Stopped(StopCause::Downed), "{by}");
    }
}

#[test]
fn singletons_await_restarted_member_only_in_unreachable_centre() {
    for (cut, waits) in [(&[11][..], false), (&[11, 12, 13], true)] {
        let mut sim = formed(&[1, 2], &[11, 12, 13]);
        sim.partition(&[1, 2], cut);
        sim.run(10);
        let former = sim.nodes[&11].own().clone();
        sim.with(1, |node, now| node.handle_replaced(now, &former));
        assert_eq!(sim.nodes[&1].unwarned_until().is_some(), waits);
    }
}

#[test]
fn partition_between_two_centres_is_reported_only_by_them() {
    let mut sim = formed(&[1, 2], &[11]);
    sim.start_with(21, &[1], settings(), Profile::default().with_data_centre(label("mars")));
    sim.run(30);
    sim.partition(&[1, 2], &[11]);
    sim.run(30);
    let lines = [1, 11, 21].map(|n| sim.nodes[&n].explain(sim.now).problems().len());
    assert_eq!(lines, [1, 1, 0]);
}

#[test]
fn member_that_needs_manual_downing_does_not_suppress_its_singleton() {
    let mut sim = formed(&[1, 2], &[11, 12]);
    for n in [11, 12] {
        sim.crash(n);
    }
    start_on_moon(&mut sim, 11, &[1, 2]);
    sim.run(60);
    let mut explanation = sim.nodes[&1].explain(sim.now);
    assert!(!explanation.to_string().contains("does not block convergence"), "{explanation}");
    explanation.report(singleton_on(12));
    assert!(explanation.diagnostics().contains(&singleton_on(12)), "{explanation}");
}

#[test]
fn broken_link_between_newcomers_is_one_diagnostic() {
    let mut sim = formed(&[1, 2], &[11, 12, 13]);
    for n in [11, 12, 13] {
        sim.crash(n);
    }
    for n in [11, 12] {
        start_on_moon(&mut sim, n, &[1, 2]);
    }
    sim.run(60);
    sim.partition(&[11], &[12]);
    sim.run(30);
    // Expect a diagnostic for the partition and another for the crashed member.
    assert_eq!(sim.problems(1), [11, 13].map(|n| (Code::MemberRemoteUnreachable, subject(n))));
}

#[test]
fn downing_observer_does_not_report_its_subject_as_reachable() {
    let mut sim = formed(&[1, 2, 3], &[11, 12]);
    sim.partition(&[2], &[3]);
    sim.run(8);
    for n in [2, 3] {
        sim.with(1, |node, now| node.handle_down(now, &address(n))).unwrap();
    }
    sim.run(1);
    let events = sim.events[&1].iter().map(ToString::to_string);
    let reachable_event = format!("{} is reachable again", sim.nodes[&2].own());
    assert!(!Vec::from_iter(events).contains(&reachable_event));
}

#[test]
fn explanation_counts_the_lines_that_it_omits() {
    let sim = formed(&[1], &[11]);
    let mut explanation = sim.nodes[&1].explain(sim.now);
    for n in 0..300 {
        let name = n.to_string();
        explanation.report(Diagnostic::new(Code::SingletonWaiting, Subject::singleton(&name), n));
    }
    let text = explanation.to_string();
    assert!(text.contains("`255`") && text.contains("\n44 similar lines omitted"), "{text}");
    let all = explanation.diagnostics();
    assert_eq!(all.len(), 300);
    let mut groups = group(&all);
    let omitted = groups.pop().unwrap();
    assert_eq!(omitted.code, Code::Truncated);
    assert!(omitted.text.contains(&(all.len() - groups.len()).to_string()), "{omitted:?}");
}
