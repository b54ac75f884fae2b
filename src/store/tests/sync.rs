//! The random operations of a sync: records from other stores, and the splits of their parts.

use std::sync::Arc;

use super::Subject;
use crate::codec::Bytes;
use crate::store::delta::{DeltaRecord, RecordId};
use crate::store::{Outcome, PartDelta, VersionEntry, WriteOp, fork_part_id};

/// Everything that a sync can read about a journal.
#[derive(Debug, PartialEq)]
struct Parts {
    versions: Vec<VersionEntry>,
    times: Vec<u64>,
    /// The part, the number, the time and the message of each record that another store lacks.
    missing: Vec<(u128, RecordId, Bytes)>,
}

pub(super) async fn compare_round(left: &mut Subject, right: &mut Subject, place: &str) {
    assert_eq!(left.merge_or_split().await, right.merge_or_split().await, "{place}");
    assert_eq!(left.parts().await, right.parts().await, "{place}");
}

impl Subject {
    fn synced_journal(&self) -> Arc<str> {
        format!("{}-synced", self.name).into()
    }

    async fn versions(&self) -> Vec<VersionEntry> {
        let journal = self.synced_journal();
        let mut versions = self.read(move |tables| tables.version_vector(&journal)).await;
        versions.sort_by_key(|entry| entry.part);
        versions
    }

    async fn merge_or_split(&mut self) -> Outcome {
        let journal = self.synced_journal();
        let versions = self.versions().await;
        let new = VersionEntry { part: self.rng.u128(1..4) << 100 | 1 << 63, last: 0, time: 0 };
        let known = self.rng.choice(versions).filter(|_| self.rng.u8(..5) > 0);
        let VersionEntry { part, last, .. } = known.unwrap_or(new);
        // Usually the last record, and sometimes an overlap or a gap.
        let number = (last + self.pick([0, 1, 2, 2, 2, 2, 3])).saturating_sub(2);
        let op = if self.rng.u8(..8) == 0 {
            let after = number.saturating_sub(1);
            let time = STEP * (after + 1) + self.pick([0, 0, 1]);
            WriteOp::Split { journal, part, after, new: fork_part_id(after + 1, time) }
        } else {
            let records = (0..self.rng.u8(1..4)).map(|_| self.delta_record()).collect();
            let before = RecordId { number, time: STEP * number };
            let formats = vec!["bincode:number".to_owned(), "json:number".to_owned()];
            WriteOp::Merge { journal, formats, deltas: vec![PartDelta { part, before, records }] }
        };
        self.write(vec![op]).await.unwrap()
    }

    fn delta_record(&mut self) -> DeltaRecord {
        let skipped = self.pick([0, 0, 0, 0, 0, 2]);
        let message = Bytes(vec![self.rng.u8(..)]);
        DeltaRecord { skipped, later: STEP * (skipped + 1), format: self.rng.u16(..2), message }
    }

    async fn parts(&mut self) -> Parts {
        let journal = self.synced_journal();
        let versions = self.versions().await;
        let lag = self.rng.u64(..5);
        self.read(move |tables| {
            let ends = |lag| {
                versions.iter().map(move |entry| (entry.part, entry.last.saturating_sub(lag)))
            };
            let times = ends(lag).map(|(part, number)| tables.record_time(&journal, part, number));
            let times = times.collect::<Result<_, _>>()?;
            let mut missing = Vec::new();
            for delta in
                tables.deltas(&journal, &ends(lag).collect(), &ends(0).collect(), 1 << 20)?
            {
                let mut id = delta.before;
                for record in delta.records {
                    id = id.next(&record);
                    missing.push((delta.part, id, record.message));
                }
            }
            assert!(tables.writer_count(&journal)? >= versions.len());
            Ok(Parts { versions, times, missing })
        })
        .await
    }
}

/// The time between two records of a part.
const STEP: u64 = 10;
