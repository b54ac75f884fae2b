//! Tests of PDU authorization: the accepted senders for each kind of PDU.

use super::unique;
use super::{MembershipPdu, Phase, Profile, RefusedPdu, Uid, UniqueAddress, World};
use crate::membership::card::{Card, Stance};
use crate::membership::cluster_id::ClusterId;
use crate::membership::exchange::{Status, Version};
use crate::membership::member::Member;
use crate::membership::pdu::Admission;

fn card(cluster: u64, speaker: &UniqueAddress) -> Card {
    let (speaker, contacts) = (speaker.clone(), vec![speaker.address().clone()]);
    Card { cluster: ClusterId::new(cluster), speaker, size: 9, contacts, stance: Stance::Fixed }
}

/// Delivers a PDU to a node, and returns the PDUs that the node then sends, with their destination
/// ports.
fn answers(world: &mut World, to: u16, pdu: MembershipPdu) -> Vec<(u16, MembershipPdu)> {
    let (now, from) = (world.now, pdu.sender().clone());
    let node = world.node(to);
    node.handle_pdu(now, &from, pdu);
    let sent = std::iter::from_fn(|| node.poll_transmit());
    sent.map(|transmit| (transmit.to.port(), transmit.pdu)).collect()
}

#[test]
fn a_cluster_whose_card_is_lost_is_not_taken_for_one_of_the_first_version() {
    for is_first_version in [false, true] {
        let mut world = World::formed(&[1, 2]);
        let (from, cluster) = (unique(9), ClusterId::new(5));
        let admission = Admission::Granted;
        let ack = MembershipPdu::InitJoinAck { from: from.clone(), cluster, admission };
        let asked = world.say(1, &ack);
        assert!(matches!(&asked[..], [MembershipPdu::InitJoin { .. }]), "{asked:?}");
        if !is_first_version {
            let card = Card { size: 1, stance: Stance::Ready, ..card(5, &from) };
            world.say(1, &MembershipPdu::Card { from, card });
        }
        for _ in 0..3 {
            assert_eq!(world.phase(1), Phase::Member);
            world.say(1, &ack);
        }
        assert_eq!(world.phase(1) == Phase::Member, !is_first_version);
    }
}

#[test]
fn a_cluster_is_believed_once_a_member_has_answered_for_it() {
    let mut world = World::formed(&[1, 2]);
    let from = unique(9);
    let pdu = MembershipPdu::Card { from: from.clone(), card: card(5, &from) };
    let asked = answers(&mut world, 1, pdu.clone());
    assert!(
        matches!(&asked[..], [(9, MembershipPdu::Heartbeat(beat))]
            if beat.cluster == ClusterId::new(5) && beat.is_proof()),
        "{asked:?}"
    );
    assert!(answers(&mut world, 1, pdu.clone()).is_empty(), "it is asked once at a time");
    assert_eq!((world.phase(1), world.islands(1)), (Phase::Member, 0));
    world.run(5);
    world.say(1, &pdu);
    assert!(matches!(world.phase(1), Phase::Stopped(_)), "it gives way to the larger one");
}

#[test]
fn what_a_member_says_of_another_cluster_is_asked_there() {
    let mut world = World::formed(&[1, 2]);
    let from = world.nodes[&2].own().clone();
    let pdu = MembershipPdu::Card { from, card: card(5, &unique(9)) };
    let asked = answers(&mut world, 1, pdu.clone());
    let is_question = |pdu: &MembershipPdu| matches!(pdu, MembershipPdu::InitJoin { .. });
    assert!(matches!(&asked[..], [(9, pdu)] if is_question(pdu)), "{asked:?}");
    assert!(answers(&mut world, 1, pdu).is_empty(), "once a second");
    world.run(30);
    world.assert_agreed(&[1, 2]);
}

#[test]
fn no_member_is_asked_about_a_cluster_for_which_its_former_incarnation_has_spoken() {
    let mut world = World::formed(&[1, 2]);
    let from = world.nodes[&2].own().clone();
    let former = UniqueAddress::new(from.address().clone(), Uid::new(99));
    let card = card(5, &former).with_contact(unique(9).address());
    let asked = answers(&mut world, 1, MembershipPdu::Card { from, card });
    assert!(matches!(&asked[..], [(9, MembershipPdu::InitJoin { .. })]), "{asked:?}");
}

#[test]
fn the_question_of_a_member_that_answers_heartbeats_is_no_sign_of_a_removal() {
    let mut world = World::formed(&[1, 2]);
    world.run(30);
    let asker = &world.nodes[&2];
    let (from, cluster, settings) = (asker.own().clone(), asker.cluster(), asker.shared.clone());
    world.say(1, &MembershipPdu::InitJoin { from, cluster, settings });
    assert_eq!(world.phase(1), Phase::Member);
}

#[test]
fn only_who_was_told_that_it_may_join_is_let_in() {
    let mut world = World::formed(&[1, 2]);
    let (from, cluster) = (unique(9), world.nodes[&1].cluster().unwrap());
    let join = MembershipPdu::Join { from, cluster, profile: Profile::default() };
    let denied = answers(&mut world, 1, join.clone());
    assert!(matches!(&denied[..], [(9, MembershipPdu::InitJoinNack { .. })]), "{denied:?}");
    let settings = world.nodes[&1].shared.clone().marked();
    world.say(1, &MembershipPdu::InitJoin { from: unique(9), cluster: None, settings });
    let welcome = answers(&mut world, 1, join);
    assert!(welcome.iter().any(|(_, pdu)| matches!(pdu, MembershipPdu::Welcome { .. })));
}

#[test]
fn who_is_not_known_is_invited_once_it_has_answered_for_this_cluster() {
    let mut world = World::formed(&[1, 2]);
    let (from, cluster) = (unique(9), world.nodes[&1].cluster().unwrap());
    let version = Version::of(world.nodes[&1].gossip());
    let status = MembershipPdu::Status(Status { from, cluster, version });
    assert!(matches!(
        &answers(&mut world, 1, status.clone())[..],
        [(9, MembershipPdu::Heartbeat(_))]
    ));
    world.run(5);
    let invited = world.say(1, &status);
    assert!(invited.iter().any(|pdu| matches!(pdu, MembershipPdu::InitJoinAck { .. })));
}

#[test]
fn a_client_is_no_member_whoever_has_let_it_in() {
    let mut world = World::formed(&[1, 2]);
    let client = "mem://Test@client-1.invalid:9".parse().unwrap();
    let client = UniqueAddress::new(client, Uid::new(99));
    let cluster = world.nodes[&1].cluster().unwrap();
    let join = MembershipPdu::Join { from: client.clone(), cluster, profile: Profile::default() };
    assert!(answers(&mut world, 1, join).is_empty());
    assert_eq!(world.nodes[&1].refusals().count(RefusedPdu::Client), 1);

    // Simulate a member of the previous version, which would have admitted the client.
    let node = world.node(2);
    node.gossip.add(Member::joining(client, Profile::default())).unwrap();
    node.stamp();
    world.run(20);
    world.assert_agreed(&[1, 2]);
    assert_eq!(world.told(1, 9).last().map(String::as_str), Some("removed from Down"));
}

#[test]
fn who_looks_for_a_cluster_listens_to_whom_it_has_asked() {
    let mut world = World::new();
    world.start(3, &[1, 2]);
    let join = |from: u16| MembershipPdu::InitJoinAck {
        from: unique(from),
        cluster: ClusterId::new(5),
        admission: crate::membership::pdu::Admission::Granted,
    };
    assert!(answers(&mut world, 3, join(9)).is_empty());
    // The `Ack` came without a cluster summary. The summary may have been lost, so the node asks
    // again.
    let again = answers(&mut world, 3, join(2));
    assert!(matches!(&again[..], [(2, MembershipPdu::InitJoin { .. })]), "{again:?}");
    let requested = answers(&mut world, 3, join(2));
    assert!(matches!(&requested[..], [(2, MembershipPdu::Join { .. })]), "{requested:?}");
}
