//! Tests of the file store: format compatibility, damaged and replaced files, and retention.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use redb::TableDefinition;
use tellwire::Node;
use tellwire::codec::RemoteMessage;
use tellwire::diagnostic::Code;
use tellwire::journal::{Journal, Retention, Store, StoreError};
use tellwire::node::{Context, Peers};
use tracing::Level;

use crate::common::log::Log;
use crate::common::{Net, until, within};
use crate::store_fixtures::on_each_store;

/// Opens a store, waiting until its previous user has closed the file.
pub(crate) async fn open(path: impl AsRef<Path>) -> Store {
    try_open(path).await.unwrap()
}

/// Like [`open`], but returns the error. A node keeps a store open during its periodic check for
/// abandoned followers, even if the test has dropped every handle.
pub(crate) async fn try_open(path: impl AsRef<Path>) -> Result<Store, StoreError> {
    loop {
        match Store::open(&path) {
            Err(StoreError::InUse { .. }) => tokio::time::sleep(Duration::from_millis(5)).await,
            result => return result,
        }
    }
}

async fn node() -> Node {
    Net::Tcp.builder().start().await.unwrap()
}

/// Creates a store with two journals, a synced record and a snapshot.
async fn fill(path: &Path) {
    let node = node().await;
    let store = Store::open(path).unwrap();
    let numbers = node.journal::<u64>("numbers", &store).unwrap();
    numbers.append_all(&(1..=100).collect::<Vec<_>>()).await.unwrap();
    let texts = node.journal::<String>("texts", &store).unwrap();
    texts.append(&"kept".to_owned()).await.unwrap();
    // Add a record synced from another store, and a snapshot.
    let other = node.journal::<String>("texts", &Store::in_memory()).unwrap();
    other.append(&"foreign".to_owned()).await.unwrap();
    other.open_to(Peers::Any).unwrap();
    texts.sync(&node.address()).await.unwrap();
    texts
        .fold("bincode:tellwire.v1.u64", 0_u64, |length, text| *length += text.message.len() as u64)
        .state()
        .await
        .unwrap();
}

async fn numbers(node: &Node, store: &Store) -> Vec<u64> {
    let mut records = node.journal::<u64>("numbers", store).unwrap().records(1);
    let mut numbers = Vec::new();
    while let Some(record) = records.next().await.unwrap() {
        numbers.push(record.message);
    }
    numbers
}

/// There is a golden file for every format version, compressed because most of the file is empty.
/// The files of formats 3 and later are tested in `tests/durable`.
///
/// Guarantee: store-formats.
#[tokio::test]
async fn stores_of_all_formats_can_be_opened() {
    let folder = tempfile::tempdir().unwrap();
    let golden = |format| PathBuf::from(format!("tests/golden/store-{format}.lz4"));
    let node = node().await;
    for format in 1..=2 {
        let path = folder.path().join(format!("store-{format}"));
        let bytes = fs::read(golden(format)).unwrap();
        fs::write(&path, lz4_flex::decompress_size_prepended(&bytes).unwrap()).unwrap();
        let store = Store::open(&path).unwrap();
        assert_eq!(numbers(&node, &store).await, (1..=100).collect::<Vec<_>>());
        let texts = node.journal::<String>("texts", &store).unwrap();
        let first = texts.records(1).next().await.unwrap().unwrap();
        assert_eq!((first.number, &*first.message), (1, "kept"));
        // Features added in later formats also work.
        let mut length = texts.fold("bincode:tellwire.v1.u64", 0_u64, |length, text| {
            *length += text.message.len() as u64
        });
        assert_eq!(length.state().await, Ok(&if format == 1 { 4 } else { 11 }));
        texts.open_to(Peers::Any).unwrap();
        let other = node.journal::<String>("texts", &Store::in_memory()).unwrap();
        let received = other.sync(&node.address()).await.unwrap().received;
        assert_eq!(received, if format == 1 { 1 } else { 2 });
        assert_eq!(texts.append(&"more".to_owned()).await, Ok(received + 1));
    }
}

/// The golden file has the contents written by [`fill`], plus parked records, which were introduced
/// later.
#[tokio::test]
async fn records_parked_by_earlier_versions_are_found() {
    let folder = tempfile::tempdir().unwrap();
    let golden = "tests/golden/store-2-aside.lz4";
    let path = folder.path().join("store");
    if std::env::var_os("WRITE_GOLDEN").is_some() {
        fill(&path).await;
        let node = node().await;
        let store = open(&path).await;
        node.spawn("/user/reader", async |_: String, _: &mut Context| Err::<(), _>("unknown"))
            .unwrap();
        node.group("readers").join("/user/reader").unwrap();
        let texts = node.journal::<String>("texts", &store).unwrap();
        let follower = texts.share(&node.group("readers")).max_attempts(1).start().unwrap();
        assert!(within("all confirmations", follower.when_confirmed(2)).await);
        drop((node, texts, follower, store));
        drop(open(&path).await);
        fs::write(golden, lz4_flex::compress_prepend_size(&fs::read(&path).unwrap())).unwrap();
    }
    let bytes = fs::read(golden).unwrap();
    fs::write(&path, lz4_flex::decompress_size_prepended(&bytes).unwrap()).unwrap();
    let node = node().await;
    let store = Store::open(&path).unwrap();
    let texts = node.journal::<String>("texts", &store).unwrap();
    let parked = texts.parked().await.unwrap();
    let summaries: Vec<_> = parked
        .iter()
        .map(|record| (record.number, record.message.as_deref(), &*record.why))
        .collect();
    assert_eq!(summaries, [(1, Some("kept"), "unknown"), (2, Some("foreign"), "unknown")]);
    assert_eq!(parked[0].follower, "group readers");
}

/// Guarantee: store-formats.
#[tokio::test]
async fn damaged_and_newer_files_are_refused_unmodified() {
    let folder = tempfile::tempdir().unwrap();
    let intact = folder.path().join("whole");
    let path = folder.path().join("store");
    fill(&intact).await;
    let bytes = fs::read(&intact).unwrap();
    for damaged in [&bytes[..1], &bytes[..5_000], &bytes[..bytes.len() / 2], b"a text, saved here"]
    {
        fs::write(&path, damaged).unwrap();
        let error = Store::open(&path).unwrap_err();
        assert!(matches!(error, StoreError::Damaged { .. }), "{error}");
        assert!(fs::read(&path).unwrap() == damaged, "{error}");
    }
    let about = TableDefinition::<&str, &[u8]>::new("about");
    let database = redb::Database::open(&intact).unwrap();
    let write = database.begin_write().unwrap();
    write.open_table(about).unwrap().insert("version", &[CURRENT_FORMAT + 1, 0, 0, 0][..]).unwrap();
    write.commit().unwrap();
    drop(database);
    let newer = StoreError::Newer { path: intact.clone(), version: u32::from(CURRENT_FORMAT) + 1 };
    assert_eq!(Store::open(&intact).unwrap_err(), newer);

    // A leftover file from an interrupted store creation does not prevent opening.
    fs::write(folder.path().join("late.unfinished"), &bytes[..5_000]).unwrap();
    drop(Store::open(folder.path().join("late")).unwrap());
    assert!(!folder.path().join("late.unfinished").exists());

    let foreign_table = TableDefinition::<&str, u64>::new("theirs");
    let database = redb::Database::create(folder.path().join("other")).unwrap();
    let write = database.begin_write().unwrap();
    write.open_table(foreign_table).unwrap().insert("key", 1).unwrap();
    write.commit().unwrap();
    drop(database);
    let error = Store::open(folder.path().join("other")).unwrap_err();
    assert!(matches!(error, StoreError::Damaged { .. }), "{error}");
    let database = redb::Database::open(folder.path().join("other")).unwrap();
    assert_eq!(database.begin_read().unwrap().list_tables().unwrap().count(), 1);

    let error = Store::open(folder.path().join("missing/store")).unwrap_err();
    assert!(matches!(error, StoreError::File { .. }), "{error}");
}

#[test]
fn new_store_is_logged_once_with_its_path() {
    let folder = tempfile::tempdir().unwrap();
    let log = Log::with_level(Level::INFO);
    let missing = folder.path().join("missing");
    let empty = folder.path().join("empty");
    fs::write(&empty, "").unwrap();
    for path in [missing, empty] {
        for _ in 0..2 {
            drop(Store::open(&path).unwrap());
            let line = format!("created a new store at {}", path.display());
            assert_eq!(log.text().matches(&line).count(), 1, "{}", log.text());
        }
    }
}

/// Appends repeatedly until the error message contains `expected`. Every append must fail.
#[cfg(unix)]
async fn wait_for_append_error(journal: &Journal<u64>, expected: &str) {
    let mut error = journal.append(&0).await.unwrap_err().to_string();
    let appends = async {
        while !error.contains(expected) {
            tokio::time::sleep(Duration::from_millis(5)).await;
            error = journal.append(&0).await.unwrap_err().to_string();
        }
    };
    within(expected, appends).await;
}

/// Otherwise, the follower's offset would be written to the copy, and the parked record would be
/// lost.
#[cfg(unix)]
#[tokio::test]
async fn copy_without_parked_record_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let node = node().await;
    let [path, away, copy] = ["store", "away", "copy"].map(|name| folder.path().join(name));
    let store = open(&path).await;
    let journal = node.journal::<u64>("numbers", &store).unwrap();
    journal.append(&1).await.unwrap();
    store.back_up(&copy).await.unwrap();
    let refuse = async |_: u64, _: &mut tellwire::node::Context| Err::<(), _>("no paper");
    node.spawn("/user/printer", refuse).unwrap();
    let follower = journal.follow(&node.resolve("/user/printer").unwrap()).max_attempts(1).start();
    assert!(within("the confirmation", follower.unwrap().when_confirmed(1)).await);
    fs::rename(&path, &away).unwrap();
    fs::rename(&copy, &path).unwrap();
    wait_for_append_error(&journal, "replaced by a copy that lacks the latest writes").await;
    fs::rename(&away, &path).unwrap();
    within("the file", async { while journal.append(&2).await.is_err() {} }).await;
    assert_eq!(journal.parked().await.unwrap().len(), 1);
}

/// The very next append fails, regardless of what has replaced the file.
#[cfg(unix)]
#[tokio::test]
async fn append_fails_after_file_is_moved_or_replaced() {
    let folder = tempfile::tempdir().unwrap();
    let node = node().await;
    let file = |name| folder.path().join(name);
    let path = file("store");
    let link = file("link");
    let away = file("away");
    let copy = file("copy");
    let other = file("other");
    std::os::unix::fs::symlink(&path, &link).unwrap();
    for opened in [&path, &link] {
        let journal = node.journal::<u64>("numbers", &open(opened).await).unwrap();
        journal.append(&1).await.unwrap();
        fs::copy(&path, &copy).unwrap();
        journal.append(&2).await.unwrap();
        fs::rename(&path, &away).unwrap();
        wait_for_append_error(&journal, "No such file").await;
        fs::rename(&copy, &path).unwrap();
        wait_for_append_error(&journal, "replaced by a copy that lacks the latest writes").await;
        // The copy is still refused after receiving more records of its own.
        fs::rename(&path, &copy).unwrap();
        wait_for_append_error(&journal, "No such file").await;
        let copy_journal = node.journal::<u64>("numbers", &open(&copy).await).unwrap();
        copy_journal.append_all(&[7; 30]).await.unwrap();
        drop(copy_journal);
        drop(open(&copy).await);
        fs::rename(&copy, &path).unwrap();
        wait_for_append_error(&journal, "replaced by a copy that lacks the latest writes").await;
        fs::rename(&away, &path).unwrap();
        within("the file", async { while journal.append(&3).await.is_err() {} }).await;

        drop(Store::open(&other).unwrap());
        let other_bytes = fs::read(&other).unwrap();
        fs::rename(&path, &away).unwrap();
        fs::rename(&other, &path).unwrap();
        wait_for_append_error(&journal, "replaced by another store").await;
        assert!(fs::read(&path).unwrap() == other_bytes);
        drop(journal);
        fs::rename(&away, &path).unwrap();
        let mut stored = numbers(&node, &open(opened).await).await;
        // A record whose append failed may still have been written.
        stored.retain(|number| *number != 0);
        assert_eq!(stored, [1, 2, 3]);
        fs::remove_file(&path).unwrap();
        fs::write(&path, "").unwrap();
    }
}

/// A shell redirection can truncate the file in this way.
#[cfg(unix)]
#[tokio::test]
async fn append_fails_after_file_is_truncated() {
    for length in [0, 5_000] {
        let folder = tempfile::tempdir().unwrap();
        let node = node().await;
        let path = folder.path().join("store");
        let journal = node.journal::<u64>("numbers", &open(&path).await).unwrap();
        journal.append(&1).await.unwrap();
        fs::OpenOptions::new().write(true).open(&path).unwrap().set_len(length).unwrap();
        let error = journal.append(&2).await.unwrap_err().to_string();
        assert!(error.contains("the file is truncated"), "{error}");
    }
}

#[cfg(unix)]
#[tokio::test]
async fn caught_up_follower_is_not_stalled_when_the_store_file_is_gone() {
    let folder = tempfile::tempdir().unwrap();
    let node = node().await;
    let log = Log::start();
    let path = folder.path().join("store");
    let journal = node.journal::<u64>("numbers", &open(&path).await).unwrap();
    let number = journal.append(&1).await.unwrap();
    let follow = |name: &str| {
        node.spawn(name, async |_: u64, _: &mut Context| {}).unwrap();
        journal.follow(&node.resolve(name).unwrap()).start().unwrap()
    };
    let done = follow("/user/done");
    assert!(within("the record", done.when_confirmed(number)).await);
    fs::remove_file(&path).unwrap();
    wait_for_append_error(&journal, "No such file").await;
    follow("/user/late");
    let is_logged = || log.lines_with(Code::JournalFollowerStalled).concat().contains("/user/late");
    until("a log line about the stalled follower", is_logged).await;
    assert!(!log.text().contains("/user/done"), "{}", log.text());
    assert_eq!(done.last_error(), None);
}

/// Simulates a bind-mounted file, whose path still resolves after the file has been unlinked.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn append_fails_after_mounted_file_is_removed() {
    use std::os::fd::AsRawFd;
    let folder = tempfile::tempdir().unwrap();
    let node = node().await;
    let path = folder.path().join("store");
    drop(Store::open(&path).unwrap());
    let mounted = fs::File::options().read(true).write(true).open(&path).unwrap();
    let store = open(format!("/proc/self/fd/{}", mounted.as_raw_fd())).await;
    let journal = node.journal::<u64>("numbers", &store).unwrap();
    journal.append(&1).await.unwrap();
    fs::remove_file(&path).unwrap();
    for _ in 0..3 {
        wait_for_append_error(&journal, "the file was removed").await;
    }
}

#[cfg(unix)]
#[tokio::test]
async fn dangling_symlink_is_refused_and_preserved() {
    let folder = tempfile::tempdir().unwrap();
    let link = folder.path().join("link");
    let file = folder.path().join("disk/clinic.db");
    std::os::unix::fs::symlink(&file, &link).unwrap();
    let error = Store::open(&link).unwrap_err().to_string();
    assert!(error.contains(file.to_str().unwrap()), "{error}");
    fs::create_dir(folder.path().join("disk")).unwrap();
    assert!(Store::open(&link).is_err(), "the directory may be an empty mount point");
    fill(&file).await;
    assert_eq!(numbers(&node().await, &open(&link).await).await.len(), 100);
    assert!(link.is_symlink());
}

#[tokio::test]
async fn store_without_id_is_assigned_one() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("store");
    fill(&path).await;
    let about = TableDefinition::<&str, &[u8]>::new("about");
    let zero_id = &[0; 16][..];
    let database = redb::Database::open(&path).unwrap();
    let write = database.begin_write().unwrap();
    write.open_table(about).unwrap().insert("id", zero_id).unwrap();
    write.commit().unwrap();
    drop(database);
    drop(Store::open(&path).unwrap());
    let database = redb::Database::open(&path).unwrap();
    let about = database.begin_read().unwrap().open_table(about).unwrap();
    assert_ne!(about.get("id").unwrap().unwrap().value(), zero_id);
}

#[cfg(unix)]
#[test]
fn new_store_is_private_and_existing_permissions_are_kept() {
    use std::os::unix::fs::PermissionsExt;

    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("store");
    let mode = || fs::metadata(&path).unwrap().permissions().mode() & 0o777;
    drop(Store::open(&path).unwrap());
    assert_eq!(mode(), 0o600);
    fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
    drop(Store::open(&path).unwrap());
    assert_eq!(mode(), 0o640);
}

/// Waits until the journal's first record has the number `min` or higher, and returns the
/// record's number.
async fn wait_for_first_record<M: RemoteMessage>(journal: &Journal<M>, min: u64) -> u64 {
    let trimmed = async {
        loop {
            match journal.records(1).next().await.unwrap().unwrap().number {
                first if first >= min => return first,
                _ => tokio::time::sleep(Duration::from_millis(5)).await,
            }
        }
    };
    within("the old records to be deleted", trimmed).await
}

#[tokio::test]
async fn retention_deletes_records_during_appends() {
    on_each_store(async |store| {
        let node = node().await;
        let logs = node.journal::<String>("logs", &store).unwrap();
        logs.append_all(&vec!["x".repeat(99); 3_000]).await.unwrap();
        assert_eq!(wait_for_first_record(&logs, 1).await, 1);
        logs.set_retention(Retention::Bytes(100_000)).await.unwrap();
        for _ in 0..5 {
            logs.append_all(&vec!["x".repeat(99); 1_500]).await.unwrap();
        }
        let first = wait_for_first_record(&logs, 9_000).await;
        let last = logs.last().unwrap();
        assert_eq!(last, 10_500);
        assert!(first <= last - 900, "{first} of {last}");
        logs.set_retention(Retention::For(Duration::ZERO)).await.unwrap();
        for _ in 0..3 {
            logs.append_all(&vec!["x".repeat(99); 1_500]).await.unwrap();
        }
        assert_eq!(
            wait_for_first_record(&logs, 15_000).await,
            15_000,
            "the last record should be retained"
        );
    })
    .await;
}

#[tokio::test]
async fn retention_deletes_expired_records_without_writes() {
    on_each_store(async |store| {
        let node = node().await;
        let numbers = node.journal::<u64>("numbers", &store).unwrap();
        numbers.set_retention(Retention::For(Duration::from_millis(1))).await.unwrap();
        // Append more records than retention deletes in a single commit.
        numbers.append_all(&(1..=12_000).collect::<Vec<_>>()).await.unwrap();
        wait_for_first_record(&numbers, 12_000).await;
    })
    .await;
}

#[tokio::test]
async fn records_are_retained_as_soon_as_follower_starts() {
    on_each_store(async |store| {
        let node = node().await;
        node.spawn("/user/old", async |_: u64, _: &mut Context| {}).unwrap();
        let confirmed = async |name: &str| {
            let numbers = node.journal::<u64>(name, &store).unwrap();
            numbers.append_all(&[1, 2, 3, 4, 5]).await.unwrap();
            let old = numbers.follow(&node.resolve("/user/old").unwrap()).start().unwrap();
            assert!(within("the old follower", old.when_confirmed(5)).await);
            old.stop();
            assert!(!old.when_confirmed(6).await);
            numbers
        };
        for kind in ["fold", "actor", "group"] {
            let numbers = confirmed(kind).await;
            let later = confirmed(&format!("{kind} 2")).await;
            let sum = || numbers.fold("sum", 0_u64, |sum, record| *sum += record.message);
            let mut sum = (kind == "fold").then(sum);
            let follow = match kind {
                "actor" => Some(numbers.follow(&node.resolve("/user/new").unwrap())),
                "group" => Some(numbers.share(&node.group("new"))),
                _ => None,
            };
            let follower = follow.map(|follow| follow.start().unwrap());
            numbers.set_retention(Retention::UntilConfirmed).await.unwrap();
            // Retention processes the journals in this order, so `numbers` has been checked once
            // `later` has been trimmed.
            later.set_retention(Retention::UntilConfirmed).await.unwrap();
            wait_for_first_record(&later, 5).await;
            assert_eq!(wait_for_first_record(&numbers, 1).await, 1, "{kind}");
            if let Some(sum) = &mut sum {
                assert_eq!(sum.state().await, Ok(&15));
            }
            if let Some(follower) = follower {
                numbers.remove_follower(follower.name()).await.unwrap();
            }
            numbers.set_retention(Retention::UntilConfirmed).await.unwrap();
            wait_for_first_record(&numbers, 5).await;
        }
    })
    .await;
}

/// The newest store format that this version can open.
const CURRENT_FORMAT: u8 = 6;
