//! Connection scenarios: dials, handshakes and link selection.

use std::time::{Duration, Instant};

use super::driver::{Effect, Packet, TestDriver};
use super::invariants::is_dial;
use super::pair::{DialOutcome, Pair};
use super::{ADA, BOB, address, unique};
use crate::address::UniqueAddress;
use crate::association::control::{ControlPdu, Limits, Refusal, Welcome};
use crate::association::{Action, AssociationState, LinkId};
use crate::event::Reason;
use crate::settings::Settings;

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn demand_dials_once() {
    let mut pair = Pair::new(1);
    for _ in 0..5 {
        pair.tell(ADA);
    }
    assert_eq!(pair.states(), [AssociationState::Dialing, AssociationState::Idle]);
    pair.run_for(SECOND);
    assert_eq!(pair.count(ADA, is_dial), 1);
    assert_eq!(pair.count(BOB, is_dial), 0);
}

#[test]
fn tells_queued_before_handshake_are_delivered_in_order() {
    for dialler in [ADA, BOB] {
        let mut pair = Pair::new(1);
        for _ in 0..100 {
            pair.tell(dialler);
        }
        pair.run_for(SECOND);
        assert_eq!(pair.states(), [AssociationState::Up; 2]);
        assert_eq!(pair.delivered_to(1 - dialler), (1..=100).collect::<Vec<_>>());
    }
}

#[test]
fn simultaneous_dials_select_link_of_lower_address() {
    for seed in 0..100 {
        let mut pair = Pair::new(seed);
        pair.latency = 1..400;
        for _ in 0..10 {
            pair.tell(ADA);
            pair.tell(BOB);
        }
        let elapsed = pair.run_until(Duration::from_secs(3), |pair| pair.is_quiet());
        assert!(pair.agreed_wire().is_some(), "{:?} after {elapsed:?}", pair.states());
        for side in [ADA, BOB] {
            assert_eq!(pair.delivered_to(side), (1..=10).collect::<Vec<_>>(), "seed {seed}");
            assert_eq!(pair.drivers[side].lost, 0);
            assert_eq!(pair.count(side, is_dial), 1);
            assert_eq!(pair.count(side, |action| matches!(action, Action::Activate { .. })), 1);
            assert_eq!(pair.open_wires(), 1);
        }
    }
}

#[test]
fn incoming_link_is_selected_when_choosers_dial_fails() {
    let mut pair = Pair::new(1);
    pair.dial_outcomes[ADA] = DialOutcome::Refused;
    pair.latency = 20..21;
    pair.tell(BOB);
    pair.run_for(Duration::from_millis(30));
    pair.tell(ADA);
    pair.run_for(Duration::from_millis(100));
    assert_eq!(pair.states(), [AssociationState::Up; 2]);
    assert_eq!(pair.delivered_to(BOB), [1]);
    assert_eq!(pair.delivered_to(ADA), [1]);
}

#[test]
fn failed_dial_is_retried_with_growing_backoff() {
    let mut pair = Pair::new(1);
    pair.dial_outcomes[ADA] = DialOutcome::Refused;
    pair.tell(ADA);
    let start = pair.now;
    pair.run_until(SECOND, |pair| pair.states()[ADA] == AssociationState::Backoff);
    pair.run_until(SECOND, |pair| pair.count(ADA, is_dial) == 2);
    assert!(pair.now - start <= Duration::from_millis(110), "{:?}", pair.now - start);
    pair.run_for(Duration::from_secs(10));
    let dials = pair.count(ADA, is_dial);
    assert!((6..=10).contains(&dials), "{dials} dials");
    pair.dial_outcomes[ADA] = DialOutcome::Connected;
    pair.run_until(Duration::from_secs(10), |pair| pair.agreed_wire().is_some());
    pair.run_for(SECOND);
    assert_eq!(pair.delivered_to(BOB), [1]);
}

#[test]
fn peer_restart_resets_backoff() {
    let mut pair = Pair::up(ADA);
    for uid in 10..20 {
        pair.dial_outcomes[ADA] = DialOutcome::Refused;
        pair.restart(BOB, uid);
        pair.run_for(SECOND / 2);
        pair.dial_outcomes[ADA] = DialOutcome::Connected;
        pair.tell(ADA);
        pair.run_until(SECOND, |pair| pair.agreed_wire().is_some());
    }
}

#[test]
fn demand_does_not_shorten_backoff() {
    let mut pair = Pair::new(1);
    pair.dial_outcomes[ADA] = DialOutcome::Refused;
    pair.tell(ADA);
    pair.run_until(SECOND, |pair| pair.states()[ADA] == AssociationState::Backoff);
    let dials = pair.count(ADA, is_dial);
    pair.tell(ADA);
    assert_eq!(pair.count(ADA, is_dial), dials);
    assert_eq!(pair.states()[ADA], AssociationState::Backoff);
}

#[test]
fn premature_timeout_has_no_effect() {
    let (mut driver, now, link) = after_hello();
    let assert_early_timeout_ignored = |driver: &mut TestDriver| {
        let due = driver.machine.poll_timeout().unwrap();
        assert_eq!(driver.timeout(due - Duration::from_millis(1)), []);
        assert_eq!(driver.machine.poll_timeout(), Some(due));
    };
    assert_early_timeout_ignored(&mut driver);
    driver.packet(now, link, welcome(unique(BOB, 2)));
    assert_early_timeout_ignored(&mut driver);
    driver.packet(now, link, Packet::End);
    assert_early_timeout_ignored(&mut driver);
    let due = driver.machine.poll_timeout().unwrap();
    let Some(Effect::Dial(link)) = driver.timeout(due).pop() else { panic!("no dial") };
    assert_early_timeout_ignored(&mut driver);
    driver.dialled(due, link);
    driver.packet(due, link, welcome(unique(BOB, 2)));
    driver.stop(due);
    assert_eq!(driver.machine.state(), AssociationState::Draining);
    assert_early_timeout_ignored(&mut driver);
}

#[test]
fn unanswered_dial_times_out_and_is_retried() {
    let mut pair = Pair::new(1);
    pair.dial_outcomes[ADA] = DialOutcome::Blackhole;
    pair.tell(ADA);
    pair.run_for(Duration::from_millis(4_999));
    assert_eq!(pair.states()[ADA], AssociationState::Dialing);
    pair.run_for(Duration::from_millis(1));
    assert_eq!(pair.states()[ADA], AssociationState::Backoff);
    pair.dial_outcomes[ADA] = DialOutcome::Connected;
    pair.run_until(SECOND, |pair| pair.agreed_wire().is_some());
}

#[test]
fn giving_up_dead_letters_queued_messages_and_resets_backoff() {
    let mut pair = Pair::new(1);
    pair.dial_outcomes[ADA] = DialOutcome::Refused;
    pair.tell(ADA);
    let elapsed =
        pair.run_until(Duration::from_secs(40), |pair| !pair.drivers[ADA].dead_letters.is_empty());
    assert_eq!(elapsed, Duration::from_secs(30));
    assert_eq!(pair.states()[ADA], AssociationState::Idle);
    assert!(pair.has_given_up(ADA, Reason::Unreachable));
    let dials = pair.count(ADA, is_dial);
    pair.run_for(Duration::from_secs(60));
    assert_eq!(pair.count(ADA, is_dial), dials, "no dial without queued messages");
    pair.tell(ADA);
    assert_eq!(pair.count(ADA, is_dial), dials + 1);
    pair.run_for(Duration::from_millis(120));
    assert_eq!(pair.count(ADA, is_dial), dials + 2, "the backoff is reset");
}

#[test]
fn final_refusal_gives_up_immediately_and_waits_for_demand() {
    for refusal in refusals() {
        let is_final = !matches!(refusal, Refusal::Stopping | Refusal::TooManyPeers);
        let (mut driver, now, link) = after_hello();
        let effects =
            driver.packet(now, link, Packet::Control(ControlPdu::Refuse(refusal.clone())));
        assert_eq!(effects, [Effect::Close(link)]);
        assert!(driver.log.contains(&Action::Refused { uid: None, why: refusal.clone() }));
        assert_eq!(driver.dead_letters, if is_final { vec![1] } else { vec![] }, "{refusal}");
        assert_eq!(driver.machine.poll_timeout().is_none(), is_final, "{refusal}");
        let is_idle = driver.machine.state() == AssociationState::Idle;
        assert_eq!(
            is_idle, is_final,
            "{refusal}: no message is queued, so the peer may be forgotten"
        );
        driver.tell(now);
        let due = driver.machine.poll_timeout().unwrap();
        assert!(due <= now + Duration::from_millis(100), "{refusal}");
        assert!(matches!(driver.timeout(due)[..], [Effect::Dial(_)]), "{refusal}");
    }
}

#[test]
fn dial_completed_after_link_selection_is_closed() {
    let mut driver = TestDriver::new(Settings::lan().association, unique(BOB, 2), &unique(ADA, 1));
    let now = Instant::now();
    let effects = driver.tell(now);
    let [Effect::Dial(outgoing)] = effects[..] else { panic!("{effects:?}") };
    let hello = Pair::new(1).drivers[ADA].identity.hello(address(BOB), None);
    let (incoming, _) = driver.hello(now, &hello);
    assert_eq!(driver.machine.state(), AssociationState::Handshaking);
    driver.packet(now, incoming, activate(1));
    assert_eq!(driver.machine.state(), AssociationState::Up);
    assert_eq!(driver.dialled(now, outgoing), [Effect::Close(outgoing)]);
    assert_eq!(driver.dial_failed(now, outgoing), []);
    assert_eq!(driver.violation(), None);
}

#[test]
fn failed_incoming_handshake_does_not_trigger_dial() {
    let mut pair = Pair::new(1);
    let hello = pair.drivers[ADA].identity.hello(address(BOB), None);
    let now = pair.now;
    let (link, _) = pair.drivers[BOB].hello(now, &hello);
    pair.drivers[BOB].packet(now, link, Packet::End);
    pair.run_for(Duration::from_secs(60));
    assert_eq!(pair.count(BOB, is_dial), 0);
    let (link, _) = pair.drivers[BOB].hello(pair.now, &hello);
    pair.tell(BOB);
    pair.drivers[BOB].packet(pair.now, link, Packet::End);
    pair.run_for(SECOND);
    assert_eq!(pair.count(BOB, is_dial), 1, "demand arrived while the incoming link was open");
}

#[test]
fn pings_keep_idle_link_alive() {
    let mut pair = Pair::up(ADA);
    pair.run_for(Duration::from_secs(60));
    assert_eq!(pair.agreed_wire(), Some(0));
}

#[test]
fn unlimited_timeouts_do_not_overflow() {
    let mut settings = Settings::lan().association;
    settings.give_up_after = Duration::MAX;
    settings.liveness_timeout = Duration::MAX;
    settings.drain_timeout = Duration::MAX;
    let mut driver = TestDriver::new(settings, unique(ADA, 1), &unique(BOB, 2));
    let now = Instant::now();
    let link = dial_and_send_hello(&mut driver, now);
    driver.packet(now, link, welcome(unique(BOB, 2)));
    assert!(driver.machine.poll_timeout() > Some(now));
    driver.timeout(now + SECOND);
    driver.stop(now);
    assert_eq!(driver.machine.state(), AssociationState::Draining);
}

/// Returns the driver of `ADA` with a single queued frame and a link on which the `Hello` has been
/// sent.
pub(super) fn after_hello() -> (TestDriver, Instant, LinkId) {
    let mut driver = TestDriver::new(Settings::lan().association, unique(ADA, 1), &unique(BOB, 2));
    let now = Instant::now();
    let link = dial_and_send_hello(&mut driver, now);
    (driver, now, link)
}

fn dial_and_send_hello(driver: &mut TestDriver, now: Instant) -> LinkId {
    let effects = driver.tell(now);
    let [Effect::Dial(link)] = effects[..] else { panic!("{effects:?}") };
    let effects = driver.dialled(now, link);
    assert!(matches!(effects[..], [Effect::Send(_, Packet::Hello(_))]), "{effects:?}");
    link
}

pub(super) fn welcome(from: UniqueAddress) -> Packet {
    let limits = Limits { max_message: 1024 };
    Packet::Control(ControlPdu::Welcome(Welcome { version: 1, from, limits, registry: 1 }))
}

pub(super) fn activate(generation: u64) -> Packet {
    Packet::Control(ControlPdu::Activate { generation, received: 0 })
}

fn refusals() -> [Refusal; 8] {
    [
        Refusal::Version { min: 2, max: 3 },
        Refusal::System { system: "Other".to_owned() },
        Refusal::WrongTarget { address: address(7) },
        Refusal::OwnAddress,
        Refusal::StaleIncarnation,
        Refusal::Quarantined,
        Refusal::Stopping,
        Refusal::TooManyPeers,
    ]
}
