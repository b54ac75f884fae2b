//! Shard host state machine: opens, hands off and releases the shards of one entity kind.
//!
//! Every member runs this state machine, even if the member is not a host, because the member must
//! remember which epochs are obsolete. A host never opens a shard on its own initiative, except to
//! reopen a shard from a failed handoff that no other host can own.
//!
//! ```text
//!            Take                 Give               all told, or 10 s       entities ended
//!   (none) ────────▶ open ──────────────▶ holding ───────────────▶ finishing ───────▶ carrying
//!     ▲   or cargo    ▲                      │                         │ 10 s            │  │
//!     │               └── with a higher number: its new home is gone, or refuses ────────┘  │
//!     └─────────────────────────── the new home has it, or somebody a later stay ───────────┘
//! ```
//!
//! A host that [pauses first](Host::pausing_first) has an additional phase between `open` and
//! `holding`, in which the host waits until no entity of the shard is handling a message. Senders
//! do not notice this phase, so a slow handler does not block the other entities of its shard.

mod handoff;
mod uncoordinated;

use std::collections::BTreeMap;
use std::time::Instant;

use self::handoff::HandOff;
use self::uncoordinated::Alone;
use super::pdu::{EntityAnswer, Holdings, Order, Shards};
use super::view::View;
use crate::address::UniqueAddress;

/// The state machine of a host of an entity kind, or of a member that may become a host.
#[derive(Debug)]
pub struct Host {
    own: UniqueAddress,
    view: View,
    offer: Option<Offer>,
    is_leaving: bool,
    pauses_first: bool,
    /// The highest fencing token of any coordinator whose command was accepted.
    run: u64,
    /// The epoch floor: this member accepts shards only with a higher epoch.
    floor: u64,
    /// For each shard, the highest epoch in which the shard is known to have been open on any host.
    heard: BTreeMap<u16, u64>,
    /// The shards on this host with their epochs, including shards in a handoff.
    stays: BTreeMap<u16, u64>,
    hand_offs: Vec<HandOff>,
    /// Shards whose handoff failed, each with the time until which the shard is excluded from
    /// rebalancing.
    staying: BTreeMap<u16, Instant>,
    /// Epochs reported by the store that are higher than any epoch reported by a member.
    overtaken: BTreeMap<u16, u64>,
    alone: Alone,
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
    pub fn new(own: UniqueAddress) -> Self {
        Self {
            own,
            view: View::default(),
            offer: None,
            is_leaving: false,
            pauses_first: false,
            run: 0,
            floor: 0,
            heard: BTreeMap::new(),
            stays: BTreeMap::new(),
            hand_offs: Vec::new(),
            staying: BTreeMap::new(),
            overtaken: BTreeMap::new(),
            alone: Alone::default(),
        }
    }

    /// Makes every handoff begin with a pause. The caller then collects the shards to pause with
    /// [`take_pause_requests`](Self::take_pause_requests) after each input, and reports them with
    /// [`paused`](Self::paused).
    #[must_use]
    pub fn pausing_first(self) -> Self {
        Self { pauses_first: true, ..self }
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
        !self.view.members.is_empty() && !self.view.members.contains_key(&self.own)
    }

    /// Returns the shards on this host with their epochs, including shards in a handoff.
    #[must_use]
    pub fn stays(&self) -> &BTreeMap<u16, u64> {
        &self.stays
    }

    /// Returns the open shards with their epochs, excluding shards in a handoff.
    pub fn open_shards(&self) -> impl Iterator<Item = (u16, u64)> {
        let open = self.stays.iter().filter(|(shard, _)| !self.is_handed_off(**shard));
        open.map(|(shard, number)| (*shard, *number))
    }

    /// Returns the shards to which members may send, with their epochs. The result includes both
    /// open and pausing shards.
    pub fn served_shards(&self) -> impl Iterator<Item = (u16, u64)> {
        let served = self.stays.iter().filter(|(shard, _)| !self.is_withheld(**shard));
        served.map(|(shard, epoch)| (*shard, *epoch))
    }

    /// Returns the highest epoch in which a shard is known to have been open on any host, or 0.
    #[must_use]
    pub fn last_epoch(&self, shard: u16) -> u64 {
        self.heard(shard)
    }

    /// Updates the view of the cluster and advances all handoffs. Releases all shards if the view
    /// does not contain this node.
    pub fn look(&mut self, now: Instant, view: View, steps: &mut Vec<HostStep>) {
        self.view = view;
        if !self.view.members.contains_key(&self.own) {
            return self.release(steps);
        }
        self.go_on(now, steps);
    }

    /// Closes all shards immediately, without a handoff, because this host is no longer allowed to
    /// run them.
    pub fn release(&mut self, steps: &mut Vec<HostStep>) {
        self.hand_offs.clear();
        end(std::mem::take(&mut self.stays).into_keys().collect(), steps);
    }

    /// Executes a coordinator's command and returns the answer.
    ///
    /// Returns `None` if the answer is not available yet; the coordinator then repeats the command.
    /// Commands from a non-member or from a superseded coordinator are refused.
    pub fn ordered(
        &mut self,
        now: Instant,
        (from, run): (&UniqueAddress, u64),
        order: &Order,
        steps: &mut Vec<HostStep>,
    ) -> Option<EntityAnswer> {
        if run < self.run || !self.view.members.contains_key(from) {
            return Some(self.refuse(order.shards().iter().map(|(shard, _)| *shard).collect()));
        }
        self.run = run;
        self.alone.ordered();
        match order {
            Order::Report { number } if *number < self.floor => Some(self.refuse(Vec::new())),
            Order::Report { number } => {
                self.floor = *number;
                self.alone.reported();
                Some(EntityAnswer::Has(self.holdings(now)))
            }
            Order::Take { shards } => {
                let (awaited, ready): (Shards, Shards) =
                    shards.iter().partition(|(shard, _)| self.awaits_confirmation(now, *shard));
                let answer = self.take(&ready, steps);
                awaited.is_empty().then_some(answer)
            }
            // This host has handed off shards without a command. The coordinator does not know
            // their location, and must query the members again.
            Order::Give { shards, .. } if self.alone.has_given() => {
                Some(self.refuse(shards.iter().map(|(shard, _)| *shard).collect()))
            }
            Order::Give { shards, to } => self.give(now, shards, to, steps),
        }
    }

    /// Accepts shards from their old owner once all parts of the cargo have arrived, and returns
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
        let (mut refused, mut opened) = (Vec::new(), Vec::new());
        for (shard, number) in shards {
            if self.heard(*shard) >= *number {
                // The cargo is a duplicate, or a higher epoch has superseded it.
            } else if is_member && self.may_open(*shard, *number) {
                opened.push((*shard, *number));
            } else {
                refused.push(*shard);
                self.floor = self.floor.max(*number);
            }
        }
        self.hear(&opened, steps);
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
            self.hear(shards, steps);
        }
    }

    /// Records that the store has rejected writes because it knows higher epochs of these shards.
    /// The shards are closed on this host.
    pub fn refused(&mut self, shards: &[(u16, u64)], steps: &mut Vec<HostStep>) {
        let unknown = |(shard, number): &&(u16, u64)| self.heard(*shard) < *number;
        let unknown: Shards = shards.iter().filter(unknown).copied().collect();
        self.hear(&unknown, steps);
        self.overtaken.extend(unknown);
    }

    /// Returns the shards for which the store knows a higher epoch than the members do, with those
    /// epochs. Another cluster owns these shards.
    #[must_use]
    pub fn overtaken(&self) -> &BTreeMap<u16, u64> {
        &self.overtaken
    }

    fn hear(&mut self, shards: &[(u16, u64)], steps: &mut Vec<HostStep>) {
        let of = self.offer.map_or(0, |offer| offer.of);
        let mut ended = Vec::new();
        for (shard, number) in shards.iter().filter(|(shard, _)| *shard < of) {
            let heard = self.heard.entry(*shard).or_default();
            *heard = (*heard).max(*number);
            self.overtaken.retain(|it, last| it != shard || *last > *number);
            if self.stays.get(shard).is_some_and(|own| own < number) {
                self.stays.remove(shard);
                ended.push(*shard);
            }
        }
        self.drop_hand_offs(&ended);
        end(ended, steps);
    }

    fn take(&mut self, shards: &[(u16, u64)], steps: &mut Vec<HostStep>) -> EntityAnswer {
        let (mut refused, mut opened) = (Vec::new(), Vec::new());
        for (shard, number) in shards {
            let next = self.hand_offs.iter().find_map(|it| it.shards.get(shard));
            let may_open = match next {
                // The shard's states are still here, so this host takes the shard back even while
                // leaving.
                Some(next) => next < number && *number > self.floor,
                None => self.may_open(*shard, *number),
            };
            if self.heard(*shard) >= *number || next.is_none() && self.stays.contains_key(shard) {
                // The command is a duplicate, or this host has already reopened the shard.
            } else if may_open {
                opened.push((*shard, *number));
            } else {
                refused.push(*shard);
                self.floor = self.floor.max(*number);
            }
        }
        self.open(opened, steps);
        self.answer(refused)
    }

    fn may_open(&self, shard: u16, number: u64) -> bool {
        let is_offered = self.offer.is_some_and(|offer| shard < offer.of);
        is_offered && !self.is_leaving && !self.gives_way() && number > self.floor
    }

    /// Opens shards, and cancels their handoffs if any are in progress.
    fn open(&mut self, shards: Shards, steps: &mut Vec<HostStep>) {
        if shards.is_empty() {
            return;
        }
        self.drop_hand_offs(&shards.iter().map(|(shard, _)| *shard).collect::<Vec<_>>());
        self.stays.extend(shards.iter().copied());
        self.heard.extend(shards.iter().copied());
        self.overtaken.retain(|shard, _| !self.stays.contains_key(shard));
        steps.push(HostStep::Open(shards));
    }

    fn heard(&self, shard: u16) -> u64 {
        self.heard.get(&shard).copied().unwrap_or_default()
    }

    fn holdings(&mut self, now: Instant) -> Holdings {
        self.staying.retain(|_, until| *until > now);
        let giving = self.hand_offs.iter().flat_map(|it| {
            it.shards.iter().map(|(shard, number)| (*shard, *number, it.to.clone()))
        });
        Holdings {
            shards: self.open_shards().collect(),
            active: Vec::new(),
            staying: self.staying.keys().copied().collect(),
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
        let highest = self.heard.values().copied().max().unwrap_or_default().max(self.floor);
        EntityAnswer::Refused { highest, shards }
    }
}

fn end(shards: Vec<u16>, steps: &mut Vec<HostStep>) {
    if !shards.is_empty() {
        steps.push(HostStep::End(shards));
    }
}
