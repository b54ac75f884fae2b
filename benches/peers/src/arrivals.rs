//! Delivery statistics on the receiver: message count, losses, duplicates, reordering and timing.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use crate::measure;

/// The delivery counters of all counting actors.
pub(crate) struct Tally {
    actors: Vec<Arc<Arrivals>>,
    /// The CPU time of this process at the start of the run, in nanoseconds.
    cpu: AtomicU64,
}

impl Tally {
    /// Creates counters for at most `tells` notes, which are spread evenly over the actors.
    pub(crate) fn new(actors: usize, tells: u64) -> Self {
        let epoch = Instant::now();
        let counters = || Arc::new(Arrivals::new(epoch, tells / actors as u64));
        Self { actors: std::iter::repeat_with(counters).take(actors).collect(), cpu: 0.into() }
    }

    /// Returns the counters of each actor.
    pub(crate) fn actors(&self) -> Vec<Arc<Arrivals>> {
        self.actors.clone()
    }

    /// Resets the counters for a run of `expected` notes.
    pub(crate) fn begin(&self, expected: u64) {
        for actor in &self.actors {
            actor.begin(expected / self.actors.len() as u64);
        }
        self.cpu.store(measure::cpu(), Relaxed);
    }

    /// Waits until all notes have arrived or a timeout expires, and returns the results.
    pub(crate) fn report(&self) -> Report {
        let expected = self.sum(|actor| &actor.expected);
        let started = Instant::now();
        let mut last_change = Instant::now();
        let mut last_count = 0;
        loop {
            let arrived = self.sum(|actor| &actor.arrived);
            if arrived != last_count {
                last_change = Instant::now();
                last_count = arrived;
            }
            if arrived >= expected
                || last_change.elapsed() > IDLE_TIMEOUT
                || started.elapsed() > DRAIN_TIMEOUT
            {
                return self.snapshot();
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    fn snapshot(&self) -> Report {
        let arrived = self.sum(|actor| &actor.arrived);
        let duplicates = self.sum(|actor| &actor.duplicates);
        let reached = self.actors.iter().filter(|actor| actor.arrived.load(Relaxed) > 0);
        let first = reached.clone().map(|actor| actor.first.load(Relaxed)).min();
        let last = reached.map(|actor| actor.last.load(Relaxed)).max();
        Report {
            arrived,
            lost: (self.sum(|actor| &actor.expected) + duplicates).saturating_sub(arrived),
            reordered: self.sum(|actor| &actor.reordered),
            steps_back: self.sum(|actor| &actor.steps_back),
            duplicates,
            timed: self.sum(|actor| &actor.arrived_by_last).saturating_sub(1),
            nanos: last.unwrap_or(0).saturating_sub(first.unwrap_or(0)),
            cpu: measure::cpu() - self.cpu.load(Relaxed),
        }
    }

    fn sum(&self, counter: impl Fn(&Arrivals) -> &AtomicU64) -> u64 {
        self.actors.iter().map(|actor| counter(actor).load(Relaxed)).sum()
    }
}

/// The delivery counters of one actor.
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
}

impl Arrivals {
    /// Creates counters for sequence numbers below `sequence_limit`.
    fn new(epoch: Instant, sequence_limit: u64) -> Self {
        let words = usize::try_from(sequence_limit / 64 + 1).unwrap_or(usize::MAX);
        let zero = AtomicU64::default;
        Self {
            epoch,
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
    fn begin(&self, expected: u64) {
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
        let tally = Tally::new(1, 100);
        tally.begin(expected);
        for &sequence in sequences {
            tally.actors[0].count(sequence);
        }
        tally.snapshot()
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
    fn each_actor_has_its_own_order() {
        let tally = Tally::new(2, 100);
        tally.begin(4);
        for (actor, sequence) in [(0, 0), (0, 1), (1, 0)] {
            tally.actors[actor].count(sequence);
        }
        let report = tally.snapshot();
        assert_eq!(
            (report.arrived, report.lost, report.reordered, report.duplicates),
            (3, 1, 0, 0)
        );
    }

    #[test]
    fn new_run_resets_counters() {
        let tally = Tally::new(1, 100);
        for sequences in [[1, 0], [0, 1]] {
            tally.begin(2);
            for sequence in sequences {
                tally.actors[0].count(sequence);
            }
        }
        let report = tally.snapshot();
        assert_eq!(
            (report.arrived, report.lost, report.reordered, report.duplicates),
            (2, 0, 0, 0)
        );
    }
}
