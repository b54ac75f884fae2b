//! Shard host state machine: opens, hands off and releases the shards of one entity kind.
//!
//! Every member runs this state machine, even if the member is not a host, because the member must
//! remember which epochs are obsolete. A host never opens a shard on its own initiative, except to
//! reopen a shard from a failed handoff that no other host can own.
//!
//! ```text
//!            Take                 Give             confirmed, or 10 s       entities stopped
//!   (none) ────────▶ open ──────────────▶ holding ───────────────▶ finishing ───────▶ carrying
//!     ▲  or transfer  ▲                      │                         │ 10 s            │  │
//!     │               └── reopened with a higher epoch: new owner is gone or refuses ────┘  │
//!     └────────────── the new owner has accepted, or any host has a higher epoch ───────────┘
//! ```
//!
//! Between `open` and `holding`, the shard is `pausing`: the host waits until no entity of the
//! shard is handling a message. Senders do not notice this phase, so a slow handler does not block
//! the other entities of its shard.

mod handoff;
mod uncoordinated;

use std::collections::BTreeMap;
use std::time::Instant;

use self::handoff::Handoff;
use self::uncoordinated::UncoordinatedHandoff;
use super::pdu::{EntityAnswer, Holdings, Order, Shards};
use super::view::View;
use crate::address::UniqueAddress;

/// The state machine of a host of an entity kind, or of a member that may become a host.
#[derive(Debug)]
pub struct Host {
    local: UniqueAddress,
    view: View,
    offer: Option<Offer>,
    is_leaving: bool,
    /// The highest fencing token of any coordinator whose command was accepted.
    coordinator_token: u64,
    /// The epoch floor: this member accepts shards only with a higher epoch.
    epoch_floor: u64,
    /// For each shard, the highest epoch in which the shard is known to have been open on any host.
    highest_epochs: BTreeMap<u16, u64>,
    /// The shards on this host with their epochs, including shards in a handoff.
    epochs: BTreeMap<u16, u64>,
    handoffs: Vec<Handoff>,
    /// Shards whose handoff failed, each with the time until which the shard is excluded from
    /// rebalancing.
    pinned_until: BTreeMap<u16, Instant>,
    /// Epochs reported by the store that are higher than any epoch reported by a member.
    foreign_epochs: BTreeMap<u16, u64>,
    uncoordinated: UncoordinatedHandoff,
}

/// A host's configuration of an entity kind. All hosts of a kind must make the same offer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Offer {
    /// The number of shards of the kind.
    pub of: u16,
    /// The id of the store that contains the persistent states.
    pub store: u128,
}

/// An action that a [`Host`] asks its caller to perform.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HostStep {
    /// The shards are open: run their entities, with the states that are on this node.
    Open(Shards),
    /// This host no longer owns the shards: stop their remaining entities immediately, and discard
    /// their states.
    End(Vec<u16>),
    /// Handoff: let the entities of these shards finish their work and stop, then call
    /// [`Host::finished`].
    Finish(Vec<u16>),
    /// Handoff: send the states of these shards to the new owner, and pass the answer to
    /// [`Host::carried`].
    Carry {
        /// The new owner.
        to: UniqueAddress,
        /// The shards, with their new epochs.
        shards: Shards,
    },
    /// Handoff: tell members to buffer their messages for these shards, and pass each confirmation
    /// to [`Host::last`].
    Hold {
        /// The members that have not confirmed yet, which may include this node.
        to: Vec<UniqueAddress>,
        /// The shards, with their new epochs.
        shards: Shards,
    },
}

impl Host {
    /// Creates the state machine of a member that is not yet a host.
    #[must_use]
    pub fn new(local: UniqueAddress) -> Self {
        Self {
            local,
            view: View::default(),
            offer: None,
            is_leaving: false,
            coordinator_token: 0,
            epoch_floor: 0,
            highest_epochs: BTreeMap::new(),
            epochs: BTreeMap::new(),
            handoffs: Vec::new(),
            pinned_until: BTreeMap::new(),
            foreign_epochs: BTreeMap::new(),
            uncoordinated: UncoordinatedHandoff::default(),
        }
    }

    /// Makes this member a host with the given offer, and cancels an earlier call of `leave`.
    pub fn offer(&mut self, offer: Offer) {
        (self.offer, self.is_leaving) = (Some(offer), false);
    }

    /// Returns whether this member is a host.
    #[must_use]
    pub fn is_host(&self) -> bool {
        self.offer.is_some()
    }

    /// Withdraws the offer, so that this member accepts no more shards. The member keeps its
    /// current shards.
    pub fn withdraw(&mut self) {
        self.offer = None;
    }

    /// Starts draining: this host accepts no more shards, and asks the coordinator to move all of
    /// its shards.
    pub fn leave(&mut self) {
        self.is_leaving = true;
    }

    /// Returns whether this host refuses shards because other members may have downed it. The
    /// condition can be temporary.
    #[must_use]
    pub fn gives_way(&self) -> bool {
        !self.view.members.is_empty() && !self.view.members.contains_key(&self.local)
    }

    /// Returns the shards on this host with their epochs, including shards in a handoff.
    #[must_use]
    pub fn stays(&self) -> &BTreeMap<u16, u64> {
        &self.epochs
    }

    /// Returns the open shards with their epochs, excluding shards in a handoff.
    pub fn open_shards(&self) -> impl Iterator<Item = (u16, u64)> {
        let open = self.epochs.iter().filter(|(shard, _)| !self.is_in_handoff(**shard));
        open.map(|(shard, epoch)| (*shard, *epoch))
    }

    /// Returns the shards to which members may send, with their epochs. The result includes both
    /// open and pausing shards.
    pub fn served_shards(&self) -> impl Iterator<Item = (u16, u64)> {
        let served = self.epochs.iter().filter(|(shard, _)| !self.is_withheld(**shard));
        served.map(|(shard, epoch)| (*shard, *epoch))
    }

    /// Returns the highest epoch in which a shard is known to have been open on any host, or 0.
    #[must_use]
    pub fn last_epoch(&self, shard: u16) -> u64 {
        self.highest_epoch(shard)
    }

    /// Updates the view of the cluster and advances all handoffs. Releases all shards if the view
    /// does not contain this node.
    pub fn look(&mut self, now: Instant, view: View, steps: &mut Vec<HostStep>) {
        self.view = view;
        if !self.view.members.contains_key(&self.local) {
            return self.release(steps);
        }
        self.advance_handoffs(now, steps);
    }

    /// Closes all shards immediately, without a handoff, because this host is no longer allowed to
    /// run them.
    pub fn release(&mut self, steps: &mut Vec<HostStep>) {
        self.handoffs.clear();
        push_close(std::mem::take(&mut self.epochs).into_keys().collect(), steps);
    }

    /// Executes a coordinator's command and returns the answer.
    ///
    /// Returns `None` if the answer is not available yet; the coordinator then repeats the command.
    /// Commands from a non-member or from a superseded coordinator are refused.
    pub fn ordered(
        &mut self,
        now: Instant,
        (from, coordinator_token): (&UniqueAddress, u64),
        command: &Order,
        steps: &mut Vec<HostStep>,
    ) -> Option<EntityAnswer> {
        if coordinator_token < self.coordinator_token || !self.view.members.contains_key(from) {
            return Some(self.refuse(command.shards().iter().map(|(shard, _)| *shard).collect()));
        }
        self.coordinator_token = coordinator_token;
        self.uncoordinated.record_command();
        match command {
            Order::Report { number } if *number < self.epoch_floor => Some(self.refuse(Vec::new())),
            Order::Report { number } => {
                self.epoch_floor = *number;
                self.uncoordinated.record_report();
                Some(EntityAnswer::Has(self.shard_report(now)))
            }
            Order::Take { shards } => {
                let (awaited, ready): (Shards, Shards) =
                    shards.iter().partition(|(shard, _)| self.awaits_confirmation(now, *shard));
                let answer = self.take(&ready, steps);
                awaited.is_empty().then_some(answer)
            }
            // This host has handed off shards without a command. The coordinator does not know
            // their location, and must query the members again.
            Order::Give { shards, .. } if self.uncoordinated.has_handed_off() => {
                Some(self.refuse(shards.iter().map(|(shard, _)| *shard).collect()))
            }
            Order::Give { shards, to } => self.handle_give(now, shards, to, steps),
        }
    }

    /// Accepts shards from their old owner once all parts of the transfer have arrived, and returns
    /// the answer.
    ///
    /// The shards are refused if `from` is not a member. A caller that cannot decode the states
    /// passes `None` to refuse the shards.
    pub fn receive(
        &mut self,
        from: Option<&UniqueAddress>,
        shards: &[(u16, u64)],
        steps: &mut Vec<HostStep>,
    ) -> EntityAnswer {
        let is_member = from.is_some_and(|from| self.view.members.contains_key(from));
        let mut refused = Vec::new();
        let mut opened = Vec::new();
        for (shard, epoch) in shards {
            if self.highest_epoch(*shard) >= *epoch {
                // The transfer is a duplicate, or a higher epoch has superseded it.
            } else if is_member && self.may_open(*shard, *epoch) {
                opened.push((*shard, *epoch));
            } else {
                refused.push(*shard);
                self.epoch_floor = self.epoch_floor.max(*epoch);
            }
        }
        self.record_epochs(&opened, steps);
        self.open(opened, steps);
        self.answer(refused)
    }

    /// Records the epochs of the shards that are open on `member`. Local shards with a lower epoch
    /// are closed.
    pub fn heard_from(
        &mut self,
        member: &UniqueAddress,
        shards: &[(u16, u64)],
        steps: &mut Vec<HostStep>,
    ) {
        if self.view.members.contains_key(member) {
            self.record_epochs(shards, steps);
        }
    }

    /// Records that the store has rejected writes because it knows higher epochs of these shards.
    /// The shards are closed on this host.
    pub fn refused(&mut self, shards: &[(u16, u64)], steps: &mut Vec<HostStep>) {
        let unknown = |(shard, epoch): &&(u16, u64)| self.highest_epoch(*shard) < *epoch;
        let unknown: Shards = shards.iter().filter(unknown).copied().collect();
        self.record_epochs(&unknown, steps);
        self.foreign_epochs.extend(unknown);
    }

    /// Returns the shards for which the store knows a higher epoch than the members do, with those
    /// epochs. Another cluster owns these shards.
    #[must_use]
    pub fn overtaken(&self) -> &BTreeMap<u16, u64> {
        &self.foreign_epochs
    }

    fn record_epochs(&mut self, shards: &[(u16, u64)], steps: &mut Vec<HostStep>) {
        let shard_count = self.offer.map_or(0, |offer| offer.of);
        let mut closed = Vec::new();
        for (shard, epoch) in shards.iter().filter(|(shard, _)| *shard < shard_count) {
            let highest = self.highest_epochs.entry(*shard).or_default();
            *highest = (*highest).max(*epoch);
            self.foreign_epochs.retain(|other, foreign| other != shard || *foreign > *epoch);
            if self.epochs.get(shard).is_some_and(|current| current < epoch) {
                self.epochs.remove(shard);
                closed.push(*shard);
            }
        }
        self.cancel_handoffs(&closed);
        push_close(closed, steps);
    }

    fn take(&mut self, shards: &[(u16, u64)], steps: &mut Vec<HostStep>) -> EntityAnswer {
        let mut refused = Vec::new();
        let mut opened = Vec::new();
        for (shard, epoch) in shards {
            let next_epoch = self.handoffs.iter().find_map(|handoff| handoff.shards.get(shard));
            let may_open = match next_epoch {
                // The shard's states are still here, so this host takes the shard back even while
                // leaving.
                Some(next_epoch) => next_epoch < epoch && *epoch > self.epoch_floor,
                None => self.may_open(*shard, *epoch),
            };
            if self.highest_epoch(*shard) >= *epoch
                || next_epoch.is_none() && self.epochs.contains_key(shard)
            {
                // The command is a duplicate, or this host has already reopened the shard.
            } else if may_open {
                opened.push((*shard, *epoch));
            } else {
                refused.push(*shard);
                self.epoch_floor = self.epoch_floor.max(*epoch);
            }
        }
        self.open(opened, steps);
        self.answer(refused)
    }

    fn may_open(&self, shard: u16, epoch: u64) -> bool {
        let is_offered = self.offer.is_some_and(|offer| shard < offer.of);
        is_offered && !self.is_leaving && !self.gives_way() && epoch > self.epoch_floor
    }

    /// Opens shards, and cancels their handoffs if any are in progress.
    fn open(&mut self, shards: Shards, steps: &mut Vec<HostStep>) {
        if shards.is_empty() {
            return;
        }
        self.cancel_handoffs(&shards.iter().map(|(shard, _)| *shard).collect::<Vec<_>>());
        // Unlike insertions in ascending order, `append` leaves the nodes of a map full.
        self.epochs.append(&mut shards.iter().copied().collect());
        self.highest_epochs.append(&mut shards.iter().copied().collect());
        self.foreign_epochs.retain(|shard, _| !self.epochs.contains_key(shard));
        steps.push(HostStep::Open(shards));
    }

    fn highest_epoch(&self, shard: u16) -> u64 {
        self.highest_epochs.get(&shard).copied().unwrap_or_default()
    }

    fn shard_report(&mut self, now: Instant) -> Holdings {
        self.pinned_until.retain(|_, until| *until > now);
        let giving = self.handoffs.iter().flat_map(|handoff| {
            handoff.shards.iter().map(|(shard, epoch)| (*shard, *epoch, handoff.to.clone()))
        });
        Holdings {
            shards: self.open_shards().collect(),
            active: Vec::new(),
            staying: self.pinned_until.keys().copied().collect(),
            giving: giving.collect(),
            leaving: self.is_leaving || self.gives_way(),
            of: self.offer.map_or(0, |offer| offer.of),
            store: self.offer.map_or(0, |offer| offer.store),
        }
    }

    fn answer(&self, refused: Vec<u16>) -> EntityAnswer {
        if refused.is_empty() { EntityAnswer::Done } else { self.refuse(refused) }
    }

    fn refuse(&self, shards: Vec<u16>) -> EntityAnswer {
        let highest =
            self.highest_epochs.values().copied().max().unwrap_or_default().max(self.epoch_floor);
        EntityAnswer::Refused { highest, shards }
    }
}

fn push_close(shards: Vec<u16>, steps: &mut Vec<HostStep>) {
    if !shards.is_empty() {
        steps.push(HostStep::End(shards));
    }
}
