//! Tests of online backups.

use std::cell::Cell;
use std::sync::Arc;
use std::{fs, thread};

use super::{Fixture, SimDisk};
use crate::codec::Bytes;
use crate::deterministic::HashMap;
use crate::store::backend::{Backend, JournalCache};
use crate::store::redb::file::integrity::FileImage;
use crate::store::redb::schema::RedbBackend;
use crate::store::redb::transfer::copy::{next_batch, write_batch};
use crate::store::{ParkedRun, Record, RecordStamp, Retention, Store, StoreError, WriteOp};

fn back_up(fixture: &Fixture, path: &std::path::Path) -> Result<(), StoreError> {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    runtime.block_on(fixture.store.back_up(path))
}

/// Guarantee: complete-backup.
#[test]
fn backup_during_appends_is_independent_store() {
    let dir = tempfile::tempdir().unwrap();
    let fixture = Fixture::new(0);
    fixture.append_many(150, 20_000);
    fixture.confirm(3).unwrap();
    for (name, policy) in [("first", Retention::All), ("second", Retention::UntilConfirmed)] {
        fixture.set_retention(policy).unwrap();
        let path = dir.path().join(name);
        let before = fixture.first_and_last().1;
        let after = thread::scope(|scope| {
            let backup = scope.spawn(|| back_up(&fixture, &path));
            while !backup.is_finished() {
                fixture.append(20_000).unwrap();
            }
            backup.join().unwrap().unwrap();
            fixture.first_and_last().1
        });
        let store = Store::open(&path).unwrap();
        let journal = fixture.journal.clone();
        assert_eq!(store.backend().id(), fixture.store.backend().id());
        assert_eq!(store.backend().confirmed(&journal, "follower"), Some(3));
        let copy = Fixture { disk: SimDisk::new(0), store, journal };
        let (first, last) = copy.first_and_last();
        assert!(first <= 4 && (before..=after).contains(&last), "{first} to {last}");
        assert_eq!(copy.records().unwrap().len() as u64, last + 1 - first);
        assert_eq!(copy.append(300), Ok(last + 1));
        assert_eq!(fixture.append(300), Ok(after + 1));
    }
    assert_eq!(fs::read_dir(&dir).unwrap().count(), 2, "no other files are left in the directory");
}

#[test]
fn failed_backup_reports_reason_and_leaves_no_file() {
    let dir = tempfile::tempdir().unwrap();
    let fixture = Fixture::new(0);
    let existing = dir.path().join("there");
    fixture.append(300).unwrap();
    fs::write(&existing, "something else").unwrap();
    let error = back_up(&fixture, &existing).unwrap_err().to_string();
    assert!(error.contains("the file already exists"), "{error}");
    assert_eq!(fs::read(&existing).unwrap(), b"something else");
    let error = back_up(&fixture, &dir.path().join("missing/backup")).unwrap_err().to_string();
    assert!(error.contains("missing/backup"), "{error}");
    // A partial backup left by a crash does not block a new backup.
    fs::write(dir.path().join("backup.unfinished"), "half").unwrap();
    fixture.disk.state().is_attached = false;
    fixture.append(300).unwrap_err();
    back_up(&fixture, &dir.path().join("backup")).unwrap_err();
    assert_eq!(fs::read_dir(&dir).unwrap().count(), 1);
    fixture.disk.state().is_attached = true;
    fixture.append_with_retry();
    back_up(&fixture, &dir.path().join("backup")).unwrap();
}

#[cfg(feature = "entities")]
#[test]
fn backup_contains_entity_states_and_shard_epochs() {
    let dir = tempfile::tempdir().unwrap();
    let fixture = Fixture::new(0);
    let kind: Arc<str> = "cart".into();
    let key: Arc<str> = "ada".into();
    let begin_epoch =
        |epoch| WriteOp::BeginEpoch { kind: kind.clone(), shard: 3, epoch, key: None };
    let state = Some(("bincode:a.v1.B".to_owned(), vec![7]));
    let write_state = |epoch| WriteOp::WriteEntity {
        entries: None,
        kind: kind.clone(),
        shard: 3,
        epoch,
        key: key.clone(),
        base: crate::store::Version::NONE,
        state: state.clone(),
    };
    fixture.write(vec![begin_epoch(5)]).unwrap();
    fixture.write(vec![write_state(5)]).unwrap();
    let path = dir.path().join("backup");
    back_up(&fixture, &path).unwrap();
    assert_eq!(RedbBackend::open(&path).unwrap().entity(&kind, &key), Ok(state.clone()));
    let store = Store::open(&path).unwrap();
    let journal = fixture.journal.clone();
    let copy = Fixture { disk: SimDisk::new(0), store, journal };
    assert!(matches!(copy.write(vec![begin_epoch(4)]), Err(StoreError::Refused { highest: 5 })));
    assert!(matches!(copy.write(vec![write_state(6)]), Err(StoreError::Refused { highest: 5 })));
}

/// Set `WRITE_GOLDEN` to regenerate the golden backup.
#[test]
fn golden_backup_preserves_follower_positions() {
    let dir = tempfile::tempdir().unwrap();
    let golden = "tests/golden/store-2-backup.lz4";
    let path = dir.path().join("backup");
    let actor = "/user/billing";
    if std::env::var_os("WRITE_GOLDEN").is_some() {
        let fixture = Fixture::new(0);
        fixture.append_many(5, 300);
        let owner = || (fixture.journal.clone(), actor.into());
        for number in [4, 5] {
            let (journal, follower) = owner();
            let message = Bytes(vec![7]);
            let record = Record { number, time: 1, format: 0, message };
            let reason = "why".to_owned();
            let after = Some(number - 1);
            fixture
                .write(vec![WriteOp::Park { journal, follower, record, reason, after }])
                .unwrap();
        }
        let key = format!("{:032x}\0visits\0{actor}", 7).into();
        fixture
            .write(vec![WriteOp::SetPosition {
                key,
                time: 8,
                number: 9,
                gaps: Vec::new(),
                is_first: false,
                previous_committed: 0,
            }])
            .unwrap();
        assert!(fixture.store.backend().exact_positions().is_empty());
        back_up(&fixture, &path).unwrap();
        fs::write(golden, lz4_flex::compress_prepend_size(&fs::read(&path).unwrap())).unwrap();
    }
    let bytes = lz4_flex::decompress_size_prepended(&fs::read(golden).unwrap()).unwrap();
    fs::write(&path, bytes).unwrap();
    for _ in 0..2 {
        let store = Store::open(&path).unwrap();
        let exact: Vec<_> = store.backend().exact_positions().into_iter().collect();
        assert_eq!(exact, [(format!("{:016x}\0visits\0{actor}", 0), 9)]);
        assert_eq!(
            store.backend().last_parked_run("journal", actor),
            Ok(ParkedRun { after: 3, last: 5 })
        );
    }
}

/// Set `WRITE_GOLDEN` to regenerate the golden backup.
#[test]
fn golden_backup_preserves_position_gaps() {
    let dir = tempfile::tempdir().unwrap();
    let golden = "tests/golden/store-2-gaps.lz4";
    let path = dir.path().join("backup");
    let gaps = vec![(2, 2), (4, 7)];
    let key: Arc<str> = format!("{:032x}\0visits\0/user/billing", 7).into();
    if std::env::var_os("WRITE_GOLDEN").is_some() {
        let fixture = Fixture::new(0);
        let key = Arc::clone(&key);
        let gaps = gaps.clone();
        let handled = WriteOp::SetPosition {
            key,
            time: 8,
            number: 9,
            gaps,
            is_first: true,
            previous_committed: 0,
        };
        fixture.write(vec![handled]).unwrap();
        back_up(&fixture, &path).unwrap();
        fs::write(golden, lz4_flex::compress_prepend_size(&fs::read(&path).unwrap())).unwrap();
    }
    let bytes = lz4_flex::decompress_size_prepended(&fs::read(golden).unwrap()).unwrap();
    fs::write(&path, bytes).unwrap();
    for _ in 0..2 {
        let position = Store::open(&path).unwrap().backend().positions().remove(&key).unwrap();
        assert_eq!(position.last, RecordStamp { time: 8, number: 9 });
        assert_eq!(position.gaps, gaps);
    }
}

/// Moves `backend` into a new file with the contents of `from`.
fn replace_file(backend: &RedbBackend, from: &RedbBackend) {
    let old = from.begin_verified_read().unwrap();
    let sibling = backend.create_sibling().unwrap();
    let (records, _) =
        next_batch(&old, &HashMap::default()).map_err(|error| backend.db_error(error)).unwrap();
    write_batch(&sibling, &records, Some(&old)).unwrap();
    backend.switch_to(sibling).unwrap();
}

#[test]
fn backup_succeeds_despite_repeated_file_replacement() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("store");
    let journal = "journal".into();
    Fixture { disk: SimDisk::new(0), store: Store::open(&file).unwrap(), journal }
        .append_many(20, 20_000);
    // Copy from a twin, because the move would otherwise cache the pages that the backup should
    // fail to read.
    let twin = dir.path().join("twin");
    fs::copy(&file, &twin).unwrap();
    let backend = RedbBackend::open(&file).unwrap();
    let twin = RedbBackend::open(&twin).unwrap();
    let moves = Cell::new(0);
    let is_wanted = || {
        if moves.replace(moves.get() + 1) < 3 {
            replace_file(&backend, &twin);
        }
        true
    };
    let copy = dir.path().join("copy");
    backend.back_up(&copy, &is_wanted).unwrap();
    assert!(moves.get() > 3, "the backup restarts after each move");
    assert_eq!(RedbBackend::open(&copy).unwrap().last("journal"), 20);
}

#[test]
fn integrity_check_during_file_replacement_reports_no_corruption() {
    let dir = tempfile::tempdir().unwrap();
    let backend = RedbBackend::open(&dir.path().join("store")).unwrap();
    let image = backend.with_file(|_, guard| Ok(FileImage::capture(guard)?)).unwrap();
    replace_file(&backend, &backend);
    assert!(image.verify_header());
    let result = image.verify_pages().map_err(|error| backend.db_error(error));
    assert!(matches!(result, Err(StoreError::File { .. })), "{result:?}");
}
