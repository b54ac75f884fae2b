//! Tests of the encoding of messages, and of the refusal of invalid messages.

use std::time::{Duration, Instant};

use super::world::{CONFIG, World, address};
use crate::address::Uid;
use crate::roster::pdu::{Ballot, Body, Echo, Grant, Malformed, Pdu, Pulse};
use crate::roster::{Cause, Change, Failover, Mode, Refused, Roster, Seat, Terms};

const TERMS: Terms = Terms {
    mode: Mode::Active,
    lease: Duration::from_secs(1),
    hold: Duration::from_secs(2),
    long_hold: Duration::from_secs(8),
    token_floor: 64,
    token_limit: 128,
    anchor: Some(9),
};

fn encode(body: Body) -> Vec<u8> {
    let mut bytes = Vec::new();
    Pdu { from: Uid::new(1), to: Uid::new(2), roster: 3, epoch: 4, body }
        .encode(&mut bytes)
        .unwrap();
    bytes
}

/// Returns a message of each kind, with its encoding after the header.
fn samples() -> Vec<(Body, &'static [u8])> {
    let ballot = Ballot { number: 5, proposer: Uid::new(1) };
    let grant = Grant { since: 6, duration: Duration::from_secs(1) };
    let seat = Seat { node: address(0), vote: Some(1) };
    let change =
        Change { terms: TERMS, removed: vec![(Uid::new(7), Cause::Silent)], seated: Vec::new() };
    let pulse = Pulse { round: 5, grant: Some(grant), has_quorum: true, missed: vec![Uid::new(7)] };
    let echo = Echo {
        round: Some(5),
        clock: 6,
        confirms: true,
        needs_lease: false,
        is_ready: true,
        is_resigning: false,
        token: 7,
        hears: vec![Uid::new(1)],
    };
    vec![
        (Body::Pulse(pulse), &[0, 5, 1, 6, 1, 0, 1, 1, 7]),
        (Body::Echo(echo), &[1, 1, 5, 6, 1, 0, 1, 0, 7, 1, 1]),
        (Body::Grant(grant), &[2, 6, 1, 0]),
        (Body::Prepare(ballot), &[3, 5, 1]),
        (Body::Promise { ballot, accepted: None }, &[4, 5, 1, 0]),
        (Body::Accept(ballot, change.clone()), &[5, 5, 1, 1, 1, 0, 2, 0, 8, 0, 64, 128, 1, 9, 1, 7, 3, 0]),
        (Body::Accepted(ballot), &[6, 5, 1]),
        (Body::Decided(change), &[7, 1, 1, 0, 2, 0, 8, 0, 64, 128, 1, 9, 1, 7, 3, 0]),
        (Body::Fetch, &[8]),
        (
            Body::Snapshot(Roster::new(3, 4, TERMS, [seat])),
            b"\x09\x03\x04\x01\x01\x00\x02\x00\x08\x00\x40\x80\x01\x09\x01\x11mem://Test@node:1\x01\x01\x01",
        ),
        (Body::Open, &[10]),
    ]
}

#[test]
fn encoding_is_stable() {
    for (body, expected) in samples() {
        let bytes = encode(body.clone());
        assert_eq!(bytes, [&[1, 2, 3, 4], expected].concat(), "{body:?}");
        assert_eq!(Pdu::decode(&bytes).unwrap().body, body);
    }
}

#[test]
fn truncated_extended_and_out_of_range_messages_are_malformed() {
    for (body, _) in samples() {
        let bytes = encode(body);
        assert!((0..bytes.len()).all(|length| Pdu::decode(&bytes[..length]).is_err()));
        assert_eq!(Pdu::decode(&[&bytes[..], &[0]].concat()), Err(Malformed));
    }
    for terms in [
        Terms { lease: Duration::ZERO, ..TERMS },
        Terms { hold: Duration::MAX, ..TERMS },
        Terms { token_floor: 129, ..TERMS },
    ] {
        let change = Change { terms, removed: Vec::new(), seated: Vec::new() };
        assert_eq!(Pdu::decode(&encode(Body::Decided(change))), Err(Malformed));
    }
}

#[test]
fn message_of_another_incarnation_is_refused() {
    let now = Instant::now();
    let pdu = Pdu::decode(&encode(Body::Open)).unwrap();
    for (from, to, expected) in
        [(0, 1, Ok(())), (2, 1, Err(Refused::Misaddressed)), (0, 2, Err(Refused::Misaddressed))]
    {
        let mut machine = Failover::new(now, address(to), CONFIG, 1);
        assert_eq!(machine.handle_pdu(now, &address(from), pdu.clone()), expected);
    }
}

#[test]
fn corrupted_messages_from_a_seat_cause_no_panic() {
    let samples = samples();
    for seed in 0..20 {
        let mut world = World::new(seed, 3, CONFIG, 0.0);
        for _ in 0..300 {
            let mut bytes = encode(world.rng.choice(&samples).unwrap().0.clone());
            let index = world.rng.usize(4..bytes.len());
            let replacement = [&[0][..], &[1], &[253, 255, 255, 255, 255, 255, 255, 255, 255]];
            bytes.splice(index..=index, world.rng.choice(replacement).unwrap().iter().copied());
            let Ok(mut pdu) = Pdu::decode(&bytes) else { continue };
            let now = world.clock(1);
            let machine = &mut world.nodes[1].machine;
            let Some(roster) = machine.roster() else { break };
            pdu.roster = roster.id();
            pdu.epoch = roster.epoch().saturating_add(world.rng.u64(..2));
            machine.handle_pdu(now, &address(0), pdu).unwrap();
            machine.poll_record();
            machine.handle_recorded(now);
            machine.advance(now, &|_| true);
        }
    }
}
