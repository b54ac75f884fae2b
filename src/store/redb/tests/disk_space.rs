//! Tests of full disks, file size limits and compaction.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use super::Desk;
use super::sim_disk::PAGE;
use crate::codec::Bytes;
use crate::store::{Keep, Outcome, Record, Step, StoreError};

/// Appends until the disk is full, and returns the last record number.
fn fill(desk: &Desk, size: usize) -> u64 {
    let together = vec![vec![7; size]; 20_000 / size];
    let refused = (0..).find_map(|_| desk.append_all(&together).err());
    assert!(matches!(refused, Some(StoreError::Full { .. })), "{refused:?}");
    desk.store.tables().last(&desk.journal)
}

#[test]
fn a_disk_full_of_records_has_room_as_soon_as_all_are_confirmed() {
    for (size, is_restarted) in [(300, false), (300, true), (20_000, false), (20_000, true)] {
        let mut desk = Desk::new(0);
        desk.disk.world().size = (4 << 20) / PAGE;
        desk.keep(Keep::UntilConfirmed).unwrap();
        desk.append(size).unwrap();
        desk.confirm(1).unwrap();
        for round in 0..25 {
            fill(&desk, size);
            if is_restarted {
                desk.open_again();
            }
            desk.keep(Keep::UntilConfirmed).unwrap();
            // Another append may fit, because the restarted store does not know yet how much space
            // an append needs.
            let last = fill(&desk, size);
            desk.confirm(last).unwrap();
            let appended = desk.append(size);
            assert_eq!(appended, Ok(last + 1), "{size}, {is_restarted}, {round}");
        }
    }
}

/// Otherwise a single failing record would block its follower until the disk has space for appends
/// again.
#[test]
fn a_full_disk_takes_records_that_are_set_aside() {
    for size in [300, 20_000] {
        let desk = Desk::new(0);
        desk.disk.world().size = (4 << 20) / PAGE;
        fill(&desk, size);
        for number in 1..=20 {
            let record = Record { number, time: number, format: 0, message: Bytes(vec![7; size]) };
            let (journal, follower, why) =
                (Arc::clone(&desk.journal), "follower".into(), "no paper".into());
            let step = Step::SetAside { journal, follower, record, why, after: Some(number - 1) };
            assert_eq!(desk.write(vec![step]), Ok(Outcome::Written(0)), "{size}, {number}");
        }
    }
}

#[test]
fn a_full_disk_is_no_reason_to_move() {
    let desk = Desk::new(0);
    desk.append(300).unwrap();
    let file = desk.disk.world().named;
    for others in [100, 50, 0] {
        let mut world = desk.disk.world();
        world.others = 0;
        world.size = world.size.min(1_000);
        world.others = world.room().min(others);
        drop(world);
        fill(&desk, 20_000);
        fill(&desk, 300);
    }
    desk.disk.world().size = usize::MAX;
    desk.append_at_last();
    assert_eq!(desk.disk.world().named, file);
}

#[test]
fn a_full_disk_and_one_that_is_gone_are_trouble_until_they_are_mended() {
    let desk = Desk::new(0);
    let trouble = || desk.store.tables().health().trouble();
    desk.append(300).unwrap();
    assert_eq!(trouble(), None);
    for is_full in [true, false] {
        if is_full {
            let mut world = desk.disk.world();
            world.others = world.room();
            drop(world);
            fill(&desk, 20_000);
        } else {
            desk.disk.world().is_there = false;
            desk.append(300).unwrap_err();
        }
        assert_eq!(matches!(trouble(), Some(StoreError::Full { .. })), is_full);
        assert_ne!(trouble(), None);
        desk.disk.world().mend();
        // The error must clear without another write.
        let began = Instant::now();
        while trouble().is_some() {
            assert!(began.elapsed() < Duration::from_secs(60), "{:?}", trouble());
            thread::yield_now();
        }
        desk.append(300).unwrap();
    }
}

/// Such a limit can come from the process's resource limits or from a FAT file system.
#[test]
fn a_file_that_may_not_become_larger_is_trouble_also_when_small_writes_succeed() {
    let desk = Desk::new(0);
    let trouble = || desk.store.tables().health().trouble();
    desk.append(300).unwrap();
    let length = desk.disk.world().bytes().len();
    desk.disk.world().largest = length;
    let fill = || (0..).find_map(|_| desk.append(20_000).err());
    for _ in 0..3 {
        let refused = fill();
        assert!(matches!(refused, Some(StoreError::File { .. })), "{refused:?}");
        assert_eq!(trouble(), refused);
        desk.confirm(1).unwrap();
        assert_eq!(trouble(), refused);
    }
    desk.disk.world().largest = usize::MAX;
    desk.append(20_000).unwrap();
    assert_eq!(trouble(), None);
}

#[test]
fn a_refused_record_costs_no_look_at_the_whole_file() {
    let desk = Desk::new(0);
    desk.append_each(500, 20_000);
    let mut world = desk.disk.world();
    // Another program has taken all free space.
    world.others = world.room();
    let (read, length) = (world.read, world.bytes().len());
    drop(world);
    fill(&desk, 20_000);
    for _ in 0..20 {
        assert!(matches!(desk.append(20_000), Err(StoreError::Full { .. })));
        assert_eq!(desk.store.tables().read(&desk.journal, 0, (1, 1)).unwrap().len(), 1);
    }
    let read = desk.disk.world().read - read;
    assert!(read < length / 2, "{read} of {length} bytes were read");
}

#[test]
fn a_file_becomes_smaller_when_most_of_it_is_free() {
    for (together, size) in [(100, 20_000), (2, 1_000_000)] {
        let mut desk = Desk::new(0);
        for _ in 0..20 {
            desk.append_all(&vec![vec![7; size]; together]).unwrap();
        }
        let before = desk.disk.world().bytes().len();
        desk.keep(Keep::Bytes(1 << 20)).unwrap();
        // Records appended during compaction must be preserved too.
        while desk.disk.world().bytes().len() > before / 4 {
            assert!(desk.append(300).unwrap() < 10_000, "it stays as large as it is");
        }
        let (first, last) = desk.numbers();
        assert!(first > 19 * together as u64, "{first} to {last}");
        desk.disk.world().cut_power();
        desk.open_again();
        assert_eq!(desk.numbers(), (first, last));
        assert_eq!(desk.append(300), Ok(last + 1));
    }
}
