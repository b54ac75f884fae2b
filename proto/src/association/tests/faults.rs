//! Fault scenarios: broken links, half-open links and peer restarts.

use std::time::Duration;

use super::driver::{Effect, Packet};
use super::invariants::is_dial;
use super::pair::{DialOutcome, Pair};
use super::{ADA, BOB, Side, address, unique};
use crate::address::Uid;
use crate::association::control::{ControlPdu, Refusal, SeenActivation};
use crate::association::{Action, AssociationState};
use crate::event::Reason;

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn lost_link_is_redialled_within_one_backoff_step() {
    for notified in [[true, true], [true, false], [false, true]] {
        let mut pair = Pair::up(ADA);
        pair.cut(notified);
        let elapsed = pair.run_until(SECOND, |pair| pair.agreed_wire() == Some(1));
        assert!(elapsed < Duration::from_millis(150), "{notified:?}: {elapsed:?}");
        assert!(pair.states() == [AssociationState::Up; 2]);
    }
}

#[test]
fn frames_lost_on_broken_link_are_reported_exactly_once() {
    for (notified, side) in [([true, true], ADA), ([true, true], BOB), ([false, true], ADA)] {
        let mut pair = Pair::up(ADA);
        let last_number = pair.drivers[side].last_queued;
        for _ in 0..5 {
            pair.tell(side);
        }
        pair.cut(notified);
        pair.run_until(SECOND, |pair| pair.agreed_wire() == Some(1));
        pair.tell(side);
        pair.run_for(SECOND);
        assert_eq!(pair.drivers[side].lost, 5);
        assert_eq!(pair.delivered_to(1 - side).last(), Some(&(last_number + 6)));
        pair.cut([true, true]);
        pair.run_until(SECOND, |pair| pair.agreed_wire() == Some(2));
        pair.run_for(SECOND);
        assert_eq!(pair.drivers[side].lost, 5, "nothing more was lost");
    }
}

#[test]
fn half_open_link_is_replaced_within_liveness_timeout() {
    let mut pair = Pair::up(ADA);
    pair.run_for(Duration::from_secs(5));
    pair.cut([false, false]);
    pair.tell(ADA);
    let elapsed = pair.run_until(Duration::from_secs(11), |pair| pair.agreed_wire() == Some(1));
    assert!(elapsed > Duration::from_secs(6), "{elapsed:?}");
    pair.run_for(SECOND);
    assert_eq!(pair.drivers[ADA].lost, 1);
}

#[test]
fn lost_activation_is_repeated_on_another_link() {
    let mut pair = Pair::new(1);
    pair.latency = 20..21;
    pair.tell(ADA);
    while pair.states()[ADA] != AssociationState::Up {
        assert!(pair.step(pair.now + SECOND));
    }
    pair.cut([false, true]);
    pair.tell(BOB);
    let elapsed = pair.run_until(Duration::from_secs(12), |pair| pair.agreed_wire().is_some());
    assert!(elapsed > Duration::from_secs(9), "{elapsed:?}");
    pair.run_for(SECOND);
    assert_eq!(pair.drivers[ADA].lost, 1);
    assert_eq!(pair.delivered_to(ADA), [1]);
}

#[test]
fn backoff_grows_while_links_are_short_lived() {
    let mut pair = Pair::up(ADA);
    pair.dial_outcomes[BOB] = DialOutcome::Refused;
    for _ in 0..6 {
        pair.cut([true, true]);
        pair.run_until(Duration::from_secs(5), |pair| pair.agreed_wire().is_none());
        pair.run_until(Duration::from_secs(5), |pair| pair.agreed_wire().is_some());
    }
    pair.cut([true, true]);
    let elapsed = pair.run_until(Duration::from_secs(8), |pair| pair.states()[ADA] == HANDSHAKING);
    assert!(elapsed > SECOND, "{elapsed:?}");
    pair.run_until(SECOND, |pair| pair.agreed_wire().is_some());
    pair.run_for(Duration::from_secs(15));
    pair.cut([true, true]);
    let elapsed = pair.run_until(SECOND, |pair| pair.states()[ADA] == HANDSHAKING);
    assert!(
        elapsed < Duration::from_millis(150),
        "a long-lived link resets the backoff: {elapsed:?}"
    );
}

#[test]
fn reconnect_hint_only_ends_backoff() {
    let mut pair = Pair::up(ADA);
    pair.reconnect_hint(ADA);
    assert_eq!((pair.agreed_wire(), pair.states()[ADA]), (Some(0), AssociationState::Up));
    pair.dial_outcomes = [DialOutcome::Refused; 2];
    pair.cut([true, true]);
    pair.run_for(Duration::from_secs(8));
    assert_eq!(pair.states()[ADA], AssociationState::Backoff);
    pair.reconnect_hint(ADA);
    pair.reconnect_hint(ADA);
    assert_eq!(pair.states()[ADA], AssociationState::Dialing, "one dial at a time");
    pair.run_for(Duration::from_millis(100));
    assert_eq!(pair.states()[ADA], AssociationState::Backoff, "refused once more");
    pair.dial_outcomes = [DialOutcome::Connected; 2];
    pair.reconnect_hint(ADA);
    let elapsed = pair.run_until(SECOND, |pair| pair.agreed_wire().is_some());
    assert!(elapsed < Duration::from_millis(100), "{elapsed:?}");

    // Without waiting messages, the hint does not trigger a dial.
    let mut idle = Pair::new(1);
    idle.reconnect_hint(ADA);
    assert_eq!(idle.states()[ADA], AssociationState::Idle);
}

#[test]
fn restarted_peer_connects_as_new_incarnation() {
    for side in [ADA, BOB] {
        let mut pair = Pair::up(ADA);
        pair.restart(side, 30);
        pair.tell(side);
        pair.run_until(SECOND, |pair| pair.agreed_wire().is_some());
        pair.tell(1 - side);
        pair.run_for(SECOND);
        assert_eq!(incarnations(&pair, 1 - side), [30]);
        assert_eq!(pair.drivers[side].inbox.len(), 1);
        assert_eq!(pair.drivers[1 - side].inbox.last(), Some(&(unique(side, 30).uid(), 1)));
        assert_eq!(
            pair.drivers[1 - side].lost,
            0,
            "the loss is reported by `Incarnation`, not by `Settle`"
        );
    }
}

#[test]
fn restarted_peer_replaces_half_open_link() {
    for side in [ADA, BOB] {
        let mut pair = Pair::up(ADA);
        pair.cut([false, false]);
        pair.restart(side, 30);
        pair.tell(side);
        let elapsed = pair.run_until(SECOND, |pair| pair.agreed_wire().is_some());
        assert!(elapsed < Duration::from_millis(100), "{elapsed:?}");
        assert_eq!(incarnations(&pair, 1 - side), [30]);
    }
}

#[test]
fn replaced_incarnation_is_refused_in_both_directions() {
    let mut pair = Pair::up(ADA);
    let old = pair.drivers[ADA].identity.clone();
    pair.restart(ADA, 30);
    pair.tell(ADA);
    pair.run_until(SECOND, |pair| pair.agreed_wire().is_some());
    let (link, effects) = pair.drivers[BOB].hello(pair.now, &old.hello(address(BOB), None));
    let refuse = Packet::Control(ControlPdu::Refuse(Refusal::StaleIncarnation));
    assert_eq!(effects, [Effect::Send(link, refuse), Effect::Close(link)]);
    pair.dial_outcomes[ADA] = DialOutcome::Refused;
    pair.cut([true, true]);
    pair.run_until(SECOND, |pair| pair.states()[BOB] == HANDSHAKING);
    let outgoing = *pair.drivers[BOB].open.first().unwrap();
    let welcome = Packet::Control(ControlPdu::Welcome(old.welcome()));
    assert_eq!(pair.drivers[BOB].packet(pair.now, outgoing, welcome), [Effect::Close(outgoing)]);
    assert_eq!(incarnations(&pair, BOB), [30]);
}

#[test]
fn late_hello_from_dead_incarnation_does_not_quarantine_live_one() {
    for side in [ADA, BOB] {
        let mut pair = Pair::up(ADA);
        let other = 1 - side;
        let mut dead = pair.drivers[side].identity.clone();
        dead.local = unique(side, 7);
        let (link, effects) =
            pair.drivers[other].hello(pair.now, &dead.hello(address(other), None));
        assert!(effects.contains(&Effect::Send(link, welcome(&pair, other))), "{effects:?}");
        assert_eq!(pair.agreed_wire(), Some(0));
        pair.run_for(Duration::from_secs(6));
        assert!(!pair.drivers[other].open.contains(&link));
        assert_eq!(pair.agreed_wire(), Some(0));
        assert!(incarnations(&pair, other).is_empty());
    }
}

#[test]
fn late_welcome_from_dead_incarnation_does_not_quarantine_live_one() {
    let mut pair = Pair::new(1);
    pair.tell(BOB);
    pair.run_until(SECOND, |pair| pair.states()[BOB] == HANDSHAKING);
    let outgoing = *pair.drivers[BOB].open.first().unwrap();
    let dead = pair.drivers[ADA].identity.clone();
    pair.restart(ADA, 30);
    let hello = pair.drivers[ADA].identity.hello(address(BOB), None);
    pair.drivers[BOB].hello(pair.now, &hello);
    let welcome = Packet::Control(ControlPdu::Welcome(dead.welcome()));
    assert_eq!(pair.drivers[BOB].packet(pair.now, outgoing, welcome), [Effect::Close(outgoing)]);
    assert!(incarnations(&pair, BOB).is_empty());
}

#[test]
fn late_activate_from_dead_incarnation_is_ignored() {
    let mut pair = Pair::up(ADA);
    let dead = pair.drivers[ADA].identity.hello(address(BOB), None);
    pair.restart(ADA, 30);
    pair.run_until(SECOND, |pair| pair.states()[BOB] == HANDSHAKING);
    let (incoming, _) = pair.drivers[BOB].hello(pair.now, &dead);
    let outgoing = *pair.drivers[BOB].open.first().unwrap();
    let now = pair.now;
    let effects = {
        let live_welcome = welcome(&pair, ADA);
        pair.drivers[BOB].packet(now, outgoing, live_welcome)
    };
    assert_eq!(effects, [Effect::Close(incoming)]);
    pair.drivers[BOB].packet(now, incoming, activate(10));
    assert_eq!(pair.states()[BOB], AssociationState::Handshaking);
    pair.drivers[BOB].packet(now, outgoing, activate(1));
    assert_eq!(pair.states()[BOB], AssociationState::Up);
    assert_eq!(incarnations(&pair, BOB), [30]);
}

#[test]
fn hello_sent_before_selection_does_not_replace_active_link() {
    for side in [ADA, BOB] {
        let mut pair = Pair::up(ADA);
        let uid = pair.drivers[side].uid();
        let earlier = Uid::new(99);
        let cases = [
            (None, false),
            (Some(SeenActivation { uid, generation: 0 }), false),
            (Some(SeenActivation { uid: earlier, generation: 9 }), false),
            (Some(SeenActivation { uid, generation: 1 }), true),
        ];
        for (seen, is_replaced) in cases {
            let hello = pair.drivers[1 - side].identity.hello(address(side), seen);
            let active = pair.drivers[side].active;
            pair.drivers[side].hello(pair.now, &hello);
            assert_eq!(pair.drivers[side].active != active, is_replaced, "{seen:?}");
        }
    }
}

#[test]
fn giving_up_on_unreachable_peer_closes_pending_links() {
    let mut pair = Pair::up(ADA);
    pair.dial_outcomes = [DialOutcome::Blackhole; 2];
    pair.cut([true, true]);
    pair.tell(ADA);
    pair.run_for(Duration::from_millis(30_100));
    assert!(pair.has_given_up(ADA, Reason::Unreachable));
    assert!(pair.has_given_up(BOB, Reason::Unreachable));
    assert_eq!(pair.states(), [AssociationState::Idle; 2]);
    let dials = pair.count(BOB, is_dial);
    pair.run_for(Duration::from_secs(60));
    assert_eq!(pair.count(BOB, is_dial), dials);
}

/// Returns the UIDs that the machine of `side` has reported as new incarnations of the peer.
fn incarnations(pair: &Pair, side: Side) -> Vec<u64> {
    let uid = |action: &Action| match action {
        Action::Incarnation { current, .. } => Some(current.uid().get()),
        _ => None,
    };
    pair.drivers[side].log.iter().filter_map(uid).collect()
}

fn welcome(pair: &Pair, side: Side) -> Packet {
    Packet::Control(ControlPdu::Welcome(pair.drivers[side].identity.welcome()))
}

fn activate(generation: u64) -> Packet {
    Packet::Control(ControlPdu::Activate { generation, received: 0 })
}

const HANDSHAKING: AssociationState = AssociationState::Handshaking;
