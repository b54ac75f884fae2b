//! Quarantine scenarios: a quarantined incarnation is refused, but its successor is accepted.

use std::time::Duration;

use super::pair::{DialOutcome, Pair};
use super::{ADA, BOB, Side};
use crate::address::Uid;
use crate::association::AssociationState;
use crate::event::Reason;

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
fn a_quarantined_peer_is_cut_off_and_neither_side_gets_through() {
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
fn what_waits_for_a_peer_that_is_quarantined_during_a_dial_ends_with_that_dial() {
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
fn the_incarnation_after_a_quarantined_one_is_talked_to() {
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
fn a_node_that_begins_anew_talks_to_all_again_and_what_waited_goes_out() {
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
fn a_node_that_begins_anew_talks_again_to_one_that_it_took_for_replaced() {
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
fn a_stranger_is_quarantined_before_it_is_met() {
    let mut pair = Pair::new(1);
    pair.quarantine(BOB, Uid::new(1));
    pair.tell(ADA);
    pair.run_for(SECOND);
    assert!(pair.has_given_up(ADA, Reason::HandshakeRefused));
    assert_eq!(pair.states()[BOB], AssociationState::Quarantined);
}

#[test]
fn another_incarnation_is_quarantined_without_harm_to_the_present_one() {
    let mut pair = Pair::up(ADA);
    pair.quarantine(ADA, Uid::new(77));
    pair.tell(ADA);
    pair.run_for(SECOND);
    assert_eq!(pair.states(), [AssociationState::Up; 2]);
    assert_eq!(pair.delivered_to(BOB), [1, 2]);
}

#[test]
fn links_of_the_peer_that_come_to_nothing_neither_put_the_own_dial_off_nor_hide_its_refusal() {
    let mut pair = quarantined_by(ADA);
    for _ in 0..100 {
        pair.tell(ADA);
        pair.tell(BOB);
        pair.run_for(SECOND);
        let error = pair.drivers[BOB].machine.last_why();
        assert!(error.contains("quarantined"), "{error}");
    }
    assert!(!pair.has_given_up(BOB, Reason::Unreachable));
}

#[test]
fn a_chooser_gives_up_though_the_peer_that_has_fenced_it_dials_it_again_and_again() {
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
