//! Runs the same random operations against a file and a real server, and compares the results.
//!
//! A simulation runs the file store's code in place of PostgreSQL's, so its findings hold for
//! PostgreSQL only if the two agree. `TELLWIRE_SEEDS` runs more sequences.

#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

mod indexes;

use std::sync::Arc;

use fastrand::Rng;
use tokio::task::{JoinSet, spawn_blocking};

use crate::store::pending::{
    Attributes, BUCKET_SHIFT, DueScan, IMMEDIATE, PARKED, PendingChange, PendingRow, RowStatus,
    ScanRange,
};
use crate::store::pending_listing::{ListedRow, Selection};
use crate::store::receipts::{Receipt, ReceiptQuery, StoredReplies};
use crate::store::{
    EncodedState, FormatName, Outcome, ReadLimit, Store, StoreError, Version, WriteOp, slot_of,
};
use crate::testkit::Postgres;
use crate::testkit::cluster::Seeds;

/// A store under test. The stores assign different IDs, so rows are chosen and compared by order.
struct Subject {
    store: Store,
    /// The name of both the kind and the journal.
    name: Arc<str>,
    rng: Rng,
    epoch: u64,
}

/// Everything that can be read about an entity, without IDs.
#[derive(Debug, PartialEq)]
struct Entity {
    state: Option<EncodedState>,
    rows: Vec<(Option<String>, RowStatus, String)>,
    /// The rows of the kind after the first row of the entity.
    later: Vec<(String, u64, Option<String>)>,
    due_rows: Vec<PendingRow>,
    next_due: Option<u64>,
    scanned: Vec<(Arc<str>, u64)>,
}

#[tokio::test]
async fn file_and_server_give_the_same_results() {
    let Some(server) = Postgres::start().unwrap() else { return };
    let directory = tempfile::tempdir().unwrap();
    let file = Store::open(directory.path().join("store")).unwrap();
    let database = Store::connect(&server.database().unwrap()).await.unwrap();
    for seed in Seeds::from_environment(2).range() {
        let [mut file, mut database] = [&file, &database].map(|store| Subject {
            store: store.clone(),
            name: format!("seed{seed}").into(),
            rng: Rng::with_seed(seed),
            epoch: 1,
        });
        for round in 0..ROUNDS {
            let place = format!("TELLWIRE_SEED={seed}, round {round}");
            assert_eq!(file.write_round().await, database.write_round().await, "{place}");
            for key in KEYS {
                assert_eq!(file.entity(key).await, database.entity(key).await, "{place}");
                assert_eq!(file.receipts(key).await, database.receipts(key).await, "{place}");
            }
            assert_eq!(file.change_index().await, database.change_index().await, "{place}");
            assert_eq!(file.pages().await, database.pages().await, "{place}");
            if round % 10 == 9 {
                assert_eq!(file.expire().await, database.expire().await, "{place}");
            }
            assert_eq!(file.summary().await, database.summary().await, "{place}");
        }
        assert_eq!(file.records().await, database.records().await, "TELLWIRE_SEED={seed}");
    }
}

#[tokio::test]
async fn file_and_server_limit_due_rows_alike() {
    let Some(server) = Postgres::start().unwrap() else { return };
    let directory = tempfile::tempdir().unwrap();
    let file = Store::open(directory.path().join("store")).unwrap();
    let database = Store::connect(&server.database().unwrap()).await.unwrap();
    let mut subject =
        Subject { store: file, name: "kind".into(), rng: Rng::with_seed(0), epoch: 1 };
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
        let file = subject.store.backend().local().unwrap();
        let expected = file.due_rows("kind", &key, 0, FUTURE - 1).unwrap();
        let database = database.clone();
        reads.push(async move {
            let server = database.backend().shared().unwrap();
            let found = server.due_rows("kind".into(), key, 0).await.unwrap().value;
            assert_eq!(found.next_due, expected.next_due, "{count} rows of {size} bytes");
            assert!(found.rows == expected.rows, "{count} rows of {size} bytes");
        });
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
            let store = self.store.clone();
            results.spawn(async move { (index, store.write(ops).await) });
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

    async fn expire(&mut self) -> Outcome {
        let now = self.rng.u64(1..5);
        match self.store.backend().shared() {
            Some(server) => Outcome::Written(server.expire_receipts(now).await.unwrap()),
            None => self.store.write(vec![WriteOp::ExpireReceipts { now }]).await.unwrap(),
        }
    }

    async fn receipts(&self, key: &str) -> StoredReplies {
        let ids = KEYS.map(Arc::from).into();
        let query = ReceiptQuery { kind: Arc::clone(&self.name), key: key.into(), ids };
        match self.store.backend().shared() {
            Some(server) => server.receipts(query).await.unwrap(),
            None => self.store.backend().local().unwrap().receipts(&query).unwrap(),
        }
    }

    fn append(&mut self) -> WriteOp {
        let format = FormatName { codec: "bincode", manifest: "number" };
        WriteOp::Append { journal: Arc::clone(&self.name), format, message: vec![self.rng.u8(..)] }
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

    fn format(&mut self) -> String {
        self.pick(["bincode:cart.v1", "json:cart.v2"]).to_owned()
    }

    fn some_epoch(&mut self) -> u64 {
        if self.rng.u8(..10) == 0 { self.rng.u64(1..self.epoch + 2) } else { self.epoch }
    }

    fn pick<T, const N: usize>(&mut self, choices: [T; N]) -> T {
        self.rng.choice(choices).unwrap()
    }

    async fn entity(&self, key: &str) -> Entity {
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
        let (state, due, scanned) = match self.store.backend().shared() {
            Some(server) => (
                server.entity(Arc::clone(&kind), Arc::clone(&key)).await,
                server.due_rows(kind, Arc::clone(&key), after).await.unwrap().value,
                server.due_keys(scan).await.unwrap().value,
            ),
            None => {
                let file = self.store.backend().local().unwrap();
                let due = file.due_rows(&kind, &key, after, FUTURE - 1).unwrap();
                (file.entity(&kind, &key), due, file.due_keys(&scan).unwrap())
            }
        };
        assert!(rows.iter().all(|row| row.id <= scanned.horizon.settled) || self.store.is_shared());
        let start = rows.first().map(|row| Selection::After(key, row.status.due, row.id));
        let later = self.list(start.unwrap_or(Selection::After("".into(), 0, 0))).await;
        Entity {
            state: state.unwrap(),
            rows: rows.into_iter().map(|row| (row.name, row.status, row.format)).collect(),
            later: later.into_iter().map(|row| (row.key, row.status.due, row.recurrence)).collect(),
            due_rows: due.rows.into_iter().map(|row| PendingRow { id: 0, ..row }).collect(),
            next_due: due.next_due,
            scanned: scanned.keys.into_iter().map(|found| (found.key, found.due)).collect(),
        }
    }

    /// Returns the keys of the parked rows, their number, and the earliest due time.
    async fn summary(&self) -> (Vec<String>, u64, Option<u64>) {
        let backlog = match self.store.backend().shared() {
            Some(server) => server.backlog(&self.name).await.unwrap().value,
            None => self.store.backend().local().unwrap().backlog(&self.name).unwrap(),
        };
        let parked = self.list(Selection::Parked).await.into_iter().map(|row| row.key);
        (parked.collect(), backlog.parked, backlog.earliest_due)
    }

    async fn list(&self, selection: Selection) -> Vec<ListedRow> {
        let rows = match self.store.backend().shared() {
            Some(server) => server.list_pending(&self.name, selection).await,
            None => self.store.backend().local().unwrap().list_pending(&self.name, &selection),
        };
        rows.unwrap()
    }

    async fn records(&self) -> Vec<(u64, Vec<u8>)> {
        let (store, journal) = (self.store.clone(), Arc::clone(&self.name));
        let limit = ReadLimit { records: 10_000, bytes: 1 << 20 };
        let records = spawn_blocking(move || store.backend().read(&journal, 0, limit)).await;
        records
            .unwrap()
            .unwrap()
            .into_iter()
            .map(|record| (record.number, record.message))
            .collect()
    }
}

const KEYS: [&str; 4] = ["ada", "bob", "o'neil\\", "züri\0"];
const ROUNDS: usize = 100;
/// The start of the year 2200, in Unix milliseconds.
const FUTURE: u64 = 7_258_118_400_000;
