//! Delivery statistics on the receiver: message count, losses, duplicates, reordering and timing.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use crate::measure;

/// The delivery counters of a run.
///
/// A single actor writes the counters, so plain atomic loads and stores suffice. Another thread
/// reads the counters.
pub struct Arrivals {
    epoch: Instant,
    /// A bit for each sequence number, set on arrival.
    seen: Box<[AtomicU64]>,
    expected: AtomicU64,
    arrived: AtomicU64,
    duplicates: AtomicU64,
    reordered: AtomicU64,
    steps_back: AtomicU64,
    /// The highest sequence number received, plus 1.
    next: AtomicU64,
    /// The most recently received sequence number.
    previous: AtomicU64,
    /// The arrival time of the first note, in nanoseconds since `epoch`.
    first: AtomicU64,
    /// The most recent clock sample (`last`), and the arrival count at the time
    /// (`arrived_by_last`).
    last: AtomicU64,
    arrived_by_last: AtomicU64,
    /// The CPU time of this process at the start of the run, in nanoseconds.
    cpu: AtomicU64,
}

impl Arrivals {
    /// Creates counters for sequence numbers below `sequence_limit`.
    pub(crate) fn new(sequence_limit: u64) -> Self {
        let words = usize::try_from(sequence_limit / 64 + 1).unwrap_or(usize::MAX);
        let zero = AtomicU64::default;
        Self {
            epoch: Instant::now(),
            seen: std::iter::repeat_with(zero).take(words).collect(),
            expected: zero(),
            arrived: zero(),
            duplicates: zero(),
            reordered: zero(),
            steps_back: zero(),
            next: zero(),
            previous: zero(),
            first: zero(),
            last: zero(),
            arrived_by_last: zero(),
            cpu: zero(),
        }
    }

    /// Records the arrival of the note with the given sequence number.
    pub fn count(&self, sequence: u64) {
        let arrived = increment(&self.arrived);
        if arrived == 1 {
            self.first.store(self.now(), Relaxed);
        }
        // Reading the clock for every note would cost more than the counting.
        if arrived % CLOCK_SAMPLE_INTERVAL == 1 || arrived == self.expected.load(Relaxed) {
            self.last.store(self.now(), Relaxed);
            self.arrived_by_last.store(arrived, Relaxed);
        }
        if self.mark_seen(sequence) {
            increment(&self.duplicates);
        } else if sequence < self.next.load(Relaxed) {
            increment(&self.reordered);
            if sequence < self.previous.load(Relaxed) {
                increment(&self.steps_back);
            }
        } else {
            self.next.store(sequence + 1, Relaxed);
        }
        self.previous.store(sequence, Relaxed);
    }

    /// Resets the counters for a run of `expected` notes.
    pub(crate) fn begin(&self, expected: u64) {
        for word in &self.seen {
            word.store(0, Relaxed);
        }
        let counts = [&self.arrived, &self.duplicates, &self.reordered, &self.steps_back];
        let positions =
            [&self.next, &self.previous, &self.first, &self.last, &self.arrived_by_last];
        for count in counts.into_iter().chain(positions) {
            count.store(0, Relaxed);
        }
        self.expected.store(expected, Relaxed);
        self.cpu.store(measure::cpu(), Relaxed);
    }

    /// Waits until all notes have arrived or a timeout expires, and returns the results.
    pub(crate) fn report(&self) -> Report {
        let expected = self.expected.load(Relaxed);
        let started = Instant::now();
        let mut last_change = Instant::now();
        let mut last_count = 0;
        loop {
            let arrived = self.arrived.load(Relaxed);
            if arrived != last_count {
                last_change = Instant::now();
                last_count = arrived;
            }
            if arrived >= expected
                || last_change.elapsed() > IDLE_TIMEOUT
                || started.elapsed() > DRAIN_TIMEOUT
            {
                break;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        self.snapshot(expected)
    }

    fn snapshot(&self, expected: u64) -> Report {
        let arrived = self.arrived.load(Relaxed);
        let duplicates = self.duplicates.load(Relaxed);
        Report {
            arrived,
            lost: (expected + duplicates).saturating_sub(arrived),
            reordered: self.reordered.load(Relaxed),
            steps_back: self.steps_back.load(Relaxed),
            duplicates,
            timed: self.arrived_by_last.load(Relaxed).saturating_sub(1),
            nanos: self.last.load(Relaxed) - self.first.load(Relaxed),
            cpu: measure::cpu() - self.cpu.load(Relaxed),
        }
    }

    /// Marks a sequence number as received, and returns whether the number is a duplicate.
    fn mark_seen(&self, sequence: u64) -> bool {
        let index = usize::try_from(sequence / 64).unwrap_or(usize::MAX);
        // A number outside the bitmap was never sent, and counts as a duplicate.
        let Some(word) = self.seen.get(index) else { return true };
        let bits = word.load(Relaxed);
        let bit = 1 << (sequence % 64);
        word.store(bits | bit, Relaxed);
        bits & bit != 0
    }

    fn now(&self) -> u64 {
        u64::try_from(self.epoch.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }
}

/// The receiver's results for a run.
#[derive(Debug, PartialEq)]
pub(crate) struct Report {
    /// The number of notes received, including duplicates.
    pub(crate) arrived: u64,
    /// The number of notes that never arrived.
    pub(crate) lost: u64,
    /// The number of notes received after a note with a higher sequence number, as RFC 4737 counts
    /// reordered packets.
    pub(crate) reordered: u64,
    /// The number of reordered notes with a lower sequence number than the immediately preceding
    /// note.
    pub(crate) steps_back: u64,
    /// The number of duplicates.
    pub(crate) duplicates: u64,
    /// The number of notes received within `nanos`, excluding the first note.
    pub(crate) timed: u64,
    /// The time from the first note to the last, in nanoseconds.
    pub(crate) nanos: u64,
    /// The CPU time of the receiving process, in nanoseconds.
    pub(crate) cpu: u64,
}

/// Increments a counter that has a single writer, avoiding the cost of an atomic read-modify-write.
fn increment(count: &AtomicU64) -> u64 {
    let incremented = count.load(Relaxed) + 1;
    count.store(incremented, Relaxed);
    incremented
}

/// The number of notes per clock sample.
const CLOCK_SAMPLE_INTERVAL: u64 = 64;
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The time without any arrival after which the missing notes count as lost.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// The time after the last tell at which the missing notes count as lost, even if notes are still
/// arriving.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;

    fn report_for(sequences: &[u64], expected: u64) -> Report {
        let arrivals = Arrivals::new(100);
        arrivals.begin(expected);
        for &sequence in sequences {
            arrivals.count(sequence);
        }
        arrivals.snapshot(expected)
    }

    #[test]
    fn ordered_notes_are_neither_lost_nor_reordered() {
        let report = report_for(&[0, 1, 2, 3], 4);
        assert_eq!(
            (report.arrived, report.lost, report.reordered, report.duplicates),
            (4, 0, 0, 0)
        );
        assert_eq!(report.timed, 3);
    }

    #[test]
    fn gap_counts_as_loss_but_not_as_reordering() {
        let report = report_for(&[0, 2, 3], 4);
        assert_eq!(
            (report.arrived, report.lost, report.reordered, report.duplicates),
            (3, 1, 0, 0)
        );
    }

    #[test]
    fn note_after_higher_sequence_number_is_reordered() {
        let report = report_for(&[0, 3, 1, 2], 4);
        assert_eq!(
            (report.arrived, report.lost, report.reordered, report.duplicates),
            (4, 0, 2, 0)
        );
        assert_eq!(report.steps_back, 1);
    }

    #[test]
    fn duplicate_does_not_hide_loss() {
        let report = report_for(&[0, 1, 1, 3], 4);
        assert_eq!(
            (report.arrived, report.lost, report.reordered, report.duplicates),
            (4, 1, 0, 1)
        );
    }

    #[test]
    fn new_run_resets_counters() {
        let arrivals = Arrivals::new(100);
        arrivals.begin(2);
        for sequence in [1, 0] {
            arrivals.count(sequence);
        }
        arrivals.begin(2);
        for sequence in [0, 1] {
            arrivals.count(sequence);
        }
        let report = arrivals.snapshot(2);
        assert_eq!(
            (report.arrived, report.lost, report.reordered, report.duplicates),
            (2, 0, 0, 0)
        );
    }
}
