//! Event trace of a simulated network: records frames and faults, so that runs can be compared.

use std::fmt::{self, Write};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::hash;

/// A trace that retains its first `limit` lines and only counts later lines.
#[derive(Debug)]
pub(super) struct NetworkTrace {
    start: Instant,
    limit: usize,
    lines: Mutex<TraceText>,
}

#[derive(Debug, Default)]
struct TraceText {
    text: String,
    count: usize,
    omitted: u64,
    /// The checksum of the omitted lines, so that long traces can be compared too.
    #[cfg(feature = "simulation")]
    omitted_digest: Digest,
}

impl NetworkTrace {
    pub(super) fn new(limit: usize) -> Self {
        Self { start: Instant::now(), limit, lines: Mutex::default() }
    }

    /// Appends a line, prefixed with the elapsed time in microseconds.
    pub(super) fn record(&self, event: fmt::Arguments<'_>) {
        let micros = self.elapsed().as_micros();
        let mut lines = self.lines.lock();
        if lines.count >= self.limit {
            lines.omitted += 1;
            // Adding to a digest cannot fail.
            #[cfg(feature = "simulation")]
            write!(lines.omitted_digest, "{micros} {event}").ok();
            return;
        }
        lines.count += 1;
        // Writing to a `String` cannot fail.
        writeln!(lines.text, "{micros} {event}").ok();
    }

    /// Returns the time since the trace was created.
    pub(super) fn elapsed(&self) -> Duration {
        self.start.elapsed()
    }

    /// Returns the last `count` retained lines.
    pub(super) fn tail(&self, count: usize) -> Vec<String> {
        let lines = self.lines.lock();
        let mut tail: Vec<_> = lines.text.lines().rev().take(count).map(str::to_owned).collect();
        tail.reverse();
        tail
    }

    /// Returns a checksum of all lines, including the omitted lines.
    #[cfg(feature = "simulation")]
    pub(super) fn checksum(&self) -> u64 {
        let lines = self.lines.lock();
        hash::add(lines.omitted_digest.0, lines.text.as_bytes())
    }

    /// Returns all retained lines, followed by the number of omitted lines if the limit was
    /// exceeded.
    pub(super) fn text(&self) -> String {
        let lines = self.lines.lock();
        let mut text = lines.text.clone();
        if lines.omitted > 0 {
            writeln!(text, "{} more", lines.omitted).ok();
        }
        text
    }
}

/// A running checksum of a frame, used to compare frames in traces.
#[derive(Debug, Clone, Copy)]
pub(super) struct Digest(u64);

impl Digest {
    pub(super) fn new() -> Self {
        Self(hash::EMPTY)
    }

    pub(super) fn add(&mut self, bytes: &[u8]) {
        self.0 = hash::add(self.0, bytes);
    }
}

impl Default for Digest {
    fn default() -> Self {
        Self::new()
    }
}

impl Write for Digest {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.add(text.as_bytes());
        Ok(())
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}
