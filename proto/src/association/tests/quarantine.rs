//! Quarantine scenarios: a quarantined incarnation is refused, but its successor is accepted.

use std::time::{Duration, Instant};

use super::pair::{DialOutcome, Pair};
use super::{ADA, BOB, Side};
use crate::address::{Uid, UniqueAddress};
use crate::association::control::Refusal;
use crate::association::quarantine::FenceCause;
use crate::association::{Association, AssociationState};
use crate::event::Reason;
use crate::settings::AssociationSettings;

const SECOND: Duration = Duration::from_secs(1);

/// Returns a pair in which `side` has quarantined the other side's incarnation.
fn quarantined_by(side: Side) -> Pair {
    let mut pair = Pair::up(ADA);
    let uid = pair.drivers[1 - side].uid();
    pair.quarantine(side, uid);
    pair.run_for(SECOND);
    pair
}

#[test]
fn quarantine_blocks_messages_in_both_directions() {
    for side in [ADA, BOB] {
        let mut pair = quarantined_by(side);
        let before = [ADA, BOB].map(|side| pair.drivers[side].inbox.len());
        assert_eq!(pair.states()[side], AssociationState::Quarantined);
        pair.tell(side);
        pair.tell(1 - side);
        pair.run_for(30 * SECOND);
        assert_eq!([ADA, BOB].map(|side| pair.drivers[side].inbox.len()), before);
        assert_eq!(pair.states()[side], AssociationState::Quarantined);
        assert!(pair.has_given_up(side, Reason::Quarantined));
        assert!(pair.has_given_up(1 - side, Reason::HandshakeRefused));
        assert_eq!(pair.open_wires(), 0);
    }
}

#[test]
fn restored_quarantine_keeps_only_final_entries_after_a_renewal() {
    let pair = Pair::up(ADA);
    let [own, peer] = [ADA, BOB].map(|side| pair.drivers[side].identity.clone());
    let association = |identity| {
        Association::new(AssociationSettings::default(), identity, peer.local.address().clone(), 0)
    };
    let uids = [Uid::new(1), Uid::new(2)];
    let mut evicted = association(own.clone());
    assert!(evicted.save_quarantine().is_none());
    evicted.handle_quarantine(Instant::now(), uids[0], FenceCause::Removed);
    evicted.handle_quarantine(Instant::now(), uids[1], FenceCause::Final);
    let refusals = |identity| {
        let mut successor = association(identity);
        successor.restore_quarantine(evicted.save_quarantine().unwrap());
        uids.map(|uid| successor.refusal_for(uid))
    };
    assert_eq!(
        refusals(own.clone()),
        [Some(Refusal::Quarantined), Some(Refusal::StaleIncarnation)]
    );

    let mut renewed = own.clone();
    renewed.local = UniqueAddress::new(own.local.address().clone(), Uid::new(u64::MAX));
    assert_eq!(refusals(renewed), [None, Some(Refusal::StaleIncarnation)]);
}

#[test]
fn quarantine_during_dial_gives_up_when_dial_fails() {
    let mut pair = Pair::up(ADA);
    pair.dial_outcomes = [DialOutcome::Blackhole; 2];
    pair.cut([true, true]);
    pair.tell(ADA);
    pair.run_for(SECOND);
    assert_eq!(pair.states()[ADA], AssociationState::Dialing);
    pair.quarantine(ADA, pair.drivers[BOB].uid());
    pair.run_for(5 * SECOND);
    assert!(pair.has_given_up(ADA, Reason::Quarantined));
}

#[test]
fn successor_of_quarantined_incarnation_is_accepted() {
    for (side, sender) in [(ADA, ADA), (ADA, BOB), (BOB, ADA), (BOB, BOB)] {
        let mut pair = quarantined_by(side);
        pair.restart(1 - side, 9);
        pair.tell(sender);
        pair.run_for(SECOND);
        assert_eq!(pair.states(), [AssociationState::Up; 2], "{side} and {sender}");
        assert_eq!(
            pair.drivers[1 - sender].inbox.len(),
            if sender == ADA && side == BOB { 2 } else { 1 }
        );
    }
}

#[test]
fn rejoined_node_reconnects_and_sends_queued_messages() {
    for (side, was_quarantined) in [(ADA, false), (BOB, false), (ADA, true), (BOB, true)] {
        // The scenario also covers a side that has quarantined the other side as removed.
        let mut pair = if was_quarantined { quarantined_by(side) } else { Pair::up(ADA) };
        let before = [ADA, BOB].map(|side| pair.drivers[side].inbox.len());
        pair.rejoin(side, 9);
        pair.tell(side);
        pair.run_for(2 * SECOND);
        pair.tell(1 - side);
        pair.run_for(SECOND);
        assert_eq!(pair.states(), [AssociationState::Up; 2], "{side} {was_quarantined}");
        let [ada, bob] = [ADA, BOB].map(|side| pair.drivers[side].inbox.len() - before[side]);
        assert_eq!((ada, bob), (1, 1), "{side} {was_quarantined}");
        assert_eq!(pair.drivers[1 - side].inbox.last().map(|(from, _)| from.get()), Some(9));
    }
}

/// The apparent replacement was not a restart, but a different node with a duplicate address.
#[test]
fn rejoin_lifts_quarantine_of_replaced_incarnation() {
    let mut pair = Pair::up(ADA);
    let first = pair.drivers[BOB].uid().get();
    pair.rejoin(BOB, 9);
    pair.tell(BOB);
    pair.run_for(2 * SECOND);
    pair.rejoin(BOB, first);
    pair.rejoin(ADA, 10);
    pair.tell(ADA);
    pair.run_for(2 * SECOND);
    assert_eq!(pair.states(), [AssociationState::Up; 2]);
}

#[test]
fn unknown_peer_can_be_quarantined_before_first_contact() {
    let mut pair = Pair::new(1);
    pair.quarantine(BOB, Uid::new(1));
    pair.tell(ADA);
    pair.run_for(SECOND);
    assert!(pair.has_given_up(ADA, Reason::HandshakeRefused));
    assert_eq!(pair.states()[BOB], AssociationState::Quarantined);
}

#[test]
fn quarantining_other_incarnation_does_not_affect_current_one() {
    let mut pair = Pair::up(ADA);
    pair.quarantine(ADA, Uid::new(77));
    pair.tell(ADA);
    pair.run_for(SECOND);
    assert_eq!(pair.states(), [AssociationState::Up; 2]);
    assert_eq!(pair.delivered_to(BOB), [1, 2]);
}

#[test]
fn failed_incoming_links_neither_delay_dial_nor_hide_refusal() {
    let mut pair = quarantined_by(ADA);
    for _ in 0..100 {
        pair.tell(ADA);
        pair.tell(BOB);
        pair.run_for(SECOND);
        let error = pair.drivers[BOB].machine.last_error().message();
        assert!(error.contains("quarantined"), "{error}");
    }
    assert!(!pair.has_given_up(BOB, Reason::Unreachable));
}

#[test]
fn quarantined_chooser_gives_up_despite_repeated_incoming_dials() {
    for dial_outcome in [DialOutcome::Connected, DialOutcome::Blackhole] {
        let mut pair = Pair::up(ADA);
        pair.dial_outcomes = [DialOutcome::Blackhole; 2];
        pair.cut([true, true]);
        pair.tell(ADA);
        pair.run_for(20 * SECOND);
        pair.quarantine(BOB, pair.drivers[ADA].uid());
        (pair.dial_outcomes[ADA], pair.dial_outcomes[BOB]) = (dial_outcome, DialOutcome::Connected);
        for _ in 0..200 {
            pair.tell(BOB);
            pair.run_for(SECOND / 5);
        }
        let reasons = [Reason::HandshakeRefused, Reason::Unreachable];
        assert!(reasons.iter().any(|reason| pair.has_given_up(ADA, *reason)), "{dial_outcome:?}");
    }
}
