//! The timers of one actor, ordered by due time and found by name.

use std::collections::BTreeMap;
use std::mem;
use std::time::Instant;

use super::Timer;
use crate::deterministic::HashMap;

/// A priority queue of timers with distinct names. Timers with the same due time keep the order of
/// their insertion.
#[derive(Debug)]
pub(super) enum TimerQueue {
    /// A sorted list. It has no spare capacity and no index, because a node may have millions of
    /// queues with a single timer.
    Few(Box<[Timer]>),
    Many(Box<Indexed>),
}

/// Timers of which any one is replaced in logarithmic time.
#[derive(Debug, Default)]
pub(super) struct Indexed {
    by_position: BTreeMap<Position, Timer>,
    positions: HashMap<Box<str>, Position>,
    insertions: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    due: Instant,
    /// Orders the timers with the same due time.
    rank: i64,
}

impl Default for TimerQueue {
    fn default() -> Self {
        Self::Few(Box::default())
    }
}

impl TimerQueue {
    pub(super) fn len(&self) -> usize {
        match self {
            Self::Few(list) => list.len(),
            Self::Many(indexed) => indexed.by_position.len(),
        }
    }

    pub(super) fn contains(&self, name: &str) -> bool {
        match self {
            Self::Few(list) => list.iter().any(|timer| *timer.name == *name),
            Self::Many(indexed) => indexed.positions.contains_key(name),
        }
    }

    #[cfg(feature = "entities")]
    pub(super) fn iter(&self) -> impl Iterator<Item = &Timer> {
        let (few, many) = match self {
            Self::Few(list) => (Some(list.iter()), None),
            Self::Many(indexed) => (None, Some(indexed.by_position.values())),
        };
        few.into_iter().flatten().chain(many.into_iter().flatten())
    }

    pub(super) fn first(&self) -> Option<&Timer> {
        match self {
            Self::Few(list) => list.first(),
            Self::Many(indexed) => indexed.by_position.values().next(),
        }
    }

    /// Returns the first timer. Call [`reorder_first`](Self::reorder_first) after changing its due
    /// time.
    pub(super) fn first_mut(&mut self) -> Option<&mut Timer> {
        match self {
            Self::Few(list) => list.first_mut(),
            Self::Many(indexed) => indexed.by_position.values_mut().next(),
        }
    }

    /// Moves the first timer to its new due time, ahead of other timers with that time.
    pub(super) fn reorder_first(&mut self) {
        match self {
            Self::Few(list) => list.sort_by_key(|timer| timer.due),
            Self::Many(indexed) => {
                if let Some((_, timer)) = indexed.by_position.pop_first() {
                    let rank = -indexed.next_rank();
                    indexed.insert_with_rank(timer, rank);
                }
            }
        }
    }

    /// Inserts a timer, and removes the previous timer with its name.
    pub(super) fn insert(&mut self, timer: Timer) {
        match self {
            Self::Few(list) => edit(list, |timers| {
                timers.retain(|other| other.name != timer.name);
                insert_sorted(timers, timer);
            }),
            Self::Many(indexed) => indexed.insert(timer),
        }
        self.adapt();
    }

    pub(super) fn remove(&mut self, name: &str) {
        match self {
            Self::Few(list) => edit(list, |timers| timers.retain(|timer| *timer.name != *name)),
            Self::Many(indexed) => {
                if let Some(position) = indexed.positions.remove(name) {
                    indexed.by_position.remove(&position);
                }
            }
        }
        self.adapt();
    }

    /// Removes the first timer, and inserts the timer that `next` makes of it, if any.
    pub(super) fn replace_first(&mut self, next: impl FnOnce(Timer) -> Option<Timer>) {
        match self {
            Self::Few(list) if list.is_empty() => {}
            Self::Few(list) => edit(list, |timers| {
                if let Some(timer) = next(timers.remove(0)) {
                    insert_sorted(timers, timer);
                }
            }),
            Self::Many(indexed) => {
                if let Some(timer) = indexed.pop_first().and_then(next) {
                    indexed.insert(timer);
                }
            }
        }
        self.adapt();
    }

    /// Changes to the form that suits the number of timers.
    fn adapt(&mut self) {
        match self {
            Self::Few(list) if list.len() > MAX_FEW => {
                let mut indexed = Box::<Indexed>::default();
                for timer in mem::take(list) {
                    indexed.insert(timer);
                }
                *self = Self::Many(indexed);
            }
            Self::Many(indexed) if indexed.by_position.len() < MIN_MANY => {
                *self = Self::Few(mem::take(&mut indexed.by_position).into_values().collect());
            }
            Self::Few(_) | Self::Many(_) => {}
        }
    }
}

impl Indexed {
    fn next_rank(&mut self) -> i64 {
        self.insertions += 1;
        self.insertions
    }

    fn insert(&mut self, timer: Timer) {
        let rank = self.next_rank();
        self.insert_with_rank(timer, rank);
    }

    fn insert_with_rank(&mut self, timer: Timer, rank: i64) {
        let position = Position { due: timer.due, rank };
        if let Some(known) = self.positions.get_mut(&timer.name) {
            self.by_position.remove(&mem::replace(known, position));
        } else {
            self.positions.insert(timer.name.clone(), position);
        }
        self.by_position.insert(position, timer);
    }

    fn pop_first(&mut self) -> Option<Timer> {
        let (_, timer) = self.by_position.pop_first()?;
        self.positions.remove(&timer.name);
        Some(timer)
    }
}

fn edit(list: &mut Box<[Timer]>, edit: impl FnOnce(&mut Vec<Timer>)) {
    let mut timers = mem::take(list).into_vec();
    edit(&mut timers);
    *list = timers.into_boxed_slice();
}

fn insert_sorted(timers: &mut Vec<Timer>, timer: Timer) {
    timers.reserve_exact(1);
    timers.insert(timers.partition_point(|other| other.due <= timer.due), timer);
}

/// The most timers in a list. Searching a list of this length costs about as much as an index.
const MAX_FEW: usize = 64;
/// The fewest timers with an index. The distance to [`MAX_FEW`] keeps conversions rare.
const MIN_MANY: usize = 16;
