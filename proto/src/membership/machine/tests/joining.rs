//! Tests of joining: different start orders, late seeds, restarts and refusals.

use super::diagnostics::run_renewing;
use super::{
    ClusterEvent, ClusterId, DetectorSettings, JoinError, JoinRefusal, KeepMajority, KeepOldest,
    MemberStatus, MembershipPdu, Minimum, Phase, Profile, SECOND, StopCause, Uid, UniqueAddress,
    World, address, label, seeds, settings, subject, unique,
};
use crate::diagnostic::Code;
use crate::link_error::{LinkError, LinkErrorKind};

#[test]
fn a_single_seed_forms_a_cluster_at_once() {
    let mut world = World::new();
    world.start(1, &[1]);
    world.assert_agreed(&[1]);
    assert_eq!(world.told(1, 1), ["up"]);
    let state = world.nodes[&1].state();
    assert_eq!(state.self_member().and_then(|m| m.up_number()).map(|n| n.get()), Some(1));
    assert!(matches!(world.events[&1][1], ClusterEvent::LeaderChanged(Some(_))));
}

#[test]
fn nodes_join_in_any_order() {
    for order in [[1, 2, 3], [1, 3, 2], [2, 1, 3], [2, 3, 1], [3, 1, 2], [3, 2, 1]] {
        let mut world = World::new();
        for n in order {
            world.start(n, &[1, 2]);
            world.run(4);
        }
        world.run(10);
        world.assert_agreed(&[1, 2, 3]);
    }
}

#[test]
fn many_nodes_join_all_at_once() {
    let mut world = World::new();
    let all: Vec<u16> = (1..=20).collect();
    all.iter().for_each(|n| world.start(*n, &[1, 2, 3]));
    world.run(15);
    world.assert_agreed(&all);
    assert_eq!(world.nodes[&1].refusals().iter().count(), 0);
}

#[test]
fn all_wait_for_a_first_seed_that_is_late() {
    let mut world = World::new();
    world.start(2, &[1, 2]);
    world.start(3, &[1, 2]);
    world.run(60);
    assert_eq!([world.phase(2), world.phase(3)], [Phase::Joining; 2]);
    assert!(world.nodes[&2].explain(world.now).to_string().contains("asks"));
    world.start(1, &[1, 2]);
    world.run(10);
    world.assert_agreed(&[1, 2, 3]);
}

#[test]
fn a_first_seed_that_restarts_joins_what_is_there() {
    let mut world = World::formed(&[1, 2, 3]);
    let cluster = world.nodes[&2].cluster();
    world.crash(1);
    world.run(1);
    world.start(1, &[1, 2]);
    world.run(20);
    world.assert_agreed(&[1, 2, 3]);
    assert_eq!(world.nodes[&1].cluster(), cluster);
    assert_eq!(world.islands(2) + world.islands(3), 0);
}

#[test]
fn a_node_restarted_at_its_address_gets_in_again_and_its_past_is_removed() {
    let mut world = World::formed(&[1, 2, 3]);
    world.events.values_mut().for_each(Vec::clear);
    world.crash(3);
    world.start(3, &[1, 2]);
    world.run(20);
    world.assert_agreed(&[1, 2, 3]);
    let told = world.told(2, 3);
    assert!(told.contains(&"removed from Down".to_owned()), "{told:?}");
    assert_eq!(told.last().map(String::as_str), Some("up"), "{told:?}");
}

#[test]
fn settings_that_do_not_fit_are_refused_on_both_sides() {
    let mut world = World::formed(&[1, 2]);
    let mut other = settings();
    other.detector = DetectorSettings::Deadline { acceptable_pause: 5 * SECOND };
    world.launch(3, other, Profile::default(), Box::new(KeepOldest::default()));
    world.join(3, &[1, 2]).unwrap();
    let names = vec![label("detector"), label("downing.strategy")];
    let why = JoinRefusal::Settings { names };
    let joiner = world.nodes[&3].own().clone();
    let by = |n: u16, world: &World| ClusterEvent::JoinRefused {
        joiner: joiner.clone(),
        by: world.nodes[&n].own().clone(),
        why: why.clone(),
    };
    assert_eq!(world.events[&3], [by(1, &world)]);
    assert_eq!(world.events[&1].last(), Some(&by(1, &world)));
    world.run(30);
    world.assert_agreed(&[1, 2]);
    assert_eq!(world.events[&3], [by(1, &world)], "it asks again, and tells of it once");
    let text = world.nodes[&3].explain(world.now).to_string();
    assert!(text.contains("does not let it in") && text.contains("detector"), "{text}");
    assert_eq!(world.join(3, &[2]), Ok(()), "other seeds may lead to another cluster");
}

#[test]
fn a_first_seed_that_other_settings_keep_out_forms_none_in_silence() {
    let mut world = World::formed(&[1, 2, 3]);
    let mut other = settings();
    other.detector = DetectorSettings::Deadline { acceptable_pause: 5 * SECOND };
    world.crash(1);
    world.start_with(1, &[1, 2], other.clone(), Profile::default());
    world.run(30);
    let text = world.nodes[&1].explain(world.now).to_string();
    assert!(!text.contains("forms a cluster in"), "{text}");
    world.cut_off(&[1], &[2, 3]);
    world.run(600);
    assert_eq!(world.phase(1), Phase::Joining);
    world.heal();
    world.run(30);
    world.assert_agreed(&[2, 3]);

    // Node 2 restarts as a non-member, but still has the old cluster's settings.
    world.crash(2);
    world.crash(3);
    world.start(2, &[1, 2]);
    world.run(60);
    assert_eq!([world.phase(1), world.phase(2)], [Phase::Joining; 2]);
    world.crash(2);
    world.start_with(2, &[1, 2], other, Profile::default());
    world.run(20);
    world.assert_agreed(&[1, 2]);
}

#[test]
fn a_rolling_restart_may_change_a_setting_that_all_share() {
    for order in [[1, 2, 3], [3, 2, 1], [2, 1, 3]] {
        let mut world = World::formed(&[1, 2, 3]);
        let mut other = settings();
        other.detector = DetectorSettings::Deadline { acceptable_pause: 5 * SECOND };
        for n in order {
            world.with(n, |node, now| node.handle_leave(now, &address(n))).unwrap();
            world.run(5);
            world.crash(n);
            world.start_with(n, &[1, 2], other.clone(), Profile::default());
            world.run(15);
        }
        world.run(10);
        world.assert_agreed(&[1, 2, 3]);
    }
}

#[test]
fn a_joiner_waits_for_enough_members() {
    let mut few = settings();
    few.minimum = Minimum { members: 3, ..Minimum::default() };
    let mut world = World::new();
    for n in [1, 2] {
        world.start_with(n, &[1, 2], few.clone(), Profile::default());
    }
    world.run(20);
    assert_eq!(world.status(2, 1), Some(MemberStatus::Joining));
    world.start_with(3, &[1, 2], few, Profile::default());
    world.run(10);
    world.assert_agreed(&[1, 2, 3]);
}

#[test]
fn cluster_below_minimum_is_reported_before_a_restart() {
    let mut few = settings();
    few.minimum = Minimum { members: 3, ..Minimum::default() };
    let mut world = World::new();
    let problems = |world: &mut World| {
        world.run(40);
        world.diagnostics(1)
    };
    for n in [1, 2, 3] {
        world.start_with(n, &[1, 2], few.clone(), Profile::default());
    }
    assert_eq!(problems(&mut world), []);
    world.crash(3);
    world.run(40);
    assert_eq!(world.only_problem(1, Code::ClusterBelowMinimum).detail.unwrap(), "2 of 3");
    world.start_with(2, &[1, 2], few.clone(), Profile::default());
    world.run(40);
    let not_up = world.only_problem(1, Code::MemberNotUp);
    assert_eq!((not_up.subject, not_up.cause), (subject(2), Some(Code::ClusterBelowMinimum)));
    world.start_with(3, &[1, 2], few, Profile::default());
    assert_eq!(problems(&mut world), []);
}

#[test]
fn a_joiner_that_leaves_before_its_welcome_has_left() {
    let mut world = World::formed(&[1, 2]);
    world.cut.insert((1, 3));
    world.cut.insert((2, 3));
    world.start(3, &[1, 2]);
    world.with(3, |node, now| node.handle_leave(now, &address(3))).unwrap();
    assert_eq!(world.phase(3), Phase::Stopped(StopCause::Left));
    world.run(3);
    world.assert_agreed(&[1, 2]);
}

#[test]
fn a_joiner_whose_welcome_was_lost_gets_another() {
    let mut world = World::formed(&[1, 2]);
    world.start(3, &[2]);
    world.drop_next = Some(|pdu| matches!(pdu, MembershipPdu::Welcome { .. }));
    world.run(1);
    world.crash(3);
    world.start(3, &[1, 2]);
    world.run(30);
    assert!(world.drop_next.is_none(), "a Welcome was lost");
    world.assert_agreed(&[1, 2, 3]);
}

#[test]
fn a_full_cluster_keeps_the_first_seed_from_forming_another() {
    let mut world = World::new();
    world.start(1, &[1, 2]);
    let from = unique(2);
    let full = MembershipPdu::InitJoinAck {
        from: from.clone(),
        cluster: ClusterId::new(9),
        admission: crate::membership::pdu::Admission::Full,
    };
    world.with(1, |node, now| node.handle_pdu(now, &from, full));
    world.run(60);
    assert_eq!(world.phase(1), Phase::Joining);
    assert!(matches!(world.events[&1][..], [ClusterEvent::JoinRefused { .. }]));
}

#[test]
fn a_joiner_outlives_the_only_member_that_knew_it() {
    let mut world = World::formed(&[1, 2, 3]);
    world.start(4, &[1, 2]);
    world.cut_off(&[1, 4], &[2, 3]);
    world.run(1);
    assert_eq!(world.status(4, 1), Some(MemberStatus::Joining));
    world.crash(1);
    world.heal();
    world.run(1);
    let known = |world: &World| world.status(4, 2);
    assert_eq!(known(&world), None);
    world.run(40);
    world.assert_agreed(&[2, 3, 4]);
}

#[test]
fn who_was_removed_before_it_knew_that_it_was_in_begins_anew() {
    let mut world = World::formed(&[1, 2]);
    world.cut_off(&[3], &[1, 2]);
    world.start(3, &[1]);
    let [stranger, seed] = [unique(9), world.nodes[&1].own().clone()];
    world.with(3, |node, now| node.handle_quarantined_by(now, &stranger));
    assert_eq!(world.phase(3), Phase::Joining, "that one is not asked");
    world.with(3, |node, now| node.handle_quarantined_by(now, &seed));
    assert_eq!(world.phase(3), Phase::Stopped(StopCause::Removed));
    assert!(world.nodes[&3].poll_renewal().is_some());
}

#[test]
fn a_node_that_is_told_to_forms_a_cluster_although_others_wait_for_the_former_one() {
    let mut world = World::formed(&[1, 2, 3, 4, 5]);
    [3, 4, 5].iter().for_each(|n| world.crash(*n));
    world.run(60);
    for n in [1, 2] {
        assert!(matches!(world.phase(n), Phase::Stopped(_)), "it is no majority");
        let own = UniqueAddress::new(address(n), Uid::new(100 + u64::from(n)));
        world.with(n, |node, now| node.handle_renewal(now, own));
    }
    world.run(30);
    assert_eq!([world.phase(1), world.phase(2)], [Phase::Joining; 2]);
    // The command may go to a node that has neither the lowest address nor the first seed position.
    world.join(2, &[2, 1]).unwrap();
    assert_eq!(world.phase(2), Phase::Member);
    world.run(20);
    world.assert_agreed(&[1, 2]);
}

#[test]
fn a_first_seed_that_comes_new_among_those_that_wait_can_be_told_to_go_on() {
    let mut world = World::formed(&[1, 2, 3, 4, 5]);
    [1, 3, 4, 5].iter().for_each(|n| world.crash(*n));
    world.run(60);
    let own = UniqueAddress::new(address(2), Uid::new(102));
    world.with(2, |node, now| node.handle_renewal(now, own));
    world.start(1, &[1, 2]);
    world.run(30);
    assert_eq!(world.phase(1), Phase::Joining, "the others may go on where it does not see them");
    world.join(1, &[1, 2]).unwrap();
    world.run(20);
    world.assert_agreed(&[1, 2]);
}

/// Crashes a whole cluster at once, and restarts the nodes in `back` with members files.
pub(super) fn lost_and_formed_anew(members: &[u16], back: &[u16]) -> World {
    let mut world = World::formed(members);
    let cluster = world.nodes[&members[0]].cluster().unwrap();
    members.iter().for_each(|n| world.crash(*n));
    for n in back {
        world.launch(*n, settings(), Profile::default(), Box::new(KeepMajority::default()));
        let (seed, former) = (seeds(&members[..2]), seeds(members));
        world.with(*n, |node, now| node.handle_remembered(now, seed, cluster, former)).unwrap();
    }
    world.run(60);
    world.assert_agreed(back);
    assert_ne!(world.nodes[&back[0]].cluster(), Some(cluster));
    world
}

#[test]
fn member_of_former_cluster_is_reported_until_it_returns() {
    let mut world = lost_and_formed_anew(&[1, 2, 3, 4], &[1, 2, 3]);
    for n in [1, 2, 3] {
        assert_eq!(world.problems(n), [(Code::MemberMissing, subject(4))], "on node {n}");
    }
    world.start(4, &[1, 2]);
    world.run(20);
    assert_eq!(world.problems(1), []);
    // A later crash is handled by the new cluster, so the node is not reported as missing again.
    world.crash(4);
    world.run(60);
    world.assert_agreed(&[1, 2, 3]);
    assert_eq!(world.problems(1), []);
}

#[test]
fn undialable_former_member_is_reported_despite_incompatible_cluster() {
    use crate::membership::explain::{Island, IslandOutlook};

    let world = lost_and_formed_anew(&[1, 2, 3, 4], &[1, 2, 3]);
    let mut explanation = world.nodes[&1].explain(world.now);
    explanation.islands.push(Island {
        cluster: ClusterId::new(9),
        member: crate::membership::tests::unique(9),
        members: None,
        outlook: IslandOutlook::Settings { names: Vec::new() },
        known_for: std::time::Duration::ZERO,
        contacts: Vec::new(),
        is_sought: true,
        speakers: None,
    });
    let codes =
        |all: Vec<super::Diagnostic>| Vec::from_iter(all.iter().map(|problem| problem.code));
    assert_eq!(codes(explanation.diagnostics()), [Code::ClusterSeparate]);
    explanation.link_errors.insert(address(4), LinkError::new(LinkErrorKind::Connect, "refused"));
    assert_eq!(codes(explanation.diagnostics()), [Code::MemberMissing, Code::ClusterSeparate]);
}

#[test]
fn who_never_comes_back_is_not_missed_for_ever() {
    let mut world = lost_and_formed_anew(&[1, 2, 3], &[1, 2]);
    assert_eq!(world.nodes[&1].explain(world.now).missing.len(), 1);
    world.run(15 * 60);
    assert_eq!(world.nodes[&1].explain(world.now).missing, []);
}

#[test]
fn node_refused_for_its_settings_is_reported_while_it_asks() {
    let mut world = World::formed(&[1, 2]);
    let mut other = settings();
    other.detector = DetectorSettings::Deadline { acceptable_pause: 5 * SECOND };
    world.start_with(3, &[1, 2], other, Profile::default());
    let named = |world: &World| world.nodes[&1].explain(world.now).turned_away.len();
    world.run(600);
    assert_eq!(named(&world), 1);
    let refused = world.only_problem(1, Code::MemberJoinRefused);
    assert_eq!(refused.subject, subject(3));
    assert!(refused.to_string().contains("detector pause 5s"), "{refused}");
    world.crash(3);
    world.run(60);
    assert_eq!(named(&world), 0);
}

#[test]
fn who_is_told_to_join_waits_until_it_reaches_all_members() {
    // The three commands: join a member, form a cluster unless a listed member admits the node, and
    // form a cluster with no other seed listed.
    for (begun, told) in [(&[9][..], &[1][..]), (&[9], &[4, 1]), (&[1, 2], &[4])] {
        let mut world = World::formed(&[1, 2, 3]);
        world.cut_off(&[4], &[3]);
        world.start(4, begun);
        world.run(3);
        world.join(4, told).unwrap();
        for _ in 0..60 {
            world.run(1);
            assert_eq!(world.phase(4), Phase::Joining, "told of {told:?}");
        }
        let said = world.nodes[&4].explain(world.now).to_string();
        let missing = format!("joins once it reaches {} too", address(3));
        assert!(said.contains(&missing), "{said}");
        world.assert_agreed(&[1, 2, 3]);
        world.heal();
        world.run(20);
        world.assert_agreed(&[1, 2, 3, 4]);
    }
}

#[test]
fn who_is_told_to_form_a_cluster_does_so_once_the_one_that_it_reaches_in_part_is_gone() {
    let mut world = World::formed(&[1, 2, 3]);
    world.cut_off(&[4], &[3]);
    world.start(4, &[9]);
    world.join(4, &[4, 1]).unwrap();
    world.run(20);
    assert_eq!(world.phase(4), Phase::Joining);
    (1..=3).for_each(|n| world.crash(n));
    world.join(4, &[4]).unwrap();
    world.run(10);
    world.assert_agreed(&[4]);
}

/// Simulates the loss of a whole cluster, after which all nodes except the first seed restart
/// without members files.
fn without_first_seed() -> World {
    let mut world = World::new();
    [2, 3, 4].iter().for_each(|n| world.start(*n, &[1, 2]));
    world.run(60);
    assert_eq!([2, 3, 4].map(|n| world.phase(n)), [Phase::Joining; 3]);
    world
}

#[test]
fn who_waits_for_a_first_seed_that_is_gone_can_be_told_to_form_a_cluster() {
    let mut world = without_first_seed();
    world.join(2, &[2]).unwrap();
    world.run(20);
    world.assert_agreed(&[2, 3, 4]);

    // A node that is not a seed reaches the others by probing its seeds.
    let mut world = without_first_seed();
    world.join(4, &[4]).unwrap();
    world.run(60);
    world.assert_agreed(&[2, 3, 4]);
}

#[test]
fn who_is_told_to_form_a_cluster_joins_the_one_that_its_seeds_are_in() {
    let mut world = World::formed(&[1, 2]);
    world.cut_off(&[3], &[1, 2]);
    world.start(3, &[1, 2]);
    world.run(3);
    world.heal();
    world.join(3, &[3]).unwrap();
    world.run(10);
    world.assert_agreed(&[1, 2, 3]);
    assert_eq!(world.islands(1) + world.islands(2), 0);
}

#[test]
fn a_first_seed_that_has_heard_of_a_cluster_can_be_told_that_it_is_gone() {
    let mut world = World::formed(&[1, 2]);
    world.crash(1);
    world.drop_next = Some(|pdu| matches!(pdu, MembershipPdu::Welcome { .. }));
    world.start(1, &[1, 2]);
    world.crash(2);
    world.run(30);
    assert_eq!(world.phase(1), Phase::Joining, "the cluster may be back soon");
    world.join(1, &[1]).unwrap();
    world.run(10);
    world.assert_agreed(&[1]);
}

#[test]
fn a_mistyped_seed_costs_nothing_and_is_corrected_by_the_next_order() {
    let mut world = without_first_seed();
    world.cut_off(&[2], &[3, 4]);
    world.join(3, &[9]).unwrap();
    assert_eq!(world.join(3, &[9]), Err(JoinError::AlreadyJoining), "that is what it does");
    world.join(4, &[9]).unwrap();
    world.join(4, &[4]).unwrap();
    world.run(10);
    assert_eq!(world.phase(4), Phase::Member);
    world.join(3, &[4]).unwrap();
    let said = world.nodes[&3].explain(world.now).to_string();
    assert!(!said.contains(address(9).as_str()), "{said}");
    world.run(10);
    assert_eq!(world.phase(3), Phase::Member);

    // The mistyped seed is never corrected. The first seed starts late and is also given a wrong
    // seed.
    let mut world = without_first_seed();
    world.join(3, &[9]).unwrap();
    world.start(1, &[1, 2, 5]);
    world.join(1, &[9]).unwrap();
    world.run(20);
    world.assert_agreed(&[1, 2, 3, 4]);
}

#[test]
fn former_members_that_are_told_of_a_wrong_seed_still_wait_for_each_other() {
    let mut world = World::formed(&[1, 2, 3, 4, 5]);
    let cluster = world.nodes[&1].cluster().unwrap();
    (1..=5).for_each(|n| world.crash(n));
    for n in [3, 4, 5] {
        world.launch(n, settings(), Profile::default(), Box::new(KeepMajority::default()));
        let (seed, former) = (seeds(&[1, 2]), seeds(&[1, 2, 3, 4, 5]));
        world.with(n, |node, now| node.handle_remembered(now, seed, cluster, former)).unwrap();
        world.join(n, &[9]).unwrap();
    }
    world.run(60);
    world.assert_agreed(&[3, 4, 5]);
}

#[test]
fn who_has_left_and_is_started_again_does_not_count_one_that_was_just_downed() {
    let mut world = World::formed(&[1, 2, 3]);
    let cluster = world.nodes[&1].cluster().unwrap();
    world.with(1, |node, now| node.handle_leave(now, &address(1))).unwrap();
    world.run(5);
    world.cut_off(&[2], &[1, 3]);
    world.end_duties();
    assert_eq!(world.phase(1), Phase::Stopped(StopCause::Left));
    assert_eq!(world.status(1, 3), Some(MemberStatus::Exiting));
    world.launch(1, settings(), Profile::default(), Box::new(KeepMajority::default()));
    let all = seeds(&[1, 2, 3]);
    world.with(1, |node, now| node.handle_remembered(now, all.clone(), cluster, all)).unwrap();
    world.run(90);
    let phases = [Phase::Joining, Phase::Member, Phase::Stopped(StopCause::Downed)];
    assert_eq!([1, 2, 3].map(|n| world.phase(n)), phases);
}

#[test]
fn a_member_that_is_told_of_a_wrong_seed_still_asks_its_own() {
    let mut world = World::new();
    world.cut_off(&[1], &[2]);
    world.start(1, &[1, 2]);
    world.start(2, &[2, 1]);
    world.run(20);
    assert_eq!([world.phase(1), world.phase(2)], [Phase::Member; 2]);
    for n in [1, 2] {
        world.with(n, |node, now| node.handle_join_as_member(now, seeds(&[9]))).unwrap();
    }
    world.heal();
    world.run(60);
    assert!(world.islands(1) + world.islands(2) > 0);
}

#[test]
fn a_process_that_slept_does_not_end_the_cluster_that_was_formed_in_place_of_its_own() {
    let mut world = World::formed(&[1, 2, 3, 4, 5]);
    world.paused.insert(5);
    for n in 1..=4 {
        world.with(n, |node, now| node.handle_down(now, &address(n)).unwrap());
    }
    for n in 1..=4 {
        world.run(10);
        assert!(matches!(world.phase(n), Phase::Stopped(_)));
    }
    for n in 1..=4 {
        let own = UniqueAddress::new(address(n), Uid::new(100 + u64::from(n)));
        world.with(n, |node, now| node.handle_renewal(now, own));
    }
    world.run(60);
    world.assert_agreed(&[1, 2, 3, 4]);
    let formed = world.nodes[&1].cluster();
    world.resume(5);
    for _ in 0..40 {
        world.run(1);
        for n in 1..=4 {
            assert_eq!(world.nodes[&n].cluster(), formed, "node {n}");
            assert_eq!(world.phase(n), Phase::Member);
        }
    }
}

#[test]
fn who_remembers_an_older_cluster_forms_none_with_those_that_have_lost_in_a_later_one() {
    for (gone, lost) in [(&[5][..], &[3, 4][..]), (&[4, 5], &[3])] {
        let mut world = World::formed(&[1, 2, 3, 4, 5]);
        let cluster = world.nodes[&1].cluster().unwrap();
        gone.iter().for_each(|n| world.crash(*n));
        world.run(60);
        world.cut_off(&[1, 2], &[3, 4, 5]);
        world.run(60);
        for n in lost {
            let own = UniqueAddress::new(address(*n), Uid::new(100 + u64::from(*n)));
            world.with(*n, |node, now| node.handle_renewal(now, own));
        }
        for n in gone {
            world.launch(*n, settings(), Profile::default(), Box::new(KeepMajority::default()));
            let (seed, former) = (seeds(&[1, 2, 3]), seeds(&[1, 2, 3, 4, 5]));
            world.with(*n, |node, now| node.handle_remembered(now, seed, cluster, former)).unwrap();
        }
        world.run(120);
        world.assert_agreed(&[1, 2]);
        assert_eq!([3, 4, 5].map(|n| world.phase(n)), [Phase::Joining; 3], "{gone:?}");
        world.heal();
        world.run(60);
        world.assert_agreed(&[1, 2, 3, 4, 5]);
    }
}

#[test]
fn an_order_to_form_a_cluster_is_spent_once_a_member_would_let_the_node_in() {
    for was_member in [true, false] {
        let mut world = World::formed(if was_member { &[1, 2, 3, 4] } else { &[1, 2, 3] });
        world.cut_off(&[4], &[1, 2, 3]);
        if !was_member {
            world.start(4, &[1, 2]);
        }
        run_renewing(&mut world, &[4], 60);
        world.heal();
        world.cut_off(&[4], &[1]);
        world.join(4, &[4]).unwrap();
        world.run(20);
        world.cut_off(&[4], &[1, 2, 3]);
        world.run(600);
        assert_eq!(world.phase(4), Phase::Joining, "it was a member: {was_member}");
        world.join(4, &[4]).expect("the same order is another one");
        world.run(10);
        world.assert_agreed(&[4]);
    }
}

#[test]
fn an_order_to_form_a_cluster_ends_with_the_next_order_and_with_the_incarnation() {
    for is_shut_out in [false, true] {
        let mut world = World::formed(&[1, 2, 3, 4, 5]);
        world.cut_off(&[1], &[2, 3, 4, 5]);
        run_renewing(&mut world, &[1], 60);
        world.join(1, &[1]).unwrap();
        match is_shut_out {
            true => world.with(1, |node, now| node.handle_shut_out(now, &address(2))),
            false => world.join(1, &[3]).unwrap(),
        }
        run_renewing(&mut world, &[1], 600);
        assert_eq!(world.phase(1), Phase::Joining, "it was shut out: {is_shut_out}");
    }
}

#[test]
fn who_was_declared_dead_does_not_count_one_that_remembers_the_cluster_without_it() {
    let mut world = World::formed(&[1, 2, 3, 4, 5]);
    let cluster = world.nodes[&1].cluster().unwrap();
    world.cut_off(&[1, 2, 3], &[4, 5]);
    run_renewing(&mut world, &[4, 5], 60);
    world.crash(3);
    world.heal();
    world.cut_off(&[1, 2], &[3, 4, 5]);
    world.launch(3, settings(), Profile::default(), Box::new(KeepMajority::default()));
    let (seed, former) = (seeds(&[1, 2]), seeds(&[1, 2, 3]));
    world.with(3, |node, now| node.handle_remembered(now, seed, cluster, former)).unwrap();
    world.run(120);
    world.assert_agreed(&[1, 2]);
    assert_eq!([3, 4, 5].map(|n| world.phase(n)), [Phase::Joining; 3]);
    world.heal();
    world.run(60);
    world.assert_agreed(&[1, 2, 3, 4, 5]);
}

#[test]
fn who_was_stopped_counts_those_that_were_stopped_after_it() {
    let mut world = World::new();
    for n in [3, 4, 5] {
        world.launch(n, settings(), Profile::default(), Box::new(KeepMajority::default()));
        let (seed, former) = (seeds(&[1, 2]), (1..=n).map(address).collect());
        let cluster = ClusterId::new(7);
        world.with(n, |node, now| node.handle_remembered(now, seed, cluster, former)).unwrap();
    }
    world.run(60);
    world.assert_agreed(&[3, 4, 5]);
}

#[test]
fn members_that_could_not_finish_leaving_count_for_who_forms_a_cluster_again() {
    for (deadline, pause) in [(2, 0), (2, 1), (7, 0), (7, 2)] {
        let mut world = World::formed(&[1, 2, 3, 4, 5]);
        let cluster = world.nodes[&1].cluster().unwrap();
        world.crash(5);
        for n in 1..=3 {
            world.with(n, |node, now| node.handle_leave(now, &address(n))).unwrap();
        }
        world.run(deadline);
        for gone in [2, 3] {
            let node = world.nodes[&gone].own().clone();
            world.crash(gone);
            world.with(1, |last, now| last.handle_goodbye(now, &node));
            world.run(pause);
        }
        world.crash(1);
        run_renewing(&mut world, &[4], 60);
        world.cut_off(&[1, 4], &[2, 3, 5]);
        for n in [1, 2, 3, 5] {
            world.launch(n, settings(), Profile::default(), Box::new(KeepMajority::default()));
            let (seed, former) = (seeds(&[1, 2]), seeds(&[1, 2, 3, 4, 5]));
            world.with(n, |node, now| node.handle_remembered(now, seed, cluster, former)).unwrap();
        }
        world.run(120);
        world.assert_agreed(&[2, 3, 5]);
        assert_eq!([1, 4].map(|n| world.phase(n)), [Phase::Joining; 2], "{deadline} s, {pause} s");
        world.heal();
        world.run(60);
        world.assert_agreed(&[1, 2, 3, 4, 5]);
    }
}

#[test]
fn former_members_wait_a_moment_for_a_seed_that_was_none_of_them() {
    let mut world = World::formed(&[1, 2]);
    let cluster = world.nodes[&1].cluster().unwrap();
    (1..=2).for_each(|n| world.crash(n));
    world.start(3, &[3]);
    world.cut_off(&[1, 2], &[3]);
    for n in [1, 2] {
        world.launch(n, settings(), Profile::default(), Box::new(KeepMajority::default()));
        let (seed, former) = (seeds(&[1, 2, 3]), seeds(&[1, 2]));
        world.with(n, |node, now| node.handle_remembered(now, seed, cluster, former)).unwrap();
    }
    world.run(1);
    assert_eq!([1, 2].map(|n| world.phase(n)), [Phase::Joining; 2]);
    world.heal();
    world.run(20);
    world.assert_agreed(&[1, 2, 3]);
}

#[test]
fn nodes_that_were_stopped_one_after_the_other_form_one_cluster_whoever_answers_first() {
    let mut world = World::formed(&[1, 2, 3]);
    let cluster = world.nodes[&1].cluster().unwrap();
    (1..=3).for_each(|n| world.crash(n));
    world.cut_off(&[1], &[2, 3]);
    for (n, former) in [(3, &[2, 3][..]), (2, &[2, 3]), (1, &[1, 2, 3])] {
        world.launch(n, settings(), Profile::default(), Box::new(KeepMajority::default()));
        let (seed, former) = (seeds(&[1, 2, 3]), seeds(former));
        world.with(n, |node, now| node.handle_remembered(now, seed, cluster, former)).unwrap();
    }
    world.run(1);
    assert_eq!(world.phase(2), Phase::Joining, "the first one may count on it");
    world.heal();
    world.run(20);
    world.assert_agreed(&[1, 2, 3]);
}

#[test]
fn a_first_seed_that_has_stood_still_asks_again_before_it_forms_a_cluster() {
    let mut world = World::formed(&[2, 3]);
    world.cut_off(&[1], &[2, 3]);
    world.start(1, &[1, 2]);
    world.paused.insert(1);
    world.heal();
    world.run(25);
    world.resume(1);
    assert_eq!(world.nodes[&1].cluster(), world.nodes[&2].cluster());
}

#[test]
fn a_first_seed_whose_time_is_moved_in_one_step_forms_a_cluster() {
    let mut world = World::formed(&[3]);
    world.start(1, &[1, 2]);
    let later = world.now + std::time::Duration::from_secs(60);
    world.node(1).handle_timeout(later);
    assert!(world.nodes[&1].cluster().is_some());
}
