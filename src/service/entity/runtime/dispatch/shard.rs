//! Local shard state: the ownership epoch, the cached actors, and the message queues.
//!
//! These three parts have different lifetimes. The epoch changes whenever the shard is opened, even
//! on the same node. A state that was read from a store is dropped with the epoch. Queues outlive
//! both, and move to the next owner.

use std::mem;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::{Duration, Instant};

use tokio_util::sync::CancellationToken;

use super::hot_keys::Trend;
use super::message::{AnySlot, BoxedMessage};
use super::queue::{Queue, Select};
use super::shard_slot::UnusedShard;
use crate::deterministic::HashMap;
use crate::event::Reason;
use crate::node::clock::now;
use crate::node::core::Core;
use crate::node::gate::Pass;
use crate::node::mailbox::sink::DeliverError;
use crate::node::{EntityId, Room};
use crate::service::entity::runtime::actor::AnyActor;
use crate::service::entity::runtime::factory::EntityFactory;
use crate::service::entity::runtime::handoff::gate::Gate;
use crate::service::entity::runtime::stored::dispatcher::Ticket;
use crate::service::entity::runtime::timers::ShardTimers;
use crate::service::entity::runtime::turns::edit_queue::QueuedEdit;
use crate::service::entity::runtime::turns::observers::Observed;
use crate::service::entity::runtime::watch_list::Watchlist;
use crate::service::entity::storage::persistence::Version;

/// A shard that this node owns.
pub(crate) struct Shard {
    /// Distinguishes this value from earlier instances of the same shard, whose tasks may still be
    /// running.
    pub(crate) instance: u64,
    created_at: Instant,
    pub(crate) epoch: u64,
    pub(crate) gate: Gate,
    /// The permission to pass the node's gate, from the membership in which the shard opened.
    pub(crate) pass: Pass,
    /// Cancels the running turns. Replaced after use.
    pub(crate) cancel: CancellationToken,
    /// Wakes the tasks that wait for the gate. Replaced after use.
    pub(crate) wake: CancellationToken,
    /// The number of active entities, each of which has a task.
    pub(crate) tasks: usize,
    pub(crate) rows: HashMap<Arc<str>, Row>,
    /// The unused row of an entity that has become idle, for the next entity that becomes active.
    spare: Option<Box<Active>>,
    /// The number of bytes queued for all entities of the node.
    pub(crate) queued_bytes: Arc<AtomicUsize>,
    /// The state of the queue transfer, after the first attempt.
    pub(crate) transfer: Option<Transfer>,
    /// The watches of the shard's entities, including passivated persistent entities.
    pub(crate) watches: HashMap<Arc<str>, Watchlist>,
    /// The timers of the shard's entities, which have the same lifetime as their watches.
    pub(crate) timers: ShardTimers,
    /// The entities for whose next commit observers are waiting.
    pub(crate) observed: HashMap<Arc<str>, Observed>,
    /// The time at which the current epoch began.
    pub(crate) opened_at: Instant,
    /// The time at which diagnostics first saw a backlog for an entity. The entry is removed when
    /// the entity takes a message.
    pub(crate) backlog_since: HashMap<Arc<str>, Instant>,
    /// The entities whose queues have been long since the last sample.
    pub(crate) long_queues: HashMap<Arc<str>, Trend>,
    /// The start times of the running attempts of limited tasks, which are turns without a row.
    pub(crate) attempts: Vec<Instant>,
}

/// The attempts to send a closed shard to its next owner.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Transfer {
    pub(crate) next_epoch: u64,
    /// The number of attempts that the next owner may have accepted.
    pub(crate) in_doubt: u32,
}

pub(crate) enum Row {
    /// An idle entity is always in the list of candidates for passivation.
    Idle(Idle),
    /// Boxed, so that the rows of millions of idle entities stay small.
    Active(Box<Active>),
}

/// The [`Cached`] actor of an idle entity, packed into four words.
pub(crate) struct Idle {
    actor: AnyActor,
    version: Version,
    /// The nanoseconds from the shard's [`created_at`](Shard::created_at) until the entity became
    /// idle, followed by one bit for [`Cached::has_current_entries`]. An `Instant` or a separate
    /// flag would make each row a quarter larger.
    stamp: u64,
}

/// An actor in memory.
pub(crate) struct Cached {
    pub(crate) actor: AnyActor,
    /// The version of the stored state that the actor was last known to match.
    pub(crate) version: Version,
    /// Whether this activation has written the state's index entries. Earlier entries may come from
    /// another index function, so the actor's values say nothing about them.
    pub(crate) has_current_entries: bool,
}

impl Cached {
    pub(crate) fn new(actor: AnyActor, version: Version) -> Self {
        Self { actor, version, has_current_entries: false }
    }
}

/// An entity that has a task.
pub(crate) struct Active<Q: ?Sized = dyn Queue> {
    /// The start time of the running turn. Activating or stopping the actor also counts as a turn.
    pub(crate) turn_began: Option<Instant>,
    /// Holds the actor between turns, so that a handoff can access the actor. During a turn, the
    /// task owns the actor.
    pub(crate) parked: Option<Cached>,
    /// Present if the entity has due reminders or posts.
    pub(crate) ticket: Option<Ticket>,
    /// A change of the state that waits for the end of the current turn.
    pub(crate) edit: Option<Box<QueuedEdit>>,
    /// Whether the last step was a timer or a stored message. Those alternate with the queue.
    is_queue_next: bool,
    /// Whether the entity is in the list of candidates for passivation.
    pub(crate) is_listed: bool,
    pub(crate) queue: Q,
}

/// The next step of an entity's task.
pub(crate) enum Step {
    /// Handle the message that has been put into the task's slot.
    Handle,
    /// Handle a timer that is due.
    Tick,
    /// Handle the reminders and posts that are due.
    Deliver(Ticket),
    /// Replace or purge the stored state.
    Edit(Box<QueuedEdit>),
    /// Activate a remembered entity without a message.
    Activate,
    /// Stop the actor, because its shard is closing or the actor has ended on its own.
    Stop,
    /// Stop the actor to passivate the entity.
    Passivate,
    /// Wait until the gate changes.
    Wait(CancellationToken),
    /// Wait until a paused message may start, another message arrives, or the gate changes.
    WaitForPeers(Room),
    /// End the task, because the entity is idle. Contains the time at which the entity became idle,
    /// unless the entity is already listed for passivation.
    Idle(Option<Instant>),
    /// End the task, because the entity is not in memory.
    Gone,
}

impl Shard {
    pub(crate) fn new(
        instance: u64,
        UnusedShard { epoch, pass, opened_at }: UnusedShard,
        parent: &CancellationToken,
        queued_bytes: Arc<AtomicUsize>,
    ) -> Self {
        Self {
            instance,
            created_at: opened_at,
            pass,
            epoch,
            gate: Gate::default(),
            cancel: parent.child_token(),
            wake: parent.child_token(),
            tasks: 0,
            rows: HashMap::default(),
            spare: None,
            queued_bytes,
            transfer: None,
            watches: HashMap::default(),
            timers: ShardTimers::default(),
            observed: HashMap::default(),
            opened_at,
            backlog_since: HashMap::default(),
            long_queues: HashMap::default(),
            attempts: Vec::new(),
        }
    }

    /// Makes an idle or absent entity active. Returns its actor if `begins_turn` is set, and parks
    /// the actor otherwise. Also returns whether the entity was absent.
    pub(crate) fn activate(
        &mut self,
        key: &Arc<str>,
        new_active: fn() -> Box<Active>,
        begins_turn: bool,
    ) -> (Option<Cached>, bool) {
        let mut active = self.spare.take().unwrap_or_else(new_active);
        self.tasks += 1;
        if begins_turn {
            active.turn_began = Some(now());
            self.gate.turn_began();
        }
        let Some(row) = self.rows.get_mut(key) else {
            self.rows.insert(Arc::clone(key), Row::Active(active));
            return (None, true);
        };
        active.is_listed = true;
        let mut cached = mem::replace(row, Row::Active(active)).into_cached();
        if let Some(active) = row.active().filter(|_| !begins_turn) {
            active.parked = cached.take();
        }
        (cached, false)
    }

    /// Adds an entity that has been idle since the given time.
    pub(crate) fn insert_idle(&mut self, key: Arc<str>, cached: Cached, since: Instant) {
        self.rows.insert(key, Row::idle(cached, since - self.created_at));
    }

    /// Returns the time at which an entity became idle, or `None` if it is active or absent.
    pub(crate) fn idle_since(&self, key: &str) -> Option<Instant> {
        let Row::Idle(idle) = self.rows.get(key)? else { return None };
        Some(self.created_at + Duration::from_nanos(idle.stamp >> 1))
    }

    /// Records that an active entity is no longer in the list of candidates for passivation.
    pub(crate) fn unlist(&mut self, key: &str) {
        if let Some(active) = self.rows.get_mut(key).and_then(Row::active) {
            active.is_listed = false;
        }
    }

    /// Returns the keys of the idle entities whose actors `select` picks.
    pub(crate) fn idle_keys(&self, select: impl Fn(&AnyActor) -> bool) -> Vec<Arc<str>> {
        let is_selected = |row: &Row| matches!(row, Row::Idle(idle) if select(&idle.actor));
        let selected = self.rows.iter().filter(|(_, row)| is_selected(row));
        selected.map(|(key, _)| Arc::clone(key)).collect()
    }

    /// Ends the current turn of an entity, if any, and returns the next step.
    ///
    /// `cached` holds the task's actor. The actor is taken out if the task waits or ends, and put
    /// in if a turn begins.
    pub(crate) fn next(
        &mut self,
        core: &Core,
        key: &Arc<str>,
        cached: &mut Option<Cached>,
        slot: &mut dyn AnySlot,
        factory: &EntityFactory,
    ) -> Step {
        let Some(row) = self.rows.get_mut(key) else { return Step::Gone };
        let Row::Active(active) = row else { return Step::Gone };
        let now = now();
        if let Some(began) = active.turn_began.take() {
            self.gate.turn_ended(began, now);
        }
        if cached.is_none() {
            *cached = active.parked.take();
        }
        let has_wakeup = active.has_stored_work() || self.timers.is_due(key);
        let has_wakeup = has_wakeup && self.gate.admits_wakeups() && !core.is_finishing();
        let has_message = if self.gate.is_draining() {
            // A handoff must not wait for a peer that does not read its replies.
            active.queue.pop_any(slot, &self.queued_bytes)
        } else if self.gate.admits_turns() && (active.is_queue_next || !has_wakeup) {
            active.queue.pop_ready(slot, &self.queued_bytes, core)
        } else {
            false
        };
        active.is_queue_next = !has_message;
        let must_stop = self.gate.is_closing()
            && cached.as_ref().is_some_and(|cached| factory.stops_before_move(&cached.actor));
        let step = if has_message { Some(Step::Handle) } else { active.take_wakeup(has_wakeup) };
        if let Some(step) = step.or_else(|| must_stop.then_some(Step::Stop)) {
            if !self.backlog_since.is_empty() {
                self.backlog_since.remove(key);
            }
            active.turn_began = Some(now);
            self.gate.turn_began();
            return step;
        }
        if !active.queue.is_empty() {
            active.parked = cached.take();
            if self.gate.admits_turns() {
                return Step::WaitForPeers(active.queue.ready(&self.wake));
            }
            return Step::Wait(self.wake.clone());
        }
        self.tasks -= 1;
        let Some(cached) = cached.take() else {
            self.rows.remove(key);
            return Step::Gone;
        };
        let unlisted_since = (!active.is_listed).then_some(now);
        if let Row::Active(active) = mem::replace(row, Row::idle(cached, now - self.created_at)) {
            self.spare = self.spare.take().or_else(|| active.into_spare());
        }
        Step::Idle(unlisted_since)
    }

    /// Continues the running turn of an entity with its next message, unless a handoff, a timer or
    /// a stored message is waiting for the turn to end.
    pub(crate) fn next_in_group(
        &mut self,
        core: &Core,
        entity: &EntityId,
        slot: &mut dyn AnySlot,
    ) -> Option<Step> {
        let may_continue = self.is_open_in(entity.number) && !self.timers.is_due(&entity.key);
        let active = self.rows.get_mut(&entity.key)?.active();
        let active = active.filter(|active| may_continue && !active.has_stored_work())?;
        active.queue.pop_ready(slot, &self.queued_bytes, core).then_some(())?;
        active.turn_began = Some(now());
        if !self.backlog_since.is_empty() {
            self.backlog_since.remove(&entity.key);
        }
        Some(Step::Handle)
    }

    /// Returns whether the shard is in the given epoch, and is not being handed off or cancelled.
    pub(crate) fn is_open_in(&self, epoch: u64) -> bool {
        self.gate.is_open() && self.epoch == epoch && !self.cancel.is_cancelled()
    }

    /// Removes the timers and watches of an entity, and returns the watches for the caller to drop.
    pub(crate) fn end_subscriptions(&mut self, key: &Arc<str>) -> Option<Watchlist> {
        self.timers.remove(key);
        self.watches.remove(key)
    }

    /// Returns the queue of an active entity, with the counter of all queued bytes.
    pub(crate) fn queue(&mut self, key: &str) -> Option<(&mut dyn Queue, &AtomicUsize)> {
        if self.tasks == 0 {
            return None;
        }
        Some((&mut self.rows.get_mut(key)?.active()?.queue, &self.queued_bytes))
    }

    /// Removes all messages of an active entity.
    pub(crate) fn take_queue(&mut self, key: &str) -> Vec<BoxedMessage> {
        let mut removed = Vec::new();
        if let Some((queue, total)) = self.queue(key) {
            queue.extract(&mut removed, total, &mut |_| true);
        }
        removed
    }

    /// Wakes the tasks that wait for the gate.
    pub(crate) fn wake_tasks(&mut self, parent: &CancellationToken) {
        mem::replace(&mut self.wake, parent.child_token()).cancel();
    }

    pub(crate) fn cancel_turns(&mut self, parent: &CancellationToken) {
        mem::replace(&mut self.cancel, parent.child_token()).cancel();
    }

    /// Removes the queued messages that `select` picks.
    pub(crate) fn extract(&mut self, select: Select<'_>) -> Vec<BoxedMessage> {
        let mut removed = Vec::new();
        if self.tasks > 0 {
            for active in self.rows.values_mut().filter_map(Row::active) {
                active.queue.extract(&mut removed, &self.queued_bytes, select);
            }
        }
        removed
    }

    /// Removes the actors that no task is using, and returns them with the number of removed rows.
    pub(crate) fn evict(&mut self) -> (Vec<Cached>, usize) {
        let mut evicted = Vec::new();
        let before = self.rows.len();
        for (key, mut row) in mem::take(&mut self.rows) {
            if let Some(active) = row.active() {
                evicted.extend(active.parked.take());
                self.rows.insert(key, row);
            } else {
                evicted.extend(row.into_cached());
            }
        }
        (evicted, before - self.rows.len())
    }

    /// Returns whether actors must still be stopped, or queues drained, before the shard is closed.
    pub(crate) fn has_work(&self, factory: &EntityFactory) -> bool {
        let has_work = |row: &Row| {
            let has_queue = matches!(row, Row::Active(active) if !active.queue.is_empty());
            has_queue && self.gate.is_draining()
                || row.actor().is_some_and(|actor| factory.stops_before_move(actor))
        };
        self.gate.is_closing() && (self.gate.running() > 0 || self.rows.values().any(has_work))
    }

    /// Returns whether a turn has been running for `duration` or longer.
    pub(crate) fn has_turn_older_than(&self, duration: Duration) -> bool {
        let now = now();
        let is_old = |row: &Row| match row {
            Row::Active(active) => active.turn_began.is_some_and(|began| began + duration <= now),
            Row::Idle(_) => false,
        };
        let has_old_attempt = self.attempts.first().is_some_and(|began| *began + duration <= now);
        has_old_attempt || self.gate.running() > 0 && self.rows.values().any(is_old)
    }

    /// Returns whether the next owner may have received the queued tells.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.transfer.is_some_and(|transfer| transfer.in_doubt > 0)
    }

    /// Returns the error for queued messages that this node will not handle.
    pub(crate) fn loss_error(&self) -> DeliverError {
        if self.is_in_doubt() { unconfirmed() } else { Reason::ActorStopped.into() }
    }

    /// Returns the entity whose queued messages have waited longest, as observed by repeated calls.
    #[cfg(feature = "admin")]
    pub(crate) fn oldest_backlog(&mut self) -> Option<(Instant, Arc<str>)> {
        for (key, row) in &self.rows {
            if matches!(row, Row::Active(active) if !active.queue.is_empty()) {
                self.backlog_since.entry(Arc::clone(key)).or_insert_with(now);
            }
        }
        self.backlog_since.iter().map(|(key, since)| (*since, Arc::clone(key))).min()
    }
}

impl<Q> Active<Q> {
    pub(crate) fn new(queue: Q) -> Self {
        Self {
            turn_began: None,
            parked: None,
            ticket: None,
            edit: None,
            is_queue_next: false,
            is_listed: false,
            queue,
        }
    }
}

impl Active {
    fn has_stored_work(&self) -> bool {
        self.ticket.is_some() || self.edit.is_some()
    }

    /// Returns the step for an edit, a stored message or a timer if `has_wakeup` is set. Otherwise
    /// gives up any edit and ticket, whose senders try again later.
    fn take_wakeup(&mut self, has_wakeup: bool) -> Option<Step> {
        if !has_wakeup {
            self.edit = None;
            self.ticket = None;
            return None;
        }
        let stored = self.edit.take().map(Step::Edit);
        stored.or_else(|| Some(self.ticket.take().map_or(Step::Tick, Step::Deliver)))
    }

    /// Returns the row in its initial state, unless the row still holds anything.
    fn into_spare(mut self: Box<Self>) -> Option<Box<Self>> {
        let Self { turn_began, parked, ticket, edit, is_queue_next, is_listed, queue } = &mut *self;
        *turn_began = None;
        *is_queue_next = false;
        *is_listed = false;
        let is_unused = parked.is_none() && ticket.is_none() && edit.is_none() && queue.is_unused();
        is_unused.then_some(self)
    }
}

impl Row {
    fn idle(cached: Cached, since: Duration) -> Self {
        let Cached { actor, version, has_current_entries } = cached;
        let nanos = u64::try_from(since.as_nanos()).unwrap_or(u64::MAX).min(u64::MAX >> 1);
        Self::Idle(Idle { actor, version, stamp: (nanos << 1) | u64::from(has_current_entries) })
    }

    pub(crate) fn active(&mut self) -> Option<&mut Active> {
        match self {
            Self::Active(active) => Some(active),
            Self::Idle(_) => None,
        }
    }

    /// Returns the actor, unless a turn is in progress.
    pub(crate) fn actor(&self) -> Option<&AnyActor> {
        match self {
            Self::Idle(idle) => Some(&idle.actor),
            Self::Active(active) => active.parked.as_ref().map(|cached| &cached.actor),
        }
    }

    fn into_cached(self) -> Option<Cached> {
        match self {
            Self::Idle(Idle { actor, version, stamp }) => {
                Some(Cached { actor, version, has_current_entries: stamp & 1 == 1 })
            }
            Self::Active(active) => active.parked,
        }
    }
}

/// Returns the error for a tell whose transfer has an unknown outcome. Such a tell is not retried,
/// because a tell must not be handled twice.
pub(crate) fn unconfirmed() -> DeliverError {
    let detail =
        "its transfer to the entity's next owner was not confirmed; it may have been handled";
    DeliverError { reason: Reason::LinkLost, detail: Some(detail.to_owned()) }
}
