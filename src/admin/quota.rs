//! Concurrency limit for admin queries, in total and per caller; see [`Turns`].

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;

/// A pool of permits for the queries that are running or waiting.
///
/// A caller gets a permit only if the caller then holds no more permits than were free. The first
/// caller can therefore take half of the permits, the next caller half of the rest, and so on.
pub(super) struct Turns {
    most: usize,
    /// The number of permits held by each caller.
    taken: Mutex<HashMap<Arc<str>, usize>>,
}

/// The permits of a single query, which are released on drop.
pub(super) struct Turn {
    turns: Arc<Turns>,
    by: Arc<str>,
    count: usize,
}

impl Turns {
    pub(super) fn new(most: usize) -> Arc<Self> {
        Arc::new(Self { most, taken: Mutex::default() })
    }

    /// Acquires `count` permits for a query. Returns `None` if too few are free, or if the caller
    /// already holds too many.
    pub(super) fn take(self: &Arc<Self>, by: &str, count: usize) -> Option<Turn> {
        let by = Arc::from(by);
        let mut taken = self.taken.lock();
        let free = self.most.saturating_sub(taken.values().sum());
        let own = taken.get(&by).map_or(count, |own| own + count);
        if own > free {
            return None;
        }
        taken.insert(Arc::clone(&by), own);
        drop(taken);
        Some(Turn { turns: Arc::clone(self), by, count })
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let mut taken = self.turns.taken.lock();
        let Some(own) = taken.get_mut(&self.by) else { return };
        *own -= self.count;
        if *own == 0 {
            taken.remove(&self.by);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_asker_leaves_turns_to_others_and_gives_his_back() {
        let turns = Turns::new(16);
        let all_of = |by: &str| Vec::from_iter(std::iter::from_fn(|| turns.take(by, 1)));
        let (first, second, third) = (all_of("first"), all_of("second"), all_of("third"));
        assert_eq!([first.len(), second.len(), third.len()], [8, 4, 2]);
        assert!(turns.take("fourth", 3).is_none());
        drop((first, third));
        assert_eq!(all_of("fourth").len(), 6);
        drop(second);
        assert!(turns.taken.lock().is_empty());
    }
}
