//! How stores keep layouts: syncs, copies, PostgreSQL and a golden file.
//!
//! If `WRITE_GOLDEN` is set, the test whose name starts with `golden` writes its file first. Never
//! replace the file of a released format; add a new file instead.

use std::path::PathBuf;
use std::{env, fs, io};

use redb::{ReadableTable, TableDefinition};
use serde_json::Value;
use tellwire::Store;
use tellwire::bindings::{StoreExt, Verdict};
use tellwire::codec::{Bincode, CodecRegistry, stored_format};
use tellwire::node::Peers;
use tellwire::testkit::Postgres;

use super::builds::{
    AddedField, Base, Build, InsertedVariant, Large, Reordered, build, order, order_with, with,
};
use super::data::first_record;
use super::fixtures::{Backend, WAIT};
use super::folds::fold_into;
use super::host::{Command, Host, KEY, KIND, cluster, node, run, verify};

const GOLDEN_FILE: &str = "tests/golden/store-5-layouts.lz4";

build!(Rebated, rebated, Bincode, { schema = 1 },
    { id: u32, note: String, line: Line },
    { count: u32, rebate: u32, status: Status },
    { Open, Paid, Refunded });

#[tokio::test]
async fn synced_record_is_read_after_the_store_is_opened_again() {
    assert!(stored_format::<Large>().len() > 2_048);
    for is_pushed in [false, true] {
        sync_and_read::<InsertedVariant>(&Backend::file(), is_pushed).await;
        for backend in Backend::all() {
            sync_and_read::<Large>(&backend, is_pushed).await;
        }
    }
}

#[tokio::test]
async fn stored_reply_and_snapshot_are_read_after_the_store_is_opened_again() {
    async fn ask_once<S: Build>(store: &Store) -> Value {
        let host = Host::start::<S>(store).await;
        let command = Command::Order(order().to_string());
        let reply = host.node.entity(KIND, KEY).ask_once::<_, S>("once", &command, WAIT).await;
        host.stop().await;
        reply.unwrap().to_json()
    }
    for backend in Backend::all() {
        ask_once::<InsertedVariant>(&backend.open().await).await;
        fold_into::<Reordered>(&backend.open().await, order()).await;
        assert_eq!(ask_once::<Base>(&backend.open().await).await, order());
        assert_eq!(fold_into::<Base>(&backend.open().await, order()).await, (order(), 0));
    }
}

#[tokio::test]
async fn copy_to_a_database_and_back_keeps_layouts() {
    let original = Backend::file();
    fill::<InsertedVariant>(&original.open().await).await;
    let expected = layouts(&original).await;
    assert!(!expected.is_empty());
    let mut source = original;
    for copy in Backend::database().into_iter().chain([Backend::file()]) {
        source.open().await.copy_to(&copy.open().await).await.unwrap();
        assert_eq!(layouts(&copy).await, expected);
        source = copy;
    }
    check::<Base>(&source).await;
}

#[tokio::test]
async fn values_are_read_from_a_copy_in_a_database() {
    let Some(database) = Backend::database() else { return };
    let file = Backend::file();
    fill::<Large>(&file.open().await).await;
    file.open().await.copy_to(&database.open().await).await.unwrap();
    check::<Base>(&database).await;
}

/// Guarantee: stored-evolution.
#[tokio::test]
async fn values_are_read_after_the_store_is_opened_again() {
    for backend in Backend::all() {
        fill::<InsertedVariant>(&backend.open().await).await;
        check::<Base>(&backend).await;
    }
}

#[tokio::test]
async fn database_row_holds_only_the_hash_of_its_layout() {
    let Some(database) = Backend::database() else { return };
    fill::<Base>(&database.open().await).await;
    let format = stored_format::<Base>();
    let (with_hash, layout) = format.split_once('=').unwrap();
    let row = database.sql("SELECT concat_ws(' ', format, hashes) FROM tellwire.entities");
    assert_eq!(row.unwrap(), format!("{with_hash} !exact"));
    assert_eq!(layouts(&database).await, [layout]);
}

#[tokio::test]
async fn database_user_without_insert_on_about_stores_layouts_inside_formats() {
    let Some(server) = Postgres::start().unwrap() else { return };
    let owner = server.url("postgres", "postgres");
    drop(Store::connect(&owner).await.unwrap());
    let grants = "CREATE ROLE billing LOGIN; GRANT USAGE ON SCHEMA tellwire TO billing; \
        GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA tellwire TO billing; \
        GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA tellwire TO billing; \
        REVOKE INSERT ON tellwire.about FROM billing";
    server.run(&owner, grants).unwrap();

    let url = server.url("billing", "postgres");
    let database = Backend::Database { server: Box::new(server), url };
    fill::<InsertedVariant>(&database.open().await).await;
    assert_eq!(layouts(&database).await, [""; 0]);
    check::<Base>(&database).await;

    // A layout that does not fit is left out, so only a build with the same layout reads the value.
    let changed = run::<Large>(&database.open().await, Command::Increment).await.unwrap();
    assert!(run::<Base>(&database.open().await, Command::Get).await.is_err());
    assert_eq!(run::<Large>(&database.open().await, Command::Get).await, Ok(changed));
}

#[tokio::test]
async fn update_without_a_change_leaves_the_state_of_an_earlier_release_alone() {
    let Some(database) = Backend::database() else { return };
    fill::<Base>(&database.open().await).await;
    database.sql("UPDATE tellwire.entities SET hashes = replace(hashes, ' !exact', '')");
    let hashes = || database.sql("SELECT hashes FROM tellwire.entities");
    let before = hashes();
    let host = Host::start::<Base>(&database.open().await).await;
    host.entities.update(KEY, WAIT, |_: &mut Base| {}).await.unwrap();
    host.stop().await;
    assert_eq!(hashes(), before);
}

#[tokio::test]
async fn verify_reports_a_replaced_field_of_a_reminder_with_and_without_rust_types() {
    let store = Store::in_memory();
    run::<Base>(&store, Command::Remind(order().to_string())).await.unwrap();
    let registry = CodecRegistry::from_tables(&[Rebated::table()]).unwrap();
    let untyped = store.verify_with(KIND, |_, _, _| Verdict::Decoded).registry(registry);
    for report in [verify::<Rebated>(&store).await, untyped.await.unwrap()] {
        let is_named = |cause: &str| cause.contains("line.discount");
        let mut causes = report.failures.iter().filter_map(|failure| failure.cause.as_deref());
        assert!(causes.any(is_named), "{report}");
    }
}

/// The file has an event and a reminder of [`InsertedVariant`], and a state in which [`Base`] has
/// kept a field of [`AddedField`].
#[tokio::test]
async fn golden_file_is_read_by_a_changed_build() {
    if env::var_os("WRITE_GOLDEN").is_some() {
        let file = Backend::file();
        fill::<InsertedVariant>(&file.open().await).await;
        let set = Command::Set(with(order_with("points", 70), "id", 0).to_string());
        run::<AddedField>(&file.open().await, set).await.unwrap();
        run::<Base>(&file.open().await, Command::Increment).await.unwrap();
        drop(file.open().await);
        let bytes = fs::read(path(&file)).unwrap();
        fs::write(GOLDEN_FILE, lz4_flex::compress_prepend_size(&bytes)).unwrap();
    }
    let file = Backend::file();
    let bytes = lz4_flex::decompress_size_prepended(&fs::read(GOLDEN_FILE).unwrap()).unwrap();
    fs::write(path(&file), bytes).unwrap();
    check::<Reordered>(&file).await;
    let state = run::<AddedField>(&file.open().await, Command::Get).await;
    assert_eq!(state, Ok(order_with("points", 70)));
}

/// Returns the texts of the layouts in a store that no node uses.
pub(super) async fn layouts(backend: &Backend) -> Vec<String> {
    const ABOUT: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("about");

    let query = "SELECT value FROM tellwire.about WHERE name LIKE 'layout %' ORDER BY name";
    if let Some(output) = backend.sql(query) {
        return output.lines().map(str::to_owned).collect();
    }
    drop(backend.open().await);
    let mut copy = tempfile::tempfile().unwrap();
    io::copy(&mut fs::File::open(path(backend)).unwrap(), &mut copy).unwrap();
    let database = redb::Builder::new().create_file(copy).unwrap();
    let about = database.begin_read().unwrap().open_table(ABOUT).unwrap();
    let entries = about.iter().unwrap().map(Result::unwrap);
    let layouts = entries.filter(|(name, _)| name.value().starts_with("layout "));
    layouts.map(|(_, text)| String::from_utf8(text.value().to_vec()).unwrap()).collect()
}

/// Syncs a record of `W` into a store of [`Base`], which is the server if `is_pushed` is set.
async fn sync_and_read<W: Build>(backend: &Backend, is_pushed: bool) {
    let network = cluster([W::table(), Base::table()]).await;
    let [writer, reader] = network.nodes().try_into().unwrap();
    let source = writer.journal("orders", &Store::in_memory()).unwrap();
    source.append(&W::from_json(&order())).await.unwrap();
    let copy = reader.journal::<Base>("orders", &backend.open().await).unwrap();
    source.open_to(Peers::Any).unwrap();
    copy.open_to(Peers::Any).unwrap();
    let sync =
        if is_pushed { source.sync(&reader.address()) } else { copy.sync(&writer.address()) };
    sync.await.unwrap();
    reader.shutdown(WAIT).await;
    drop((network, reader, copy));

    let store = backend.open().await;
    assert_eq!(first_record::<Base>(&node::<Base>().await, &store).await, Ok(order()));
}

/// Stores [`order`] as a state, an event and a reminder.
async fn fill<S: Build>(store: &Store) {
    let host = Host::start::<S>(store).await;
    for command in [Command::Set, Command::Emit, Command::Remind] {
        host.ask(command(order().to_string())).await.unwrap();
    }
    host.stop().await;
}

/// Checks that the build reads each value of [`fill`].
async fn check<S: Build>(backend: &Backend) {
    let report = verify::<S>(&backend.open().await).await;
    assert_eq!((report.decoded(), report.failed()), (2, 0), "{report}");
    let store = backend.open().await;
    let mut host = Host::start_when_due::<S>(backend, &store).await;
    assert_eq!(host.ask(Command::Get).await, Ok(order()));
    assert_eq!(host.receive().await, Ok(order()));
    assert_eq!(first_record::<S>(&host.node, &store).await, Ok(order()));
    host.stop().await;
}

fn path(backend: &Backend) -> PathBuf {
    let Backend::File(folder) = backend else { panic!("a database has no path") };
    folder.path().join("store")
}
