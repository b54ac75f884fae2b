//! Rows during outages of the store, and after another writer has changed them.

use std::time::Duration;

use tellwire::Store;
use tellwire::testkit::SimulatedDatabase;
use tokio::time::sleep;

use super::{ALL, Host, KEY, Step, Steps, notebooks, put, rows};
use crate::fixtures::{Backend, WAIT, eventually, single_node};

/// The revision alone must refuse the former owner, as after a failover that has lost an epoch.
///
/// Guarantee: collection-fencing.
#[tokio::test]
async fn former_owner_neither_writes_nor_reads_newer_rows() {
    let Some(backend) = Backend::database() else { return };
    let host = Host::start(&backend).await;
    host.run(&[put(0, "a")]).await;
    for step in [put(1, "late"), Step::Remove(0), Step::Count, Step::Get(0), Step::TryGet(0)] {
        backend.sql("UPDATE tellwire.entities SET revision = revision + 2");
        let error = host.try_run(std::slice::from_ref(&step)).await.unwrap_err();
        assert!(error.to_string().contains("changed since"), "{step:?}: {error}");
        assert_eq!(host.run(&[ALL]).await, rows::<1, Vec<_>>([(0, "a")]));
    }
    assert_eq!(host.notebook().read(WAIT).await, Ok(Some(0)));

    // Another owner changes only rows, so the bytes of the state stay equal.
    let revision = "SELECT revision FROM tellwire.entities";
    let before = backend.sql(revision);
    host.run(&[put(0, "b")]).await;
    assert_ne!(backend.sql(revision), before);
    backend.sql("UPDATE tellwire.shards SET number = number + 1000");
    host.try_run(&[put(0, "fenced")]).await.unwrap_err();
    assert_eq!(host.lines().await, rows([(0, "b")]));
}

#[tokio::test]
async fn entity_continues_after_its_revision_is_set_to_any_value() {
    let Some(backend) = Backend::database() else { return };
    let host = Host::start(&backend).await;
    for revision in ["-5", "0", "NULL"] {
        host.run(&[put(0, "a")]).await;
        backend.sql(&format!("UPDATE tellwire.entities SET revision = {revision}"));
        host.try_run(&[Step::Remove(0)]).await.unwrap_err();
        host.run(&[Step::Remove(0)]).await;
        assert_eq!(host.lines().await, rows([]), "{revision}");
    }
}

/// Guarantee: collection-fencing.
#[tokio::test]
async fn failed_read_parks_no_post_and_stores_no_reply() {
    let Some(backend) = Backend::database() else { return };
    let node = single_node().await;
    let entities = notebooks(&node, &backend.open().await).max_attempts(1).start().unwrap();
    let host = Host { node, entities };
    host.run(&[put(0, "a")]).await;
    // Only the reads of rows fail. The sequence counts them, because it is not rolled back.
    backend.sql(
        "CREATE SEQUENCE failures; \
         CREATE FUNCTION fail() RETURNS text LANGUAGE plpgsql AS \
         $$ BEGIN PERFORM nextval('public.failures'); RAISE io_error; END $$; \
         ALTER TABLE tellwire.rows RENAME TO hidden; \
         CREATE VIEW tellwire.rows AS SELECT kind, key, generation, name, id, \
         public.fail() AS format, value FROM tellwire.hidden",
    );
    let refusal = Steps(vec![Step::TryGet(0), Step::Refuse]);
    host.notebook().ask_once("id", &refusal, Duration::from_secs(1)).await.unwrap_err();
    assert_eq!(backend.sql("SELECT count(*) FROM tellwire.receipts").unwrap(), "0");

    backend.sql("ALTER SEQUENCE failures RESTART");
    host.run(&[Step::Post(vec![Step::Get(0), Step::Count])]).await;
    eventually(async || backend.sql("SELECT last_value > 2 FROM failures").filter(|it| it == "t"))
        .await;
    assert_eq!(host.entities.pending(KEY).await.unwrap()[0].attempts, 0);

    backend.sql("DROP VIEW tellwire.rows; ALTER TABLE tellwire.hidden RENAME TO rows");
    eventually(async || host.notebook().read(WAIT).await.unwrap().filter(|count| *count == 1))
        .await;
}

#[tokio::test(start_paused = true)]
async fn timeout_during_a_slow_read_uses_no_attempt() {
    let store: Store =
        SimulatedDatabase::new().latency(Duration::from_millis(400)).connect().store();
    let node = single_node().await;
    let builder = notebooks(&node, &store).max_attempts(1).turn_timeout(Duration::from_millis(100));
    let host = Host { entities: builder.start().unwrap(), node };
    host.run(&[Step::Post(vec![Step::Get(0)])]).await;
    sleep(Duration::from_secs(30)).await;
    let pending = host.entities.pending(KEY).await.unwrap();
    assert!(pending[0].attempts == 0 && pending[0].due.is_some(), "{pending:?}");
}
