//! The dispatcher's agenda: which parts of the store to scan for due messages, and which entities
//! to wake. This is a state machine without I/O.
//!
//! The keys of a kind are divided into *ranges*: the store's 1,024 buckets, or the shards if those
//! are smaller. The agenda remembers only the earliest due time of each range, so its size does not
//! depend on the number of stored messages.
//!
//! A scan clears the due times of its ranges when it begins, and everything that is learned later
//! only lowers them. A hint that arrives during a scan is therefore never lost.

use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use crate::deterministic::{HashMap, HashSet};
use crate::store::pending::{BUCKET_SHIFT, DueKey, IMMEDIATE};
use crate::store::slot_of;

/// The due times of a host's ranges, and the entities that are handling stored messages.
#[derive(Debug)]
pub(super) struct Agenda {
    ranges: Vec<RangeState>,
    ranges_per_shard: usize,
    /// The number of slot bits below the range.
    shift: u32,
    /// The range at which the next scan begins, for round-robin fairness.
    cursor: usize,
    busy: HashMap<Arc<str>, Busy>,
    max_busy: usize,
}

#[derive(Debug, Clone, Copy, Default)]
struct RangeState {
    is_hosted: bool,
    /// Whether `due` may be outdated, so that the range must be scanned.
    is_stale: bool,
    due: Option<u64>,
}

/// An entity that has been woken.
#[derive(Debug)]
struct Busy {
    range: usize,
    /// Whether a scan has skipped the entity's rows. Those rows may be newer than the entity's own
    /// read, so the range must be scanned again afterwards.
    was_skipped: bool,
    /// After a failed delivery, the time until which the entity is not woken again.
    retry_at: Option<u64>,
}

/// A scan that the agenda has requested.
#[derive(Debug)]
pub(super) struct Scan {
    pub(super) ranges: Vec<RangeInclusive<u16>>,
    /// The number of rows to read from each of the two lists of a range.
    pub(super) limit: usize,
    pub(super) except: Vec<Arc<str>>,
}

impl Agenda {
    pub(super) fn new(shard_count: u16, max_busy: usize) -> Self {
        let shift = BUCKET_SHIFT.min(u16::BITS - shard_count.trailing_zeros());
        let count = 1 << (u16::BITS - shift);
        Self {
            ranges: vec![RangeState::default(); count],
            ranges_per_shard: count / usize::from(shard_count),
            shift,
            cursor: 0,
            busy: HashMap::default(),
            max_busy,
        }
    }

    pub(super) fn set_hosted(&mut self, shard: u16, is_hosted: bool) {
        let ranges = self.ranges_of(shard);
        let state = RangeState { is_hosted, is_stale: is_hosted, due: None };
        self.ranges.get_mut(ranges).unwrap_or_default().fill(state);
    }

    /// Makes the next scans cover every hosted range, in case hints were lost.
    pub(super) fn refresh(&mut self) {
        self.ranges.iter_mut().for_each(|range| range.is_stale = range.is_hosted);
    }

    /// Records the due time of a row in `slot`. Returns whether the range is now due earlier.
    pub(super) fn hint(&mut self, slot: u16, due: u64) -> bool {
        self.lower(usize::from(slot >> self.shift), due)
    }

    /// Returns the scan to run now, if any.
    pub(super) fn plan(&mut self, now: u64) -> Option<Scan> {
        self.end_cooldowns(now);
        let free = self.max_busy.saturating_sub(self.busy.len());
        let mut due_budget = free.div_ceil(2).min(MAX_RANGES);
        let mut selected = Vec::new();
        let count = self.ranges.len();
        for index in (self.cursor..count).chain(0..self.cursor) {
            let range = &mut self.ranges[index];
            let is_due = due_budget > 0 && range.due.is_some_and(|due| due <= now);
            if (is_due || range.is_stale) && selected.len() < MAX_RANGES {
                due_budget -= usize::from(is_due);
                (range.is_stale, range.due) = (false, None);
                selected.push(index);
            }
        }
        self.cursor = (selected.last()? + 1) % count;
        let is_selected: HashSet<_> = selected.iter().collect();
        self.busy
            .values_mut()
            .for_each(|busy| busy.was_skipped |= is_selected.contains(&busy.range));
        Some(Scan {
            limit: (free / selected.len()).clamp(MIN_ROWS, MAX_ROWS),
            ranges: selected.iter().map(|index| self.slots_of(*index)).collect(),
            except: self.busy.keys().cloned().collect(),
        })
    }

    /// Takes the result of a scan, and returns the entities to wake. Each of them must later be
    /// passed to [`finish`](Self::finish) or [`fail`](Self::fail).
    pub(super) fn complete(&mut self, scan: &Scan, found: Vec<DueKey>, now: u64) -> Vec<Arc<str>> {
        let mut woken = Vec::new();
        let mut counts = HashMap::<(usize, bool), usize>::default();
        for DueKey { key, due } in found {
            let range = usize::from(slot_of(&key) >> self.shift);
            let count = counts.entry((range, due == IMMEDIATE)).or_default();
            *count += 1;
            let may_have_more = *count == scan.limit;
            let is_hosted = self.ranges.get(range).is_some_and(|range| range.is_hosted);
            let may_wake = is_hosted && due <= now && self.busy.len() < self.max_busy;
            if may_wake && !self.busy.contains_key(&key) {
                self.busy
                    .insert(Arc::clone(&key), Busy { range, was_skipped: false, retry_at: None });
                woken.push(Arc::clone(&key));
            }
            // A woken entity reports its own next due time.
            if may_have_more || !self.busy.contains_key(&key) {
                self.lower(range, due);
            }
        }
        woken
    }

    /// Records that an entity has handled its messages, and that its next row is due at `next_due`.
    pub(super) fn finish(&mut self, key: &str, next_due: Option<u64>) {
        let Some(busy) = self.busy.remove(key) else { return };
        if let Some(due) = busy.was_skipped.then_some(IMMEDIATE).or(next_due) {
            self.lower(busy.range, due);
        }
    }

    /// Records that an entity could not handle its messages. The entity keeps its place among the
    /// busy entities for a while, which limits the rate of retries.
    pub(super) fn fail(&mut self, key: &str, now: u64) {
        if let Some(busy) = self.busy.get_mut(key) {
            busy.retry_at = Some(now + COOLDOWN_MS);
        }
    }

    /// Returns the time at which [`plan`](Self::plan) will have work without further input.
    pub(super) fn next_wakeup(&self) -> Option<u64> {
        let has_capacity = self.busy.len() < self.max_busy;
        let due = self.ranges.iter().filter_map(|range| range.due).filter(|_| has_capacity);
        due.chain(self.busy.values().filter_map(|busy| busy.retry_at)).min()
    }

    fn end_cooldowns(&mut self, now: u64) {
        // A retry time beyond the cooldown means that the clock was set back.
        let has_ended = |retry_at: u64| retry_at <= now || retry_at > now + COOLDOWN_MS;
        let ended = self.busy.iter().filter(|(_, busy)| busy.retry_at.is_some_and(has_ended));
        for key in Vec::from_iter(ended.map(|(key, _)| Arc::clone(key))) {
            self.finish(&key, Some(IMMEDIATE));
        }
    }

    /// Moves the due time of a hosted range to `due` if `due` is earlier. Returns whether it moved.
    fn lower(&mut self, range: usize, due: u64) -> bool {
        let range = self.ranges.get_mut(range).filter(|range| range.is_hosted);
        let range = range.filter(|range| range.due.is_none_or(|known| due < known));
        range.map(|range| range.due = Some(due)).is_some()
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

/// The maximum number of ranges in a scan.
const MAX_RANGES: usize = 1_024;
/// The fewest rows to read per list: one to deliver, and one to learn the next due time.
const MIN_ROWS: usize = 2;
const MAX_ROWS: usize = 32;
/// The delay before an entity is woken again after a failure of the store or during a handoff.
const COOLDOWN_MS: u64 = 250;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::entity::shard_of;

    /// Returns an agenda that hosts all shards, and has scanned them once.
    fn agenda(max_busy: usize) -> Agenda {
        let mut agenda = Agenda::new(16, max_busy);
        (0..16).for_each(|shard| agenda.set_hosted(shard, true));
        assert_eq!(agenda.plan(0).map(|scan| scan.ranges.len()), Some(1_024));
        assert!(agenda.plan(0).is_none());
        agenda
    }

    fn rows(rows: &[(&str, u64)]) -> Vec<DueKey> {
        rows.iter().map(|(key, due)| DueKey { key: (*key).into(), due: *due }).collect()
    }

    #[test]
    fn scan_covers_exactly_the_slots_of_a_hosted_shard() {
        for shard_count in [16, 1_024, 16_384] {
            let mut agenda = Agenda::new(shard_count, 256);
            agenda.set_hosted(shard_of("ada", shard_count), true);
            let scan = agenda.plan(0).unwrap();
            let slots: usize = scan.ranges.iter().map(ExactSizeIterator::len).sum();
            assert_eq!(slots, 65_536 / usize::from(shard_count));
            assert!(scan.ranges.iter().any(|slots| slots.contains(&slot_of("ada"))));
            assert!(!agenda.hint(!slot_of("ada"), 5), "the other shards are not hosted");
        }
    }

    #[test]
    fn entity_is_woken_when_due_and_reports_its_next_row() {
        let mut agenda = agenda(256);
        agenda.hint(slot_of("ada"), 100);
        assert!(agenda.plan(99).is_none());
        let scan = agenda.plan(100).unwrap();
        let woken = agenda.complete(&scan, rows(&[("ada", 100), ("ada", 300)]), 100);
        assert_eq!((woken, agenda.next_wakeup()), (vec!["ada".into()], None));
        agenda.finish("ada", Some(300));
        assert_eq!(agenda.next_wakeup(), Some(300));
    }

    #[test]
    fn row_that_arrives_while_its_entity_is_busy_is_found_afterwards() {
        let mut agenda = agenda(256);
        agenda.hint(slot_of("ada"), 0);
        let scan = agenda.plan(1).unwrap();
        agenda.complete(&scan, rows(&[("ada", 0)]), 1);
        agenda.hint(slot_of("ada"), 0);
        let scan = agenda.plan(2).unwrap();
        assert_eq!(scan.except, ["ada".into()]);
        agenda.complete(&scan, Vec::new(), 2);
        assert!(agenda.plan(3).is_none());
        agenda.finish("ada", None);
        assert!(agenda.plan(4).is_some_and(|scan| scan.except.is_empty()));
    }

    #[test]
    fn busy_entities_are_limited_and_the_rest_waits() {
        let mut agenda = agenda(2);
        agenda.refresh();
        let scan = agenda.plan(9).unwrap();
        assert_eq!(agenda.complete(&scan, rows(&[("a", 1), ("b", 1), ("c", 1)]), 9).len(), 2);
        assert!(agenda.plan(9).is_none() && agenda.next_wakeup().is_none());
        agenda.finish("a", None);
        assert!(agenda.plan(9).unwrap().ranges[0].contains(&slot_of("c")));
    }

    #[test]
    fn failed_entity_is_not_woken_again_before_its_cooldown() {
        let mut agenda = agenda(256);
        agenda.hint(slot_of("ada"), 0);
        let scan = agenda.plan(1_000).unwrap();
        agenda.complete(&scan, rows(&[("ada", 0)]), 1_000);
        agenda.fail("ada", 1_000);
        assert_eq!(agenda.next_wakeup(), Some(1_000 + COOLDOWN_MS));
        assert!(agenda.plan(1_001).is_none());
        assert!(agenda.plan(1_000 + COOLDOWN_MS).is_some_and(|scan| scan.except.is_empty()));
    }
}
