//! Simulated network of the sharding simulation: delays, loses, duplicates and delivers messages.

use std::time::Duration;

use super::{Member, Simulation, index, ms, name};
use crate::entity::HostStep;
use crate::entity::pdu::{EntityAnswer, Order, Shards};

#[derive(Debug, Clone)]
pub(super) enum Message {
    Order {
        token: u64,
        order: Order,
    },
    OrderAnswer {
        token: u64,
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

/// A message in transit between two members, which are identified by index.
pub(super) struct InFlight {
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) message: Message,
}

impl Simulation {
    pub(super) fn send(&mut self, from: usize, to: usize, message: Message) {
        let (is_lost, is_duplicated) = if self.is_fault_free {
            (false, false)
        } else {
            (self.rng.u8(..10) == 0, self.rng.u8(..20) == 0)
        };
        if is_lost {
            return;
        }
        for _ in 0..=u8::from(is_duplicated) {
            let is_late = !self.is_fault_free && self.rng.u8(..10) == 0;
            let delay = self.rng.u64(1..if is_late { 20_000 } else { 300 });
            self.schedule(ms(delay), from, to, message.clone());
        }
    }

    fn schedule(&mut self, delay: Duration, from: usize, to: usize, message: Message) {
        self.sent += 1;
        self.messages.insert((self.now + delay, self.sent), InFlight { from, to, message });
    }

    pub(super) fn deliver(&mut self, from: usize, to: usize, message: Message) {
        let now = self.now;
        if !self.members[to].is_alive || self.members[from].side != self.members[to].side {
            return;
        }
        if let Some(until) = self.members[to].paused_until {
            self.schedule(until.saturating_duration_since(now) + ms(1), from, to, message);
            return;
        }
        let mut steps = Vec::new();
        if let Some(reply) = self.receive(from, to, message, &mut steps) {
            self.send(to, from, reply);
        }
        self.perform_steps(to, steps);
    }

    /// Passes a message to a member, and returns the member's reply.
    fn receive(
        &mut self,
        from: usize,
        to: usize,
        message: Message,
        steps: &mut Vec<HostStep>,
    ) -> Option<Message> {
        let now = self.now;
        let sender = &name(from);
        let member = &mut self.members[to];
        match message {
            Message::Order { token, order } => {
                return self.handle_command(from, to, token, order, steps);
            }
            Message::OrderAnswer { token, order, answer } => {
                self.handle_answer(from, to, token, &order, answer);
            }
            Message::Cargo(shards) => {
                let answer = member.host.receive(Some(sender), &shards, steps);
                return Some(Message::CargoAnswer { shards, answer });
            }
            Message::CargoAnswer { shards, answer } => {
                member.host.carried(sender, &shards, &answer, steps);
            }
            Message::Hold(shards) => return Some(Message::Last(shards)),
            Message::Last(shards) => member.host.last(now, sender, &shards, steps),
            Message::Entry(shards) => member.host.heard_from(sender, &shards, steps),
            Message::Paused(shards) => member.host.paused(now, &shards, steps),
            Message::Finished(shards) => {
                let ended = |shard: &u16| member.finishing.remove(shard);
                let shards: Vec<_> = shards.into_iter().filter(ended).collect();
                member.open.retain(|shard, _| !shards.contains(shard));
                member.host.finished(now, &shards, steps);
            }
        }
        None
    }

    fn handle_command(
        &mut self,
        from: usize,
        to: usize,
        token: u64,
        order: Order,
        steps: &mut Vec<HostStep>,
    ) -> Option<Message> {
        let answer = self.members[to].host.ordered(self.now, (&name(from), token), &order, steps);
        if !matches!(answer, Some(EntityAnswer::Refused { .. })) {
            let previous = self.accepted_tokens.insert(to, token).unwrap_or_default();
            assert!(previous <= token, "{to} accepted coordinator token {token} after {previous}");
        }
        Some(Message::OrderAnswer { token, order, answer: answer? })
    }

    fn handle_answer(
        &mut self,
        from: usize,
        to: usize,
        token: u64,
        order: &Order,
        mut answer: EntityAnswer,
    ) {
        if let EntityAnswer::Has(report) = &mut answer {
            let rng = &mut self.rng;
            report.active = report.shards.iter().map(|(shard, _)| (*shard, rng.u32(..3))).collect();
        }
        let coordinator = self.members[to].coordinator.as_mut();
        if let Some((_, coordinator)) = coordinator.filter(|(current, _)| *current == token) {
            coordinator.answered(self.now, (&name(from), order), answer);
        }
    }

    pub(super) fn perform_steps(&mut self, member: usize, steps: Vec<HostStep>) {
        for step in steps {
            self.record_trace(|| format!("{member}: {step:?}"));
            match step {
                HostStep::Open(shards) => {
                    for (shard, epoch) in shards {
                        self.open(member, shard, epoch);
                    }
                }
                HostStep::End(shards) => {
                    let state = &mut self.members[member];
                    state.open.retain(|shard, _| !shards.contains(shard));
                    state.finishing.retain(|shard| !shards.contains(shard));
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
        let is_stuck = !self.is_fault_free && self.rng.u8(..20) == 0;
        let delay = self.rng.u64(1..if is_stuck { 15_000 } else { 500 });
        self.schedule(ms(delay), member, member, message);
    }

    fn open(&mut self, member: usize, shard: u16, epoch: u64) {
        let state = &mut self.members[member];
        state.finishing.remove(&shard);
        state.open.insert(shard, epoch);
        self.last_change = self.now;
        // After a process pause, a member may still act on obsolete epochs.
        if state.is_stale {
            return;
        }
        let last = self.epochs.insert(shard, epoch).unwrap_or_default();
        let is_fenced = self.store.is_some();
        let is_higher = last < epoch || is_fenced;
        assert!(
            is_higher,
            "shard {shard} opened at {member} with epoch {epoch} after epoch {last}"
        );
        let is_current = |state: &Member| {
            state.is_alive && !state.is_stale && !(is_fenced && state.was_unreachable)
        };
        let has_shard = |state: &&Member| is_current(state) && state.open.contains_key(&shard);
        let owners = self.members.iter().filter(has_shard).count();
        assert!(owners < 2, "shard {shard} is open twice");
    }
}
