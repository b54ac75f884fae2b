//! State hashing for the model checker. The hash covers only the state that can affect future
//! behavior.
//!
//! The log, message texts, random generator and failure count are excluded. The generator and the
//! count affect only the length of a backoff, and durations are irrelevant in the model. Timers are
//! hashed relative to their side's clock.

use std::collections::hash_map::DefaultHasher;
use std::hash::{Hash, Hasher};
use std::time::Instant;

use super::driver::{Packet, Shell};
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
    fn hash<H: Hasher>(&self, into: &mut H) {
        for side in [ADA, BOB] {
            hash_shell(&self.shells[side], self.clocks[side], into);
        }
        for (id, wire) in &self.wires {
            (id, wire.uids, wire.links, wire.is_open).hash(into);
            for queue in &wire.queues {
                queue.len().hash(into);
                queue.iter().for_each(|packet| hash_packet(packet, into));
            }
        }
        (&self.dials, &self.flushes, self.left, &self.graves, &self.fault).hash(into);
    }
}

fn hash_shell(shell: &Shell, now: Instant, into: &mut impl Hasher) {
    let machine = &shell.machine;
    hash_state(&machine.state, now, into);
    machine.peer.map(|peer| (peer.uid, peer.generation)).hash(into);
    (machine.is_stopping, machine.away_since.is_some(), machine.next_link).hash(into);
    [1, 2, 11, 12, 21, 22].map(|uid| machine.quarantine.contains(Uid::new(uid))).hash(into);
    (shell.uid(), &shell.open, shell.active, shell.told, &shell.outbox).hash(into);
    (&shell.written, shell.before, shell.lost, shell.received, &shell.inbox).hash(into);
    (shell.dead.len(), shell.has_stopped).hash(into);
}

fn hash_state(state: &State, now: Instant, into: &mut impl Hasher) {
    std::mem::discriminant(state).hash(into);
    match state {
        State::Idle | State::Backoff { .. } => {}
        State::Pending(pending) => {
            pending.outgoing.as_ref().map(|outgoing| project_outgoing(outgoing, now)).hash(into);
            pending.incoming.as_ref().map(|incoming| project_incoming(incoming, now)).hash(into);
        }
        State::Up(up) => {
            up.link.hash(into);
            up.incoming.as_ref().map(|incoming| project_incoming(incoming, now)).hash(into);
        }
        State::Draining(draining) => {
            (draining.link, draining.has_said_goodbye, draining.has_heard_goodbye).hash(into);
        }
    }
}

fn project_outgoing(outgoing: &OutgoingLink, now: Instant) -> impl Hash + use<> {
    let phase = match outgoing.phase {
        DialPhase::Dialing => 0,
        DialPhase::Greeted => 1,
        DialPhase::Welcomed(_) => 2,
    };
    (outgoing.id, phase, outgoing.known_before, outgoing.until.saturating_duration_since(now))
}

fn project_incoming(incoming: &IncomingLink, now: Instant) -> impl Hash + use<> {
    (incoming.id, incoming.uid, incoming.until.saturating_duration_since(now))
}

fn hash_packet(packet: &Packet, into: &mut impl Hasher) {
    std::mem::discriminant(packet).hash(into);
    match packet {
        Packet::Hello(hello) => {
            (hello.from.uid(), hello.seen.map(|seen| (seen.uid, seen.generation))).hash(into);
        }
        Packet::Control(pdu) => hash_pdu(pdu, into),
        Packet::User { from, number } => (from, number).hash(into),
        Packet::End => {}
    }
}

fn hash_pdu(pdu: &ControlPdu, into: &mut impl Hasher) {
    std::mem::discriminant(pdu).hash(into);
    match pdu {
        ControlPdu::Welcome(welcome) => welcome.from.uid().hash(into),
        ControlPdu::Activate { generation, received } => (generation, received).hash(into),
        ControlPdu::Ping { nonce, received } | ControlPdu::Pong { nonce, received } => {
            (nonce, received).hash(into);
        }
        ControlPdu::Received { received } => received.hash(into),
        ControlPdu::Refuse(why) => std::mem::discriminant(why).hash(into),
        ControlPdu::Goodbye
        | ControlPdu::AskFailed { .. }
        | ControlPdu::Refused { .. }
        | ControlPdu::Codecs { .. }
        | ControlPdu::Credit { .. }
        | ControlPdu::Standing { .. } => {}
    }
}
