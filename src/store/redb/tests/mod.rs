//! Tests of the file store on a simulated, unreliable disk.
#![expect(clippy::unwrap_used, reason = "a panic in a helper fails the test")]

mod backups;
mod disk_space;
mod failures;
mod random_faults;
mod restore;
mod sim_disk;

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use self::sim_disk::SimDisk;
use super::schema::RedbBackend;
use crate::store::{FormatName, Outcome, ReadLimit, Retention, Store, StoreError, WriteOp};

/// A test fixture: a store with a single journal on a simulated disk.
struct Fixture {
    disk: SimDisk,
    store: Store,
    journal: Arc<str>,
}

fn open(disk: &SimDisk) -> Result<Store, StoreError> {
    let backend = RedbBackend::unopened(None, Box::new(disk.for_current_process())).start()?;
    Ok(Store::from_tables(backend))
}

impl Fixture {
    fn new(seed: u64) -> Self {
        let disk = SimDisk::new(seed);
        let store = open(&disk).unwrap();
        Self { disk, store, journal: "journal".into() }
    }

    /// Kills the simulated process, and reopens the store in a new process.
    fn restart(&mut self) {
        self.disk.state().kill();
        self.store = open(&self.disk).unwrap();
    }

    fn write(&self, ops: Vec<WriteOp>) -> Result<Outcome, StoreError> {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(self.store.write(ops))
    }

    fn append_all(&self, messages: &[Vec<u8>]) -> Result<Outcome, StoreError> {
        let op = |message: &Vec<u8>| {
            let journal = Arc::clone(&self.journal);
            let message = message.clone();
            WriteOp::Append {
                journal,
                format: FormatName { codec: "codec", manifest: "message" },
                message,
            }
        };
        self.write(messages.iter().map(op).collect())
    }

    /// Appends a message of `size` bytes, and returns the record number.
    fn append(&self, size: usize) -> Result<u64, StoreError> {
        match self.append_all(&[vec![7; size]])? {
            Outcome::Written(number) => Ok(number),
            other => panic!("{other:?}"),
        }
    }

    /// Retries an append until success, and returns the record number. Retries are needed because
    /// the store backs off after a failure.
    fn append_with_retry(&self) -> u64 {
        let append = |_| self.append(300).map_err(|_| thread::sleep(Duration::from_millis(1))).ok();
        (0..10_000).find_map(append).expect("appends keep failing")
    }

    fn append_many(&self, count: usize, size: usize) {
        for _ in 0..count {
            self.append(size).unwrap();
        }
    }

    fn set_retention(&self, policy: Retention) -> Result<Outcome, StoreError> {
        self.write(vec![WriteOp::SetRetention {
            journal: Arc::clone(&self.journal),
            retention: policy,
        }])
    }

    fn confirm(&self, number: u64) -> Result<Outcome, StoreError> {
        let journal = Arc::clone(&self.journal);
        let follower = "follower".into();
        self.write(vec![WriteOp::Confirm { journal, follower, number, time: 0 }])
    }

    /// Returns the number and message of every record.
    fn records(&self) -> Result<Vec<(u64, Vec<u8>)>, StoreError> {
        let mut records = Vec::new();
        let mut after = 0;
        loop {
            let read = self.store.backend().read(
                &self.journal,
                after,
                ReadLimit { records: 1_024, bytes: 1 << 20 },
            )?;
            let Some(last) = read.last() else { return Ok(records) };
            after = last.number;
            records.extend(read.into_iter().map(|record| (record.number, record.message)));
        }
    }

    /// Returns the numbers of the first and last record.
    fn first_and_last(&self) -> (u64, u64) {
        let records = self.records().unwrap();
        (records.first().unwrap().0, records.last().unwrap().0)
    }
}
