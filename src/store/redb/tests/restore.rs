//! Tests of journals restored from a backup, and of their followers.

use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Duration;

use tokio::sync::mpsc;
use tracing_subscriber::layer::SubscriberExt;

use crate::Node;
use crate::node::{Context, RemoteRef};
use crate::store::backend::LogStorage;
use crate::store::clock::testing::set_ahead;
use crate::store::health::tests::Levels;
use crate::store::redb::schema::RedbBackend;
use crate::store::redb::writer::Writer;
use crate::store::{FormatName, ReadLimit, Store, StoreError, Write, WriteOp};
use crate::transport::InProcessNetwork;

/// Opens a file as soon as the previous run has closed the file.
async fn open_when_closed<T>(open: impl Fn() -> Result<T, StoreError>) -> T {
    loop {
        match open() {
            Err(StoreError::InUse { .. }) => tokio::time::sleep(Duration::from_millis(5)).await,
            opened => return opened.unwrap(),
        }
    }
}

/// Appends messages as a new process whose clock is `seconds` ahead.
async fn append(file: &Path, seconds: i64, messages: RangeInclusive<u8>) {
    set_ahead(seconds);
    let backend = open_when_closed(|| RedbBackend::open(file)).await;
    let mut writer = Writer::default();
    let format = FormatName { codec: "bincode", manifest: "tellwire.v1.u64" };
    let op =
        |message| WriteOp::Append { journal: "numbers".into(), format, message: vec![message] };
    let ops = messages.map(op).collect();
    writer.write_all(&backend, &mut vec![Write { ops, done: None }]);
}

/// Runs a follower until the record `last` is confirmed, and then closes the file.
async fn follow(node: &Node, file: &Path, actor: &RemoteRef, last: u64, forget_first: bool) {
    let store = open_when_closed(|| Store::open(file)).await;
    let numbers = node.journal::<u64>("numbers", &store).unwrap();
    if forget_first {
        assert!(numbers.remove_follower(&actor.path().to_string()).await.unwrap());
    }
    let follower = numbers.follow(actor).start().unwrap();
    assert!(follower.when_confirmed(last).await);
    assert!(store.journals().stop(&"numbers".into(), follower.name()).await);
    drop((store, numbers));
    drop(open_when_closed(|| RedbBackend::open(file)).await);
}

#[tokio::test]
async fn restored_journal_delivers_new_records_despite_earlier_timestamps() {
    let node = Node::builder("Test")
        .transport(InProcessNetwork::new())
        .listen("mem://node:1")
        .start()
        .await
        .unwrap();
    let (sender, mut inbox) = mpsc::unbounded_channel();
    let forward = async |sender: &mut mpsc::UnboundedSender<u64>, number: u64, _: &mut Context| {
        sender.send(number)
    };
    node.spawn_with("/user/listener", sender, forward).unwrap();
    let actor = node.resolve("/user/listener").unwrap();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("store");
    let backup = dir.path().join("backup");

    append(&file, 0, 1..=3).await;
    follow(&node, &file, &actor, 3, false).await;
    std::fs::copy(&file, &backup).unwrap();
    append(&file, 20, 11..=19).await;
    follow(&node, &file, &actor, 12, false).await;
    std::fs::rename(&backup, &file).unwrap();
    append(&file, 10, 21..=23).await;
    follow(&node, &file, &actor, 6, false).await;
    // After `forget`, the journal redelivers all retained records.
    follow(&node, &file, &actor, 6, true).await;
    let mut received = Vec::new();
    while let Ok(number) = inbox.try_recv() {
        received.push(number);
    }
    let redelivered = (1..=3).chain(21..=23);
    assert_eq!(
        received,
        (1..=3).chain(11..=19).chain(21..=23).chain(redelivered).collect::<Vec<_>>()
    );
}

#[test]
fn clock_set_back_at_runtime_logs_one_warning() {
    let dir = tempfile::tempdir().unwrap();
    let backend = RedbBackend::open(&dir.path().join("a")).unwrap();
    let mut writer = Writer::default();
    let levels = Levels::default();
    let _guard =
        tracing::subscriber::set_default(tracing_subscriber::registry().with(levels.clone()));
    for ahead in [0, 3_600, 0, 0] {
        set_ahead(ahead);
        let format = FormatName { codec: "bincode", manifest: "tellwire.v1.u64" };
        let ops = vec![WriteOp::Append { journal: "numbers".into(), format, message: vec![1] }];
        writer.write_all(&backend, &mut vec![Write { ops, done: None }]);
    }
    assert_eq!(levels.0.lock().iter().filter(|level| **level == tracing::Level::WARN).count(), 1);
}

#[tokio::test]
async fn restarts_with_lagging_clock_keep_timestamp_drift_small() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("store");
    append(&file, 3_600, 1..=1).await;
    for message in 2..=11 {
        append(&file, 0, message..=message).await;
    }
    let records = RedbBackend::open(&file)
        .unwrap()
        .read("numbers", 0, ReadLimit { records: 20, bytes: 1_000 })
        .unwrap();
    let ahead = Duration::from_micros(records[10].time - records[0].time);
    assert!(ahead <= Duration::from_secs(10), "{ahead:?}");
}
