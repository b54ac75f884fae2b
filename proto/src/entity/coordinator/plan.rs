//! Shard placement and rebalancing: the coordinator's decisions about which host owns each shard.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::{Answer, Coordinator, PendingCommand, RETRY_INTERVAL};
use crate::address::UniqueAddress;
use crate::entity::host::Offer;
use crate::entity::pdu::{Holdings, Order, Shards};
use crate::entity::view::Duty;

/// The shard count of each host that is eligible for more shards.
pub(super) type Loads = BTreeMap<UniqueAddress, usize>;
/// Shards of a single host, each with its next owner.
type Moves = Vec<(u16, UniqueAddress)>;

impl Coordinator {
    pub(super) fn plan(&mut self, now: Instant) {
        self.drain_leaving_hosts(now);
        let has_all_answers = self.waits_for().next().is_none();
        let Some(offer) = self.offer() else { return };
        if !has_all_answers {
            // This wait ends only when a silent member is removed, because it may own any shard.
            return self.prolong_delay(now, &self.known_loads(offer));
        }
        if self.placed != Some(offer) && !self.view.is_within_removal_margin(now, self.margin) {
            self.place(now, offer);
        }
        if let Some(loads) = self.hosts_to_balance(now, self.known_loads(offer)) {
            self.rebalance(now, loads, offer);
        }
    }

    /// Returns the authoritative offer: the offer of the oldest host with shards, or of the oldest
    /// host if no host has shards.
    fn offer(&self) -> Option<Offer> {
        let hosts = self.answers().filter(|(_, answer)| answer.offer.of > 0);
        let rank = |(member, answer): &(&UniqueAddress, &Answer)| {
            (answer.shards.is_empty(), self.age(member))
        };
        Some(hosts.min_by_key(rank)?.1.offer)
    }

    /// Drains leaving hosts, one batch per host at a time.
    fn drain_leaving_hosts(&mut self, now: Instant) {
        // A replacement host may not have answered yet, so wait briefly for reachable members. The
        // wait is bounded, because a member may be stuck.
        let is_awaited =
            |member| self.view.members.get(member).is_some_and(|info| info.is_reachable);
        if now < self.last_query_at + RETRY_INTERVAL && self.waits_for().any(is_awaited) {
            return;
        }
        let is_busy = |member: &UniqueAddress| {
            self.pending_commands.iter().any(|pending| pending.to == *member && !pending.is_stalled)
        };
        let leaving =
            self.answers().filter(|(member, answer)| answer.is_leaving && !is_busy(member));
        let batch = |(member, answer): (&UniqueAddress, &Answer)| {
            let shards: Vec<_> = answer.shards.keys().take(MAX_BATCH_SHARDS).copied().collect();
            (member.clone(), answer.offer, shards)
        };
        for (from, offer, shards) in leaving.map(batch).collect::<Vec<_>>() {
            let mut loads = self.loads(offer);
            let has_refused =
                |to: &UniqueAddress| self.refused_handoffs.contains(&(from.clone(), to.clone()));
            if !loads.keys().all(has_refused) {
                loads.retain(|to, _| !has_refused(to));
            }
            let moves = shards
                .into_iter()
                .filter_map(|shard| Some((shard, self.select_host(&mut loads, offer)?)));
            let moves: Vec<_> = moves.collect();
            self.order_handoff(now, &from, moves);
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
        let owned: BTreeSet<u16> =
            self.answers().flat_map(|(_, answer)| answer.shards.keys()).copied().collect();
        self.placed = (0..offer.of).all(|shard| owned.contains(&shard)).then_some(offer);
        let handing_off: BTreeSet<u16> =
            self.answers().flat_map(|(_, answer)| &answer.handing_off).copied().collect();
        let vacant =
            (0..offer.of).filter(|shard| !owned.contains(shard) && !handing_off.contains(shard));
        let mut due = self.vacancies.take_due(now, vacant, self.hold_until);
        if !self.is_held(now) {
            due.extend(
                handing_off.into_iter().filter(|shard| *shard < offer.of && !owned.contains(shard)),
            );
        }
        let mut loads = self.known_loads(offer);
        if loads.keys().any(|host| self.vacancies.is_steady(host)) {
            loads.retain(|host, _| self.vacancies.is_steady(host));
        }
        let mut assigned: BTreeMap<UniqueAddress, Shards> = BTreeMap::new();
        let epoch = self.query_number.saturating_add(1);
        let is_deferred = |shard: &u16| {
            now < self.conflict_backoff_until && self.view.overtaken.contains_key(shard)
        };
        let (deferred, unowned): (Vec<u16>, Vec<u16>) = due.into_iter().partition(is_deferred);
        for shard in unowned {
            let old_owner = self.answers().find(|(_, answer)| answer.handing_off.contains(&shard));
            let old_owner = old_owner.map(|(member, _)| member.clone());
            let Some(host) = old_owner.or_else(|| self.select_host(&mut loads, offer)) else {
                break;
            };
            assigned.entry(host).or_default().push((shard, epoch));
        }
        if !deferred.is_empty() {
            self.schedule_query(self.conflict_backoff_until);
        }
        for (to, shards) in assigned {
            let Some(answer) = self.answer_of(&to) else { continue };
            answer.shards.append(&mut shards.iter().copied().collect());
            self.pending_commands.push(PendingCommand {
                to,
                command: Order::Take { shards },
                retry_at: now,
                is_stalled: false,
            });
        }
    }

    /// Rebalances the shards of these hosts in rounds.
    fn rebalance(&mut self, now: Instant, loads: Loads, offer: Offer) {
        if let Some(moved_at) = self.last_handoff_at {
            // Query the members again before the next round, because other entities may be active
            // by now.
            self.schedule_query(moved_at + RETRY_INTERVAL);
            return;
        }
        self.pin_commanded_shards();
        let pending = self.pending_commands.len();
        if self.raise_low_epochs(now, &loads, offer) || self.awaits_rolling_update(now, &loads) {
            return;
        }
        let mut is_imbalanced = false;
        for mut loads in self.by_version(loads) {
            for (from, moves) in self.plan_round(&mut loads, offer) {
                self.order_handoff(now, &from, moves);
            }
            is_imbalanced |= find_imbalance(&loads, &BTreeSet::new()).is_some();
        }
        if self.pending_commands.len() == pending && is_imbalanced {
            self.schedule_query(now + MOVE_RETRY_DELAY);
        }
    }

    /// Excludes the shards of pending commands from rebalancing. The plan already counts such a
    /// shard for its next owner.
    fn pin_commanded_shards(&mut self) {
        for pending in &self.pending_commands {
            let Order::Give { shards, to } = &pending.command else { continue };
            if let Some(answer) = self.members.get_mut(to).and_then(|state| state.answer.as_mut()) {
                answer.pinned.extend(shards.iter().map(|(shard, _)| *shard));
            }
        }
    }

    /// Groups the hosts by the version of their program. Rebalancing stays within a group, because
    /// one version may be unable to read the states of another.
    pub(super) fn by_version(&self, loads: Loads) -> Vec<Loads> {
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
    fn raise_low_epochs(&mut self, now: Instant, loads: &Loads, offer: Offer) -> bool {
        let merged_epoch = self.view.former_highest;
        let pending = self.pending_commands.len();
        for from in loads.keys().filter(|_| merged_epoch > 0) {
            let Some(answer) = self.answer_of(from) else { continue };
            let low = answer.shards.iter().filter(|(_, epoch)| **epoch < merged_epoch);
            let (pinned, low): (Vec<u16>, Vec<u16>) =
                low.map(|(shard, _)| *shard).partition(|shard| answer.pinned.contains(shard));
            if !pinned.is_empty() {
                self.schedule_query(now + MOVE_RETRY_DELAY);
            }
            if low.is_empty() {
                continue;
            }
            let mut others = loads.clone();
            others.retain(|to, _| {
                to != from && !self.refused_handoffs.contains(&(from.clone(), to.clone()))
            });
            let assign = |shard| Some((shard, self.select_host(&mut others, offer)?));
            let moves = low.into_iter().take(MAX_BATCH_SHARDS).filter_map(assign).collect();
            self.order_handoff(now, from, moves);
        }
        self.pending_commands.len() > pending
    }

    /// Returns the shards that each host hands off in one rebalancing round.
    fn plan_round(&self, loads: &mut Loads, offer: Offer) -> BTreeMap<UniqueAddress, Moves> {
        let mut allowed = usize::from(offer.of / ACTIVE_MOVES_DIVISOR).max(1);
        let mut moves = BTreeMap::<_, Moves>::new();
        let mut exhausted = BTreeSet::new();
        let mut movable = BTreeMap::new();
        while let Some((from, to)) = find_imbalance(loads, &exhausted) {
            let remaining =
                movable.entry(from.clone()).or_insert_with(|| self.movable_shards(&from));
            let Some((active, shard)) = remaining.pop() else {
                exhausted.insert(from);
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
        // Every member takes part in every handoff, so pair each host with few others.
        let mut targets = Vec::from_iter(moves.values().flatten().map(|(_, to)| to.clone()));
        targets.sort_unstable();
        for ((_, to), target) in moves.values_mut().flatten().zip(targets) {
            *to = target;
        }
        moves
    }

    /// Returns the movable shards of a host, each preceded by its number of active entities. The
    /// last shard of the list moves first.
    ///
    /// Busy shards move last. The other shards move in order of shard number, regardless of their
    /// activity: if the emptiest shards moved first, a new host would receive no entities when the
    /// kind has few.
    fn movable_shards(&self, host: &UniqueAddress) -> Vec<(u32, u16)> {
        let Some(answer) = self.members.get(host).and_then(|state| state.answer.as_ref()) else {
            return Vec::new();
        };
        let active = |shard: &u16| answer.active.get(shard).copied().unwrap_or_default();
        let shards = answer.shards.keys().filter(|shard| !answer.pinned.contains(shard));
        let mut movable: Vec<_> = shards.rev().map(|shard| (active(shard), *shard)).collect();
        movable.sort_by_key(|(active, _)| *active != Holdings::BUSY);
        movable
    }

    /// Commands the host `from` to hand off shards, and assigns their new epochs.
    fn order_handoff(&mut self, now: Instant, from: &UniqueAddress, moves: Moves) {
        let mut handoffs: BTreeMap<UniqueAddress, Shards> = BTreeMap::new();
        for (shard, to) in moves {
            let Some(old_epoch) =
                self.answer_of(from).and_then(|answer| answer.shards.remove(&shard))
            else {
                continue;
            };
            let epoch = old_epoch.max(self.query_number).saturating_add(1);
            if let Some(answer) = self.answer_of(&to) {
                answer.shards.insert(shard, epoch);
            }
            handoffs.entry(to).or_default().push((shard, epoch));
        }
        for (to, shards) in handoffs {
            let command = Order::Give { shards, to };
            self.pending_commands.push(PendingCommand {
                to: from.clone(),
                command,
                retry_at: now,
                is_stalled: false,
            });
        }
    }

    fn loads(&self, offer: Offer) -> Loads {
        let hosts = self.answers().filter(|(member, answer)| {
            let info = self.view.members.get(*member);
            let is_eligible =
                info.is_some_and(|info| info.is_reachable && info.duty != Duty::Leaving);
            is_eligible && answer.offer == offer && !answer.is_leaving
        });
        hosts.map(|(member, answer)| (member.clone(), answer.shards.len())).collect()
    }

    /// Selects the host for the next shard, and increments the host's load.
    ///
    /// The least loaded host wins. Hosts with the same program version as the youngest host are
    /// preferred until they own twice their even share, so that a shard moves only once during a
    /// rolling update.
    fn select_host(&self, loads: &mut Loads, offer: Offer) -> Option<UniqueAddress> {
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
        self.view.members.get(member).map(|info| info.age)
    }

    fn version(&self, member: &UniqueAddress) -> Option<&str> {
        self.view.members.get(member).map(|info| &*info.version)
    }

    pub(super) fn answers(&self) -> impl Iterator<Item = (&UniqueAddress, &Answer)> {
        self.members.iter().filter_map(|(member, state)| Some((member, state.answer.as_ref()?)))
    }

    fn answer_of(&mut self, member: &UniqueAddress) -> Option<&mut Answer> {
        self.members.get_mut(member)?.answer.as_mut()
    }
}

/// Returns the hosts with the most and the fewest shards, if their counts differ by at least two.
/// The hosts in `exhausted` have no movable shards left, and are skipped as sources.
pub(super) fn find_imbalance(
    loads: &Loads,
    exhausted: &BTreeSet<UniqueAddress>,
) -> Option<(UniqueAddress, UniqueAddress)> {
    let sources = loads.iter().filter(|(host, _)| !exhausted.contains(host));
    let (source, high) = sources.max_by_key(|(_, load)| **load)?;
    let (target, low) = loads.iter().min_by_key(|(_, load)| **load)?;
    (*high >= low + 2).then(|| (source.clone(), target.clone()))
}

/// The maximum number of shards per batch when a host is drained or its shards are renumbered.
const MAX_BATCH_SHARDS: usize = 64;
/// At most one in this many of a kind's shards may move with active entities in each round.
const ACTIVE_MOVES_DIVISOR: u16 = 10;
/// The delay before retrying shards that could not move.
const MOVE_RETRY_DELAY: Duration = Duration::from_secs(10);
