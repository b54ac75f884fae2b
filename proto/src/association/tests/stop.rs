//! Shutdown scenarios of an association.

use std::time::Duration;

use super::connect::{after_hello, welcome};
use super::driver::{Effect, Packet};
use super::invariants::is_dial;
use super::pair::{DialOutcome, Pair};
use super::{ADA, BOB, address, unique};
use crate::association::control::{ControlPdu, Refusal};
use crate::association::lifecycle::GRACEFUL_CLOSE;
use crate::association::{Action, AssociationState};
use crate::event::Reason;

const SECOND: Duration = Duration::from_secs(1);

fn is_graceful_close(action: &Action) -> bool {
    matches!(action, Action::Close { why: GRACEFUL_CLOSE, .. })
}

#[test]
fn stop_delivers_queued_messages_and_sends_goodbye() {
    for side in [ADA, BOB] {
        let mut pair = Pair::up(ADA);
        for _ in 0..10 {
            pair.tell(side);
            pair.tell(1 - side);
        }
        pair.stop(side);
        assert_eq!(pair.states()[side], AssociationState::Draining);
        pair.run_for(SECOND);
        assert!(pair.drivers[side].has_stopped);
        assert!(pair.has_given_up(1 - side, Reason::PeerStopped));
        assert_eq!(pair.count(side, is_graceful_close), 1);
        assert_eq!(pair.states(), [AssociationState::Idle; 2]);
        assert_eq!(pair.open_wires(), 0);
        for side in [ADA, BOB] {
            assert_eq!(pair.delivered_to(side).len() as u64, pair.drivers[1 - side].last_queued);
        }
    }
}

#[test]
fn both_sides_can_stop_simultaneously() {
    let mut pair = Pair::up(ADA);
    for side in [ADA, BOB] {
        pair.tell(side);
        pair.stop(side);
    }
    pair.run_for(SECOND);
    for side in [ADA, BOB] {
        assert!(pair.drivers[side].has_stopped);
        assert_eq!(pair.delivered_to(side).len() as u64, pair.drivers[1 - side].last_queued);
    }
    assert_eq!(pair.open_wires(), 0);
}

#[test]
fn stop_right_after_link_selection_loses_nothing() {
    for stopper in [ADA, BOB] {
        let mut pair = Pair::new(1);
        pair.latency = 20..21;
        pair.tell(ADA);
        pair.tell(BOB);
        while pair.states()[stopper] != AssociationState::Up {
            assert!(pair.step(pair.now + SECOND));
        }
        pair.stop(stopper);
        pair.run_for(SECOND);
        assert!(pair.drivers[stopper].has_stopped);
        assert!(pair.has_given_up(1 - stopper, Reason::PeerStopped));
        assert_eq!(pair.delivered_to(ADA), [1], "{stopper} stopped");
        assert_eq!(pair.delivered_to(BOB), [1], "{stopper} stopped");
    }
}

#[test]
fn stop_during_handshake_delivers_queued_frames_first() {
    for side in [ADA, BOB] {
        let mut pair = Pair::new(1);
        pair.tell(side);
        pair.stop(side);
        assert_eq!(pair.states()[side], AssociationState::Dialing);
        pair.run_for(SECOND);
        assert!(pair.drivers[side].has_stopped);
        assert_eq!(pair.delivered_to(1 - side), [1]);
    }
}

#[test]
fn stop_with_empty_queue_aborts_handshake() {
    let mut pair = Pair::new(1);
    let hello = pair.drivers[ADA].identity.hello(address(BOB), None);
    pair.drivers[BOB].hello(pair.now, &hello);
    pair.stop(BOB);
    assert!(pair.drivers[BOB].has_stopped);
    assert_eq!(pair.drivers[BOB].violation(), None);
}

#[test]
fn stop_completes_when_dial_fails() {
    let mut pair = Pair::new(1);
    pair.dial_outcomes[ADA] = DialOutcome::Refused;
    pair.tell(ADA);
    pair.stop(ADA);
    pair.run_for(SECOND);
    assert!(pair.drivers[ADA].has_stopped);
    assert_eq!(pair.drivers[ADA].dead_letters, [1]);
    assert_eq!(pair.count(ADA, is_dial), 1);
}

#[test]
fn stop_completes_on_goodbye_from_peer() {
    let (mut driver, now, link) = after_hello();
    driver.stop(now);
    driver.packet(now, link, welcome(unique(BOB, 2)));
    assert_eq!(
        driver.machine.state(),
        AssociationState::Up,
        "the activation is not acknowledged yet"
    );
    let goodbye = Packet::Control(ControlPdu::Goodbye);
    let effects = driver.packet(now, link, goodbye.clone());
    assert_eq!(effects, [Effect::Send(link, goodbye), Effect::Close(link)]);
    assert!(driver.has_stopped);
}

#[test]
fn stop_without_link_completes_immediately() {
    let mut pair = Pair::new(1);
    pair.dial_outcomes[ADA] = DialOutcome::Refused;
    pair.tell(ADA);
    pair.run_until(SECOND, |pair| pair.states()[ADA] == AssociationState::Backoff);
    for side in [ADA, BOB] {
        pair.stop(side);
        assert!(pair.drivers[side].has_stopped);
        pair.stop(side);
        pair.tell(side);
        assert_eq!(pair.count(side, |action| *action == Action::Stopped), 1);
    }
    pair.run_for(Duration::from_secs(60));
    assert_eq!(pair.count(ADA, is_dial), 1);
    assert_eq!(pair.drivers[ADA].dead_letters, [1]);
}

#[test]
fn unanswered_goodbye_times_out() {
    let mut pair = Pair::up(ADA);
    pair.cut([false, false]);
    pair.stop(ADA);
    pair.run_for(Duration::from_millis(4_900));
    assert_eq!(pair.states()[ADA], AssociationState::Draining);
    pair.run_for(Duration::from_millis(200));
    assert!(pair.drivers[ADA].has_stopped);
}

#[test]
fn stop_completes_when_draining_link_breaks() {
    let mut pair = Pair::up(ADA);
    pair.stop(ADA);
    pair.cut([true, true]);
    pair.run_for(Duration::from_millis(50));
    assert!(pair.drivers[ADA].has_stopped);
    assert_eq!(pair.states()[BOB], AssociationState::Backoff);
}

#[test]
fn stopping_node_refuses_new_links() {
    let mut pair = Pair::up(ADA);
    pair.stop(ADA);
    let hello = pair.drivers[BOB].identity.hello(address(ADA), None);
    let (link, effects) = pair.drivers[ADA].hello(pair.now, &hello);
    let refuse = Packet::Control(ControlPdu::Refuse(Refusal::Stopping));
    assert_eq!(effects, [Effect::Send(link, refuse), Effect::Close(link)]);
    assert_eq!(pair.states()[ADA], AssociationState::Draining);
}

#[test]
fn stop_closes_pending_incoming_link() {
    let mut pair = Pair::up(ADA);
    let hello = pair.drivers[BOB].identity.hello(address(ADA), None);
    let (link, _) = pair.drivers[ADA].hello(pair.now, &hello);
    assert!(pair.drivers[ADA].open.contains(&link));
    pair.stop(ADA);
    assert!(!pair.drivers[ADA].open.contains(&link));
}

#[test]
fn demand_after_goodbye_from_peer_dials_again() {
    let mut pair = Pair::up(ADA);
    pair.stop(BOB);
    pair.run_for(SECOND);
    let dials = pair.count(ADA, is_dial);
    pair.run_for(Duration::from_secs(60));
    assert_eq!(pair.count(ADA, is_dial), dials);
    pair.tell(ADA);
    pair.run_for(SECOND);
    assert!(pair.count(ADA, is_dial) > dials);
    assert!(!pair.has_given_up(ADA, Reason::HandshakeRefused), "the peer may restart");
    pair.restart(BOB, 20);
    pair.run_until(Duration::from_secs(10), |pair| pair.agreed_wire().is_some());
    assert!(pair.delivered_to(BOB).is_empty());
    pair.run_for(SECOND);
    assert_eq!(pair.delivered_to(BOB), [2]);
}
