//! Tests of the storage format of schema hashes: golden files, and stores with values that were
//! written without hashes.
//!
//! If `WRITE_GOLDEN` is set, each golden test regenerates its file first.

use std::{env, fs};

use super::schemas::entities::{deposit, host};
use super::schemas::{
    RIGHT, TIMEOUT, WRONG, append_from_each_build, assert_each_build_reads_own_records, start,
    total,
};
use crate::format;
use crate::service::journal::Store;
use crate::store::{FormatName, Version, WriteOp};

const STATE_FORMAT: &str = "bincode:bank.v1.Account 0000000000002222";

/// Writes records of each build, and a snapshot and a state of the wrong build.
async fn fill(store: &Store) {
    append_from_each_build(store).await;
    start::<RIGHT>().await.journal::<u64>("numbers", store).unwrap().append(&1).await.unwrap();
    total::<WRONG>(store).await.unwrap();
    // Write the state without a host, so that no epoch derived from this machine's clock is stored.
    let state = Some((STATE_FORMAT.to_owned(), vec![12]));
    store.write_entity(&"account".into(), 0, 0, &"ada".into(), Version::NONE, state).await.unwrap();
}

async fn check(store: &Store) {
    assert_each_build_reads_own_records(store).await;
    let snapshot = store.backend().snapshot("numbers", "bincode:bank.v1.Account").unwrap().unwrap();
    let words = Vec::from_iter(snapshot.format.split(' ').filter(|it| !it.starts_with(['~', '!'])));
    assert_eq!(words.join(" "), format!("{STATE_FORMAT} bincode:tellwire.v1.u64"));
    let node = host::<RIGHT>(store).await;
    assert!(deposit(&node, "ada", 0).await.is_err());
    node.shutdown(TIMEOUT).await;
    let node = host::<WRONG>(store).await;
    assert_eq!(deposit(&node, "ada", 0).await, Ok(12));
    node.shutdown(TIMEOUT).await;
}

/// Checks a store in which the state and the snapshot were overwritten with 7, without hashes.
async fn check_overwritten(store: &Store) {
    assert_eq!(total::<RIGHT>(store).await, Ok(7));
    assert_eq!(deposit(&host::<RIGHT>(store).await, "ada", 1).await, Ok(8));
}

#[tokio::test]
async fn golden_file_keeps_its_schema_hashes_also_in_a_backup() {
    let golden = "tests/golden/store-2-schemas.lz4";
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name);
    if env::var_os("WRITE_GOLDEN").is_some() {
        fill(&Store::open(path("new")).unwrap()).await;
        fs::write(golden, lz4_flex::compress_prepend_size(&fs::read(path("new")).unwrap()))
            .unwrap();
    }
    let bytes = lz4_flex::decompress_size_prepended(&fs::read(golden).unwrap()).unwrap();
    fs::write(path("store"), bytes).unwrap();
    let store = Store::open(path("store")).unwrap();
    store.back_up(path("backup")).await.unwrap();
    check(&store).await;
    check(&Store::open(path("backup")).unwrap()).await;
}

#[tokio::test]
async fn compaction_preserves_schema_hashes() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("store");
    let store = Store::open(&path).unwrap();
    fill(&store).await;
    let bulk = || WriteOp::Append {
        journal: "bulk".into(),
        format: FormatName { codec: "raw", manifest: "bulk" },
        message: vec![7; 2_000],
    };
    store.write((0..20_000).map(|_| bulk()).collect()).await.unwrap();
    let size = || fs::metadata(&path).unwrap().len();
    let full = size();
    let retention = crate::service::journal::Retention::Bytes(1);
    store.write(vec![WriteOp::SetRetention { journal: "bulk".into(), retention }]).await.unwrap();
    tokio::time::timeout(TIMEOUT, super::wait_until(|| size() < full / 2)).await.unwrap();
    drop(store);
    check(&Store::open(&path).unwrap()).await;
}

#[tokio::test]
async fn file_overwritten_without_hashes_causes_no_mismatch() {
    use redb::{Database, ReadableTable, TableDefinition};
    const FORMATS: TableDefinition<'_, u16, &str> = TableDefinition::new("formats");
    const SNAPSHOTS: TableDefinition<'_, (u32, &str), (u64, &[u8])> =
        TableDefinition::new("snapshots");
    const STATES: TableDefinition<'_, (&str, u16, &str), (&str, &[u8])> =
        TableDefinition::new("states");

    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("store");
    fill(&Store::open(&path).unwrap()).await;
    let wire_name = format::wire_name(STATE_FORMAT);
    let database = Database::open(&path).unwrap();
    let write = database.begin_write().unwrap();
    {
        for format in write.open_table(FORMATS).unwrap().iter().unwrap() {
            assert!(crate::codec::is_wire_name(format.unwrap().1.value()));
        }
        let key = ("account", crate::service::journal::slot_of("ada"), "ada");
        let mut states = write.open_table(STATES).unwrap();
        let replaced = states.insert(key, (wire_name, &[7][..])).unwrap().unwrap();
        assert_eq!(replaced.value(), (wire_name, &[12][..]));
        let mut snapshots = write.open_table(SNAPSHOTS).unwrap();
        assert!(snapshots.insert((2, wire_name), (1, &[7][..])).unwrap().is_some());
    }
    write.commit().unwrap();
    drop(database);
    check_overwritten(&Store::open(&path).unwrap()).await;
}

#[cfg(all(feature = "postgres", feature = "testkit", unix))]
mod postgres {
    use std::path::Path;
    use std::process::Command;

    use super::super::schemas::balances;
    use super::*;
    use crate::service::journal::slot_of;
    use crate::service::journal::tests::server;
    use crate::testkit::Postgres;

    /// Returns a dump of the database as plain SQL, without comments and `psql` commands.
    fn dump(server: &Postgres, url: &str) -> String {
        let programs = server.run(url, "SELECT setting FROM pg_config WHERE name = 'BINDIR'");
        let mut pg_dump = Command::new(Path::new(&programs.unwrap()).join("pg_dump"));
        let output = pg_dump.args(["--no-owner", "--inserts", url]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        let sql = String::from_utf8(output.stdout).unwrap();
        let is_sql = |line: &&str| !(line.is_empty() || line.starts_with(['\\', '-']));
        sql.lines().filter(is_sql).flat_map(|line| [line, "\n"]).collect()
    }

    #[tokio::test]
    async fn golden_dump_keeps_its_schema_hashes() {
        let golden = "tests/golden/postgres-2-schemas.sql";
        let Some(server) = server() else { return };
        if env::var_os("WRITE_GOLDEN").is_some() {
            let url = server.database().unwrap();
            fill(&Store::connect(&url).await.unwrap()).await;
            fs::write(golden, dump(server, &url)).unwrap();
        }
        let url = server.database().unwrap();
        server.run(&url, &fs::read_to_string(golden).unwrap()).unwrap();
        check(&Store::connect(&url).await.unwrap()).await;
    }

    #[tokio::test]
    async fn database_overwritten_without_hashes_causes_no_mismatch() {
        let Some(server) = server() else { return };
        let url = server.database().unwrap();
        let run = |sql: &str| server.run(&url, sql).unwrap();
        run(&fs::read_to_string("tests/golden/postgres-2.sql").unwrap());
        run("TRUNCATE tellwire.records, tellwire.snapshots, tellwire.confirmed");
        fill(&Store::connect(&url).await.unwrap()).await;
        // The migration can be repeated.
        run("DELETE FROM tellwire.about WHERE name = 'schema_hashes'");
        let store = Store::connect(&url).await.unwrap();

        // The hashes are stored apart from the wire names.
        assert_eq!(run("SELECT value FROM tellwire.about WHERE name = 'version'"), "2");
        let names = "SELECT name FROM tellwire.formats UNION SELECT format FROM tellwire.journals \
            UNION SELECT format FROM tellwire.entities ORDER BY 1";
        assert_eq!(run(names), "bincode:bank.v1.Account\nbincode:tellwire.v1.u64");

        // Write without hashes: a record in each of two formats, the state, and the snapshot.
        let name = format::wire_name(STATE_FORMAT);
        let slot = slot_of("ada");
        run(&format!("SELECT tellwire.name_2('{{}}', '{{}}', '{{{name}}}')"));
        run(&format!(
            "SELECT tellwire.write_2('released', 1, 4, '{{accounts,numbers,account}}', \
            '{{{name},bincode:tellwire.v1.u64}}', '{{1,2}}', '{{1,2}}', '{{1,2}}', \
            ARRAY['\\x04', '\\x05']::bytea[], '{{}}', '{{}}', '{{}}', \
            '{{}}', '{{}}', '{{}}', '{{}}', '{{}}', \
            '{{3,4}}', '{{entity,snapshot}}', '{{3,2}}', '{{ada,{name}}}', '{{0,2}}', \
            '{{0,NULL}}', '{{{slot},NULL}}', '{{NULL,NULL}}', '{{{name},fold {name}}}', \
            ARRAY['\\x07', '\\x07']::bytea[])"
        ));
        assert_eq!(balances::<RIGHT>(&store).await, [Some(1), None, Some(3), Some(4)]);
        let numbers = start::<RIGHT>().await.journal::<u64>("numbers", &store).unwrap();
        assert_eq!(super::super::schemas::read(&numbers).await, [Some(1), Some(5)]);
        check_overwritten(&store).await;
    }
}
