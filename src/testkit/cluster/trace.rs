//! Event trace of a simulated cluster, for failure reports and for comparing runs.

use std::collections::VecDeque;
use std::fmt;
use std::time::Duration;

use crate::hash;

/// The most recent lines of a run's trace, and a digest of all lines.
#[derive(Debug, Clone)]
pub struct Trace {
    lines: VecDeque<String>,
    capacity: usize,
    digest: u64,
}

impl Trace {
    pub(super) fn new(capacity: usize) -> Self {
        Self { lines: VecDeque::new(), capacity, digest: hash::EMPTY }
    }

    /// Adds a line, unless the capacity is 0.
    pub(super) fn record(&mut self, now: Duration, message: fmt::Arguments<'_>) {
        if self.capacity == 0 {
            return;
        }
        if self.lines.len() == self.capacity {
            self.lines.pop_front();
        }
        let line = format!("{:>12.6} {message}", now.as_secs_f64());
        self.digest = hash::add(self.digest, line.as_bytes());
        self.lines.push_back(line);
    }

    /// Returns the most recent lines, oldest first.
    pub fn lines(&self) -> impl DoubleEndedIterator<Item = &str> {
        self.lines.iter().map(String::as_str)
    }

    /// Returns a digest of all lines ever written, including lines that are no longer retained.
    #[must_use]
    pub const fn digest(&self) -> u64 {
        self.digest
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::Trace;

    #[test]
    fn digest_covers_evicted_lines() {
        let digests = [["a", "c"], ["b", "c"]].map(|lines| {
            let mut trace = Trace::new(1);
            for line in &lines {
                trace.record(Duration::ZERO, format_args!("{line}"));
            }
            assert_eq!(trace.lines().collect::<Vec<_>>(), ["    0.000000 c"]);
            trace.digest()
        });
        assert_ne!(digests[0], digests[1]);
    }
}
