//! Tests of full disks, file size limits and compaction.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use super::Fixture;
use super::sim_disk::PAGE_SIZE;
use crate::codec::Bytes;
use crate::store::{Outcome, ReadLimit, Record, Retention, StoreError, WriteOp};

/// Appends until the disk is full, and returns the last record number.
fn fill(fixture: &Fixture, size: usize) -> u64 {
    let batch = vec![vec![7; size]; 20_000 / size];
    let error = (0..).find_map(|_| fixture.append_all(&batch).err());
    assert!(matches!(error, Some(StoreError::Full { .. })), "{error:?}");
    fixture.store.backend().last(&fixture.journal)
}

#[test]
fn full_disk_accepts_appends_once_all_records_are_confirmed() {
    for (size, is_restarted) in [(300, false), (300, true), (20_000, false), (20_000, true)] {
        let mut fixture = Fixture::new(0);
        fixture.disk.state().capacity_pages = (4 << 20) / PAGE_SIZE;
        fixture.set_retention(Retention::UntilConfirmed).unwrap();
        fixture.append(size).unwrap();
        fixture.confirm(1).unwrap();
        for round in 0..25 {
            fill(&fixture, size);
            if is_restarted {
                fixture.restart();
            }
            fixture.set_retention(Retention::UntilConfirmed).unwrap();
            // Another append may fit, because the restarted store does not know yet how much space
            // an append needs.
            let last = fill(&fixture, size);
            fixture.confirm(last).unwrap();
            let appended = fixture.append(size);
            assert_eq!(appended, Ok(last + 1), "{size}, {is_restarted}, {round}");
        }
    }
}

/// Otherwise a single failing record would block its follower until the disk has space for appends
/// again.
#[test]
fn records_can_be_parked_on_full_disk() {
    for size in [300, 20_000] {
        let fixture = Fixture::new(0);
        fixture.disk.state().capacity_pages = (4 << 20) / PAGE_SIZE;
        fill(&fixture, size);
        for number in 1..=20 {
            let record = Record { number, time: number, format: 0, message: Bytes(vec![7; size]) };
            let journal = Arc::clone(&fixture.journal);
            let follower = "follower".into();
            let reason = "no paper".into();
            let op = WriteOp::Park { journal, follower, record, reason, after: Some(number - 1) };
            assert_eq!(fixture.write(vec![op]), Ok(Outcome::Written(0)), "{size}, {number}");
        }
    }
}

#[test]
fn full_disk_does_not_trigger_file_replacement() {
    let fixture = Fixture::new(0);
    fixture.append(300).unwrap();
    let file = fixture.disk.state().store_file;
    for other_pages in [100, 50, 0] {
        let mut state = fixture.disk.state();
        state.other_pages = 0;
        state.capacity_pages = state.capacity_pages.min(1_000);
        state.other_pages = state.free_pages().min(other_pages);
        drop(state);
        fill(&fixture, 20_000);
        fill(&fixture, 300);
    }
    fixture.disk.state().capacity_pages = usize::MAX;
    fixture.append_with_retry();
    assert_eq!(fixture.disk.state().store_file, file);
}

#[test]
fn full_or_detached_disk_is_reported_until_resolved() {
    let fixture = Fixture::new(0);
    let health_error = || fixture.store.backend().health().error();
    fixture.append(300).unwrap();
    assert_eq!(health_error(), None);
    for is_full in [true, false] {
        if is_full {
            let mut state = fixture.disk.state();
            state.other_pages = state.free_pages();
            drop(state);
            fill(&fixture, 20_000);
        } else {
            fixture.disk.state().is_attached = false;
            fixture.append(300).unwrap_err();
        }
        assert_eq!(matches!(health_error(), Some(StoreError::Full { .. })), is_full);
        assert_ne!(health_error(), None);
        fixture.disk.state().clear_faults();
        // The error must clear without another write.
        let started = Instant::now();
        while health_error().is_some() {
            assert!(started.elapsed() < Duration::from_secs(60), "{:?}", health_error());
            thread::yield_now();
        }
        fixture.append(300).unwrap();
    }
}

/// Such a limit can come from the process's resource limits or from a FAT file system.
#[test]
fn file_size_limit_stays_reported_while_small_writes_succeed() {
    let fixture = Fixture::new(0);
    let health_error = || fixture.store.backend().health().error();
    fixture.append(300).unwrap();
    let length = fixture.disk.state().bytes().len();
    fixture.disk.state().max_file_bytes = length;
    let fill = || (0..).find_map(|_| fixture.append(20_000).err());
    for _ in 0..3 {
        let error = fill();
        assert!(matches!(error, Some(StoreError::File { .. })), "{error:?}");
        assert_eq!(health_error(), error);
        fixture.confirm(1).unwrap();
        assert_eq!(health_error(), error);
    }
    fixture.disk.state().max_file_bytes = usize::MAX;
    fixture.append(20_000).unwrap();
    assert_eq!(health_error(), None);
}

#[test]
fn append_to_full_disk_does_not_rescan_file() {
    let fixture = Fixture::new(0);
    fixture.append_many(500, 20_000);
    let mut state = fixture.disk.state();
    // Another program has taken all free space.
    state.other_pages = state.free_pages();
    let read = state.bytes_read;
    let length = state.bytes().len();
    drop(state);
    fill(&fixture, 20_000);
    for _ in 0..20 {
        assert!(matches!(fixture.append(20_000), Err(StoreError::Full { .. })));
        assert_eq!(
            fixture
                .store
                .backend()
                .read(&fixture.journal, 0, ReadLimit { records: 1, bytes: 1 })
                .unwrap()
                .len(),
            1
        );
    }
    let read = fixture.disk.state().bytes_read - read;
    assert!(read < length / 2, "{read} of {length} bytes were read");
}

#[test]
fn mostly_empty_file_is_compacted() {
    for (batch_size, size) in [(100, 20_000), (2, 1_000_000)] {
        let mut fixture = Fixture::new(0);
        for _ in 0..20 {
            fixture.append_all(&vec![vec![7; size]; batch_size]).unwrap();
        }
        let before = fixture.disk.state().bytes().len();
        fixture.set_retention(Retention::Bytes(1 << 20)).unwrap();
        // Records appended during compaction must be preserved too.
        while fixture.disk.state().bytes().len() > before / 4 {
            assert!(fixture.append(300).unwrap() < 10_000, "the file was not compacted");
        }
        let (first, last) = fixture.first_and_last();
        assert!(first > 19 * batch_size as u64, "{first} to {last}");
        fixture.disk.state().cut_power();
        fixture.restart();
        assert_eq!(fixture.first_and_last(), (first, last));
        assert_eq!(fixture.append(300), Ok(last + 1));
    }
}
