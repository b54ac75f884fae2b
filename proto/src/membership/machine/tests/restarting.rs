//! Tests of restarts and process pauses, including a node that leaves and restarts with its members
//! file at any point during a partition.

use super::*;
use crate::membership::downing::{Alone, KeepOldest, StaticQuorum};

/// An action scheduled at a multiple of 100 ms.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Action {
    Partition,
    Leave,
    Restart,
    Pause(u16),
    Resume(u16),
}

/// Runs a random scenario, and returns the clusters that exist at the end, while the network is
/// still partitioned.
fn run_scenario(seed: u64) -> BTreeSet<ClusterId> {
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut all: Vec<u16> = (1..=rng.u16(3..=6)).collect();
    let mut sim = Simulation::formed(&all);
    let file = seeds(&all);
    let cluster = sim.nodes[&1].cluster().unwrap();
    rng.shuffle(&mut all);
    let (left, right) = all.split_at(rng.usize(1..all.len()));
    let leaver = all[rng.usize(..all.len())];
    let leave_at = rng.u32(..80);
    let paused = all[rng.usize(..all.len())];
    let pause_at = rng.u32(100..250);
    let mut actions = vec![(rng.u32(..80), Action::Partition), (leave_at, Action::Leave)];
    actions.push((leave_at + rng.u32(30..250), Action::Restart));
    if paused != leaver {
        actions.extend([
            (pause_at, Action::Pause(paused)),
            (pause_at + rng.u32(1..30), Action::Resume(paused)),
        ]);
    }
    for tenth in 0..700 {
        for (_, action) in actions.iter().filter(|(at, _)| *at == tenth) {
            match *action {
                Action::Partition => sim.partition(left, right),
                Action::Leave => {
                    sim.with(leaver, |node, now| node.handle_leave(now, &address(leaver))).unwrap();
                }
                Action::Restart => {
                    let strategy = Box::new(KeepMajority::default());
                    sim.launch(leaver, settings(), Profile::default(), strategy);
                    let seed_list = seeds(&[1, 2]);
                    let file = file.clone();
                    let start = |node: &mut Membership, now| {
                        node.handle_remembered(now, seed_list, cluster, file)
                    };
                    sim.with(leaver, start).unwrap();
                }
                Action::Pause(n) => drop(sim.paused.insert(n)),
                Action::Resume(n) => sim.resume(n),
            }
        }
        sim.run_for(SECOND / 10);
        sim.finish_handoffs();
        rejoin_due_nodes(&mut sim, leaver);
    }
    let members = sim.nodes.values().filter(|node| node.phase() == Phase::Member);
    members.filter_map(Membership::cluster).collect()
}

/// Starts every rejoin that is due. Skips the node `except`, because the node may have been told to
/// leave.
pub(super) fn rejoin_due_nodes(sim: &mut Simulation, except: u16) {
    let is_due = |node: &Membership| node.poll_renewal().is_some_and(|at| at <= sim.now);
    let due = sim.nodes.iter().filter(|(n, node)| **n != except && is_due(node));
    for n in due.map(|(n, _)| *n).collect::<Vec<_>>() {
        sim.incarnations += 1;
        let own = UniqueAddress::new(address(n), Uid::new(sim.incarnations));
        sim.with(n, |node, now| node.handle_renewal(now, own));
    }
}

#[test]
fn single_restart_during_partition_creates_no_second_cluster() {
    let seeds = std::env::var("TELLWIRE_SEEDS").ok().and_then(|seeds| seeds.parse().ok());
    let split_seeds: Vec<_> = (0..SCENARIOS_PER_SEED * seeds.unwrap_or(6))
        .filter(|seed| run_scenario(*seed).len() > 1)
        .collect();
    assert_eq!(split_seeds, [0; 0]);
}

const SCENARIOS_PER_SEED: u64 = 5;

#[test]
fn crash_loop_on_changing_ports_does_not_delay_downing() {
    for lifetime in [1, 3, 5, 8, 10, 13, 16, 22] {
        let mut sim = Simulation::formed(&[1, 2, 3, 4, 10]);
        sim.crash(1);
        let started = sim.now;
        let mut port = 10;
        while sim.now < started + Duration::from_secs(120) {
            sim.crash(port);
            port += 1;
            sim.start(port, &[2, 3]);
            sim.run(lifetime);
            for (member, _) in sim.members(2).into_iter().filter(|(n, _)| !(2..=4).contains(n)) {
                let dead_for = u64::from(port - member.max(10)) * lifetime;
                assert!(
                    dead_for <= 40,
                    "node {member} is still a member after {dead_for} s; lifetime {lifetime} s"
                );
            }
        }
        if lifetime <= 8 {
            let host = Subject::new(SubjectKind::Host, "node");
            assert_eq!(sim.problems(2), [(Code::MemberProbation, host)], "lifetime {lifetime} s");
        }
        sim.run(30);
        sim.start(5, &[2, 3]);
        sim.run(10);
        sim.assert_converged(&[2, 3, 4, 5, port]);
        assert_eq!(sim.nodes[&2].explain(sim.now).problems(), [""; 0]);
    }
}

#[test]
fn members_file_majority_does_not_override_refusal() {
    for has_auth_failure in [true, false] {
        let mut sim = Simulation::formed(&[2]);
        let file = seeds(&[1, 2]);
        let cluster = sim.nodes[&2].cluster().unwrap();
        if has_auth_failure {
            sim.partition(&[1], &[2]);
        }
        sim.launch(1, incompatible_settings(), Profile::default(), Box::new(KeepMajority::new()));
        sim.with(1, |node, now| {
            node.handle_remembered(now, file.clone(), cluster, file).unwrap();
            node.handle_unproven(now, has_auth_failure);
        });
        sim.run(10);
        sim.partition(&[1], &[2]);
        sim.run(60);
        assert_eq!(sim.phase(1), Phase::Joining, "authentication failure: {has_auth_failure}");
        sim.join(1, &[1]).unwrap();
        sim.run(10);
        assert_eq!(sim.phase(1), Phase::Member, "the formation command overrides the wait");
    }
}

fn incompatible_settings() -> ClusterSettings {
    let mut incompatible = settings();
    incompatible.heartbeat.interval *= 2;
    incompatible
}

/// Starts a node with the given seeds and members file.
fn start_with_members_file(
    sim: &mut Simulation,
    node: u16,
    seed_ports: &[u16],
    file: &[u16],
    node_settings: ClusterSettings,
) {
    sim.launch(node, node_settings, Profile::default(), Box::new(KeepMajority::new()));
    let cluster = ClusterId::new(7);
    sim.with(node, |machine, now| {
        machine.handle_remembered(now, seeds(seed_ports), cluster, seeds(file))
    })
    .unwrap();
}

#[test]
fn one_incompatible_node_does_not_block_formation_after_outage() {
    let mut sim = Simulation::new();
    let all = &[1, 2, 3][..];
    start_with_members_file(&mut sim, 1, all, all, incompatible_settings());
    start_with_members_file(&mut sim, 2, all, all, settings());
    sim.run(30);
    let message = sim.only_problem(2, Code::NodeNotJoined).message;
    assert!(
        message.contains(
            "does not count mem://Test@node:1 toward forming a cluster: different settings"
        ),
        "{message}"
    );
    start_with_members_file(&mut sim, 3, all, all, settings());
    sim.run(10);
    sim.assert_converged(&[2, 3]);
    assert_eq!(sim.phase(1), Phase::Joining);
    assert!(sim.node(2).poll_decided().unwrap().ends_with("without mem://Test@node:1"));
}

#[test]
fn nodes_with_different_strategies_form_only_one_cluster() {
    let mut sim = Simulation::new();
    let all = &[1, 2, 3, 4, 5][..];
    for node in [1, 2] {
        sim.launch(node, settings(), Profile::default(), Box::new(KeepOldest::new(Alone::Keep)));
        let cluster = ClusterId::new(7);
        sim.with(node, |machine, now| {
            machine.handle_remembered(now, seeds(all), cluster, seeds(all))
        })
        .unwrap();
    }
    for node in 3..=5 {
        start_with_members_file(&mut sim, node, all, all, settings());
    }
    sim.run(30);
    assert_eq!([sim.phase(1), sim.phase(2)], [Phase::Joining; 2]);
    sim.assert_converged(&[3, 4, 5]);
}

#[test]
fn refused_nodes_form_one_cluster_after_refusing_cluster_ends() {
    let mut sim = Simulation::formed(&[1]);
    let all = &[1, 2, 3, 4, 5][..];
    sim.partition(&[1], &all[1..]);
    for node in 2..=5 {
        start_with_members_file(&mut sim, node, &[2], all, incompatible_settings());
    }
    sim.run(2);
    sim.heal();
    sim.run(60);
    sim.crash(1);
    sim.run(30);
    sim.assert_converged(&all[1..]);
    assert!((2..=5).all(|node| sim.island_events(node) == 0));
}

#[test]
fn node_with_newer_members_file_has_time_to_find_cluster() {
    let mut sim = Simulation::formed(&[3]);
    sim.partition(&[3], &[1, 2]);
    start_with_members_file(&mut sim, 2, &[1, 2], &[2, 3], settings());
    sim.run_for(Duration::from_millis(500));
    start_with_members_file(&mut sim, 1, &[1, 2], &[1, 2], settings());
    sim.heal();
    assert_eq!(sim.phase(1), Phase::Joining);
    sim.run(10);
    sim.assert_converged(&[1, 2, 3]);
}

#[test]
fn rejoining_node_reports_number_of_missing_members() {
    let mut sim = Simulation::new();
    let all = &[1, 2, 3, 4, 5, 6, 7][..];
    let mut start_and_explain = |n: u16| {
        start_with_members_file(&mut sim, n, all, all, settings());
        sim.run(5);
        sim.nodes[&1].explain(sim.now).to_string()
    };
    start_and_explain(1);
    let one = start_and_explain(3);
    assert!(one.contains("node:3 is not in a cluster either"), "{one}");
    assert!(one.contains("missing: 5 (mem://Test@node:2, ") && one.contains("`join`"), "{one}");
    let two = start_and_explain(5);
    assert!(two.contains("node:5 are not in a cluster") && two.contains("missing: 4 ("), "{two}");
}

#[test]
fn first_seed_reports_settings_of_blocking_former_member() {
    let mut sim = Simulation::new();
    let all = &[1, 2][..];
    start_with_members_file(&mut sim, 2, all, all, incompatible_settings());
    sim.start(1, all);
    sim.run(30);
    let message = sim.only_problem(1, Code::NodeNotJoined).message;
    assert!(
        message.contains("different settings (it has heartbeat.interval 2s, not 1s)"),
        "{message}"
    );
    sim.crash(2);
    start_with_members_file(&mut sim, 2, all, all, settings());
    sim.run(30);
    sim.assert_converged(all);
}

#[test]
fn incompatible_node_without_members_file_is_not_counted() {
    let mut sim = Simulation::new();
    let all = &[1, 2, 3][..];
    start_with_members_file(&mut sim, 1, all, all, incompatible_settings());
    sim.start(2, all);
    sim.run(30);
    let message = sim.only_problem(1, Code::NodeNotJoined).message;
    assert!(
        message.contains(
            "does not count mem://Test@node:2 toward forming a cluster: different settings"
        ),
        "{message}"
    );
    assert!(message.contains("(mem://Test@node:2 has heartbeat.interval 1s, not 2s)"), "{message}");
    sim.crash(2);
    sim.run(10);
    let message = sim.only_problem(1, Code::NodeNotJoined).message;
    assert!(message.contains("node:2 had different settings, so a strict majority"), "{message}");
}

/// Returns the address of the node awaited by the singletons of `node`.
fn awaited(sim: &Simulation, node: u16) -> Option<Address> {
    Some(sim.nodes[&node].last_unwarned()?.1.address().clone())
}

#[test]
fn singletons_wait_until_counted_nodes_join_replacement_cluster() {
    let mut sim = Simulation::new();
    let all = &[1, 2][..];
    sim.drop_next = Some(|pdu| matches!(pdu, MembershipPdu::Join { .. }));
    for node in [2, 1] {
        start_with_members_file(&mut sim, node, all, all, settings());
    }
    assert_eq!((sim.phase(1), awaited(&sim, 1)), (Phase::Member, Some(address(2))));
    sim.run(3);
    assert_eq!(awaited(&sim, 1), None);
}

#[test]
fn singletons_on_surviving_newcomer_wait_for_other_newcomers() {
    let mut sim = Simulation::formed(&[1]);
    sim.start(2, &[1, 2, 3]);
    let first = sim.nodes[&1].own().clone();
    sim.crash(1);
    sim.with(2, |node, now| node.handle_replaced(now, &first));
    sim.run(2);
    assert_eq!((sim.status(2, 2), awaited(&sim, 2)), (Some(MemberStatus::Up), Some(address(3))));
}

#[test]
fn resumed_node_logs_self_down_when_peer_was_replaced() {
    let mut sim = Simulation::formed(&[1, 2]);
    let other = sim.nodes[&2].own().clone();
    // Node 1 receives a reply from before its pause only after its first heartbeat round.
    sim.paused.insert(2);
    sim.run(2);
    sim.paused.insert(1);
    sim.resume(2);
    let late = std::mem::take(&mut sim.queued);
    sim.crash(2);
    sim.run(40);
    sim.resume(1);
    for (to, from, pdu) in late {
        sim.deliver(to, &from, pdu);
    }
    sim.run(3);
    let decision = sim.with(1, |node, now| {
        node.handle_replaced(now, &other);
        node.poll_decided()
    });
    assert!(
        decision.as_ref().is_some_and(|text| text.contains("paused, and mem://Test@node:2")),
        "{decision:?}"
    );
}

#[test]
fn resumed_node_survives_replaced_member_only_after_reply() {
    for is_answered in [false, true] {
        let mut sim = Simulation::formed(&[1, 2]);
        let other = sim.nodes[&2].own().clone();
        sim.paused.extend([1, 2]);
        sim.run(40);
        if is_answered {
            sim.resume(1);
            sim.resume(2);
        }
        sim.with(1, |node, now| {
            node.handle_wake(now);
            node.handle_replaced(now, &other);
        });
        sim.resume(1);
        sim.run(3);
        let decision = sim.node(1).poll_decided();
        assert_eq!(decision.is_none(), is_answered, "{decision:?}");
    }
}

#[test]
fn paused_node_does_not_take_a_newcomer_as_proof_of_membership() {
    let mut sim = Simulation::formed(&[1, 2]);
    let other = sim.nodes[&2].own().clone();
    sim.paused.insert(1);
    sim.crash(2);
    sim.run(40);
    sim.resume(1);
    sim.start(2, &[1]);
    sim.start(3, &[1]);
    sim.with(1, |node, now| node.handle_replaced(now, &other));
    let problems = sim.problems(1);
    assert!(problems.contains(&(Code::NodePaused, subject(1))), "{problems:?}");
    sim.run(3);
    assert!(sim.node(1).poll_decided().is_some_and(|text| text.contains("process was paused")));
}

#[test]
fn resumed_node_admits_newcomers_after_heartbeat_reply() {
    let mut sim = Simulation::formed(&[1, 2]);
    sim.paused.extend([1, 2]);
    sim.run(40);
    sim.resume(1);
    sim.start(3, &[1]);
    sim.run(1);
    sim.resume(2);
    sim.run(6);
    assert!(sim.nodes.values().all(|node| node.state().members().len() == 3));
}

#[test]
fn nodes_paused_together_do_not_confirm_each_others_membership() {
    let mut sim = Simulation::formed(&[1, 2, 3, 4, 5]);
    let other = sim.nodes[&3].own().clone();
    sim.paused.extend([1, 2]);
    for n in 3..=5 {
        sim.crash(n);
    }
    sim.run(40);
    for n in 1..=2 {
        sim.resume(n);
    }
    sim.with(1, |node, now| node.handle_replaced(now, &other));
    sim.run(3);
    assert!(sim.node(1).poll_decided().is_some_and(|text| text.contains("process was paused")));
}

/// Pauses `paused` while `others` remove them and then crash. Returns the incarnations of
/// `others`.
fn pause_then_crash_others(
    sim: &mut Simulation,
    paused: &[u16],
    others: &[u16],
) -> Vec<UniqueAddress> {
    let former = others.iter().map(|n| sim.nodes[n].own().clone()).collect();
    sim.paused.extend(paused);
    sim.run(40);
    for &n in others {
        sim.crash(n);
    }
    sim.queued.clear();
    former
}

#[test]
fn resumed_node_distrusts_replacements_seen_by_other_paused_node() {
    // The first node to resume is either in the same data centre, or alone in its own data centre
    // and therefore never suspects its own removal.
    for (first, gap) in [1, 6].into_iter().flat_map(|n| (0..=8).map(move |gap| (n, gap))) {
        let mut sim = Simulation::formed(&[1, 2, 3, 4, 5]);
        if first == 6 {
            let moon = Profile::default().with_data_centre("moon".parse().unwrap());
            sim.start_with(6, &[1], settings(), moon);
            sim.run(20);
        }
        let former = pause_then_crash_others(&mut sim, &[1, 2, first], &[3, 4, 5]);
        sim.resume(first);
        for replaced in &former {
            sim.with(first, |node, now| node.handle_replaced(now, replaced));
        }
        sim.run(gap);
        for n in [2, 1] {
            sim.resume(n);
        }
        for _ in 0..600 {
            sim.run_for(SECOND / 10);
            let has_removed =
                |n| former.iter().all(|node| sim.nodes[&n].gossip().has_tombstone(node));
            let is_alone = |n| sim.phase(n) == Phase::Member && has_removed(n);
            assert!(!is_alone(1) && !is_alone(2), "node {first} resumed {gap} s earlier");
        }
        assert!([1, 2].iter().all(|n| sim.phase(*n) != Phase::Member), "{first}, {gap} s");
        // The two nodes are also too few to form a replacement cluster.
        sim.nodes.remove(&6);
        for n in [1, 2] {
            let own = UniqueAddress::new(address(n), Uid::new(900 + u64::from(n)));
            sim.with(n, |node, now| node.handle_renewal(now, own));
        }
        sim.run(60);
        assert_eq!([1, 2].map(|n| sim.phase(n)), [Phase::Joining; 2], "{first}, {gap} s");
    }
}

#[test]
fn paused_majority_survives_restart_seen_before_heartbeat_replies() {
    let mut sim = Simulation::formed(&[1, 2, 3, 4, 5]);
    let other = sim.nodes[&5].own().clone();
    sim.paused.extend(1..=4);
    sim.crash(5);
    sim.run(40);
    sim.queued.clear();
    for n in 1..=3 {
        sim.resume(n);
    }
    sim.with(1, |node, now| node.handle_replaced(now, &other));
    sim.run(2);
    sim.resume(4);
    sim.run(10);
    sim.assert_converged(&[1, 2, 3, 4]);
}

#[test]
fn paused_newcomers_do_not_confirm_membership_of_paused_member() {
    let mut sim = Simulation::formed(&[1, 2, 3]);
    for n in 4..=5 {
        sim.start(n, &[1]);
    }
    assert_eq!(sim.status(5, 1), Some(MemberStatus::Joining));
    let former = pause_then_crash_others(&mut sim, &[1, 4, 5], &[2, 3]);
    for n in [4, 5, 1] {
        sim.resume(n);
    }
    for replaced in &former {
        sim.with(1, |node, now| node.handle_replaced(now, replaced));
    }
    sim.run(3);
    assert!(sim.node(1).poll_decided().is_some_and(|text| text.contains("process was paused")));
}

#[test]
fn cluster_does_not_merge_into_stale_cluster_of_resumed_node() {
    let mut sim = Simulation::formed(&[1, 2, 3]);
    sim.paused.insert(1);
    for n in 2..=3 {
        sim.crash(n);
    }
    for n in 4..=5 {
        sim.start(n, &[4, 1]);
    }
    sim.run(60);
    sim.assert_converged(&[4, 5]);
    sim.resume(1);
    sim.run(60);
    sim.assert_converged(&[4, 5]);
}

#[test]
fn paused_majority_of_centre_survives_in_any_detection_order() {
    for remote in [&[][..], &[4, 5, 6]] {
        let mut sim = Simulation::formed(&[1, 2, 3]);
        let moon = Profile::default().with_data_centre("moon".parse().unwrap());
        for &n in remote {
            sim.start_with(n, &[1], settings(), moon.clone());
        }
        sim.run(20);
        let other = sim.nodes[&3].own().clone();
        sim.paused.extend([1, 2]);
        for n in [3].iter().chain(remote) {
            sim.crash(*n);
        }
        sim.run(40);
        sim.resume(1);
        sim.with(1, |node, now| node.handle_replaced(now, &other));
        sim.resume(2);
        sim.run(5);
        assert_eq!([1, 3].map(|n| sim.status(n, 2) == Some(MemberStatus::Up)), [true, false]);
    }
}

#[test]
fn quorum_of_self_downed_members_forms_replacement_cluster() {
    for (survivors, is_enough) in [(&[1, 2, 3][..], true), (&[1, 2], false)] {
        let mut sim = Simulation::new();
        for n in 1..=5 {
            let quorum = Box::new(StaticQuorum::new(3.try_into().unwrap()));
            sim.launch(n, settings(), Profile::default(), quorum);
            sim.join(n, &[1]).unwrap();
        }
        sim.run(20);
        let other = sim.nodes[&4].own().clone();
        for n in 1..=5 {
            if !survivors.contains(&n) {
                sim.crash(n);
            }
        }
        sim.paused.extend(survivors);
        sim.partition(&[1, 2], &[2, 3]);
        sim.run(40);
        for n in survivors {
            sim.resume(*n);
            sim.with(*n, |node, now| node.handle_replaced(now, &other));
        }
        sim.run(10);
        for n in survivors {
            let own = UniqueAddress::new(address(*n), Uid::new(900 + u64::from(*n)));
            sim.with(*n, |node, now| node.handle_renewal(now, own));
            assert_eq!(sim.phase(*n), Phase::Joining);
        }
        sim.heal();
        sim.run(15);
        assert!(
            survivors.iter().all(|n| (sim.phase(*n) == Phase::Member) == is_enough),
            "{survivors:?}"
        );
    }
}

#[test]
fn late_restart_in_partial_partition_only_delays_decision() {
    for after in 3..=13 {
        let mut sim = Simulation::formed(&[1, 2, 3, 4, 5]);
        sim.partition(&[1, 2], &[3, 4]);
        sim.run(after);
        let former = sim.nodes[&5].own().clone();
        sim.start(5, &[1, 2]);
        for n in 1..=4 {
            sim.with(n, |node, now| node.handle_replaced(now, &former));
        }
        sim.run(60);
        let survived = [1, 2, 3, 4].map(|n| sim.phase(n) == Phase::Member);
        assert_eq!(survived, [true, true, false, false], "after {after} s");
    }
}
