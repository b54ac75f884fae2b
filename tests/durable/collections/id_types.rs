//! Builds that declare another type of IDs for a collection.

use futures_util::future::join_all;
use tellwire::bindings::EntitiesBuilderExt;
use tellwire::diagnostic::Code;
use tellwire::entity::{Collection, EntitiesError, ReadError, Span, TypedEntityRef};
use tellwire::node::EffectError;
use tellwire::prelude::*;
use tellwire::settings::Preset;
use tellwire::testkit::SimulatedDatabase;
use tellwire::transport::InProcessNetwork;

use super::{ALL, Host, KEY, NAMES, Notebook, Step, Steps, notebooks, put, rows};
use crate::fixtures::{Backend, WAIT, eventually, single_node};
use crate::formats::unpack;

const BY_TEXT: Collection<String, String> = Collection::new("lines");
/// The reply for [`EffectError::RowIdType`].
const OTHER_TYPE: &str = "other type";

#[tokio::test]
async fn other_type_is_refused_only_while_the_collection_has_rows() {
    for backend in Backend::all() {
        let store = backend.open().await;
        let host = Host::on(single_node().await, &store);
        host.run(&[put(7, "paid")]).await;
        host.stop().await;
        assert_refused(&store).await;

        let host = Host::on(single_node().await, &store);
        assert_eq!(host.run(&[ALL]).await, rows::<1, Vec<_>>([(7, "paid")]));
        // Neither forgotten rows nor the rows of another collection count.
        host.run(&[Step::Forget]).await;
        host.run(&[Step::Name("other".to_owned())]).await;
        host.stop().await;
        let node = start_by_text(&store).await.unwrap();
        assert_eq!(put_text(&node, "7").await, "7");
        node.shutdown(WAIT).await;
        let former = notebooks(&single_node().await, &store).start();
        assert!(matches!(former, Err(EntitiesError::Collection { .. })));
    }
}

#[tokio::test]
async fn store_of_an_earlier_release_has_the_type_of_its_rows() {
    let file = unpack("tests/golden/store-6.lz4");
    assert_refused(&file.open().await).await;
    let Some(database) = Backend::database() else { return };
    database.sql(&std::fs::read_to_string("tests/golden/postgres-2-collections.sql").unwrap());
    assert_refused(&database.open().await).await;
}

#[tokio::test]
async fn rows_are_found_behind_many_entities_without_any() {
    for backend in Backend::all() {
        let store = backend.open().await;
        let host = Host::on(single_node().await, &store);
        let name = Steps(vec![Step::Name("other".to_owned())]);
        let others = Vec::from_iter((0..1_100).map(|key| host.node.entity_of(&key.to_string())));
        let ask = async |other: &TypedEntityRef<Notebook>| {
            other.ask(&name, WAIT).await.unwrap().unwrap();
        };
        join_all(others.iter().map(ask)).await;
        host.run(&[put(7, "paid")]).await;
        host.stop().await;
        // A file lists the entities by key, and a database by slot.
        backend.sql("UPDATE tellwire.entities SET slot = 0 WHERE key <> 'ada'");
        assert_refused(&store).await;
    }
}

#[tokio::test]
async fn rows_that_another_build_writes_after_the_start_never_look_missing() {
    for backend in Backend::all() {
        let store = backend.open().await;
        // Both builds start while the collection is empty.
        let host = Host::on(single_node().await, &store);
        host.run(&[]).await;
        let node = start_by_text(&store).await.unwrap();
        host.run(&[put(7, "paid")]).await;
        host.stop().await;
        assert_eq!(ask(&node, KEY, "get").await, OTHER_TYPE);
        assert_eq!(ask(&node, "new", "7").await, "7");
    }
}

#[tokio::test]
async fn entity_with_rows_of_both_types_is_unreadable_until_it_is_cleared() {
    for backend in Backend::all() {
        let store = backend.open().await;
        mix(&store, &store).await;
        let node = start_by_text(&store).await.unwrap();
        assert_eq!(ask(&node, KEY, "put").await, "");
        assert_eq!(ask(&node, KEY, "8").await, OTHER_TYPE);
        let page = node.entity("notebook", KEY).read_rows(BY_TEXT, Span::all(), WAIT).await;
        assert_eq!(page.unwrap_err(), ReadError::RowIdType("lines".to_owned()));
        #[cfg(feature = "admin")]
        {
            use tellwire::admin::{Admin, RowFilter};

            let admin = Admin::new(&node, &node.address()).unwrap();
            let listing = admin.rows("notebook", KEY, "lines", RowFilter::default()).await;
            assert_eq!(listing.unwrap().rows.len(), 2);
        }
        assert_eq!(put_text(&node, "clear").await, "");
        assert_eq!(put_text(&node, "9").await, "9");
    }
}

#[tokio::test(start_paused = true)]
async fn rows_of_another_type_never_look_missing_after_a_start_during_an_outage() {
    let database = SimulatedDatabase::new();
    let host = Host::on(single_node().await, &database.connect().store());
    host.run(&[put(7, "paid")]).await;
    host.stop().await;

    let node = start_during_outage(&database).await;
    assert_eq!(ask(&node, "new", "7").await, "7");
    let read = async |key| node.entity("notebook", key).read_rows(BY_TEXT, Span::all(), WAIT).await;
    assert_eq!(read("new").await.unwrap().entries.len(), 1);
    assert_eq!(read(KEY).await.unwrap_err(), ReadError::RowIdType("lines".to_owned()));
    for command in ["get", "7", "put", "get"] {
        assert_eq!(ask(&node, KEY, command).await, if command == "put" { "" } else { OTHER_TYPE });
    }
    node.shutdown(WAIT).await;
    let node = start_by_text(&database.connect().store()).await.unwrap();
    assert_eq!(ask(&node, KEY, "get").await, OTHER_TYPE);
    assert_eq!(ask(&node, "new", "8").await, "7,8");
    node.shutdown(WAIT).await;

    let host = Host::on(single_node().await, &database.connect().store());
    let read = Steps(vec![ALL]);
    assert!(host.node.entity_of::<Notebook>(KEY).ask(&read, WAIT).await.is_err());
    host.stop().await;
    let node = start_by_text(&database.connect().store()).await.unwrap();
    assert_eq!(ask(&node, KEY, "get").await, OTHER_TYPE);
    assert_eq!(ask(&node, KEY, "clear").await, "");
    assert_eq!(put_text(&node, "9").await, "9");
}

#[tokio::test(start_paused = true)]
async fn mixed_store_works_after_a_start_during_an_outage() {
    let database = SimulatedDatabase::new();
    mix(&database.connect().store(), &database.connect().store()).await;
    let node = start_during_outage(&database).await;
    assert_eq!(ask(&node, "new", "7").await, "7");
    assert_eq!(ask(&node, "old", "8").await, "7,8");
    assert_eq!(ask(&node, KEY, "get").await, OTHER_TYPE);
}

#[tokio::test]
async fn rows_beyond_the_reach_of_the_start_never_look_missing() {
    let Some(backend) = Backend::database() else { return };
    let store = store_behind(&backend, 20_000).await;
    let node = start_by_text(&store).await.unwrap();
    assert_eq!(ask(&node, KEY, "get").await, OTHER_TYPE);
}

#[tokio::test]
async fn mixed_store_starts_although_its_scan_is_slow() {
    let Some(backend) = Backend::database() else { return };
    let store = store_behind(&backend, 6_000).await;
    // Only the last entity has a text, and each step of the scan takes two seconds.
    backend.sql(
        "INSERT INTO tellwire.rows SELECT kind, n::text, generation, name, id, format, value \
            FROM tellwire.rows, generate_series(1, 6000) n; \
         UPDATE tellwire.rows SET id = decode('0137', 'hex') WHERE key = 'ada'; \
         ALTER TABLE tellwire.rows RENAME TO hidden; \
         CREATE VIEW tellwire.rows AS SELECT * FROM tellwire.hidden \
            WHERE (SELECT true FROM pg_sleep(1))",
    );
    let node = start_by_text(&store).await.unwrap();
    backend.sql("DROP VIEW tellwire.rows; ALTER TABLE tellwire.hidden RENAME TO rows");
    assert_eq!(ask(&node, "new", "7").await, "7");
    assert_eq!(ask(&node, KEY, "get").await, "");
}

#[tokio::test]
async fn failing_scan_is_reported() {
    let Some(backend) = Backend::database() else { return };
    let store = backend.open().await;
    backend.sql("ALTER TABLE tellwire.pending RENAME TO hidden");
    let host = Host::on(single_node().await, &store);
    // Other background work fails with the same code.
    eventually(async || {
        let problems = host.node.cluster().explain().await.unwrap().diagnostics();
        problems.into_iter().find(|problem| {
            problem.code == Code::StoreUpkeepFailed && problem.message.contains("due messages")
        })
    })
    .await;
}

/// Stores a number in the entity [`KEY`], and a text in the entity `old`.
async fn mix(for_numbers: &Store, for_texts: &Store) {
    // Both builds start while the collection is empty.
    let host = Host::on(single_node().await, for_numbers);
    host.run(&[]).await;
    let node = start_by_text(for_texts).await.unwrap();
    host.run(&[put(7, "paid")]).await;
    host.stop().await;
    assert_eq!(ask(&node, "old", "7").await, "7");
    node.shutdown(WAIT).await;
}

/// Returns a store whose only row has a number and follows `count` entities.
async fn store_behind(backend: &Backend, count: usize) -> Store {
    let host = Host::start(backend).await;
    host.run(&[put(7, "paid")]).await;
    host.stop().await;
    backend.sql(&format!(
        "INSERT INTO tellwire.entities (kind, slot, key, format, state, generation, revision) \
            SELECT kind, 0, n::text, format, state, generation, revision \
            FROM tellwire.entities, generate_series(1, {count}) n"
    ));
    backend.open().await
}

async fn start_during_outage(database: &SimulatedDatabase) -> Node {
    let connection = database.connect();
    connection.cut();
    let node = start_by_text(&connection.store()).await.unwrap();
    connection.restore();
    node
}

/// Starts the notebooks with texts as IDs.
async fn start_by_text(store: &Store) -> Result<Node, EntitiesError> {
    let handle = async |_: &mut u64, command: String, cx: &mut Context| {
        let reply = match run_by_text(&command, cx).await {
            Err(EffectError::RowIdType { .. }) => OTHER_TYPE.to_owned(),
            result => result?,
        };
        Ok::<_, BoxError>(cx.reply(&reply)?)
    };
    let node = Node::builder("Test").preset(Preset::Local).transport(InProcessNetwork::new());
    #[cfg(feature = "admin")]
    let node = node.admin(tellwire::node::Peers::Any);
    let node = node.listen("mem://node:1").start().await.unwrap();
    node.cluster().join([node.address()]).await.unwrap();
    node.cluster().when_up().await.unwrap();
    let builder = node.entities_with("notebook", 0_u64, handle).shards(16).persist_in(store);
    builder.readable().collection(BY_TEXT).collection(NAMES).start()?;
    Ok(node)
}

/// Runs a command. Any other text is the ID of a row to put, and the reply has all IDs.
async fn run_by_text(command: &str, cx: &mut Context) -> Result<String, EffectError> {
    let mut lines = cx.rows(BY_TEXT);
    match command {
        "get" => return Ok(lines.get("missing").await?.unwrap_or_default()),
        "put" => return lines.put("unread", &String::new()).map(|()| String::new()),
        "clear" => lines.clear().await?,
        id => lines.put(id, &id.to_owned())?,
    }
    let page = lines.list(Span::all()).await?;
    Ok(Vec::from_iter(page.entries.into_iter().map(|row| row.id)).join(","))
}

async fn ask(node: &Node, key: &str, command: &str) -> String {
    node.entity("notebook", key).ask(&command.to_owned(), WAIT).await.unwrap()
}

async fn put_text(node: &Node, id: &str) -> String {
    ask(node, KEY, id).await
}

/// Asserts that texts are refused as IDs, with and without a Rust type for the values.
async fn assert_refused(store: &Store) {
    let node = single_node().await;
    let encoded = node.entities_of(|_| Notebook).persist_in(store);
    let encoded = encoded.collection_encoded::<String>("lines").start().map(drop);
    for result in [start_by_text(store).await.map(drop), encoded] {
        assert!(matches!(result, Err(EntitiesError::Collection { name, .. }) if name == "lines"));
    }
}
