//! Shard coordinator state machine: assigns the shards of an entity kind to hosts, and rebalances
//! the shards.
//!
//! The coordinator keeps no state from earlier runs. The coordinator queries all members for their
//! shards, plans from the answers, and queries again whenever the outcome differs from the plan.
//!
//! ```text
//!   ┌─▶ Report to all members ── a leaving host has answered ──▶ Give all shards of that host
//!   │      │ all members have answered or were removed
//!   │      ▼
//!   │   Take the shards that have no owner
//!   │      │
//!   │      ▼
//!   │   Give shards to balance the hosts
//!   │      │
//!   └──────┘ a host that owned shards is gone, a host has joined, a command was refused,
//!            or 1 s has passed since a rebalancing round
//! ```

mod delay;
mod plan;
mod quiet;
mod takeover;
mod vacancies;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::{Duration, Instant};

use self::delay::Delay;
use self::takeover::TakeoverTracker;
use self::vacancies::Vacancies;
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
    /// The end of the roster's current hold.
    hold_until: Option<Instant>,
    vacancies: Vacancies,
    /// The offer whose shards all have an owner, according to the current answers.
    placed: Option<Offer>,
    /// The query numbers that may be used.
    allowed_numbers: Range<u64>,
    absent: TakeoverTracker,
    /// The current backoff during which shards taken by another cluster are left to that cluster.
    /// The backoff ends at `conflict_backoff_until`.
    conflict_backoff: Duration,
    conflict_backoff_until: Instant,
    /// The number of the latest `Report` query.
    query_number: u64,
    /// The highest epoch or query number seen so far.
    highest_epoch: u64,
    /// The time of the next query to all members, if scheduled.
    next_query_at: Option<Instant>,
    /// The time of the latest query.
    last_query_at: Instant,
    /// The time at which the latest handoff completed, or `None` if none has completed since the
    /// latest query.
    last_handoff_at: Option<Instant>,
    /// The time at which a host last joined, began to leave, or was removed.
    hosts_changed_at: Instant,
    delay: Delay,
    /// The time since which shards have had no owner without a known reason.
    unowned_since: Option<Instant>,
    members: BTreeMap<UniqueAddress, MemberState>,
    /// The unanswered commands. A shard appears in at most one command.
    pending_commands: Vec<PendingCommand>,
    /// The source and target hosts of refused handoffs. The target may be running a different
    /// program.
    refused_handoffs: BTreeSet<(UniqueAddress, UniqueAddress)>,
}

/// The coordinator's record of a member, with the shards that the member will own once all pending
/// commands have completed.
#[derive(Debug)]
struct MemberState {
    duty: Duty,
    retry_at: Instant,
    answer: Option<Answer>,
}

#[derive(Debug)]
struct Answer {
    offer: Offer,
    is_leaving: bool,
    shards: BTreeMap<u16, u64>,
    active: BTreeMap<u16, u32>,
    /// The shards that the member is still handing off.
    handing_off: BTreeSet<u16>,
    /// The shards that cannot move at present.
    pinned: BTreeSet<u16>,
}

#[derive(Debug)]
struct PendingCommand {
    to: UniqueAddress,
    command: Order,
    retry_at: Instant,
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
            hold_until: None,
            vacancies: Vacancies::default(),
            placed: None,
            allowed_numbers: 0..u64::MAX,
            absent: TakeoverTracker::default(),
            conflict_backoff: Duration::ZERO,
            conflict_backoff_until: now,
            query_number: 0,
            highest_epoch: 0,
            next_query_at: Some(now),
            last_query_at: now,
            last_handoff_at: None,
            hosts_changed_at: now,
            delay: Delay::default(),
            unowned_since: None,
            members: BTreeMap::new(),
            pending_commands: Vec::new(),
            refused_handoffs: BTreeSet::new(),
        }
    }

    /// Enables early takeover: the shards of a host that has been unreachable for `timeout` are
    /// reassigned without waiting for the host's answer or removal.
    ///
    /// A takeover requires this node to reach more than half of the members. The previous owner may
    /// still be running the entities, so enable takeover only if a store rejects the previous
    /// owner's writes.
    #[must_use]
    pub fn taking_over_after(mut self, timeout: Duration) -> Self {
        self.absent.timeout = Some(timeout);
        self
    }

    /// Applies the rules of a roster, which must match the next view passed to
    /// [`look`](Self::look).
    ///
    /// Shards that are now found without an owner are assigned only from `hold_until`, and a query
    /// is sent only once its [number](Self::query_number) is within `allowed_numbers`.
    pub fn restrict(&mut self, hold_until: Option<Instant>, allowed_numbers: Range<u64>) {
        self.hold_until = hold_until;
        self.allowed_numbers = allowed_numbers;
    }

    /// Returns the number of the latest query. The epochs that follow a query are slightly higher.
    #[must_use]
    pub fn query_number(&self) -> u64 {
        self.query_number
    }

    /// Returns the next time after `now` at which a hold ends, and [`look`](Self::look) is due.
    #[must_use]
    pub fn next_release(&self, now: Instant) -> Option<Instant> {
        [self.vacancies.next_due(), self.hold_until].into_iter().flatten().find(|at| now < *at)
    }

    /// Returns whether a former member may still be running its shards.
    fn is_held(&self, now: Instant) -> bool {
        self.view.is_within_removal_margin(now, self.margin)
            || self.hold_until.is_some_and(|until| now < until)
    }

    /// Advances the state machine with the current cluster view, and appends the commands to send
    /// to `commands`.
    ///
    /// `clock` must increase with time, also from one coordinator run to the next.
    pub fn look(&mut self, now: Instant, clock: u64, view: View, commands: &mut Vec<Ask>) {
        let previous_view = std::mem::replace(&mut self.view, view);
        if !previous_view.hosts().eq(self.view.hosts()) {
            self.hosts_changed_at = now;
        }
        self.delay.record_changes(now, &previous_view, &self.view);
        let given_up = self.absent.update(now, &self.view);
        let lowest = self.view.former_highest.max(self.allowed_numbers.start);
        self.highest_epoch = self.highest_epoch.max(lowest);
        if self.needs_query(&given_up) || lowest > self.query_number {
            self.schedule_query(now);
        }
        if self
            .view
            .overtaken
            .iter()
            .any(|(shard, epoch)| previous_view.overtaken.get(shard) != Some(epoch))
        {
            self.back_off_from_conflict(now);
        }
        if self.has_outdated_answer() {
            self.schedule_query(self.last_query_at + PUBLISH_TIMEOUT);
        }
        self.members.retain(|member, _| self.view.members.contains_key(member));
        self.refused_handoffs
            .retain(|(from, to)| self.members.contains_key(from) && self.members.contains_key(to));
        if self.next_query_at.is_some_and(|at| at <= now) {
            self.start_query(now, clock);
        }
        for (member, status) in &self.view.members {
            let state = MemberState { duty: status.duty, retry_at: now, answer: None };
            self.members.entry(member.clone()).or_insert(state);
        }
        self.plan(now);
        self.vacancies.update_members(&self.view, self.is_held(now));
        self.send(now, commands);
    }

    /// Returns whether all members must be queried again, because a member's duty has changed or a
    /// member that may own shards is gone.
    fn needs_query(&self, given_up: &[UniqueAddress]) -> bool {
        self.members.iter().any(|(member, state)| match self.view.members.get(member) {
            Some(status) if !given_up.contains(member) => status.duty != state.duty,
            Some(_) | None => {
                let owns_nothing =
                    |answer: &Answer| answer.shards.is_empty() && answer.handing_off.is_empty();
                !state.answer.as_ref().is_some_and(owns_nothing)
                    || self.pending_commands.iter().any(|pending| pending.to == *member)
            }
        })
    }

    /// Returns whether a member that advertises itself as a host has answered that it is leaving.
    /// The member's duty may have changed and changed back too quickly to appear in the view.
    fn has_outdated_answer(&self) -> bool {
        self.members.iter().any(|(member, state)| {
            let status = self.view.members.get(member);
            status.is_some_and(|status| status.duty == Duty::Host && status.is_reachable)
                && state.answer.as_ref().is_some_and(|answer| answer.is_leaving)
        })
    }

    /// Backs off from shards that another cluster has taken, doubling the backoff each time.
    /// Without the backoff, the two clusters would take the shards from each other indefinitely.
    fn back_off_from_conflict(&mut self, now: Instant) {
        if now >= self.conflict_backoff_until {
            self.conflict_backoff =
                (2 * self.conflict_backoff).clamp(MIN_CONFLICT_BACKOFF, MAX_CONFLICT_BACKOFF);
            self.conflict_backoff_until = now + self.conflict_backoff;
        }
        self.schedule_query(self.conflict_backoff_until);
    }

    /// Starts a new query to all members. Once a member has answered the query, earlier commands to
    /// the member are void.
    fn start_query(&mut self, now: Instant, clock: u64) {
        self.last_query_at = now;
        let overtaken = self.view.overtaken.values().copied().max().unwrap_or_default();
        self.query_number = clock.max(self.highest_epoch.max(overtaken).saturating_add(1));
        self.highest_epoch = self.query_number;
        (self.next_query_at, self.last_handoff_at) = (None, None);
        self.members.clear();
        self.placed = None;
        self.pending_commands.clear();
    }

    /// Records whether any shards have no owner, according to the hosts' published state.
    ///
    /// If shards remain unowned while no command or query is pending, all members are queried
    /// again, because a host that expected to be downed may have stopped its shards.
    pub fn note_homeless(&mut self, now: Instant, has_unowned: bool) {
        let is_idle = self.pending_commands.is_empty() && self.waits_for().next().is_none();
        let is_unexplained = has_unowned && is_idle && !self.is_held(now);
        self.unowned_since = self.unowned_since.or(Some(now)).filter(|_| is_unexplained);
        if self.unowned_since.take_if(|since| now >= *since + PUBLISH_TIMEOUT).is_some() {
            self.schedule_query(now);
        }
    }

    fn schedule_query(&mut self, deadline: Instant) {
        self.next_query_at =
            Some(self.next_query_at.map_or(deadline, |scheduled| scheduled.min(deadline)));
    }

    /// Emits new queries and commands, and retries any that have been unanswered for
    /// `RETRY_INTERVAL`.
    fn send(&mut self, now: Instant, commands: &mut Vec<Ask>) {
        if self.query_number >= self.allowed_numbers.end {
            return;
        }
        let command = Order::Report { number: self.query_number };
        let missing = self.members.iter_mut().filter(|(_, state)| state.answer.is_none());
        for (to, state) in missing.filter(|(_, state)| state.retry_at <= now) {
            state.retry_at = now + RETRY_INTERVAL;
            commands.push(Ask { to: to.clone(), order: command.clone() });
        }
        for pending in self.pending_commands.iter_mut().filter(|pending| pending.retry_at <= now) {
            pending.retry_at = now + RETRY_INTERVAL;
            commands.push(Ask { to: pending.to.clone(), order: pending.command.clone() });
        }
    }

    /// Handles a member's answer to a command.
    pub fn answered(
        &mut self,
        now: Instant,
        (from, command): (&UniqueAddress, &Order),
        answer: EntityAnswer,
    ) {
        let index = self
            .pending_commands
            .iter()
            .position(|pending| pending.to == *from && pending.command == *command);
        let is_current_query = *command == Order::Report { number: self.query_number };
        match answer {
            EntityAnswer::Has(holdings) if is_current_query => self.record_answer(from, holdings),
            EntityAnswer::Done => {
                let Some(index) = index else { return };
                if matches!(self.pending_commands.swap_remove(index).command, Order::Give { .. }) {
                    self.last_handoff_at = Some(now);
                }
            }
            EntityAnswer::Refused { highest, .. } if is_current_query || index.is_some() => {
                if let Order::Give { to, .. } = command {
                    self.refused_handoffs.insert((from.clone(), to.clone()));
                }
                self.highest_epoch = self.highest_epoch.max(highest);
                self.schedule_query(now + RETRY_INTERVAL);
            }
            EntityAnswer::Has(_) => {
                let pending = index.and_then(|index| self.pending_commands.get_mut(index));
                if let Some(pending) = pending {
                    pending.is_stalled = true;
                }
            }
            EntityAnswer::Refused { .. } => {}
        }
    }

    fn record_answer(&mut self, from: &UniqueAddress, holdings: Holdings) {
        let Some(state) = self.members.get_mut(from).filter(|state| state.answer.is_none()) else {
            return;
        };
        let epochs = holdings.shards.iter().map(|(_, epoch)| *epoch);
        let epochs = epochs.chain(holdings.giving.iter().map(|(_, epoch, _)| *epoch));
        self.highest_epoch = epochs.fold(self.highest_epoch, u64::max);
        state.answer = Some(Answer {
            offer: Offer { of: holdings.of, store: holdings.store },
            is_leaving: holdings.leaving,
            shards: holdings.shards.into_iter().collect(),
            active: holdings.active.into_iter().collect(),
            handing_off: holdings.giving.into_iter().map(|(shard, ..)| shard).collect(),
            pinned: holdings.staying.into_iter().collect(),
        });
        self.placed = None;
        self.discard_stale_epochs();
    }

    /// Discards reported shards that another member owns with a higher epoch. After an early
    /// takeover, a host that was unreachable learns of the new owner only later.
    fn discard_stale_epochs(&mut self) {
        if self.absent.timeout.is_none() || self.waits_for().next().is_some() {
            return;
        }
        let mut latest = BTreeMap::<u16, u64>::new();
        let answers = || self.members.values().filter_map(|state| state.answer.as_ref());
        for (shard, epoch) in answers().flat_map(|answer| &answer.shards) {
            let latest = latest.entry(*shard).or_default();
            *latest = (*latest).max(*epoch);
        }
        for answer in self.members.values_mut().filter_map(|state| state.answer.as_mut()) {
            answer.shards.retain(|shard, epoch| latest.get(shard) == Some(epoch));
        }
    }

    /// Returns the members whose answers to the latest query are still awaited.
    pub fn waits_for(&self) -> impl Iterator<Item = &UniqueAddress> {
        let missing = self.members.iter().filter(|(_, state)| state.answer.is_none());
        missing.map(|(member, _)| member).filter(|member| !self.absent.is_given_up(member))
    }
}

/// The retry interval for queries and commands, and the delay before the next rebalancing round.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The time within which the hosts' published state is expected to reflect the coordinator's
/// assignments.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(3);
/// The initial backoff after another cluster has taken shards. The backoff doubles up to
/// `MAX_CONFLICT_BACKOFF`.
const MIN_CONFLICT_BACKOFF: Duration = Duration::from_secs(10);
const MAX_CONFLICT_BACKOFF: Duration = Duration::from_secs(600);
