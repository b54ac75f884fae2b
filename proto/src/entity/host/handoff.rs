//! Shard handoff: the old owner's side of moving shards to another host.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::{Host, HostStep};
use crate::address::UniqueAddress;
use crate::entity::pdu::{EntityAnswer, Holdings, Shards};

/// A handoff of shards to a new owner. A shard is in at most one handoff, so the number of shards
/// bounds the number of handoffs.
#[derive(Debug)]
pub(super) struct HandOff {
    pub(super) to: UniqueAddress,
    /// The shards, with their epochs at the new owner.
    pub(super) shards: BTreeMap<u16, u64>,
    phase: Phase,
    /// When to resend the most recent request.
    again_at: Instant,
    /// The deadline of the current phase.
    until: Instant,
}

#[derive(Debug)]
enum Phase {
    /// The entities finish their current messages. Members still send to these shards.
    Pausing { is_requested: bool },
    /// The members have been told to buffer their messages for these shards. The members in
    /// `missing` have not confirmed yet.
    Holding { missing: BTreeSet<UniqueAddress> },
    /// The entities are finishing their work.
    Finishing,
    /// The states are in transit, and the new owner may already have them.
    Carrying,
}

impl Host {
    pub(super) fn give(
        &mut self,
        now: Instant,
        shards: &[(u16, u64)],
        to: &UniqueAddress,
        steps: &mut Vec<HostStep>,
    ) -> Option<EntityAnswer> {
        let (mut refused, mut given, mut is_under_way) = (Vec::new(), BTreeMap::new(), false);
        for (shard, number) in shards {
            match self.stays.get(shard) {
                Some(_) if self.is_handed_off(*shard) => is_under_way = true,
                Some(own) if own < number && *number > self.floor && *to != self.own => {
                    given.insert(*shard, *number);
                }
                None if self.heard(*shard) >= *number => {}
                Some(_) | None => refused.push(*shard),
            }
        }
        // If the new owner is not in the view yet, wait for the coordinator to repeat the command.
        let is_known = self.view.members.contains_key(to);
        if !given.is_empty() && is_known {
            self.begin(now, given, to, steps);
        } else if given.is_empty() && !is_under_way {
            return Some(self.answer(refused));
        } else if given.is_empty() && self.is_leaving && self.waits_for_entities(now, shards) {
            return Some(EntityAnswer::Has(Holdings::default()));
        }
        None
    }

    /// Returns whether every unfinished handoff of these shards has been waiting for its entities
    /// for at least `SLOW`.
    fn waits_for_entities(&self, now: Instant, shards: &[(u16, u64)]) -> bool {
        let has_some =
            |it: &&HandOff| shards.iter().any(|(shard, _)| it.shards.contains_key(shard));
        let is_slow = |it: &HandOff| {
            matches!(it.phase, Phase::Pausing { .. } | Phase::Finishing)
                && it.until + SLOW <= now + PATIENCE
        };
        self.hand_offs.iter().filter(has_some).all(is_slow)
    }

    pub(super) fn begin(
        &mut self,
        now: Instant,
        shards: BTreeMap<u16, u64>,
        to: &UniqueAddress,
        steps: &mut Vec<HostStep>,
    ) {
        let to = to.clone();
        let hand_off = if self.pauses_first {
            let phase = Phase::Pausing { is_requested: false };
            HandOff { to, shards, phase, again_at: now, until: now + PATIENCE }
        } else {
            self.holding(now, shards, to)
        };
        self.hand_offs.push(hand_off);
        self.go_on(now, steps);
    }

    fn holding(&self, now: Instant, shards: BTreeMap<u16, u64>, to: UniqueAddress) -> HandOff {
        let timeout = if self.is_leaving { PATIENCE_LEAVING } else { PATIENCE };
        // The next owner must confirm even if it appears unreachable. Without a confirmation, the
        // states are not sent.
        let phase = Phase::Holding { missing: self.view.reachable().chain([to.clone()]).collect() };
        HandOff { to, shards, phase, again_at: now, until: now + timeout }
    }

    /// Returns the shards whose handoff has begun since the last call, if this host
    /// [pauses first](Self::pausing_first).
    pub fn take_pause_requests(&mut self) -> Vec<u16> {
        let mut shards = Vec::new();
        for hand_off in &mut self.hand_offs {
            if let Phase::Pausing { is_requested: is_requested @ false } = &mut hand_off.phase {
                *is_requested = true;
                shards.extend(hand_off.shards.keys());
            }
        }
        shards
    }

    /// Records that no entity of these shards is handling a message, or will start to handle a
    /// message.
    pub fn paused(&mut self, now: Instant, shards: &[u16], steps: &mut Vec<HostStep>) {
        let mut ready = Vec::new();
        for hand_off in self.hand_offs.iter_mut().filter(|hand_off| hand_off.is_pausing()) {
            ready.push((hand_off.split_off(shards), hand_off.to.clone()));
        }
        for (shards, to) in ready.into_iter().filter(|(shards, _)| !shards.is_empty()) {
            let hand_off = self.holding(now, shards, to);
            self.hand_offs.push(hand_off);
        }
        self.go_on(now, steps);
    }

    /// Returns the host to which a shard is being handed off.
    #[must_use]
    pub fn next_owner(&self, shard: u16) -> Option<&UniqueAddress> {
        let hand_off = self.hand_offs.iter().find(|hand_off| hand_off.shards.contains_key(&shard));
        hand_off.map(|hand_off| &hand_off.to)
    }

    /// Records a member's confirmation that it has sent its last message for these shards.
    pub fn last(
        &mut self,
        now: Instant,
        from: &UniqueAddress,
        shards: &[(u16, u64)],
        steps: &mut Vec<HostStep>,
    ) {
        for it in &mut self.hand_offs {
            if let Phase::Holding { missing } = &mut it.phase {
                if shards.iter().any(|(shard, number)| it.shards.get(shard) == Some(number)) {
                    missing.remove(from);
                }
            }
        }
        self.go_on(now, steps);
    }

    /// Records that all entities of these shards have stopped, as requested by
    /// [`HostStep::Finish`].
    pub fn finished(&mut self, now: Instant, shards: &[u16], steps: &mut Vec<HostStep>) {
        let mut ready = Vec::new();
        for it in self.hand_offs.iter_mut().filter(|it| matches!(it.phase, Phase::Finishing)) {
            let shards = it.split_off(shards);
            let to = it.to.clone();
            let until = now + CONFIRMATION_TIMEOUT;
            ready.push(HandOff { to, shards, phase: Phase::Carrying, again_at: now, until });
        }
        self.hand_offs.extend(ready);
        self.go_on(now, steps);
    }

    /// Aborts the handoff of shards that contain a state too large for a message. The shards reopen
    /// on this host, and are excluded from rebalancing for a minute.
    pub fn cannot_go(&mut self, now: Instant, shards: &[u16], steps: &mut Vec<HostStep>) {
        let next = |shard: &u16| self.hand_offs.iter().find_map(|it| it.shards.get(shard).copied());
        let back: Shards = shards.iter().filter_map(|it| Some((*it, next(it)?))).collect();
        self.staying.extend(back.iter().map(|(shard, _)| (*shard, now + REST)));
        self.open(back, steps);
    }

    /// Handles the new owner's answer to a cargo. Accepted shards are closed on this host, and
    /// refused shards are reopened.
    pub fn carried(
        &mut self,
        to: &UniqueAddress,
        shards: &[(u16, u64)],
        answer: &EntityAnswer,
        steps: &mut Vec<HostStep>,
    ) {
        let refused = match answer {
            EntityAnswer::Done => &[][..],
            EntityAnswer::Refused { shards, .. } => &shards[..],
            EntityAnswer::Has(_) => return,
        };
        let is_sent = |(shard, number): &&(u16, u64)| {
            let is_it = |it: &HandOff| it.to == *to && it.shards.get(shard) == Some(number);
            self.hand_offs.iter().any(|it| is_it(it) && matches!(it.phase, Phase::Carrying))
        };
        let sent = shards.iter().filter(is_sent).copied();
        let (back, gone): (Shards, Shards) = sent.partition(|(shard, _)| refused.contains(shard));
        self.hear(&gone, steps);
        // No other host will open the refused shards with these epochs.
        self.open(back, steps);
    }

    pub(super) fn go_on(&mut self, now: Instant, steps: &mut Vec<HostStep>) {
        let mut back = Shards::new();
        for it in &mut self.hand_offs {
            let heir = self.view.members.get(&it.to);
            let (is_there, is_reachable) = (heir.is_some(), heir.is_some_and(|it| it.is_reachable));
            match &mut it.phase {
                // The next owner is no longer a member. No states have been sent, so reopening is
                // safe.
                Phase::Pausing { .. } | Phase::Holding { .. } | Phase::Finishing if !is_there => {
                    back.extend(std::mem::take(&mut it.shards));
                }
                // Do not continue without the next owner's confirmation: once the states are sent,
                // the shards cannot move elsewhere until that host is removed.
                Phase::Holding { missing } if missing.contains(&it.to) => {
                    if is_reachable && now < it.until + HEIR {
                        it.ask_to_hold(now, steps);
                    } else {
                        back.extend(std::mem::take(&mut it.shards));
                    }
                }
                Phase::Holding { missing } => {
                    let members = &self.view.members;
                    missing.retain(|it| members.get(it).is_some_and(|it| it.is_reachable));
                    it.hold(now, steps);
                }
                // The shard still serves messages while pausing, and a leaving host has no reason
                // to abort the handoff.
                Phase::Pausing { .. } if self.is_leaving => {}
                Phase::Pausing { .. } | Phase::Finishing if it.until <= now => {
                    let left_alone = it.shards.keys().map(|shard| (*shard, now + REST));
                    self.staying.extend(left_alone);
                    back.extend(std::mem::take(&mut it.shards));
                }
                Phase::Carrying if is_there && it.again_at <= now && !it.shards.is_empty() => {
                    it.again_at = now + AGAIN_AFTER;
                    steps.push(HostStep::Carry { to: it.to.clone(), shards: it.shards() });
                }
                Phase::Pausing { .. } | Phase::Finishing | Phase::Carrying => {}
            }
        }
        self.open(back, steps);
        self.hand_offs.retain(|it| !it.shards.is_empty());
    }

    pub(super) fn is_handed_off(&self, shard: u16) -> bool {
        self.hand_offs.iter().any(|it| it.shards.contains_key(&shard))
    }

    /// Returns whether the next owner of a shard can be expected to answer the shard's cargo
    /// shortly. Only the answer shows whether the queued messages in the cargo were accepted.
    pub(super) fn awaits_confirmation(&self, now: Instant, shard: u16) -> bool {
        self.pauses_first
            && self.hand_offs.iter().any(|hand_off| {
                matches!(hand_off.phase, Phase::Carrying)
                    && hand_off.shards.contains_key(&shard)
                    && now < hand_off.until
                    && self.view.members.get(&hand_off.to).is_some_and(|heir| heir.is_reachable)
            })
    }

    /// Returns whether members have been told to buffer their messages for a shard.
    pub(super) fn is_withheld(&self, shard: u16) -> bool {
        let mut announced = self.hand_offs.iter().filter(|hand_off| !hand_off.is_pausing());
        announced.any(|hand_off| hand_off.shards.contains_key(&shard))
    }

    pub(super) fn drop_hand_offs(&mut self, shards: &[u16]) {
        for it in &mut self.hand_offs {
            it.shards.retain(|shard, _| !shards.contains(shard));
        }
        self.hand_offs.retain(|it| !it.shards.is_empty());
    }
}

impl HandOff {
    pub(super) fn is_pausing(&self) -> bool {
        matches!(self.phase, Phase::Pausing { .. })
    }

    /// Removes the given shards from this handoff, and returns the removed shards with their new
    /// epochs.
    fn split_off(&mut self, shards: &[u16]) -> BTreeMap<u16, u64> {
        shards.iter().filter_map(|shard| self.shards.remove_entry(shard)).collect()
    }

    /// Enters the `Finishing` phase once all members have confirmed or the deadline has passed.
    /// Until then, repeats the request to the missing members.
    fn hold(&mut self, now: Instant, steps: &mut Vec<HostStep>) {
        let Phase::Holding { missing } = &self.phase else { return };
        if missing.is_empty() || self.until <= now {
            (self.phase, self.until) = (Phase::Finishing, now + PATIENCE);
            steps.push(HostStep::Finish(self.shards.keys().copied().collect()));
        } else {
            self.ask_to_hold(now, steps);
        }
    }

    fn ask_to_hold(&mut self, now: Instant, steps: &mut Vec<HostStep>) {
        let Phase::Holding { missing } = &self.phase else { return };
        if self.again_at <= now {
            self.again_at = now + AGAIN_AFTER;
            let to = missing.iter().cloned().collect();
            steps.push(HostStep::Hold { to, shards: self.shards() });
        }
    }

    fn shards(&self) -> Shards {
        self.shards.iter().map(|(shard, number)| (*shard, *number)).collect()
    }
}

/// The retry interval for unanswered requests.
const AGAIN_AFTER: Duration = Duration::from_secs(1);
/// The timeout of each handoff phase that waits for members or for entities.
const PATIENCE: Duration = Duration::from_secs(10);
/// How long a shard is excluded from rebalancing after its entities failed to finish in time, or a
/// state was too large.
const REST: Duration = Duration::from_secs(60);
/// The timeout for the members' confirmations while this host is leaving.
const PATIENCE_LEAVING: Duration = Duration::from_secs(1);
/// How long a leaving host waits for the entities of a batch before the next batch may start.
const SLOW: Duration = Duration::from_millis(100);
/// How much longer a handoff waits for the new owner's confirmation than for other members. After
/// this time, the handoff is aborted.
const HEIR: Duration = Duration::from_secs(1);
/// How long a command to take a shard back waits for the answer to the shard's cargo.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(5);
