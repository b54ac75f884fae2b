//! The limit of log lines, which says how many were held back.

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
}

impl LogLimit {
    pub(crate) fn new(per_second: u32) -> Self {
        Self::within(Duration::from_secs(1), per_second)
    }

    /// Lets one line through each minute, for what goes on for as long as its cause; none if a
    /// second has none.
    pub(crate) fn each_minute(per_second: u32) -> Self {
        Self::within(Duration::from_secs(60), per_second.min(1))
    }

    fn within(span: Duration, most: u32) -> Self {
        let window = Window { since: None, lines: 0, held_back: 0 };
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
        let now = now();
        let mut window = self.window.lock();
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

#[cfg(test)]
mod tests {
    use super::*;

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
