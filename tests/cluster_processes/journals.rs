//! Crash tests for a journal and its follower, each in a process that is killed repeatedly.

use std::env;
use std::path::Path;
use std::time::Duration;

use tellwire::journal::{Journal, Store, StoreError};
use tellwire::node::Context;
use tellwire::testkit::processes::{self, Process, ProcessBuilder};
use tellwire::testkit::reserve_port;
use tellwire::{Node, Settings};

use crate::acquire_permit;

/// Kills the writer and the ledger at random moments, then compares their journals. The environment
/// variable `KILLS` sets the number of rounds.
#[tokio::test]
async fn writer_and_ledger_journals_agree_after_random_kills() {
    let _permit = acquire_permit().await;
    let kills: u32 = env::var("KILLS").map_or(KILLS, |kills| kills.parse().unwrap());
    let directory = tempfile::tempdir().unwrap();
    let port = reserve_port();
    let start = |role: &str| {
        let process: ProcessBuilder = Process::this_test("journal_main", role);
        let process = process.env(ROLE, role).env(DIRECTORY, directory.path());
        process.env(PORT, port.to_string()).max_output(64 << 10).start().unwrap()
    };
    let mut writer = start("writer");
    let mut ledger = start("ledger");
    let mut acknowledged = 0;
    for _ in 0..kills {
        let victims = fastrand::u8(1..4);
        tokio::time::sleep(Duration::from_millis(fastrand::u64(30..500))).await;
        if victims & 1 != 0 {
            writer.kill().await.unwrap();
            acknowledged = acknowledged.max(last_acknowledged(&writer));
            writer = start("writer");
        }
        if victims & 2 != 0 {
            ledger.kill().await.unwrap();
            ledger = start("ledger");
        }
    }
    // A writer that has just started could receive the command before appending anything, so wait
    // for its first acknowledgement.
    writer.line(|line| line.starts_with("acknowledged "), WAIT_TIMEOUT).await.unwrap();
    writer.say("end").await.unwrap();
    let end = writer.line(|line| line.starts_with("handled "), WAIT_TIMEOUT).await.unwrap();
    acknowledged = acknowledged.max(last_acknowledged(&writer));
    writer.kill().await.unwrap();
    ledger.kill().await.unwrap();

    let node = Node::builder("Test").listen("tcp://127.0.0.1:0").start().await.unwrap();
    let written = read(&node, &directory.path().join("writer"), "numbers").await;
    let entered = read(&node, &directory.path().join("ledger"), "entries").await;
    let last = written.len() as u64;
    assert!(written.iter().copied().eq(1..=last), "the writer's journal has gaps");
    assert!(
        last >= acknowledged,
        "{acknowledged} records were acknowledged, but only {last} are stored"
    );
    assert_eq!(end, format!("handled {last}"));
    assert!(
        entered == written,
        "the writer has {} records, but the ledger has {} entries",
        last,
        entered.len()
    );
    assert!(
        last > u64::from(kills),
        "only {last} records were written, too few for a meaningful test"
    );
}

fn last_acknowledged(writer: &Process) -> u64 {
    let output = writer.output();
    let numbers =
        output.lines().filter_map(|line| line.split("acknowledged ").nth(1)?.parse().ok());
    numbers.max().unwrap_or(0)
}

async fn read(node: &Node, store: &Path, journal: &str) -> Vec<u64> {
    let journal = node.journal::<u64>(journal, &open(store).await).unwrap();
    let mut records = journal.records(1);
    let mut numbers = Vec::new();
    while let Some(record) = records.next().await.unwrap() {
        numbers.push(record.message);
    }
    numbers
}

/// Opens a store, retrying until the killed process has released its lock.
async fn open(path: &Path) -> Store {
    loop {
        match Store::open(path) {
            Ok(store) => return store,
            Err(StoreError::InUse { .. }) => tokio::time::sleep(Duration::from_millis(5)).await,
            Err(error) => panic!("{error}"),
        }
    }
}

/// Runs the writer or the ledger, as selected by the environment.
pub(crate) async fn run() {
    let (Ok(role), Ok(directory), Ok(port)) = (env::var(ROLE), env::var(DIRECTORY), env::var(PORT))
    else {
        return;
    };
    processes::end_with_parent();
    let store = open(&Path::new(&directory).join(&role)).await;
    match role.as_str() {
        "writer" => run_writer(&store, &port).await,
        _ => run_ledger(&store, &port).await,
    }
}

/// Appends consecutive numbers until a command arrives, then waits until the ledger has handled all
/// of them.
#[expect(clippy::print_stdout, reason = "the parent test reads the output")]
async fn run_writer(store: &Store, port: &str) {
    let builder = Node::builder("Test").listen("tcp://127.0.0.1:0").settings(Settings::local());
    let node = builder.start().await.unwrap();
    let numbers = node.journal::<u64>("numbers", store).unwrap();
    let ledger = node.resolve(format!("tcp://Test@127.0.0.1:{port}/user/ledger")).unwrap();
    let follower = numbers.follow(&ledger).max_attempts(u32::MAX).start().unwrap();
    let mut commands = processes::orders();
    let mut last = numbers.last().unwrap();
    while commands.try_recv().is_err() {
        let batch: Vec<u64> = (last + 1..=last + fastrand::u64(1..20)).collect();
        last = numbers.append_all(&batch).await.unwrap();
        println!("\nacknowledged {last}");
        // The ledger is slower than the writer, because each entry waits for an fsync.
        follower.when_confirmed(last.saturating_sub(MAX_UNCONFIRMED_RECORDS)).await;
    }
    follower.when_confirmed(last).await;
    println!("\nhandled {last}");
    std::future::pending().await
}

/// Appends each received number to the ledger's journal, in the same transaction as the consumer
/// offset.
async fn run_ledger(store: &Store, port: &str) {
    let node = Node::builder("Test").listen(format!("tcp://127.0.0.1:{port}")).offset_store(store);
    let node = node.settings(Settings::local()).closed().start().await.unwrap();
    let entries = node.journal::<u64>("entries", store).unwrap();
    let handler = async |state: &mut (Store, Journal<u64>), number: u64, cx: &mut Context| {
        let entry = state.0.transaction().append(&state.1, &number).unwrap().handled(cx);
        entry.commit().await?;
        Ok::<_, StoreError>(())
    };
    node.spawn_with("/user/ledger", (store.clone(), entries), handler).unwrap();
    node.open();
    std::future::pending().await
}

const ROLE: &str = "JOURNAL_ROLE";
const DIRECTORY: &str = "JOURNAL_FOLDER";
const PORT: &str = "JOURNAL_PORT";
const KILLS: u32 = 16;
/// The maximum number of records by which the writer may be ahead of the ledger.
const MAX_UNCONFIRMED_RECORDS: u64 = 500;
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
