//! Tests of disk failures, disappearing disks and file corruption.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::{mem, panic, thread};

use super::sim_disk::{PAGE_SIZE, SimDisk};
use super::{Fixture, open};
use crate::node::{Context, Node, Peers};
use crate::store::{Outcome, Retention, Store, StoreError, WriteOp};

#[test]
fn appends_after_failed_fsync_survive_power_cut() {
    for (seed, is_killed) in (0..20).flat_map(|seed| [(seed, false), (seed, true)]) {
        let mut fixture = Fixture::new(seed);
        fixture.append_many(50, 300);
        fixture.disk.state().fail_sync_after = Some(0);
        let error = fixture.append_all(&vec![vec![7; 300]; 300]).unwrap_err();
        assert!(matches!(error, StoreError::File { .. }), "{error}");
        if is_killed {
            fixture.restart();
        }
        let last = (0..50).fold(0, |_, _| fixture.append_with_retry());
        fixture.disk.state().cut_power();
        fixture.restart();
        assert_eq!(fixture.first_and_last(), (1, last), "seed {seed}, {is_killed}");
    }
}

/// Kills the process at successive points during the move into a new file, with and without a power
/// failure.
#[test]
fn store_killed_during_file_replacement_stays_intact() {
    let mut moves = 0;
    for calls in (0..400).step_by(7) {
        let mut fixture = Fixture::new(calls.into());
        fixture.append_many(20, 300);
        fixture.disk.state().fail_sync_after = Some(0);
        fixture.append_all(&vec![vec![7; 300]; 100]).unwrap_err();
        fixture.disk.state().kill_after = Some(calls);
        let appended = (0..5).filter(|_| fixture.append(300).is_ok()).count();
        moves += u32::from(appended == 0);
        for is_power_cut in [calls % 2 == 0, true] {
            if is_power_cut {
                fixture.disk.state().cut_power();
            }
            fixture.restart();
            let (first, last) = fixture.first_and_last();
            assert!(first == 1 && last >= 20 + appended as u64, "{calls} calls: {last}");
            fixture.append_with_retry();
        }
    }
    assert!(moves > 5, "{moves}");
}

#[test]
fn power_cut_during_file_growth_loses_no_records() {
    for calls in (0..2_000).step_by(17) {
        let mut fixture = Fixture::new(calls.into());
        fixture.append_many(10, 300);
        fixture.disk.state().kill_after = Some(calls);
        let appended = fixture.append_all(&vec![vec![7; 20_000]; 200]);
        fixture.disk.state().cut_power();
        fixture.restart();
        let (first, last) = fixture.first_and_last();
        assert!(first == 1 && (last == 210 || last == 10 && appended.is_err()), "{calls}: {last}");
    }
}

#[test]
fn recovery_without_space_reports_required_bytes_and_remedy() {
    let fixture = Fixture::new(0);
    fixture.append_many(50, 20_000);
    fixture.disk.state().fail_sync_after = Some(0);
    fixture.append(300).unwrap_err();
    fixture.disk.state().capacity_pages = 300;
    let error = fixture.append(300).unwrap_err().to_string();
    let (_, bytes) = error.split_once("to a new file: free at least ").expect(&error);
    let (bytes, alternative) = bytes.split_once(" bytes and one inode").unwrap();
    let bytes: usize = bytes.parse().unwrap();
    assert!(alternative.contains("remount the disk"), "{error}");
    assert!(fixture.records().is_err(), "records that may not be durable must not be readable");
    let mut state = fixture.disk.state();
    assert!((50 * 20_000..state.bytes().len() + (2 << 20)).contains(&bytes), "{error}");
    state.capacity_pages = usize::MAX;
    state.other_pages = state.free_pages() - bytes.div_ceil(PAGE_SIZE);
    drop(state);
    assert!(fixture.append_with_retry() > 50);
}

/// After a remount, the page cache matches the disk, and the whole file is verified in place.
#[test]
fn recovery_after_remount_needs_no_space_for_copy() {
    for (seed, is_power_cut) in (0..20).flat_map(|seed| [(seed, false), (seed, true)]) {
        let mut fixture = Fixture::new(seed);
        fixture.append_many(50, 20_000);
        fixture.disk.state().fail_sync_after = Some(0);
        fixture.append_all(&vec![vec![7; 300]; 300]).unwrap_err();
        fixture.disk.state().kill();
        let mut state = fixture.disk.state();
        state.other_pages = state.free_pages() - 100;
        drop(state);
        let error = open(&fixture.disk).unwrap_err().to_string();
        assert!(error.contains("free at least"), "{error}");

        if is_power_cut {
            fixture.disk.state().cut_power()
        } else {
            fixture.disk.state().remount()
        }
        let file = fixture.disk.state().store_file;
        fixture.restart();
        let last = fixture.first_and_last().1;
        assert!(last == 50 || last == 350, "seed {seed}, {is_power_cut}: {last}");
        let last = (0..20).fold(0, |_, _| fixture.append_with_retry());
        assert_eq!(fixture.disk.state().store_file, file, "the store moved to another file");
        fixture.disk.state().cut_power();
        fixture.restart();
        assert_eq!(fixture.first_and_last(), (1, last), "seed {seed}, {is_power_cut}");
    }
}

/// All writes reached the disk except for a single page.
#[test]
fn store_with_lost_page_is_refused_after_remount() {
    let fixture = Fixture::new(0);
    fixture.disk.state().small_file_bytes = 0;
    fixture.append_all(&vec![vec![7; 300]; 50]).unwrap();
    let Fixture { disk, store, .. } = fixture;
    drop(store);
    let mut bytes = disk.state().bytes().clone();
    let payload_offset = bytes.windows(100).position(|bytes| bytes == [7; 100]).unwrap();
    bytes[payload_offset] ^= 1;
    bytes[PAGE_SIZE - 40..PAGE_SIZE - 16].fill(9);
    bytes[PAGE_SIZE - 8..PAGE_SIZE].copy_from_slice(b"unsynced");
    disk.state().replace_file(bytes);
    let error = open(&disk).unwrap_err();
    assert!(matches!(error, StoreError::Damaged { .. }), "{error}");
}

/// The fsync fails, and so does the following write of the unsynced marker.
#[test]
fn failed_fsync_is_remembered_if_marker_write_fails() {
    for writes in 0..60 {
        let mut fixture = Fixture::new(writes.into());
        fixture.append_many(50, 300);
        let mut state = fixture.disk.state();
        (state.fail_sync_after, state.fail_write_after) = (Some(0), Some(writes));
        drop(state);
        fixture.append_all(&vec![vec![7; 300]; 300]).unwrap_err();
        fixture.disk.state().clear_faults();
        let last = fixture.append_with_retry();
        fixture.disk.state().cut_power();
        fixture.restart();
        assert_eq!(fixture.first_and_last(), (1, last), "{writes} writes");
    }
}

/// A journal restored from a backup reuses the number of a lost record.
#[test]
fn transaction_is_deduplicated_by_record_time_and_number() {
    let fixture = Fixture::new(0);
    let handle = |time, number| {
        fixture.write(vec![WriteOp::SetPosition {
            gaps: Vec::new(),
            key: "key".into(),
            time,
            number,
            is_first: true,
            previous_committed: 0,
        }])
    };
    for (time, number) in [(900, 2), (20, 2), (30, 3)] {
        assert_eq!(handle(time, number), Ok(Outcome::Written(0)));
        assert_eq!(handle(time, number), Ok(Outcome::AlreadyHandled));
    }
}

/// The previous process died during its first write to the file.
#[test]
fn file_is_verified_after_crash_during_first_write() {
    let mut fixture = Fixture::new(0);
    fixture.disk.state().small_file_bytes = 0;
    fixture.append_all(&vec![vec![7; 300]; 50]).unwrap();
    fixture.store = Store::in_memory();
    let original = fixture.disk.state().bytes().clone();
    let payload_offset = original.windows(100).position(|bytes| bytes == [7; 100]).unwrap();
    for (is_damaged, has_marker) in [(false, true), (true, false), (true, true)] {
        let mut bytes = original.clone();
        bytes[payload_offset] ^= u8::from(is_damaged);
        if has_marker {
            bytes[PAGE_SIZE - 16..PAGE_SIZE - 8].copy_from_slice(b"is tried");
        }
        fixture.disk.state().replace_file(bytes);
        assert_eq!(open(&fixture.disk).is_err(), is_damaged);
    }
}

#[test]
fn deferred_write_is_committed_after_disk_returns() {
    let fixture = Fixture::new(0);
    let number = fixture.append_with_retry();
    fixture.disk.state().is_attached = false;
    let journal = Arc::clone(&fixture.journal);
    let follower = "follower".into();
    assert!(fixture.store.try_write(WriteOp::Confirm { journal, follower, number, time: 0 }));
    for _ in 0..3 {
        fixture.append(300).unwrap_err();
    }
    fixture.disk.state().is_attached = true;
    fixture.append_with_retry();
    assert_eq!(fixture.store.backend().confirmed(&fixture.journal, "follower"), Some(number));
}

#[tokio::test]
async fn records_are_retained_for_follower_started_while_disk_is_detached() {
    for stops in [false, true] {
        let Fixture { disk, store, .. } = Fixture::new(0);
        let node = Node::builder("Clinic").listen("tcp://127.0.0.1:0").start().await.unwrap();
        let numbers = node.journal::<u64>("numbers", &store).unwrap();
        numbers.append_all(&[1, 2, 3]).await.unwrap();
        let journal = "numbers".into();
        let follower = "old".into();
        store
            .write(vec![WriteOp::Confirm { journal, follower, number: 3, time: 0 }])
            .await
            .unwrap();
        disk.state().is_attached = false;
        let new = numbers.share(&node.group("new")).start().unwrap();
        numbers.set_retention(Retention::UntilConfirmed).await.unwrap();
        if stops {
            new.stop();
            assert!(!new.when_confirmed(1).await);
            numbers.append(&4).await.unwrap_err();
        }
        disk.state().is_attached = true;
        while numbers.append(&4).await.is_err() {}
        numbers.set_retention(Retention::UntilConfirmed).await.unwrap();
        assert_eq!(*store.backend().retained("numbers").start(), 1, "{stops}");
    }
}

#[test]
fn appends_fail_until_original_file_is_back() {
    let fixture = Fixture::new(0);
    let other = Fixture::new(1);
    let last = fixture.append_with_retry();
    other.append_with_retry();
    let theirs = other.disk.state().bytes().clone();
    // An empty file or another store's file at the path must be left unchanged.
    for bytes in [Vec::new(), theirs] {
        fixture.disk.state().is_attached = false;
        assert!(fixture.append(300).is_err());
        let ours = mem::take(fixture.disk.state().bytes());
        fixture.disk.state().replace_file(bytes.clone());
        fixture.disk.state().is_attached = true;
        for _ in 0..3 {
            let error = fixture.append(300).unwrap_err();
            assert!(matches!(error, StoreError::File { .. }), "{error}");
        }
        assert!(*fixture.disk.state().bytes() == bytes);
        fixture.disk.state().replace_file(ours);
    }
    assert!(fixture.append_with_retry() > last);
    assert_eq!(fixture.first_and_last().0, 1);
}

#[test]
fn read_failure_is_not_corruption_and_clears_without_write() {
    let mut fixture = Fixture::new(0);
    fixture.append_many(50, 300);
    for reads in 0..100 {
        fixture.disk.state().kill();
        fixture.disk.state().fail_read_after = Some(reads);
        fixture.store = open(&fixture.disk).unwrap();
        assert_eq!(fixture.first_and_last(), (1, 50));
    }
    // The immediate retry fails too, but the next read succeeds.
    fixture.restart();
    fixture.disk.state().failing_reads = 2;
    assert_eq!(fixture.first_and_last(), (1, 50));
    fixture.restart();
    fixture.disk.state().is_attached = false;
    for _ in 0..3 {
        let error = fixture.records().unwrap_err();
        assert!(matches!(error, StoreError::File { .. }), "{error}");
    }
    fixture.disk.state().is_attached = true;
    assert!((0..10_000).any(|_| fixture.records().is_ok()));
}

/// No kind of corruption may cause a panic.
#[test]
fn corrupt_file_is_refused_and_left_unchanged() {
    let mut fixture = Fixture::new(0);
    for size in [300, 5_000] {
        fixture.append_all(&vec![vec![7; size]; 20]).unwrap();
        fixture.confirm(5).unwrap();
    }
    fixture.store = Store::in_memory();
    let original = fixture.disk.state().bytes().clone();
    let pages = (0..original.len())
        .step_by(PAGE_SIZE)
        .filter(|offset| original[*offset..offset + PAGE_SIZE] != [0; PAGE_SIZE]);
    let mut detected = 0;
    for offset in pages.step_by(3) {
        let mut zeros = original.clone();
        let mut noise = original.clone();
        let mut flipped = original.clone();
        zeros[offset..offset + PAGE_SIZE].fill(0);
        fastrand::Rng::with_seed(offset as u64).fill(&mut noise[offset..offset + PAGE_SIZE]);
        flipped[offset + offset / PAGE_SIZE % 64] ^= 1;
        for bytes in [zeros, noise, flipped, original[..offset].to_vec()] {
            detected += u32::from(is_refused(bytes));
        }
    }
    assert!(detected > 20, "{detected}");
}

/// redb verifies no checksums on reads, and computes a new checksum for each page that it rewrites.
#[test]
fn corruption_of_open_file_is_neither_read_nor_rewritten() {
    let read: fn(&Fixture) -> Result<(), StoreError> = |fixture| fixture.records().map(drop);
    for access in [read, |fixture| fixture.set_retention(Retention::Bytes(30_000)).map(drop)] {
        let mut fixture = Fixture::new(0);
        fixture.append_all(&vec![vec![7; 300]; 200]).unwrap();
        fixture.store = Store::in_memory();
        // Treat the file as large, so that opening the file caches few pages.
        fixture.disk.state().small_file_bytes = 0;
        fixture.store = open(&fixture.disk).unwrap();
        for page in fixture.disk.state().bytes().chunks_mut(PAGE_SIZE) {
            if let Some(offset) = page.windows(300).position(|window| window == [7; 300]) {
                page[offset + 100] = 8;
            }
        }
        let result = access(&fixture).and_then(|()| fixture.append(300));
        assert!(matches!(result, Err(StoreError::Damaged { .. })), "{result:?}");
        fixture.store = Store::in_memory();
        assert!(matches!(open(&fixture.disk), Err(StoreError::Damaged { .. })));
    }
}

/// Opens and uses a store with the given contents, and returns whether corruption was detected.
fn is_refused(bytes: Vec<u8>) -> bool {
    let disk = SimDisk::new(0);
    disk.state().replace_file(bytes.clone());
    let store = match open(&disk) {
        Ok(store) => store,
        Err(error) => {
            assert!(matches!(error, StoreError::Damaged { .. }), "{error}");
            assert!(*disk.state().bytes() == bytes, "{error}");
            return true;
        }
    };
    let fixture = Fixture { disk, store, journal: "journal".into() };
    let result = fixture.records().map(drop).and_then(|()| fixture.append(300).map(drop));
    let Err(error) = result else { return false };
    assert!(matches!(error, StoreError::Damaged { .. }), "{error}");
    assert!(fixture.append(300).is_err());
    assert!(*fixture.disk.state().bytes() == bytes, "{error}");
    true
}

/// Simulates an interrupted `cp` of a closed store and of an open store.
#[test]
fn truncated_copy_is_reported_as_truncated_without_panic() {
    let panics = count_thread_panics();
    for (is_closed, size) in [(true, 500), (false, 500), (true, 20_000), (false, 20_000)] {
        let mut fixture = Fixture::new(0);
        fixture.append_many(200, size);
        if is_closed {
            fixture.store = Store::in_memory();
        }
        let original = fixture.disk.state().bytes().clone();
        let edge_cases = [1, 8, 9, 64, 319, 320, 4_095, 4_096, 4_097, original.len() - 1];
        for length in edge_cases.into_iter().chain((61_000..original.len()).step_by(61_000)) {
            fixture.disk = SimDisk::new(0);
            fixture.disk.state().replace_file(original[..length].to_vec());
            match open(&fixture.disk) {
                Err(StoreError::Damaged { why: reason, .. }) => {
                    assert!(reason.starts_with("the file is truncated: "), "{length}: {reason}");
                }
                // The missing end was unused, or held at most the last record.
                Ok(store) if !is_closed => {
                    fixture.store = store;
                    assert!(fixture.first_and_last().1 >= 199, "{length} of {}", original.len());
                }
                other => panic!("{length} of {}: {other:?}", original.len()),
            }
        }
    }
    assert_eq!(panics.load(Ordering::Relaxed), 0);
}

/// Counts the panics on this thread, including caught panics, which still appear in the log.
fn count_thread_panics() -> Arc<AtomicUsize> {
    let panics = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&panics);
    let thread = thread::current().id();
    let previous_hook = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        counter.fetch_add(usize::from(thread::current().id() == thread), Ordering::Relaxed);
        previous_hook(panic);
    }));
    panics
}

#[tokio::test]
async fn runtime_threads_never_block_on_disk() {
    let Fixture { disk, store, .. } = Fixture::new(0);
    disk.state().nonblocking_thread = Some(thread::current().id());
    let node = Node::builder("Clinic").listen("tcp://127.0.0.1:0").offset_store(&store);
    let node = node.start().await.unwrap();
    let numbers = node.journal::<u64>("numbers", &store).unwrap();
    numbers.append_all(&[1, 2, 3]).await.unwrap();
    assert_eq!(
        (numbers.last(), numbers.records(1).next().await.unwrap().unwrap().number),
        (Ok(3), 1)
    );
    node.spawn("/user/adder", async |_: u64, _: &mut Context| {}).unwrap();
    let adder = node.resolve(node.path("/user/adder").unwrap()).unwrap();
    let follower = numbers.follow(&adder).named("adder").start().unwrap();
    assert!(follower.when_confirmed(3).await);
    let shared = numbers.share(&node.group("adders")).start().unwrap();
    let mut sum = numbers.fold("sum", 0_u64, |sum, number| *sum += number.message);
    assert_eq!(sum.state().await, Ok(&6));
    numbers.set_retention(Retention::UntilConfirmed).await.unwrap();
    assert_eq!(numbers.remove_follower(follower.name()).await, Ok(true));
    shared.stop();
    numbers.set_retention(Retention::All).await.unwrap();
    // Sync in both roles: as the initiator and as the responder.
    let other = node.journal::<u64>("numbers", &Store::in_memory()).unwrap();
    other.append(&4).await.unwrap();
    for (initiator, responder) in [(&numbers, &other), (&other, &numbers)] {
        responder.open_to(Peers::Any).unwrap();
        initiator.sync(&node.address()).await.unwrap();
    }
    assert_eq!(numbers.last(), Ok(4));
    assert!(!disk.state().has_blocked);
}
