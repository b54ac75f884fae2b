//! The random operations on journals, followers and positions.

use std::sync::Arc;

use super::{KEYS, Rules, Subject};
use crate::codec::Bytes;
use crate::store::{
    Backend, DELETED_FORMAT, FormatName, Outcome, ParkedRun, Progress, ReadLimit, Record,
    RecordStamp, Snapshot, StoreError, StoredPosition, StoredRecord, WriteOp,
};

/// Everything that can be read about a journal, without times and format numbers.
#[derive(Debug, PartialEq)]
struct Journal {
    first_format: Option<Arc<str>>,
    first_and_last: (u64, u64),
    records: Vec<(u64, Arc<str>, Vec<u8>)>,
    parked: Vec<(String, u64, String, Bytes)>,
    followers: Vec<String>,
    lagging: Vec<(Arc<str>, u64)>,
    snapshot: Option<Snapshot>,
    states: Vec<Follower>,
}

#[derive(Debug, PartialEq)]
struct Follower {
    confirmed: Option<u64>,
    progress: Progress,
    parked_run: ParkedRun,
    parked: (usize, usize),
    retries: (u64, Option<u64>),
}

pub(super) async fn compare_round(left: &mut Subject, right: &mut Subject, place: &str) {
    let journal = left.journal();
    assert_eq!(journal, right.journal());
    for _ in 0..3 {
        let written = left.write_to(&journal).await;
        assert_eq!(written, right.write_to(&journal).await, "{place}");
        assert_eq!(
            left.describe(&journal).await,
            right.describe(&journal).await,
            "{place}: {written:?}"
        );
    }
    assert_eq!(left.check_stamp(&journal).await, right.check_stamp(&journal).await, "{place}");
    assert_eq!(left.move_position().await, right.move_position().await, "{place}");
}

impl Subject {
    /// Returns the journal of the entities, or one of several journals that may be deleted.
    fn journal(&mut self) -> Arc<str> {
        let suffix = self.pick(["", "", "", "-a", "-b", "-c\\'"]);
        format!("{}{suffix}", self.name).into()
    }

    /// Makes a random write, and returns the index of its operation with its result.
    async fn write_to(&mut self, journal: &Arc<str>) -> (usize, Result<Outcome, StoreError>) {
        let records = self.records(journal).await;
        let journal = Arc::clone(journal);
        let last = records.last().map_or(0, |record| record.number);
        let name = Arc::clone(&journal);
        let format = self.read(move |tables| tables.read_first_format(&name)).await;
        // PostgreSQL stores the late writes of a follower even for a deleted journal.
        let choices = if format.as_deref() == Some(DELETED_FORMAT) { 7 } else { 40 };
        let ops = match self.rng.u8(..choices) {
            0 if journal != self.name => return self.delete(journal).await,
            0..4 => {
                // In PostgreSQL, a refused first append still gives the journal its type.
                let number = if last == 0 { 1 } else { last + self.pick([0, 1, 1, 2]) };
                vec![
                    WriteOp::Expect { journal: Arc::clone(&journal), number },
                    self.append_to(journal),
                ]
            }
            4..7 => vec![self.append_to(Arc::clone(&journal)), self.append_to(journal)],
            7..10 => {
                let stored = self.describe(&journal).await.snapshot.map_or(0, |found| found.number);
                let lowest = if self.is_late() { 0 } else { stored + 1 };
                if lowest > last {
                    return (0, Ok(Outcome::Written(0)));
                }
                let number = self.rng.u64(lowest..=last);
                let (format, state) = (self.format(), vec![self.rng.u8(..)]);
                vec![WriteOp::Snapshot { journal, name: "sum".into(), number, format, state }]
            }
            _ => vec![self.follower_op(journal, &records).await],
        };
        (super::index_of(&ops[0]), self.write(ops).await)
    }

    async fn follower_op(&mut self, journal: Arc<str>, records: &[StoredRecord]) -> WriteOp {
        let follower = Arc::<str>::from(self.pick(KEYS));
        let names = (Arc::clone(&journal), Arc::clone(&follower));
        let offset = self.read(move |tables| tables.read_confirmed(&names.0, &names.1)).await;
        let is_late = self.is_late();
        let record = self.rng.choice(&records[records.len().saturating_sub(6)..]);
        let stamp = self.stamp_of(record);
        let RecordStamp { time, number } = stamp;
        let numbers = self.pick([0..=u64::MAX, number..=number, number..=number + 2]);
        match (self.rng.u8(..14), record) {
            (0, _) if self.rules == Rules::Shared => {
                WriteOp::RegisterFollower { journal, follower }
            }
            (1, _) => WriteOp::Forget { journal, follower },
            (2, _) => WriteOp::AddFollower { journal, follower, number },
            _ if offset.is_none() && !is_late => WriteOp::AddFollower { journal, follower, number },
            (3, _) => WriteOp::Rewind { journal, follower, number },
            (4..7, Some(record)) => {
                let message = Bytes(record.message.clone());
                let record = Record { number, time: record.time, format: record.format, message };
                let reason = self.pick(["", "failed:\n\\ 'ü'\0"]).to_owned();
                let after = self.pick([None, Some(number - 1), Some(number - 1)]);
                WriteOp::Park { journal, follower, record, reason, after }
            }
            (7, _) => WriteOp::Retry { journal, follower, numbers },
            (8, _) => WriteOp::Discard { journal, follower, numbers },
            (9 | 10, _) => {
                let progress = Progress { last: number, unhandled: vec![0; self.rng.usize(..2)] };
                let progress = (self.rng.u8(..3) > 0).then_some(progress);
                WriteOp::SaveProgress { journal, receiver: follower, progress, time }
            }
            _ if is_late || Some(number) >= offset => {
                WriteOp::Confirm { journal, follower, number, time }
            }
            _ => WriteOp::Probe,
        }
    }

    /// Returns the stamp of a record, of an unknown time, or of a record that a failover has lost.
    fn stamp_of(&mut self, record: Option<&StoredRecord>) -> RecordStamp {
        let (time, number) = record.map_or((0, 0), |record| (record.time, record.number));
        if self.is_late() && number > 0 {
            return self.pick([
                RecordStamp { time: 1, number },
                RecordStamp { time: u64::MAX >> 2, number },
            ]);
        }
        RecordStamp { time: self.pick([0, time]), number }
    }

    /// The stores count different rows, so the result is only whether any were removed.
    async fn delete(&self, journal: Arc<str>) -> (usize, Result<Outcome, StoreError>) {
        let delete = WriteOp::Delete { journal };
        let mut has_removed = false;
        while self.write(vec![delete.clone()]).await.unwrap() != Outcome::Written(0) {
            has_removed = true;
        }
        (super::index_of(&delete), Ok(Outcome::Written(has_removed.into())))
    }

    pub(super) fn append_to(&mut self, journal: Arc<str>) -> WriteOp {
        let format = FormatName { codec: self.pick(["bincode", "json"]), manifest: "number" };
        WriteOp::Append { journal, format, message: vec![self.rng.u8(..); self.rng.usize(..4)] }
    }

    async fn records(&self, journal: &Arc<str>) -> Vec<StoredRecord> {
        let journal = Arc::clone(journal);
        self.read(move |tables| tables.read(&journal, 0, ALL)).await
    }

    async fn describe(&mut self, journal: &Arc<str>) -> Journal {
        let limit = ReadLimit { records: self.pick([1, 3, 999]), bytes: self.pick([0, 5, 999]) };
        let after = self.rng.u64(..20);
        let name = Arc::clone(journal);
        self.read(move |tables| {
            let mut records = Vec::new();
            for record in tables.read(&name, after, limit)? {
                records.push((record.number, tables.format(record.format)?, record.message));
            }
            let parked = tables.parked(&name, None, limit)?.into_iter();
            let lagging = tables.lagging(&[Arc::clone(&name)])?.into_iter();
            let mut journal = Journal {
                first_format: tables.read_first_format(&name)?,
                first_and_last: (tables.first(&name)?, tables.read_last(&name)?),
                records,
                parked: parked
                    .map(|entry| {
                        (entry.follower, entry.record.number, entry.reason, entry.record.message)
                    })
                    .collect(),
                followers: tables.read_followers(&name)?,
                lagging: lagging.map(|found| (found.follower, found.confirmed)).collect(),
                snapshot: tables.snapshot(&name, "sum")?,
                states: KEYS
                    .iter()
                    .map(|key| follower(tables, &name, key))
                    .collect::<Result<_, _>>()?,
            };
            journal.followers.sort();
            journal.lagging.sort();
            Ok(journal)
        })
        .await
    }

    /// Returns what the reads that detect a failover say about a random stamp.
    async fn check_stamp(&mut self, journal: &Arc<str>) -> (Option<usize>, u64, bool) {
        let records = self.records(journal).await;
        let record = self.rng.choice(&records);
        let mut stamp = self.stamp_of(record);
        stamp.number += if self.is_late() { 2 } else { 0 };
        let journal = Arc::clone(journal);
        self.read(move |tables| {
            let later = tables.read_after_checked(&journal, stamp, ALL)?;
            // The upper half of a term identifies the store.
            let is_own_term = tables.term(&journal, stamp.number)?.id >> 64 == tables.id() >> 64;
            Ok((
                later.map(|later| later.len()),
                tables.last_surviving(&journal, stamp)?,
                is_own_term,
            ))
        })
        .await
    }

    async fn move_position(&mut self) -> (Outcome, StoredPosition) {
        let term = self.rng.u64(..2);
        let actor = self.pick(KEYS);
        let key: Arc<str> = format!("{:016x}{term:016x}\0{}\0/user/{actor}", 7, self.name).into();
        let read = |key: Arc<str>| move |tables: &dyn Backend| tables.position(&key);
        let stored = self.read(read(Arc::clone(&key))).await.last.number;
        let number = (stored + self.rng.u64(..4)).saturating_sub(1).max(1);
        let op = WriteOp::SetPosition {
            key: Arc::clone(&key),
            time: 10 * number + term,
            number,
            gaps: Vec::new(),
            is_first: self.rng.u8(..8) > 0,
            previous_committed: if self.is_late() { number } else { stored },
        };
        (self.write(vec![op]).await.unwrap(), self.read(read(key)).await)
    }
}

fn follower(tables: &dyn Backend, journal: &str, name: &str) -> Result<Follower, StoreError> {
    let parked = tables.parked(journal, Some(name), ALL)?;
    let except: Vec<_> = parked.iter().take(1).map(|entry| entry.record.number).collect();
    let next_retry = tables.next_retry(journal, name, &except)?.map(|record| record.number);
    Ok(Follower {
        confirmed: tables.read_confirmed(journal, name)?,
        progress: tables.receiver_progress(journal, name)?,
        parked_run: tables.last_parked_run(journal, name)?,
        parked: (parked.len(), tables.count_parked(journal, name, 2)?),
        retries: (tables.count_retries(journal, name)?, next_retry),
    })
}

const ALL: ReadLimit = ReadLimit { records: 10_000, bytes: 1 << 20 };
