//! Property tests: the machine's invariants hold under random faults and arbitrary input.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use proptest::prelude::{Just, Strategy, any, prop_oneof};
use proptest::{collection, proptest, test_runner::Config};

use super::driver::{Effect, Packet, TestDriver};
use super::pair::{DialOutcome, Pair};
use super::{ADA, BOB, Side, address, unique};
use crate::address::Uid;
use crate::association::control::{ControlPdu, Hello, Limits, Refusal, SeenActivation, Welcome};
use crate::association::{Action, AssociationState, LinkId};
use crate::event::Reason;
use crate::settings::Settings;

/// An event or fault to inject into a pair.
#[derive(Debug, Clone)]
enum Fault {
    Tell(Side),
    AdvanceTime(u64),
    /// Cuts every wire. The flags select the sides that notice the cut.
    Cut([bool; 2]),
    DialOutcome(Side, DialOutcome),
    Latency(u64),
    Restart(Side),
    /// The given side quarantines the other side's current incarnation.
    Quarantine(Side),
    /// The given side receives a hint that the other side may be reachable again.
    ReconnectHint(Side),
    Stop(Side),
}

fn fault() -> impl Strategy<Value = Fault> {
    let side = || ADA..=BOB;
    let outcome = prop_oneof![
        Just(DialOutcome::Connected),
        Just(DialOutcome::Refused),
        Just(DialOutcome::Blackhole)
    ];
    prop_oneof![
        6 => side().prop_map(Fault::Tell),
        4 => (0..200u64).prop_map(Fault::AdvanceTime),
        2 => (200..15_000u64).prop_map(Fault::AdvanceTime),
        2 => any::<[bool; 2]>().prop_map(Fault::Cut),
        1 => (side(), outcome).prop_map(|(side, outcome)| Fault::DialOutcome(side, outcome)),
        1 => (2..6_000u64).prop_map(Fault::Latency),
        1 => side().prop_map(Fault::Restart),
        1 => side().prop_map(Fault::Quarantine),
        1 => side().prop_map(Fault::ReconnectHint),
        1 => side().prop_map(Fault::Stop),
    ]
}

fn inject(pair: &mut Pair, fault: Fault, next_uid: &mut u64) {
    match fault {
        Fault::Tell(side) => pair.tell(side),
        Fault::AdvanceTime(ms) => pair.run_for(Duration::from_millis(ms)),
        Fault::Cut(notified) => pair.cut(notified),
        Fault::DialOutcome(side, outcome) => pair.dial_outcomes[side] = outcome,
        Fault::Latency(max_ms) => pair.latency = 1..max_ms,
        Fault::Restart(side) => {
            *next_uid += 1;
            pair.restart(side, *next_uid);
        }
        Fault::Quarantine(side) => {
            let uid = pair.drivers[1 - side].uid();
            pair.quarantine(side, uid);
        }
        Fault::ReconnectHint(side) => pair.reconnect_hint(side),
        Fault::Stop(side) => pair.stop(side),
    }
}

/// Clears all faults, except that half-open wires stay half-open.
fn heal(pair: &mut Pair, next_uid: &mut u64) {
    pair.dial_outcomes = [DialOutcome::Connected; 2];
    pair.latency = 1..10;
    for side in [ADA, BOB] {
        let is_quarantined =
            pair.drivers[1 - side].machine.quarantine.contains(pair.drivers[side].uid());
        if is_quarantined || pair.drivers[side].machine.is_stopping {
            inject(pair, Fault::Restart(side), next_uid);
        }
    }
}

/// Sends tells from both sides until both are up on the same link. Panics after `seconds`.
fn reconnect(pair: &mut Pair, seconds: u64) {
    for _ in 0..seconds {
        pair.tell(ADA);
        pair.tell(BOB);
        pair.run_for(Duration::from_secs(1));
        if pair.states() == [AssociationState::Up; 2] && pair.agreed_wire().is_some() {
            return;
        }
    }
    panic!("still {:?} after {seconds} s", pair.states());
}

/// Runs until no user frame can be in flight, even on the slowest possible wire.
fn quiesce(pair: &mut Pair) {
    pair.run_for(Duration::from_secs(20));
    assert!(pair.agreed_wire().is_some(), "{:?}", pair.states());
}

proptest! {
    #![proptest_config(Config { cases: 2_000, failure_persistence: None, ..Config::default() })]

    /// The drivers and the pair check the invariants after each step; see `TestDriver::violation`.
    #[test]
    fn pair_recovers_from_any_faults_and_accounts_for_every_frame(
        seed in any::<u64>(),
        faults in collection::vec(fault(), 0..40),
    ) {
        let mut pair = Pair::new(seed);
        let mut next_uid = 100;
        for fault in faults {
            inject(&mut pair, fault, &mut next_uid);
        }
        heal(&mut pair, &mut next_uid);
        reconnect(&mut pair, 60);
        quiesce(&mut pair);
        pair.cut([true, true]);
        reconnect(&mut pair, 15);
        quiesce(&mut pair);
        for side in [ADA, BOB] {
            assert_accounted(&pair, side);
        }
    }
}

/// Checks that every frame written to the peer's current incarnation was either delivered or
/// reported as lost.
fn assert_accounted(pair: &Pair, side: Side) {
    let driver = &pair.drivers[side];
    let peer = &pair.drivers[1 - side];
    let arrived = peer.inbox.iter().filter(|(uid, _)| *uid == driver.uid()).count();
    assert!(driver.outbox.is_empty());
    assert_eq!(arrived as u64 + driver.lost, driver.written.len() as u64, "side {side}");
    assert_eq!(arrived as u64, peer.received, "side {side}");
}

/// An input that a malicious peer or the driver can give to a machine at any time.
#[derive(Debug, Clone)]
enum Input {
    Tell,
    /// The pending dial succeeds or fails.
    Dialled(bool),
    Hello(Hello),
    /// A frame on a recent link. The number counts back from the latest link.
    Packet(u64, Packet),
    Flushed(u64),
    AdvanceTime(u64),
    NextTimeout,
    Quarantine(u64),
    Stop,
}

fn input() -> impl Strategy<Value = Input> {
    let link = || 0..4u64;
    prop_oneof![
        3 => Just(Input::Tell),
        6 => any::<bool>().prop_map(Input::Dialled),
        4 => hello().prop_map(Input::Hello),
        9 => (link(), pdu()).prop_map(|(link, pdu)| Input::Packet(link, Packet::Control(pdu))),
        1 => link().prop_map(|link| Input::Packet(link, Packet::End)),
        1 => link().prop_map(Input::Flushed),
        1 => (0..20_000u64).prop_map(Input::AdvanceTime),
        3 => Just(Input::NextTimeout),
        1 => number().prop_map(Input::Quarantine),
        1 => Just(Input::Stop),
    ]
}

fn hello() -> impl Strategy<Value = Hello> {
    let seen = (number(), number())
        .prop_map(|(uid, generation)| SeenActivation { uid: Uid::new(uid), generation });
    let seen = prop_oneof![Just(None), seen.prop_map(Some)];
    (number(), seen).prop_map(|(uid, seen)| Hello {
        from: unique(PEER, uid),
        to: address(1),
        limits: Limits { max_message: 1 },
        registry: 0,
        seen,
    })
}

fn pdu() -> impl Strategy<Value = ControlPdu> {
    let limits = Limits { max_message: 1 };
    prop_oneof![
        4 => (ADA..=PEER, number()).prop_map(move |(side, uid)| ControlPdu::Welcome(Welcome {
            version: 1,
            from: unique(side, uid),
            limits,
            registry: 0,
        })),
        1 => Just(ControlPdu::Refuse(Refusal::StaleIncarnation)),
        1 => Just(ControlPdu::Refuse(Refusal::Stopping)),
        4 => number().prop_map(|generation| ControlPdu::Activate { generation, received: 0 }),
        1 => number().prop_map(|nonce| ControlPdu::Ping { nonce, received: u64::MAX }),
        2 => number().prop_map(|nonce| ControlPdu::Pong { nonce, received: u64::MAX }),
        1 => Just(ControlPdu::Received { received: u64::MAX }),
        1 => Just(ControlPdu::Goodbye),
        1 => Just(ControlPdu::AskFailed { correlation: 1, reason: Reason::NoReply }),
    ]
}

fn number() -> impl Strategy<Value = u64> {
    prop_oneof![9 => 0..4u64, 1 => Just(u64::MAX)]
}

proptest! {
    #![proptest_config(Config { cases: 3_000, failure_persistence: None, ..Config::default() })]

    /// `ADA` has a lower address than the peer and is the chooser; `PEER + 1` is not.
    #[test]
    fn arbitrary_input_preserves_invariants(
        is_chooser in any::<bool>(),
        inputs in collection::vec(input(), 0..60),
    ) {
        let side = if is_chooser { ADA } else { PEER + 1 };
        let mut driver =
            TestDriver::new(Settings::lan().association, unique(side, 1), &unique(PEER, 2));
        let mut now = Instant::now();
        let mut dials = BTreeSet::new();
        for input in inputs {
            let effects = apply_input(&mut driver, &mut now, &mut dials, input);
            dials.extend(effects.iter().filter_map(|effect| match effect {
                Effect::Dial(link) => Some(*link),
                Effect::Send(..) | Effect::Flush(_) | Effect::Close(_) => None,
            }));
            assert_eq!(driver.violation(), None);
            let stops = driver.log.iter().filter(|action| **action == Action::Stopped).count();
            assert!(stops <= 1 && (stops == 0 || driver.open.is_empty()));
        }
    }
}

fn apply_input(
    driver: &mut TestDriver,
    now: &mut Instant,
    dials: &mut BTreeSet<LinkId>,
    input: Input,
) -> Vec<Effect> {
    match input {
        Input::Tell => driver.tell(*now),
        Input::Dialled(succeeded) => match dials.pop_first() {
            Some(link) if succeeded => driver.dialled(*now, link),
            Some(link) => driver.dial_failed(*now, link),
            None => Vec::new(),
        },
        Input::Hello(hello) => {
            let to = driver.identity.local.address().clone();
            driver.hello(*now, &Hello { to, ..hello }).1
        }
        Input::Packet(age, packet) => driver.packet(*now, recent_link(driver, age), packet),
        Input::Flushed(age) => driver.flushed(recent_link(driver, age)),
        Input::AdvanceTime(ms) => {
            *now += Duration::from_millis(ms);
            driver.timeout(*now)
        }
        Input::NextTimeout => {
            *now = driver.machine.poll_timeout().unwrap_or(*now).max(*now);
            driver.timeout(*now)
        }
        Input::Quarantine(uid) => driver.quarantine(*now, Uid::new(uid)),
        Input::Stop => driver.stop(*now),
    }
}

fn recent_link(driver: &TestDriver, age: u64) -> LinkId {
    LinkId(driver.machine.next_link.saturating_sub(age))
}

/// The side of the malicious peer.
const PEER: Side = BOB;
