//! Tests of membership termination by leaving, downing and removal.

use super::{
    ClusterEvent, MemberStatus, MembershipPdu, Phase, RequestError, SECOND, StopCause, World,
    address,
};
use crate::address::{Uid, UniqueAddress};
use crate::membership::member::Member;

#[test]
fn a_member_leaves_without_any_downing() {
    let mut world = World::formed(&[1, 2, 3]);
    world.events.values_mut().for_each(Vec::clear);
    world.with(2, |node, now| node.handle_leave(now, &address(3))).unwrap();
    world.run(4);
    assert_eq!(world.phase(3), Phase::Exiting);
    assert!(world.told(3, 3).contains(&"exited".to_owned()));
    world.with(3, |node, now| node.handle_exit_done(now));
    assert_eq!(world.phase(3), Phase::Stopped(StopCause::Left));
    world.run(4);
    world.assert_agreed(&[1, 2]);
    assert_eq!(world.told(1, 3), ["leaving", "exited", "removed from Exiting"]);
    assert_eq!(world.events[&3].last(), Some(&ClusterEvent::Stopped(StopCause::Left)));
}

#[test]
fn who_has_left_cannot_be_declared_dead_and_who_is_held_up_can() {
    let mut world = World::formed(&[1, 2, 3, 4]);
    for n in [3, 4] {
        world.with(n, |node, now| node.handle_leave(now, &address(n))).unwrap();
    }
    world.run(4);
    assert_eq!([3, 4].map(|n| world.phase(n)), [Phase::Exiting; 2]);
    world.with(3, |node, now| node.handle_exit_done(now));
    assert_eq!(world.status(3, 1), Some(MemberStatus::Exiting));
    let mut down = |n| world.with(1, |node, now| node.handle_down(now, &address(n)));
    assert_eq!(down(3), Err(RequestError::HasLeft { address: address(3) }));
    assert_eq!(down(4), Ok(()));
}

#[test]
fn the_leader_leaves_and_the_next_one_takes_over() {
    let mut world = World::formed(&[1, 2, 3]);
    world.with(1, |node, now| node.handle_leave(now, &address(1))).unwrap();
    world.run(4);
    world.with(1, |node, now| node.handle_exit_done(now));
    world.run(4);
    world.assert_agreed(&[2, 3]);
}

#[test]
fn who_goes_waits_until_another_has_heard_of_it() {
    let mut world = exiting_leader();
    world.cut_off(&[1], &[2, 4]);
    world.with(1, |node, now| node.handle_exit_done(now));
    world.run(2);
    assert_eq!((world.phase(1), world.status(1, 2)), (Phase::Exiting, Some(MemberStatus::Leaving)));
    world.heal();
    world.run(4);
    assert_eq!(world.phase(1), Phase::Stopped(StopCause::Left));
    world.assert_agreed(&[2, 4]);
    assert!(!world.told(2, 1).contains(&"downed".to_owned()));
}

#[test]
fn who_goes_does_not_wait_for_ever() {
    let mut world = exiting_leader();
    world.cut_off(&[1], &[2, 4]);
    world.with(1, |node, now| node.handle_exit_done(now));
    world.run(6);
    assert_eq!(world.phase(1), Phase::Stopped(StopCause::Left));
}

#[test]
fn who_leads_next_gives_no_place_in_the_order_of_age_a_second_time() {
    let mut world = exiting_leader();
    world.cut_off(&[1], &[2]);
    world.gossipless = Some([2, 4]);
    world.with(1, |node, now| node.handle_exit_done(now));
    assert_eq!(world.phase(1), Phase::Stopped(StopCause::Left), "node 4 knows");
    assert_eq!(world.ages(4), [(1, 1), (2, 2), (4, 3)]);
    let gone = world.nodes[&1].own().clone();
    world.crash(1);
    world.deliver(2, &gone, MembershipPdu::ExitingConfirmed { node: gone.clone() });
    world.start(3, &[2]);
    world.run(8);
    world.gossipless = None;
    world.run(5);
    world.assert_agreed(&[2, 3, 4]);
    assert_eq!(world.ages(2), [(2, 2), (3, 4), (4, 3)]);
}

/// Returns a cluster in which the leader, node 1, is `Exiting` and has promoted node 4 to `Up`.
/// Node 2 knows of neither change.
fn exiting_leader() -> World {
    let mut world = World::formed(&[1, 2]);
    world.with(1, |node, now| node.handle_leave(now, &address(1))).unwrap();
    world.start(4, &[1]);
    while world.phase(1) != Phase::Exiting {
        world.run_for(SECOND / 100);
    }
    assert_eq!(world.status(1, 2), Some(MemberStatus::Leaving));
    assert_eq!(world.status(4, 1), Some(MemberStatus::Up));
    world
}

#[test]
fn a_member_that_dies_while_it_leaves_is_removed() {
    let mut world = World::formed(&[1, 2, 3]);
    world.with(3, |node, now| node.handle_leave(now, &address(3))).unwrap();
    world.run(4);
    assert_eq!(world.phase(3), Phase::Exiting);
    world.crash(3);
    world.run(15);
    world.assert_agreed(&[1, 2]);
    assert!(!world.told(1, 3).contains(&"downed".to_owned()));
}

#[test]
fn the_last_member_leaves() {
    let mut world = World::formed(&[1]);
    world.with(1, |node, now| node.handle_leave(now, &address(1))).unwrap();
    world.run(3);
    world.with(1, |node, now| node.handle_exit_done(now));
    assert_eq!(world.phase(1), Phase::Stopped(StopCause::Left));
    assert_eq!(world.nodes[&1].poll_timeout(), None);
}

#[test]
fn the_minority_of_a_partition_stops_and_the_majority_goes_on() {
    let mut world = World::formed(&[1, 2, 3, 4, 5]);
    world.cut_off(&[1, 2], &[3, 4, 5]);
    world.run(40);
    world.assert_agreed(&[3, 4, 5]);
    for n in [1, 2] {
        assert_eq!(world.phase(n), Phase::Stopped(StopCause::Downed), "{n}");
        assert_eq!(world.events[&n].last(), Some(&ClusterEvent::Stopped(StopCause::Downed)));
    }
}

#[test]
fn a_user_downs_a_member_that_lives_and_it_stops() {
    let mut world = World::formed(&[1, 2, 3]);
    world.with(2, |node, now| node.handle_down(now, &address(3))).unwrap();
    world.run(1);
    assert_eq!(world.phase(3), Phase::Stopped(StopCause::Downed));
    world.run(15);
    world.assert_agreed(&[1, 2]);
    assert_eq!(world.told(1, 3).last().map(String::as_str), Some("removed from Down"));
    let refused = world.with(2, |node, now| node.handle_down(now, &address(3)));
    assert_eq!(refused, Err(RequestError::NotAMember { address: address(3) }));
}

/// Returns a cluster of five in which three members have just become `Exiting` behind a partition.
fn shrinking() -> World {
    for tenths in 1..60 {
        let mut world = World::formed(&[1, 2, 3, 4, 5]);
        for n in [1, 2, 3] {
            world.with(n, |node, now| node.handle_leave(now, &address(n))).unwrap();
        }
        world.run_for(SECOND / 10 * tenths);
        world.cut_off(&[1, 2, 3], &[4, 5]);
        world.run(2);
        if [1, 2, 3].iter().all(|n| world.phase(*n) == Phase::Exiting) {
            assert_eq!([1, 2, 3].map(|n| world.status(n, 4)), [Some(MemberStatus::Leaving); 3]);
            world.end_duties();
            return world;
        }
    }
    panic!("no cut comes at that moment");
}

#[test]
fn most_members_that_leave_wait_out_a_short_cut_for_those_that_stay() {
    let mut world = shrinking();
    world.run(7);
    // The nodes must stay `Exiting`, because their processes would end with their memberships.
    for n in [1, 2, 3] {
        assert_eq!(world.phase(n), Phase::Exiting);
    }
    world.heal();
    world.run(40);
    world.assert_agreed(&[4, 5]);
    assert_eq!([1, 2, 3].map(|n| world.phase(n)), [Phase::Stopped(StopCause::Left); 3]);
}

#[test]
fn most_members_that_leave_do_not_wait_for_a_long_cut_to_end() {
    let mut world = shrinking();
    world.run(25);
    assert!([1, 2, 3].iter().all(|n| matches!(world.phase(*n), Phase::Stopped(_))));
}

#[test]
fn a_leaver_that_hears_of_its_removal_by_a_quarantine_was_not_declared_dead() {
    let mut world = World::formed(&[1, 2, 3]);
    world.with(3, |node, now| node.handle_leave(now, &address(3))).unwrap();
    world.run(4);
    let by = world.nodes[&1].own().clone();
    world.with(3, |node, now| node.handle_quarantined_by(now, &by));
    assert_eq!(world.phase(3), Phase::Stopped(StopCause::Removed));
    world.run(15);
    world.assert_agreed(&[1, 2]);
    assert_eq!(world.told(2, 3).last().map(String::as_str), Some("removed from Exiting"));
}

#[test]
fn a_quarantined_node_downs_itself_and_is_down_everywhere() {
    let mut world = World::formed(&[1, 2, 3]);
    let by = world.nodes[&1].own().clone();
    world.with(3, |node, now| node.handle_quarantined_by(now, &by));
    assert_eq!(world.phase(3), Phase::Stopped(StopCause::Downed));
    assert_eq!([1, 2].map(|n| world.status(3, n)), [Some(MemberStatus::Down); 2]);
    world.run(15);
    world.assert_agreed(&[1, 2]);
}

#[test]
fn a_joiner_that_gave_up_unheard_is_removed_although_its_links_are_busy() {
    let mut world = World::formed(&[1, 2]);
    world.drop_next = Some(|pdu| matches!(pdu, MembershipPdu::Welcome { .. }));
    world.start(3, &[1, 2]);
    assert_eq!(world.status(3, 1), Some(MemberStatus::Joining));
    world.drop_next = Some(|pdu| matches!(pdu, MembershipPdu::Leave { .. }));
    world.with(3, |node, now| node.handle_leave(now, &address(3))).unwrap();
    assert_eq!(world.status(3, 1), Some(MemberStatus::Joining));
    for _ in 0..8 {
        world.chatter(3, 1);
        world.run(1);
    }
    world.assert_agreed(&[1, 2]);
}

#[test]
fn a_stopped_node_does_not_pass_for_alive_by_other_traffic() {
    let mut world = World::formed(&[1, 2, 3]);
    // Node 3 downs itself while partitioned, so no other member learns of the downing.
    world.cut_off(&[3], &[1, 2]);
    world.with(3, |node, now| node.handle_down(now, &address(3))).unwrap();
    world.heal();
    assert_eq!(world.phase(3), Phase::Stopped(StopCause::Downed));
    for _ in 0..15 {
        world.chatter(3, 1);
        world.chatter(3, 2);
        world.run(1);
    }
    world.assert_agreed(&[1, 2]);
}

#[test]
fn a_process_paused_until_it_was_removed_stops_when_it_goes_on() {
    for others in [&[2_u16, 3][..], &[2, 3, 4, 5]] {
        let mut world = World::formed(&[&[1][..], others].concat());
        world.paused.insert(1);
        world.run(60);
        world.assert_agreed(others);
        world.waiting.clear();
        world.resume(1);
        world.run(3);
        assert_eq!(world.phase(1), Phase::Stopped(StopCause::Removed));
        world.assert_agreed(others);
    }
}

#[test]
fn who_has_left_and_lives_on_helps_no_minority_to_form_a_cluster() {
    let mut world = World::formed(&[1, 2, 3]);
    world.cut_off(&[1], &[2, 3]);
    world.run(60);
    let again = UniqueAddress::new(address(1), Uid::new(101));
    world.with(1, |node, now| node.handle_renewal(now, again));
    world.with(3, |node, now| node.handle_leave(now, &address(3))).unwrap();
    world.run(5);
    world.end_duties();
    world.run(10);
    assert_eq!([world.phase(2), world.phase(3)], [Phase::Member, Phase::Stopped(StopCause::Left)]);
    world.heal();
    world.cut_off(&[1, 3], &[2]);
    world.run(60);
    assert_eq!(world.phase(1), Phase::Joining);
}

#[test]
fn the_last_of_all_that_leave_waits_for_none_that_said_goodbye() {
    let mut world = World::formed(&[1, 2, 3]);
    for n in 1..=3 {
        world.with(n, |node, now| node.handle_leave(now, &address(n))).unwrap();
    }
    while !world.node(1).view().is_converged() {
        world.run_for(SECOND / 100);
    }
    // Node 3 knows that all members are leaving, but receives no later change.
    world.cut_off(&[3], &[1, 2]);
    world.run(3);
    world.end_duties();
    world.run(1);
    assert_eq!([1, 2].map(|n| world.phase(n)), [Phase::Stopped(StopCause::Left); 2]);
    assert_eq!((world.phase(3), world.status(1, 3)), (Phase::Member, Some(MemberStatus::Leaving)));
    for gone in [1, 2] {
        let node = world.nodes[&gone].own().clone();
        world.crash(gone);
        world.with(3, |last, now| last.handle_goodbye(now, &node));
    }
    world.run(2);
    assert_eq!(world.phase(3), Phase::Exiting);
    world.end_duties();
    assert_eq!(world.phase(3), Phase::Stopped(StopCause::Left));
    assert!(!world.told(3, 1).contains(&"downed".to_owned()));
}

#[test]
fn who_declares_a_member_dead_is_told_if_that_tips_the_sides() {
    for (by, dead, tips) in [(1, 3, true), (3, 1, false)] {
        let mut world = World::formed(&[1, 2, 3, 4, 5]);
        world.cut_off(&[1, 2], &[3, 4, 5]);
        world.run(8);
        let said = world.with(by, |node, now| node.handle_down_with_warnings(now, &address(dead)));
        let said = said.unwrap().join("\n");
        assert!(said.contains("still runs and is cut off") && said.contains("two clusters"));
        assert_eq!(said.contains("would have given up, and now goes on"), tips, "{said}");
        assert_eq!(said.ends_with("and are cut off from all of this side"), tips, "{said}");
    }
}

#[test]
fn nobody_waits_for_a_member_that_has_heard_that_it_is_dead() {
    for is_cut_off in [false, true] {
        let mut world = World::formed(&[1, 2, 3]);
        if is_cut_off {
            world.cut_off(&[1, 2], &[3]);
        }
        world.with(1, |node, now| node.handle_down(now, &address(3))).unwrap();
        world.run(3);
        assert_eq!(world.nodes[&1].unwarned_until().is_some(), is_cut_off);
    }
}

#[test]
fn each_who_is_told_to_declare_a_member_dead_waits_for_it_and_says_so() {
    let mut world = World::formed(&[1, 2, 3, 4, 5]);
    // No member is removed until node 4 has seen the downing.
    world.cut_off(&[1, 2, 3], &[4, 5]);
    let order = |world: &mut World, by| {
        let said = world.with(by, |node, now| node.handle_down_with_warnings(now, &address(5)));
        said.unwrap().join("\n")
    };
    order(&mut world, 1);
    let until = world.nodes[&1].unwarned_until();
    world.run(3);
    let is_down = |it: &Member| it.status() == MemberStatus::Down;
    assert!(
        world.nodes[&2].state().members().iter().any(is_down),
        "it has heard of the first order"
    );
    assert!(order(&mut world, 2).contains("singletons wait up to"));
    assert!(world.nodes[&2].unwarned_until() >= until);
    order(&mut world, 1);
    assert_eq!(world.nodes[&1].unwarned_until(), until, "the same order adds no time");
    world.with(3, |node, now| node.handle_leave(now, &address(3))).unwrap();
    assert!(order(&mut world, 3).contains("no singleton waits"));
}

#[test]
fn a_leaver_that_is_removed_since_it_is_cut_off_has_its_time_whether_it_has_led_or_not() {
    for (leaver, others) in [(1, [2, 3]), (3, [1, 2])] {
        let mut world = World::formed(&[1, 2, 3]);
        world.with(leaver, |node, now| node.handle_leave(now, &address(leaver))).unwrap();
        world.run(5);
        world.cut_off(&[leaver], &others);
        world.run(10);
        world.assert_agreed(&others);
        assert!(world.nodes[&others[0]].unwarned_until() > Some(world.now), "{leaver}");
    }
}

#[test]
fn nobody_waits_for_a_member_that_has_said_goodbye_or_was_started_again() {
    for says_goodbye in [true, false] {
        let mut world = World::formed(&[1, 2, 3]);
        let dead = world.nodes[&3].own().clone();
        world.crash(3);
        world.with(1, |node, now| node.handle_down(now, &address(3))).unwrap();
        world.run(3);
        assert!(world.nodes[&1].unwarned_until().is_some());
        match says_goodbye {
            true => world.with(1, |node, now| node.handle_goodbye(now, &dead)),
            false => world.start(3, &[1]),
        }
        world.run(3);
        assert_eq!(world.nodes[&1].unwarned_until(), None, "goodbye: {says_goodbye}");
    }
}
