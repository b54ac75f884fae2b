//! Hot keys: finds the entities that receive more messages than they can handle, for operators.
//!
//! A shard notes an entity when its queue becomes long, so that no search passes the idle entities.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::shard::Shard;
use crate::diagnostic::Code;
use crate::event::OneLine;
use crate::node::clock::now;
use crate::service::entity::error::report;
use crate::service::entity::ids::shard_of;
use crate::service::entity::runtime::EntityRuntime;

/// The entities of one kind that have been reported as overloaded.
#[derive(Default)]
pub(crate) struct HotKeys {
    /// At most [`MAX_KEYS`].
    reported: Mutex<Vec<HotKey>>,
    sampled_at: Mutex<Option<Instant>>,
}

struct HotKey {
    key: Arc<str>,
    refused: u64,
    reported_at: Option<Instant>,
}

/// The development of a long queue.
#[derive(Default)]
pub(crate) struct Trend {
    length: usize,
    /// The number of consecutive samples in which the queue has grown.
    rises: u32,
}

/// An entity with a long queue, or with recent refusals.
#[cfg(feature = "admin")]
pub(crate) struct BusyKey {
    pub(crate) key: Arc<str>,
    pub(crate) queued: usize,
    pub(crate) refused: u64,
}

impl EntityRuntime {
    /// Reports an entity that has refused this many further messages, or whose queue keeps growing.
    /// The caller must not hold the lock of a shard.
    #[cold]
    pub(crate) fn report_overload(&self, key: &str, refused: u64) {
        let Some(refused) = self.hot_keys.record(key, refused) else { return };
        let Some(core) = self.core.upgrade() else { return };
        let message = format!("`{}` receives more messages than it can handle", OneLine(key));
        let detail = format!("queued messages: {}; refused: {refused}", self.queue_length(key));
        report(&core, &self.kind, Code::EntityOverloaded, &message, detail);
    }

    /// Samples the long queues if that is due, and reports those that keep growing.
    pub(crate) fn sample_queues(&self) {
        let mut sampled_at = self.hot_keys.sampled_at.lock();
        if self.is_idle() || sampled_at.is_some_and(|at| now() < at + SAMPLE_INTERVAL) {
            return;
        }
        *sampled_at = Some(now());
        drop(sampled_at);
        for shard in 0..self.shard_count() {
            let growing = self.lock_used_shard(shard).as_deref_mut().map(Shard::sample_queues);
            for key in growing.into_iter().flatten() {
                self.report_overload(&key, 0);
            }
        }
    }

    /// Returns the entities with the longest queues, and then those with the most refusals.
    #[cfg(feature = "admin")]
    pub(crate) fn busiest_keys(&self) -> Vec<BusyKey> {
        let mut refusals = std::collections::BTreeMap::new();
        for shard in 0..self.shard_count() {
            let guard = self.lock_used_shard(shard);
            let keys = guard.iter().flat_map(|local| local.long_queues.keys());
            refusals.extend(keys.map(|key| (Arc::clone(key), 0)));
        }
        let reported = self.hot_keys.reported.lock();
        let current = reported.iter().filter(|hot| !hot.has_expired());
        refusals.extend(current.map(|hot| (Arc::clone(&hot.key), hot.refused)));
        drop(reported);
        let describe = |(key, refused): (Arc<str>, u64)| BusyKey {
            queued: self.queue_length(&key),
            key,
            refused,
        };
        let mut keys = Vec::from_iter(refusals.into_iter().map(describe));
        keys.retain(|busy| busy.queued > 0 || busy.refused > 0);
        keys.sort_by_key(|busy| std::cmp::Reverse((busy.queued, busy.refused)));
        keys.truncate(MAX_KEYS);
        keys
    }

    fn queue_length(&self, key: &str) -> usize {
        let mut guard = self.lock_used_shard(shard_of(key, self.shard_count()));
        guard.as_mut().and_then(|local| local.queue(key)).map_or(0, |(queue, _)| queue.len())
    }
}

impl HotKeys {
    /// Adds to the refusals of a key. Returns their total if a report is due.
    fn record(&self, key: &str, refused: u64) -> Option<u64> {
        let mut reported = self.reported.lock();
        reported.retain(|hot| !hot.has_expired());
        if reported.len() < MAX_KEYS && reported.iter().all(|hot| *hot.key != *key) {
            reported.push(HotKey { key: key.into(), refused: 0, reported_at: None });
        }
        let hot = reported.iter_mut().find(|hot| *hot.key == *key)?;
        hot.refused += refused;
        if hot.reported_at.is_some_and(|at| now() < at + REPORT_INTERVAL) {
            return None;
        }
        hot.reported_at = Some(now());
        Some(hot.refused)
    }
}

impl HotKey {
    fn has_expired(&self) -> bool {
        self.reported_at.is_some_and(|at| now() >= at + RETENTION)
    }
}

impl Shard {
    /// Forgets the queues that are short again, and returns the keys of those that keep growing.
    fn sample_queues(&mut self) -> Vec<Arc<str>> {
        let mut growing = Vec::new();
        self.long_queues.retain(|key, trend| {
            let active = self.rows.get_mut(key).and_then(|row| row.active());
            let length = active.map_or(0, |active| active.queue.len());
            let rises = if length > trend.length { trend.rises.saturating_add(1) } else { 0 };
            *trend = Trend { length, rises };
            growing.extend((rises > MAX_RISES).then(|| Arc::clone(key)));
            length >= LONG_QUEUE
        });
        growing
    }
}

/// The number of messages from which a queue is sampled.
pub(crate) const LONG_QUEUE: usize = 8;
/// The number of keys per kind that diagnostics and reports name.
const MAX_KEYS: usize = 5;
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// The first sample is a rise from zero, so one more rise than this takes 30 s.
const MAX_RISES: u32 = 6;
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// For how long a key stays after its last report, which is as long as its diagnostic.
const RETENTION: Duration = Duration::from_secs(60);
