//! State hashing for the model checker. The hash covers only the state that can affect future
//! behavior.
//!
//! The log, message texts, random generator and failure count are excluded. The generator and the
//! count affect only the length of a backoff, and durations are irrelevant in the model. Timers are
//! hashed relative to their side's clock.

use std::collections::hash_map::DefaultHasher;
use std::hash::{Hash, Hasher};
use std::time::Instant;

use super::driver::{Packet, TestDriver};
use super::world::World;
use super::{ADA, BOB};
use crate::address::Uid;
use crate::association::control::ControlPdu;
use crate::association::state::{DialPhase, IncomingLink, OutgoingLink, State};

impl PartialEq for World {
    fn eq(&self, other: &Self) -> bool {
        let digest = |world: &Self| {
            let mut hasher = DefaultHasher::new();
            world.hash(&mut hasher);
            hasher.finish()
        };
        digest(self) == digest(other)
    }
}

impl Hash for World {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        for side in [ADA, BOB] {
            hash_driver(&self.drivers[side], self.clocks[side], hasher);
        }
        for (id, wire) in &self.wires {
            (id, wire.uids, wire.links, wire.is_open).hash(hasher);
            for queue in &wire.queues {
                queue.len().hash(hasher);
                for packet in queue {
                    hash_packet(packet, hasher);
                }
            }
        }
        (&self.dials, &self.flushes, self.budget, &self.terminated, &self.violation).hash(hasher);
    }
}

fn hash_driver(driver: &TestDriver, now: Instant, hasher: &mut impl Hasher) {
    let machine = &driver.machine;
    hash_state(&machine.state, now, hasher);
    machine.peer.map(|peer| (peer.uid, peer.generation)).hash(hasher);
    (machine.is_stopping, machine.disconnected_since.is_some(), machine.next_link).hash(hasher);
    [1, 2, 11, 12, 21, 22].map(|uid| machine.quarantine.contains(Uid::new(uid))).hash(hasher);
    (driver.uid(), &driver.open, driver.active, driver.last_queued, &driver.outbox).hash(hasher);
    (
        &driver.written,
        driver.written_before_activation,
        driver.lost,
        driver.received,
        &driver.inbox,
    )
        .hash(hasher);
    (driver.dead_letters.len(), driver.has_stopped).hash(hasher);
}

fn hash_state(state: &State, now: Instant, hasher: &mut impl Hasher) {
    std::mem::discriminant(state).hash(hasher);
    match state {
        State::Idle | State::Backoff { .. } => {}
        State::Pending(pending) => {
            pending.outgoing.as_ref().map(|outgoing| project_outgoing(outgoing, now)).hash(hasher);
            pending.incoming.as_ref().map(|incoming| project_incoming(incoming, now)).hash(hasher);
        }
        State::Up(up) => {
            up.link.hash(hasher);
            up.incoming.as_ref().map(|incoming| project_incoming(incoming, now)).hash(hasher);
        }
        State::Draining(draining) => {
            (draining.link, draining.goodbye_sent, draining.goodbye_received).hash(hasher);
        }
    }
}

fn project_outgoing(outgoing: &OutgoingLink, now: Instant) -> impl Hash + use<> {
    let phase = match outgoing.phase {
        DialPhase::Dialing => 0,
        DialPhase::HelloSent => 1,
        DialPhase::WelcomeReceived(_) => 2,
    };
    (outgoing.id, phase, outgoing.known_before, outgoing.until.saturating_duration_since(now))
}

fn project_incoming(incoming: &IncomingLink, now: Instant) -> impl Hash + use<> {
    (incoming.id, incoming.uid, incoming.until.saturating_duration_since(now))
}

fn hash_packet(packet: &Packet, hasher: &mut impl Hasher) {
    std::mem::discriminant(packet).hash(hasher);
    match packet {
        Packet::Hello(hello) => {
            (hello.from.uid(), hello.seen.map(|seen| (seen.uid, seen.generation))).hash(hasher);
        }
        Packet::Control(pdu) => hash_pdu(pdu, hasher),
        Packet::User { from, number } => (from, number).hash(hasher),
        Packet::End => {}
    }
}

fn hash_pdu(pdu: &ControlPdu, hasher: &mut impl Hasher) {
    std::mem::discriminant(pdu).hash(hasher);
    match pdu {
        ControlPdu::Welcome(welcome) => welcome.from.uid().hash(hasher),
        ControlPdu::Activate { generation, received } => (generation, received).hash(hasher),
        ControlPdu::Ping { nonce, received } | ControlPdu::Pong { nonce, received } => {
            (nonce, received).hash(hasher);
        }
        ControlPdu::Received { received } => received.hash(hasher),
        ControlPdu::Refuse(refusal) => std::mem::discriminant(refusal).hash(hasher),
        ControlPdu::Goodbye
        | ControlPdu::AskFailed { .. }
        | ControlPdu::Refused { .. }
        | ControlPdu::Codecs { .. }
        | ControlPdu::Credit { .. }
        | ControlPdu::Standing { .. }
        | ControlPdu::Stalled(_) => {}
    }
}
