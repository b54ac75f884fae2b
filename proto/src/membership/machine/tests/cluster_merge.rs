//! Tests of the merge negotiation between the speakers of two clusters.

use std::time::Duration;

use super::{
    ClusterId, MemberStatus, MembershipPdu, Phase, RemovalTime, Simulation, StopCause, address,
};
use crate::diagnostic::Code;
use crate::membership::gossip::{Gossip, OwnMark};
use crate::membership::settings::Islands;
use crate::membership::summary::{ClusterSummary, Stance};

/// Returns two separately formed clusters, and the summary of the cluster that is to dissolve.
fn separate_clusters() -> (Simulation, ClusterSummary) {
    let mut sim = Simulation::new();
    sim.partition(&[1, 3], &[2]);
    sim.start(1, &[1]);
    sim.start(3, &[1]);
    sim.start(2, &[2]);
    sim.run(20);
    let own = sim.nodes[&2].own().clone();
    let cluster = sim.nodes[&2].cluster().unwrap();
    let contacts = vec![own.address().clone()];
    (sim, ClusterSummary { cluster, speaker: own, size: 1, contacts, stance: Stance::Ready })
}

/// Returns the replies of node 1 to the offer of node 2 to dissolve into the cluster `to`.
fn send_offer(sim: &mut Simulation, summary: ClusterSummary, to: ClusterId) -> Vec<MembershipPdu> {
    let from = summary.speaker.clone();
    sim.inject(1, &MembershipPdu::Offer { from, to, card: summary, removed: Vec::new() })
}

#[test]
fn merge_offer_is_answered_with_promise() {
    let (mut sim, summary) = separate_clusters();
    let to = sim.nodes[&1].cluster().unwrap();
    assert_eq!(
        send_offer(&mut sim, summary.clone(), to),
        [],
        "the members must first reply to a heartbeat"
    );
    sim.run(1);
    let replies = send_offer(&mut sim, summary, to);
    assert!(matches!(&replies[..], [MembershipPdu::Promise { .. }]), "{replies:?}");
}

#[test]
fn cluster_does_not_merge_into_cluster_with_undetected_crashes() {
    for (tenths, has_crashed) in (0..50).flat_map(|tenths| [(tenths, true), (tenths, false)]) {
        let mut sim = Simulation::formed(&[1, 2, 3]);
        sim.start(4, &[4]);
        if has_crashed {
            sim.crash(2);
            sim.crash(3);
        }
        sim.run_for(Duration::from_millis(100 * tenths));
        sim.with(4, |node, now| node.handle_join_as_member(now, vec![address(1)])).unwrap();
        sim.run(if has_crashed { 30 } else { 1 });
        let expected = if has_crashed { Phase::Member } else { Phase::Stopped(StopCause::Merged) };
        assert_eq!(sim.phase(4), expected, "after {tenths} tenths of a second");
    }
}

#[test]
fn offer_to_wrong_cluster_is_answered_with_summary() {
    let (mut sim, summary) = separate_clusters();
    let to = summary.cluster;
    let replies = send_offer(&mut sim, summary, to);
    assert!(matches!(&replies[..], [MembershipPdu::Card { .. }]), "{replies:?}");
}

/// Sends node 2 the summary of the cluster of node 1, with node 3 as the sender.
fn send_summary(sim: &mut Simulation, stance: Stance) {
    let from = sim.nodes[&3].own().clone();
    let summary = ClusterSummary { stance, ..sim.nodes[&1].summary().unwrap() };
    sim.inject(2, &MembershipPdu::Card { from, card: summary });
}

#[test]
fn cluster_merges_into_cluster_whose_speaker_it_removed() {
    let (mut sim, _) = separate_clusters();
    let removed = (sim.nodes[&1].own().clone(), RemovalTime::since_1970(Duration::ZERO));
    sim.node(2).gossip.add_tombstones(vec![removed], RemovalTime::since_1970(Duration::ZERO));
    send_summary(&mut sim, Stance::Ready);
    assert_eq!(sim.nodes[&2].phase(), Phase::Stopped(StopCause::Merged));
}

#[test]
fn speaker_quarantined_by_merge_target_downs_itself() {
    // The other cluster may have been unsettled for as long as the removal of this node took.
    for stance in [Stance::Ready, Stance::Unsettled] {
        let (mut sim, _) = separate_clusters();
        let now = sim.now;
        let by = sim.nodes[&1].own().clone();
        sim.node(2).handle_quarantined_by(now, &by);
        assert_eq!(
            sim.nodes[&2].phase(),
            Phase::Member,
            "a quarantine by an unknown node is ignored"
        );
        send_summary(&mut sim, stance);
        sim.node(2).handle_quarantined_by(now, &by);
        assert_eq!(sim.nodes[&2].phase(), Phase::Stopped(StopCause::Downed));
    }
}

#[test]
fn node_unknown_to_sole_surviving_member_rejoins() {
    let mut sim = Simulation::formed(&[1, 2, 3]);
    // Simulate that node 2 was partitioned before node 3 joined, and that node 1 has crashed since.
    let node = sim.node(2);
    let member = node.gossip.member(node.own()).unwrap().clone();
    node.gossip = Gossip::default();
    node.gossip.add(member.clone()).unwrap();
    node.gossip.stamp(member.node(), OwnMark::Give);
    node.is_changed = true;
    sim.crash(1);
    sim.run(40);
    assert_eq!(sim.members(2), [(2, MemberStatus::Up)]);
    assert!(sim.nodes[&3].poll_renewal().is_some());
}

/// Makes node 3 leave gracefully, and form its own cluster `after` seconds later.
fn leave_and_form_own_cluster(after: u64) -> Simulation {
    let mut sim = Simulation::formed(&[1, 2, 3]);
    sim.with(3, |node, now| node.handle_leave(now, &address(3))).unwrap();
    sim.run(4);
    sim.with(3, |node, now| node.handle_exit_done(now));
    let left = sim.nodes[&3].own().clone();
    sim.crash(3);
    sim.run(after);
    sim.start(3, &[3]);
    assert_eq!(sim.phase(3), Phase::Member);
    for member in [1, 2] {
        sim.with(member, |node, now| node.handle_replaced(now, &left));
    }
    sim
}

#[test]
fn cluster_formed_by_recent_leaver_merges_back() {
    // An immediate restart replaces a member that is not yet fully removed. After a delay, no
    // member sends traffic to the address.
    for pause in [0, 10] {
        let mut sim = leave_and_form_own_cluster(pause);
        sim.run(40);
        assert_eq!(sim.phase(3), Phase::Stopped(StopCause::Merged), "after {pause} s");
    }
}

#[test]
fn cluster_formed_by_old_leaver_merges_back_on_traffic() {
    let mut sim = leave_and_form_own_cluster(300);
    sim.run(60);
    assert_eq!(sim.phase(3), Phase::Member, "the address is no longer probed");
    for _ in 0..120 {
        sim.send_other_traffic(3, 1);
        sim.run(1);
    }
    assert_eq!(sim.phase(3), Phase::Stopped(StopCause::Merged));
}

#[test]
fn summary_of_unsettled_cluster_is_forwarded_to_members() {
    let (mut sim, summary) = separate_clusters();
    let from = summary.speaker.clone();
    let summary = ClusterSummary { stance: Stance::Unsettled, ..summary };
    sim.cut_links.remove(&(3, 2));
    sim.cut_links.remove(&(2, 3));
    sim.with(1, |node, now| node.process_summary(now, &from, summary));
    assert_eq!(sim.island_events(3), 1);
}

#[test]
fn overdue_merge_names_the_two_members_that_cannot_connect() {
    let (mut sim, _) = separate_clusters();
    sim.heal();
    sim.partition(&[1], &[2]);
    sim.with(3, |node, now| node.handle_seeds(now, vec![address(2)], Vec::new()));
    sim.run(40);
    let problem = sim.only_problem(3, Code::ClusterSeparate);
    assert!(problem.message.contains(&format!("{} and {}", address(1), address(2))), "{problem}");
}

#[test]
fn keep_apart_node_does_not_rejoin_cluster_that_lists_it_as_seed() {
    let mut sim = Simulation::formed(&[1, 2]);
    let apart = super::ClusterSettings { islands: Islands::KeepApart, ..super::settings() };
    sim.start_with(3, &[1], apart, super::Profile::default());
    sim.start(4, &[4]);
    sim.run(20);
    sim.with(4, |node, now| node.handle_seeds(now, super::seeds(&[4, 3]), Vec::new()));
    sim.partition(&[1, 2], &[3]);
    sim.run(40);
    super::restarting::rejoin_due_nodes(&mut sim, 0);
    sim.run(40);
    assert_eq!(sim.phase(3), Phase::Joining);
}

#[test]
fn node_is_attributed_to_its_most_recently_seen_cluster() {
    let (mut sim, summary) = separate_clusters();
    let next = ClusterId::formed_at(RemovalTime::since_1970(Duration::from_secs(7)), 7);
    for cluster in [summary.cluster, next] {
        sim.with(1, |node, now| node.record_other_cluster(now, cluster, &summary.speaker));
        sim.run(1);
    }
    let islands = sim.nodes[&1].explain(sim.now).islands;
    assert!(matches!(&islands[..], [island] if island.cluster == next), "{islands:?}");
}

#[test]
fn merge_log_names_target_cluster_and_both_sizes() {
    let (mut sim, _) = separate_clusters();
    sim.heal();
    sim.with(2, |node, now| node.handle_join_as_member(now, vec![address(1)])).unwrap();
    sim.run(10);
    let decision = sim.node(2).poll_decided().unwrap_or_default();
    assert!(
        decision.ends_with("(1 up) is merging into the cluster of mem://Test@node:1 (2 up)"),
        "{decision}"
    );
}
