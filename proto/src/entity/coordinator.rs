//! Shard coordinator state machine: assigns the shards of an entity kind to hosts, and rebalances
//! the shards.
//!
//! The coordinator keeps no state from earlier runs. The coordinator queries all members for their
//! shards, plans from the answers, and queries again whenever the outcome differs from the plan.
//!
//! ```text
//!            ┌── a host has gone with shards, or is new; an order was refused; a second after a round ──┐
//!            ▼                                                                                          │
//!   Report to all members ── all have answered, or are removed ──▶ Take, for what has no home ──▶ Give, for an even count
//!            └── a host that leaves has answered ──▶ Give, for all that it has
//! ```

mod plan;
mod takeover;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use self::takeover::Absent;
use super::host::Offer;
use super::pdu::{EntityAnswer, Holdings, Order};
use super::view::{Duty, View};
use crate::address::UniqueAddress;

/// The shard coordinator of an entity kind, for a single run of the coordinator singleton.
#[derive(Debug)]
pub struct Coordinator {
    /// The safety margin: the time that a removed host may need to detect its removal.
    margin: Duration,
    view: View,
    absent: Absent,
    /// The current backoff during which shards taken by another cluster are left to that cluster.
    /// The backoff ends at `yields_until`.
    yields_for: Duration,
    yields_until: Instant,
    /// The number of the latest `Report` query.
    question: u64,
    /// The highest epoch or query number seen so far.
    highest: u64,
    /// The time of the next query to all members, if scheduled.
    ask_at: Option<Instant>,
    /// The time of the latest query.
    asked_at: Instant,
    /// The time at which the latest handoff completed, or `None` if none has completed since the
    /// latest query.
    moved_at: Option<Instant>,
    /// The time at which a host last joined, began to leave, or was removed.
    hosts_changed_at: Instant,
    /// The time since which shards have had no owner without a known reason.
    amiss_since: Option<Instant>,
    seats: BTreeMap<UniqueAddress, Seat>,
    /// The unanswered commands. A shard appears in at most one command.
    orders: Vec<Pending>,
    /// The source and target hosts of refused handoffs. The target may be running a different
    /// program.
    balked: BTreeSet<(UniqueAddress, UniqueAddress)>,
}

/// The coordinator's record of a member, with the shards that the member will own once all pending
/// commands have completed.
#[derive(Debug)]
struct Seat {
    duty: Duty,
    again_at: Instant,
    answer: Option<Answer>,
}

#[derive(Debug)]
struct Answer {
    offer: Offer,
    is_leaving: bool,
    shards: BTreeMap<u16, u64>,
    active: BTreeMap<u16, u32>,
    /// The shards that the member is still handing off.
    giving: BTreeSet<u16>,
    /// The shards that cannot move at present.
    staying: BTreeSet<u16>,
}

#[derive(Debug)]
struct Pending {
    to: UniqueAddress,
    order: Order,
    again_at: Instant,
    /// Whether the command is only waiting for slow entities. A stalled command does not block the
    /// next command to the same host.
    is_stalled: bool,
}

/// A command for the driver to send, together with the fencing token of the [`Coordinator`]'s run.
///
/// Pass the answer to [`Coordinator::answered`]. The coordinator repeats an unanswered command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ask {
    /// The recipient.
    pub to: UniqueAddress,
    /// The command to send.
    pub order: Order,
}

impl Coordinator {
    /// Creates the coordinator for a new run. `margin` is the cluster's `detection_time`.
    #[must_use]
    pub fn new(now: Instant, margin: Duration) -> Self {
        Self {
            margin,
            view: View::default(),
            absent: Absent::default(),
            yields_for: Duration::ZERO,
            yields_until: now,
            question: 0,
            highest: 0,
            ask_at: Some(now),
            asked_at: now,
            moved_at: None,
            hosts_changed_at: now,
            amiss_since: None,
            seats: BTreeMap::new(),
            orders: Vec::new(),
            balked: BTreeSet::new(),
        }
    }

    /// Enables early takeover: the shards of a host that has been unreachable for `time` are
    /// reassigned without waiting for the host's answer or removal.
    ///
    /// A takeover requires this node to reach more than half of the members. The previous owner may
    /// still be running the entities, so enable takeover only if a store rejects the previous
    /// owner's writes.
    #[must_use]
    pub fn taking_over_after(mut self, time: Duration) -> Self {
        self.absent.patience = Some(time);
        self
    }

    /// Advances the state machine with the current cluster view, and appends the commands to send
    /// to `asks`.
    ///
    /// `clock` must increase with time, also from one coordinator run to the next.
    pub fn look(&mut self, now: Instant, clock: u64, view: View, asks: &mut Vec<Ask>) {
        let before = std::mem::replace(&mut self.view, view);
        if !before.hosts().eq(self.view.hosts()) {
            self.hosts_changed_at = now;
        }
        let given_up = self.absent.look(now, &self.view);
        self.highest = self.highest.max(self.view.former_highest);
        if self.is_news(&given_up) || self.view.former_highest > self.question {
            self.ask_by(now);
        }
        if self.view.overtaken.iter().any(|(shard, it)| before.overtaken.get(shard) != Some(it)) {
            self.give_way(now);
        }
        if self.has_outdated_answer() {
            self.ask_by(self.asked_at + AMISS_FOR);
        }
        self.seats.retain(|member, _| self.view.members.contains_key(member));
        self.balked
            .retain(|(from, to)| self.seats.contains_key(from) && self.seats.contains_key(to));
        if self.ask_at.is_some_and(|at| at <= now) {
            self.ask(now, clock);
        }
        for (member, standing) in &self.view.members {
            let seat = Seat { duty: standing.duty, again_at: now, answer: None };
            self.seats.entry(member.clone()).or_insert(seat);
        }
        self.plan(now);
        self.send(now, asks);
    }

    /// Returns whether all members must be queried again, because a member's duty has changed or a
    /// member that may own shards is gone.
    fn is_news(&self, given_up: &[UniqueAddress]) -> bool {
        self.seats.iter().any(|(member, seat)| match self.view.members.get(member) {
            Some(standing) if !given_up.contains(member) => standing.duty != seat.duty,
            Some(_) | None => {
                let has_nothing = |it: &Answer| it.shards.is_empty() && it.giving.is_empty();
                !seat.answer.as_ref().is_some_and(has_nothing)
                    || self.orders.iter().any(|it| it.to == *member)
            }
        })
    }

    /// Returns whether a member that advertises itself as a host has answered that it is leaving.
    /// The member's duty may have changed and changed back too quickly to appear in the view.
    fn has_outdated_answer(&self) -> bool {
        self.seats.iter().any(|(member, seat)| {
            let standing = self.view.members.get(member);
            standing.is_some_and(|standing| standing.duty == Duty::Host && standing.is_reachable)
                && seat.answer.as_ref().is_some_and(|answer| answer.is_leaving)
        })
    }

    /// Backs off from shards that another cluster has taken, doubling the backoff each time.
    /// Without the backoff, the two clusters would take the shards from each other indefinitely.
    fn give_way(&mut self, now: Instant) {
        if now >= self.yields_until {
            self.yields_for = (2 * self.yields_for).clamp(SHORTEST_TRUCE, LONGEST_TRUCE);
            self.yields_until = now + self.yields_for;
        }
        self.ask_by(self.yields_until);
    }

    /// Starts a new query to all members. Once a member has answered the query, earlier commands to
    /// the member are void.
    fn ask(&mut self, now: Instant, clock: u64) {
        self.asked_at = now;
        let overtaken = self.view.overtaken.values().copied().max().unwrap_or_default();
        self.question = clock.max(self.highest.max(overtaken).saturating_add(1));
        self.highest = self.question;
        (self.ask_at, self.moved_at) = (None, None);
        self.seats.clear();
        self.orders.clear();
    }

    /// Records whether any shards have no owner, according to the hosts' published state.
    ///
    /// If shards remain unowned while no command or query is pending, all members are queried
    /// again, because a host that expected to be downed may have stopped its shards.
    pub fn note_homeless(&mut self, now: Instant, are_some: bool) {
        let is_idle = self.orders.is_empty() && self.waits_for().next().is_none();
        let is_amiss = are_some && is_idle && !self.view.is_early(now, self.margin);
        self.amiss_since = self.amiss_since.or(Some(now)).filter(|_| is_amiss);
        if self.amiss_since.take_if(|since| now >= *since + AMISS_FOR).is_some() {
            self.ask_by(now);
        }
    }

    fn ask_by(&mut self, at: Instant) {
        self.ask_at = Some(self.ask_at.map_or(at, |before| before.min(at)));
    }

    /// Emits new queries and commands, and retries any that have been unanswered for `AGAIN_AFTER`.
    fn send(&mut self, now: Instant, asks: &mut Vec<Ask>) {
        let order = Order::Report { number: self.question };
        let missing = self.seats.iter_mut().filter(|(_, seat)| seat.answer.is_none());
        for (to, seat) in missing.filter(|(_, seat)| seat.again_at <= now) {
            seat.again_at = now + AGAIN_AFTER;
            asks.push(Ask { to: to.clone(), order: order.clone() });
        }
        for it in self.orders.iter_mut().filter(|it| it.again_at <= now) {
            it.again_at = now + AGAIN_AFTER;
            asks.push(Ask { to: it.to.clone(), order: it.order.clone() });
        }
    }

    /// Handles a member's answer to a command.
    pub fn answered(
        &mut self,
        now: Instant,
        (from, order): (&UniqueAddress, &Order),
        answer: EntityAnswer,
    ) {
        let place = self.orders.iter().position(|it| it.to == *from && it.order == *order);
        let is_question = *order == Order::Report { number: self.question };
        match answer {
            EntityAnswer::Has(holdings) if is_question => self.note(from, holdings),
            EntityAnswer::Done => {
                let Some(place) = place else { return };
                if matches!(self.orders.swap_remove(place).order, Order::Give { .. }) {
                    self.moved_at = Some(now);
                }
            }
            EntityAnswer::Refused { highest, .. } if is_question || place.is_some() => {
                if let Order::Give { to, .. } = order {
                    self.balked.insert((from.clone(), to.clone()));
                }
                self.highest = self.highest.max(highest);
                self.ask_by(now + AGAIN_AFTER);
            }
            EntityAnswer::Has(_) => {
                place
                    .and_then(|it| self.orders.get_mut(it))
                    .into_iter()
                    .for_each(|it| it.is_stalled = true);
            }
            EntityAnswer::Refused { .. } => {}
        }
    }

    fn note(&mut self, from: &UniqueAddress, has: Holdings) {
        let Some(seat) = self.seats.get_mut(from).filter(|seat| seat.answer.is_none()) else {
            return;
        };
        let numbers = has.shards.iter().map(|(_, number)| *number);
        let numbers = numbers.chain(has.giving.iter().map(|(_, number, _)| *number));
        self.highest = numbers.fold(self.highest, u64::max);
        seat.answer = Some(Answer {
            offer: Offer { of: has.of, store: has.store },
            is_leaving: has.leaving,
            shards: has.shards.into_iter().collect(),
            active: has.active.into_iter().collect(),
            giving: has.giving.into_iter().map(|(shard, ..)| shard).collect(),
            staying: has.staying.into_iter().collect(),
        });
        self.forget_earlier_stays();
    }

    /// Discards reported shards that another member owns with a higher epoch. After an early
    /// takeover, a host that was unreachable learns of the new owner only later.
    fn forget_earlier_stays(&mut self) {
        if self.absent.patience.is_none() || self.waits_for().next().is_some() {
            return;
        }
        let mut last = BTreeMap::<u16, u64>::new();
        let answers = || self.seats.values().filter_map(|seat| seat.answer.as_ref());
        for (shard, number) in answers().flat_map(|it| &it.shards) {
            let last = last.entry(*shard).or_default();
            *last = (*last).max(*number);
        }
        for answer in self.seats.values_mut().filter_map(|seat| seat.answer.as_mut()) {
            answer.shards.retain(|shard, number| last.get(shard) == Some(number));
        }
    }

    /// Returns the members whose answers to the latest query are still awaited.
    pub fn waits_for(&self) -> impl Iterator<Item = &UniqueAddress> {
        let missing = self.seats.iter().filter(|(_, seat)| seat.answer.is_none());
        missing.map(|(member, _)| member).filter(|member| !self.absent.is_given_up(member))
    }
}

/// The retry interval for queries and commands, and the delay before the next rebalancing round.
const AGAIN_AFTER: Duration = Duration::from_secs(1);
/// The time within which the hosts' published state is expected to reflect the coordinator's
/// assignments.
const AMISS_FOR: Duration = Duration::from_secs(3);
/// The initial backoff after another cluster has taken shards. The backoff doubles up to
/// `LONGEST_TRUCE`.
const SHORTEST_TRUCE: Duration = Duration::from_secs(10);
const LONGEST_TRUCE: Duration = Duration::from_secs(600);
