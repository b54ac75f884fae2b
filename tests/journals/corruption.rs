//! Store corruption. A reader must never receive data that was not written, or silently miss data
//! that was written.

use std::fs::{self, File};
use std::io::{Seek, SeekFrom, Write};
use std::path::Path;
use std::time::Duration;

use redb::TableDefinition;
use tellwire::Node;
use tellwire::journal::{Journal, JournalError, Retention, Store, StoreError};
use tellwire::node::{Context, Peers};

use crate::common::log::Log;
use crate::common::{Net, until, within};
use crate::store::{open, try_open};

const RECORDS: TableDefinition<'_, (u32, u64), &[u8]> = TableDefinition::new("records");

/// Creates a store with 100 records in the journal `texts`, and `large` records of 1 MiB in the
/// journal `others`. The file is closed on return.
async fn fill(node: &Node, path: &Path, large: usize) {
    let store = open(path).await;
    let texts: Vec<_> = (1..=100).map(|number| format!("text {number:<100}")).collect();
    node.journal::<String>("texts", &store).unwrap().append_all(&texts).await.unwrap();
    let others = node.journal::<String>("others", &store).unwrap();
    others.append_all(&vec!["x".repeat(1 << 20); large]).await.unwrap();
    drop((others, store));
    // No node knows this handle, so dropping it closes the file at once.
    drop(open(path).await);
}

fn find_offset(bytes: &[u8], text: &str) -> usize {
    bytes.windows(text.len()).position(|bytes| bytes == text.as_bytes()).unwrap()
}

/// Flips a bit in the first occurrence of `text` in a file. The file may be open elsewhere.
fn flip_bit(path: &Path, text: &str) {
    let offset = find_offset(&fs::read(path).unwrap(), text);
    let mut file = File::options().write(true).open(path).unwrap();
    file.seek(SeekFrom::Start(offset as u64)).unwrap();
    file.write_all(&[text.as_bytes()[0] ^ 1]).unwrap();
}

fn is_damaged<T>(outcome: &Result<T, StoreError>) -> bool {
    matches!(outcome, Err(StoreError::Damaged { .. }))
}

/// Reads the records starting at `from`, and returns whether reading ends with a corruption error.
async fn read_reports_damage(journal: &Journal<String>, from: u64) -> bool {
    let mut records = journal.records(from);
    loop {
        match records.next().await {
            Ok(Some(_)) => {}
            end => return matches!(end, Err(JournalError::Store(StoreError::Damaged { .. }))),
        }
    }
}

#[tokio::test]
async fn corrupted_last_write_before_crash_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let node = Net::Tcp.node().await;
    let path = directory.path().join("store");
    let crashed = directory.path().join("crashed");
    let texts = node.journal::<String>("texts", &open(&path).await).unwrap();
    for text in ["the first one", "the last one"] {
        texts.append(&text.to_owned()).await.unwrap();
    }
    let refused = async {
        loop {
            fs::copy(&path, &crashed).unwrap();
            flip_bit(&crashed, "the last one");
            let bytes = fs::read(&crashed).unwrap();
            if is_damaged(&Store::open(&crashed)) {
                return assert!(fs::read(&crashed).unwrap() == bytes);
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    within("one more commit", refused).await;
}

#[tokio::test]
async fn discarded_last_write_before_crash_is_logged() {
    let directory = tempfile::tempdir().unwrap();
    let node = Net::Tcp.node().await;
    let log = Log::start();
    let path = directory.path().join("store");
    let crashed = directory.path().join("crashed");
    fill(&node, &path, 0).await;
    let database = redb::Database::open(&path).unwrap();
    let write = database.begin_write().unwrap();
    write.open_table(RECORDS).unwrap().insert((9, 1), &b"cut short"[..]).unwrap();
    write.commit().unwrap();
    for is_altered in [false, true] {
        fs::copy(&path, &crashed).unwrap();
        if is_altered {
            flip_bit(&crashed, "cut short");
        }
        drop(Store::open(&crashed).unwrap());
        assert_eq!(
            log.text().contains("discarded an incomplete last write"),
            is_altered,
            "{}",
            log.text()
        );
    }
}

#[tokio::test]
async fn large_file_with_flipped_bit_is_refused_and_left_unchanged() {
    let directory = tempfile::tempdir().unwrap();
    let node = Net::Tcp.node().await;
    let path = directory.path().join("store");
    fill(&node, &path, 9).await;
    drop(Store::open(&path).unwrap());
    let original = fs::read(&path).unwrap();
    let text = find_offset(&original, "text 50 ");
    // Flip a bit in a record, in the record count of its page, and in the header flag that
    // indicates whether tables exist.
    let has_tables = 65 + 128 * usize::from(original[9] & 1);
    for offset in [text, text / 4_096 * 4_096 + 2, has_tables] {
        let mut bytes = original.clone();
        bytes[offset] ^= 1;
        fs::write(&path, &bytes).unwrap();
        let opened = Store::open(&path);
        assert!(is_damaged(&opened), "{offset}: {opened:?}");
        assert!(fs::read(&path).unwrap() == bytes, "{offset}");
    }
}

#[tokio::test]
async fn backup_of_store_corrupted_while_open_fails() {
    let directory = tempfile::tempdir().unwrap();
    let node = Net::Tcp.node().await;
    let path = directory.path().join("store");
    let backup = directory.path().join("backup");
    fill(&node, &path, 0).await;
    let store = open(&path).await;
    flip_bit(&path, "text 50 ");
    let copied = store.back_up(&backup).await;
    assert!(is_damaged(&copied), "{copied:?}");
    assert_eq!(fs::read_dir(&directory).unwrap().count(), 1);
    let texts = node.journal::<String>("texts", &store).unwrap();
    assert!(texts.append(&"more".to_owned()).await.is_err());
}

#[tokio::test]
async fn backup_during_continuous_writes_reports_no_corruption() {
    let directory = tempfile::tempdir().unwrap();
    let node = Net::Tcp.node().await;
    let path = directory.path().join("store");
    fill(&node, &path, 4).await;
    let store = open(&path).await;
    let busy = node.journal::<String>("busy", &store).unwrap();
    busy.set_retention(Retention::Bytes(1)).await.unwrap();
    let appends = async {
        loop {
            busy.append_all(&vec!["y".repeat(9_000); 30]).await.unwrap();
        }
    };
    let backups = async {
        for number in 0..10 {
            store.back_up(directory.path().join(number.to_string())).await.unwrap();
        }
    };
    tokio::select! { () = appends => {}, () = backups => {} }
}

/// Compaction must not copy corrupted data, because the data would get valid checksums in the new
/// file.
#[tokio::test]
async fn compaction_does_not_mask_corruption() {
    let directory = tempfile::tempdir().unwrap();
    let node = Net::Tcp.node().await;
    let path = directory.path().join("store");
    fill(&node, &path, 20).await;
    let store = open(&path).await;
    flip_bit(&path, "text 50 ");
    let others = node.journal::<String>("others", &store).unwrap();
    others.append(&String::new()).await.unwrap();
    others.set_retention(Retention::Bytes(0)).await.unwrap();
    drop((others, store));
    assert!(is_damaged(&try_open(&path).await));
}

/// Such gaps can exist in a backup that an earlier version made of a corrupted file.
#[tokio::test]
async fn gap_in_records_is_reported_as_corruption_by_every_reader() {
    let directory = tempfile::tempdir().unwrap();
    let node = Net::Tcp.node().await;
    node.spawn("/user/reader", async |_: String, _: &mut Context| {}).unwrap();
    for reader in ["records", "records from there", "backup", "follower", "group", "sync"] {
        let path = directory.path().join(reader);
        fill(&node, &path, 0).await;
        let database = redb::Database::open(&path).unwrap();
        let write = database.begin_write().unwrap();
        write.open_table(RECORDS).unwrap().remove((1, 50)).unwrap();
        write.commit().unwrap();
        drop(database);
        let store = open(&path).await;
        let texts = node.journal::<String>("texts", &store).unwrap();
        match reader {
            "records" => assert!(read_reports_damage(&texts, 1).await),
            "records from there" => assert!(read_reports_damage(&texts, 50).await),
            "backup" => assert!(is_damaged(&store.back_up(directory.path().join("copy")).await)),
            "sync" => {
                let other = node.journal::<String>("texts", &Store::in_memory()).unwrap();
                other.open_to(Peers::Any).unwrap();
                let refused = texts.sync(&node.address()).await.unwrap_err().to_string();
                assert!(refused.contains("after 49 is missing"), "{refused}");
            }
            _ => {
                let follow = match reader {
                    "group" => texts.share(&node.group("readers")),
                    _ => texts.follow(&node.resolve("/user/reader").unwrap()),
                };
                let follower = follow.start().unwrap();
                until(reader, || {
                    follower.last_error().is_some_and(|error| error.contains("is corrupt"))
                })
                .await;
            }
        }
    }
}

#[cfg(all(feature = "postgres", unix))]
#[tokio::test]
async fn gap_in_postgres_rows_is_reported_as_corruption() {
    let Some((server, url)) =
        crate::store_fixtures::server().zip(crate::store_fixtures::database())
    else {
        return;
    };
    let node = Net::Tcp.node().await;
    let store = Store::connect(&url).await.unwrap();
    let texts = node.journal::<String>("texts", &store).unwrap();
    texts.append_all(&vec![String::new(); 5]).await.unwrap();
    server.run(&url, "DELETE FROM tellwire.records WHERE number = 3").unwrap();
    assert!(read_reports_damage(&texts, 1).await && read_reports_damage(&texts, 3).await);
}
