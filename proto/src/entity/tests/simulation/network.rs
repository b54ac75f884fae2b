//! Simulated network of the sharding simulation: delays, loses, duplicates and delivers messages.

use std::time::Duration;

use super::{Member, World, index, ms, name};
use crate::address::UniqueAddress;
use crate::entity::HostStep;
use crate::entity::pdu::{EntityAnswer, Order, Shards};

#[derive(Debug, Clone)]
pub(super) enum Message {
    Order {
        run: u64,
        order: Order,
    },
    OrderAnswer {
        run: u64,
        order: Order,
        answer: EntityAnswer,
    },
    Cargo(Shards),
    CargoAnswer {
        shards: Shards,
        answer: EntityAnswer,
    },
    Hold(Shards),
    Last(Shards),
    /// The shards that a node has published in the shared state.
    Entry(Shards),
    /// A local notification that no entity of these shards is handling a message.
    Paused(Vec<u16>),
    /// A local notification that the entities of these shards have stopped.
    Finished(Vec<u16>),
}

impl World {
    pub(super) fn send(&mut self, from: usize, to: usize, message: Message) {
        let (is_lost, is_double) = match self.is_calm {
            true => (false, false),
            false => (self.random.u8(..10) == 0, self.random.u8(..20) == 0),
        };
        if is_lost {
            return;
        }
        for _ in 0..=u8::from(is_double) {
            let is_late = !self.is_calm && self.random.u8(..10) == 0;
            let delay = self.random.u64(1..if is_late { 20_000 } else { 300 });
            self.post(ms(delay), from, to, message.clone());
        }
    }

    fn post(&mut self, delay: Duration, from: usize, to: usize, message: Message) {
        self.sent += 1;
        self.messages.insert((self.now + delay, self.sent), (from, to, message));
    }

    pub(super) fn deliver(&mut self, from: usize, to: usize, message: Message) {
        let (now, sender) = (self.now, name(from));
        if !self.members[to].is_alive || self.members[from].side != self.members[to].side {
            return;
        }
        if let Some(until) = self.members[to].paused_until {
            self.post(until.saturating_duration_since(now) + ms(1), from, to, message);
            return;
        }
        let mut steps = Vec::new();
        if let Some(reply) = self.receive((from, &sender), to, message, &mut steps) {
            self.send(to, from, reply);
        }
        self.carry_out(to, steps);
    }

    /// Passes a message to a member, and returns the member's reply.
    fn receive(
        &mut self,
        (from, sender): (usize, &UniqueAddress),
        to: usize,
        message: Message,
        steps: &mut Vec<HostStep>,
    ) -> Option<Message> {
        let (now, it) = (self.now, &mut self.members[to]);
        match message {
            Message::Order { run, order } => return self.obey((sender, run), to, order, steps),
            Message::OrderAnswer { run, order, answer } => {
                self.take_answer((from, run), to, &order, answer);
            }
            Message::Cargo(shards) => {
                let answer = it.host.receive(Some(sender), &shards, steps);
                return Some(Message::CargoAnswer { shards, answer });
            }
            Message::CargoAnswer { shards, answer } => {
                it.host.carried(sender, &shards, &answer, steps);
            }
            Message::Hold(shards) => return Some(Message::Last(shards)),
            Message::Last(shards) => it.host.last(now, sender, &shards, steps),
            Message::Entry(shards) => it.host.heard_from(sender, &shards, steps),
            Message::Paused(shards) => it.host.paused(now, &shards, steps),
            Message::Finished(shards) => {
                let ended = |shard: &u16| it.finishing.remove(shard);
                let shards: Vec<_> = shards.into_iter().filter(ended).collect();
                it.open.retain(|shard, _| !shards.contains(shard));
                it.host.finished(now, &shards, steps);
            }
        }
        None
    }

    fn obey(
        &mut self,
        (sender, run): (&UniqueAddress, u64),
        to: usize,
        order: Order,
        steps: &mut Vec<HostStep>,
    ) -> Option<Message> {
        let answer = self.members[to].host.ordered(self.now, (sender, run), &order, steps);
        if !matches!(answer, Some(EntityAnswer::Refused { .. })) {
            let obeyed = self.obeyed.insert(to, run).unwrap_or_default();
            assert!(obeyed <= run, "{to} obeys run {run} after {obeyed}");
        }
        Some(Message::OrderAnswer { run, order, answer: answer? })
    }

    fn take_answer(
        &mut self,
        (from, run): (usize, u64),
        to: usize,
        order: &Order,
        mut answer: EntityAnswer,
    ) {
        if let EntityAnswer::Has(has) = &mut answer {
            let random = &mut self.random;
            has.active = has.shards.iter().map(|it| (it.0, random.u32(..3))).collect();
        }
        let coordinator = self.members[to].coordinator.as_mut();
        if let Some((_, it)) = coordinator.filter(|(own, _)| *own == run) {
            it.answered(self.now, (&name(from), order), answer);
        }
    }

    pub(super) fn carry_out(&mut self, member: usize, steps: Vec<HostStep>) {
        for step in steps {
            self.note(|| format!("{member}: {step:?}"));
            match step {
                HostStep::Open(shards) => {
                    shards.into_iter().for_each(|(shard, number)| self.open(member, shard, number));
                }
                HostStep::End(shards) => {
                    let it = &mut self.members[member];
                    it.open.retain(|shard, _| !shards.contains(shard));
                    it.finishing.retain(|shard| !shards.contains(shard));
                }
                HostStep::Finish(shards) => {
                    self.members[member].finishing.extend(&shards);
                    self.after_handlers(member, Message::Finished(shards));
                }
                HostStep::Carry { to, shards } => {
                    self.send(member, index(&to), Message::Cargo(shards));
                }
                HostStep::Hold { to, shards } => {
                    for to in to {
                        self.send(member, index(&to), Message::Hold(shards.clone()));
                    }
                }
            }
        }
        let pausing = self.members[member].host.take_pause_requests();
        if !pausing.is_empty() {
            self.after_handlers(member, Message::Paused(pausing));
        }
    }

    /// Delivers a message to a member once its running handlers have returned.
    fn after_handlers(&mut self, member: usize, message: Message) {
        let is_stuck = !self.is_calm && self.random.u8(..20) == 0;
        let time = self.random.u64(1..if is_stuck { 15_000 } else { 500 });
        self.post(ms(time), member, member, message);
    }

    fn open(&mut self, member: usize, shard: u16, number: u64) {
        let it = &mut self.members[member];
        it.finishing.remove(&shard);
        it.open.insert(shard, number);
        self.last_change = self.now;
        // After a process pause, a member may still act on obsolete epochs.
        if it.is_dazed {
            return;
        }
        let last = self.numbers.insert(shard, number).unwrap_or_default();
        let is_fenced = self.store.is_some();
        let is_higher = last < number || is_fenced;
        assert!(is_higher, "shard {shard} is open with {number} at {member} after {last}");
        let is_sure = |it: &Member| it.is_alive && !it.is_dazed && !(is_fenced && it.was_away);
        let has_it = |it: &&Member| is_sure(it) && it.open.contains_key(&shard);
        let homes = self.members.iter().filter(has_it).count();
        assert!(homes < 2, "shard {shard} is open twice");
    }
}
