//! The limit of log lines, which says how many were held back.

use std::hash::{DefaultHasher, Hasher};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::node::clock::now;

/// Lets a number of log lines through in each span of time, a second for most, and counts the rest.
#[derive(Debug)]
pub(crate) struct LogLimit {
    most: u32,
    span: Duration,
    window: Mutex<Window>,
}

#[derive(Debug)]
struct Window {
    since: Option<Instant>,
    lines: u32,
    held_back: u64,
    /// What has had a line lately, the oldest first.
    causes: Vec<Cause>,
}

#[derive(Debug)]
struct Cause {
    hash: u64,
    logged: Instant,
    repeats: u64,
}

impl LogLimit {
    pub(crate) fn new(per_second: u32) -> Self {
        Self::within(Duration::from_secs(1), per_second)
    }

    /// Lets one line through each minute, for what goes on for as long as its cause; none if a
    /// second has none.
    pub(crate) fn each_minute(per_second: u32) -> Self {
        Self::within(MINUTE, per_second.min(1))
    }

    fn within(span: Duration, most: u32) -> Self {
        let window = Window { since: None, lines: 0, held_back: 0, causes: Vec::new() };
        Self { most, span, window: Mutex::new(window) }
    }

    /// Counts lines that are left out for another reason.
    pub(crate) fn hold_back(&self, lines: u64) {
        self.window.lock().held_back += lines;
    }

    /// Returns how many were held back, which the next line then does not say.
    pub(crate) fn take_held_back(&self) -> u64 {
        std::mem::take(&mut self.window.lock().held_back)
    }

    /// Returns how many lines were held back since the last one, for this one to say: nothing if it
    /// was none. The outer `None` means that this one is held back too.
    pub(crate) fn admit(&self) -> Option<Option<u64>> {
        self.admit_in(&mut self.window.lock(), now())
    }

    /// The same for what a peer may cause again and again: one line a minute for each cause.
    pub(crate) fn admit_once(&self, cause: &str) -> Option<Option<u64>> {
        let mut hasher = DefaultHasher::new();
        hasher.write(cause.as_bytes());
        let (hash, now, mut window) = (hasher.finish(), now(), self.window.lock());
        if let Some(place) = window.causes.iter().position(|it| it.hash == hash) {
            if now < window.causes[place].logged + MINUTE {
                window.causes[place].repeats += 1;
                return None;
            }
            window.held_back += window.causes.remove(place).repeats;
        }
        let held_back = self.admit_in(&mut window, now)?;
        if window.causes.len() == MOST_CAUSES {
            window.held_back += window.causes.remove(0).repeats;
        }
        window.causes.push(Cause { hash, logged: now, repeats: 0 });
        Some(held_back)
    }

    fn admit_in(&self, window: &mut Window, now: Instant) -> Option<Option<u64>> {
        let is_new = window.since.is_none_or(|since| now >= since + self.span);
        if is_new {
            (window.since, window.lines) = (Some(now), 0);
        }
        if window.lines >= self.most {
            window.held_back += 1;
            return None;
        }
        window.lines += 1;
        Some(Some(std::mem::take(&mut window.held_back)).filter(|held_back| *held_back > 0))
    }
}

const MINUTE: Duration = Duration::from_secs(60);
/// Causes that are remembered. With more of them, the limit of each second is left.
const MOST_CAUSES: usize = 256;

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_cause_has_a_line_a_minute_and_takes_no_room_from_others() {
        let limit = LogLimit::new(2);
        let lines = ["a", "a", "a", "b", "c"].map(|cause| limit.admit_once(cause));
        assert_eq!(lines, [Some(None), None, None, Some(None), None]);
        tokio::time::advance(MINUTE / 2).await;
        assert_eq!(["a", "c"].map(|cause| limit.admit_once(cause)), [None, Some(Some(1))]);
        tokio::time::advance(MINUTE / 2).await;
        assert_eq!(limit.admit_once("a"), Some(Some(3)));
    }

    #[test]
    fn ever_more_causes_take_no_more_memory() {
        let limit = LogLimit::new(u32::MAX);
        assert!((0..1000).all(|cause| limit.admit_once(&cause.to_string()).is_some()));
        assert_eq!(limit.window.lock().causes.len(), MOST_CAUSES);
    }

    #[tokio::test(start_paused = true)]
    async fn log_lines_are_limited_and_the_rest_is_counted() {
        let limit = LogLimit::new(2);
        assert_eq!([limit.admit(), limit.admit(), limit.admit()], [Some(None), Some(None), None]);
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(limit.admit(), Some(Some(1)));
    }

    #[tokio::test(start_paused = true)]
    async fn what_goes_on_is_a_line_a_minute_with_its_count() {
        let (limit, none) = (LogLimit::each_minute(10), LogLimit::each_minute(0));
        let mut lines = Vec::new();
        for _ in 0..121 {
            lines.extend(limit.admit());
            assert_eq!(none.admit(), None);
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        assert_eq!(lines, [None, Some(59), Some(59)]);
    }
}
