//! Shard placement and rebalancing: the coordinator's decisions about which host owns each shard.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::{AGAIN_AFTER, Answer, Coordinator, Pending};
use crate::address::UniqueAddress;
use crate::entity::host::Offer;
use crate::entity::pdu::{Holdings, Order, Shards};
use crate::entity::view::Duty;

/// The shard count of each host that is eligible for more shards.
type Loads = BTreeMap<UniqueAddress, usize>;
/// Shards of a single host, each with its next owner.
type Moves = Vec<(u16, UniqueAddress)>;

impl Coordinator {
    pub(super) fn plan(&mut self, now: Instant) {
        self.empty_those_that_leave(now);
        let is_known = self.waits_for().next().is_none();
        let Some(offer) = self.offer().filter(|_| is_known) else { return };
        if !self.view.is_early(now, self.margin) {
            self.place(now, offer);
            self.even_out(now, offer);
        }
    }

    /// Returns the authoritative offer: the offer of the oldest host with shards, or of the oldest
    /// host if no host has shards.
    fn offer(&self) -> Option<Offer> {
        let hosts = self.answers().filter(|(_, it)| it.offer.of > 0);
        let rank =
            |(member, it): &(&UniqueAddress, &Answer)| (it.shards.is_empty(), self.age(member));
        Some(hosts.min_by_key(rank)?.1.offer)
    }

    /// Drains leaving hosts, one batch per host at a time.
    fn empty_those_that_leave(&mut self, now: Instant) {
        // A replacement host may not have answered yet, so wait briefly for reachable members. The
        // wait is bounded, because a member may be stuck.
        let is_awaited = |member| self.view.members.get(member).is_some_and(|it| it.is_reachable);
        if now < self.asked_at + AGAIN_AFTER && self.waits_for().any(is_awaited) {
            return;
        }
        let is_busy = |member: &UniqueAddress| {
            self.orders.iter().any(|it| it.to == *member && !it.is_stalled)
        };
        let leaving = self.answers().filter(|(member, it)| it.is_leaving && !is_busy(member));
        let batch = |(member, it): (&UniqueAddress, &Answer)| {
            let shards: Vec<_> = it.shards.keys().take(BATCH).copied().collect();
            (member.clone(), it.offer, shards)
        };
        for (from, offer, shards) in leaving.map(batch).collect::<Vec<_>>() {
            let mut loads = self.loads(offer);
            let has_balked = |to: &UniqueAddress| self.balked.contains(&(from.clone(), to.clone()));
            if !loads.keys().all(has_balked) {
                loads.retain(|to, _| !has_balked(to));
            }
            let moves = shards
                .into_iter()
                .filter_map(|shard| Some((shard, self.least(&mut loads, offer)?)));
            let moves: Vec<_> = moves.collect();
            self.give(now, &from, moves);
        }
    }

    /// Returns the loads of the eligible hosts, excluding members that are still joining.
    ///
    /// If this node crashes, the next coordinator may not know a joining member yet, and would open
    /// the member's shards a second time. Only a leaving host, which cannot wait, hands shards to
    /// joining members.
    fn known_loads(&self, offer: Offer) -> Loads {
        let mut loads = self.loads(offer);
        loads.retain(|host, _| !self.view.newcomers.contains(host));
        loads
    }

    /// Assigns the shards without an owner. A shard with an unfinished handoff returns to the host
    /// that was handing it off.
    fn place(&mut self, now: Instant, offer: Offer) {
        let homes: BTreeSet<u16> =
            self.answers().flat_map(|(_, it)| it.shards.keys()).copied().collect();
        let mut loads = self.known_loads(offer);
        let mut taken: BTreeMap<UniqueAddress, Shards> = BTreeMap::new();
        let number = self.question.saturating_add(1);
        let is_left =
            |shard: &u16| now < self.yields_until && self.view.overtaken.contains_key(shard);
        let (left, open): (Vec<u16>, Vec<u16>) =
            (0..offer.of).filter(|shard| !homes.contains(shard)).partition(is_left);
        for shard in open {
            let giver = self.answers().find(|(_, it)| it.giving.contains(&shard));
            let giver = giver.map(|(member, _)| member.clone());
            let Some(host) = giver.or_else(|| self.least(&mut loads, offer)) else { break };
            taken.entry(host).or_default().push((shard, number));
        }
        if !left.is_empty() {
            self.ask_by(self.yields_until);
        }
        for (to, shards) in taken {
            let Some(answer) = self.answer_of(&to) else { continue };
            answer.shards.extend(shards.iter().copied());
            self.orders.push(Pending {
                to,
                order: Order::Take { shards },
                again_at: now,
                is_stalled: false,
            });
        }
    }

    /// Rebalances shards in rounds, provided that all members are reachable, no host is draining
    /// and no command is pending.
    fn even_out(&mut self, now: Instant, offer: Offer) {
        let is_leaving = |it: &Answer| it.is_leaving && !it.shards.is_empty();
        let is_quiet = self.view.members.values().all(|it| it.is_reachable)
            && !self.answers().any(|(_, it)| is_leaving(it));
        if !is_quiet || !self.orders.is_empty() {
            return;
        }
        if let Some(at) = self.moved_at {
            // Query the members again before the next round, because other entities may be active
            // by now.
            self.ask_by(at + AGAIN_AFTER);
            return;
        }
        let loads = self.known_loads(offer);
        if self.renumber(now, &loads, offer) {
            return;
        }
        let groups = self.by_version(loads);
        // During a rolling update the hosts keep changing, and balancing would move shards twice.
        if groups.len() > 1 && now < self.hosts_changed_at + MIXED_VERSIONS_DELAY {
            return;
        }
        let mut is_uneven = false;
        for mut loads in groups {
            for (from, moves) in self.round(&mut loads, offer) {
                self.give(now, &from, moves);
            }
            is_uneven |= uneven(&loads, &BTreeSet::new()).is_some();
        }
        if self.orders.is_empty() && is_uneven {
            self.ask_by(now + RETRY_AFTER);
        }
    }

    /// Groups the hosts by the version of their program. Rebalancing stays within a group, because
    /// one version may be unable to read the states of another.
    fn by_version(&self, loads: Loads) -> Vec<Loads> {
        let mut groups = BTreeMap::<_, Loads>::new();
        for (host, load) in loads {
            groups.entry(self.version(&host)).or_default().insert(host, load);
        }
        groups.into_values().collect()
    }

    /// Moves a batch of the shards whose epochs are below the highest epoch of a merged cluster, so
    /// that the shards get higher epochs. Until then, user stores that check fencing tokens reject
    /// their writes.
    ///
    /// Returns whether any move was ordered.
    fn renumber(&mut self, now: Instant, loads: &Loads, offer: Offer) -> bool {
        let former_highest = self.view.former_highest;
        for from in loads.keys() {
            let Some(answer) = self.answer_of(from) else { continue };
            let low = answer.shards.iter().filter(|(_, number)| **number < former_highest);
            let (staying, low): (Vec<u16>, Vec<u16>) =
                low.map(|(shard, _)| *shard).partition(|shard| answer.staying.contains(shard));
            if !staying.is_empty() {
                self.ask_by(now + RETRY_AFTER);
            }
            if low.is_empty() {
                continue;
            }
            let mut others = loads.clone();
            others.retain(|to, _| to != from && !self.balked.contains(&(from.clone(), to.clone())));
            let home = |shard| Some((shard, self.least(&mut others, offer)?));
            let moves = low.into_iter().take(BATCH).filter_map(home).collect();
            self.give(now, from, moves);
        }
        !self.orders.is_empty()
    }

    /// Returns the shards that each host hands off in one rebalancing round.
    fn round(&self, loads: &mut Loads, offer: Offer) -> BTreeMap<UniqueAddress, Moves> {
        let mut allowed = usize::from(offer.of / ROUND).max(1);
        let (mut moves, mut done) = (BTreeMap::<_, Moves>::new(), BTreeSet::new());
        let mut movable = BTreeMap::new();
        while let Some((from, to)) = uneven(loads, &done) {
            let left = movable.entry(from.clone()).or_insert_with(|| self.movable(&from));
            let Some((active, shard)) = left.pop() else {
                done.insert(from);
                continue;
            };
            // A move that is deferred to a later round also counts toward the loads. Otherwise an
            // empty shard would move in its place.
            if active == 0 || allowed > 0 {
                allowed -= usize::from(active > 0);
                moves.entry(from.clone()).or_default().push((shard, to.clone()));
            }
            *loads.entry(from).or_default() -= 1;
            *loads.entry(to).or_default() += 1;
        }
        moves
    }

    /// Returns the movable shards of a host, each preceded by its number of active entities. The
    /// last shard of the list moves first.
    ///
    /// Busy shards move last. The other shards move in order of shard number, regardless of their
    /// activity: if the emptiest shards moved first, a new host would receive no entities when the
    /// kind has few.
    fn movable(&self, host: &UniqueAddress) -> Vec<(u32, u16)> {
        let Some(answer) = self.seats.get(host).and_then(|seat| seat.answer.as_ref()) else {
            return Vec::new();
        };
        let active = |shard: &u16| answer.active.get(shard).copied().unwrap_or_default();
        let shards = answer.shards.keys().filter(|shard| !answer.staying.contains(shard));
        let mut movable: Vec<_> = shards.rev().map(|shard| (active(shard), *shard)).collect();
        movable.sort_by_key(|(active, _)| *active != Holdings::BUSY);
        movable
    }

    /// Orders the host `from` to hand off shards, and assigns their new epochs.
    fn give(&mut self, now: Instant, from: &UniqueAddress, moves: Moves) {
        let mut given: BTreeMap<UniqueAddress, Shards> = BTreeMap::new();
        for (shard, to) in moves {
            let Some(old) = self.answer_of(from).and_then(|it| it.shards.remove(&shard)) else {
                continue;
            };
            let number = old.max(self.question).saturating_add(1);
            if let Some(answer) = self.answer_of(&to) {
                answer.shards.insert(shard, number);
            }
            given.entry(to).or_default().push((shard, number));
        }
        for (to, shards) in given {
            let order = Order::Give { shards, to };
            self.orders.push(Pending { to: from.clone(), order, again_at: now, is_stalled: false });
        }
    }

    fn loads(&self, offer: Offer) -> Loads {
        let hosts = self.answers().filter(|(member, it)| {
            let standing = self.view.members.get(*member);
            let may = standing.is_some_and(|it| it.is_reachable && it.duty != Duty::Leaving);
            may && it.offer == offer && !it.is_leaving
        });
        hosts.map(|(member, it)| (member.clone(), it.shards.len())).collect()
    }

    /// Selects the host for the next shard, and increments the host's load.
    ///
    /// The least loaded host wins. Hosts with the same program version as the youngest host are
    /// preferred until they own twice their even share, so that a shard moves only once during a
    /// rolling update.
    fn least(&self, loads: &mut Loads, offer: Offer) -> Option<UniqueAddress> {
        let newest = self.version(loads.keys().max_by_key(|member| self.age(member))?);
        let share = usize::from(offer.of).div_ceil(loads.len());
        let rank = |(member, load): &(&UniqueAddress, &mut usize)| {
            (self.version(member) != newest || **load >= 2 * share, **load)
        };
        let (host, load) = loads.iter_mut().min_by_key(rank)?;
        *load += 1;
        Some(host.clone())
    }

    fn age(&self, member: &UniqueAddress) -> Option<u32> {
        self.view.members.get(member).map(|it| it.age)
    }

    fn version(&self, member: &UniqueAddress) -> Option<&str> {
        self.view.members.get(member).map(|it| &*it.version)
    }

    fn answers(&self) -> impl Iterator<Item = (&UniqueAddress, &Answer)> {
        self.seats.iter().filter_map(|(member, seat)| Some((member, seat.answer.as_ref()?)))
    }

    fn answer_of(&mut self, member: &UniqueAddress) -> Option<&mut Answer> {
        self.seats.get_mut(member)?.answer.as_mut()
    }
}

/// Returns the hosts with the most and the fewest shards, if their counts differ by at least two.
/// The hosts in `done` have no movable shards left, and are skipped as sources.
fn uneven(loads: &Loads, done: &BTreeSet<UniqueAddress>) -> Option<(UniqueAddress, UniqueAddress)> {
    let givers = loads.iter().filter(|(host, _)| !done.contains(host));
    let (most, high) = givers.max_by_key(|(_, load)| **load)?;
    let (fewest, low) = loads.iter().min_by_key(|(_, load)| **load)?;
    (*high >= low + 2).then(|| (most.clone(), fewest.clone()))
}

/// The maximum number of shards per batch when a host is drained or its shards are renumbered.
const BATCH: usize = 64;
/// At most one in this many of a kind's shards may move with active entities in each round.
const ROUND: u16 = 10;
/// The delay before retrying shards that could not move.
const RETRY_AFTER: Duration = Duration::from_secs(10);
/// How long hosts with different versions must be unchanged before they are rebalanced.
const MIXED_VERSIONS_DELAY: Duration = Duration::from_secs(20);
