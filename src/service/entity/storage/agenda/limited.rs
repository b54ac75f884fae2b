//! The places of limited tasks.
//!
//! The entity of a shared key only starts attempts, and lends a place to each of them. While the
//! key is at its limit, it stays busy without a place, so that the scans skip its backlog.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{Agenda, MAX_QUEUED, MAX_RANGES, Phase, Wakeup};
use crate::service::entity::storage::limit::is_shared_key;
use crate::store::pending::{DueScan, ScanRange};

/// The wait of a shared key that cannot start a further attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Hold {
    /// The time at which the key may be able to start an attempt, or `u64::MAX`.
    pub(crate) until: u64,
    /// Whether attempts are running. Such a key is also woken for new rows.
    pub(crate) has_attempts: bool,
    /// Whether the running attempt needs the key's permission to [isolate](Agenda::isolate).
    pub(crate) is_isolating: bool,
}

impl Agenda {
    /// Takes a place for an attempt of a woken key: first the key's own place, and then any free
    /// place for which no other entity is queued.
    pub(crate) fn lend_place(&mut self, key: &str) -> bool {
        let is_available = match self.busy.get(key).map(|busy| busy.phase) {
            // A cancellation wakes a key even if no place is free.
            Some(Phase::Running) => self.placed <= self.max_placed,
            Some(_) => self.free() > 0 && self.queued.is_empty(),
            None => false,
        };
        if is_available {
            if let Some(busy) = self.set_phase(key, Phase::Waiting) {
                busy.position = None;
            }
            self.placed += 1;
        }
        is_available
    }

    /// Frees the place of an attempt that has ended, and lets its key go on.
    pub(crate) fn return_place(&mut self, key: &Arc<str>) {
        self.placed -= 1;
        self.resume(key);
    }

    /// Makes a key read its rows again, after any delivery that is in progress.
    pub(crate) fn resume(&mut self, key: &Arc<str>) {
        match self.busy.get_mut(key) {
            Some(busy) if matches!(busy.phase, Phase::Limited(_)) => self.enqueue(key),
            Some(busy) => busy.was_skipped = true,
            None => self.rescan(self.range_of(key), 0),
        }
    }

    /// Wakes a shared key even if no place is free, after any delivery that is in progress.
    pub(crate) fn note_cancellation(&mut self, key: &Arc<str>) {
        if self.cancelling.len() < MAX_QUEUED {
            self.cancelling.insert(Arc::clone(key));
        } else {
            self.resume(key);
        }
    }

    /// Returns the scans that find the cancellations of the busy shared keys, which all other scans
    /// skip, and of the keys in `running`. A cancellation precedes the other timed rows.
    pub(crate) fn cancellation_scans(&self, running: &[Arc<str>]) -> Vec<DueScan> {
        let busy = self.busy.iter().filter(|(key, _)| is_shared_key(key));
        let running = running.iter().map(|key| self.range_of(key));
        let ranges = BTreeSet::from_iter(busy.map(|(_, busy)| busy.range).chain(running));
        let timed =
            |range| ScanRange { slots: self.slots_of(range), posts_after: None, reads_timed: true };
        let scan = |ranges: &[ScanRange]| DueScan {
            kind: Arc::clone(&self.kind),
            ranges: ranges.to_vec(),
            limit: CANCELLATIONS_PER_RANGE,
            except: Vec::new(),
            horizon: self.horizon,
        };
        Vec::from_iter(ranges.into_iter().map(timed)).chunks(MAX_RANGES).map(scan).collect()
    }

    /// Returns the keys that only wait for their rates, each with the end of its wait.
    #[cfg(feature = "testkit")]
    pub(crate) fn held_keys(&self) -> impl Iterator<Item = (&Arc<str>, u64)> {
        self.busy.iter().filter_map(|(key, busy)| match busy.phase {
            Phase::Limited(hold) if !hold.has_attempts => Some((key, hold.until)),
            _ => None,
        })
    }

    /// Wakes the keys that have cancellations. A key that is awake may have read its rows already,
    /// and is woken again afterwards.
    pub(super) fn wake_cancelling(&mut self) -> Vec<Wakeup> {
        let mut woken = Vec::new();
        for key in std::mem::take(&mut self.cancelling) {
            let wakeup = self.wake_cancelled(&key);
            let Some(busy) = self.busy.get_mut(&key) else { continue };
            if let Some(wakeup) = wakeup {
                (busy.was_refused, busy.was_skipped) = (true, false);
                woken.push(wakeup);
            } else {
                self.cancelling.insert(key);
            }
        }
        woken
    }

    pub(super) fn hold(&mut self, key: &Arc<str>, hold: Hold, now: u64) {
        if self.busy.get(key).is_some_and(|busy| busy.was_skipped) {
            self.enqueue(key);
        } else if self.limited.len() < MAX_LIMITED || hold.has_attempts {
            self.set_phase(key, Phase::Limited(hold));
        } else {
            self.fail(key, now);
        }
    }

    /// Queues the keys whose wait has ended. A clock that was set back ends all waits.
    pub(super) fn end_holds(&mut self, now: u64) {
        let was_set_back = now + CLOCK_JITTER_MS < std::mem::replace(&mut self.planned_at, now);
        let has_ended = |(until, _): &&(u64, _)| was_set_back || *until <= now;
        while let Some((_, key)) = self.limited.first().filter(has_ended).cloned() {
            self.enqueue(&key);
        }
    }

    /// Forgets the waiting keys in the ranges that are no longer hosted.
    pub(super) fn drop_foreign_holds(&mut self) {
        let is_foreign = |key: &&Arc<str>| {
            self.ranges.get(self.range_of(key)).is_none_or(|range| !range.is_hosted)
        };
        let keys = self.limited.iter().map(|(_, key)| key).filter(is_foreign);
        for key in Vec::from_iter(keys.cloned()) {
            self.remove(&key);
        }
    }
}

/// The number of keys that can wait for their rates. Further keys are polled, like failed entities.
const MAX_LIMITED: usize = 250_000;
/// The rows that a scan for cancellations reads per range. The next scan finds further keys.
const CANCELLATIONS_PER_RANGE: usize = 8;
/// The corrections of the clock that do not count as a step.
const CLOCK_JITTER_MS: u64 = 1_000;
