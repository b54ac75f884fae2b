//! Runs the same random operations against each backend and a real PostgreSQL server, and compares
//! the results. `TELLWIRE_SEEDS` runs more sequences.
//!
//! A simulation executes no SQL, so its findings hold for PostgreSQL only if the two agree. A file
//! and PostgreSQL differ in the following ways, which [`Rules`] avoids. The simulated database
//! follows PostgreSQL in the first four.
//!
//! - PostgreSQL ignores a late write: a confirmation that would move a follower back or revive it,
//!   progress on a lost record, an older snapshot, or a position whose earlier commits were lost.
//! - PostgreSQL stores the followers of a journal that has no records.
//! - All records of a database are in one term, unless they were copied from a file.
//! - PostgreSQL replaces the time 0 of a new post with its own time.
//! - In PostgreSQL, a refused first append still gives a journal its type, and the followers of a
//!   deleted journal can still write their offsets.
//! - PostgreSQL applies retention and trims positions in the background, and assigns the IDs of
//!   concurrent commits in any order.

#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

mod background;
mod claims;
mod collections;
mod directory;
mod entities;
mod indexes;
mod journals;
mod leases;
mod reminders;
mod sync;
mod top_ups;

use std::collections::BTreeSet;
use std::sync::Arc;

use fastrand::Rng;
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::task::spawn_blocking;

use crate::store::{Backend, Outcome, Store, StoreError, WriteOp};
use crate::testkit::cluster::Seeds;
use crate::testkit::{Postgres, SimulatedDatabase};

/// A store under test. Two subjects with the same seed make the same choices while they agree.
struct Subject {
    store: Store,
    /// The name of both the kind and the journal.
    name: Arc<str>,
    rules: Rules,
    rng: Rng,
    epoch: u64,
    /// The [indexes](index_of) of the operations that were written.
    written: Arc<Mutex<BTreeSet<usize>>>,
}

/// The operations that a comparison may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Rules {
    /// Only what a single process can write, without a failover.
    OneWriter,
    /// Also the late and outdated writes of several processes.
    Shared,
}

/// A file, a simulated database and a real database.
struct Stores {
    file: Store,
    simulated: Store,
    postgres: Store,
    _directory: TempDir,
    _server: Postgres,
}

#[tokio::test]
async fn file_agrees_with_postgres() {
    let Some(stores) = Stores::open().await else { return };
    let missing = compare([&stores.file, &stores.postgres], Rules::OneWriter).await;
    let only_shared = WriteOp::RegisterFollower { journal: "".into(), follower: "".into() };
    assert_eq!(missing, [index_of(&only_shared)], "these operations were never written");
}

#[tokio::test]
async fn simulated_database_agrees_with_postgres() {
    let Some(stores) = Stores::open().await else { return };
    let missing = compare([&stores.simulated, &stores.postgres], Rules::Shared).await;
    assert_eq!(missing, [0; 0], "these operations were never written");
}

/// Compares two stores, and returns the indexes of the operations that the comparison has not used.
async fn compare(stores: [&Store; 2], rules: Rules) -> Vec<usize> {
    let written = Arc::<Mutex<BTreeSet<usize>>>::default();
    let subjects = |seed| {
        stores.map(|store| Subject {
            written: Arc::clone(&written),
            ..Subject::new(store, rules, seed)
        })
    };
    for seed in Seeds::from_environment(2).range() {
        let [mut left, mut right] = subjects(seed);
        for round in 0..ROUNDS {
            let place = format!("TELLWIRE_SEED={seed}, round {round}");
            entities::compare_round(&mut left, &mut right, &place).await;
            journals::compare_round(&mut left, &mut right, &place).await;
            sync::compare_round(&mut left, &mut right, &place).await;
        }
    }
    background::compare(subjects(u64::MAX)).await;
    let written = written.lock();
    (0..OPERATIONS).filter(|index| !written.contains(index)).collect()
}

impl Stores {
    /// Returns `None` if PostgreSQL is not installed.
    async fn open() -> Option<Self> {
        let server = Postgres::start().unwrap()?;
        let directory = tempfile::tempdir().unwrap();
        Some(Self {
            file: Store::open(directory.path().join("store")).unwrap(),
            simulated: SimulatedDatabase::new().connect().store(),
            postgres: Store::connect(&server.database().unwrap()).await.unwrap(),
            _directory: directory,
            _server: server,
        })
    }
}

impl Subject {
    fn new(store: &Store, rules: Rules, seed: u64) -> Self {
        Self {
            store: store.clone(),
            name: format!("seed{seed}").into(),
            rules,
            rng: Rng::with_seed(seed),
            epoch: 1,
            written: Arc::default(),
        }
    }

    fn write(
        &self,
        ops: Vec<WriteOp>,
    ) -> impl Future<Output = Result<Outcome, StoreError>> + use<> {
        self.written.lock().extend(ops.iter().map(index_of));
        let store = self.store.clone();
        async move { store.write(ops).await }
    }

    async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&dyn Backend) -> Result<T, StoreError> + Send + 'static,
    ) -> T {
        let store = self.store.clone();
        spawn_blocking(move || read(store.backend())).await.unwrap().unwrap()
    }

    /// Sometimes returns true, if the rules allow the writes of other processes.
    fn is_late(&mut self) -> bool {
        self.rng.u8(..3) == 0 && self.rules == Rules::Shared
    }

    fn pick<T, const N: usize>(&mut self, choices: [T; N]) -> T {
        self.rng.choice(choices).unwrap()
    }
}

/// Numbers the operations. A new operation must be added here, and then to a comparison.
fn index_of(op: &WriteOp) -> usize {
    match op {
        WriteOp::Append { .. } => 0,
        WriteOp::Expect { .. } => 1,
        WriteOp::RegisterFollower { .. } => 2,
        WriteOp::AddFollower { .. } => 3,
        WriteOp::Confirm { .. } => 4,
        WriteOp::Rewind { .. } => 5,
        WriteOp::Delete { .. } => 6,
        WriteOp::Forget { .. } => 7,
        WriteOp::SetPosition { .. } => 8,
        WriteOp::Trim => 9,
        WriteOp::SetRetention { .. } => 10,
        WriteOp::Merge { .. } => 11,
        WriteOp::Split { .. } => 12,
        WriteOp::Park { .. } => 13,
        WriteOp::Retry { .. } => 14,
        WriteOp::Discard { .. } => 15,
        WriteOp::SaveProgress { .. } => 16,
        WriteOp::Snapshot { .. } => 17,
        WriteOp::BeginEpoch { .. } => 18,
        WriteOp::WriteEntity { .. } => 19,
        WriteOp::CheckEntity { .. } => 20,
        WriteOp::Pending { .. } => 21,
        WriteOp::AddReceipt { .. } => 22,
        WriteOp::ExpireReceipts { .. } => 23,
        WriteOp::DeleteReceipts { .. } => 24,
        WriteOp::Index { .. } => 25,
        WriteOp::AddLayout(_) => 26,
        WriteOp::Rows { .. } => 27,
        WriteOp::SweepRows { .. } => 28,
        WriteOp::Probe => OPERATIONS - 1,
    }
}

const OPERATIONS: usize = 30;
const ROUNDS: usize = 100;
/// The keys of entities, and the names of followers.
const KEYS: [&str; 4] = ["ada", "bob", "o'neil\\", "züri\0"];
