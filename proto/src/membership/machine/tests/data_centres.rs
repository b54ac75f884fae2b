//! Tests of monitoring and partitions between data centres.

use super::restarting::renew;
use super::{
    BTreeSet, ClusterEvent, MemberStatus, Phase, Profile, StopCause, World, address, label,
    settings, singleton_on, subject,
};
use crate::diagnostic::{Code, Diagnostic, Subject, SubjectKind, group};
use crate::link_error::{LinkError, LinkErrorKind};

/// Forms a cluster with nodes in the default data centre and in the data centre `moon`.
fn formed(here: &[u16], moon: &[u16]) -> World {
    let mut world = World::new();
    here.iter().for_each(|n| world.start(*n, here));
    moon.iter().for_each(|n| start_on_moon(&mut world, *n, here));
    world.run(40);
    for n in here.iter().chain(moon) {
        assert!(world.members(*n).iter().all(|(_, status)| *status == MemberStatus::Up), "{n}");
        assert_eq!(world.members(*n).len(), here.len() + moon.len(), "{n}");
        assert_eq!(alarms(&world, *n), [""; 0], "by {n}");
    }
    world
}

fn start_on_moon(world: &mut World, n: u16, seeds: &[u16]) {
    let moon = Profile::default().with_data_centre(label("moon"));
    world.start_with(n, seeds, settings(), moon);
}

/// Returns the data centre reachability events that node `n` has emitted.
fn alarms(world: &World, n: u16) -> Vec<String> {
    let alarm = |event: &ClusterEvent| match event {
        ClusterEvent::DataCentreUnreachable(_) | ClusterEvent::DataCentreReachable(_) => {
            Some(event.to_string())
        }
        _ => None,
    };
    world.events[&n].iter().filter_map(alarm).collect()
}

const LOST: &str = "data centre moon cannot be reached";
const FOUND: &str = "data centre moon can be reached again";

#[test]
fn unreachable_data_centre_is_reported_and_not_downed() {
    let mut world = formed(&[1, 2, 3], &[11, 12]);
    world.cut_off(&[1, 2, 3], &[11, 12]);
    world.run(8);
    for n in [1, 2, 3] {
        assert_eq!(alarms(&world, n), [LOST], "by {n}");
        assert_eq!(world.told(n, 11).last().map(String::as_str), Some("unreachable"), "by {n}");
        let state = world.nodes[&n].state();
        assert_eq!(state.unreachable_data_centres().len(), 1, "by {n}");
    }
    let mut explanation = world.nodes[&1].explain(world.now);
    let [lost] = &explanation.unreachable_data_centres[..] else { panic!("{explanation}") };
    assert_eq!((lost.name.as_str(), lost.members, lost.observers.len()), ("moon", 2, 3));
    assert_eq!(explanation.downing, None);
    let text = explanation.to_string();
    assert!(text.contains("converged") && text.contains("data centre moon cannot"), "{text}");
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
    world.run(3_600);
    assert_eq!(world.members(1).len(), 5);
    world.heal();
    world.run(8);
    for n in [1, 2, 3] {
        assert_eq!(alarms(&world, n), [LOST, FOUND], "by {n}");
        assert!(world.nodes[&n].state().unreachable_data_centres().is_empty(), "by {n}");
        assert!(world.nodes[&n].state().unreachable().is_empty(), "by {n}");
        assert_eq!(world.members(n).len(), 5, "by {n}");
    }
}

#[test]
fn one_that_answers_is_enough_for_a_data_centre_to_be_there() {
    let mut world = formed(&[1, 2, 3], &[11, 12, 13]);
    world.cut_off(&[1, 2, 3], &[11, 12]);
    world.run(20);
    assert_eq!(alarms(&world, 1), [""; 0]);
    world.cut_off(&[1, 2, 3], &[13]);
    world.run(8);
    assert_eq!(alarms(&world, 1), [LOST]);
    world.cut.retain(|(a, b)| *a.max(b) != 12);
    world.run(2);
    assert_eq!(alarms(&world, 1), [LOST, FOUND]);
}

#[test]
fn a_newcomer_neither_hides_nor_repeats_an_alarm() {
    let mut world = formed(&[1, 2, 3], &[11]);
    world.cut_off(&[1, 2, 3, 4], &[11]);
    world.run(8);
    world.start(4, &[1, 2]);
    world.run(20);
    assert_eq!(world.status(4, 1), Some(MemberStatus::Up), "the own leader goes on");
    assert_eq!(alarms(&world, 1), [LOST]);
    assert_eq!(alarms(&world, 4), [LOST], "it hears of it as well");
}

#[test]
fn a_data_centre_stays_lost_when_those_who_said_so_go_and_is_back_when_it_answers() {
    for heals_at_once in [false, true] {
        let mut world = formed(&[1, 2], &[11, 12]);
        world.cut_off(&[1, 2, 3], &[11, 12]);
        world.run(8);
        world.start(3, &[1, 2]);
        world.run(2);
        for n in [1, 2] {
            world.with(n, |node, now| node.handle_leave(now, &address(n)).unwrap());
        }
        world.run(2);
        assert_eq!(world.status(2, 3), Some(MemberStatus::Exiting));
        if heals_at_once {
            world.heal();
        }
        world.run(2);
        for n in [2, 3] {
            let (alarms, missed) = (alarms(&world, n), world.nodes[&n].state().unreachable().len());
            match heals_at_once {
                true => assert!(alarms == [LOST, FOUND] && missed == 0, "by {n}: {alarms:?}"),
                false => assert!(alarms == [LOST] && missed == 2, "by {n}: {alarms:?}"),
            }
        }
        world.heal();
        world.run(8);
        assert_eq!(alarms(&world, 3), [LOST, FOUND]);
    }
}

#[test]
fn a_data_centre_of_one_may_restart_leave_and_be_downed() {
    let mut world = formed(&[1, 2, 3], &[11]);
    world.crash(11);
    world.run(2);
    start_on_moon(&mut world, 11, &[1, 2]);
    world.run(20);
    assert_eq!(world.status(11, 1), Some(MemberStatus::Up));
    world.with(11, |node, now| node.handle_leave(now, &address(11)).unwrap());
    for _ in 0..10 {
        world.run(1);
        world.end_duties();
    }
    world.run(10);
    assert_eq!(world.members(1).len(), 3);
    assert_eq!(alarms(&world, 1), [""; 0]);
    start_on_moon(&mut world, 12, &[1, 2]);
    world.run(10);
    world.crash(12);
    world.run(8);
    assert_eq!(alarms(&world, 1), [LOST]);
    world.with(2, |node, now| node.handle_down(now, &address(12)).unwrap());
    world.run(5);
    world.assert_agreed(&[1, 2, 3]);
    assert_eq!(alarms(&world, 1), [LOST], "it is gone, not back");
}

#[test]
fn a_few_of_each_data_centre_watch_a_few_of_the_other() {
    let here: Vec<u16> = (1..=7).collect();
    let moon: Vec<u16> = (11..=17).collect();
    let world = formed(&here, &moon);
    let mut pairs = BTreeSet::new();
    for (n, node) in &world.nodes {
        let peers = node.heartbeats.suspicions(world.now).map(|(peer, _)| peer.address().port());
        pairs.extend(peers.filter(|peer| (*n < 10) != (*peer < 10)).map(|peer| (*n, peer)));
    }
    let watchers: BTreeSet<_> = pairs.iter().map(|(from, _)| *from).collect();
    assert_eq!((watchers.len(), pairs.len()), (10, 50), "{pairs:?}");
}

#[test]
fn a_member_that_comes_back_to_a_data_centre_of_the_dead_stays_as_a_guest() {
    let mut world = formed(&[1, 2], &[11, 12]);
    world.crash(11);
    world.run(30);
    assert_eq!(world.nodes[&12].phase(), Phase::Stopped(StopCause::Downed), "by the tie");
    world.crash(12);
    start_on_moon(&mut world, 12, &[1, 2]);
    world.run(20);
    let guest = world.nodes[&12].own().clone();
    for _ in 0..300 {
        world.run(1);
        assert_eq!(world.status(12, 1), Some(MemberStatus::WeaklyUp));
        assert_eq!(*world.nodes[&12].own(), guest);
    }
    let explanation = world.nodes[&12].explain(world.now);
    assert_eq!(explanation.downing, None, "{explanation}");
    world.with(1, |node, now| node.handle_down(now, &address(11)).unwrap());
    world.run(10);
    assert_eq!(world.status(12, 1), Some(MemberStatus::Up));
    assert_eq!(world.members(12).len(), 3);
}

#[test]
fn a_cluster_that_has_lost_a_data_centre_takes_an_island_in() {
    let mut world = formed(&[1, 2, 3], &[11, 12]);
    world.cut_off(&[1, 2, 3, 4], &[11, 12]);
    world.run(20);
    world.start(4, &[4]);
    world.run(5);
    assert_eq!(world.members(4).len(), 1);
    world.with(4, |node, now| {
        node.handle_join_as_member(now, vec![address(4), address(1)]).unwrap();
    });
    world.run(10);
    assert!(matches!(world.nodes[&4].phase(), Phase::Stopped(StopCause::Merged)));
}

#[test]
fn a_guest_that_was_sent_away_forms_no_cluster_alone() {
    let mut world = formed(&[1, 2], &[11]);
    world.crash(2);
    world.run(6);
    world.start(3, &[1, 2]);
    world.run(1);
    assert_eq!(world.status(3, 3), Some(MemberStatus::Joining));
    world.with(1, |node, now| node.handle_down(now, &address(3)).unwrap());
    world.run(5);
    assert!(matches!(world.nodes[&3].phase(), Phase::Stopped(_)));
    world.cut_off(&[3], &[1, 2, 11]);
    let again = crate::address::UniqueAddress::new(address(3), crate::address::Uid::new(77));
    world.with(3, |node, now| node.handle_renewal(now, again));
    world.run(60);
    assert_eq!(world.nodes[&3].phase(), Phase::Joining);
}

#[test]
fn a_node_that_another_data_centre_has_removed_goes() {
    let mut world = formed(&[1, 2], &[11, 12]);
    world.cut_off(&[1, 2], &[11, 12]);
    world.run(10);
    for n in [11, 12] {
        world.with(1, |node, now| node.handle_down(now, &address(n)).unwrap());
    }
    world.run(10);
    assert_eq!(world.members(1).len(), 2);
    world.heal();
    // Links to removed members are refused, so the quarantine is their only sign of the removal.
    let by = world.nodes[&1].own().clone();
    world.with(11, |node, now| node.handle_quarantined_by(now, &by));
    assert!(matches!(world.nodes[&11].phase(), Phase::Stopped(StopCause::Downed)));
}

#[test]
fn who_declares_a_member_of_another_centre_dead_hears_that_it_never_gives_up() {
    let mut world = formed(&[1, 2], &[3]);
    world.cut_off(&[1, 2], &[3]);
    let said = world.with(1, |node, now| node.handle_down_with_warnings(now, &address(3)));
    let said = said.unwrap().join("\n");
    assert!(said.contains("until the two meet") && !said.contains("gives up"), "{said}");
}

#[test]
fn downed_member_is_not_listed_with_its_unreachable_data_centre() {
    let mut world = formed(&[1, 2], &[11, 12]);
    world.cut_off(&[1, 2], &[11, 12]);
    world.run(10);
    world.with(1, |node, now| node.handle_down(now, &address(12)).unwrap());
    let text = world.only_problem(1, Code::DataCentreUnreachable).to_string();
    assert!(text.contains(address(11).as_str()) && !text.contains(address(12).as_str()), "{text}");
}

#[test]
fn a_newcomer_whose_own_centre_is_cut_off_hears_that_it_never_gives_up() {
    let mut world = formed(&[1, 2], &[11, 12]);
    world.cut_off(&[1, 2, 13], &[11, 12]);
    world.run(10);
    start_on_moon(&mut world, 13, &[1, 2]);
    world.run(20);
    let said = world.with(13, |node, now| node.handle_down_with_warnings(now, &address(11)));
    let said = said.unwrap().join("\n");
    assert!(said.contains("until the two meet") && !said.contains("gives up"), "{said}");
}

/// Advances time while stopped nodes rejoin, and returns the resulting number of members.
fn members_after(world: &mut World, seconds: u32) -> usize {
    for _ in 0..seconds {
        world.run(1);
        renew(world, 0);
    }
    world.nodes.values().filter(|node| node.phase() == Phase::Member).count()
}

#[test]
fn a_data_centre_that_has_ended_behind_a_cut_waits_for_the_others() {
    let mut world = formed(&[1, 2, 3], &[11, 12]);
    world.cut_off(&[1, 2, 3], &[11, 12]);
    world.crash(11);
    members_after(&mut world, 30);
    start_on_moon(&mut world, 11, &[1, 2]);
    assert_eq!(members_after(&mut world, 60), 3);
    let said = world.only_problem(12, Code::NodeNotJoined).message;
    assert!(said.contains("enough of each data centre"), "{said}");

    // The other data centre ends as well, but enough nodes of each data centre remain.
    world.crash(2);
    world.crash(3);
    members_after(&mut world, 30);
    world.start(2, &[1, 2]);
    assert_eq!(members_after(&mut world, 60), 0);
    world.heal();
    assert_eq!(members_after(&mut world, 60), 4);
    assert_eq!(world.members(12).len(), 4);
}

#[test]
fn cut_between_members_of_two_data_centres_is_reported_alike_by_all() {
    let mut world = formed(&[1, 2, 3], &[11, 12]);
    world.cut_off(&[2], &[12]);
    world.run(30);
    let report = |n: &u16| world.only_problem(*n, Code::MemberRemoteUnreachable).to_string();
    let lines: BTreeSet<_> = world.nodes.keys().map(report).collect();
    let [line] = &Vec::from_iter(&lines)[..] else { panic!("{lines:#?}") };
    assert!([2, 12].iter().all(|n| line.contains(address(*n).as_str())), "{line}");
    assert!(line.contains("nor does it reach"), "{line}");
}

#[test]
fn crashed_member_that_blocks_newcomers_is_reported_once_with_remedy() {
    let mut world = formed(&[1, 2], &[11, 12, 13]);
    [11, 12, 13].into_iter().for_each(|n| world.crash(n));
    [11, 12].into_iter().for_each(|n| start_on_moon(&mut world, n, &[1, 2]));
    world.run(60);
    for n in [1, 11] {
        let problem = world.only_problem(n, Code::MemberRemoteUnreachable);
        assert_eq!(problem.subject, subject(13), "on node {n}");
        assert!(problem.message.contains("by hand"), "on node {n}: {problem}");
    }
}

#[test]
fn the_fewest_go_where_only_another_data_centre_reaches_both_sides() {
    for (goes, from) in [(3, &[1, 2][..]), (1, &[2, 3]), (12, &[11]), (1, &[2, 3, 11])] {
        let mut world = formed(&[1, 2, 3], &[11, 12]);
        let others = |world: &World| {
            let others = world.nodes.iter().filter(|(n, _)| **n != goes);
            Vec::from_iter(others.map(|(_, node)| (node.own().clone(), node.phase())))
        };
        let before = others(&world);
        world.cut_off(&[goes], from);
        assert_eq!(members_after(&mut world, 120), 4, "{goes}");
        assert_eq!(others(&world), before, "{goes}");
    }
}

#[test]
fn a_guest_that_is_told_to_leave_is_not_declared_dead() {
    let mut world = formed(&[1, 2], &[11, 12]);
    [11, 12].into_iter().for_each(|n| world.crash(n));
    start_on_moon(&mut world, 11, &[1, 2]);
    world.run(40);
    world.with(11, |node, now| node.handle_leave(now, &address(11))).unwrap();
    world.run(30);
    assert_eq!(world.nodes[&11].phase(), Phase::Stopped(StopCause::Left));
    assert_eq!(world.members(1).len(), 3);
}

#[test]
fn an_order_spares_no_wait_because_another_data_centre_has_missed_the_member_before() {
    for by in [2, 11] {
        let mut world = formed(&[1, 2, 3], &[11, 12]);
        world.cut_off(&[1], &[11, 12]);
        world.run(10);
        world.cut_off(&[1], &[2, 3]);
        world.with(by, |node, now| node.handle_down(now, &address(1))).unwrap();
        let node = &world.nodes[&by];
        let until = node.unwarned_until().unwrap() + node.detection_time();
        world.run_for(until - world.now);
        assert_eq!(world.nodes[&1].phase(), Phase::Stopped(StopCause::Downed), "{by}");
    }
}

#[test]
fn singletons_wait_for_the_successor_of_a_member_only_if_its_data_centre_was_lost() {
    for (cut, waits) in [(&[11][..], false), (&[11, 12, 13], true)] {
        let mut world = formed(&[1, 2], &[11, 12, 13]);
        world.cut_off(&[1, 2], cut);
        world.run(10);
        let former = world.nodes[&11].own().clone();
        world.with(1, |node, now| node.handle_replaced(now, &former));
        assert_eq!(world.nodes[&1].unwarned_until().is_some(), waits);
    }
}

#[test]
fn a_cut_between_two_data_centres_is_said_by_these_alone() {
    let mut world = formed(&[1, 2], &[11]);
    world.start_with(21, &[1], settings(), Profile::default().with_data_centre(label("mars")));
    world.run(30);
    world.cut_off(&[1, 2], &[11]);
    world.run(30);
    let lines = [1, 11, 21].map(|n| world.nodes[&n].explain(world.now).problems().len());
    assert_eq!(lines, [1, 1, 0]);
}

#[test]
fn member_that_needs_manual_downing_does_not_suppress_its_singleton() {
    let mut world = formed(&[1, 2], &[11, 12]);
    [11, 12].into_iter().for_each(|n| world.crash(n));
    start_on_moon(&mut world, 11, &[1, 2]);
    world.run(60);
    let mut explanation = world.nodes[&1].explain(world.now);
    assert!(!explanation.to_string().contains("blocks nothing"), "{explanation}");
    explanation.report(singleton_on(12));
    assert!(explanation.diagnostics().contains(&singleton_on(12)), "{explanation}");
}

#[test]
fn cut_between_two_newcomers_is_one_diagnostic() {
    let mut world = formed(&[1, 2], &[11, 12, 13]);
    [11, 12, 13].into_iter().for_each(|n| world.crash(n));
    [11, 12].into_iter().for_each(|n| start_on_moon(&mut world, n, &[1, 2]));
    world.run(60);
    world.cut_off(&[11], &[12]);
    world.run(30);
    // Expect a diagnostic for the partition and another for the crashed member.
    assert_eq!(world.problems(1), [11, 13].map(|n| (Code::MemberRemoteUnreachable, subject(n))));
}

#[test]
fn nobody_is_said_to_be_back_because_who_missed_it_was_declared_dead_as_well() {
    let mut world = formed(&[1, 2, 3], &[11, 12]);
    world.cut_off(&[2], &[3]);
    world.run(8);
    for n in [2, 3] {
        world.with(1, |node, now| node.handle_down_with_warnings(now, &address(n))).unwrap();
    }
    world.run(1);
    let said = world.events[&1].iter().map(ToString::to_string);
    let back = format!("{} can be reached again", world.nodes[&2].own());
    assert!(!Vec::from_iter(said).contains(&back));
}

#[test]
fn explanation_counts_the_lines_that_it_omits() {
    let world = formed(&[1], &[11]);
    let mut explanation = world.nodes[&1].explain(world.now);
    for n in 0..300 {
        let name = n.to_string();
        explanation.report(Diagnostic::new(Code::SingletonWaiting, Subject::singleton(&name), n));
    }
    let text = explanation.to_string();
    assert!(text.contains("`255`") && text.contains("\n44 more"), "{text}");
    let all = explanation.diagnostics();
    assert_eq!(all.len(), 300);
    let mut groups = group(&all);
    let omitted = groups.pop().unwrap();
    assert_eq!(omitted.code, Code::Truncated);
    assert!(omitted.text.contains(&(all.len() - groups.len()).to_string()), "{omitted:?}");
}
