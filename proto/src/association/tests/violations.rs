//! Protocol violation scenarios: unexpected frames, and additional links beside the active link.

use std::time::{Duration, Instant};

use super::connect::{activate, after_hello, welcome};
use super::driver::{Effect, Packet, TestDriver};
use super::pair::Pair;
use super::{ADA, BOB, Side, address, unique};
use crate::address::UniqueAddress;
use crate::association::control::{ControlPdu, Refusal};
use crate::association::{Action, AssociationState};
use crate::settings::Settings;

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn welcome_from_wrong_address_closes_link() {
    let (mut driver, now, link) = after_hello();
    let other = UniqueAddress::new(address(7), unique(BOB, 2).uid());
    let effects = driver.packet(now, link, welcome(other));
    assert_eq!(effects, [Effect::Close(link)]);
    assert_eq!(driver.machine.state(), AssociationState::Backoff);
}

#[test]
fn second_welcome_closes_link() {
    let mut pair = Pair::up(ADA);
    pair.inject(0, ADA, welcome(unique(BOB, 2)));
    assert_eq!(pair.states()[ADA], AssociationState::Backoff);
    pair.run_until(SECOND, |pair| pair.agreed_wire() == Some(1));
}

#[test]
fn unexpected_pdu_closes_only_its_own_link() {
    let pdus = [
        welcome(unique(ADA, 1)),
        welcome(unique(BOB, 2)),
        Packet::Control(ControlPdu::Refuse(Refusal::Stopping)),
        activate(0),
        Packet::Control(ControlPdu::Goodbye),
    ];
    for (pdu, side) in pdus.iter().flat_map(|pdu| [(pdu, ADA), (pdu, BOB)]) {
        let (mut pair, wire) = pair_with_pending_link(side);
        assert_eq!(pair.open_wires(), 2);
        pair.inject(wire, side, pdu.clone());
        assert_eq!(pair.agreed_wire(), Some(0), "{pdu:?} at {side}");
        pair.run_for(SECOND);
        assert_eq!(pair.agreed_wire(), Some(0), "{pdu:?} at {side}");
        assert_eq!(pair.open_wires(), 1, "{pdu:?} at {side}");
    }
}

#[test]
fn unexpected_activate_on_active_link_closes_link() {
    for (side, generation) in [(ADA, 0), (ADA, 2), (BOB, 0), (BOB, 1)] {
        let mut pair = Pair::up(ADA);
        pair.inject(0, side, activate(generation));
        assert_eq!(pair.states()[side], AssociationState::Backoff, "{side} {generation}");
        pair.run_until(SECOND, |pair| pair.agreed_wire() == Some(1));
    }
}

#[test]
fn unselected_link_is_closed_after_handshake_timeout() {
    for side in [ADA, BOB] {
        let (mut pair, _) = pair_with_pending_link(side);
        pair.run_for(Duration::from_millis(4_900));
        assert_eq!(pair.open_wires(), 2);
        pair.run_for(Duration::from_millis(200));
        assert_eq!(pair.open_wires(), 1);
        assert_eq!(pair.agreed_wire(), Some(0));
    }
}

#[test]
fn later_selection_switches_active_link() {
    let (mut pair, wire) = pair_with_pending_link(BOB);
    pair.inject(wire, BOB, activate(2));
    assert_eq!(pair.active_wire(BOB), Some(wire));
    assert_eq!(pair.count(BOB, |action| matches!(action, Action::Deactivate { .. })), 1);
}

#[test]
fn non_chooser_accepts_selection_after_corrupted_generation() {
    let now = Instant::now();
    let mut bob = TestDriver::new(Settings::lan().association, unique(BOB, 2), &unique(ADA, 1));
    let hello = Pair::new(1).drivers[ADA].identity.hello(address(BOB), None);
    for generation in [u64::MAX, 2, 3] {
        let (link, _) = bob.hello(now, &hello);
        bob.packet(now, link, activate(generation));
        assert_eq!(bob.active.map(|(active, _)| active), Some(link), "{generation}");
        bob.packet(now, link, Packet::End);
    }
}

#[test]
fn non_chooser_accepts_selection_after_generation_reset() {
    let mut pair = Pair::up(ADA);
    for _ in 0..3 {
        pair.cut([true, true]);
        pair.tell(ADA);
        pair.run_until(SECOND, |pair| pair.is_quiet());
    }
    let (mut pair, wire) = add_pending_link(pair, BOB);
    pair.inject(wire, BOB, activate(1));
    assert_eq!(pair.active_wire(BOB), Some(wire));
}

/// Returns a pair that is up, and a second wire that is pending at `side` beside the active wire.
fn pair_with_pending_link(side: Side) -> (Pair, usize) {
    add_pending_link(Pair::up(ADA), side)
}

fn add_pending_link(mut pair: Pair, side: Side) -> (Pair, usize) {
    let wire = pair.connect();
    let hello = pair.drivers[1 - side].identity.hello(address(side), None);
    pair.inject(wire, side, Packet::Hello(hello));
    (pair, wire)
}
