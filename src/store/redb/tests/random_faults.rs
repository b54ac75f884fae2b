//! Randomized durability test: acknowledged writes survive any seeded sequence of disk faults.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::thread;
use std::time::Duration;

use super::sim_disk::DiskState;
use super::{Fixture, open};
use crate::deterministic::HashSet;
use crate::store::{Outcome, Retention, StoreError};
use crate::testkit::cluster::Seeds;

struct Scenario {
    rng: fastrand::Rng,
    fixture: Fixture,
    /// The events so far, printed on failure.
    log: Vec<String>,
    /// The messages that were acknowledged or read, by record number.
    appended: BTreeMap<u64, Vec<u8>>,
    /// The messages whose append failed, but which may have been committed anyway.
    failed: HashSet<Vec<u8>>,
    /// The lower and upper bound of the stored offset: the last successful confirmation, and the
    /// last attempted confirmation.
    confirmed: (u64, u64),
}

/// Guarantee: durable-file.
#[test]
fn acknowledged_writes_survive_random_disk_faults() {
    Seeds::from_environment(SEEDS).run("acknowledged_writes_survive_random_disk_faults", |seed| {
        let mut scenario = Scenario::new(seed);
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| scenario.run())) {
            eprintln!("TELLWIRE_SEED={seed}: {:#?}", scenario.log);
            resume_unwind(panic);
        }
        Ok(())
    });
}

impl Scenario {
    fn new(seed: u64) -> Self {
        let rng = fastrand::Rng::with_seed(seed);
        let fixture = Fixture::new(seed);
        fixture.disk.state().capacity_pages = 2_000;
        // Lower the threshold, so that the file is sometimes compacted and not always fully
        // checked.
        fixture.disk.state().small_file_bytes = 64 << 10;
        let (appended, failed) = Default::default();
        Self { rng, fixture, log: Vec::new(), appended, failed, confirmed: (0, 0) }
    }

    fn run(&mut self) {
        for _ in 0..self.rng.u32(20..100) {
            self.random_step();
        }
        self.inject("faults cleared", |disk, _| {
            disk.clear_faults();
            // Leave enough space for a full copy.
            disk.capacity_pages *= 2;
        });
        // An earlier failure may still surface, and the store backs off before retrying.
        let append = |_| {
            self.append() || {
                thread::sleep(Duration::from_millis(1));
                false
            }
        };
        assert!((0..10_000).any(append), "appends keep failing");
        self.check();
        self.inject("power cut", |disk, _| disk.cut_power());
        self.open();
        self.check();
    }

    fn random_step(&mut self) {
        match self.rng.u8(..34) {
            0..12 => {
                self.append();
            }
            12..15 => self.confirm(),
            15 => {
                let result = self.fixture.set_retention(Retention::UntilConfirmed);
                self.log.push(format!("set retention: {result:?}"));
            }
            16 | 17 => {
                self.inject("a sync fails", |disk, after| disk.fail_sync_after = Some(after % 4))
            }
            18 => self.inject("a write fails", |disk, after| disk.fail_write_after = Some(after)),
            19 => self.inject("a read fails", |disk, after| disk.fail_read_after = Some(after)),
            20 => self.inject("a page is lost", |disk, _| disk.write_back_with_failures()),
            21 | 22 => self.inject("page cache eviction", |disk, _| disk.evict_pages()),
            23 => self.inject("the disk is full", |disk, _| disk.other_pages += disk.free_pages()),
            24 => self.inject("disk space is freed", |disk, _| disk.other_pages = 0),
            25 => self.inject("the disk is detached", |disk, _| disk.is_attached = false),
            26 | 27 => self.inject("the disk is reattached", |disk, _| disk.is_attached = true),
            28 => {
                self.inject("power cut", |disk, _| disk.cut_power());
                self.open();
            }
            29 => {
                self.inject("kill", |disk, _| disk.kill());
                self.open();
            }
            30 | 31 => {
                self.inject("kill scheduled", |disk, after| disk.kill_after = Some(after * after));
                self.append();
                let is_power_cut = self.rng.bool();
                self.inject("process dies", |disk, _| {
                    if is_power_cut { disk.cut_power() } else { disk.kill() }
                });
                self.open();
            }
            _ => self.check(),
        }
    }

    fn inject(&mut self, description: &str, fault: impl FnOnce(&mut DiskState, u32)) {
        let after = self.rng.u32(..12);
        self.log.push(format!("{description} ({after})"));
        fault(&mut self.fixture.disk.state(), after);
    }

    fn append(&mut self) -> bool {
        let messages: Vec<_> = (0..self.rng.u32(1..8)).map(|_| self.message()).collect();
        let appended = self.fixture.append_all(&messages);
        self.log.push(format!("append {}: {appended:?}", messages.len()));
        assert!(!matches!(appended, Err(StoreError::Damaged { .. })));
        match appended {
            Ok(Outcome::Written(last)) => {
                let first = last + 1 - messages.len() as u64;
                self.appended.extend((first..).zip(messages));
                true
            }
            _ => {
                self.failed.extend(messages);
                false
            }
        }
    }

    fn message(&mut self) -> Vec<u8> {
        let times = self.rng.choice([1, 20, 300, 1_250]).unwrap();
        self.rng.u128(..).to_le_bytes().repeat(times)
    }

    fn confirm(&mut self) {
        let last = self.appended.keys().next_back().copied().unwrap_or(0);
        let number = self.rng.u64(self.confirmed.1..=last.max(self.confirmed.1));
        let confirmed = self.fixture.confirm(number);
        self.log.push(format!("confirm {number}: {confirmed:?}"));
        self.confirmed = (if confirmed.is_ok() { number } else { self.confirmed.0 }, number);
    }

    /// Opens the store as a new process, clearing all faults first if necessary.
    fn open(&mut self) {
        let opened = open(&self.fixture.disk).or_else(|error| {
            self.log.push(format!("open failed: {error}"));
            assert!(!matches!(error, StoreError::Damaged { .. }), "{error}");
            self.inject("faults cleared", |disk, _| {
                disk.clear_faults();
                disk.capacity_pages *= 2;
            });
            open(&self.fixture.disk)
        });
        self.fixture.store = opened.unwrap();
    }

    fn check(&mut self) {
        let records = match self.fixture.records() {
            Ok(records) => records,
            Err(error) => {
                self.log.push(format!("read failed: {error}"));
                return assert!(!matches!(error, StoreError::Damaged { .. }), "{error}");
            }
        };
        self.log.push(format!("{} records", records.len()));
        let first = records.first().map_or(1, |(number, _)| *number);
        assert!(first <= self.confirmed.1 + 1, "unconfirmed records before {first} were deleted");
        let last = self.fixture.store.backend().last(&self.fixture.journal);
        assert_eq!(last, records.last().map_or(0, |(number, _)| *number));
        assert!(self.appended.keys().next_back().is_none_or(|acknowledged| *acknowledged <= last));
        for (expected, (number, message)) in (first..).zip(records) {
            assert_eq!(number, expected);
            let is_expected = match self.appended.get(&number) {
                Some(appended) => *appended == message,
                None => self.failed.remove(&message),
            };
            assert!(is_expected, "record {number} has unexpected contents");
            // A reader may have handled the record, so the record must not change from now on.
            self.appended.insert(number, message);
        }
        let confirmed = self.fixture.store.backend().confirmed(&self.fixture.journal, "follower");
        let (min, max) = self.confirmed;
        assert!(
            (min..=max).contains(&confirmed.unwrap_or(0)),
            "unexpected confirmed offset {confirmed:?}"
        );
    }
}

const SEEDS: u64 = 6;
