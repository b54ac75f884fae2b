//! The dispatcher's agenda: which parts of the store to scan for due messages, and which entities
//! to wake. This is a state machine without I/O.
//!
//! The keys of a kind are divided into *ranges*: the store's 1,024 buckets, or the shards if those
//! are smaller. The agenda remembers only a summary of each range, so its size does not depend on
//! the number of stored messages.
//!
//! A scan clears the summaries of its ranges when it begins, and everything that is learned later
//! only lowers them. A hint that arrives during a scan is therefore never lost.
//!
//! Each range has a *cursor*: all posts up to that ID are gone, or belong to a busy entity. A scan
//! starts at the cursor, so it passes each post once, however long the backlog is. The cursor
//! advances only over IDs whose transactions have ended, so it cannot skip a late commit. An entity
//! that may leave posts behind moves the cursor back.

mod limited;

use std::collections::{BTreeSet, VecDeque};
use std::num::NonZeroU64;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

pub(crate) use self::limited::Hold;
use crate::deterministic::{HashMap, HashSet};
use crate::store::pending::{
    BUCKET_SHIFT, DueBucket, DueKey, DueKeys, DueScan, Horizon, IMMEDIATE, PARKED, ScanRange,
};
use crate::store::slot_of;

/// The due times of a host's ranges, and the entities that are handling stored messages.
#[derive(Debug)]
pub(crate) struct Agenda {
    kind: Arc<str>,
    ranges: Vec<RangeState>,
    ranges_per_shard: usize,
    /// The number of slot bits below the range.
    shift: u32,
    /// The range at which the next scan begins, for round-robin fairness.
    next_range: usize,
    horizon: Horizon,
    busy: HashMap<Arc<str>, Busy>,
    /// The number of busy entities that [have a place](Phase::has_place), and of lent places.
    placed: usize,
    max_placed: usize,
    queued: VecDeque<Arc<str>>,
    /// Whether the queued entities get the next free places. They alternate with the scans.
    is_queue_next: bool,
    /// The cooling entities, each with the time of its retry.
    cooling: VecDeque<(Arc<str>, u64)>,
    suspects: VecDeque<Arc<str>>,
    /// The keys in [`Phase::Limited`], by the end of their wait.
    limited: BTreeSet<(u64, Arc<str>)>,
    /// The shared keys that have cancellations to carry out, and need no place for that.
    cancelling: BTreeSet<Arc<str>>,
    /// The time of the latest [`plan`](Self::plan).
    planned_at: u64,
    /// The entity that may run a suspected message, and the time at which its permission ends.
    /// The key is empty while no entity may.
    isolated: Option<(Arc<str>, u64)>,
}

#[derive(Debug, Clone, Copy, Default)]
struct RangeState {
    is_hosted: bool,
    /// Whether the summary may be outdated, so that the range must be scanned.
    is_stale: bool,
    has_posts: bool,
    /// The earliest due time of the timed rows.
    due: Option<NonZeroU64>,
    cursor: u64,
}

/// An entity whose rows the scans skip.
#[derive(Debug)]
struct Busy {
    range: usize,
    phase: Phase,
    /// The ID up to which the entity has no posts.
    floor: u64,
    /// The ID up to which all posts were committed when the entity was woken.
    visible: u64,
    /// Whether a scan has skipped the entity's rows. Those rows may be newer than the entity's own
    /// read, so the range must be scanned again afterwards.
    was_skipped: bool,
    /// Whether the entity found no place after a wait, or was woken without a free place. It then
    /// keeps its place while it waits.
    was_refused: bool,
    /// The position in the queue from which a cancellation has woken the entity.
    position: Option<usize>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Running,
    /// Woken, but still in a turn for another message, or has lent its place.
    Waiting,
    /// Has more due messages, and waits for a place.
    Queued,
    /// Has failed, and keeps its place for a while, which limits the rate of retries.
    Cooling,
    /// Waits until it may run a suspected message.
    Suspect,
    Limited(Hold),
}

/// The next step of the dispatcher.
#[derive(Debug)]
pub(crate) enum Plan {
    /// Run the scan, and pass its result to [`Agenda::complete`].
    Scan(DueScan),
    Wake(Vec<Wakeup>),
}

/// An entity to wake. It must later be passed to [`Agenda::finish`] or [`Agenda::fail`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Wakeup {
    pub(crate) key: Arc<str>,
    /// The ID up to which the entity has no posts.
    pub(crate) posts_after: u64,
}

/// What an entity has left to do after a delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rest {
    /// The due time of the next message, if any. [`IMMEDIATE`] if more messages are due.
    Due(Option<u64>),
    /// The next message has to run in isolation.
    Suspect,
    /// The entity is a shared key that has running attempts, or waits for its rate.
    Limited(Hold),
}

impl Phase {
    fn has_place(self) -> bool {
        matches!(self, Self::Running | Self::Cooling)
    }
}

impl Agenda {
    pub(crate) fn new(kind: Arc<str>, shard_count: u16, max_placed: usize) -> Self {
        let shift = BUCKET_SHIFT.min(u16::BITS - shard_count.trailing_zeros());
        let count = 1 << (u16::BITS - shift);
        Self {
            kind,
            ranges: vec![RangeState::default(); count],
            ranges_per_shard: count / usize::from(shard_count),
            shift,
            next_range: 0,
            horizon: Horizon::default(),
            busy: HashMap::default(),
            placed: 0,
            max_placed,
            queued: VecDeque::new(),
            is_queue_next: false,
            cooling: VecDeque::new(),
            suspects: VecDeque::new(),
            limited: BTreeSet::new(),
            cancelling: BTreeSet::new(),
            planned_at: 0,
            isolated: None,
        }
    }

    pub(crate) fn set_hosted(&mut self, shard: u16, is_hosted: bool) {
        let ranges = self.ranges_of(shard);
        let state = RangeState { is_hosted, is_stale: is_hosted, ..RangeState::default() };
        self.ranges.get_mut(ranges).unwrap_or_default().fill(state);
        if !is_hosted {
            self.drop_foreign_holds();
        }
    }

    /// Keeps suspects waiting if this host has no shards yet. A host in an unrelated crash loop
    /// then crashes before a suspect can be blamed.
    pub(crate) fn delay_first_isolation(&mut self, now: u64) {
        if !self.ranges.iter().any(|range| range.is_hosted) {
            self.isolated.get_or_insert((Arc::default(), now + FIRST_ISOLATION_DELAY_MS));
        }
    }

    /// Makes the next scans cover every hosted range, in case hints were lost.
    pub(crate) fn refresh(&mut self) {
        for range in &mut self.ranges {
            range.is_stale = range.is_hosted;
        }
    }

    /// Has the effect of a [`refresh`](Self::refresh), given all buckets that have rows. Only the
    /// ranges with due rows are scanned.
    pub(crate) fn refresh_from(&mut self, buckets: &[DueBucket], now: u64) {
        let ranges_per_bucket = 1 << (BUCKET_SHIFT - self.shift);
        for &DueBucket { bucket, due } in buckets.iter().filter(|bucket| bucket.due != PARKED) {
            let first = usize::from(bucket) * ranges_per_bucket;
            for index in first..first + ranges_per_bucket {
                if due > now {
                    self.lower(index, due);
                } else if let Some(range) = self.ranges.get_mut(index) {
                    range.is_stale = range.is_hosted;
                }
            }
        }
    }

    pub(crate) fn hosted_ranges(&self) -> usize {
        self.ranges.iter().filter(|range| range.is_hosted).count()
    }

    /// Refreshes all ranges, and forgets all IDs.
    pub(crate) fn reset(&mut self) {
        self.refresh();
        self.forget_ids();
    }

    /// Makes the next scans start at the first ID, because the database may have been restored.
    pub(crate) fn forget_ids(&mut self) {
        for range in &mut self.ranges {
            range.cursor = 0;
        }
        for busy in self.busy.values_mut() {
            (busy.floor, busy.visible) = (0, 0);
        }
    }

    /// Records the due time of a row in `slot`. Returns whether the range is now due earlier.
    pub(crate) fn hint(&mut self, slot: u16, due: u64) -> bool {
        self.lower(usize::from(slot >> self.shift), due)
    }

    /// Returns the step to take now, if any.
    pub(crate) fn plan(&mut self, now: u64) -> Option<Plan> {
        self.end_cooldowns(now);
        self.end_holds(now);
        self.pass_isolation(now);
        let cancelling = self.wake_cancelling();
        if !cancelling.is_empty() {
            return Some(Plan::Wake(cancelling));
        }
        let can_wake = self.free() > 0 && !self.queued.is_empty();
        let scan = if can_wake && self.is_queue_next { None } else { self.plan_scan(now) };
        if scan.is_none() && !can_wake {
            return None;
        }
        // A refresh without a free place wakes nobody, and must not use up the turn of the scans.
        if self.free() > 0 {
            self.is_queue_next = scan.is_some();
        }
        Some(scan.map_or_else(|| Plan::Wake(self.wake_queued()), Plan::Scan))
    }

    fn plan_scan(&mut self, now: u64) -> Option<DueScan> {
        let free = self.free();
        let mut due_budget = free.div_ceil(2).min(MAX_RANGES);
        let mut selected = HashSet::default();
        let mut ranges = Vec::new();
        let count = self.ranges.len();
        for index in (self.next_range..count).chain(0..self.next_range) {
            let range = &mut self.ranges[index];
            let reads_timed = range.is_stale || range.due.is_some_and(|due| due.get() <= now);
            let reads_posts = range.is_stale || range.has_posts;
            let is_due = due_budget > 0 && !range.is_stale && (reads_timed || reads_posts);
            if (is_due || range.is_stale) && ranges.len() < MAX_RANGES {
                due_budget -= usize::from(is_due);
                (range.is_stale, range.has_posts) = (false, false);
                range.due.take_if(|_| reads_timed);
                let posts_after =
                    reads_posts.then(|| std::mem::replace(&mut range.cursor, u64::MAX));
                ranges.push(ScanRange { slots: self.slots_of(index), posts_after, reads_timed });
                selected.insert(index);
                self.next_range = (index + 1) % count;
            }
        }
        let limit = free.checked_div(ranges.len())?.clamp(MIN_ROWS, MAX_ROWS);
        let mut except = Vec::new();
        for (key, busy) in self.busy.iter_mut().filter(|(_, busy)| selected.contains(&busy.range)) {
            busy.was_skipped = true;
            except.push(Arc::clone(key));
        }
        for key in &except {
            let phase = self.busy.get(key).map(|busy| busy.phase);
            if matches!(phase, Some(Phase::Limited(hold)) if hold.has_attempts) {
                self.enqueue(key);
            }
        }
        Some(DueScan { kind: Arc::clone(&self.kind), ranges, limit, except, horizon: self.horizon })
    }

    fn wake_queued(&mut self) -> Vec<Wakeup> {
        let mut woken = Vec::new();
        while self.free() > 0 {
            let Some(key) = self.queued.pop_front() else { break };
            let visible = self.horizon.settled;
            let Some(busy) = self.set_phase(&key, Phase::Running) else { continue };
            (busy.visible, busy.was_skipped) = (visible, false);
            woken.push(Wakeup { posts_after: busy.floor, key });
        }
        woken
    }

    /// Takes the result of a scan, and returns the entities to wake.
    pub(crate) fn complete(&mut self, scan: &DueScan, found: DueKeys, now: u64) -> Vec<Wakeup> {
        let settled = found.horizon.settled;
        if settled < std::mem::replace(&mut self.horizon, found.horizon).settled {
            self.reset();
        }
        let mut starts = HashMap::default();
        for ScanRange { slots, posts_after, .. } in &scan.ranges {
            let range = usize::from(slots.start() >> self.shift);
            if let Some(start) = *posts_after {
                starts.insert(range, start);
                self.rewind(range, settled);
            }
        }
        let mut woken = Vec::new();
        let mut counts = HashMap::<(usize, bool), usize>::default();
        for DueKey { key, due, id } in found.keys {
            let range = self.range_of(&key);
            let Some(state) = self.ranges.get(range).filter(|state| state.is_hosted) else {
                continue;
            };
            let count = counts.entry((range, due == IMMEDIATE)).or_default();
            *count += 1;
            let may_have_more = *count == scan.limit;
            if due <= now && self.free() > 0 && !self.busy.contains_key(&key) {
                let floor = starts.get(&range).map_or(state.cursor, |id| state.cursor.min(*id));
                self.insert(&key, range, floor);
                woken.push(Wakeup { key: Arc::clone(&key), posts_after: floor });
            }
            // A woken entity reports its own next due time.
            if may_have_more || !self.busy.contains_key(&key) {
                self.lower(range, due);
                self.rewind(range, if due == IMMEDIATE { id.saturating_sub(1) } else { u64::MAX });
            }
        }
        woken
    }

    /// Wakes a cancelled task even if no place is free, because the task runs no handler. Returns
    /// `None` if the task is awake already, or has to wait for a scan.
    pub(crate) fn wake_cancelled(&mut self, key: &Arc<str>) -> Option<Wakeup> {
        let range = self.range_of(key);
        let excess = self.placed.saturating_sub(self.max_placed);
        self.ranges.get(range).filter(|state| state.is_hosted && excess < MAX_QUEUED)?;
        match self.busy.get(key).map(|busy| busy.phase) {
            None => self.insert(key, range, 0),
            Some(Phase::Queued | Phase::Suspect) => {
                let position = self.queued.iter().position(|other| other == key);
                self.queued.retain(|other| other != key);
                self.suspects.retain(|other| other != key);
                self.set_phase(key, Phase::Running)?.position = position;
            }
            Some(Phase::Limited(_)) => _ = self.set_phase(key, Phase::Running),
            Some(Phase::Running | Phase::Waiting | Phase::Cooling) => return None,
        }
        Some(Wakeup { key: Arc::clone(key), posts_after: 0 })
    }

    /// Records that a woken entity is in a turn, and frees its place for the time being.
    pub(crate) fn wait(&mut self, key: &str) {
        if self.busy.get(key).is_some_and(|busy| !busy.was_refused) {
            self.set_phase(key, Phase::Waiting);
        }
    }

    /// Returns whether a woken entity may begin its delivery. If not, it is woken again later.
    pub(crate) fn start(&mut self, key: &Arc<str>) -> bool {
        let is_full = self.free() == 0;
        let Some(busy) = self.busy.get_mut(key) else { return false };
        busy.was_refused = busy.phase == Phase::Waiting && is_full;
        if busy.was_refused {
            self.enqueue(key);
            return false;
        }
        self.set_phase(key, Phase::Running).is_some()
    }

    /// Returns whether an entity may run suspected messages until the end of its delivery.
    pub(crate) fn isolate(&mut self, key: &Arc<str>, now: u64) -> bool {
        if self.isolated.is_none() && self.suspects.is_empty() {
            self.isolated = Some((Arc::clone(key), now + MAX_ISOLATION_MS));
        }
        self.isolated.as_ref().is_some_and(|(holder, _)| holder == key)
    }

    /// Records that an entity has committed its messages, including its posts up to `last_post`.
    pub(crate) fn finish(&mut self, key: &Arc<str>, last_post: u64, rest: Rest) {
        let is_isolating = matches!(rest, Rest::Limited(hold) if hold.is_isolating);
        self.isolated.take_if(|(holder, _)| holder == key && !is_isolating);
        let Some(busy) = self.busy.get_mut(key) else { return };
        busy.floor = busy.floor.max(last_post.min(busy.visible));
        let position = busy.position.take();
        match rest {
            Rest::Due(Some(IMMEDIATE)) => self.enqueue_at(key, position.unwrap_or(usize::MAX)),
            Rest::Suspect if self.suspects.len() < MAX_QUEUED => {
                self.set_phase(key, Phase::Suspect);
                self.suspects.push_back(Arc::clone(key));
            }
            Rest::Suspect => self.enqueue(key),
            Rest::Limited(hold) => self.hold(key, hold, self.planned_at),
            Rest::Due(next_due) => {
                let Some(busy) = self.remove(key) else { return };
                if let Some(due) = next_due {
                    _ = self.lower(busy.range, due);
                }
                if busy.was_skipped {
                    self.rescan(busy.range, busy.visible);
                }
            }
        }
    }

    /// Records that an entity could not handle its messages.
    pub(crate) fn fail(&mut self, key: &Arc<str>, now: u64) {
        self.isolated.take_if(|(holder, _)| holder == key);
        if self.set_phase(key, Phase::Cooling).is_some() {
            self.cooling.push_back((Arc::clone(key), now + COOLDOWN_MS));
        }
    }

    /// Returns the time at which [`plan`](Self::plan) will have work without further input.
    pub(crate) fn next_wakeup(&self) -> Option<u64> {
        let due = |range: &RangeState| {
            range.has_posts.then_some(IMMEDIATE).or(range.due.map(NonZeroU64::get))
        };
        let due = self.ranges.iter().filter_map(due).filter(|_| self.free() > 0);
        let isolation = self.isolated.as_ref().filter(|_| !self.suspects.is_empty());
        due.chain(self.cooling.front().map(|(_, retry_at)| *retry_at))
            .chain(isolation.map(|(_, until)| *until))
            .chain(self.limited.first().map(|(until, _)| *until))
            .min()
    }

    /// Returns how many more entities may handle stored messages.
    pub(crate) fn free(&self) -> usize {
        self.max_placed.saturating_sub(self.placed)
    }

    fn insert(&mut self, key: &Arc<str>, range: usize, floor: u64) {
        let (phase, visible) = (Phase::Running, self.horizon.settled);
        let busy = Busy {
            range,
            phase,
            floor,
            visible,
            was_skipped: false,
            was_refused: false,
            position: None,
        };
        self.busy.insert(Arc::clone(key), busy);
        self.placed += 1;
    }

    fn set_phase(&mut self, key: &str, phase: Phase) -> Option<&mut Busy> {
        let (key, Busy { phase: previous, .. }) = self.busy.get_key_value(key)?;
        let key = Arc::clone(key);
        if let Phase::Limited(hold) = previous {
            self.limited.remove(&(hold.until, Arc::clone(&key)));
        }
        if let Phase::Limited(hold) = phase {
            self.limited.insert((hold.until, Arc::clone(&key)));
        }
        let busy = self.busy.get_mut(&key)?;
        self.placed -= usize::from(busy.phase.has_place());
        self.placed += usize::from(phase.has_place());
        busy.phase = phase;
        Some(busy)
    }

    fn remove(&mut self, key: &str) -> Option<Busy> {
        // This phase has no place and no entry in `limited`.
        self.set_phase(key, Phase::Waiting)?;
        self.busy.remove(key)
    }

    /// Wakes an entity again when a place is free. If the queue is full, a scan finds the entity.
    fn enqueue(&mut self, key: &Arc<str>) {
        self.enqueue_at(key, usize::MAX);
    }

    fn enqueue_at(&mut self, key: &Arc<str>, position: usize) {
        if self.queued.len() < MAX_QUEUED {
            self.set_phase(key, Phase::Queued);
            self.queued.insert(position.min(self.queued.len()), Arc::clone(key));
        } else if let Some(busy) = self.remove(key) {
            self.rescan(busy.range, busy.floor);
        }
    }

    fn end_cooldowns(&mut self, now: u64) {
        let has_ended = |(_, at): &(_, u64)| has_passed(*at, now, COOLDOWN_MS);
        while self.cooling.front().is_some_and(has_ended) {
            if let Some(busy) = self.cooling.pop_front().and_then(|(key, _)| self.remove(&key)) {
                self.rescan(busy.range, busy.floor);
            }
        }
    }

    /// Lets the next suspect run. A stuck handler must not hold back all other suspects.
    fn pass_isolation(&mut self, now: u64) {
        if self.isolated.as_ref().is_none_or(|(_, until)| has_passed(*until, now, MAX_ISOLATION_MS))
        {
            self.isolated = self.suspects.pop_front().map(|key| (key, now + MAX_ISOLATION_MS));
            if let Some((key, _)) = self.isolated.clone() {
                self.set_phase(&key, Phase::Queued);
                self.queued.push_front(key);
            }
        }
    }

    /// Makes the next scan read a range's timed rows, and its posts after the ID `posts_after`.
    fn rescan(&mut self, range: usize, posts_after: u64) {
        self.rewind(range, posts_after);
        self.lower(range, IMMEDIATE);
        self.lower(range, IMMEDIATE + 1);
    }

    fn rewind(&mut self, range: usize, id: u64) {
        if let Some(range) = self.ranges.get_mut(range) {
            range.cursor = range.cursor.min(id);
        }
    }

    /// Records that a hosted range has a row with this due time. Returns whether that is news.
    fn lower(&mut self, range: usize, due: u64) -> bool {
        let Some(range) = self.ranges.get_mut(range).filter(|range| range.is_hosted) else {
            return false;
        };
        // Only `IMMEDIATE` is zero.
        let Some(due) = NonZeroU64::new(due) else {
            return !std::mem::replace(&mut range.has_posts, true);
        };
        let is_earlier = range.due.is_none_or(|known| due < known);
        range.due = if is_earlier { Some(due) } else { range.due };
        is_earlier
    }

    fn range_of(&self, key: &str) -> usize {
        usize::from(slot_of(key) >> self.shift)
    }

    fn ranges_of(&self, shard: u16) -> Range<usize> {
        let first = usize::from(shard) * self.ranges_per_shard;
        first..first + self.ranges_per_shard
    }

    fn slots_of(&self, range: usize) -> RangeInclusive<u16> {
        let first = u16::try_from(range << self.shift).unwrap_or(u16::MAX);
        first..=first | !(u16::MAX << self.shift)
    }
}

/// Returns whether a wait of at most `limit` has ended. A deadline beyond the limit means that the
/// clock was set back.
fn has_passed(deadline: u64, now: u64, limit: u64) -> bool {
    deadline <= now || deadline > now + limit
}

/// The maximum number of ranges in a scan.
const MAX_RANGES: usize = 1_024;
/// The fewest rows to read per list: one to deliver, and one to learn the next due time.
const MIN_ROWS: usize = 2;
const MAX_ROWS: usize = 32;
/// The delay before an entity is woken again after a failure of the store or during a handoff.
const COOLDOWN_MS: u64 = 250;
/// The maximum number of queued entities, of suspects, and of cancelled tasks without a place.
const MAX_QUEUED: usize = 4_096;
/// How long a suspected message may keep the other suspects waiting.
pub(crate) const MAX_ISOLATION_MS: u64 = 30_000;
/// How long a host has to survive with its first shards before a suspected message runs.
const FIRST_ISOLATION_DELAY_MS: u64 = 10_000;

#[cfg(test)]
mod tests;
