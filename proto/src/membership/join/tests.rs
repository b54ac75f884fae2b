//! Tests of the seed join process.

use std::time::Duration;

use super::{Address, ClusterId, Instant, JoinSettings, JoinStep, Joiner, UniqueAddress};
use crate::membership::event::JoinRefusal;
use crate::membership::tests::unique;

const SECOND: Duration = Duration::from_secs(1);
const CLUSTER: ClusterId = ClusterId::new(7);

fn address(n: u16) -> Address {
    unique(n).address().clone()
}

/// Starts a joiner for node `self_port` with these seeds.
fn start(self_port: u16, seeds: &[u16]) -> (Joiner, Instant) {
    let now = Instant::now();
    let mut joiner = Joiner::new(address(self_port), JoinSettings::default());
    joiner.handle_start(now, seeds.iter().map(|n| address(*n)).collect());
    (joiner, now)
}

fn steps(joiner: &mut Joiner) -> Vec<JoinStep> {
    std::iter::from_fn(|| joiner.poll_step()).collect()
}

/// Advances time and returns the steps produced in the meantime.
fn advance(joiner: &mut Joiner, from: Instant, until: Instant) -> Vec<JoinStep> {
    let mut all = steps(joiner);
    let mut now = from;
    while let Some(due) = joiner.poll_timeout().filter(|due| *due <= until) {
        assert!(due >= now, "the timeout is in the past");
        now = due;
        joiner.handle_timeout(now);
        all.extend(steps(joiner));
    }
    all
}

fn request(member: &UniqueAddress) -> JoinStep {
    JoinStep::SendJoin(member.clone(), CLUSTER)
}

#[test]
fn only_seed_forms_cluster_immediately() {
    let (mut joiner, _) = start(1, &[1, 1]);
    assert_eq!(steps(&mut joiner), [JoinStep::Form]);
    assert_eq!(joiner.poll_timeout(), None);
}

#[test]
fn progress_counts_seed_as_non_member_until_reply_expires() {
    let (mut joiner, now) = start(2, &[1, 2]);
    joiner.handle_nack(now, &unique(1));
    let progress = |seconds| joiner.progress(now + SECOND * seconds).unwrap().to_string();
    assert_eq!(
        [1, 20].map(|seconds| progress(seconds).contains("1 of them is not in a cluster")),
        [true, false]
    );
}

#[test]
fn first_seed_forms_when_others_are_non_members_or_silent() {
    let (mut joiner, now) = start(1, &[1, 2, 3]);
    let expected = [JoinStep::SendInitJoin(address(2)), JoinStep::SendInitJoin(address(3))];
    assert_eq!(steps(&mut joiner), expected);
    joiner.handle_nack(now, &unique(2));
    joiner.handle_nack(now, &unique(9));
    assert_eq!(steps(&mut joiner), []);
    joiner.handle_nack(now, &unique(3));
    assert_eq!(steps(&mut joiner), [JoinStep::Form]);

    let (mut joiner, now) = start(1, &[1, 2, 3]);
    assert!(
        !advance(&mut joiner, now, now + SECOND * 5 - SECOND / 1_000).contains(&JoinStep::Form)
    );
    assert_eq!(advance(&mut joiner, now, now + SECOND * 5).last(), Some(&JoinStep::Form));
}

#[test]
fn member_that_rejects_join_does_not_count_toward_formation() {
    let (mut joiner, now) = start(1, &[2, 3]);
    let former = [1, 2, 3].map(address).into();
    let rejoin = super::RejoinState::new(address(1), CLUSTER, former, SECOND * 4);
    joiner.handle_rejoin(now, Some(rejoin));
    // The first `Ack` without a cluster summary only causes the member to be asked again.
    for _ in 0..2 {
        joiner.handle_ack(now, &unique(3), CLUSTER);
    }
    assert_eq!(steps(&mut joiner).last(), Some(&request(&unique(3))));
    let later = now + SECOND * 9;
    joiner.handle_nack(later, &unique(3));
    joiner.handle_rejoining_reply(later, &unique(2), CLUSTER);
    let group = super::FormationGroup {
        excluded: [].into(),
        nodes: [1, 2].map(address).into(),
        rank: 0,
        grace_period: SECOND * 4,
    };
    assert_eq!(steps(&mut joiner).last(), Some(&JoinStep::FormReplacement(group)));
}

#[test]
fn node_without_formation_permit_retries_next_round() {
    let (mut joiner, now) = start(1, &[1, 2]);
    for round in 0..3 {
        let now = now + SECOND * round;
        assert_eq!(advance(&mut joiner, now, now), [JoinStep::SendInitJoin(address(2))]);
        joiner.handle_nack(now, &unique(2));
        assert_eq!(steps(&mut joiner), [JoinStep::Form]);
        joiner.handle_wait(now);
        assert_eq!(advance(&mut joiner, now, now + SECOND - SECOND / 1_000), []);
    }
}

#[test]
fn refusal_blocks_first_seed_only_if_sent_by_seed() {
    let (mut joiner, now) = start(1, &[1, 2]);
    joiner.handle_contact(&address(9));
    joiner.handle_refused(now, &unique(9), &JoinRefusal::Full);
    let steps = advance(&mut joiner, now, now + SECOND * 5);
    assert_eq!(steps.last(), Some(&JoinStep::Form));

    let (mut joiner, now) = start(1, &[1, 2]);
    joiner.handle_refused(now, &unique(2), &JoinRefusal::Full);
    assert!(!advance(&mut joiner, now, now + SECOND * 100).contains(&JoinStep::Form));
    joiner.handle_nack(now + SECOND * 100, &unique(2));
    assert_eq!(advance(&mut joiner, now, now).last(), Some(&JoinStep::Form));
}

#[test]
fn node_resolved_from_seed_name_forms_after_seed_timeout() {
    let (mut joiner, now) = start(1, &[9]);
    joiner.handle_resolved_seeds(now, vec![address(1)], vec![address(9)]);
    assert!(!advance(&mut joiner, now, now + SECOND * 4).contains(&JoinStep::Form));
    // The name later resolves to another address, which gets time to answer before formation.
    let late = now + SECOND * 4;
    joiner.handle_resolved_seeds(late, vec![address(1), address(2)], vec![address(9)]);
    assert_eq!(steps(&mut joiner), [JoinStep::SendInitJoin(address(2))]);
    joiner.handle_nack(late, &unique(2));
    let steps = advance(&mut joiner, late, late + SECOND * 5 - SECOND / 1_000);
    assert!(!steps.contains(&JoinStep::Form), "{steps:?}");
    assert_eq!(advance(&mut joiner, late, late + SECOND * 5).last(), Some(&JoinStep::Form));
}

#[test]
fn seed_names_are_retried_but_do_not_block_formation() {
    let (mut joiner, now) = start(1, &[1, 9]);
    joiner.handle_resolved_seeds(now, vec![address(1), address(2)], vec![address(9)]);
    let sent = advance(&mut joiner, now, now + SECOND);
    assert_eq!(sent.iter().filter(|step| **step == JoinStep::SendInitJoin(address(9))).count(), 2);
    joiner.handle_nack(now, &unique(2));
    assert_eq!(steps(&mut joiner), [JoinStep::Form], "the node is listed by its own address");
}

#[test]
fn only_first_seed_forms_cluster() {
    let (mut joiner, now) = start(2, &[1, 2, 3]);
    joiner.handle_nack(now, &unique(1));
    joiner.handle_nack(now, &unique(3));
    let steps = advance(&mut joiner, now, now + SECOND * 100);
    assert!(steps.len() >= 200 && !steps.contains(&JoinStep::Form));
}

#[test]
fn first_ack_wins_until_join_times_out() {
    let (mut joiner, now) = start(3, &[1, 2]);
    joiner.handle_ack(now, &unique(2), CLUSTER);
    assert_eq!(joiner.pending_join(), None, "the cluster summary may have been lost");
    joiner.handle_ack(now, &unique(2), CLUSTER);
    joiner.handle_ack(now, &unique(1), CLUSTER);
    assert_eq!(joiner.pending_join(), Some((&unique(2), CLUSTER)));
    let requests = advance(&mut joiner, now, now + SECOND * 10);
    assert_eq!(requests.iter().filter(|step| **step == request(&unique(2))).count(), 10);
    assert_eq!(joiner.pending_join(), None);
    joiner.handle_ack(now + SECOND * 10, &unique(1), CLUSTER);
    assert_eq!(joiner.pending_join(), Some((&unique(1), CLUSTER)));
    joiner.handle_nack(now + SECOND * 10, &unique(1));
    assert_eq!(joiner.pending_join(), None);
}

#[test]
fn first_seed_does_not_form_on_silence_after_seeing_cluster() {
    let (mut joiner, now) = start(1, &[1, 2]);
    joiner.handle_ack(now, &unique(2), CLUSTER);
    joiner.handle_ack(now, &unique(2), CLUSTER);
    assert!(!advance(&mut joiner, now, now + SECOND * 100).contains(&JoinStep::Form));
    joiner.handle_nack(now + SECOND * 100, &unique(2));
    joiner.handle_nack(now + SECOND * 100, &unique(2));
    assert_eq!(steps(&mut joiner).last(), Some(&JoinStep::Form));
}
