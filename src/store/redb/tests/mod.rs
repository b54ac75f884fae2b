//! Tests of the file store on a simulated, unreliable disk.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

mod backups;
mod disk_space;
mod failures;
mod random_faults;
mod restore;
mod sim_disk;

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use self::sim_disk::Double;
use super::schema::Tables;
use crate::store::{Keep, Outcome, Step, Store, StoreError};

/// A test fixture: a store with a single journal on a simulated disk.
struct Desk {
    disk: Double,
    store: Store,
    journal: Arc<str>,
}

fn open(disk: &Double) -> Result<Store, StoreError> {
    let tables = Tables::closed(None, Box::new(disk.of_living())).begin()?;
    Ok(Store::new(tables))
}

impl Desk {
    fn new(seed: u64) -> Self {
        let disk = Double::new(seed);
        let store = open(&disk).unwrap();
        Self { disk, store, journal: "journal".into() }
    }

    /// Kills the simulated process, and reopens the store in a new process.
    fn open_again(&mut self) {
        self.disk.world().kill();
        self.store = open(&self.disk).unwrap();
    }

    fn write(&self, steps: Vec<Step>) -> Result<Outcome, StoreError> {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(self.store.write(steps))
    }

    fn append_all(&self, messages: &[Vec<u8>]) -> Result<Outcome, StoreError> {
        let step = |message: &Vec<u8>| {
            let (journal, message) = (Arc::clone(&self.journal), message.clone());
            Step::Append { journal, format: ("codec", "message"), message }
        };
        self.write(messages.iter().map(step).collect())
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
    fn append_at_last(&self) -> u64 {
        let append = |_| self.append(300).map_err(|_| thread::sleep(Duration::from_millis(1))).ok();
        (0..10_000).find_map(append).expect("no append succeeds any more")
    }

    fn append_each(&self, count: usize, size: usize) {
        for _ in 0..count {
            self.append(size).unwrap();
        }
    }

    fn keep(&self, keep: Keep) -> Result<Outcome, StoreError> {
        self.write(vec![Step::Keep { journal: Arc::clone(&self.journal), keep }])
    }

    fn confirm(&self, number: u64) -> Result<Outcome, StoreError> {
        let (journal, follower) = (Arc::clone(&self.journal), "follower".into());
        self.write(vec![Step::Confirm { journal, follower, number, time: 0 }])
    }

    /// Returns the number and message of every record.
    fn records(&self) -> Result<Vec<(u64, Vec<u8>)>, StoreError> {
        let (mut records, mut after) = (Vec::new(), 0);
        loop {
            let read = self.store.tables().read(&self.journal, after, (1_024, 1 << 20))?;
            let Some(last) = read.last() else { return Ok(records) };
            after = last.number;
            records.extend(read.into_iter().map(|it| (it.number, it.message)));
        }
    }

    /// Returns the numbers of the first and last record.
    fn numbers(&self) -> (u64, u64) {
        let records = self.records().unwrap();
        (records.first().unwrap().0, records.last().unwrap().0)
    }
}
