//! Tests of the merge negotiation between the speakers of two clusters.

use std::time::Duration;

use super::{
    ClusterId, MemberStatus, MembershipPdu, Phase, RemovalTime, StopCause, World, address,
};
use crate::diagnostic::Code;
use crate::membership::card::{Card, Stance};
use crate::membership::gossip::{Gossip, OwnMark};
use crate::membership::settings::Islands;

/// Returns two separately formed clusters, and the summary of the cluster that is to dissolve.
fn apart() -> (World, Card) {
    let mut world = World::new();
    world.cut_off(&[1, 3], &[2]);
    world.start(1, &[1]);
    world.start(3, &[1]);
    world.start(2, &[2]);
    world.run(20);
    let own = world.nodes[&2].own().clone();
    let cluster = world.nodes[&2].cluster().unwrap();
    let contacts = vec![own.address().clone()];
    (world, Card { cluster, speaker: own, size: 1, contacts, stance: Stance::Ready })
}

/// Returns the replies of node 1 to the offer of node 2 to dissolve into the cluster `to`.
fn answer(world: &mut World, card: Card, to: ClusterId) -> Vec<MembershipPdu> {
    let from = card.speaker.clone();
    world.say(1, &MembershipPdu::Offer { from, to, card, removed: Vec::new() })
}

#[test]
fn a_cluster_promises_to_stay_to_who_gives_itself_up_for_it() {
    let (mut world, card) = apart();
    let to = world.nodes[&1].cluster().unwrap();
    assert_eq!(answer(&mut world, card.clone(), to), [], "its members have to answer first");
    world.run(1);
    let answer = answer(&mut world, card, to);
    assert!(matches!(&answer[..], [MembershipPdu::Promise { .. }]), "{answer:?}");
}

#[test]
fn no_cluster_gives_itself_up_for_one_whose_members_have_crashed_unnoticed() {
    for (tenths, has_crashed) in (0..50).flat_map(|it| [(it, true), (it, false)]) {
        let mut world = World::formed(&[1, 2, 3]);
        world.start(4, &[4]);
        if has_crashed {
            world.crash(2);
            world.crash(3);
        }
        world.run_for(Duration::from_millis(100 * tenths));
        world.with(4, |node, now| node.handle_join_as_member(now, vec![address(1)])).unwrap();
        world.run(if has_crashed { 30 } else { 1 });
        let expected = if has_crashed { Phase::Member } else { Phase::Stopped(StopCause::Merged) };
        assert_eq!(world.phase(4), expected, "after {tenths} tenths of a second");
    }
}

#[test]
fn an_offer_to_a_cluster_that_a_node_has_left_is_answered_by_the_card_of_its_own() {
    let (mut world, card) = apart();
    let to = card.cluster;
    let answer = answer(&mut world, card, to);
    assert!(matches!(&answer[..], [MembershipPdu::Card { .. }]), "{answer:?}");
}

/// Sends node 2 the summary of the cluster of node 1, with node 3 as the sender.
fn hear(world: &mut World, stance: Stance) {
    let from = world.nodes[&3].own().clone();
    let card = Card { stance, ..world.nodes[&1].card().unwrap() };
    world.say(2, &MembershipPdu::Card { from, card });
}

#[test]
fn a_cluster_gives_itself_up_for_one_whose_speaker_was_removed_here() {
    let (mut world, _) = apart();
    let removed = (world.nodes[&1].own().clone(), RemovalTime::since_1970(Duration::ZERO));
    world.node(2).gossip.add_tombstones(vec![removed], RemovalTime::since_1970(Duration::ZERO));
    hear(&mut world, Stance::Ready);
    assert_eq!(world.nodes[&2].phase(), Phase::Stopped(StopCause::Merged));
}

#[test]
fn a_speaker_that_the_other_cluster_never_hears_goes() {
    // The other cluster may have been unsettled for as long as the removal of this node took.
    for stance in [Stance::Ready, Stance::Unsettled] {
        let (mut world, _) = apart();
        let (now, by) = (world.now, world.nodes[&1].own().clone());
        world.node(2).handle_quarantined_by(now, &by);
        assert_eq!(world.nodes[&2].phase(), Phase::Member, "any stranger may say so");
        hear(&mut world, stance);
        world.node(2).handle_quarantined_by(now, &by);
        assert_eq!(world.nodes[&2].phase(), Phase::Stopped(StopCause::Downed));
    }
}

#[test]
fn who_is_unknown_to_a_member_that_goes_on_alone_begins_anew() {
    let mut world = World::formed(&[1, 2, 3]);
    // Simulate that node 2 was partitioned before node 3 joined, and that node 1 has crashed since.
    let node = world.node(2);
    let own = node.gossip.member(node.own()).unwrap().clone();
    node.gossip = Gossip::default();
    node.gossip.add(own.clone()).unwrap();
    node.gossip.stamp(own.node(), OwnMark::Give);
    node.is_changed = true;
    world.crash(1);
    world.run(40);
    assert_eq!(world.members(2), [(2, MemberStatus::Up)]);
    assert!(world.nodes[&3].poll_renewal().is_some());
}

/// Makes node 3 leave gracefully, and form its own cluster `after` seconds later.
fn left_and_formed_its_own(after: u64) -> World {
    let mut world = World::formed(&[1, 2, 3]);
    world.with(3, |node, now| node.handle_leave(now, &address(3))).unwrap();
    world.run(4);
    world.with(3, |node, now| node.handle_exit_done(now));
    let left = world.nodes[&3].own().clone();
    world.crash(3);
    world.run(after);
    world.start(3, &[3]);
    assert_eq!(world.phase(3), Phase::Member);
    for member in [1, 2] {
        world.with(member, |node, now| node.handle_replaced(now, &left));
    }
    world
}

#[test]
fn who_left_in_order_and_forms_its_own_cluster_gives_it_up() {
    // An immediate restart replaces a member that is not yet fully removed. After a delay, no
    // member sends traffic to the address.
    for pause in [0, 10] {
        let mut world = left_and_formed_its_own(pause);
        world.run(40);
        assert_eq!(world.phase(3), Phase::Stopped(StopCause::Merged), "after {pause} s");
    }
}

#[test]
fn who_left_long_ago_and_talks_to_a_former_member_gives_its_own_cluster_up() {
    let mut world = left_and_formed_its_own(300);
    world.run(60);
    assert_eq!(world.phase(3), Phase::Member, "nobody goes on looking for it");
    for _ in 0..120 {
        world.chatter(3, 1);
        world.run(1);
    }
    assert_eq!(world.phase(3), Phase::Stopped(StopCause::Merged));
}

#[test]
fn members_hear_from_each_other_of_a_cluster_that_is_not_ready_and_looks_for_nobody() {
    let (mut world, card) = apart();
    let (from, card) = (card.speaker.clone(), Card { stance: Stance::Unsettled, ..card });
    world.cut.remove(&(3, 2));
    world.cut.remove(&(2, 3));
    world.with(1, |node, now| node.take_card(now, &from, card));
    assert_eq!(world.islands(3), 1);
}

#[test]
fn overdue_merge_names_the_two_members_that_cannot_connect() {
    let (mut world, _) = apart();
    world.heal();
    world.cut_off(&[1], &[2]);
    world.with(3, |node, now| node.handle_seeds(now, vec![address(2)], Vec::new()));
    world.run(40);
    let problem = world.only_problem(3, Code::ClusterSeparate);
    assert!(problem.message.contains(&format!("{} and {}", address(1), address(2))), "{problem}");
}

#[test]
fn who_keeps_clusters_apart_does_not_return_to_one_that_has_it_as_a_seed() {
    let mut world = World::formed(&[1, 2]);
    let apart = super::ClusterSettings { islands: Islands::KeepApart, ..super::settings() };
    world.start_with(3, &[1], apart, super::Profile::default());
    world.start(4, &[4]);
    world.run(20);
    world.with(4, |node, now| node.handle_seeds(now, super::seeds(&[4, 3]), Vec::new()));
    world.cut_off(&[1, 2], &[3]);
    world.run(40);
    super::restarting::renew(&mut world, 0);
    world.run(40);
    assert_eq!(world.phase(3), Phase::Joining);
}

#[test]
fn a_node_belongs_to_the_cluster_in_which_it_was_heard_of_last() {
    let (mut world, card) = apart();
    let next = ClusterId::formed_at(RemovalTime::since_1970(Duration::from_secs(7)), 7);
    for cluster in [card.cluster, next] {
        world.with(1, |node, now| node.note_island(now, cluster, &card.speaker));
        world.run(1);
    }
    let islands = world.nodes[&1].explain(world.now).islands;
    assert!(matches!(&islands[..], [it] if it.cluster == next), "{islands:?}");
}

#[test]
fn a_cluster_that_gives_itself_up_says_for_which_one_and_how_large_both_are() {
    let (mut world, _) = apart();
    hear(&mut world, Stance::Fixed);
    let said = world.node(2).poll_decided().unwrap_or_default();
    let words =
        "(1 up) gives itself up for that of mem://Test@node:1, which has a member of the first";
    assert!(said.contains(words), "{said}");

    let (mut world, _) = apart();
    world.heal();
    world.with(2, |node, now| node.handle_join_as_member(now, vec![address(1)])).unwrap();
    world.run(10);
    let said = world.node(2).poll_decided().unwrap_or_default();
    assert!(
        said.ends_with("(1 up) gives itself up for that of mem://Test@node:1 (2 up)"),
        "{said}"
    );
}
