//! The random operations on entities. The stores assign different IDs, so rows are chosen and
//! compared by order.

use std::sync::Arc;

use tokio::task::JoinSet;

use super::{KEYS, Rules, Stores, Subject};
use crate::codec::format::layout_hash;
use crate::store::layouts::StoredLayout;
use crate::store::pending::{
    Attributes, BUCKET_SHIFT, BucketQuery, DueBucket, DueQuery, DueScan, IMMEDIATE, PARKED,
    PendingChange, PendingRow, RowStatus, ScanRange,
};
use crate::store::pending_listing::{ListedRow, Selection};
use crate::store::receipts::{Receipt, ReceiptQuery, StoredReplies};
use crate::store::{EncodedState, Outcome, StoreError, Version, WriteOp, slot_of};

/// Everything that can be read about an entity, without IDs.
#[derive(Debug, PartialEq)]
pub(super) struct Entity {
    pub(super) state: Option<EncodedState>,
    rows: Vec<(Option<String>, RowStatus, String)>,
    payloads: Vec<Option<Vec<u8>>>,
    /// The rows of the kind after the first row of the entity.
    later: Vec<(String, u64, Option<String>)>,
    due_rows: Vec<PendingRow>,
    next_due: Option<u64>,
    scanned: Vec<(Arc<str>, u64)>,
    version: Version,
    /// The first buckets of the kind.
    buckets: Vec<DueBucket>,
}

pub(super) async fn compare_round(left: &mut Subject, right: &mut Subject, place: &str) {
    assert_eq!(left.write_round().await, right.write_round().await, "{place}");
    for key in KEYS {
        assert_eq!(left.entity(key).await, right.entity(key).await, "{place}");
        assert_eq!(left.receipts(key).await, right.receipts(key).await, "{place}");
        assert_eq!(left.collection(key).await, right.collection(key).await, "{place}");
    }
    assert_eq!(left.sweep().await, right.sweep().await, "{place}");
    assert_eq!(left.change_index().await, right.change_index().await, "{place}");
    assert_eq!(left.pages().await, right.pages().await, "{place}");
    assert_eq!(left.keys().await, right.keys().await, "{place}");
    assert_eq!(left.expire().await, right.expire().await, "{place}");
    assert_eq!(left.add_layout().await, right.add_layout().await, "{place}");
    assert_eq!(left.summary().await, right.summary().await, "{place}");
}

#[tokio::test]
async fn file_and_server_limit_due_rows_alike() {
    let Some(stores) = Stores::open().await else { return };
    let database = &stores.postgres;
    let mut subject = Subject::new(&stores.file, Rules::OneWriter, 0);
    // The number and the size of the rows in each list. The largest rows end a query early.
    let lists = [(31, 1), (0, 0), (32, 0), (33, 1), (2, 1 << 20), (3, 16 << 10), (4, 16_000)];
    let mut reads = Vec::new();
    for (number, (count, size)) in lists.into_iter().enumerate() {
        let key = Arc::<str>::from(number.to_string());
        for due in [IMMEDIATE, 5, FUTURE, PARKED] {
            let row = PendingRow { message: vec![0; size], ..subject.row(due) };
            let ops = vec![subject.pending(&key, PendingChange::Put(row)); count];
            subject.store.write(ops.clone()).await.unwrap();
            database.write(ops).await.unwrap();
        }
        let kind = Arc::clone(&subject.name);
        let mut query = DueQuery { kind, key, posts_after: 0, except: Vec::new(), now: FUTURE - 1 };
        for _ in 0..2 {
            let expected = stores.file.due_rows(query.clone()).await.unwrap().value;
            assert!(expected.rows.iter().all(|row| !query.except.contains(&row.id)));
            let (database, asked) = (database.clone(), query.clone());
            query.except = expected.rows.iter().map(|row| row.id).step_by(2).chain([0]).collect();
            reads.push(async move {
                let found = database.due_rows(asked).await.unwrap().value;
                assert_eq!(found.next_due, expected.next_due, "{count} rows of {size} bytes");
                assert!(found.rows == expected.rows, "{count} rows of {size} bytes");
            });
        }
    }
    JoinSet::from_iter(reads).join_all().await;
}

impl Subject {
    /// Makes concurrent writes, which may share a transaction. As on a node, each entity has at
    /// most one commit in flight.
    async fn write_round(&mut self) -> Vec<(usize, Result<Outcome, StoreError>)> {
        let mut writes = Vec::new();
        if self.rng.u8(..5) == 0 {
            self.epoch += self.rng.u64(..2);
            let (kind, epoch) = (Arc::clone(&self.name), self.some_epoch());
            let key = self.rng.bool().then(|| self.pick(KEYS).into());
            writes.push(vec![WriteOp::BeginEpoch { kind, shard: 0, epoch, key }]);
        } else if self.rng.u8(..5) == 0 {
            // Several operators retry or discard the same row.
            let key = self.pick(KEYS);
            for row in self.list(Selection::Entity(key.into())).await.iter().take(1).cycle().take(3)
            {
                let change = self.settle(row);
                writes.push(vec![self.pending(key, change)]);
            }
        } else {
            for key in KEYS {
                if self.rng.bool() {
                    writes.push(self.commit(key).await);
                }
            }
        }
        let mut results = JoinSet::new();
        for (index, ops) in writes.into_iter().enumerate() {
            let write = self.write(ops);
            results.spawn(async move { (index, write.await) });
        }
        let mut results = results.join_all().await;
        results.sort_by_key(|(index, _)| *index);
        results
    }

    /// Returns the operations of a turn, or of a transaction outside an entity.
    async fn commit(&mut self, key: &str) -> Vec<WriteOp> {
        let state = self.entity(key).await.state;
        let version = state.map_or(Version::NONE, |(format, state)| Version::of(&format, &state));
        let base = self.pick([version, version, version, version, Version::NONE]);
        let (kind, entity, epoch) = (Arc::clone(&self.name), Arc::from(key), self.some_epoch());
        let state = (self.rng.u8(..4) > 0).then(|| (self.format(), vec![self.rng.u8(..3)]));
        let mut ops = match self.rng.u8(..6) {
            0 => return vec![self.post(), self.append()],
            1 | 2 => {
                let base = self.rng.bool().then_some(base);
                vec![WriteOp::CheckEntity { kind, shard: 0, epoch, key: entity, base }]
            }
            _ => vec![WriteOp::WriteEntity {
                entries: self.entries(),
                kind,
                shard: 0,
                epoch,
                key: entity,
                base,
                state,
            }],
        };
        // Changes of rows depend on the state.
        if !matches!(ops[..], [WriteOp::CheckEntity { base: None, .. }]) {
            ops.extend(self.change_rows(key).await);
        }
        let rows = self.list(Selection::Entity(key.into())).await;
        let mut effects = Vec::new();
        for _ in 0..self.pick([0, 1, 1, 2]) {
            let settled = self.rng.choice(&rows).map(|row| self.settle(row));
            effects.extend(settled.map(|change| self.pending(key, change)));
        }
        if self.rng.u8(..3) == 0 {
            ops.push(self.receipt(key));
        } else if self.rng.u8(..8) == 0 {
            ops.push(WriteOp::DeleteReceipts { kind: Arc::clone(&self.name), key: key.into() });
        }
        for _ in 0..self.rng.u8(..4) {
            effects.push(self.effect(key));
        }
        // The server regroups the changes, which must be invisible for any order.
        self.rng.shuffle(&mut effects);
        ops.extend(effects);
        ops
    }

    fn effect(&mut self, key: &str) -> WriteOp {
        let name = Arc::from(self.pick(["", "a", "b\\'"]));
        let change = match self.rng.u8(..10) {
            0..2 => return self.post(),
            2..4 => return self.append(),
            4 => PendingChange::Cancel { name },
            5 => PendingChange::CancelAll,
            _ => {
                let recurrence = self.pick([None, None, Some("every 5"), Some("every 7")]);
                let recurrence = recurrence.map(str::to_owned);
                // Few different values, so that reminders are often set again.
                let due = self.pick([1, FUTURE]);
                let token = (recurrence.is_none() && self.rng.bool()).then(|| self.rng.u128(..));
                PendingChange::Put(PendingRow {
                    name: Some(name),
                    status: RowStatus { due, scheduled: due, ..RowStatus::default() },
                    recurrence,
                    message: vec![self.pick([0, 0, 1])],
                    attributes: Attributes { token, ..Attributes::default() },
                    ..self.row(due)
                })
            }
        };
        self.pending(key, change)
    }

    /// Consumes, retries, marks or parks a row. Sometimes the expected due time is outdated.
    fn settle(&mut self, row: &ListedRow) -> PendingChange {
        let time = self.time();
        let status = RowStatus {
            due: self.pick([row.status.due, time, PARKED]),
            scheduled: self.pick([row.status.scheduled, time]),
            attempts: self.rng.u32(..3),
            takeovers: self.rng.u32(..5),
            error: self.pick([None, Some(""), Some("failed:\n\\ 'ü'")]).map(str::to_owned),
        };
        let due = if self.rng.u8(..8) == 0 { time } else { row.status.due };
        PendingChange::Settle { id: row.id, due, status: self.rng.bool().then_some(status) }
    }

    fn post(&mut self) -> WriteOp {
        let time = self.time();
        let (receiver, due) = (self.pick(KEYS), self.pick([IMMEDIATE, IMMEDIATE, time]));
        let mut row = self.row(due);
        row.attributes.is_own = self.rng.bool();
        row.attributes.trace = vec![self.rng.u8(..); self.rng.usize(..2)];
        self.pending(receiver, PendingChange::Put(row))
    }

    fn receipt(&mut self, key: &str) -> WriteOp {
        let receipt = Receipt {
            id: self.pick(KEYS).into(),
            expires: self.rng.u64(1..5),
            format: self.format(),
            // Two large replies end a read early.
            reply: vec![self.rng.u8(..); self.pick([0, 1, 1, 600_000])],
        };
        WriteOp::AddReceipt { kind: Arc::clone(&self.name), key: key.into(), receipt }
    }

    async fn expire(&mut self) -> Option<Outcome> {
        let now = self.rng.u64(1..50);
        let may_expire = self.store.session().may_have_expired_receipts(now).await.unwrap();
        let write = (now < 5).then(|| self.write(vec![WriteOp::ExpireReceipts { now }]))?;
        let outcome = write.await.unwrap();
        assert!(may_expire || outcome == Outcome::Written(0));
        Some(outcome)
    }

    async fn receipts(&self, key: &str) -> (StoredReplies, bool) {
        let ids = KEYS.map(Arc::from).into();
        let query = ReceiptQuery { kind: Arc::clone(&self.name), key: key.into(), ids };
        let has_any = self.store.session().has_receipts(Arc::clone(&self.name), key.into()).await;
        (self.store.receipts(query).await.unwrap(), has_any.unwrap())
    }

    async fn keys(&mut self) -> Vec<Arc<str>> {
        let after = self.pick(KEYS);
        let slots = self.pick([0, slot_of(after)])..=self.pick([u16::MAX, slot_of(KEYS[0])]);
        let limit = self.pick([1, 9]);
        self.store.session().keys(Arc::clone(&self.name), slots, after.into(), limit).await.unwrap()
    }

    /// Stores a layout together with a record, and reads a layout that may be missing.
    async fn add_layout(&mut self) -> Option<String> {
        let [added, read] = [(); 2].map(|()| format!("{{a\\'ü:{}}}", self.rng.u8(..50)));
        let layout = StoredLayout { hash: layout_hash(&added), text: added.into() };
        let append = self.append();
        self.write(vec![append, WriteOp::AddLayout(layout)]).await.unwrap();
        self.store.session().layout(StoredLayout::name(layout_hash(&read))).await.unwrap()
    }

    fn append(&mut self) -> WriteOp {
        self.append_to(Arc::clone(&self.name))
    }

    fn pending(&self, key: &str, change: PendingChange) -> WriteOp {
        WriteOp::Pending { kind: Arc::clone(&self.name), key: key.into(), change }
    }

    fn row(&mut self, due: u64) -> PendingRow {
        let status = RowStatus { due, scheduled: self.time(), ..RowStatus::default() };
        let (format, message) = (self.format(), vec![self.rng.u8(..); self.rng.usize(..3)]);
        PendingRow {
            id: 0,
            name: None,
            status,
            recurrence: None,
            format,
            message,
            attributes: Attributes::default(),
        }
    }

    /// Returns a time that is long past or far ahead, so that the server's clock does not matter.
    fn time(&mut self) -> u64 {
        self.pick([1, 1, FUTURE]) + self.rng.u64(..4)
    }

    pub(super) fn format(&mut self) -> String {
        self.pick(["bincode:cart.v1", "json:cart.v2"]).to_owned()
    }

    fn some_epoch(&mut self) -> u64 {
        if self.rng.u8(..10) == 0 { self.rng.u64(1..self.epoch + 2) } else { self.epoch }
    }

    pub(super) async fn entity(&self, key: &str) -> Entity {
        let (kind, key) = (Arc::clone(&self.name), Arc::<str>::from(key));
        let first = slot_of(&key) >> BUCKET_SHIFT << BUCKET_SHIFT;
        let rows = self.list(Selection::Entity(Arc::clone(&key))).await;
        // Skip a post, and read each list without the other, depending on the rows.
        let skipped = rows.first().filter(|row| rows.len() % 2 == 0 && row.status.due == IMMEDIATE);
        let after = skipped.map_or(0, |row| row.id);
        let ranges = vec![ScanRange {
            slots: first..=first + ((1 << BUCKET_SHIFT) - 1),
            posts_after: (rows.len() % 5 != 1).then_some(after),
            reads_timed: rows.len() % 5 != 2,
        }];
        let scan = DueScan { kind: Arc::clone(&kind), ranges, limit: 3, ..DueScan::default() };
        let session = self.store.session();
        let state = self.store.entity(&kind, &key).await;
        let query = DueQuery {
            kind: Arc::clone(&kind),
            key: Arc::clone(&key),
            posts_after: after,
            except: Vec::new(),
            now: FUTURE - 1,
        };
        let due = self.store.due_rows(query).await.unwrap().value;
        let scanned = session.due_keys(scan).await.unwrap().value;
        let is_settled = rows.iter().all(|row| row.id <= scanned.horizon.settled);
        assert!(is_settled || self.store.capabilities().is_shared);
        let version = session.version(Arc::clone(&kind), Arc::clone(&key)).await.unwrap();
        let query = BucketQuery { kind: Arc::clone(&kind), limit: 1 + rows.len() };
        let buckets = session.due_buckets(query).await.unwrap().value;
        let mut payloads = Vec::new();
        for row in rows.iter().take(2) {
            payloads.push(session.pending_payload(Arc::clone(&kind), row).await.unwrap());
        }
        let start = rows.first().map(|row| Selection::After(key, row.status.due, row.id));
        let later = self.list(start.unwrap_or(Selection::After("".into(), 0, 0))).await;
        Entity {
            state: state.unwrap(),
            version,
            buckets,
            payloads,
            rows: rows.into_iter().map(|row| (row.name, row.status, row.format)).collect(),
            later: later.into_iter().map(|row| (row.key, row.status.due, row.recurrence)).collect(),
            due_rows: due.rows.into_iter().map(|row| PendingRow { id: 0, ..row }).collect(),
            next_due: due.next_due,
            scanned: scanned.keys.into_iter().map(|found| (found.key, found.due)).collect(),
        }
    }

    /// Returns the keys of the parked rows and of a search, the number of parked rows, the earliest
    /// due time, and the kinds that have rows.
    async fn summary(&self) -> ([Vec<String>; 2], u64, Option<u64>, Vec<Arc<str>>) {
        let backlog = self.store.session().backlog(Arc::clone(&self.name)).await.unwrap().value;
        let search = Selection::Search { after: ("".into(), 0, 0), prefix: vec![0] };
        let lists = [self.list(Selection::Parked).await, self.list(search).await];
        let mut keys = lists.map(|rows| rows.into_iter().map(|row| row.key).collect::<Vec<_>>());
        // Concurrent commits get their IDs in any order.
        keys[0].sort();
        let kinds = self.store.session().pending_kinds().await.unwrap();
        (keys, backlog.parked, backlog.earliest_due, kinds)
    }

    async fn list(&self, selection: Selection) -> Vec<ListedRow> {
        self.store.session().list_pending(Arc::clone(&self.name), selection).await.unwrap()
    }
}

/// The start of the year 2200, in Unix milliseconds.
const FUTURE: u64 = 7_258_118_400_000;
