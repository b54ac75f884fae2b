//! Every tool that only reads works on a read-only store, and leaves the store as it was.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use tellwire::journal::{CopyError, JournalError, Retention};
use tellwire::lease::Lease;
use tellwire::prelude::*;
use tellwire::testkit::Postgres;
use tellwire::{Store, StoreError};

use super::tables::dump;
use crate::fixtures::{Backend, WAIT, single_node};

const READER: &str = "CREATE ROLE reader LOGIN; GRANT USAGE ON SCHEMA tellwire TO reader; \
    GRANT SELECT ON ALL TABLES IN SCHEMA tellwire TO reader";

/// Stores a state, a reminder and a record.
async fn fill(store: Store) {
    let node = single_node().await;
    let add = async |sum: &mut u64, amount: u64, cx: &mut Context| {
        *sum += amount;
        cx.set_reminder("later", Schedule::after(100 * WAIT), &1_u64)?;
        Ok::<_, BoxError>(cx.reply(sum)?)
    };
    node.entities_with("sums", 0_u64, add).persist_in(&store).start().unwrap();
    node.entity("sums", "ada").ask::<_, u64>(&7_u64, WAIT).await.unwrap();
    node.journal::<u64>("numbers", &store).unwrap().append(&7).await.unwrap();
    node.shutdown(WAIT).await;
}

/// Runs every tool that only reads, and checks that every other operation is refused.
async fn use_read_only(store: Store) {
    let copy = Store::in_memory();
    let report = store.copy_to(&copy).await.unwrap();
    assert!(report.counts().any(|count| count == ("states", 1)), "{report}");
    let refused = copy.copy_to(&store).await;
    assert!(matches!(refused, Err(CopyError::Store(StoreError::ReadOnly { .. }))), "{refused:?}");

    let report = store.verify_kind::<u64>("sums").accept::<u64>().await.unwrap();
    assert_eq!((report.decoded(), report.is_ok()), (2, true));
    let state = store.entity_state("sums", "ada").await.unwrap().unwrap();
    assert!(matches!(state.delete().await, Err(StoreError::ReadOnly { .. })));
    store.leases().take("lease", "ada", WAIT).await.unwrap_err();

    let node = single_node().await;
    let numbers = node.journal::<u64>("numbers", &store).unwrap();
    assert_eq!(numbers.newest().await, Ok(1));
    assert_eq!(numbers.records(1).next().await.unwrap().unwrap().message, 7);
    let appended = numbers.append(&8).await;
    assert!(matches!(appended, Err(JournalError::Store(StoreError::ReadOnly { .. }))));
    numbers.set_retention(Retention::Bytes(1)).await.unwrap_err();
    numbers.remove_follower("ada").await.unwrap_err();
    numbers.delete().await.unwrap_err();
    node.shutdown(WAIT).await;
}

/// Returns the names and contents of the files in a directory.
fn contents(folder: &Path) -> Vec<(String, Vec<u8>)> {
    let files = fs::read_dir(folder).unwrap().map(|file| file.unwrap().path());
    let mut files =
        Vec::from_iter(files.map(|file| (file.display().to_string(), fs::read(file).unwrap())));
    files.sort();
    files
}

/// Returns the objects of the schema, and the applied migrations.
fn schema(server: &Postgres, url: &str) -> String {
    let sql = "SELECT relname || relnatts FROM pg_class WHERE relnamespace = 'tellwire'::regnamespace \
        UNION ALL SELECT prosrc FROM pg_proc WHERE pronamespace = 'tellwire'::regnamespace \
        UNION ALL SELECT name || value FROM tellwire.about ORDER BY 1";
    server.run(url, sql).unwrap()
}

/// Replaces the data of `standby` with a replica of `primary`.
fn replicate(primary: &Postgres, standby: &Postgres) {
    let folder = |server: &Postgres| server.socket().parent().unwrap().to_owned();
    let url = primary.url("postgres", "postgres");
    standby.crash().unwrap();
    fs::rename(folder(standby).join("data"), folder(standby).join("unused")).unwrap();
    let rules = "local all all trust\nlocal replication all trust\n";
    fs::write(folder(primary).join("data/pg_hba.conf"), rules).unwrap();
    primary.run(&url, "SELECT pg_reload_conf()").unwrap();
    let programs = primary.run(&url, "SELECT setting FROM pg_config WHERE name = 'BINDIR'");
    let owner = fs::metadata(folder(standby)).unwrap();
    let mut backup = Command::new(Path::new(&programs.unwrap()).join("pg_basebackup"));
    backup.uid(owner.uid()).gid(owner.gid());
    backup.current_dir(folder(standby)).args(["-R", "-N", "-c", "fast", "-d", &url, "-D", "data"]);
    let output = backup.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    standby.start_again().unwrap();
}

#[tokio::test]
async fn missing_store_is_refused_and_not_created() {
    let folder = tempfile::tempdir().unwrap();
    File::create(folder.path().join("empty")).unwrap();
    let before = contents(folder.path());
    for name in ["missing", "empty", "."] {
        let opened = Store::open_read_only(folder.path().join(name));
        assert!(matches!(opened, Err(StoreError::NotFound { .. })), "{name}: {opened:?}");
    }
    assert_eq!(contents(folder.path()), before);

    let Some(backend) = Backend::database() else { return };
    let Backend::Database { url, .. } = &backend else { unreachable!() };
    let opened = Store::connect_read_only(url).await;
    assert!(matches!(opened, Err(StoreError::NotFound { .. })), "{opened:?}");
    assert_eq!(backend.sql("SELECT to_regnamespace('tellwire')").unwrap(), "");
}

#[tokio::test]
async fn closed_crashed_and_backed_up_files_are_read_without_a_change() {
    let backend = Backend::file();
    let Backend::File(folder) = &backend else { unreachable!() };
    let path = |name| folder.path().join(name);
    fill(backend.open().await).await;
    let store = backend.open().await;
    let opened = Store::open_read_only(path("store"));
    assert!(matches!(opened, Err(StoreError::InUse { .. })), "{opened:?}");
    store.back_up(path("backup")).await.unwrap();
    fs::copy(path("store"), path("crashed")).unwrap();
    drop(store);
    // A writable store would delete this file.
    File::create(path("store.unfinished-move")).unwrap();

    let before = contents(folder.path());
    for name in ["store", "backup", "crashed"] {
        fs::set_permissions(path(name), Permissions::from_mode(0o400)).unwrap();
        let store = Store::open_read_only(path(name)).unwrap();
        let elsewhere = tempfile::tempdir().unwrap();
        store.back_up(elsewhere.path().join("backup")).await.unwrap();
        use_read_only(store).await;
        use_read_only(Store::open_read_only(elsewhere.path().join("backup")).unwrap()).await;
        assert!(contents(folder.path()) == before, "{name}");
    }
}

#[tokio::test]
async fn owner_reader_and_standby_are_read_without_a_change() {
    let Some(primary) = Postgres::start().unwrap() else { return };
    let url = primary.url("postgres", "postgres");
    fill(Store::connect(&url).await.unwrap()).await;
    primary.run(&url, READER).unwrap();
    // A writable store would delete these rows.
    primary.run(&url, "UPDATE tellwire.batches SET time = time - interval '1 day'").unwrap();
    let standby = Postgres::start().unwrap().unwrap();
    replicate(&primary, &standby);

    let batches = "SELECT count(*), (SELECT count(*) FROM tellwire.leases) FROM tellwire.batches";
    let contents = || (dump(&primary, &url), primary.run(&url, batches).unwrap());
    let before = contents();
    let replica = standby.url("reader", "postgres");
    for url in [&url, &primary.url("reader", "postgres"), &replica] {
        use_read_only(Store::connect_read_only(url).await.unwrap()).await;
    }
    assert_eq!(contents(), before);

    let hosts = [&standby, &primary].map(|server| server.socket().parent().unwrap().to_owned());
    let [first, second] = hosts.map(|host| host.display().to_string());
    let both = format!("host={first},{second} port=5432 user=postgres");
    for (url, warnings) in [(standby.url("postgres", "postgres"), 1), (both, 0)] {
        let store = Store::connect_read_only(&url).await.unwrap();
        let report = store.copy_to(&Store::in_memory()).await.unwrap();
        assert_eq!(report.warnings().count(), warnings, "{url}");
    }
}

#[tokio::test]
async fn files_of_earlier_releases_are_copied_without_an_upgrade() {
    for golden in fs::read_dir("tests/golden").unwrap().map(|file| file.unwrap().path()) {
        if golden.extension().is_none_or(|extension| extension != "lz4") {
            continue;
        }
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("store");
        let bytes = lz4_flex::decompress_size_prepended(&fs::read(&golden).unwrap()).unwrap();
        fs::write(&path, &bytes).unwrap();
        let report = Store::open_read_only(&path).unwrap().copy_to(&Store::in_memory()).await;
        assert!(fs::read(&path).unwrap() == bytes, "{golden:?}");
        let upgraded = Store::open(&path).unwrap().copy_to(&Store::in_memory()).await;
        assert_eq!(report.unwrap(), upgraded.unwrap(), "{golden:?}");
    }
}

#[tokio::test]
async fn databases_of_earlier_releases_are_verified_and_copied_without_a_migration() {
    let Some(server) = Postgres::start().unwrap() else { return };
    for name in ["2", "2-schemas", "2-pending", "2-composites", "2-receipts", "2-indexes"] {
        let [old, new] = [(); 2].map(|()| server.database().unwrap());
        let golden = fs::read_to_string(format!("tests/golden/postgres-{name}.sql")).unwrap();
        server.run(&old, &golden).unwrap();
        let kind = server.run(&old, "SELECT min(kind) FROM tellwire.entities").unwrap();
        let verify =
            async |store: &Store| store.verify_kind::<u64>(&kind).await.unwrap().to_string();
        let before = schema(&server, &old);

        let source = Store::connect_read_only(&old).await.unwrap();
        let report = verify(&source).await;
        source.copy_to(&Store::connect(&new).await.unwrap()).await.unwrap();
        assert!(schema(&server, &old) == before, "{name}");

        assert_eq!(report, verify(&Store::connect(&old).await.unwrap()).await, "{name}");
        assert_eq!(dump(&server, &old), dump(&server, &new), "{name}");
    }
}

#[tokio::test]
async fn kind_refuses_a_read_only_store() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("store");
    drop(Store::open(&path).unwrap());
    let store = Store::open_read_only(&path).unwrap();
    let node = crate::fixtures::single_node().await;
    let ignore = async |_: &mut u64, (): (), _: &mut tellwire::node::Context| {};
    let started = node.entities_with("counter", 0, ignore).persist_in(&store).start();
    assert!(matches!(started, Err(tellwire::entity::EntitiesError::ReadOnlyStore { .. })));
}
