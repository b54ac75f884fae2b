//! Tests of PDU authorization: the accepted senders for each kind of PDU.

use super::unique;
use super::{MembershipPdu, Phase, Profile, RefusedPdu, Simulation, Uid, UniqueAddress};
use crate::membership::cluster_id::ClusterId;
use crate::membership::exchange::{Status, Version};
use crate::membership::pdu::Admission;
use crate::membership::summary::{ClusterSummary, Stance};

fn summary(cluster: u64, speaker: &UniqueAddress) -> ClusterSummary {
    ClusterSummary {
        cluster: ClusterId::new(cluster),
        speaker: speaker.clone(),
        size: 9,
        contacts: vec![speaker.address().clone()],
        stance: Stance::Fixed,
    }
}

/// Delivers a PDU to a node, and returns the PDUs that the node then sends, with their destination
/// ports.
fn responses_to(sim: &mut Simulation, to: u16, pdu: MembershipPdu) -> Vec<(u16, MembershipPdu)> {
    let now = sim.now;
    let from = pdu.sender().clone();
    let node = sim.node(to);
    node.handle_pdu(now, &from, pdu);
    let sent = std::iter::from_fn(|| node.poll_transmit());
    sent.map(|transmit| (transmit.to.port(), transmit.pdu)).collect()
}

#[test]
fn cluster_does_not_dissolve_without_summary_of_other_cluster() {
    let mut sim = Simulation::formed(&[1, 2]);
    let cluster = ClusterId::new(5);
    let ack =
        MembershipPdu::InitJoinAck { from: unique(9), cluster, admission: Admission::Granted };
    for _ in 0..8 {
        sim.inject(1, &ack);
    }
    assert_eq!(sim.phase(1), Phase::Member);
    assert_eq!(sim.nodes[&1].explain(sim.now).islands.len(), 1);
}

#[test]
fn other_cluster_is_trusted_after_challenge_response() {
    let mut sim = Simulation::formed(&[1, 2]);
    let from = unique(9);
    let pdu = MembershipPdu::Card { from: from.clone(), card: summary(5, &from) };
    let sent = responses_to(&mut sim, 1, pdu.clone());
    assert!(
        matches!(&sent[..], [(9, MembershipPdu::Heartbeat(beat))]
            if beat.cluster == ClusterId::new(5) && beat.is_proof()),
        "{sent:?}"
    );
    assert!(
        responses_to(&mut sim, 1, pdu.clone()).is_empty(),
        "only one challenge is pending at a time"
    );
    assert_eq!((sim.phase(1), sim.island_events(1)), (Phase::Member, 0));
    sim.run(5);
    sim.inject(1, &pdu);
    assert!(
        matches!(sim.phase(1), Phase::Stopped(_)),
        "the cluster merges into the larger cluster"
    );
}

#[test]
fn forwarded_summary_is_verified_by_probe() {
    let mut sim = Simulation::formed(&[1, 2]);
    let from = sim.nodes[&2].own().clone();
    let pdu = MembershipPdu::Card { from, card: summary(5, &unique(9)) };
    let sent = responses_to(&mut sim, 1, pdu.clone());
    let is_probe = |pdu: &MembershipPdu| matches!(pdu, MembershipPdu::InitJoin { .. });
    assert!(matches!(&sent[..], [(9, pdu)] if is_probe(pdu)), "{sent:?}");
    assert!(responses_to(&mut sim, 1, pdu).is_empty(), "at most one probe per second");
    sim.run(30);
    sim.assert_converged(&[1, 2]);
}

#[test]
fn member_is_not_probed_for_summary_of_its_previous_incarnation() {
    let mut sim = Simulation::formed(&[1, 2]);
    let from = sim.nodes[&2].own().clone();
    let former = UniqueAddress::new(from.address().clone(), Uid::new(99));
    let summary = summary(5, &former).with_contact(unique(9).address());
    let sent = responses_to(&mut sim, 1, MembershipPdu::Card { from, card: summary });
    assert!(matches!(&sent[..], [(9, MembershipPdu::InitJoin { .. })]), "{sent:?}");
}

#[test]
fn probe_from_responsive_member_does_not_imply_removal() {
    let mut sim = Simulation::formed(&[1, 2]);
    sim.run(30);
    let prober = &sim.nodes[&2];
    let from = prober.own().clone();
    let cluster = prober.cluster();
    let settings = prober.shared_settings.clone();
    sim.inject(1, &MembershipPdu::InitJoin { from, cluster, settings });
    assert_eq!(sim.phase(1), Phase::Member);
}

#[test]
fn join_requires_prior_admission_offer() {
    let mut sim = Simulation::formed(&[1, 2]);
    let from = unique(9);
    let cluster = sim.nodes[&1].cluster().unwrap();
    let join = MembershipPdu::Join { from, cluster, profile: Profile::default() };
    let denied = responses_to(&mut sim, 1, join.clone());
    assert!(matches!(&denied[..], [(9, MembershipPdu::InitJoinNack { .. })]), "{denied:?}");
    let settings = sim.nodes[&1].shared_settings.clone();
    sim.inject(1, &MembershipPdu::InitJoin { from: unique(9), cluster: None, settings });
    let welcome = responses_to(&mut sim, 1, join);
    assert!(welcome.iter().any(|(_, pdu)| matches!(pdu, MembershipPdu::Welcome { .. })));
}

#[test]
fn unknown_node_is_invited_after_challenge_response() {
    let mut sim = Simulation::formed(&[1, 2]);
    let from = unique(9);
    let cluster = sim.nodes[&1].cluster().unwrap();
    let version = Version::of(sim.nodes[&1].gossip());
    let status = MembershipPdu::Status(Status { from, cluster, version });
    assert!(matches!(
        &responses_to(&mut sim, 1, status.clone())[..],
        [(9, MembershipPdu::Heartbeat(_))]
    ));
    sim.run(5);
    let invited = sim.inject(1, &status);
    assert!(invited.iter().any(|pdu| matches!(pdu, MembershipPdu::InitJoinAck { .. })));
}

#[test]
fn client_is_refused() {
    let mut sim = Simulation::formed(&[1, 2]);
    let client = "mem://Test@client-1.invalid:9".parse().unwrap();
    let client = UniqueAddress::new(client, Uid::new(99));
    let cluster = sim.nodes[&1].cluster().unwrap();
    let join = MembershipPdu::Join { from: client, cluster, profile: Profile::default() };
    assert!(responses_to(&mut sim, 1, join).is_empty());
    assert_eq!(sim.nodes[&1].refusals().count(RefusedPdu::Client), 1);
}

#[test]
fn joining_node_accepts_acks_only_from_contacted_nodes() {
    let mut sim = Simulation::new();
    sim.start(3, &[1, 2]);
    let ack = |from: u16| MembershipPdu::InitJoinAck {
        from: unique(from),
        cluster: ClusterId::new(5),
        admission: crate::membership::pdu::Admission::Granted,
    };
    assert!(responses_to(&mut sim, 3, ack(9)).is_empty());
    // The `Ack` came without a cluster summary. The summary may have been lost, so the node asks
    // again.
    let again = responses_to(&mut sim, 3, ack(2));
    assert!(matches!(&again[..], [(2, MembershipPdu::InitJoin { .. })]), "{again:?}");
    let requested = responses_to(&mut sim, 3, ack(2));
    assert!(matches!(&requested[..], [(2, MembershipPdu::Join { .. })]), "{requested:?}");
}
