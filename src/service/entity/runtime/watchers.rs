//! Death watch on entities: notifies watchers when an entity terminates.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::deterministic::HashMap;
use crate::node::ReplyTo;
use crate::node::clock::now;
use crate::sharding::pdu::EntityAnswer;

/// The watchers of the local entities of one kind.
#[derive(Debug, Default)]
pub(crate) struct Watchers {
    /// Whether any watchers exist. The flag avoids the lock, because few entities are ever watched.
    has_watchers: AtomicBool,
    /// The watchers of each key, each with the time at which its request expires. A watcher renews
    /// its request at that time.
    by_key: Mutex<ByKey>,
}

type ByKey = HashMap<Arc<str>, Vec<Watcher>>;
type Watcher = (Instant, ReplyTo);

impl Watchers {
    pub(crate) fn add(&self, key: Arc<str>, watcher: ReplyTo) {
        self.has_watchers.store(true, Ordering::Release);
        let now = now();
        let wait = watcher.wait().unwrap_or(RENEW_INTERVAL);
        let mut by_key = self.by_key.lock();
        let watchers = by_key.entry(key).or_default();
        watchers.retain(|(expires_at, _)| *expires_at > now);
        watchers.push((now + wait, watcher));
    }

    /// Notifies the watchers of an entity that the entity has terminated.
    pub(crate) fn notify_terminated(&self, key: &str) {
        self.notify(|by_key| by_key.remove(key).into_iter().collect());
    }

    /// Notifies the watchers of all entities whose key matches `is_match`.
    pub(crate) fn notify_matching(&self, is_match: impl Fn(&str) -> bool) {
        self.notify(|by_key| {
            let ended: Vec<_> = by_key.keys().filter(|key| is_match(key)).cloned().collect();
            ended.iter().filter_map(|key| by_key.remove(key)).collect()
        });
    }

    fn notify(&self, select: impl FnOnce(&mut ByKey) -> Vec<Vec<Watcher>>) {
        if self.has_watchers.load(Ordering::Acquire) {
            let mut by_key = self.by_key.lock();
            let selected = select(&mut by_key);
            self.has_watchers.store(!by_key.is_empty(), Ordering::Release);
            drop(by_key);
            for (_, watcher) in selected.into_iter().flatten() {
                watcher.reply_from_service(&EntityAnswer::Done);
            }
        }
    }
}

/// The interval at which a watcher renews its request.
pub(crate) const RENEW_INTERVAL: Duration = Duration::from_secs(30);
