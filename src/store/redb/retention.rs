//! Journal retention: deletes expired records incrementally, during commits and on a timer.

use std::collections::HashSet;
use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use redb::ReadableTable;

use super::schema::{Failure, Head};
use super::writer::{Open, Tail, Writer};
use crate::store::{Keep, Step, Write, clock};

impl Writer {
    /// Applies the retention policies as part of a commit.
    ///
    /// To keep commits short, each pass deletes at most twice as many records as were appended
    /// since the previous pass, plus a constant. A journal with few new records is deferred to the
    /// next timed check, which handles the accumulated records together.
    pub(super) fn tidy(&mut self, open: &mut Open<'_>, writes: &[Write]) -> Result<(), Failure> {
        let now = clock::now();
        let is_due = self.look.take_if(|look| *look <= now).is_some();
        for (journal, keep) in self.policies_to_apply(writes, now, is_due) {
            let Some(tail) = self.tail(open, &journal)? else { continue };
            let (last, end) = tail.tidied.unwrap_or((tail.last, tail.head.end));
            let (records, bytes) = (tail.last - last, tail.head.end - end);
            let is_little = records < TIDY_EVERY.0 && bytes < TIDY_EVERY.1;
            if tail.tidied.is_some() && is_little && !is_due {
                self.look_after(now, keep.pause());
                continue;
            }
            let pause = self.remove(open, (&journal, &tail), keep, 2 * records + TIDY_EVERY.0)?;
            pause.into_iter().for_each(|pause| self.look_after(now, pause));
            let tail = Tail { tidied: Some((tail.last, tail.head.end)), ..tail };
            self.journals.insert(journal, tail);
        }
        Ok(())
    }

    /// Returns the policies that a commit applies. Between timed checks, only the journals written
    /// by the commit are included, so that the cost does not grow with the number of journals.
    fn policies_to_apply(
        &mut self,
        writes: &[Write],
        now: Instant,
        is_due: bool,
    ) -> Vec<(Arc<str>, Keep)> {
        let owned = |(journal, keep): (&Arc<str>, &Keep)| (Arc::clone(journal), *keep);
        if mem::take(&mut self.tidies_all) || is_due || self.keeps.is_empty() {
            return self.keeps.iter().map(owned).collect();
        }
        // Any other write, such as a confirmation, may have made records removable.
        self.look_after(now, PAUSE);
        let mut written = HashSet::new();
        for step in writes.iter().flat_map(|write| &write.steps) {
            if let Step::Append { journal, .. }
            | Step::Merge { journal, .. }
            | Step::Keep { journal, .. } = step
            {
                written.insert(journal);
            }
        }
        written
            .into_iter()
            .filter_map(|journal| self.keeps.get_key_value(journal))
            .map(owned)
            .collect()
    }

    /// Deletes up to `most` expired records. Returns the delay until the next check, or `None` if
    /// only a write can expire more records.
    fn remove(
        &mut self,
        open: &mut Open<'_>,
        (journal, tail): (&Arc<str>, &Tail),
        keep: Keep,
        most: u64,
    ) -> Result<Option<Duration>, Failure> {
        let first = open.records.range((tail.journal, 0)..=(tail.journal, tail.last))?.next();
        let first = first.transpose()?.map_or(tail.last, |(key, _)| key.value().1);
        let kept = match keep {
            Keep::For(time) => self.first_young(open, tail, time, first)?,
            Keep::UntilConfirmed if self.has_new_follower(open, journal, tail)? => first,
            _ => Self::first_kept(open, tail, keep, first)?,
        };
        let until = kept.min(first + most);
        if until > first {
            // Delete records individually. A range deletion would allocate new pages for each
            // record until the whole range is deleted.
            for number in first..until {
                open.records.remove((tail.journal, number))?;
            }
            Self::forget_runs(open, tail, until)?;
            Self::forget_terms(open, tail, until)?;
            if let Keep::For(_) = keep {
                Self::forget_marks(open, tail, until)?;
            }
            self.removed += until - first;
            self.firsts.insert(Arc::clone(journal), until);
        }
        Ok(match keep {
            _ if until < kept => Some(Duration::ZERO),
            Keep::For(_) if kept < tail.last => Some(keep.pause()),
            _ => None,
        })
    }

    /// Returns whether the journal has a follower whose offset is not in the tables yet.
    fn has_new_follower(&self, open: &Open<'_>, name: &str, tail: &Tail) -> Result<bool, Failure> {
        for follower in self.used.holders(name) {
            if open.confirmed.get((tail.journal, &*follower))?.is_none() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    pub(super) fn look_after(&mut self, now: Instant, wait: Duration) {
        let look = now + wait;
        self.look = Some(self.look.map_or(look, |other| other.min(look)));
    }

    /// Returns the number of the first record to retain. The last record is always retained.
    fn first_kept(open: &Open<'_>, tail: &Tail, keep: Keep, first: u64) -> Result<u64, Failure> {
        let is_kept: Box<dyn Fn(Head) -> bool> = match keep {
            Keep::All | Keep::For(_) => return Ok(first),
            Keep::UntilConfirmed => {
                let followers = open.confirmed.range((tail.journal, "")..(tail.journal + 1, ""))?;
                let mut least = None;
                for follower in followers {
                    let confirmed = follower?.1.value();
                    least = Some(least.map_or(confirmed, |least: u64| least.min(confirmed)));
                }
                return Ok(least.map_or(first, |confirmed| (confirmed + 1).min(tail.last)));
            }
            Keep::Bytes(bytes) => {
                let from = tail.head.end.saturating_sub(bytes);
                Box::new(move |head| head.end > from)
            }
        };
        let (mut low, mut high) = (first, tail.last);
        while low < high {
            let middle = low + (high - low) / 2;
            let record = open.records.get((tail.journal, middle))?;
            let head = record.and_then(|it| Some(Head::of(it.value())?.0));
            if head.is_none_or(&is_kept) { high = middle } else { low = middle + 1 }
        }
        Ok(low)
    }
}

impl Keep {
    /// Returns the maximum delay before expired records are deleted. The delay lets each check
    /// delete a larger batch.
    fn pause(self) -> Duration {
        match self {
            Self::For(time) => time.clamp(SHORTEST_PAUSE, PAUSE),
            _ => PAUSE,
        }
    }
}

/// The delay between a write and the retention check, if few records are written.
pub(super) const PAUSE: Duration = Duration::from_secs(60);
/// The minimum delay between retention checks, for journals with a short retention period.
const SHORTEST_PAUSE: Duration = Duration::from_millis(100);
/// The number of appended records, or of appended bytes, that triggers an immediate retention
/// check.
const TIDY_EVERY: (u64, u64) = (1_024, 1 << 20);

#[cfg(test)]
mod tests {
    use super::super::schema::Tables;
    use super::*;
    use crate::store::backend::LogStorage;

    #[test]
    fn a_quiet_journal_loses_what_is_no_longer_kept() {
        let journal: Arc<str> = "numbers".into();
        for keep in [Keep::For(Duration::ZERO), Keep::Bytes(1), Keep::UntilConfirmed] {
            let (tables, mut writer) = (Tables::in_memory(), Writer::default());
            let mut write = |steps: Vec<Vec<Step>>| {
                let write = |steps| Write { steps, done: None };
                writer.write_all(&tables, &mut steps.into_iter().map(write).collect());
                writer.look
            };
            let append = || {
                let (journal, format) = (Arc::clone(&journal), ("bincode", "test.v1.Number"));
                vec![Step::Append { journal, format, message: vec![7] }]
            };
            write(vec![vec![Step::Keep { journal: Arc::clone(&journal), keep }], append()]);
            let (confirmed, follower) = (Arc::clone(&journal), "somebody".into());
            let confirm = Step::Confirm { journal: confirmed, follower, number: 3, time: 0 };
            let look = write(vec![append(), append(), vec![confirm]]);
            let numbers = || {
                let records = tables.read(&journal, 0, (9, 99)).unwrap();
                records.into_iter().map(|record| record.number).collect::<Vec<_>>()
            };
            assert_eq!(numbers(), [1, 2, 3], "{keep:?}: it is not looked each time");
            assert!(look.is_some_and(|at| at <= Instant::now() + PAUSE), "{keep:?}");

            writer.look = Some(Instant::now());
            writer.write_all(&tables, &mut Vec::new());
            assert_eq!(writer.look, None, "{keep:?}");
            assert_eq!(numbers(), [3], "{keep:?}");
        }
    }

    /// A journal with a retention period of an hour, and the true append time of each record.
    struct Hour {
        tables: Tables,
        writer: Writer,
        appended: Vec<Duration>,
        passed: Duration,
    }

    impl Hour {
        const KEPT: Duration = Duration::from_secs(3_600);
        const TEN_YEARS: i64 = 10 * 365 * 86_400;

        fn new() -> Self {
            let tables = Tables::in_memory();
            let (appended, passed) = (Vec::new(), Duration::ZERO);
            let mut hour = Self { tables, writer: Writer::default(), appended, passed };
            hour.restart();
            hour.append();
            hour
        }

        /// Simulates a restart of the process with the same store.
        fn restart(&mut self) {
            self.writer = Writer::default();
            let keep = Keep::For(Self::KEPT);
            self.write(vec![Step::Keep { journal: "hour".into(), keep }]);
        }

        fn write(&mut self, steps: Vec<Step>) {
            self.writer.write_all(&self.tables, &mut vec![Write { steps, done: None }]);
        }

        fn append(&mut self) {
            let (journal, format) = ("hour".into(), ("bincode", "test.v1.Number"));
            self.write(vec![Step::Append { journal, format, message: vec![7] }]);
            self.appended.push(self.passed);
        }

        fn pass(&mut self, time: Duration) {
            self.passed += time;
            clock::testing::pass(time);
            if self.writer.look.is_some_and(|look| look <= clock::now()) {
                self.writer.write_all(&self.tables, &mut Vec::new());
            }
        }

        /// Asserts that no young record was deleted, and that no old record remains except the
        /// last.
        fn check(&self) {
            let first = self.tables.read("hour", 0, (1, 1)).unwrap()[0].number;
            let age =
                |number: u64| self.passed - self.appended[usize::try_from(number).unwrap() - 1];
            assert!(first == 1 || age(first - 1) >= Self::KEPT, "{:?} old: gone", age(first - 1));
            let is_last = first == self.appended.len() as u64;
            assert!(is_last || age(first) <= 2 * Self::KEPT, "{:?} old: there", age(first));
        }
    }

    #[test]
    fn one_wrong_time_neither_removes_a_young_record_nor_keeps_an_old_one() {
        for (ahead, wrong_for) in [(1, 0), (-1, 0), (1, 3), (-1, 3), (1, 300)] {
            for restarts in [false, true] {
                let mut hour = Hour::new();
                for minute in 1..=3_000 {
                    hour.pass(Duration::from_secs(60));
                    if minute % 7 == 0 {
                        hour.append();
                    }
                    if minute == 1_000 {
                        clock::testing::set_ahead(ahead * Hour::TEN_YEARS);
                        hour.append();
                        hour.pass(Duration::from_secs(wrong_for));
                        hour.append();
                        hour.check();
                        clock::testing::set_ahead(0);
                    }
                    // After a restart, a record appended while the clock was behind counts as being
                    // as old as the previous record.
                    let is_behind = ahead < 0 && (1_000..1_100).contains(&minute);
                    if restarts && minute % 50 == 0 && !is_behind {
                        hour.restart();
                    }
                    hour.check();
                }
            }
        }
    }

    #[test]
    fn a_clock_that_is_ahead_when_a_program_starts_makes_nothing_old() {
        for is_new_boot in [false, true] {
            let mut hour = Hour::new();
            hour.pass(Duration::from_secs(60));
            hour.append();
            clock::testing::set_ahead(Hour::TEN_YEARS);
            if is_new_boot {
                clock::testing::reboot();
            }
            // Each process sees only the clock that is ahead, as on a freshly booted machine before
            // the clock is corrected.
            for _ in 0..4 {
                hour.restart();
                hour.append();
                hour.pass(Duration::from_secs(60));
                hour.check();
            }
            clock::testing::set_ahead(0);
            for _ in 0..120 {
                hour.pass(Duration::from_secs(60));
                hour.append();
                hour.check();
            }
        }
    }
}
