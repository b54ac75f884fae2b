//! Tests of the storage formats of stored messages: golden files, backups, restores and migrations.
//!
//! The golden files hold the rows of [`fill`], overdue, in formats that are no longer written.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use redb::{ReadableTable, TableDefinition, TableHandle};
use tellwire::Node;
use tellwire::event::Reason;
use tellwire::journal::{Retention, Store};
use tellwire::node::Context;
use tellwire::testkit::Postgres;
use tellwire::time::Schedule;

use crate::fixtures::{Backend, WAIT, eventually, single_node};

const GOLDEN_FILE: &str = "tests/golden/store-3.lz4";
const GOLDEN_DUMP: &str = "tests/golden/postgres-2-pending.sql";
/// A dump from before the first migration, which has no stored messages.
const UNMIGRATED_DUMP: &str = "tests/golden/postgres-2.sql";

/// The format version of every file that has been opened for writing.
const FORMAT: u32 = 6;
/// The keys that receive posts.
const RECEIVERS: [&str; 6] = ["ada", "bob", "eve", "Łukasz", "back\\slash", "nul\0"];
/// The number of shards with which the golden files were written.
const SHARDS: u16 = 16;
const DECADE: Duration = Duration::from_secs(3_652 * 86_400);
/// The due time of a parked row.
const PARKED: u64 = i64::MAX.unsigned_abs();

type HandlerResult = Result<(), Box<dyn std::error::Error + Send + Sync>>;

#[tokio::test]
async fn golden_file_delivers_each_row_once() {
    check_delivery(&unpack(GOLDEN_FILE), SHARDS).await;
}

#[tokio::test]
async fn golden_dump_delivers_each_row_once() {
    let Some(backend) = Backend::database() else { return };
    load_golden_dump(&backend);
    check_delivery(&backend, SHARDS).await;
    // The released version refuses to start on a higher schema version.
    let version = backend.sql("SELECT value FROM tellwire.about WHERE name = 'version'");
    assert_eq!(version.unwrap(), "2");
}

#[tokio::test]
async fn new_file_and_copy_have_the_current_format_but_no_unused_tables() {
    let [new, copy] = [(); 2].map(|()| Backend::file());
    drop(new.open().await);
    unpack("tests/golden/store-1.lz4").open().await.copy_to(&copy.open().await).await.unwrap();
    assert_eq!(format_version(&copy).await, FORMAT);
    assert_eq!(format_version(&new).await, FORMAT);
    assert!(!tables(&open_database(&new).await).contains(&"pending".to_owned()));
}

#[tokio::test]
async fn only_a_writable_open_raises_the_format_of_an_old_file() {
    let verify = async |store: &Store| store.verify_kind::<String>("owner").await.unwrap();
    for format in 1..FORMAT {
        let backend = unpack(&format!("tests/golden/store-{format}.lz4"));
        let original = fs::read(path(&backend)).unwrap();
        let source = Store::open_read_only(path(&backend)).unwrap();
        let report = verify(&source).await;
        source.copy_to(&Store::in_memory()).await.unwrap();
        drop(source);
        assert!(fs::read(path(&backend)).unwrap() == original, "format {format}");
        let before = open_copy(&backend);
        assert_eq!(stored_version(&before), format);

        assert_eq!(verify(&backend.open().await).await.to_string(), report.to_string());
        let after = open_database(&backend).await;
        assert_eq!(stored_version(&after), FORMAT);
        for table in ["pending", "receipts", "indexes", "rows"].map(String::from) {
            assert_eq!(tables(&after).contains(&table), tables(&before).contains(&table));
        }
    }
}

#[tokio::test]
async fn backup_keeps_all_rows_and_the_format() {
    let original = unpack(GOLDEN_FILE);
    let backup = Backend::file();
    original.open().await.back_up(path(&backup)).await.unwrap();
    assert_eq!(format_version(&backup).await, FORMAT);
    check_delivery(&backup, SHARDS).await;
}

#[tokio::test]
async fn compaction_keeps_all_rows_and_the_format() {
    let backend = unpack(GOLDEN_FILE);
    let node = single_node().await;
    let bulk = node.journal::<String>("bulk", &backend.open().await).unwrap();
    bulk.append_all(&vec!["x".repeat(6_000); 2_000]).await.unwrap();
    let size = || fs::metadata(path(&backend)).unwrap().len();
    let file_id = || fs::metadata(path(&backend)).unwrap().ino();
    let full_size = size();
    let full_file = file_id();
    bulk.set_retention(Retention::Bytes(1)).await.unwrap();
    eventually(async || (file_id() != full_file && size() < full_size / 2).then_some(())).await;
    node.shutdown(WAIT).await;
    drop((node, bulk));

    assert_eq!(format_version(&backend).await, FORMAT);
    check_delivery(&backend, SHARDS).await;
}

/// Rows are indexed in 1,024 buckets. A golden shard spans many buckets, and here a bucket spans
/// two shards.
#[tokio::test]
async fn another_shard_count_delivers_each_row_once() {
    check_delivery(&unpack(GOLDEN_FILE), 2_048).await;
    let Some(backend) = Backend::database() else { return };
    load_golden_dump(&backend);
    check_delivery(&backend, 2_048).await;
}

#[tokio::test]
async fn restoring_an_older_dump_does_not_revive_rows() {
    let Some(backend) = Backend::database() else { return };
    let Backend::Database { server, .. } = &backend else { unreachable!() };
    let older = server.database().unwrap();
    server.run(&older, &fs::read_to_string(UNMIGRATED_DUMP).unwrap()).unwrap();
    let restore = dump(server, &older, &["--clean", "--if-exists"]);
    // These statements fail while the schema has other objects, and `psql` then continues.
    let lines = restore.lines().filter(|line| !line.ends_with("SCHEMA IF EXISTS tellwire;"));
    let lines: Vec<_> = lines.filter(|line| !line.starts_with("CREATE SCHEMA")).collect();

    load_golden_dump(&backend);
    backend.sql(&lines.join("\n"));
    assert!(!rows(&backend).await.is_empty(), "the restore must leave the table behind");

    drop(backend.open().await);
    assert_eq!(rows(&backend).await, []);
    fill(single_node().await, &backend).await;
    make_overdue(&backend);
    check_delivery(&backend, SHARDS).await;
}

#[tokio::test]
async fn role_with_the_documented_grants_uses_stored_messages_after_the_owner_has_migrated() {
    let Some(server) = Postgres::start().unwrap() else { return };
    let roles = "CREATE ROLE shop LOGIN; CREATE ROLE billing LOGIN; \
        GRANT CREATE ON DATABASE postgres TO shop; \
        ALTER DEFAULT PRIVILEGES FOR ROLE shop REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC";
    server.run(&server.url("postgres", "postgres"), roles).unwrap();
    let owner = server.url("shop", "postgres");
    server.run(&owner, &fs::read_to_string(UNMIGRATED_DUMP).unwrap()).unwrap();
    let grants = "GRANT USAGE ON SCHEMA tellwire TO billing; \
        GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA tellwire TO billing; \
        GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA tellwire TO billing";
    server.run(&owner, grants).unwrap();
    drop(Store::connect(&owner).await.unwrap());

    let url = server.url("billing", "postgres");
    let backend = Backend::Database { server: Box::new(server), url };
    fill(single_node().await, &backend).await;
    make_overdue(&backend);
    check_delivery(&backend, SHARDS).await;
}

/// Runs a command, or adds the message to the state. Replies with the state.
async fn handle(received: &mut String, message: String, cx: &mut Context) -> HandlerResult {
    match &*message {
        "get" => {}
        "remind" => {
            let new_year = Schedule::cron("0 9 1 1 *", "Europe/Warsaw")?;
            cx.set_reminder("once", Schedule::after(DECADE), &"deadline".to_owned())?;
            cx.set_reminder("every", Schedule::every(DECADE), &"renewal".to_owned())?;
            cx.set_reminder("cron", new_year, &"greeting".to_owned())?;
            // The kind does not accept numbers, so this post is parked.
            cx.post(&cx.resolve_entity("owner", "parked"), &7_u64)?;
        }
        "cancel" => cx.cancel_reminder("once")?,
        "post" => {
            for key in RECEIVERS {
                let receiver = cx.resolve_entity("receiver", key);
                cx.post(&receiver, &"first".to_owned())?;
                cx.post(&receiver, &"second".to_owned())?;
            }
            let receiver = cx.resolve_entity("receiver", "late");
            cx.post_at(&receiver, cx.now() + DECADE, &"delayed".to_owned())?;
        }
        _ => {
            let name = cx.stored().and_then(|stored| stored.name.as_deref()).unwrap_or("");
            received.push_str(&format!("{name}:{message} "));
        }
    }
    Ok(cx.reply(received)?)
}

/// Hosts the kind that has the reminders and the declared schedule.
fn host_owners(node: &Node, store: &Store, shards: u16) {
    let owners = node.entities_with("owner", String::new(), handle).shards(shards).max_attempts(1);
    let owners = owners.schedule("job", Schedule::every(DECADE), &"report".to_owned());
    owners.persist_in(store).start().unwrap();
}

async fn ask(node: &Node, kind: &str, key: &str, command: &str) -> Option<String> {
    node.entity(kind, key).ask(&command.to_owned(), WAIT).await.ok()
}

/// Stores a row of each type, and stops the node. The receivers of the posts have no host.
async fn fill(node: Node, backend: &Backend) {
    host_owners(&node, &backend.open().await, SHARDS);
    let schedules = || backend.sql("SELECT count(*) FROM tellwire.pending WHERE name = ''");
    eventually(async || schedules().is_none_or(|count| count == "1").then_some(())).await;
    ask(&node, "owner", "ada", "post").await.unwrap();
    ask(&node, "owner", "ada", "remind").await.unwrap();
    eventually(async || (node.stats().dead_letters_for(Reason::Undecodable) > 0).then_some(()))
        .await;
    node.shutdown(WAIT).await;
}

/// Moves the timed rows of a database to 1 January 2010, 09:00 in Warsaw.
fn make_overdue(backend: &Backend) {
    backend.sql(&format!(
        "UPDATE tellwire.pending SET due = 1262332800000, scheduled = 1262332800000 \
         WHERE due NOT IN (0, {PARKED})"
    ));
}

/// Checks that each row of [`fill`] is delivered once, and that only the recurring rows and the
/// parked row remain.
async fn check_delivery(backend: &Backend, shards: u16) {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis();
    let node = single_node().await;
    let store = backend.open().await;
    host_owners(&node, &store, shards);
    let receivers = node.entities_with("receiver", String::new(), handle);
    receivers.shards(shards).persist_in(&store).start().unwrap();

    let wait_for = async |kind, key, count| {
        let is_complete = |received: &String| received.split_whitespace().count() >= count;
        eventually(async || ask(&node, kind, key, "get").await.filter(is_complete)).await
    };
    for key in RECEIVERS {
        assert_eq!(wait_for("receiver", key, 2).await, ":first :second ", "{key:?}");
    }
    assert_eq!(wait_for("receiver", "late", 1).await, ":delayed ");
    assert_eq!(wait_for("owner", "job", 1).await, ":report ");
    let reminders = wait_for("owner", "ada", 3).await;
    let mut reminders: Vec<_> = reminders.split_whitespace().collect();
    reminders.sort_unstable();
    assert_eq!(reminders, ["cron:greeting", "every:renewal", "once:deadline"]);
    node.shutdown(WAIT).await;
    drop((node, store));

    let rows = rows(backend).await;
    assert!(rows.iter().all(|row| u128::from(row.due) > now), "{rows:?}");
    let summary: Vec<_> =
        rows.iter().map(|row| (&*row.key, row.due == PARKED, row.attempts)).collect();
    assert_eq!(
        summary,
        [("ada", false, 0), ("ada", false, 0), ("job", false, 0), ("parked", true, 1)]
    );
}

/// The part of a stored message that the tests compare.
#[derive(Debug, PartialEq)]
struct Row {
    key: String,
    due: u64,
    attempts: u32,
}

/// Returns all stored messages, ordered by kind and key.
async fn rows(backend: &Backend) -> Vec<Row> {
    type Value<'a> =
        (Option<&'a str>, u64, Option<&'a str>, u32, u32, Option<&'a str>, &'a str, &'a [u8]);
    const PENDING: TableDefinition<'_, (&str, &str, u64, u64), Value<'_>> =
        TableDefinition::new("pending");

    let query = "SELECT key, due, attempts FROM tellwire.pending ORDER BY kind, key";
    if let Some(output) = backend.sql(query) {
        let parse = |line: &str| {
            let columns: Vec<_> = line.split('|').collect();
            let due = columns[1].parse().unwrap();
            Row { key: columns[0].to_owned(), due, attempts: columns[2].parse().unwrap() }
        };
        return output.lines().map(parse).collect();
    }
    let database = open_database(backend).await;
    let table = database.begin_read().unwrap().open_table(PENDING).unwrap();
    let rows = table.iter().unwrap().map(Result::unwrap).map(|(row_key, value)| {
        let (_, key, due, _) = row_key.value();
        Row { key: key.to_owned(), due, attempts: value.value().3 }
    });
    rows.collect()
}

pub(crate) async fn format_version(backend: &Backend) -> u32 {
    stored_version(&open_database(backend).await)
}

fn tables(database: &redb::Database) -> Vec<String> {
    let read = database.begin_read().unwrap();
    read.list_tables().unwrap().map(|table| table.name().to_owned()).collect()
}

fn stored_version(database: &redb::Database) -> u32 {
    const ABOUT: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("about");
    let about = database.begin_read().unwrap().open_table(ABOUT).unwrap();
    u32::from_le_bytes(about.get("version").unwrap().unwrap().value().try_into().unwrap())
}

/// Opens a copy of a file store with redb, once the store has been closed.
async fn open_database(backend: &Backend) -> redb::Database {
    drop(backend.open().await);
    open_copy(backend)
}

fn open_copy(backend: &Backend) -> redb::Database {
    let mut copy = tempfile::tempfile().unwrap();
    std::io::copy(&mut fs::File::open(path(backend)).unwrap(), &mut copy).unwrap();
    redb::Builder::new().create_file(copy).unwrap()
}

pub(crate) fn path(backend: &Backend) -> PathBuf {
    let Backend::File(folder) = backend else { panic!("a database has no path") };
    folder.path().join("store")
}

pub(crate) fn unpack(golden: &str) -> Backend {
    let backend = Backend::file();
    let bytes = lz4_flex::decompress_size_prepended(&fs::read(golden).unwrap()).unwrap();
    fs::write(path(&backend), bytes).unwrap();
    backend
}

/// Loads the golden dump with an outdated revision of its migration, so that the next connection
/// creates the functions and keeps the table.
fn load_golden_dump(backend: &Backend) {
    backend.sql(&fs::read_to_string(GOLDEN_DUMP).unwrap());
    backend.sql("UPDATE tellwire.about SET value = '0' WHERE name = 'pending'");
}

/// Returns a dump of the database as plain SQL, without comments and `psql` commands.
pub(crate) fn dump(server: &Postgres, url: &str, options: &[&str]) -> String {
    let programs = server.run(url, "SELECT setting FROM pg_config WHERE name = 'BINDIR'");
    let mut pg_dump = Command::new(Path::new(&programs.unwrap()).join("pg_dump"));
    let output = pg_dump.args(options).args(["--no-owner", "--inserts", url]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let sql = String::from_utf8(output.stdout).unwrap();
    let is_sql = |line: &&str| !(line.is_empty() || line.starts_with(['\\', '-']));
    sql.lines().filter(is_sql).flat_map(|line| [line, "\n"]).collect()
}
