//! Concurrency limit for admin queries, in total and per caller; see [`RequestQuota`].

use std::sync::Arc;

use parking_lot::Mutex;

use crate::deterministic::HashMap;

/// A pool of permits for the queries that are running or waiting.
///
/// A caller gets a permit only if the caller then holds no more permits than were free. The first
/// caller can therefore take half of the permits, the next caller half of the rest, and so on.
pub(super) struct RequestQuota {
    capacity: usize,
    /// The number of permits held by each caller.
    held: Mutex<HashMap<Arc<str>, usize>>,
}

/// The permits of a single query, which are released on drop.
pub(super) struct Permit {
    quota: Arc<RequestQuota>,
    caller: Arc<str>,
    count: usize,
}

impl RequestQuota {
    pub(super) fn new(capacity: usize) -> Arc<Self> {
        Arc::new(Self { capacity, held: Mutex::default() })
    }

    /// Acquires `count` permits for a query. Returns `None` if too few are free, or if the caller
    /// already holds too many.
    pub(super) fn try_acquire(self: &Arc<Self>, caller: &str, count: usize) -> Option<Permit> {
        let caller = Arc::from(caller);
        let mut held = self.held.lock();
        let free = self.capacity.saturating_sub(held.values().sum());
        let caller_count = held.get(&caller).map_or(count, |caller_count| caller_count + count);
        if caller_count > free {
            return None;
        }
        held.insert(Arc::clone(&caller), caller_count);
        drop(held);
        Some(Permit { quota: Arc::clone(self), caller, count })
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut held = self.quota.held.lock();
        let Some(caller_count) = held.get_mut(&self.caller) else { return };
        *caller_count -= self.count;
        if *caller_count == 0 {
            held.remove(&self.caller);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caller_leaves_permits_for_others_and_releases_on_drop() {
        let quota = RequestQuota::new(16);
        let acquire_all =
            |caller: &str| Vec::from_iter(std::iter::from_fn(|| quota.try_acquire(caller, 1)));
        let first = acquire_all("first");
        let second = acquire_all("second");
        let third = acquire_all("third");
        assert_eq!([first.len(), second.len(), third.len()], [8, 4, 2]);
        assert!(quota.try_acquire("fourth", 3).is_none());
        drop((first, third));
        assert_eq!(acquire_all("fourth").len(), 6);
        drop(second);
        assert!(quota.held.lock().is_empty());
    }
}
