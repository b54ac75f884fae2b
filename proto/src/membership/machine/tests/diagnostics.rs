//! Tests of the diagnostics reported during partitions and failed joins.

use super::{
    Address, DetectorSettings, KeepMajority, Phase, Profile, SECOND, Simulation, Uid,
    UniqueAddress, address, seeds, settings, singleton_on, subject, unique,
};
use crate::diagnostic::{Code, Subject, lines};
use crate::link_error::{LinkError, LinkErrorKind};
use crate::membership::downing::{Cause, Decision, StaticQuorum};
use crate::membership::explain::{Forecast, Island, IslandOutlook, SilentSeed};
use crate::membership::pdu::MembershipPdu;
use crate::membership::settings::Islands;
use crate::membership::summary::{ClusterSummary, Stance};

/// Runs long enough for failures to be detected, but not downed. Asserts that each observer then
/// reports exactly these subjects, on one line.
#[track_caller]
fn assert_one_line(sim: &mut Simulation, observers: &[u16], code: Code, subjects: &[u16]) {
    sim.run(8);
    let expected = Vec::from_iter(subjects.iter().map(|n| (code, subject(*n))));
    for n in observers {
        assert_eq!(sim.problems(*n), expected, "on node {n}");
        assert_eq!(lines(&sim.diagnostics(*n)).len(), 1, "on node {n}");
    }
}

#[test]
fn broken_link_is_reported_identically_by_all_members() {
    let mut sim = Simulation::formed(&[1, 2, 3, 4, 5]);
    sim.partition(&[2], &[4]);
    assert_one_line(&mut sim, &[1, 2, 3, 4, 5], Code::MemberUnreachable, &[2]);
}

#[test]
fn sole_observer_of_failures_is_reported_as_isolated() {
    let mut sim = Simulation::formed(&[1, 2, 3, 4, 5]);
    sim.cut_links.extend([1, 2, 5].map(|healthy| (healthy, 4)));
    assert_one_line(&mut sim, &[1, 2, 3, 4, 5], Code::MemberIsolated, &[4]);
}

#[test]
fn members_that_crash_together_share_one_line() {
    for crashed in [vec![4], vec![3, 4], vec![3, 4, 5], vec![2, 3, 4, 5]] {
        let mut sim = Simulation::formed(&[1, 2, 3, 4, 5]);
        for &n in &crashed {
            sim.crash(n);
        }
        assert_one_line(&mut sim, &[1], Code::MemberUnreachable, &crashed);
    }
}

#[test]
fn refusal_names_node_that_is_still_member() {
    let mut sim = Simulation::formed(&[1, 2, 3]);
    let mut other = settings();
    other.detector = DetectorSettings::Deadline { acceptable_pause: 5 * SECOND };
    sim.start_with(4, &[1, 2], other.clone(), Profile::default());
    sim.run(10);
    let refusing = |sim: &Simulation| {
        let (by, _) = sim.nodes[&4].explain(sim.now).refused.unwrap();
        [1, 2].into_iter().find(|n| address(*n) == *by.address()).unwrap()
    };
    let first = refusing(&sim);
    // The refusing member restarts with the joiner's settings, and is then refused as well.
    sim.crash(first);
    sim.start_with(first, &[1, 2], other, Profile::default());
    sim.run(60);
    assert_eq!(refusing(&sim), 3 - first);
}

/// Simulates a minute of non-membership traffic between each pair of nodes.
fn exchange_traffic(sim: &mut Simulation, pairs: &[[u16; 2]]) {
    for _ in 0..60 {
        for [one, other] in pairs {
            sim.send_other_traffic(*one, *other);
            sim.send_other_traffic(*other, *one);
        }
        sim.run(1);
    }
}

#[test]
fn linked_clusters_without_common_seed_report_each_other_and_stay_apart() {
    for (islands, count) in [(Islands::Reunite, 1), (Islands::KeepApart, 0)] {
        let mut sim = Simulation::new();
        for (n, seed) in [(1, 1), (2, 1), (3, 3), (4, 3)] {
            let mut settings = settings();
            settings.islands = islands;
            sim.start_with(n, &[seed], settings, Profile::default());
        }
        sim.run(20);
        exchange_traffic(&mut sim, &[[2, 4]]);
        for (n, other) in [(2, 4), (4, 2)] {
            assert_eq!(sim.problems(n), vec![(Code::ClusterSeparate, subject(other)); count]);
        }
        sim.assert_converged(&[1, 2]);
        sim.assert_converged(&[3, 4]);
    }
}

#[test]
fn traffic_from_idle_node_causes_no_diagnostics() {
    let mut sim = Simulation::formed(&[1, 2]);
    let strategy = Box::new(KeepMajority::default());
    sim.launch(3, settings(), Profile::default(), strategy);
    exchange_traffic(&mut sim, &[[1, 3]]);
    assert_eq!(sim.phase(3), Phase::Idle);
    for n in [1, 3] {
        let explanation = sim.nodes[&n].explain(sim.now);
        assert_eq!(explanation.problems(), [""; 0]);
        assert_eq!(explanation.refusals.iter().count(), 0, "{explanation}");
    }
}

#[test]
fn member_back_on_other_port_after_outage_is_not_missing() {
    let mut sim = super::joining::restarted_after_outage(&[1, 2, 3, 4, 5], &[1, 2, 3]);
    let missing = |sim: &Simulation| sim.nodes[&1].explain(sim.now).missing.len();
    assert_eq!(missing(&sim), 2);
    for (n, remaining) in [(6, 1), (7, 0)] {
        sim.start(n, &[1, 2]);
        sim.run(20);
        assert_eq!(missing(&sim), remaining, "each newcomer replaces one missing member");
    }
}

#[test]
fn cluster_formed_by_command_reports_missing_members_immediately() {
    let mut sim = Simulation::formed(&[1, 2, 3, 4, 5]);
    sim.partition(&[1, 2], &[3, 4, 5]);
    run_with_rejoins(&mut sim, &[1, 2], 40);
    sim.join(2, &[2]).unwrap();
    sim.run(1);
    assert_eq!(sim.phase(2), Phase::Member);
    let missing = sim.nodes[&2].explain(sim.now).missing;
    assert_eq!(Vec::from_iter(missing.into_iter().map(|entry| entry.node)), seeds(&[3, 4, 5]));
}

/// Advances time, and makes any of `nodes` rejoin when its rejoin is due, as the driver would.
pub(super) fn run_with_rejoins(sim: &mut Simulation, nodes: &[u16], seconds: u64) {
    for _ in 0..seconds {
        sim.run(1);
        for n in nodes {
            let now = sim.now;
            if sim.nodes[n].poll_renewal().is_some_and(|at| at <= now) {
                sim.incarnations += 1;
                let own = UniqueAddress::new(address(*n), Uid::new(sim.incarnations));
                sim.with(*n, |node, now| node.handle_renewal(now, own));
            }
        }
    }
}

#[test]
fn member_moved_before_outage_is_not_missing_at_old_port() {
    for (downtime, uptime) in [(0, 1), (1, 5), (3, 1), (8, 1), (8, 5)] {
        let mut sim = Simulation::formed(&[1, 2, 3, 4, 5]);
        let cluster = sim.nodes[&1].cluster().unwrap();
        sim.crash(4);
        sim.run(downtime);
        sim.start(6, &[1, 2]);
        sim.run(uptime);
        for n in [1, 2, 3] {
            sim.crash(n);
        }
        for n in [1, 2, 3] {
            sim.launch(n, settings(), Profile::default(), Box::new(KeepMajority::default()));
            let seed = seeds(&[1, 2]);
            let former = seeds(&[1, 2, 3, 4, 5]);
            sim.with(n, |node, now| node.handle_remembered(now, seed, cluster, former)).unwrap();
        }
        run_with_rejoins(&mut sim, &[1, 2, 3, 5, 6], 120);
        sim.assert_converged(&[1, 2, 3, 5, 6]);
        for n in [1, 2, 3, 5, 6] {
            let missing = sim.nodes[&n].explain(sim.now).missing;
            assert_eq!(missing, [], "as node {n} sees it, {downtime} s and {uptime} s");
        }
    }
}

#[test]
fn unreachable_member_suppresses_diagnostic_of_its_singleton() {
    let mut sim = Simulation::formed(&[1, 2, 3]);
    sim.crash(3);
    sim.run(8);
    for (host, count) in [(3, 1), (2, 2)] {
        let mut explanation = sim.nodes[&1].explain(sim.now);
        explanation.report(singleton_on(host));
        let all = explanation.diagnostics();
        assert_eq!((all[0].code, all.len()), (Code::MemberUnreachable, count), "{all:#?}");
    }
}

#[test]
fn unreachable_seed_is_reported_unless_it_was_a_member() {
    let start = |sim: &mut Simulation, n: u16| {
        let mut settings = settings();
        settings.tombstone_age = 600 * SECOND;
        sim.start_with(n, &[1, 2, 4], settings, Profile::default());
    };
    let mut sim = Simulation::new();
    for n in [1, 2, 3] {
        start(&mut sim, n);
    }
    sim.run(30);
    sim.assert_converged(&[1, 2, 3]);
    for n in [1, 2, 3] {
        assert_eq!(sim.nodes[&n].seeds_elsewhere(), seeds(&[4]), "as node {n} sees it");
    }
    let mut explanation = sim.nodes[&1].explain(sim.now);
    explanation.unheard = vec![SilentSeed { address: address(4), why: "refused".to_owned() }];
    let mut messages = Vec::new();
    for (kind, cause) in
        [(LinkErrorKind::Connect, Code::LinkConnect), (LinkErrorKind::Refused, Code::LinkRefused)]
    {
        explanation.link_errors.insert(address(4), LinkError::new(kind, "test reason"));
        let [seed] = &explanation.diagnostics()[..] else { panic!("{explanation}") };
        assert_eq!((seed.code, &seed.subject), (Code::SeedUnreachable, &subject(4)));
        assert_eq!((seed.cause, seed.detail.as_deref()), (Some(cause), Some("test reason")));
        messages.push(seed.message.clone());
    }
    assert_ne!(messages[0], messages[1], "a seed that refuses links is known to be running");

    start(&mut sim, 4);
    sim.run(60);
    sim.crash(4);
    for time in [60, 1_200] {
        sim.run(time);
        sim.assert_converged(&[1, 2, 3]);
        assert_eq!(sim.nodes[&1].seeds_elsewhere(), [], "the seed was a member");
    }
}

#[test]
fn mistyped_command_seed_is_not_reported_after_join() {
    let mut sim = Simulation::new();
    sim.start(2, &[1]);
    sim.with(2, |node, now| node.handle_join(now, seeds(&[9]))).unwrap();
    sim.start(1, &[1]);
    sim.run(30);
    sim.assert_converged(&[1, 2]);
    assert_eq!(sim.nodes[&2].seeds_elsewhere(), []);
}

#[test]
fn member_listed_under_two_schemes_is_not_reported_as_absent_seed() {
    let mut sim = Simulation::formed(&[1, 2, 3]);
    let both_schemes = |n: u16| [address(n), Address::new("tls", "Test", "node", n).unwrap()];
    let listed = [both_schemes(2), both_schemes(4)].concat();
    sim.with(1, |node, now| node.handle_seeds(now, listed, Vec::new()));
    assert_eq!(sim.nodes[&1].seeds_elsewhere(), both_schemes(4));
}

#[test]
fn rejoining_node_does_not_report_seed_name_as_missing() {
    let mut sim = Simulation::formed(&[1, 2, 3]);
    let name = Address::new("mem", "Test", "everybody", 1).unwrap();
    sim.with(3, |node, now| node.handle_seeds(now, [1, 2, 3].map(address).into(), vec![name]));
    sim.partition(&[1, 2], &[3]);
    sim.run(40);
    super::restarting::rejoin_due_nodes(&mut sim, 0);
    let message = sim.only_problem(3, Code::NodeNotJoined).message;
    assert!(
        message.contains("was previously a member") && !message.contains("everybody"),
        "{message}"
    );
}

#[test]
fn lost_seed_is_reported_after_rolling_restart() {
    let mut sim = Simulation::formed(&[1, 2, 3, 4]);
    sim.crash(1);
    sim.run(40);
    sim.assert_converged(&[2, 3, 4]);
    assert_eq!(sim.nodes[&2].seeds_elsewhere(), [], "node 2 knows that the seed was downed");
    for n in [2, 3, 4] {
        sim.with(n, |node, now| node.handle_leave(now, &address(n))).unwrap();
        sim.run(4);
        sim.with(n, |node, now| node.handle_exit_done(now));
        sim.crash(n);
        sim.run(4);
        sim.start(n, &[1, 2]);
        sim.run(20);
    }
    sim.assert_converged(&[2, 3, 4]);
    for n in [2, 3, 4] {
        assert_eq!(sim.nodes[&n].seeds_elsewhere(), seeds(&[1]), "as node {n} sees it");
    }
}

#[test]
fn overdue_merge_is_reported() {
    let mut sim = Simulation::formed(&[1, 2]);
    sim.start(3, &[3]);
    let other = sim.nodes[&3].cluster().unwrap();
    let mut explanation = sim.nodes[&1].explain(sim.now);
    let island = |known_for| Island {
        contacts: Vec::new(),
        is_sought: true,
        speakers: None,
        cluster: other,
        member: unique(3),
        members: Some(1),
        outlook: IslandOutlook::Reuniting,
        known_for,
    };
    explanation.islands = vec![island(10 * SECOND)];
    assert_eq!(explanation.problems(), [""; 0]);
    explanation.islands = vec![island(100 * SECOND)];
    let [separate] = &explanation.diagnostics()[..] else { panic!("{explanation}") };
    assert_eq!((separate.code, &separate.subject), (Code::ClusterSeparate, &subject(3)));
    assert!(!separate.message.contains("about to become one"), "{separate}");
}

#[test]
fn seed_that_left_is_not_reported_after_rejoin() {
    let mut sim = Simulation::formed(&[1, 2, 3, 4]);
    sim.with(1, |node, now| node.handle_leave(now, &address(1))).unwrap();
    sim.run(4);
    sim.finish_handoffs();
    sim.run(10);
    sim.crash(1);
    sim.with(2, |node, now| node.handle_down(now, &address(4))).unwrap();
    run_with_rejoins(&mut sim, &[4], 60);
    sim.assert_converged(&[2, 3, 4]);
    assert_eq!(sim.nodes[&4].seeds_elsewhere(), []);
}

#[test]
fn seed_that_left_is_not_reported_by_previously_restarted_node() {
    let mut sim = super::joining::restarted_after_outage(&[1, 2], &[1, 2]);
    sim.with(2, |node, now| node.handle_leave(now, &address(2))).unwrap();
    sim.run(4);
    sim.finish_handoffs();
    sim.run(10);
    sim.assert_converged(&[1]);
    assert_eq!(sim.nodes[&1].seeds_elsewhere(), []);
}

#[test]
fn refused_node_that_forms_its_own_cluster_is_reported_once() {
    let mut sim = Simulation::formed(&[1, 2]);
    let mut other = settings();
    other.detector = DetectorSettings::Deadline { acceptable_pause: 5 * SECOND };
    sim.start_with(3, &[1, 2], other, Profile::default());
    sim.run(10);
    sim.join(3, &[3]).unwrap();
    sim.run(20);
    assert_eq!(sim.problems(1), [(Code::ClusterSeparate, subject(3))]);
}

#[test]
fn refusal_expires_when_no_member_repeats_it() {
    let mut sim = Simulation::formed(&[1, 2]);
    let mut other = settings();
    other.detector = DetectorSettings::Deadline { acceptable_pause: 5 * SECOND };
    sim.start_with(3, &[1, 2], other, Profile::default());
    sim.run(60);
    assert!(sim.nodes[&3].explain(sim.now).refused.is_some());
    for n in 1..=2 {
        sim.crash(n);
    }
    sim.run(15);
    assert_eq!(sim.nodes[&3].explain(sim.now).refused, None);
}

#[test]
fn idle_peer_receives_no_discovery_heartbeat() {
    let mut sim = Simulation::formed(&[1]);
    sim.start(2, &[2]);
    sim.send_other_traffic(2, 1);
    sim.run(15);
    assert_eq!(sim.island_events(1), 0);
}

#[test]
fn fragile_quorum_is_reported_despite_members_without_its_role() {
    let mut sim = Simulation::new();
    for (n, role, is_fragile) in
        [(1, "db", false), (2, "db", true), (3, "web", true), (4, "db", false)]
    {
        let quorum = StaticQuorum::new(2.try_into().unwrap()).with_role("db");
        let profile = Profile::default().with_roles([role.parse().unwrap()]).unwrap();
        sim.launch(n, settings(), profile, Box::new(quorum));
        sim.join(n, &[1]).unwrap();
        sim.run(15);
        let expected = is_fragile.then(|| (Code::ClusterFragile, Subject::cluster()));
        assert_eq!(sim.problems(1), Vec::from_iter(expected), "after node {n} has joined");
    }
}

/// Restarts a node with a members file listing `former`. Nodes 1 to 3 are the seeds.
fn start_with_members_file(
    sim: &mut Simulation,
    n: u16,
    former: &[u16],
    node_settings: super::ClusterSettings,
) {
    let cluster = sim.nodes[&n].cluster().unwrap();
    let former = seeds(former);
    sim.launch(n, node_settings, Profile::default(), Box::new(KeepMajority::default()));
    sim.with(n, |node, now| node.handle_remembered(now, seeds(&[1, 2, 3]), cluster, former))
        .unwrap();
}

#[test]
fn refused_node_names_awaited_seeds_once_the_refusal_ends() {
    let mut sim = Simulation::formed(&[1, 2, 3, 4, 5]);
    let mut other = settings();
    other.heartbeat.interval *= 2;
    for n in [5, 4, 3] {
        start_with_members_file(&mut sim, n, &[1, 2, 3, 4, 5], other.clone());
        sim.run(20);
    }
    sim.crash(1);
    sim.run(6);
    let message = |sim: &Simulation| sim.only_problem(5, Code::NodeNotJoined).message;
    assert_eq!(sim.diagnostics(5)[0].cause, Some(Code::MemberJoinRefused));
    assert!(
        !message(&sim).contains("all seeds"),
        "the refusal is already the reason: {}",
        message(&sim)
    );
    start_with_members_file(&mut sim, 2, &[1, 2], other);
    sim.run(60);
    let expected =
        format!("all seeds must report that they are in no cluster (waiting for: {})", address(1));
    assert!(message(&sim).contains(&expected), "{}", message(&sim));
}

#[test]
fn refusing_seed_stops_blocking_majority_once_it_is_non_member() {
    for incompatible in [1, 3] {
        let mut sim = Simulation::formed(&[1, 2, 3, 4, 5]);
        let mut other = settings();
        let rest = Vec::from_iter((1..=5).filter(|n| *n != incompatible));
        other.heartbeat.interval *= 2;
        sim.paused.extend(&rest);
        for n in &rest {
            sim.paused.remove(n);
            start_with_members_file(&mut sim, *n, &[1, 2, 3, 4, 5], other.clone());
        }
        sim.run(2);
        start_with_members_file(&mut sim, incompatible, &[1, 2, 3, 4, 5], settings());
        sim.run(60);
        sim.assert_converged(&rest);
    }
}

#[test]
fn node_waiting_to_form_cluster_reports_remaining_time() {
    let mut sim = Simulation::formed(&[1, 2, 3, 4, 5]);
    sim.paused.extend(1..=5);
    for n in [3, 4, 5] {
        sim.paused.remove(&n);
        start_with_members_file(&mut sim, n, &[1, 2, 3, 4, 5], settings());
    }
    sim.run(2);
    let message = sim.only_problem(4, Code::NodeNotJoined).message;
    assert!(
        message.contains("enough nodes are present: this node forms a cluster in 1"),
        "{message}"
    );
}

#[test]
fn responsive_nodes_explain_why_formation_is_delayed() {
    let mut sim = Simulation::formed(&[1, 2, 3, 4, 5]);
    sim.paused.extend(1..=5);
    for n in [3, 4, 5] {
        sim.paused.remove(&n);
        start_with_members_file(&mut sim, n, &[1, 2, 3, 4, 5], settings());
    }
    // Simulate a summary from a node that has resumed after a pause and does not yet know that its
    // cluster has ended.
    let from = sim.nodes[&2].own().clone();
    let cluster = sim.nodes[&2].cluster().unwrap();
    let contacts = vec![address(2)];
    let summary =
        ClusterSummary { cluster, speaker: from.clone(), size: 5, contacts, stance: Stance::Ready };
    for n in [3, 4, 5] {
        sim.inject(n, &MembershipPdu::Card { from: from.clone(), card: summary.clone() });
    }
    sim.paused.remove(&1);
    sim.start(1, &[1, 3]);
    sim.run(5);
    let message = |n| sim.only_problem(n, Code::NodeNotJoined).message;
    assert!(
        message(3).contains("may still be running, so formation is delayed for"),
        "{}",
        message(3)
    );
    assert!(message(1).contains(&format!("also in no cluster ({})", address(3))), "{}", message(1));
    sim.run(30);
    sim.assert_converged(&[1, 3, 4, 5]);
}

#[test]
fn other_cluster_is_not_reported_after_its_member_joins_and_leaves() {
    let mut sim = Simulation::formed(&[1, 2, 3]);
    let mut other = settings();
    other.heartbeat.interval *= 2;
    sim.start_with(5, &[5], other, Profile::default());
    sim.run(2);
    sim.with(1, |node, now| node.handle_join_as_member(now, vec![address(5)])).unwrap();
    sim.run(1);
    let islands = |sim: &Simulation| sim.nodes[&1].explain(sim.now).islands.len();
    assert_eq!(islands(&sim), 1);
    sim.start(5, &[1]);
    sim.run(3);
    sim.with(5, |node, now| node.handle_leave(now, &address(5))).unwrap();
    for _ in 0..30 {
        sim.run(1);
        sim.finish_handoffs();
        assert_eq!(islands(&sim), 0);
    }
    sim.assert_converged(&[1, 2, 3]);
}

#[test]
fn remedy_is_not_truncated_from_long_diagnostic() {
    let mut sim = Simulation::new();
    sim.start(2, &[1]);
    let mut explanation = sim.nodes[&2].explain(sim.now);
    let silent = |n| SilentSeed { address: address(n), why: n.to_string().repeat(200) };
    explanation.silent = Vec::from_iter((3..=9).map(silent));
    let message = explanation.problems().concat();
    assert!(message.ends_with("tell one node to `join` with its own address"), "{message}");
}

#[test]
fn waiting_node_reports_that_downed_member_is_not_counted() {
    let mut sim = Simulation::formed(&[1, 2, 3, 4, 5]);
    sim.partition(&[1, 2, 3, 4], &[5]);
    sim.run(16);
    assert_eq!(sim.status(5, 3), Some(super::MemberStatus::Down));
    sim.crash(1);
    sim.crash(2);
    for second in 0..60 {
        if second == 30 {
            sim.heal();
        }
        sim.run(1);
        super::restarting::rejoin_due_nodes(&mut sim, 0);
    }
    assert_eq!(sim.phase(3), Phase::Joining);
    let message = sim.only_problem(3, Code::NodeNotJoined).message;
    let line = format!(
        "this node does not count {} toward forming a cluster: not a member when the former \
         cluster ended",
        address(5)
    );
    assert!(message.contains(&line), "{message}");
}

#[test]
fn waiting_node_reports_that_it_does_not_count_itself() {
    let mut sim = Simulation::formed(&[1, 2, 3, 4, 5]);
    sim.partition(&[1, 2], &[3, 4, 5]);
    sim.run(7);
    for nodes in [&[4, 2][..], &[5]] {
        for n in nodes {
            sim.with(*n, |node, now| node.handle_down(now, &address(*n)).unwrap());
        }
        sim.run(1);
    }
    for n in [1, 3] {
        sim.crash(n);
    }
    sim.heal();
    for _ in 0..40 {
        sim.run(1);
        super::restarting::rejoin_due_nodes(&mut sim, 0);
    }
    for n in [2, 4, 5] {
        let message = sim.only_problem(n, Code::NodeNotJoined).message;
        assert!(
            sim.phase(n) == Phase::Joining && message.contains("does not count"),
            "{n}: {message}"
        );
    }
}

#[test]
fn exiting_member_keeps_own_report_after_other_observers_are_downed() {
    let mut sim = Simulation::formed(&[1, 2, 3, 4, 5]);
    sim.with(3, |node, now| node.handle_leave(now, &address(3)).unwrap());
    sim.run(3);
    assert_eq!(sim.phase(3), Phase::Exiting);
    // The crash of node 5 prevents the removal of node 3, whose reports the other members ignore.
    sim.crash(5);
    sim.cut_links.insert((3, 2));
    sim.run(7);
    sim.crash(2);
    sim.run(7);
    for node in [4, 1] {
        sim.with(1, |machine, now| machine.handle_down(now, &address(node)).unwrap());
    }
    sim.run(1);
    assert_eq!(sim.phase(3), Phase::Exiting);
    let state = sim.nodes[&3].state();
    assert!(state.unreachable().iter().any(|node| *node.address() == address(2)), "{state:?}");
}

#[test]
fn unstable_self_down_forecast_warns_that_all_may_be_downed() {
    let decision = Decision::DownSelf;
    let cause = Cause::Unstable;
    let due_in = super::SECOND;
    let forecast = Forecast { due_in, decision, cause, nodes: Vec::new(), by: None }.to_string();
    assert!(
        forecast.contains("will down itself") && forecast.contains("every other node"),
        "{forecast}"
    );
}
