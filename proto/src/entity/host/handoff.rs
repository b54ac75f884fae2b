//! Shard handoff: the old owner's side of moving shards to another host.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::{Host, HostStep};
use crate::address::UniqueAddress;
use crate::entity::pdu::{EntityAnswer, Holdings, Shards};

/// A handoff of shards to a new owner. A shard is in at most one handoff, so the number of shards
/// bounds the number of handoffs.
#[derive(Debug)]
pub(super) struct Handoff {
    pub(super) to: UniqueAddress,
    /// The shards, with their epochs at the new owner.
    pub(super) shards: BTreeMap<u16, u64>,
    phase: Phase,
    /// When to resend the most recent request.
    resend_at: Instant,
    /// The deadline of the current phase.
    deadline: Instant,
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
    pub(super) fn handle_give(
        &mut self,
        now: Instant,
        shards: &[(u16, u64)],
        to: &UniqueAddress,
        steps: &mut Vec<HostStep>,
    ) -> Option<EntityAnswer> {
        let mut refused = Vec::new();
        let mut accepted = BTreeMap::new();
        let mut is_in_progress = false;
        for (shard, epoch) in shards {
            match self.epochs.get(shard) {
                Some(_) if self.is_in_handoff(*shard) => is_in_progress = true,
                Some(current)
                    if current < epoch && *epoch > self.epoch_floor && *to != self.local =>
                {
                    accepted.insert(*shard, *epoch);
                }
                None if self.highest_epoch(*shard) >= *epoch => {}
                Some(_) | None => refused.push(*shard),
            }
        }
        // If the new owner is not in the view yet, wait for the coordinator to repeat the command.
        let is_known = self.view.members.contains_key(to);
        if !accepted.is_empty() && is_known {
            self.begin_handoff(now, accepted, to, steps);
        } else if accepted.is_empty() && !is_in_progress {
            return Some(self.answer(refused));
        } else if accepted.is_empty() && self.is_leaving && self.waits_for_entities(now, shards) {
            return Some(EntityAnswer::Has(Holdings::default()));
        }
        None
    }

    /// Returns whether every unfinished handoff of these shards has been waiting for its entities
    /// for at least `STALL_THRESHOLD`.
    fn waits_for_entities(&self, now: Instant, shards: &[(u16, u64)]) -> bool {
        let overlaps =
            |handoff: &&Handoff| shards.iter().any(|(shard, _)| handoff.shards.contains_key(shard));
        let is_slow = |handoff: &Handoff| {
            matches!(handoff.phase, Phase::Pausing { .. } | Phase::Finishing)
                && handoff.deadline + STALL_THRESHOLD <= now + PHASE_TIMEOUT
        };
        self.handoffs.iter().filter(overlaps).all(is_slow)
    }

    pub(super) fn begin_handoff(
        &mut self,
        now: Instant,
        shards: BTreeMap<u16, u64>,
        to: &UniqueAddress,
        steps: &mut Vec<HostStep>,
    ) {
        let to = to.clone();
        let phase = Phase::Pausing { is_requested: false };
        let deadline = now + PHASE_TIMEOUT;
        self.handoffs.push(Handoff { to, shards, phase, resend_at: now, deadline });
        self.advance_handoffs(now, steps);
    }

    fn holding_handoff(
        &self,
        now: Instant,
        shards: BTreeMap<u16, u64>,
        to: UniqueAddress,
    ) -> Handoff {
        let timeout = if self.is_leaving { LEAVING_HOLD_TIMEOUT } else { PHASE_TIMEOUT };
        // The next owner must confirm even if it appears unreachable. Without a confirmation, the
        // states are not sent.
        let phase = Phase::Holding { missing: self.view.reachable().chain([to.clone()]).collect() };
        Handoff { to, shards, phase, resend_at: now, deadline: now + timeout }
    }

    /// Returns the shards whose handoff has begun since the last call. The caller collects them
    /// after each input, pauses them, and then calls [`paused`](Self::paused).
    pub fn take_pause_requests(&mut self) -> Vec<u16> {
        let mut shards = Vec::new();
        for handoff in &mut self.handoffs {
            if let Phase::Pausing { is_requested: is_requested @ false } = &mut handoff.phase {
                *is_requested = true;
                shards.extend(handoff.shards.keys());
            }
        }
        shards
    }

    /// Records that no entity of these shards is handling a message, or will start to handle a
    /// message.
    pub fn paused(&mut self, now: Instant, shards: &[u16], steps: &mut Vec<HostStep>) {
        let mut ready = Vec::new();
        for handoff in self.handoffs.iter_mut().filter(|handoff| handoff.is_pausing()) {
            ready.push((handoff.split_off(shards), handoff.to.clone()));
        }
        for (shards, to) in ready.into_iter().filter(|(shards, _)| !shards.is_empty()) {
            let handoff = self.holding_handoff(now, shards, to);
            self.handoffs.push(handoff);
        }
        self.advance_handoffs(now, steps);
    }

    /// Returns the host to which a shard is being handed off.
    #[must_use]
    pub fn next_owner(&self, shard: u16) -> Option<&UniqueAddress> {
        let handoff = self.handoffs.iter().find(|handoff| handoff.shards.contains_key(&shard));
        handoff.map(|handoff| &handoff.to)
    }

    /// Records a member's confirmation that it has sent its last message for these shards.
    pub fn last(
        &mut self,
        now: Instant,
        from: &UniqueAddress,
        shards: &[(u16, u64)],
        steps: &mut Vec<HostStep>,
    ) {
        for handoff in &mut self.handoffs {
            if let Phase::Holding { missing } = &mut handoff.phase {
                // A divided request is confirmed in order, so its last shard stands for all.
                let last = handoff.shards.last_key_value();
                if last.is_some_and(|(shard, epoch)| shards.contains(&(*shard, *epoch))) {
                    missing.remove(from);
                }
            }
        }
        self.advance_handoffs(now, steps);
    }

    /// Records that all entities of these shards have stopped, as requested by
    /// [`HostStep::Finish`].
    pub fn finished(&mut self, now: Instant, shards: &[u16], steps: &mut Vec<HostStep>) {
        let mut ready = Vec::new();
        for handoff in
            self.handoffs.iter_mut().filter(|handoff| matches!(handoff.phase, Phase::Finishing))
        {
            let shards = handoff.split_off(shards);
            let to = handoff.to.clone();
            let deadline = now + CONFIRMATION_TIMEOUT;
            ready.push(Handoff { to, shards, phase: Phase::Carrying, resend_at: now, deadline });
        }
        self.handoffs.extend(ready);
        self.advance_handoffs(now, steps);
    }

    /// Aborts the handoff of shards that contain a state too large for a message. The shards reopen
    /// on this host, and are excluded from rebalancing for a minute.
    pub fn cannot_go(&mut self, now: Instant, shards: &[u16], steps: &mut Vec<HostStep>) {
        let next_epoch = |shard: &u16| {
            self.handoffs.iter().find_map(|handoff| handoff.shards.get(shard).copied())
        };
        let reopened: Shards =
            shards.iter().filter_map(|shard| Some((*shard, next_epoch(shard)?))).collect();
        self.pinned_until
            .extend(reopened.iter().map(|(shard, _)| (*shard, now + REBALANCE_BACKOFF)));
        self.open(reopened, steps);
    }

    /// Handles the new owner's answer to a state transfer. Accepted shards are closed on this host,
    /// and refused shards are reopened.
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
        let is_sent = |(shard, epoch): &&(u16, u64)| {
            let is_match =
                |handoff: &Handoff| handoff.to == *to && handoff.shards.get(shard) == Some(epoch);
            self.handoffs
                .iter()
                .any(|handoff| is_match(handoff) && matches!(handoff.phase, Phase::Carrying))
        };
        let sent = shards.iter().filter(is_sent).copied();
        let (reopened, accepted): (Shards, Shards) =
            sent.partition(|(shard, _)| refused.contains(shard));
        self.record_epochs(&accepted, steps);
        // No other host will open the refused shards with these epochs.
        self.open(reopened, steps);
    }

    pub(super) fn advance_handoffs(&mut self, now: Instant, steps: &mut Vec<HostStep>) {
        let mut reopened = Shards::new();
        for handoff in &mut self.handoffs {
            let new_owner = self.view.members.get(&handoff.to);
            let is_member = new_owner.is_some();
            let is_reachable = new_owner.is_some_and(|info| info.is_reachable);
            match &mut handoff.phase {
                // The next owner is no longer a member. No states have been sent, so reopening is
                // safe.
                Phase::Pausing { .. } | Phase::Holding { .. } | Phase::Finishing if !is_member => {
                    reopened.extend(std::mem::take(&mut handoff.shards));
                }
                // Do not continue without the next owner's confirmation: once the states are sent,
                // the shards cannot move elsewhere until that host is removed.
                Phase::Holding { missing } if missing.contains(&handoff.to) => {
                    if is_reachable && now < handoff.deadline + NEW_OWNER_GRACE {
                        handoff.request_hold(now, steps);
                    } else {
                        reopened.extend(std::mem::take(&mut handoff.shards));
                    }
                }
                Phase::Holding { missing } => {
                    let members = &self.view.members;
                    missing
                        .retain(|member| members.get(member).is_some_and(|info| info.is_reachable));
                    handoff.hold(now, steps);
                }
                // The shard still serves messages while pausing, and a leaving host has no reason
                // to abort the handoff.
                Phase::Pausing { .. } if self.is_leaving => {}
                Phase::Pausing { .. } | Phase::Finishing if handoff.deadline <= now => {
                    let pinned =
                        handoff.shards.keys().map(|shard| (*shard, now + REBALANCE_BACKOFF));
                    self.pinned_until.extend(pinned);
                    reopened.extend(std::mem::take(&mut handoff.shards));
                }
                Phase::Carrying
                    if is_member && handoff.resend_at <= now && !handoff.shards.is_empty() =>
                {
                    handoff.resend_at = now + RETRY_INTERVAL;
                    steps
                        .push(HostStep::Carry { to: handoff.to.clone(), shards: handoff.shards() });
                }
                Phase::Pausing { .. } | Phase::Finishing | Phase::Carrying => {}
            }
        }
        self.open(reopened, steps);
        self.handoffs.retain(|handoff| !handoff.shards.is_empty());
    }

    pub(super) fn is_in_handoff(&self, shard: u16) -> bool {
        self.handoffs.iter().any(|handoff| handoff.shards.contains_key(&shard))
    }

    /// Returns whether the next owner of a shard can be expected to answer the shard's state
    /// transfer shortly. Only the answer shows whether the queued messages in the state transfer
    /// were accepted.
    pub(super) fn awaits_confirmation(&self, now: Instant, shard: u16) -> bool {
        self.handoffs.iter().any(|handoff| {
            matches!(handoff.phase, Phase::Carrying)
                && handoff.shards.contains_key(&shard)
                && now < handoff.deadline
                && self
                    .view
                    .members
                    .get(&handoff.to)
                    .is_some_and(|new_owner| new_owner.is_reachable)
        })
    }

    /// Returns whether members have been told to buffer their messages for a shard.
    pub(super) fn is_withheld(&self, shard: u16) -> bool {
        let mut announced = self.handoffs.iter().filter(|handoff| !handoff.is_pausing());
        announced.any(|handoff| handoff.shards.contains_key(&shard))
    }

    pub(super) fn cancel_handoffs(&mut self, shards: &[u16]) {
        for handoff in &mut self.handoffs {
            handoff.shards.retain(|shard, _| !shards.contains(shard));
        }
        self.handoffs.retain(|handoff| !handoff.shards.is_empty());
    }
}

impl Handoff {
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
        if missing.is_empty() || self.deadline <= now {
            (self.phase, self.deadline) = (Phase::Finishing, now + PHASE_TIMEOUT);
            steps.push(HostStep::Finish(self.shards.keys().copied().collect()));
        } else {
            self.request_hold(now, steps);
        }
    }

    fn request_hold(&mut self, now: Instant, steps: &mut Vec<HostStep>) {
        let Phase::Holding { missing } = &self.phase else { return };
        if self.resend_at <= now {
            self.resend_at = now + RETRY_INTERVAL;
            let to = missing.iter().cloned().collect();
            steps.push(HostStep::Hold { to, shards: self.shards() });
        }
    }

    fn shards(&self) -> Shards {
        self.shards.iter().map(|(shard, epoch)| (*shard, *epoch)).collect()
    }
}

/// The retry interval for unanswered requests.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout of each handoff phase that waits for members or for entities.
const PHASE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a shard is excluded from rebalancing after its entities failed to finish in time, or a
/// state was too large.
const REBALANCE_BACKOFF: Duration = Duration::from_secs(60);
/// The timeout for the members' confirmations while this host is leaving.
const LEAVING_HOLD_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a leaving host waits for the entities of a batch before the next batch may start.
const STALL_THRESHOLD: Duration = Duration::from_millis(100);
/// How much longer a handoff waits for the new owner's confirmation than for other members. After
/// this time, the handoff is aborted.
const NEW_OWNER_GRACE: Duration = Duration::from_secs(1);
/// How long a command to take a shard back waits for the answer to the shard's state transfer.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(5);
