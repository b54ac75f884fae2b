//! Tests of online backups.

use std::cell::Cell;
use std::collections::HashMap;
use std::sync::Arc;
use std::{fs, thread};

use super::{Desk, Double};
use crate::codec::Bytes;
use crate::store::backend::{Backend, JournalCache};
use crate::store::redb::copy::{add, lacking};
use crate::store::redb::integrity::Image;
use crate::store::redb::schema::Tables;
use crate::store::{Keep, Record, Step, Store, StoreError};

fn back_up(desk: &Desk, to: &std::path::Path) -> Result<(), StoreError> {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    runtime.block_on(desk.store.back_up(to))
}

#[test]
fn a_backup_is_a_store_of_its_own_while_the_original_goes_on() {
    let folder = tempfile::tempdir().unwrap();
    let desk = Desk::new(0);
    desk.append_each(150, 20_000);
    desk.confirm(3).unwrap();
    for (name, keep) in [("first", Keep::All), ("second", Keep::UntilConfirmed)] {
        desk.keep(keep).unwrap();
        let to = folder.path().join(name);
        let before = desk.numbers().1;
        let after = thread::scope(|scope| {
            let backup = scope.spawn(|| back_up(&desk, &to));
            while !backup.is_finished() {
                desk.append(20_000).unwrap();
            }
            backup.join().unwrap().unwrap();
            desk.numbers().1
        });
        let (store, journal) = (Store::open(&to).unwrap(), desk.journal.clone());
        assert_eq!(store.tables().id(), desk.store.tables().id());
        assert_eq!(store.tables().confirmed(&journal, "follower"), Some(3));
        let copy = Desk { disk: Double::new(0), store, journal };
        let (first, last) = copy.numbers();
        assert!(first <= 4 && (before..=after).contains(&last), "{first} to {last}");
        assert_eq!(copy.records().unwrap().len() as u64, last + 1 - first);
        assert_eq!(copy.append(300), Ok(last + 1));
        assert_eq!(desk.append(300), Ok(after + 1));
    }
    assert_eq!(fs::read_dir(&folder).unwrap().count(), 2, "nothing else is left there");
}

#[test]
fn a_backup_that_cannot_be_made_says_why_and_leaves_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let (desk, there) = (Desk::new(0), folder.path().join("there"));
    desk.append(300).unwrap();
    fs::write(&there, "something else").unwrap();
    let refused = back_up(&desk, &there).unwrap_err().to_string();
    assert!(refused.contains("there is a file already"), "{refused}");
    assert_eq!(fs::read(&there).unwrap(), b"something else");
    let refused = back_up(&desk, &folder.path().join("missing/backup")).unwrap_err().to_string();
    assert!(refused.contains("missing/backup"), "{refused}");
    // A partial backup left by a crash does not block a new backup.
    fs::write(folder.path().join("backup.unfinished"), "half").unwrap();
    desk.disk.world().is_there = false;
    desk.append(300).unwrap_err();
    back_up(&desk, &folder.path().join("backup")).unwrap_err();
    assert_eq!(fs::read_dir(&folder).unwrap().count(), 1);
    desk.disk.world().is_there = true;
    desk.append_at_last();
    back_up(&desk, &folder.path().join("backup")).unwrap();
}

#[cfg(feature = "entities")]
#[test]
fn a_backup_has_the_states_of_entities_and_who_may_write_them() {
    let (folder, desk) = (tempfile::tempdir().unwrap(), Desk::new(0));
    let (kind, key): (Arc<str>, Arc<str>) = ("cart".into(), "ada".into());
    let stay = |number| Step::Stay { kind: kind.clone(), shard: 3, number };
    let state = Some(("bincode:a.v1.B".to_owned(), vec![7]));
    let keep = |number| Step::Entity {
        kind: kind.clone(),
        shard: 3,
        number,
        key: key.clone(),
        base: crate::store::Version::NONE,
        state: state.clone(),
    };
    desk.write(vec![stay(5)]).unwrap();
    desk.write(vec![keep(5)]).unwrap();
    let to = folder.path().join("backup");
    back_up(&desk, &to).unwrap();
    let (store, journal) = (Store::open(&to).unwrap(), desk.journal.clone());
    assert_eq!(store.tables().local().unwrap().entity(&kind, &key), Ok(state.clone()));
    let copy = Desk { disk: Double::new(0), store, journal };
    assert!(matches!(copy.write(vec![stay(4)]), Err(StoreError::Refused { highest: 5 })));
    assert!(matches!(copy.write(vec![keep(6)]), Err(StoreError::Refused { highest: 5 })));
}

/// Set `WRITE_GOLDEN` to regenerate the golden backup.
#[test]
fn backups_of_earlier_versions_say_how_far_followers_were() {
    let (folder, golden) = (tempfile::tempdir().unwrap(), "tests/golden/store-2-backup.lz4");
    let (path, here) = (folder.path().join("backup"), "/user/billing");
    if std::env::var_os("WRITE_GOLDEN").is_some() {
        let desk = Desk::new(0);
        desk.append_each(5, 300);
        let whose = || (desk.journal.clone(), here.into());
        for number in [4, 5] {
            let ((journal, follower), message) = (whose(), Bytes(vec![7]));
            let (record, why) = (Record { number, time: 1, format: 0, message }, "why".to_owned());
            let after = Some(number - 1);
            desk.write(vec![Step::SetAside { journal, follower, record, why, after }]).unwrap();
        }
        let key = format!("{:032x}\0visits\0{here}", 7).into();
        desk.write(vec![Step::Handled {
            key,
            time: 8,
            number: 9,
            gaps: Vec::new(),
            is_first: false,
            behind: 0,
        }])
        .unwrap();
        assert!(desk.store.tables().exact().is_empty());
        back_up(&desk, &path).unwrap();
        fs::write(golden, lz4_flex::compress_prepend_size(&fs::read(&path).unwrap())).unwrap();
    }
    let bytes = lz4_flex::decompress_size_prepended(&fs::read(golden).unwrap()).unwrap();
    fs::write(&path, bytes).unwrap();
    for _ in 0..2 {
        let store = Store::open(&path).unwrap();
        let exact: Vec<_> = store.tables().exact().into_iter().collect();
        assert_eq!(exact, [(format!("{:016x}\0visits\0{here}", 0), 9)]);
        assert_eq!(store.tables().skipped("journal", here), Ok((3, 5)));
    }
}

/// Set `WRITE_GOLDEN` to regenerate the golden backup.
#[test]
fn backups_of_earlier_versions_say_which_records_followers_went_past() {
    let (folder, golden) = (tempfile::tempdir().unwrap(), "tests/golden/store-2-gaps.lz4");
    let (path, gaps) = (folder.path().join("backup"), vec![(2, 2), (4, 7)]);
    let key: Arc<str> = format!("{:032x}\0visits\0/user/billing", 7).into();
    if std::env::var_os("WRITE_GOLDEN").is_some() {
        let (desk, key, gaps) = (Desk::new(0), Arc::clone(&key), gaps.clone());
        let handled = Step::Handled { key, time: 8, number: 9, gaps, is_first: true, behind: 0 };
        desk.write(vec![handled]).unwrap();
        back_up(&desk, &path).unwrap();
        fs::write(golden, lz4_flex::compress_prepend_size(&fs::read(&path).unwrap())).unwrap();
    }
    let bytes = lz4_flex::decompress_size_prepended(&fs::read(golden).unwrap()).unwrap();
    fs::write(&path, bytes).unwrap();
    for _ in 0..2 {
        let position = Store::open(&path).unwrap().tables().handled().remove(&key).unwrap();
        assert_eq!((position.last, &position.gaps), ((8, 9), &gaps));
    }
}

/// Moves `tables` into a new file with the contents of `from`.
fn move_on(tables: &Tables, from: &Tables) {
    let (old, beside) = (from.read_checked().unwrap(), tables.beside().unwrap());
    let (records, _) = lacking(&old, &HashMap::new()).map_err(|it| tables.error(it)).unwrap();
    add(&beside, &records, Some(&old)).unwrap();
    tables.go_on_in(beside).unwrap();
}

#[test]
fn a_backup_goes_on_however_often_the_store_moves() {
    let folder = tempfile::tempdir().unwrap();
    let (file, journal) = (folder.path().join("store"), "journal".into());
    Desk { disk: Double::new(0), store: Store::open(&file).unwrap(), journal }
        .append_each(20, 20_000);
    // Copy from a twin, because the move would otherwise cache the pages that the backup should
    // fail to read.
    let twin = folder.path().join("twin");
    fs::copy(&file, &twin).unwrap();
    let (tables, twin) = (Tables::open(&file).unwrap(), Tables::open(&twin).unwrap());
    let moves = Cell::new(0);
    let is_wanted = || {
        if moves.replace(moves.get() + 1) < 3 {
            move_on(&tables, &twin);
        }
        true
    };
    let copy = folder.path().join("copy");
    tables.back_up(&copy, &is_wanted).unwrap();
    assert!(moves.get() > 3, "it has begun anew after each move");
    assert_eq!(Tables::open(&copy).unwrap().last("journal"), 20);
}

#[test]
fn who_checks_a_store_while_it_moves_finds_no_damage() {
    let folder = tempfile::tempdir().unwrap();
    let tables = Tables::open(&folder.path().join("store")).unwrap();
    let image = tables.with_file(|_, guard| Ok(Image::of(guard)?)).unwrap();
    move_on(&tables, &tables);
    assert!(image.has_whole_head());
    let found = image.has_whole_pages().map_err(|error| tables.error(error));
    assert!(matches!(found, Err(StoreError::File { .. })), "{found:?}");
}
