//! Rate limiting of log lines.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Limits the number of log lines per period, and counts the suppressed lines.
///
/// The `admit` methods return `None` if the line is suppressed. Otherwise they return the value of
/// the line's `held_back` field: the number of lines suppressed since the previous line, if any.
#[derive(Debug)]
pub(crate) struct Throttle {
    limit: u32,
    period: Duration,
    /// The period within which lines with the same key count as repeats.
    repeat_period: Duration,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    period_start: Option<Instant>,
    lines: u32,
    held_back: u64,
    /// The keys that were logged recently, oldest first.
    keys: Vec<Key>,
}

#[derive(Debug)]
struct Key {
    hash: u64,
    first_logged: Instant,
    lines: u32,
    held_back: u64,
}

impl Throttle {
    pub(crate) fn new(per_second: u32) -> Self {
        let period = Duration::from_secs(1);
        Self { limit: per_second, period, repeat_period: MINUTE, state: Mutex::default() }
    }

    /// Creates a throttle that admits one line per minute, or no lines if `per_second` is zero.
    pub(crate) fn each_minute(per_second: u32) -> Self {
        Self { period: MINUTE, ..Self::new(per_second.min(1)) }
    }

    /// Creates a throttle that suppresses only repeats: lines whose key was admitted within
    /// `repeat_period`.
    pub(crate) fn repeats_only(repeat_period: Duration) -> Self {
        Self { repeat_period, ..Self::new(u32::MAX) }
    }

    /// Admits a line, unless the limit for the period is reached.
    pub(crate) fn admit(&self) -> Option<Option<u64>> {
        self.admit_in(&mut self.state.lock(), Instant::now())
    }

    /// Admits a single line per repeat period for each key. Use this method for lines that a peer
    /// can provoke repeatedly.
    pub(crate) fn admit_once(&self, key: impl Hash) -> Option<Option<u64>> {
        self.admit_up_to(1, key)
    }

    /// Admits `max_lines` lines per repeat period for each key.
    pub(crate) fn admit_up_to(&self, max_lines: u32, key: impl Hash) -> Option<Option<u64>> {
        self.admit_key(max_lines, hash(key))
    }

    /// Returns the number of lines admitted for a key in the current repeat period.
    pub(super) fn lines_of(&self, key: impl Hash) -> u32 {
        let hash = hash(key);
        self.state.lock().keys.iter().find(|key| key.hash == hash).map_or(0, |key| key.lines)
    }

    /// Counts lines that the caller suppresses.
    pub(crate) fn hold_back(&self, lines: u64) {
        self.state.lock().held_back += lines;
    }

    /// Returns and resets the number of suppressed lines that have not been reported yet.
    pub(crate) fn take_held_back(&self) -> u64 {
        let mut state = self.state.lock();
        let repeats: u64 =
            state.keys.iter_mut().map(|key| std::mem::take(&mut key.held_back)).sum();
        repeats + std::mem::take(&mut state.held_back)
    }

    fn admit_key(&self, max_lines: u32, hash: u64) -> Option<Option<u64>> {
        let now = Instant::now();
        let mut state = self.state.lock();
        let mut key = Key { hash, first_logged: now, lines: 0, held_back: 0 };
        if let Some(index) = state.keys.iter().position(|key| key.hash == hash) {
            let existing = &mut state.keys[index];
            if now < existing.first_logged + self.repeat_period {
                if existing.lines >= max_lines {
                    existing.held_back += 1;
                    return None;
                }
                (key.first_logged, key.lines) = (existing.first_logged, existing.lines);
            }
            state.held_back += state.keys.remove(index).held_back;
        }
        let held_back = self.admit_in(&mut state, now)?;
        if state.keys.len() == MAX_KEYS {
            state.held_back += state.keys.remove(0).held_back;
        }
        state.keys.push(Key { lines: key.lines + 1, ..key });
        Some(held_back)
    }

    fn admit_in(&self, state: &mut State, now: Instant) -> Option<Option<u64>> {
        if state.period_start.is_none_or(|start| now >= start + self.period) {
            (state.period_start, state.lines) = (Some(now), 0);
        }
        if state.lines >= self.limit {
            state.held_back += 1;
            return None;
        }
        state.lines += 1;
        Some(Some(std::mem::take(&mut state.held_back)).filter(|held_back| *held_back > 0))
    }
}

fn hash(key: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    key.hash(&mut hasher);
    hasher.finish()
}

const MINUTE: Duration = Duration::from_secs(60);
/// The maximum number of tracked keys. With more keys, only the limit per period applies.
const MAX_KEYS: usize = 256;

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn repeated_key_logs_once_per_minute_without_using_shared_limit() {
        let throttle = Throttle::new(2);
        let lines = ["a", "a", "a", "b", "c"].map(|cause| throttle.admit_once(cause));
        assert_eq!(lines, [Some(None), None, None, Some(None), None]);
        tokio::time::advance(MINUTE / 2).await;
        assert_eq!(["a", "c"].map(|cause| throttle.admit_once(cause)), [None, Some(Some(1))]);
        tokio::time::advance(MINUTE / 2).await;
        assert_eq!(throttle.admit_once("a"), Some(Some(3)));
    }

    #[test]
    fn tracked_keys_are_bounded() {
        let throttle = Throttle::new(u32::MAX);
        assert!((0..1000).all(|cause| throttle.admit_once(cause.to_string()).is_some()));
        assert_eq!(throttle.state.lock().keys.len(), MAX_KEYS);
    }

    #[tokio::test(start_paused = true)]
    async fn lines_over_limit_are_suppressed_and_counted() {
        let throttle = Throttle::new(2);
        assert_eq!(
            [throttle.admit(), throttle.admit(), throttle.admit()],
            [Some(None), Some(None), None]
        );
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(throttle.admit(), Some(Some(1)));
    }

    #[tokio::test(start_paused = true)]
    async fn each_minute_admits_one_line_with_suppressed_count() {
        let throttle = Throttle::each_minute(10);
        let disabled = Throttle::each_minute(0);
        let mut lines = Vec::new();
        for _ in 0..121 {
            lines.extend(throttle.admit());
            assert_eq!(disabled.admit(), None);
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        assert_eq!(lines, [None, Some(59), Some(59)]);
    }
}
