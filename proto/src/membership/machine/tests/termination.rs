//! Tests of membership termination by leaving, downing and removal.

use super::{
    ClusterEvent, MemberStatus, MembershipPdu, Phase, RequestError, SECOND, Simulation, StopCause,
    address,
};
use crate::address::{Uid, UniqueAddress};
use crate::membership::member::Member;

#[test]
fn member_leaves_without_being_downed() {
    let mut sim = Simulation::formed(&[1, 2, 3]);
    for events in sim.events.values_mut() {
        events.clear();
    }
    sim.with(2, |node, now| node.handle_leave(now, &address(3))).unwrap();
    sim.run(4);
    assert_eq!(sim.phase(3), Phase::Exiting);
    assert!(sim.events_about(3, 3).contains(&"exited".to_owned()));
    sim.with(3, |node, now| node.handle_exit_done(now));
    assert_eq!(sim.phase(3), Phase::Stopped(StopCause::Left));
    sim.run(4);
    sim.assert_converged(&[1, 2]);
    assert_eq!(sim.events_about(1, 3), ["leaving", "exited", "removed from Exiting"]);
    assert_eq!(sim.events[&3].last(), Some(&ClusterEvent::Stopped(StopCause::Left)));
}

#[test]
fn exiting_member_can_be_downed_only_before_handoff_ends() {
    let mut sim = Simulation::formed(&[1, 2, 3, 4]);
    for n in [3, 4] {
        sim.with(n, |node, now| node.handle_leave(now, &address(n))).unwrap();
    }
    sim.run(4);
    assert_eq!([3, 4].map(|n| sim.phase(n)), [Phase::Exiting; 2]);
    sim.with(3, |node, now| node.handle_exit_done(now));
    assert_eq!(sim.status(3, 1), Some(MemberStatus::Exiting));
    let mut down = |n| sim.with(1, |node, now| node.handle_down(now, &address(n)));
    assert_eq!(down(3), Err(RequestError::HasLeft { address: address(3) }));
    assert!(down(4).is_ok());
}

#[test]
fn next_leader_takes_over_when_leader_leaves() {
    let mut sim = Simulation::formed(&[1, 2, 3]);
    sim.with(1, |node, now| node.handle_leave(now, &address(1))).unwrap();
    sim.run(4);
    sim.with(1, |node, now| node.handle_exit_done(now));
    sim.run(4);
    sim.assert_converged(&[2, 3]);
}

#[test]
fn exiting_node_waits_until_its_exit_is_seen() {
    let mut sim = exiting_leader();
    sim.partition(&[1], &[2, 4]);
    sim.with(1, |node, now| node.handle_exit_done(now));
    sim.run(2);
    assert_eq!((sim.phase(1), sim.status(1, 2)), (Phase::Exiting, Some(MemberStatus::Leaving)));
    sim.heal();
    sim.run(4);
    assert_eq!(sim.phase(1), Phase::Stopped(StopCause::Left));
    sim.assert_converged(&[2, 4]);
    assert!(!sim.events_about(2, 1).contains(&"downed".to_owned()));
}

#[test]
fn exiting_node_stops_after_timeout_if_exit_is_unseen() {
    let mut sim = exiting_leader();
    sim.partition(&[1], &[2, 4]);
    sim.with(1, |node, now| node.handle_exit_done(now));
    sim.run(6);
    assert_eq!(sim.phase(1), Phase::Stopped(StopCause::Left));
}

#[test]
fn next_leader_does_not_reuse_up_number() {
    let mut sim = exiting_leader();
    sim.partition(&[1], &[2]);
    sim.gossip_blocked = Some([2, 4]);
    sim.with(1, |node, now| node.handle_exit_done(now));
    assert_eq!(sim.phase(1), Phase::Stopped(StopCause::Left), "node 4 has seen the exit");
    assert_eq!(sim.up_numbers(4), [(1, 1), (2, 2), (4, 3)]);
    let gone = sim.nodes[&1].own().clone();
    sim.crash(1);
    sim.deliver(2, &gone, MembershipPdu::ExitingConfirmed { node: gone.clone() });
    sim.start(3, &[2]);
    sim.run(8);
    sim.gossip_blocked = None;
    sim.run(5);
    sim.assert_converged(&[2, 3, 4]);
    assert_eq!(sim.up_numbers(2), [(2, 2), (3, 4), (4, 3)]);
}

/// Returns a cluster in which the leader, node 1, is `Exiting` and has promoted node 4 to `Up`.
/// Node 2 knows of neither change.
fn exiting_leader() -> Simulation {
    let mut sim = Simulation::formed(&[1, 2]);
    sim.with(1, |node, now| node.handle_leave(now, &address(1))).unwrap();
    sim.start(4, &[1]);
    while sim.phase(1) != Phase::Exiting {
        sim.run_for(SECOND / 100);
    }
    assert_eq!(sim.status(1, 2), Some(MemberStatus::Leaving));
    assert_eq!(sim.status(4, 1), Some(MemberStatus::Up));
    sim
}

#[test]
fn member_crashing_while_exiting_is_removed_without_downing() {
    let mut sim = Simulation::formed(&[1, 2, 3]);
    sim.with(3, |node, now| node.handle_leave(now, &address(3))).unwrap();
    sim.run(4);
    assert_eq!(sim.phase(3), Phase::Exiting);
    sim.crash(3);
    sim.run(15);
    sim.assert_converged(&[1, 2]);
    assert!(!sim.events_about(1, 3).contains(&"downed".to_owned()));
}

#[test]
fn last_member_can_leave() {
    let mut sim = Simulation::formed(&[1]);
    sim.with(1, |node, now| node.handle_leave(now, &address(1))).unwrap();
    sim.run(3);
    sim.with(1, |node, now| node.handle_exit_done(now));
    assert_eq!(sim.phase(1), Phase::Stopped(StopCause::Left));
    assert_eq!(sim.nodes[&1].poll_timeout(), None);
}

#[test]
fn partition_downs_minority_and_keeps_majority() {
    let mut sim = Simulation::formed(&[1, 2, 3, 4, 5]);
    sim.partition(&[1, 2], &[3, 4, 5]);
    sim.run(40);
    sim.assert_converged(&[3, 4, 5]);
    for n in [1, 2] {
        assert_eq!(sim.phase(n), Phase::Stopped(StopCause::Downed), "{n}");
        assert_eq!(sim.events[&n].last(), Some(&ClusterEvent::Stopped(StopCause::Downed)));
    }
}

#[test]
fn manually_downed_member_stops() {
    let mut sim = Simulation::formed(&[1, 2, 3]);
    sim.with(2, |node, now| node.handle_down(now, &address(3))).unwrap();
    sim.run(1);
    assert_eq!(sim.phase(3), Phase::Stopped(StopCause::Downed));
    sim.run(15);
    sim.assert_converged(&[1, 2]);
    assert_eq!(sim.events_about(1, 3).last().map(String::as_str), Some("removed from Down"));
    let refused = sim.with(2, |node, now| node.handle_down(now, &address(3)));
    assert_eq!(refused, Err(RequestError::NotAMember { address: address(3) }));
}

/// Returns a cluster of five in which three members have just become `Exiting` behind a partition.
fn partitioned_exiting_majority() -> Simulation {
    for tenths in 1..60 {
        let mut sim = Simulation::formed(&[1, 2, 3, 4, 5]);
        for n in [1, 2, 3] {
            sim.with(n, |node, now| node.handle_leave(now, &address(n))).unwrap();
        }
        sim.run_for(SECOND / 10 * tenths);
        sim.partition(&[1, 2, 3], &[4, 5]);
        sim.run(2);
        if [1, 2, 3].iter().all(|n| sim.phase(*n) == Phase::Exiting) {
            assert_eq!([1, 2, 3].map(|n| sim.status(n, 4)), [Some(MemberStatus::Leaving); 3]);
            sim.finish_handoffs();
            return sim;
        }
    }
    panic!("no partition time produced the required state");
}

#[test]
fn exiting_majority_waits_out_short_partition() {
    let mut sim = partitioned_exiting_majority();
    sim.run(7);
    // The nodes must stay `Exiting`, because their processes would end with their memberships.
    for n in [1, 2, 3] {
        assert_eq!(sim.phase(n), Phase::Exiting);
    }
    sim.heal();
    sim.run(40);
    sim.assert_converged(&[4, 5]);
    assert_eq!([1, 2, 3].map(|n| sim.phase(n)), [Phase::Stopped(StopCause::Left); 3]);
}

#[test]
fn exiting_majority_stops_during_long_partition() {
    let mut sim = partitioned_exiting_majority();
    sim.run(25);
    assert!([1, 2, 3].iter().all(|n| matches!(sim.phase(*n), Phase::Stopped(_))));
}

#[test]
fn quarantined_exiting_node_stops_as_removed() {
    let mut sim = Simulation::formed(&[1, 2, 3]);
    sim.with(3, |node, now| node.handle_leave(now, &address(3))).unwrap();
    sim.run(4);
    let by = sim.nodes[&1].own().clone();
    sim.with(3, |node, now| node.handle_quarantined_by(now, &by));
    assert_eq!(sim.phase(3), Phase::Stopped(StopCause::Removed));
    sim.run(15);
    sim.assert_converged(&[1, 2]);
    assert_eq!(sim.events_about(2, 3).last().map(String::as_str), Some("removed from Exiting"));
}

#[test]
fn quarantined_node_downs_itself_and_informs_members() {
    let mut sim = Simulation::formed(&[1, 2, 3]);
    let by = sim.nodes[&1].own().clone();
    sim.with(3, |node, now| node.handle_quarantined_by(now, &by));
    assert_eq!(sim.phase(3), Phase::Stopped(StopCause::Downed));
    assert_eq!([1, 2].map(|n| sim.status(3, n)), [Some(MemberStatus::Down); 2]);
    sim.run(15);
    sim.assert_converged(&[1, 2]);
}

#[test]
fn joiner_whose_leave_was_lost_is_removed_despite_other_traffic() {
    let mut sim = Simulation::formed(&[1, 2]);
    sim.drop_next = Some(|pdu| matches!(pdu, MembershipPdu::Welcome { .. }));
    sim.start(3, &[1, 2]);
    assert_eq!(sim.status(3, 1), Some(MemberStatus::Joining));
    sim.drop_next = Some(|pdu| matches!(pdu, MembershipPdu::Leave { .. }));
    sim.with(3, |node, now| node.handle_leave(now, &address(3))).unwrap();
    assert_eq!(sim.status(3, 1), Some(MemberStatus::Joining));
    for _ in 0..8 {
        sim.send_other_traffic(3, 1);
        sim.run(1);
    }
    sim.assert_converged(&[1, 2]);
}

#[test]
fn stopped_node_is_removed_despite_other_traffic() {
    let mut sim = Simulation::formed(&[1, 2, 3]);
    // Node 3 downs itself while partitioned, so no other member learns of the downing.
    sim.partition(&[3], &[1, 2]);
    sim.with(3, |node, now| node.handle_down(now, &address(3))).unwrap();
    sim.heal();
    assert_eq!(sim.phase(3), Phase::Stopped(StopCause::Downed));
    for _ in 0..15 {
        sim.send_other_traffic(3, 1);
        sim.send_other_traffic(3, 2);
        sim.run(1);
    }
    sim.assert_converged(&[1, 2]);
}

#[test]
fn node_removed_during_pause_stops_on_resume() {
    for others in [&[2_u16, 3][..], &[2, 3, 4, 5]] {
        let mut sim = Simulation::formed(&[&[1][..], others].concat());
        sim.paused.insert(1);
        sim.run(60);
        sim.assert_converged(others);
        sim.queued.clear();
        sim.resume(1);
        sim.run(3);
        assert_eq!(sim.phase(1), Phase::Stopped(StopCause::Removed));
        sim.assert_converged(others);
    }
}

#[test]
fn node_that_left_does_not_help_minority_form_cluster() {
    let mut sim = Simulation::formed(&[1, 2, 3]);
    sim.partition(&[1], &[2, 3]);
    sim.run(60);
    let rejoined = UniqueAddress::new(address(1), Uid::new(101));
    sim.with(1, |node, now| node.handle_renewal(now, rejoined));
    sim.with(3, |node, now| node.handle_leave(now, &address(3))).unwrap();
    sim.run(5);
    sim.finish_handoffs();
    sim.run(10);
    assert_eq!([sim.phase(2), sim.phase(3)], [Phase::Member, Phase::Stopped(StopCause::Left)]);
    sim.heal();
    sim.partition(&[1, 3], &[2]);
    sim.run(60);
    assert_eq!(sim.phase(1), Phase::Joining);
}

#[test]
fn last_leaver_does_not_wait_for_members_that_said_goodbye() {
    let mut sim = Simulation::formed(&[1, 2, 3]);
    for n in 1..=3 {
        sim.with(n, |node, now| node.handle_leave(now, &address(n))).unwrap();
    }
    while !sim.node(1).perspective().is_converged() {
        sim.run_for(SECOND / 100);
    }
    // Node 3 knows that all members are leaving, but receives no later change.
    sim.partition(&[3], &[1, 2]);
    sim.run(3);
    sim.finish_handoffs();
    sim.run(1);
    assert_eq!([1, 2].map(|n| sim.phase(n)), [Phase::Stopped(StopCause::Left); 2]);
    assert_eq!((sim.phase(3), sim.status(1, 3)), (Phase::Member, Some(MemberStatus::Leaving)));
    for gone in [1, 2] {
        let node = sim.nodes[&gone].own().clone();
        sim.crash(gone);
        sim.with(3, |last, now| last.handle_goodbye(now, &node));
    }
    sim.run(2);
    assert_eq!(sim.phase(3), Phase::Exiting);
    sim.finish_handoffs();
    assert_eq!(sim.phase(3), Phase::Stopped(StopCause::Left));
    assert!(sim.nodes[&3].has_left_last(), "the last member must release the cluster's leases");
    assert!(!sim.events_about(3, 1).contains(&"downed".to_owned()));
}

#[test]
fn manual_down_warns_if_it_changes_surviving_side() {
    for (by, dead, changes_outcome) in [(1, 3, true), (3, 1, false)] {
        let mut sim = Simulation::formed(&[1, 2, 3, 4, 5]);
        sim.partition(&[1, 2], &[3, 4, 5]);
        sim.run(8);
        let warnings = sim.with(by, |node, now| node.handle_down(now, &address(dead)));
        let warnings = warnings.unwrap().join("\n");
        assert!(
            warnings.contains("still running behind a partition")
                && warnings.contains("two clusters")
        );
        assert_eq!(
            warnings.contains("would have downed itself, but now survives"),
            changes_outcome,
            "{warnings}"
        );
        assert_eq!(
            warnings.ends_with("and are partitioned from all of this side"),
            changes_outcome,
            "{warnings}"
        );
    }
}

#[test]
fn takeover_does_not_wait_for_member_that_saw_its_downing() {
    for is_partitioned in [false, true] {
        let mut sim = Simulation::formed(&[1, 2, 3]);
        if is_partitioned {
            sim.partition(&[1, 2], &[3]);
        }
        sim.with(1, |node, now| node.handle_down(now, &address(3))).unwrap();
        sim.run(3);
        assert_eq!(sim.nodes[&1].unwarned_until().is_some(), is_partitioned);
    }
}

#[test]
fn each_node_given_down_command_waits_and_warns() {
    let mut sim = Simulation::formed(&[1, 2, 3, 4, 5]);
    // No member is removed until node 4 has seen the downing.
    sim.partition(&[1, 2, 3], &[4, 5]);
    let down = |sim: &mut Simulation, by| {
        let warnings = sim.with(by, |node, now| node.handle_down(now, &address(5)));
        warnings.unwrap().join("\n")
    };
    down(&mut sim, 1);
    let until = sim.nodes[&1].unwarned_until();
    sim.run(3);
    let is_down = |member: &Member| member.status() == MemberStatus::Down;
    assert!(
        sim.nodes[&2].state().members().iter().any(is_down),
        "node 2 has seen the first downing"
    );
    assert!(down(&mut sim, 2).contains("singletons wait up to"));
    assert!(sim.nodes[&2].unwarned_until() >= until);
    down(&mut sim, 1);
    assert_eq!(
        sim.nodes[&1].unwarned_until(),
        until,
        "repeating the command does not extend the wait"
    );
    sim.with(3, |node, now| node.handle_leave(now, &address(3))).unwrap();
    assert!(down(&mut sim, 3).contains("no singleton waits"));
}

#[test]
fn takeover_waits_for_leaver_removed_during_partition() {
    for (leaver, others) in [(1, [2, 3]), (3, [1, 2])] {
        let mut sim = Simulation::formed(&[1, 2, 3]);
        sim.with(leaver, |node, now| node.handle_leave(now, &address(leaver))).unwrap();
        sim.run(5);
        sim.partition(&[leaver], &others);
        sim.run(10);
        sim.assert_converged(&others);
        assert!(sim.nodes[&others[0]].unwarned_until() > Some(sim.now), "{leaver}");
    }
}

#[test]
fn takeover_wait_ends_on_goodbye_or_restart() {
    for sends_goodbye in [true, false] {
        let mut sim = Simulation::formed(&[1, 2, 3]);
        let dead = sim.nodes[&3].own().clone();
        sim.crash(3);
        sim.with(1, |node, now| node.handle_down(now, &address(3))).unwrap();
        sim.run(3);
        assert!(sim.nodes[&1].unwarned_until().is_some());
        if sends_goodbye {
            sim.with(1, |node, now| node.handle_goodbye(now, &dead))
        } else {
            sim.start(3, &[1])
        }
        sim.run(3);
        assert_eq!(sim.nodes[&1].unwarned_until(), None, "goodbye: {sends_goodbye}");
    }
}
