//! Tests of disk failures, disappearing disks and file corruption.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::{mem, panic, thread};

use super::sim_disk::{Double, PAGE};
use super::{Desk, open};
use crate::node::{Context, Node, Peers};
use crate::store::{Keep, Outcome, Step, Store, StoreError};

#[test]
fn nothing_builds_on_what_a_failed_sync_has_left_out() {
    for (seed, is_killed) in (0..20).flat_map(|seed| [(seed, false), (seed, true)]) {
        let mut desk = Desk::new(seed);
        desk.append_each(50, 300);
        desk.disk.world().syncs = Some(0);
        let refused = desk.append_all(&vec![vec![7; 300]; 300]).unwrap_err();
        assert!(matches!(refused, StoreError::File { .. }), "{refused}");
        if is_killed {
            desk.open_again();
        }
        let last = (0..50).fold(0, |_, _| desk.append_at_last());
        desk.disk.world().cut_power();
        desk.open_again();
        assert_eq!(desk.numbers(), (1, last), "seed {seed}, {is_killed}");
    }
}

/// Kills the process at successive points during the move into a new file, with and without a power
/// failure.
#[test]
fn a_store_that_is_killed_while_it_moves_is_whole() {
    let mut moves = 0;
    for calls in (0..400).step_by(7) {
        let mut desk = Desk::new(calls.into());
        desk.append_each(20, 300);
        desk.disk.world().syncs = Some(0);
        desk.append_all(&vec![vec![7; 300]; 100]).unwrap_err();
        desk.disk.world().calls = Some(calls);
        let appended = (0..5).filter(|_| desk.append(300).is_ok()).count();
        moves += u32::from(appended == 0);
        for is_cut in [calls % 2 == 0, true] {
            if is_cut {
                desk.disk.world().cut_power();
            }
            desk.open_again();
            let (first, last) = desk.numbers();
            assert!(first == 1 && last >= 20 + appended as u64, "{calls} calls: {last}");
            desk.append_at_last();
        }
    }
    assert!(moves > 5, "{moves}");
}

#[test]
fn a_power_cut_while_the_file_grows_costs_nothing() {
    for calls in (0..2_000).step_by(17) {
        let mut desk = Desk::new(calls.into());
        desk.append_each(10, 300);
        desk.disk.world().calls = Some(calls);
        let appended = desk.append_all(&vec![vec![7; 20_000]; 200]);
        desk.disk.world().cut_power();
        desk.open_again();
        let (first, last) = desk.numbers();
        assert!(first == 1 && (last == 210 || last == 10 && appended.is_err()), "{calls}: {last}");
    }
}

#[test]
fn a_store_that_cannot_move_for_want_of_room_says_what_that_takes() {
    let desk = Desk::new(0);
    desk.append_each(50, 20_000);
    desk.disk.world().syncs = Some(0);
    desk.append(300).unwrap_err();
    desk.disk.world().size = 300;
    let refused = desk.append(300).unwrap_err().to_string();
    let (_, bytes) = refused.split_once("into a new file: ").expect(&refused);
    let (bytes, otherwise) = bytes.split_once(" bytes must be free").unwrap();
    let bytes: usize = bytes.parse().unwrap();
    assert!(otherwise.contains("mount the disk anew"), "{refused}");
    assert!(desk.records().is_err(), "nobody may build on what may not stay");
    let mut world = desk.disk.world();
    assert!((50 * 20_000..world.bytes().len() + (2 << 20)).contains(&bytes), "{refused}");
    world.size = usize::MAX;
    world.others = world.room() - bytes.div_ceil(PAGE);
    drop(world);
    assert!(desk.append_at_last() > 50);
}

/// After a remount, the page cache matches the disk, and the whole file is verified in place.
#[test]
fn a_store_whose_disk_is_mounted_anew_needs_no_room_for_a_copy() {
    for (seed, is_cut) in (0..20).flat_map(|seed| [(seed, false), (seed, true)]) {
        let mut desk = Desk::new(seed);
        desk.append_each(50, 20_000);
        desk.disk.world().syncs = Some(0);
        desk.append_all(&vec![vec![7; 300]; 300]).unwrap_err();
        desk.disk.world().kill();
        let mut world = desk.disk.world();
        world.others = world.room() - 100;
        drop(world);
        let refused = open(&desk.disk).unwrap_err().to_string();
        assert!(refused.contains("bytes must be free"), "{refused}");

        match is_cut {
            true => desk.disk.world().cut_power(),
            false => desk.disk.world().mount_again(),
        }
        let file = desk.disk.world().named;
        desk.open_again();
        let last = desk.numbers().1;
        assert!(last == 50 || last == 350, "seed {seed}, {is_cut}: {last}");
        let last = (0..20).fold(0, |_, _| desk.append_at_last());
        assert_eq!(desk.disk.world().named, file, "it has moved");
        desk.disk.world().cut_power();
        desk.open_again();
        assert_eq!(desk.numbers(), (1, last), "seed {seed}, {is_cut}");
    }
}

/// All writes reached the disk except for a single page.
#[test]
fn a_store_that_has_lost_something_is_refused_also_after_another_mount() {
    let desk = Desk::new(0);
    desk.disk.world().small = 0;
    desk.append_all(&vec![vec![7; 300]; 50]).unwrap();
    let Desk { disk, store, .. } = desk;
    drop(store);
    let mut bytes = disk.world().bytes().clone();
    let text = bytes.windows(100).position(|bytes| bytes == [7; 100]).unwrap();
    bytes[text] ^= 1;
    bytes[PAGE - 40..PAGE - 16].fill(9);
    bytes[PAGE - 8..PAGE].copy_from_slice(b"unsynced");
    disk.world().put(bytes);
    let refused = open(&disk).unwrap_err();
    assert!(matches!(refused, StoreError::Damaged { .. }), "{refused}");
}

/// The fsync fails, and so does the following write of the unsynced marker.
#[test]
fn a_failed_sync_is_remembered_also_where_it_cannot_be_noted() {
    for writes in 0..60 {
        let mut desk = Desk::new(writes.into());
        desk.append_each(50, 300);
        let mut world = desk.disk.world();
        (world.syncs, world.writes) = (Some(0), Some(writes));
        drop(world);
        desk.append_all(&vec![vec![7; 300]; 300]).unwrap_err();
        desk.disk.world().mend();
        let last = desk.append_at_last();
        desk.disk.world().cut_power();
        desk.open_again();
        assert_eq!(desk.numbers(), (1, last), "{writes} writes");
    }
}

/// A journal restored from a backup reuses the number of a lost record.
#[test]
fn a_transaction_counts_as_done_for_its_very_record() {
    let desk = Desk::new(0);
    let handle = |time, number| {
        desk.write(vec![Step::Handled {
            gaps: Vec::new(),
            key: "key".into(),
            time,
            number,
            is_first: true,
            behind: 0,
        }])
    };
    for (time, number) in [(900, 2), (20, 2), (30, 3)] {
        assert_eq!(handle(time, number), Ok(Outcome::Written(0)));
        assert_eq!(handle(time, number), Ok(Outcome::WasHandled));
    }
}

/// The previous process died during its first write to the file.
#[test]
fn a_file_that_somebody_has_died_of_is_checked() {
    let mut desk = Desk::new(0);
    desk.disk.world().small = 0;
    desk.append_all(&vec![vec![7; 300]; 50]).unwrap();
    desk.store = Store::in_memory();
    let whole = desk.disk.world().bytes().clone();
    let text = whole.windows(100).position(|bytes| bytes == [7; 100]).unwrap();
    for (is_damaged, was_tried) in [(false, true), (true, false), (true, true)] {
        let mut bytes = whole.clone();
        bytes[text] ^= u8::from(is_damaged);
        if was_tried {
            bytes[PAGE - 16..PAGE - 8].copy_from_slice(b"is tried");
        }
        desk.disk.world().put(bytes);
        assert_eq!(open(&desk.disk).is_err(), is_damaged);
    }
}

#[test]
fn what_nobody_waits_for_is_written_as_soon_as_it_can_be() {
    let desk = Desk::new(0);
    let number = desk.append_at_last();
    desk.disk.world().is_there = false;
    let (journal, follower) = (Arc::clone(&desk.journal), "follower".into());
    assert!(desk.store.write_later(Step::Confirm { journal, follower, number, time: 0 }));
    for _ in 0..3 {
        desk.append(300).unwrap_err();
    }
    desk.disk.world().is_there = true;
    desk.append_at_last();
    assert_eq!(desk.store.tables().confirmed(&desk.journal, "follower"), Some(number));
}

#[tokio::test]
async fn records_are_kept_for_a_follower_that_starts_while_the_disk_is_gone() {
    for stops in [false, true] {
        let Desk { disk, store, .. } = Desk::new(0);
        let node = Node::builder("Clinic").listen("tcp://127.0.0.1:0").start().await.unwrap();
        let numbers = node.journal::<u64>("numbers", &store).unwrap();
        numbers.append_all(&[1, 2, 3]).await.unwrap();
        let (journal, follower) = ("numbers".into(), "old".into());
        store.write(vec![Step::Confirm { journal, follower, number: 3, time: 0 }]).await.unwrap();
        disk.world().is_there = false;
        let new = numbers.share(&node.group("new")).start().unwrap();
        numbers.keep(Keep::UntilConfirmed).await.unwrap();
        if stops {
            new.stop();
            assert!(!new.when_confirmed(1).await);
            numbers.append(&4).await.unwrap_err();
        }
        disk.world().is_there = true;
        while numbers.append(&4).await.is_err() {}
        numbers.keep(Keep::UntilConfirmed).await.unwrap();
        assert_eq!(*store.tables().there("numbers").start(), 1, "{stops}");
    }
}

#[test]
fn a_disk_that_is_gone_gets_no_records_until_it_is_back() {
    let (desk, other) = (Desk::new(0), Desk::new(1));
    let last = desk.append_at_last();
    other.append_at_last();
    let theirs = other.disk.world().bytes().clone();
    // An empty file or another store's file at the path must be left unchanged.
    for bytes in [Vec::new(), theirs] {
        desk.disk.world().is_there = false;
        assert!(desk.append(300).is_err());
        let ours = mem::take(desk.disk.world().bytes());
        desk.disk.world().put(bytes.clone());
        desk.disk.world().is_there = true;
        for _ in 0..3 {
            let refused = desk.append(300).unwrap_err();
            assert!(matches!(refused, StoreError::File { .. }), "{refused}");
        }
        assert!(*desk.disk.world().bytes() == bytes);
        desk.disk.world().put(ours);
    }
    assert!(desk.append_at_last() > last);
    assert_eq!(desk.numbers().0, 1);
}

#[test]
fn a_failed_read_is_no_damage_and_needs_no_write_to_be_over() {
    let mut desk = Desk::new(0);
    desk.append_each(50, 300);
    for reads in 0..100 {
        desk.disk.world().kill();
        desk.disk.world().reads = Some(reads);
        desk.store = open(&desk.disk).unwrap();
        assert_eq!(desk.numbers(), (1, 50));
    }
    // The immediate retry fails too, but the next read succeeds.
    desk.open_again();
    desk.disk.world().bad_reads = 2;
    assert_eq!(desk.numbers(), (1, 50));
    desk.open_again();
    desk.disk.world().is_there = false;
    for _ in 0..3 {
        let refused = desk.records().unwrap_err();
        assert!(matches!(refused, StoreError::File { .. }), "{refused}");
    }
    desk.disk.world().is_there = true;
    assert!((0..10_000).any(|_| desk.records().is_ok()));
}

/// No kind of corruption may cause a panic.
#[test]
fn a_damaged_file_is_refused_and_left_as_it_is() {
    let mut desk = Desk::new(0);
    for size in [300, 5_000] {
        desk.append_all(&vec![vec![7; size]; 20]).unwrap();
        desk.confirm(5).unwrap();
    }
    desk.store = Store::in_memory();
    let whole = desk.disk.world().bytes().clone();
    let pages = (0..whole.len()).step_by(PAGE).filter(|at| whole[*at..at + PAGE] != [0; PAGE]);
    let mut refused = 0;
    for at in pages.step_by(3) {
        let (mut zeros, mut noise, mut flipped) = (whole.clone(), whole.clone(), whole.clone());
        zeros[at..at + PAGE].fill(0);
        fastrand::Rng::with_seed(at as u64).fill(&mut noise[at..at + PAGE]);
        flipped[at + at / PAGE % 64] ^= 1;
        for bytes in [zeros, noise, flipped, whole[..at].to_vec()] {
            refused += u32::from(is_refused(bytes));
        }
    }
    assert!(refused > 20, "{refused}");
}

/// redb verifies no checksums on reads, and computes a new checksum for each page that it rewrites.
#[test]
fn damage_that_comes_while_the_file_is_open_is_neither_read_nor_written_anew() {
    let read: fn(&Desk) -> Result<(), StoreError> = |desk| desk.records().map(drop);
    for touch in [read, |desk| desk.keep(Keep::Bytes(30_000)).map(drop)] {
        let mut desk = Desk::new(0);
        desk.append_all(&vec![vec![7; 300]; 200]).unwrap();
        desk.store = Store::in_memory();
        // Treat the file as large, so that opening the file caches few pages.
        desk.disk.world().small = 0;
        desk.store = open(&desk.disk).unwrap();
        for page in desk.disk.world().bytes().chunks_mut(PAGE) {
            if let Some(at) = page.windows(300).position(|it| it == [7; 300]) {
                page[at + 100] = 8;
            }
        }
        let found = touch(&desk).and_then(|()| desk.append(300));
        assert!(matches!(found, Err(StoreError::Damaged { .. })), "{found:?}");
        desk.store = Store::in_memory();
        assert!(matches!(open(&desk.disk), Err(StoreError::Damaged { .. })));
    }
}

/// Opens and uses a store with the given contents, and returns whether corruption was detected.
fn is_refused(bytes: Vec<u8>) -> bool {
    let disk = Double::new(0);
    disk.world().put(bytes.clone());
    let store = match open(&disk) {
        Ok(store) => store,
        Err(error) => {
            assert!(matches!(error, StoreError::Damaged { .. }), "{error}");
            assert!(*disk.world().bytes() == bytes, "{error}");
            return true;
        }
    };
    let desk = Desk { disk, store, journal: "journal".into() };
    let used = desk.records().map(drop).and_then(|()| desk.append(300).map(drop));
    let Err(error) = used else { return false };
    assert!(matches!(error, StoreError::Damaged { .. }), "{error}");
    assert!(desk.append(300).is_err());
    assert!(*desk.disk.world().bytes() == bytes, "{error}");
    true
}

/// Simulates an interrupted `cp` of a closed store and of an open store.
#[test]
fn a_copy_that_ends_too_early_is_refused_in_these_words_without_a_panic() {
    let panics = panics_of_this_thread();
    for (is_closed, size) in [(true, 500), (false, 500), (true, 20_000), (false, 20_000)] {
        let mut desk = Desk::new(0);
        desk.append_each(200, size);
        if is_closed {
            desk.store = Store::in_memory();
        }
        let whole = desk.disk.world().bytes().clone();
        let odd = [1, 8, 9, 64, 319, 320, 4_095, 4_096, 4_097, whole.len() - 1];
        for length in odd.into_iter().chain((61_000..whole.len()).step_by(61_000)) {
            desk.disk = Double::new(0);
            desk.disk.world().put(whole[..length].to_vec());
            match open(&desk.disk) {
                Err(StoreError::Damaged { why, .. }) => {
                    assert!(why.starts_with("it ends too early: "), "{length}: {why}");
                }
                // The missing end was unused, or held at most the last record.
                Ok(store) if !is_closed => {
                    desk.store = store;
                    assert!(desk.numbers().1 >= 199, "{length} of {}", whole.len());
                }
                other => panic!("{length} of {}: {other:?}", whole.len()),
            }
        }
    }
    assert_eq!(panics.load(Ordering::Relaxed), 0);
}

/// Counts the panics on this thread, including caught panics, which still appear in the log.
fn panics_of_this_thread() -> Arc<AtomicUsize> {
    let panics = Arc::new(AtomicUsize::new(0));
    let (counted, thread, show) = (Arc::clone(&panics), thread::current().id(), panic::take_hook());
    panic::set_hook(Box::new(move |panic| {
        counted.fetch_add(usize::from(thread::current().id() == thread), Ordering::Relaxed);
        show(panic);
    }));
    panics
}

#[tokio::test]
async fn no_thread_of_the_runtime_waits_for_the_disk() {
    let Desk { disk, store, .. } = Desk::new(0);
    disk.world().hurried = Some(thread::current().id());
    let node = Node::builder("Clinic").listen("tcp://127.0.0.1:0").positions(&store);
    let node = node.start().await.unwrap();
    let numbers = node.journal::<u64>("numbers", &store).unwrap();
    numbers.append_all(&[1, 2, 3]).await.unwrap();
    assert_eq!(
        (numbers.last(), numbers.records(1).next().await.unwrap().unwrap().number),
        (Ok(3), 1)
    );
    node.spawn("/user/adder", async |_: u64, _: &mut Context| {}).unwrap();
    let adder = node.resolve(node.path("/user/adder").unwrap()).unwrap();
    let follower = numbers.follow(&adder).start().unwrap();
    assert!(follower.when_confirmed(3).await);
    let shared = numbers.share(&node.group("adders")).start().unwrap();
    let mut sum = numbers.fold(0_u64, |sum, number| *sum += number.message);
    assert_eq!(sum.state().await, Ok(&6));
    numbers.keep(Keep::UntilConfirmed).await.unwrap();
    assert_eq!(numbers.forget(follower.name()).await, Ok(true));
    shared.stop();
    // Sync in both roles: as the initiator and as the responder.
    let other = node.journal::<u64>("numbers", &Store::in_memory()).unwrap();
    other.append(&4).await.unwrap();
    for (one, with) in [(&numbers, &other), (&other, &numbers)] {
        with.open_to(Peers::Any);
        one.sync(&node.address()).await.unwrap();
    }
    assert_eq!(numbers.last(), Ok(4));
    assert!(!disk.world().has_waited);
}
