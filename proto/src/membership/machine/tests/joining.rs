//! Tests of joining: different start orders, late seeds, restarts and refusals.

use super::diagnostics::run_with_rejoins;
use super::{
    ClusterEvent, ClusterId, DetectorSettings, JoinError, JoinRefusal, KeepMajority, KeepOldest,
    MemberStatus, MembershipPdu, Minimum, Phase, Profile, SECOND, Simulation, StopCause, Uid,
    UniqueAddress, address, label, seeds, settings, subject, unique,
};
use crate::diagnostic::Code;
use crate::link_error::{LinkError, LinkErrorKind};

#[test]
fn single_seed_forms_cluster_immediately() {
    let mut sim = Simulation::new();
    sim.start(1, &[1]);
    sim.assert_converged(&[1]);
    assert_eq!(sim.events_about(1, 1), ["up"]);
    let state = sim.nodes[&1].state();
    assert_eq!(state.self_member().and_then(|m| m.up_number()).map(|n| n.get()), Some(1));
    assert!(matches!(sim.events[&1][1], ClusterEvent::LeaderChanged(Some(_))));
}

#[test]
fn nodes_join_in_any_order() {
    for order in [[1, 2, 3], [1, 3, 2], [2, 1, 3], [2, 3, 1], [3, 1, 2], [3, 2, 1]] {
        let mut sim = Simulation::new();
        for n in order {
            sim.start(n, &[1, 2]);
            sim.run(4);
        }
        sim.run(10);
        sim.assert_converged(&[1, 2, 3]);
    }
}

#[test]
fn many_nodes_join_concurrently() {
    let mut sim = Simulation::new();
    let all: Vec<u16> = (1..=20).collect();
    for &n in &all {
        sim.start(n, &[1, 2, 3]);
    }
    sim.run(15);
    sim.assert_converged(&all);
    assert_eq!(sim.nodes[&1].refusals().iter().count(), 0);
}

#[test]
fn nodes_wait_for_late_first_seed() {
    let mut sim = Simulation::new();
    sim.start(2, &[1, 2]);
    sim.start(3, &[1, 2]);
    sim.run(60);
    assert_eq!([sim.phase(2), sim.phase(3)], [Phase::Joining; 2]);
    assert!(sim.nodes[&2].explain(sim.now).to_string().contains("is contacting the seeds"));
    sim.start(1, &[1, 2]);
    sim.run(10);
    sim.assert_converged(&[1, 2, 3]);
}

#[test]
fn restarted_first_seed_joins_existing_cluster() {
    let mut sim = Simulation::formed(&[1, 2, 3]);
    let cluster = sim.nodes[&2].cluster();
    sim.crash(1);
    sim.run(1);
    sim.start(1, &[1, 2]);
    sim.run(20);
    sim.assert_converged(&[1, 2, 3]);
    assert_eq!(sim.nodes[&1].cluster(), cluster);
    assert_eq!(sim.island_events(2) + sim.island_events(3), 0);
}

#[test]
fn restarted_node_replaces_previous_incarnation() {
    let mut sim = Simulation::formed(&[1, 2, 3]);
    for events in sim.events.values_mut() {
        events.clear();
    }
    sim.crash(3);
    sim.start(3, &[1, 2]);
    sim.run(20);
    sim.assert_converged(&[1, 2, 3]);
    let events = sim.events_about(2, 3);
    assert!(events.contains(&"removed from Down".to_owned()), "{events:?}");
    assert_eq!(events.last().map(String::as_str), Some("up"), "{events:?}");
}

#[test]
fn settings_refusal_is_reported_on_both_sides() {
    let mut sim = Simulation::formed(&[1, 2]);
    let mut other = settings();
    other.detector = DetectorSettings::Deadline { acceptable_pause: 5 * SECOND };
    sim.launch(3, other, Profile::default(), Box::new(KeepOldest::default()));
    sim.join(3, &[1, 2]).unwrap();
    let names = vec![label("detector"), label("downing.strategy")];
    let reason = JoinRefusal::Settings { names };
    let joiner = sim.nodes[&3].own().clone();
    let refused_by = |n: u16, sim: &Simulation| ClusterEvent::JoinRefused {
        joiner: joiner.clone(),
        by: sim.nodes[&n].own().clone(),
        why: reason.clone(),
    };
    assert_eq!(sim.events[&3], [refused_by(1, &sim)]);
    assert_eq!(sim.events[&1].last(), Some(&refused_by(1, &sim)));
    sim.run(30);
    sim.assert_converged(&[1, 2]);
    assert_eq!(
        sim.events[&3],
        [refused_by(1, &sim)],
        "the node retries, but reports the refusal only once"
    );
    let text = sim.nodes[&3].explain(sim.now).to_string();
    assert!(text.contains("refused the join request") && text.contains("detector"), "{text}");
    assert_eq!(sim.join(3, &[2]), Ok(()), "other seeds may lead to another cluster");
}

#[test]
fn first_seed_refused_for_settings_does_not_form_on_silence() {
    let mut sim = Simulation::formed(&[1, 2, 3]);
    let mut other = settings();
    other.detector = DetectorSettings::Deadline { acceptable_pause: 5 * SECOND };
    sim.crash(1);
    sim.start_with(1, &[1, 2], other.clone(), Profile::default());
    sim.run(30);
    let text = sim.nodes[&1].explain(sim.now).to_string();
    assert!(!text.contains("forms a cluster in"), "{text}");
    sim.partition(&[1], &[2, 3]);
    sim.run(600);
    assert_eq!(sim.phase(1), Phase::Joining);
    sim.heal();
    sim.run(30);
    sim.assert_converged(&[2, 3]);

    // Node 2 restarts as a non-member, but still has the old cluster's settings.
    sim.crash(2);
    sim.crash(3);
    sim.start(2, &[1, 2]);
    sim.run(60);
    assert_eq!([sim.phase(1), sim.phase(2)], [Phase::Joining; 2]);
    sim.crash(2);
    sim.start_with(2, &[1, 2], other, Profile::default());
    sim.run(20);
    sim.assert_converged(&[1, 2]);
}

#[test]
fn rolling_restart_can_change_shared_setting() {
    for order in [[1, 2, 3], [3, 2, 1], [2, 1, 3]] {
        let mut sim = Simulation::formed(&[1, 2, 3]);
        let mut other = settings();
        other.detector = DetectorSettings::Deadline { acceptable_pause: 5 * SECOND };
        for n in order {
            sim.with(n, |node, now| node.handle_leave(now, &address(n))).unwrap();
            sim.run(5);
            sim.crash(n);
            sim.start_with(n, &[1, 2], other.clone(), Profile::default());
            sim.run(15);
        }
        sim.run(10);
        sim.assert_converged(&[1, 2, 3]);
    }
}

#[test]
fn joiner_waits_for_minimum_cluster_size() {
    let mut min_settings = settings();
    min_settings.minimum = Minimum { members: 3, ..Minimum::default() };
    let mut sim = Simulation::new();
    for n in [1, 2] {
        sim.start_with(n, &[1, 2], min_settings.clone(), Profile::default());
    }
    sim.run(20);
    assert_eq!(sim.status(2, 1), Some(MemberStatus::Joining));
    sim.start_with(3, &[1, 2], min_settings, Profile::default());
    sim.run(10);
    sim.assert_converged(&[1, 2, 3]);
}

#[test]
fn cluster_below_minimum_is_reported_before_a_restart() {
    let mut min_settings = settings();
    min_settings.minimum = Minimum { members: 3, ..Minimum::default() };
    let mut sim = Simulation::new();
    let problems = |sim: &mut Simulation| {
        sim.run(40);
        sim.diagnostics(1)
    };
    for n in [1, 2, 3] {
        sim.start_with(n, &[1, 2], min_settings.clone(), Profile::default());
    }
    assert_eq!(problems(&mut sim), []);
    sim.crash(3);
    sim.run(40);
    assert_eq!(sim.only_problem(1, Code::ClusterBelowMinimum).detail.unwrap(), "2 of 3");
    sim.start_with(2, &[1, 2], min_settings.clone(), Profile::default());
    sim.run(40);
    let not_up = sim.only_problem(1, Code::MemberNotUp);
    assert_eq!((not_up.subject, not_up.cause), (subject(2), Some(Code::ClusterBelowMinimum)));
    sim.start_with(3, &[1, 2], min_settings, Profile::default());
    assert_eq!(problems(&mut sim), []);
}

#[test]
fn joiner_leaving_before_welcome_stops_as_left() {
    let mut sim = Simulation::formed(&[1, 2]);
    sim.cut_links.insert((1, 3));
    sim.cut_links.insert((2, 3));
    sim.start(3, &[1, 2]);
    sim.with(3, |node, now| node.handle_leave(now, &address(3))).unwrap();
    assert_eq!(sim.phase(3), Phase::Stopped(StopCause::Left));
    sim.run(3);
    sim.assert_converged(&[1, 2]);
}

#[test]
fn lost_welcome_is_resent() {
    let mut sim = Simulation::formed(&[1, 2]);
    sim.start(3, &[2]);
    sim.drop_next = Some(|pdu| matches!(pdu, MembershipPdu::Welcome { .. }));
    sim.run(1);
    sim.crash(3);
    sim.start(3, &[1, 2]);
    sim.run(30);
    assert!(sim.drop_next.is_none(), "a Welcome was lost");
    sim.assert_converged(&[1, 2, 3]);
}

#[test]
fn full_cluster_prevents_first_seed_from_forming_another() {
    let mut sim = Simulation::new();
    sim.start(1, &[1, 2]);
    let from = unique(2);
    let full = MembershipPdu::InitJoinAck {
        from: from.clone(),
        cluster: ClusterId::new(9),
        admission: crate::membership::pdu::Admission::Full,
    };
    sim.with(1, |node, now| node.handle_pdu(now, &from, full));
    sim.run(60);
    assert_eq!(sim.phase(1), Phase::Joining);
    assert!(matches!(sim.events[&1][..], [ClusterEvent::JoinRefused { .. }]));
}

#[test]
fn joiner_survives_crash_of_admitting_member() {
    let mut sim = Simulation::formed(&[1, 2, 3]);
    sim.start(4, &[1, 2]);
    sim.partition(&[1, 4], &[2, 3]);
    sim.run(1);
    assert_eq!(sim.status(4, 1), Some(MemberStatus::Joining));
    sim.crash(1);
    sim.heal();
    sim.run(1);
    let known = |sim: &Simulation| sim.status(4, 2);
    assert_eq!(known(&sim), None);
    sim.run(40);
    sim.assert_converged(&[2, 3, 4]);
}

#[test]
fn node_removed_before_welcome_rejoins() {
    let mut sim = Simulation::formed(&[1, 2]);
    sim.partition(&[3], &[1, 2]);
    sim.start(3, &[1]);
    let [unrelated, seed] = [unique(9), sim.nodes[&1].own().clone()];
    sim.with(3, |node, now| node.handle_quarantined_by(now, &unrelated));
    assert_eq!(sim.phase(3), Phase::Joining, "the quarantining node is not a seed");
    sim.with(3, |node, now| node.handle_quarantined_by(now, &seed));
    assert_eq!(sim.phase(3), Phase::Stopped(StopCause::Removed));
    assert!(sim.nodes[&3].poll_renewal().is_some());
}

#[test]
fn formation_command_overrides_wait_for_former_cluster() {
    let mut sim = Simulation::formed(&[1, 2, 3, 4, 5]);
    for n in [3, 4, 5] {
        sim.crash(n);
    }
    sim.run(60);
    for n in [1, 2] {
        assert!(matches!(sim.phase(n), Phase::Stopped(_)), "the node is in the minority");
        let own = UniqueAddress::new(address(n), Uid::new(100 + u64::from(n)));
        sim.with(n, |node, now| node.handle_renewal(now, own));
    }
    sim.run(30);
    assert_eq!([sim.phase(1), sim.phase(2)], [Phase::Joining; 2]);
    // The command may go to a node that has neither the lowest address nor the first seed position.
    sim.join(2, &[2, 1]).unwrap();
    assert_eq!(sim.phase(2), Phase::Member);
    sim.run(20);
    sim.assert_converged(&[1, 2]);
}

#[test]
fn formation_command_unblocks_new_first_seed_among_rejoining_nodes() {
    let mut sim = Simulation::formed(&[1, 2, 3, 4, 5]);
    for n in [1, 3, 4, 5] {
        sim.crash(n);
    }
    sim.run(60);
    let own = UniqueAddress::new(address(2), Uid::new(102));
    sim.with(2, |node, now| node.handle_renewal(now, own));
    sim.start(1, &[1, 2]);
    sim.run(30);
    assert_eq!(sim.phase(1), Phase::Joining, "the other members may be running behind a partition");
    sim.join(1, &[1, 2]).unwrap();
    sim.run(20);
    sim.assert_converged(&[1, 2]);
}

/// Crashes a whole cluster at once, and restarts the nodes in `restarted` with members files.
pub(super) fn restarted_after_outage(members: &[u16], restarted: &[u16]) -> Simulation {
    let mut sim = Simulation::formed(members);
    let cluster = sim.nodes[&members[0]].cluster().unwrap();
    for &n in members {
        sim.crash(n);
    }
    for n in restarted {
        sim.launch(*n, settings(), Profile::default(), Box::new(KeepMajority::default()));
        let seed_list = seeds(&members[..2]);
        let former = seeds(members);
        sim.with(*n, |node, now| node.handle_remembered(now, seed_list, cluster, former)).unwrap();
    }
    sim.run(60);
    sim.assert_converged(restarted);
    assert_ne!(sim.nodes[&restarted[0]].cluster(), Some(cluster));
    sim
}

#[test]
fn member_of_former_cluster_is_reported_until_it_returns() {
    let mut sim = restarted_after_outage(&[1, 2, 3, 4], &[1, 2, 3]);
    for n in [1, 2, 3] {
        assert_eq!(sim.problems(n), [(Code::MemberMissing, subject(4))], "on node {n}");
    }
    sim.start(4, &[1, 2]);
    sim.run(20);
    assert_eq!(sim.problems(1), []);
    // A later crash is handled by the new cluster, so the node is not reported as missing again.
    sim.crash(4);
    sim.run(60);
    sim.assert_converged(&[1, 2, 3]);
    assert_eq!(sim.problems(1), []);
}

#[test]
fn undialable_former_member_is_reported_despite_incompatible_cluster() {
    use crate::membership::explain::{Island, IslandOutlook};

    let sim = restarted_after_outage(&[1, 2, 3, 4], &[1, 2, 3]);
    let mut explanation = sim.nodes[&1].explain(sim.now);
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
fn missing_member_report_expires() {
    let mut sim = restarted_after_outage(&[1, 2, 3], &[1, 2]);
    assert_eq!(sim.nodes[&1].explain(sim.now).missing.len(), 1);
    sim.run(15 * 60);
    assert_eq!(sim.nodes[&1].explain(sim.now).missing, []);
}

#[test]
fn node_refused_for_its_settings_is_reported_while_it_asks() {
    let mut sim = Simulation::formed(&[1, 2]);
    let mut other = settings();
    other.detector = DetectorSettings::Deadline { acceptable_pause: 5 * SECOND };
    sim.start_with(3, &[1, 2], other, Profile::default());
    let refused_count = |sim: &Simulation| sim.nodes[&1].explain(sim.now).turned_away.len();
    sim.run(600);
    assert_eq!(refused_count(&sim), 1);
    let refused = sim.only_problem(1, Code::MemberJoinRefused);
    assert_eq!(refused.subject, subject(3));
    assert!(refused.to_string().contains("detector pause 5s"), "{refused}");
    sim.crash(3);
    sim.run(60);
    assert_eq!(refused_count(&sim), 0);
}

#[test]
fn join_command_waits_until_all_members_are_reachable() {
    // The three commands: join a member, form a cluster unless a listed member admits the node, and
    // form a cluster with no other seed listed.
    for (initial_seeds, command_seeds) in [(&[9][..], &[1][..]), (&[9], &[4, 1]), (&[1, 2], &[4])] {
        let mut sim = Simulation::formed(&[1, 2, 3]);
        sim.partition(&[4], &[3]);
        sim.start(4, initial_seeds);
        sim.run(3);
        sim.join(4, command_seeds).unwrap();
        for _ in 0..60 {
            sim.run(1);
            assert_eq!(sim.phase(4), Phase::Joining, "command seeds: {command_seeds:?}");
        }
        let text = sim.nodes[&4].explain(sim.now).to_string();
        let missing = format!("joins once it also reaches {}", address(3));
        assert!(text.contains(&missing), "{text}");
        sim.assert_converged(&[1, 2, 3]);
        sim.heal();
        sim.run(20);
        sim.assert_converged(&[1, 2, 3, 4]);
    }
}

#[test]
fn formation_command_succeeds_once_partly_reachable_cluster_is_gone() {
    let mut sim = Simulation::formed(&[1, 2, 3]);
    sim.partition(&[4], &[3]);
    sim.start(4, &[9]);
    sim.join(4, &[4, 1]).unwrap();
    sim.run(20);
    assert_eq!(sim.phase(4), Phase::Joining);
    for n in 1..=3 {
        sim.crash(n);
    }
    sim.join(4, &[4]).unwrap();
    sim.run(10);
    sim.assert_converged(&[4]);
}

/// Simulates the loss of a whole cluster, after which all nodes except the first seed restart
/// without members files.
fn without_first_seed() -> Simulation {
    let mut sim = Simulation::new();
    for n in [2, 3, 4] {
        sim.start(n, &[1, 2]);
    }
    sim.run(60);
    assert_eq!([2, 3, 4].map(|n| sim.phase(n)), [Phase::Joining; 3]);
    sim
}

#[test]
fn formation_command_forms_cluster_without_first_seed() {
    let mut sim = without_first_seed();
    sim.join(2, &[2]).unwrap();
    sim.run(20);
    sim.assert_converged(&[2, 3, 4]);

    // A node that is not a seed reaches the others by probing its seeds.
    let mut sim = without_first_seed();
    sim.join(4, &[4]).unwrap();
    sim.run(60);
    sim.assert_converged(&[2, 3, 4]);
}

#[test]
fn formation_command_joins_existing_cluster_of_seeds() {
    let mut sim = Simulation::formed(&[1, 2]);
    sim.partition(&[3], &[1, 2]);
    sim.start(3, &[1, 2]);
    sim.run(3);
    sim.heal();
    sim.join(3, &[3]).unwrap();
    sim.run(10);
    sim.assert_converged(&[1, 2, 3]);
    assert_eq!(sim.island_events(1) + sim.island_events(2), 0);
}

#[test]
fn formation_command_overrides_recently_seen_cluster() {
    let mut sim = Simulation::formed(&[1, 2]);
    sim.crash(1);
    sim.drop_next = Some(|pdu| matches!(pdu, MembershipPdu::Welcome { .. }));
    sim.start(1, &[1, 2]);
    sim.crash(2);
    sim.run(30);
    assert_eq!(sim.phase(1), Phase::Joining, "the cluster may be back soon");
    sim.join(1, &[1]).unwrap();
    sim.run(10);
    sim.assert_converged(&[1]);
}

#[test]
fn mistyped_seed_is_harmless_and_replaced_by_next_command() {
    let mut sim = without_first_seed();
    sim.partition(&[2], &[3, 4]);
    sim.join(3, &[9]).unwrap();
    assert_eq!(
        sim.join(3, &[9]),
        Err(JoinError::AlreadyJoining),
        "the command repeats the previous command"
    );
    sim.join(4, &[9]).unwrap();
    sim.join(4, &[4]).unwrap();
    sim.run(10);
    assert_eq!(sim.phase(4), Phase::Member);
    sim.join(3, &[4]).unwrap();
    let text = sim.nodes[&3].explain(sim.now).to_string();
    assert!(!text.contains(address(9).as_str()), "{text}");
    sim.run(10);
    assert_eq!(sim.phase(3), Phase::Member);

    // The mistyped seed is never corrected. The first seed starts late and is also given a wrong
    // seed.
    let mut sim = without_first_seed();
    sim.join(3, &[9]).unwrap();
    sim.start(1, &[1, 2, 5]);
    sim.join(1, &[9]).unwrap();
    sim.run(20);
    sim.assert_converged(&[1, 2, 3, 4]);
}

#[test]
fn former_members_reform_cluster_despite_wrong_seed_command() {
    let mut sim = Simulation::formed(&[1, 2, 3, 4, 5]);
    let cluster = sim.nodes[&1].cluster().unwrap();
    for n in 1..=5 {
        sim.crash(n);
    }
    for n in [3, 4, 5] {
        sim.launch(n, settings(), Profile::default(), Box::new(KeepMajority::default()));
        let seed_list = seeds(&[1, 2]);
        let former = seeds(&[1, 2, 3, 4, 5]);
        sim.with(n, |node, now| node.handle_remembered(now, seed_list, cluster, former)).unwrap();
        sim.join(n, &[9]).unwrap();
    }
    sim.run(60);
    sim.assert_converged(&[3, 4, 5]);
}

#[test]
fn restarted_leaver_does_not_count_recently_downed_member() {
    let mut sim = Simulation::formed(&[1, 2, 3]);
    let cluster = sim.nodes[&1].cluster().unwrap();
    sim.with(1, |node, now| node.handle_leave(now, &address(1))).unwrap();
    sim.run(5);
    sim.partition(&[2], &[1, 3]);
    sim.finish_handoffs();
    assert_eq!(sim.phase(1), Phase::Stopped(StopCause::Left));
    assert_eq!(sim.status(1, 3), Some(MemberStatus::Exiting));
    sim.launch(1, settings(), Profile::default(), Box::new(KeepMajority::default()));
    let all = seeds(&[1, 2, 3]);
    sim.with(1, |node, now| node.handle_remembered(now, all.clone(), cluster, all)).unwrap();
    sim.run(90);
    let phases = [Phase::Joining, Phase::Member, Phase::Stopped(StopCause::Downed)];
    assert_eq!([1, 2, 3].map(|n| sim.phase(n)), phases);
}

#[test]
fn member_keeps_probing_configured_seeds_after_wrong_seed_command() {
    let mut sim = Simulation::new();
    sim.partition(&[1], &[2]);
    sim.start(1, &[1, 2]);
    sim.start(2, &[2, 1]);
    sim.run(20);
    assert_eq!([sim.phase(1), sim.phase(2)], [Phase::Member; 2]);
    for n in [1, 2] {
        sim.with(n, |node, now| node.handle_join_as_member(now, seeds(&[9]))).unwrap();
    }
    sim.heal();
    sim.run(60);
    assert!(sim.island_events(1) + sim.island_events(2) > 0);
}

#[test]
fn resumed_node_does_not_dissolve_replacement_cluster() {
    let mut sim = Simulation::formed(&[1, 2, 3, 4, 5]);
    sim.paused.insert(5);
    for n in 1..=4 {
        sim.with(n, |node, now| node.handle_down(now, &address(n)).unwrap());
    }
    for n in 1..=4 {
        sim.run(10);
        assert!(matches!(sim.phase(n), Phase::Stopped(_)));
    }
    for n in 1..=4 {
        let own = UniqueAddress::new(address(n), Uid::new(100 + u64::from(n)));
        sim.with(n, |node, now| node.handle_renewal(now, own));
    }
    sim.run(60);
    sim.assert_converged(&[1, 2, 3, 4]);
    let formed = sim.nodes[&1].cluster();
    sim.resume(5);
    for _ in 0..40 {
        sim.run(1);
        for n in 1..=4 {
            assert_eq!(sim.nodes[&n].cluster(), formed, "node {n}");
            assert_eq!(sim.phase(n), Phase::Member);
        }
    }
}

#[test]
fn stale_members_file_does_not_count_losers_of_later_partition() {
    for (crashed, losers) in [(&[5][..], &[3, 4][..]), (&[4, 5], &[3])] {
        let mut sim = Simulation::formed(&[1, 2, 3, 4, 5]);
        let cluster = sim.nodes[&1].cluster().unwrap();
        for &n in crashed {
            sim.crash(n);
        }
        sim.run(60);
        sim.partition(&[1, 2], &[3, 4, 5]);
        sim.run(60);
        for n in losers {
            let own = UniqueAddress::new(address(*n), Uid::new(100 + u64::from(*n)));
            sim.with(*n, |node, now| node.handle_renewal(now, own));
        }
        for n in crashed {
            sim.launch(*n, settings(), Profile::default(), Box::new(KeepMajority::default()));
            let seed_list = seeds(&[1, 2, 3]);
            let former = seeds(&[1, 2, 3, 4, 5]);
            sim.with(*n, |node, now| node.handle_remembered(now, seed_list, cluster, former))
                .unwrap();
        }
        sim.run(120);
        sim.assert_converged(&[1, 2]);
        assert_eq!([3, 4, 5].map(|n| sim.phase(n)), [Phase::Joining; 3], "{crashed:?}");
        sim.heal();
        sim.run(60);
        sim.assert_converged(&[1, 2, 3, 4, 5]);
    }
}

#[test]
fn formation_command_is_consumed_by_admission_offer() {
    for was_member in [true, false] {
        let mut sim = Simulation::formed(if was_member { &[1, 2, 3, 4] } else { &[1, 2, 3] });
        sim.partition(&[4], &[1, 2, 3]);
        if !was_member {
            sim.start(4, &[1, 2]);
        }
        run_with_rejoins(&mut sim, &[4], 60);
        sim.heal();
        sim.partition(&[4], &[1]);
        sim.join(4, &[4]).unwrap();
        sim.run(20);
        sim.partition(&[4], &[1, 2, 3]);
        sim.run(600);
        assert_eq!(sim.phase(4), Phase::Joining, "was a member: {was_member}");
        sim.join(4, &[4]).expect("a consumed command can be repeated");
        sim.run(10);
        sim.assert_converged(&[4]);
    }
}

#[test]
fn formation_command_is_cancelled_by_next_command_or_rejoin() {
    for is_quarantined in [false, true] {
        let mut sim = Simulation::formed(&[1, 2, 3, 4, 5]);
        sim.partition(&[1], &[2, 3, 4, 5]);
        run_with_rejoins(&mut sim, &[1], 60);
        sim.join(1, &[1]).unwrap();
        if is_quarantined {
            sim.with(1, |node, now| node.handle_shut_out(now, &address(2)))
        } else {
            sim.join(1, &[3]).unwrap()
        }
        run_with_rejoins(&mut sim, &[1], 600);
        assert_eq!(sim.phase(1), Phase::Joining, "quarantined: {is_quarantined}");
    }
}

#[test]
fn downed_node_does_not_count_peer_whose_members_file_omits_it() {
    let mut sim = Simulation::formed(&[1, 2, 3, 4, 5]);
    let cluster = sim.nodes[&1].cluster().unwrap();
    sim.partition(&[1, 2, 3], &[4, 5]);
    run_with_rejoins(&mut sim, &[4, 5], 60);
    sim.crash(3);
    sim.heal();
    sim.partition(&[1, 2], &[3, 4, 5]);
    sim.launch(3, settings(), Profile::default(), Box::new(KeepMajority::default()));
    let seed_list = seeds(&[1, 2]);
    let former = seeds(&[1, 2, 3]);
    sim.with(3, |node, now| node.handle_remembered(now, seed_list, cluster, former)).unwrap();
    sim.run(120);
    sim.assert_converged(&[1, 2]);
    assert_eq!([3, 4, 5].map(|n| sim.phase(n)), [Phase::Joining; 3]);
    sim.heal();
    sim.run(60);
    sim.assert_converged(&[1, 2, 3, 4, 5]);
}

#[test]
fn stopped_node_counts_members_that_stopped_later() {
    let mut sim = Simulation::new();
    for n in [3, 4, 5] {
        sim.launch(n, settings(), Profile::default(), Box::new(KeepMajority::default()));
        let seed_list = seeds(&[1, 2]);
        let former = (1..=n).map(address).collect();
        let cluster = ClusterId::new(7);
        sim.with(n, |node, now| node.handle_remembered(now, seed_list, cluster, former)).unwrap();
    }
    sim.run(60);
    sim.assert_converged(&[3, 4, 5]);
}

#[test]
fn unfinished_leavers_count_toward_replacement_cluster() {
    for (deadline, pause) in [(2, 0), (2, 1), (7, 0), (7, 2)] {
        let mut sim = Simulation::formed(&[1, 2, 3, 4, 5]);
        let cluster = sim.nodes[&1].cluster().unwrap();
        sim.crash(5);
        for n in 1..=3 {
            sim.with(n, |node, now| node.handle_leave(now, &address(n))).unwrap();
        }
        sim.run(deadline);
        for gone in [2, 3] {
            let node = sim.nodes[&gone].own().clone();
            sim.crash(gone);
            sim.with(1, |last, now| last.handle_goodbye(now, &node));
            sim.run(pause);
        }
        sim.crash(1);
        run_with_rejoins(&mut sim, &[4], 60);
        sim.partition(&[1, 4], &[2, 3, 5]);
        for n in [1, 2, 3, 5] {
            sim.launch(n, settings(), Profile::default(), Box::new(KeepMajority::default()));
            let seed_list = seeds(&[1, 2]);
            let former = seeds(&[1, 2, 3, 4, 5]);
            sim.with(n, |node, now| node.handle_remembered(now, seed_list, cluster, former))
                .unwrap();
        }
        sim.run(120);
        sim.assert_converged(&[2, 3, 5]);
        assert_eq!([1, 4].map(|n| sim.phase(n)), [Phase::Joining; 2], "{deadline} s, {pause} s");
        sim.heal();
        sim.run(60);
        sim.assert_converged(&[1, 2, 3, 4, 5]);
    }
}

#[test]
fn former_members_briefly_wait_for_seed_outside_former_cluster() {
    let mut sim = Simulation::formed(&[1, 2]);
    let cluster = sim.nodes[&1].cluster().unwrap();
    for n in 1..=2 {
        sim.crash(n);
    }
    sim.start(3, &[3]);
    sim.partition(&[1, 2], &[3]);
    for n in [1, 2] {
        sim.launch(n, settings(), Profile::default(), Box::new(KeepMajority::default()));
        let seed_list = seeds(&[1, 2, 3]);
        let former = seeds(&[1, 2]);
        sim.with(n, |node, now| node.handle_remembered(now, seed_list, cluster, former)).unwrap();
    }
    sim.run(1);
    assert_eq!([1, 2].map(|n| sim.phase(n)), [Phase::Joining; 2]);
    sim.heal();
    sim.run(20);
    sim.assert_converged(&[1, 2, 3]);
}

#[test]
fn sequentially_stopped_nodes_form_one_cluster_in_any_reply_order() {
    let mut sim = Simulation::formed(&[1, 2, 3]);
    let cluster = sim.nodes[&1].cluster().unwrap();
    for n in 1..=3 {
        sim.crash(n);
    }
    sim.partition(&[1], &[2, 3]);
    for (n, former) in [(3, &[2, 3][..]), (2, &[2, 3]), (1, &[1, 2, 3])] {
        sim.launch(n, settings(), Profile::default(), Box::new(KeepMajority::default()));
        let seed_list = seeds(&[1, 2, 3]);
        let former = seeds(former);
        sim.with(n, |node, now| node.handle_remembered(now, seed_list, cluster, former)).unwrap();
    }
    sim.run(1);
    assert_eq!(sim.phase(2), Phase::Joining, "node 1 may count node 2 toward its own cluster");
    sim.heal();
    sim.run(20);
    sim.assert_converged(&[1, 2, 3]);
}

#[test]
fn paused_first_seed_retries_seeds_before_forming() {
    let mut sim = Simulation::formed(&[2, 3]);
    sim.partition(&[1], &[2, 3]);
    sim.start(1, &[1, 2]);
    sim.paused.insert(1);
    sim.heal();
    sim.run(25);
    sim.resume(1);
    assert_eq!(sim.nodes[&1].cluster(), sim.nodes[&2].cluster());
}

#[test]
fn first_seed_forms_cluster_when_time_advances_in_one_step() {
    let mut sim = Simulation::formed(&[3]);
    sim.start(1, &[1, 2]);
    let later = sim.now + std::time::Duration::from_secs(60);
    sim.node(1).handle_timeout(later);
    assert!(sim.nodes[&1].cluster().is_some());
}
