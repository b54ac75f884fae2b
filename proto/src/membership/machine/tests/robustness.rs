//! Robustness tests: forged PDUs, floods and other clusters must not harm a machine.

use super::{
    ClusterSettings, DetectorSettings, JoinError, KeepMajority, MemberStatus, Membership,
    MembershipPdu, Phase, Profile, RefusedPdu, RemovalTime, SECOND, Setup, Simulation, StopCause,
    Uid, UniqueAddress, address, settings, unique,
};

use crate::membership::settings::Islands;

#[test]
fn quarantine_by_non_member_is_ignored() {
    let mut sim = Simulation::formed(&[1, 2]);
    sim.with(2, |node, now| node.handle_quarantined_by(now, &unique(9)));
    sim.run(3);
    sim.assert_converged(&[1, 2]);
}

#[test]
fn admitted_node_that_formed_another_cluster_is_removed() {
    let mut sim = Simulation::formed(&[1, 2]);
    sim.drop_next = Some(|pdu| matches!(pdu, MembershipPdu::Welcome { .. }));
    sim.start(3, &[2]);
    assert!([1, 2].iter().any(|n| sim.status(3, *n) == Some(MemberStatus::Joining)));
    // Recreate the same incarnation, as if the node had found no cluster.
    let own = sim.nodes[&3].own().clone();
    let started = (sim.start, RemovalTime::since_1970(SECOND));
    let profile = Profile::default();
    let settings = settings();
    let strategy = Box::new(KeepMajority::default());
    let setup = Setup { own, profile, settings, strategy, seed: 3, started };
    sim.nodes.insert(3, Membership::new(setup).unwrap());
    sim.join(3, &[3]).unwrap();
    for _ in 0..20 {
        sim.send_other_traffic(3, 1);
        sim.send_other_traffic(3, 2);
        sim.run(1);
    }
    sim.assert_converged(&[1, 2]);
    assert_eq!(sim.phase(3), Phase::Stopped(StopCause::Merged));
    assert_eq!([1, 2, 3].map(|n| sim.island_events(n)), [1, 1, 1]);
}

#[test]
fn clusters_kept_apart_report_each_other() {
    let mut sim = Simulation::new();
    sim.partition(&[1], &[2]);
    let apart = ClusterSettings { islands: Islands::KeepApart, ..settings() };
    sim.start_with(1, &[1, 2], apart.clone(), Profile::default());
    sim.start_with(2, &[2, 1], apart, Profile::default());
    sim.run(7);
    sim.assert_converged(&[1]);
    sim.assert_converged(&[2]);
    sim.heal();
    sim.run(30);
    sim.assert_converged(&[1]);
    sim.assert_converged(&[2]);
    assert_ne!(sim.nodes[&1].cluster(), sim.nodes[&2].cluster());
    assert_eq!([sim.island_events(1), sim.island_events(2)], [1, 1]);
    assert_eq!(sim.join(1, &[2]), Err(JoinError::AlreadyMember));
    let text = sim.nodes[&1].explain(sim.now).to_string();
    assert!(text.contains("stay separate because one of them is set to"), "{text}");
}

#[test]
fn incompatible_clusters_stay_apart_and_report_reason() {
    let mut sim = Simulation::new();
    sim.partition(&[1, 3], &[2]);
    let mut other = settings();
    other.detector = DetectorSettings::Deadline { acceptable_pause: 5 * SECOND };
    sim.start(1, &[1, 2]);
    sim.start(3, &[1, 2]);
    sim.start_with(2, &[2, 1], other, Profile::default());
    sim.run(20);
    sim.heal();
    sim.run(30);
    sim.assert_converged(&[1, 3]);
    sim.assert_converged(&[2]);
    for n in [1, 2] {
        let text = sim.nodes[&n].explain(sim.now).to_string();
        assert!(text.contains("these settings differ: detector"), "{text}");
    }
    sim.crash(2);
    sim.run(40);
    let text = sim.nodes[&1].explain(sim.now).to_string();
    assert!(!text.contains("another cluster"), "{text}");
}

#[test]
fn late_init_join_with_incompatible_settings_causes_no_merge() {
    let mut sim = Simulation::new();
    let mut other = settings();
    other.detector = DetectorSettings::Deadline { acceptable_pause: 5 * SECOND };
    sim.start(1, &[1, 2]);
    sim.start(2, &[1, 2]);
    sim.partition(&[1, 2], &[3, 4, 5]);
    for n in [3, 4, 5] {
        sim.start_with(n, &[3, 1], other.clone(), Profile::default());
    }
    sim.run(20);
    sim.heal();
    let from = sim.nodes[&4].own().clone();
    let settings = sim.nodes[&4].shared_settings.clone();
    let init_join = MembershipPdu::InitJoin { from: from.clone(), cluster: None, settings };
    sim.with(1, |node, now| node.handle_pdu(now, &from, init_join));
    sim.run(30);
    sim.assert_converged(&[1, 2]);
    sim.assert_converged(&[3, 4, 5]);
}

#[test]
fn gossip_from_non_members_is_refused_and_counted() {
    let mut sim = Simulation::formed(&[1, 2, 3]);
    let other = Simulation::formed(&[4, 5]);
    let non_member = other.nodes[&4].own().clone();
    let before = sim.nodes[&1].gossip().clone();
    let down = |by: &Simulation| {
        let mut gossip = by.nodes[&2].gossip().clone();
        gossip.advance(by.nodes[&1].own(), MemberStatus::Down).unwrap();
        Box::new(crate::membership::gossip::GossipForm::from(&gossip))
    };
    let envelope = |from: &UniqueAddress, sim: &Simulation| crate::membership::exchange::Envelope {
        from: from.clone(),
        to: sim.nodes[&1].own().clone(),
        cluster: sim.nodes[&1].cluster().unwrap(),
        gossip: down(sim),
    };
    let member = sim.nodes[&2].own().clone();
    let forged = MembershipPdu::Gossip(envelope(&member, &sim));
    let unknown = MembershipPdu::Gossip(envelope(&non_member, &sim));
    let mut foreign = envelope(&non_member, &sim);
    foreign.cluster = other.nodes[&4].cluster().unwrap();
    let foreign = MembershipPdu::Gossip(foreign);
    for (pdu, reason) in [
        (forged, RefusedPdu::Impostor),
        (unknown, RefusedPdu::UnknownSender),
        (foreign, RefusedPdu::OtherCluster),
    ] {
        sim.with(1, |node, now| node.handle_pdu(now, &non_member, pdu));
        assert_eq!(sim.nodes[&1].refusals().count(reason), 1, "{reason:?}");
    }
    assert_eq!(*sim.nodes[&1].gossip(), before);
}

#[test]
fn output_queues_are_bounded_when_never_polled() {
    let mut sim = Simulation::formed(&[1, 2, 3]);
    let machine = sim.nodes.get_mut(&1).unwrap();
    let now = sim.now;
    for n in 0..100_000_u64 {
        let from = UniqueAddress::new(address(1_000 + (n % 60_000) as u16), Uid::new(n));
        let pdu = MembershipPdu::InitJoin {
            from: from.clone(),
            cluster: None,
            settings: crate::membership::pdu::SharedSettings::default(),
        };
        machine.handle_pdu(now, &from, pdu);
    }
    assert!(machine.dropped() > 0);
    let queued = std::iter::from_fn(|| machine.poll_transmit()).count();
    assert!(queued <= machine.settings.max_queued + 100, "{queued}");
    assert!(std::iter::from_fn(|| machine.poll_event()).count() < 2_000);
}

#[test]
fn members_that_take_turns_to_report_this_node_as_unknown_are_all_given_up() {
    let mut sim = Simulation::formed(&[1, 2, 3]);
    let unaware = [2, 3].map(|n| sim.nodes[&n].own().clone());
    let start = sim.now;
    let machine = sim.node(1);
    machine.bump_version();
    for (second, member) in (0..14).zip(unaware.iter().cycle()) {
        assert!(second > 10 || machine.gossip.reachability().is_reachable(member));
        machine.handle_unaware_member(start + second * SECOND, member);
    }
    assert!(unaware.iter().all(|member| !machine.gossip.reachability().is_reachable(member)));
}

/// Beside a member with 32 roles, nodes of version 06f4296f let the lowest address win a tie.
#[test]
fn oldest_member_alone_does_not_win_tie_beside_overfull_profile() {
    use crate::codec::{Bincode, Codec};
    use crate::membership::downing::{Decision, DowningStrategy, KeepMajority};

    for (count, expected) in [(30, Decision::DownUnreachable), (32, Decision::DownReachable)] {
        let roles: Vec<_> = (0..count).map(|n| format!("r{n}")).collect();
        let mut bytes = Vec::new();
        Bincode::encode(&(roles, "1".to_owned(), "default".to_owned()), &mut bytes).unwrap();
        let profile: Profile = Bincode::decode(&bytes).unwrap();
        let mut sim = Simulation::formed(&[2]);
        sim.start_with(1, &[2], super::settings(), profile);
        sim.run(20);
        sim.assert_converged(&[1, 2]);
        let lost = [sim.nodes[&1].own().clone()].into();
        let view = sim.nodes[&2].downing_view(sim.now).partitioned_from(&lost);
        assert_eq!(KeepMajority::new().decide(&view), expected, "{count} roles");
    }
}
