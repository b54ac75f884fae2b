//! The tasks that wait for the upstreams to confirm their interests.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

/// The tasks are grouped by generation, so that a round wakes only the tasks that it concerns.
#[derive(Default)]
pub(super) struct Progress(Mutex<BTreeMap<u64, Arc<Notify>>>);

impl Progress {
    /// Waits until `check` returns a value. The check runs again at each notice for `generation`.
    pub(super) async fn wait_for<T>(
        &self,
        generation: u64,
        mut check: impl FnMut() -> Option<T>,
    ) -> T {
        if let Some(value) = check() {
            return value;
        }
        let group = Arc::clone(self.0.lock().entry(generation / GROUP_SIZE).or_default());
        loop {
            let notified = group.notified();
            match check() {
                Some(value) => return value,
                None => notified.await,
            }
        }
    }

    /// Wakes the tasks that wait for these generations. No lock may be held.
    pub(super) fn notify(&self, generations: RangeInclusive<u64>) {
        let mut groups = self.0.lock();
        groups.retain(|_, group| Arc::strong_count(group) > 1);
        let range = generations.start() / GROUP_SIZE..=generations.end() / GROUP_SIZE;
        let concerned = Vec::from_iter(groups.range(range).map(|(_, group)| Arc::clone(group)));
        drop(groups);
        for group in concerned {
            group.notify_waiters();
        }
    }

    pub(super) fn notify_all(&self) {
        self.notify(0..=u64::MAX);
    }
}

/// The number of consecutive generations whose tasks wake together.
const GROUP_SIZE: u64 = 256;
