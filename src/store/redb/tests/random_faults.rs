//! Randomized durability test: acknowledged writes survive any seeded sequence of disk faults.

use std::collections::{BTreeMap, HashSet};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::thread;
use std::time::Duration;

use super::sim_disk::World;
use super::{Desk, open};
use crate::store::{Keep, Outcome, StoreError};
use crate::testkit::cluster::Seeds;

struct Day {
    rng: fastrand::Rng,
    desk: Desk,
    /// The events so far, printed on failure.
    log: Vec<String>,
    /// The messages that were acknowledged or read, by record number.
    appended: BTreeMap<u64, Vec<u8>>,
    /// The messages whose append failed, but which may have been committed anyway.
    refused: HashSet<Vec<u8>>,
    /// The lower and upper bound of the stored offset: the last successful confirmation, and the
    /// last attempted confirmation.
    confirmed: (u64, u64),
}

#[test]
fn what_was_acknowledged_stays_whatever_the_disk_does() {
    Seeds::from_environment(SEEDS).run("whatever_the_disk_does", |seed| {
        let mut day = Day::new(seed);
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| day.live())) {
            eprintln!("TELLWIRE_SEED={seed}: {:#?}", day.log);
            resume_unwind(panic);
        }
        Ok(())
    });
}

impl Day {
    fn new(seed: u64) -> Self {
        let (rng, desk) = (fastrand::Rng::with_seed(seed), Desk::new(seed));
        desk.disk.world().size = 2_000;
        // Lower the threshold, so that the file is sometimes compacted and not always fully
        // checked.
        desk.disk.world().small = 64 << 10;
        let (appended, refused) = Default::default();
        Self { rng, desk, log: Vec::new(), appended, refused, confirmed: (0, 0) }
    }

    fn live(&mut self) {
        for _ in 0..self.rng.u32(20..100) {
            self.act();
        }
        self.disturb("all is well", |world, _| {
            world.mend();
            // Leave enough space for a full copy.
            world.size *= 2;
        });
        // An earlier failure may still surface, and the store backs off before retrying.
        let append = |_| {
            self.append() || {
                thread::sleep(Duration::from_millis(1));
                false
            }
        };
        assert!((0..10_000).any(append), "no append succeeds any more");
        self.check();
        self.disturb("power cut", |world, _| world.cut_power());
        self.open();
        self.check();
    }

    fn act(&mut self) {
        match self.rng.u8(..34) {
            0..12 => {
                self.append();
            }
            12..15 => self.confirm(),
            15 => {
                let kept = self.desk.keep(Keep::UntilConfirmed);
                self.log.push(format!("keep: {kept:?}"));
            }
            16 | 17 => self.disturb("a sync fails", |world, after| world.syncs = Some(after % 4)),
            18 => self.disturb("a write fails", |world, after| world.writes = Some(after)),
            19 => self.disturb("a read fails", |world, after| world.reads = Some(after)),
            20 => self.disturb("a page is lost", |world, _| world.lose()),
            21 | 22 => self.disturb("memory is short", |world, _| world.forget()),
            23 => self.disturb("the disk is full", |world, _| world.others += world.room()),
            24 => self.disturb("there is room", |world, _| world.others = 0),
            25 => self.disturb("the disk goes", |world, _| world.is_there = false),
            26 | 27 => self.disturb("the disk comes", |world, _| world.is_there = true),
            28 => {
                self.disturb("power cut", |world, _| world.cut_power());
                self.open();
            }
            29 => {
                self.disturb("kill", |world, _| world.kill());
                self.open();
            }
            30 | 31 => {
                self.disturb("killed soon", |world, after| world.calls = Some(after * after));
                self.append();
                let is_cut = self.rng.bool();
                self.disturb(
                    "and dead",
                    |world, _| if is_cut { world.cut_power() } else { world.kill() },
                );
                self.open();
            }
            _ => self.check(),
        }
    }

    fn disturb(&mut self, what: &str, how: impl FnOnce(&mut World, u32)) {
        let after = self.rng.u32(..12);
        self.log.push(format!("{what} ({after})"));
        how(&mut self.desk.disk.world(), after);
    }

    fn append(&mut self) -> bool {
        let messages: Vec<_> = (0..self.rng.u32(1..8)).map(|_| self.message()).collect();
        let appended = self.desk.append_all(&messages);
        self.log.push(format!("append {}: {appended:?}", messages.len()));
        assert!(!matches!(appended, Err(StoreError::Damaged { .. })));
        match appended {
            Ok(Outcome::Written(last)) => {
                let first = last + 1 - messages.len() as u64;
                self.appended.extend((first..).zip(messages));
                true
            }
            _ => {
                self.refused.extend(messages);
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
        let confirmed = self.desk.confirm(number);
        self.log.push(format!("confirm {number}: {confirmed:?}"));
        self.confirmed = (if confirmed.is_ok() { number } else { self.confirmed.0 }, number);
    }

    /// Opens the store as a new process, clearing all faults first if necessary.
    fn open(&mut self) {
        let opened = open(&self.desk.disk).or_else(|error| {
            self.log.push(format!("not opened: {error}"));
            assert!(!matches!(error, StoreError::Damaged { .. }), "{error}");
            self.disturb("all is well", |world, _| {
                world.mend();
                world.size *= 2;
            });
            open(&self.desk.disk)
        });
        self.desk.store = opened.unwrap();
    }

    fn check(&mut self) {
        let records = match self.desk.records() {
            Ok(records) => records,
            Err(error) => {
                self.log.push(format!("not read: {error}"));
                return assert!(!matches!(error, StoreError::Damaged { .. }), "{error}");
            }
        };
        self.log.push(format!("{} records", records.len()));
        let first = records.first().map_or(1, |(number, _)| *number);
        assert!(first <= self.confirmed.1 + 1, "{first} is the first one");
        let last = self.desk.store.tables().last(&self.desk.journal);
        assert_eq!(last, records.last().map_or(0, |(number, _)| *number));
        assert!(self.appended.keys().next_back().is_none_or(|acknowledged| *acknowledged <= last));
        for (expected, (number, message)) in (first..).zip(records) {
            assert_eq!(number, expected);
            let is_right = match self.appended.get(&number) {
                Some(appended) => *appended == message,
                None => self.refused.remove(&message),
            };
            assert!(is_right, "record {number} is another one");
            // A reader may have handled the record, so the record must not change from now on.
            self.appended.insert(number, message);
        }
        let confirmed = self.desk.store.tables().confirmed(&self.desk.journal, "follower");
        let (least, most) = self.confirmed;
        assert!((least..=most).contains(&confirmed.unwrap_or(0)), "{confirmed:?} is confirmed");
    }
}

const SEEDS: u64 = 60;
