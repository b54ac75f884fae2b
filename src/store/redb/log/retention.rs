//! Journal retention: deletes expired records incrementally, during commits and on a timer.

use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use redb::ReadableTable;

use crate::deterministic::HashSet;
use crate::store::redb::schema::{DbError, RecordHeader};
use crate::store::redb::writer::{RetentionCheckpoint, Tail, WriteTables, Writer};
use crate::store::{Retention, Write, WriteOp, clock};

impl Writer {
    /// Applies the retention policies as part of a commit.
    ///
    /// To keep commits short, each pass deletes at most twice as many records as were appended
    /// since the previous pass, plus a constant. A journal with few new records is deferred to the
    /// next timed check, which handles the accumulated records together.
    pub(crate) fn apply_retention(
        &mut self,
        tables: &mut WriteTables<'_>,
        writes: &[Write],
    ) -> Result<(), DbError> {
        let now = clock::now();
        let is_due = self.next_retention_check.take_if(|check_at| *check_at <= now).is_some();
        for (journal, policy) in self.policies_to_apply(writes, now, is_due) {
            let Some(tail) = self.tail(tables, &journal)? else { continue };
            let current = RetentionCheckpoint { last: tail.last, end: tail.header.end };
            let checked = tail.retention_checked.unwrap_or(current);
            let records = current.last - checked.last;
            let bytes = current.end - checked.end;
            let is_below_threshold = records < THRESHOLD_RECORDS && bytes < THRESHOLD_BYTES;
            if tail.retention_checked.is_some() && is_below_threshold && !is_due {
                self.schedule_retention_check(now, policy.check_interval());
                continue;
            }
            let delay = self.delete_expired(
                tables,
                &journal,
                &tail,
                policy,
                2 * records + THRESHOLD_RECORDS,
            )?;
            if let Some(delay) = delay {
                self.schedule_retention_check(now, delay);
            }
            let tail = Tail { retention_checked: Some(current), ..tail };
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
    ) -> Vec<(Arc<str>, Retention)> {
        let owned = |(journal, policy): (&Arc<str>, &Retention)| (Arc::clone(journal), *policy);
        if mem::take(&mut self.applies_all_policies) || is_due || self.policies.is_empty() {
            return self.policies.iter().map(owned).collect();
        }
        // Any other write, such as a confirmation, may have made records removable.
        self.schedule_retention_check(now, RETENTION_INTERVAL);
        let mut written = HashSet::default();
        for op in writes.iter().flat_map(|write| &write.ops) {
            if let WriteOp::Append { journal, .. }
            | WriteOp::Merge { journal, .. }
            | WriteOp::SetRetention { journal, .. } = op
            {
                written.insert(journal);
            }
        }
        written
            .into_iter()
            .filter_map(|journal| self.policies.get_key_value(journal))
            .map(owned)
            .collect()
    }

    /// Deletes up to `limit` expired records. Returns the delay until the next check, or `None` if
    /// only a write can expire more records.
    fn delete_expired(
        &mut self,
        tables: &mut WriteTables<'_>,
        journal: &Arc<str>,
        tail: &Tail,
        policy: Retention,
        limit: u64,
    ) -> Result<Option<Duration>, DbError> {
        let first = tables.records.range((tail.journal, 0)..=(tail.journal, tail.last))?.next();
        let first = first.transpose()?.map_or(tail.last, |(key, _)| key.value().1);
        let first_retained = match policy {
            Retention::For(retention) => self.first_unexpired(tables, tail, retention, first)?,
            Retention::UntilConfirmed if self.has_new_follower(tables, journal, tail)? => first,
            _ => Self::first_retained(tables, tail, policy, first)?,
        };
        let until = first_retained.min(first + limit);
        if until > first {
            // Delete records individually. A range deletion would allocate new pages for each
            // record until the whole range is deleted.
            for number in first..until {
                tables.records.remove((tail.journal, number))?;
            }
            Self::remove_runs(tables, tail, until)?;
            Self::remove_terms(tables, tail, until)?;
            if let Retention::For(_) = policy {
                Self::remove_age_marks(tables, tail, until)?;
            }
            self.deleted_records += until - first;
            self.first_records.insert(Arc::clone(journal), until);
        }
        Ok(match policy {
            _ if until < first_retained => Some(Duration::ZERO),
            Retention::For(_) if first_retained < tail.last => Some(policy.check_interval()),
            _ => None,
        })
    }

    /// Returns whether the journal has a follower whose offset is not in the tables yet.
    fn has_new_follower(
        &self,
        tables: &WriteTables<'_>,
        name: &str,
        tail: &Tail,
    ) -> Result<bool, DbError> {
        for follower in self.registry.holders(name) {
            if tables.confirmed.get((tail.journal, &*follower))?.is_none() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    pub(crate) fn schedule_retention_check(&mut self, now: Instant, delay: Duration) {
        let check_at = now + delay;
        self.next_retention_check =
            Some(self.next_retention_check.map_or(check_at, |other| other.min(check_at)));
    }

    /// Returns the number of the first record to retain. The last record is always retained.
    fn first_retained(
        tables: &WriteTables<'_>,
        tail: &Tail,
        policy: Retention,
        first: u64,
    ) -> Result<u64, DbError> {
        let is_retained: Box<dyn Fn(RecordHeader) -> bool> = match policy {
            Retention::All | Retention::For(_) => return Ok(first),
            Retention::UntilConfirmed => {
                let followers =
                    tables.confirmed.range((tail.journal, "")..(tail.journal + 1, ""))?;
                let mut lowest = None;
                for follower in followers {
                    let confirmed = follower?.1.value();
                    lowest = Some(lowest.map_or(confirmed, |lowest: u64| lowest.min(confirmed)));
                }
                return Ok(lowest.map_or(first, |confirmed| (confirmed + 1).min(tail.last)));
            }
            Retention::Bytes(bytes) => {
                let from = tail.header.end.saturating_sub(bytes);
                Box::new(move |header| header.end > from)
            }
        };
        let mut low = first;
        let mut high = tail.last;
        while low < high {
            let middle = low + (high - low) / 2;
            let record = tables.records.get((tail.journal, middle))?;
            let header = record.and_then(|record| Some(RecordHeader::decode(record.value())?.0));
            if header.is_none_or(&is_retained) { high = middle } else { low = middle + 1 }
        }
        Ok(low)
    }
}

impl Retention {
    /// Returns the maximum delay before expired records are deleted. The delay lets each check
    /// delete a larger batch.
    fn check_interval(self) -> Duration {
        match self {
            Self::For(retention) => retention.clamp(MIN_RETENTION_INTERVAL, RETENTION_INTERVAL),
            _ => RETENTION_INTERVAL,
        }
    }
}

/// The delay between a write and the retention check, if few records are written.
pub(crate) const RETENTION_INTERVAL: Duration = Duration::from_secs(60);
/// The minimum delay between retention checks, for journals with a short retention period.
const MIN_RETENTION_INTERVAL: Duration = Duration::from_millis(100);
/// The number of appended records that triggers an immediate retention check.
const THRESHOLD_RECORDS: u64 = 1_024;
/// The number of appended bytes that triggers an immediate retention check.
const THRESHOLD_BYTES: u64 = 1 << 20;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::backend::LogStorage;
    use crate::store::redb::schema::RedbBackend;
    use crate::store::{FormatName, ReadLimit};

    #[test]
    fn timed_check_deletes_expired_records_of_idle_journal() {
        let journal: Arc<str> = "numbers".into();
        for policy in
            [Retention::For(Duration::ZERO), Retention::Bytes(1), Retention::UntilConfirmed]
        {
            let backend = RedbBackend::in_memory();
            let mut writer = Writer::default();
            let mut write = |ops: Vec<Vec<WriteOp>>| {
                let write = |ops| Write { ops, done: None };
                writer.write_all(&backend, &mut ops.into_iter().map(write).collect());
                writer.next_retention_check
            };
            let append = || {
                let journal = Arc::clone(&journal);
                let format = FormatName { codec: "bincode", manifest: "test.v1.Number" };
                vec![WriteOp::Append { journal, format, message: vec![7] }]
            };
            write(vec![
                vec![WriteOp::SetRetention { journal: Arc::clone(&journal), retention: policy }],
                append(),
            ]);
            let confirmed = Arc::clone(&journal);
            let follower = "somebody".into();
            let confirm = WriteOp::Confirm { journal: confirmed, follower, number: 3, time: 0 };
            let next_check = write(vec![append(), append(), vec![confirm]]);
            let numbers = || {
                let records =
                    backend.read(&journal, 0, ReadLimit { records: 9, bytes: 99 }).unwrap();
                records.into_iter().map(|record| record.number).collect::<Vec<_>>()
            };
            assert_eq!(numbers(), [1, 2, 3], "{policy:?}: retention must not run on every commit");
            assert!(
                next_check.is_some_and(|check_at| check_at <= Instant::now() + RETENTION_INTERVAL),
                "{policy:?}"
            );

            writer.next_retention_check = Some(Instant::now());
            writer.write_all(&backend, &mut Vec::new());
            assert_eq!(writer.next_retention_check, None, "{policy:?}");
            assert_eq!(numbers(), [3], "{policy:?}");
        }
    }

    /// A journal with a retention period of an hour, and the true append time of each record.
    struct HourJournal {
        backend: RedbBackend,
        writer: Writer,
        appended: Vec<Duration>,
        elapsed: Duration,
    }

    impl HourJournal {
        const RETENTION: Duration = Duration::from_secs(3_600);
        const TEN_YEARS: i64 = 10 * 365 * 86_400;

        fn new() -> Self {
            let backend = RedbBackend::in_memory();
            let appended = Vec::new();
            let elapsed = Duration::ZERO;
            let mut journal = Self { backend, writer: Writer::default(), appended, elapsed };
            journal.restart();
            journal.append();
            journal
        }

        /// Simulates a restart of the process with the same store.
        fn restart(&mut self) {
            self.writer = Writer::default();
            let policy = Retention::For(Self::RETENTION);
            self.write(vec![WriteOp::SetRetention { journal: "hour".into(), retention: policy }]);
        }

        fn write(&mut self, ops: Vec<WriteOp>) {
            self.writer.write_all(&self.backend, &mut vec![Write { ops, done: None }]);
        }

        fn append(&mut self) {
            let journal = "hour".into();
            let format = FormatName { codec: "bincode", manifest: "test.v1.Number" };
            self.write(vec![WriteOp::Append { journal, format, message: vec![7] }]);
            self.appended.push(self.elapsed);
        }

        fn advance(&mut self, duration: Duration) {
            self.elapsed += duration;
            clock::testing::advance(duration);
            if self.writer.next_retention_check.is_some_and(|check_at| check_at <= clock::now()) {
                self.writer.write_all(&self.backend, &mut Vec::new());
            }
        }

        /// Asserts that no young record was deleted, and that no old record remains except the
        /// last.
        fn check(&self) {
            let first =
                self.backend.read("hour", 0, ReadLimit { records: 1, bytes: 1 }).unwrap()[0].number;
            let age =
                |number: u64| self.elapsed - self.appended[usize::try_from(number).unwrap() - 1];
            assert!(
                first == 1 || age(first - 1) >= Self::RETENTION,
                "a record of age {:?} was deleted",
                age(first - 1)
            );
            let is_last = first == self.appended.len() as u64;
            assert!(
                is_last || age(first) <= 2 * Self::RETENTION,
                "a record of age {:?} was retained",
                age(first)
            );
        }
    }

    #[test]
    fn temporary_clock_jump_does_not_affect_record_expiry() {
        for (direction, wrong_for) in [(1, 0), (-1, 0), (1, 3), (-1, 3), (1, 300)] {
            for restarts in [false, true] {
                let mut journal = HourJournal::new();
                for minute in 1..=3_000 {
                    journal.advance(Duration::from_secs(60));
                    if minute % 7 == 0 {
                        journal.append();
                    }
                    if minute == 1_000 {
                        clock::testing::set_ahead(direction * HourJournal::TEN_YEARS);
                        journal.append();
                        journal.advance(Duration::from_secs(wrong_for));
                        journal.append();
                        journal.check();
                        clock::testing::set_ahead(0);
                    }
                    // After a restart, a record appended while the clock was behind counts as being
                    // as old as the previous record.
                    let is_behind = direction < 0 && (1_000..1_100).contains(&minute);
                    if restarts && minute % 50 == 0 && !is_behind {
                        journal.restart();
                    }
                    journal.check();
                }
            }
        }
    }

    #[test]
    fn clock_ahead_at_startup_expires_no_records() {
        for is_new_boot in [false, true] {
            let mut journal = HourJournal::new();
            journal.advance(Duration::from_secs(60));
            journal.append();
            clock::testing::set_ahead(HourJournal::TEN_YEARS);
            if is_new_boot {
                clock::testing::reboot();
            }
            // Each process sees only the clock that is ahead, as on a freshly booted machine before
            // the clock is corrected.
            for _ in 0..4 {
                journal.restart();
                journal.append();
                journal.advance(Duration::from_secs(60));
                journal.check();
            }
            clock::testing::set_ahead(0);
            for _ in 0..120 {
                journal.advance(Duration::from_secs(60));
                journal.append();
                journal.check();
            }
        }
    }
}
