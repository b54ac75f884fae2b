//! Shows the progress of a long test on a terminal.

use std::io::{IsTerminal, Write, stderr};
use std::thread;
use std::time::{Duration, Instant};

/// Counts the seeds of a test, and prints the count every few seconds.
pub(super) struct Progress<W> {
    /// `None` if nobody is watching.
    output: Option<W>,
    total: u64,
    begun: u64,
    shown_at: Instant,
}

impl Progress<std::io::Stderr> {
    /// Writes to standard error directly, because the test harness would hold back `eprintln!`.
    pub(super) fn on_terminal(total: u64) -> Self {
        Self::new(Some(stderr()).filter(IsTerminal::is_terminal), total, Instant::now())
    }
}

impl<W: Write> Progress<W> {
    fn new(output: Option<W>, total: u64, now: Instant) -> Self {
        Self { output, total, begun: 0, shown_at: now }
    }

    /// Notes that the next seed begins.
    pub(super) fn next_seed(&mut self, now: Instant) {
        if let Some(output) = self.output.as_mut().filter(|_| now >= self.shown_at + INTERVAL) {
            let thread = thread::current();
            let test = thread.name().unwrap_or("a simulation");
            drop(writeln!(output, "{test}: {} of {} seeds have passed", self.begun, self.total));
            self.shown_at = now;
        }
        self.begun += 1;
    }
}

const INTERVAL: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn count_is_printed_once_per_interval() {
        let start = Instant::now();
        let mut progress = Progress::new(Some(Vec::new()), 200, start);
        for seed in 0..12 {
            progress.next_seed(start + Duration::from_secs(seed));
        }
        let text = String::from_utf8(progress.output.unwrap()).unwrap();
        let counts: Vec<_> = text.lines().filter_map(|line| line.rsplit(": ").next()).collect();
        assert_eq!(counts, ["5 of 200 seeds have passed", "10 of 200 seeds have passed"]);
    }
}
