//! Tests of the epoch and version checks on writes of entity states, in a file and in PostgreSQL.
#![expect(clippy::unwrap_used, reason = "a failure in a helper should fail the test")]

use super::*;
use crate::Node;

async fn node() -> Node {
    Node::builder("Test").listen("tcp://127.0.0.1:0").start().await.unwrap()
}

fn entity_store(store: &Store) -> EntityStore {
    EntityStore::new("carts".into(), store.clone(), Vec::new())
}

impl EntityStore {
    /// Commits only a state, and returns its version.
    async fn write(
        &self,
        entity: (u16, &EntityId),
        base: Version,
        state: Option<&Encoded>,
    ) -> Result<Version, PersistError> {
        self.write_commit(
            entity,
            &Commit { base: Some(base), state: Some(state), entries: None, ops: &[] },
        )
        .await?;
        Ok(version_of(state))
    }
}

fn entity(key: &str, epoch: u64) -> EntityId {
    EntityId::new("carts".into(), key.into(), epoch)
}

fn state(byte: u8) -> Encoded {
    Encoded { wire_name: "bincode:shop.v1.Cart".to_owned(), payload: vec![byte] }
}

/// Passes a shard back and forth between two hosts, while the first host keeps its cached state.
async fn check_stale_writes(first: &Store, second: &Store) {
    let first = entity_store(first);
    let second = entity_store(second);
    let [one, two, three] = [1, 2, 3].map(|epoch| entity("ada", epoch));
    let absent = first.read((0, &one)).await.unwrap();
    assert_eq!((absent.state, absent.version), (None, Version::NONE));
    let cached = first.write((0, &one), Version::NONE, Some(&state(1))).await.unwrap();

    assert_eq!(second.read((0, &two)).await.unwrap().version, cached);
    let current = second.write((0, &two), cached, Some(&state(2))).await.unwrap();
    assert_eq!(first.write((0, &one), current, None).await, Err(PersistError::Fenced(2)));
    for base in [cached, Version::NONE] {
        for new in [Some(&state(3)), None] {
            assert_eq!(first.write((0, &three), base, new).await, Err(PersistError::Stale));
        }
    }
    let stored = first.read((0, &three)).await.unwrap();
    assert_eq!((stored.state, stored.version), (Some(state(2)), current));

    // When writes with the same base version share a commit, only the first write succeeds.
    let write = async |byte| first.write((0, &three), current, Some(&state(byte))).await;
    let (winner, loser, other) = tokio::join!(write(4), write(5), write(6));
    assert_eq!((loser, other), (Err(PersistError::Stale), Err(PersistError::Stale)));

    // A stale write does not revive a removed state.
    let last = winner.unwrap();
    assert_eq!(first.write((0, &three), last, None).await, Ok(Version::NONE));
    assert_eq!(first.write((0, &three), last, Some(&state(7))).await, Err(PersistError::Stale));
    assert_eq!(first.probe().await, Ok(()));
}

/// Guarantee: stale-writes.
#[tokio::test]
async fn file_refuses_writes_based_on_stale_read() {
    let folder = tempfile::tempdir().unwrap();
    let store = Store::open(folder.path().join("store")).unwrap();
    check_stale_writes(&store, &store).await;
}

#[cfg(all(feature = "postgres", unix))]
mod postgres {
    use std::fs;
    use std::time::Duration;

    use tokio::task::{JoinSet, spawn_blocking};
    use tokio::time::{sleep, timeout};
    use tokio_postgres::NoTls;

    use super::*;
    use crate::testkit::Postgres;

    /// Guarantee: stale-writes.
    #[tokio::test]
    async fn database_refuses_writes_based_on_stale_read() {
        let Some(server) = Postgres::start().unwrap() else { return };
        let url = server.database().unwrap();
        let first = Store::connect(&url).await;
        let second = Store::connect(&url).await;
        check_stale_writes(&first.unwrap(), &second.unwrap()).await;
    }

    #[tokio::test]
    async fn first_read_sees_commit_of_earlier_owner_that_delays_the_claim() {
        let Some(server) = Postgres::start().unwrap() else { return };
        let url = server.database().unwrap();
        let carts = entity_store(&Store::connect(&url).await.unwrap());
        carts.write((0, &entity("ada", 1)), Version::NONE, Some(&state(1))).await.unwrap();
        let (earlier_owner, connection) = tokio_postgres::connect(&url, NoTls).await.unwrap();
        tokio::spawn(connection);
        let write = "BEGIN; SELECT FROM tellwire.shards FOR UPDATE; \
            UPDATE tellwire.entities SET state = decode('02', 'hex')";
        earlier_owner.batch_execute(write).await.unwrap();
        let ada = entity("ada", 2);
        let commit = async {
            // Reads are served in order, so the first read has been answered after this one.
            carts.read_state(&ada).await.unwrap();
            earlier_owner.batch_execute("COMMIT").await.unwrap();
        };
        let (stored, ()) = tokio::join!(carts.read((0, &ada)), commit);
        assert_eq!(stored.unwrap().state, Some(state(2)));
    }

    #[tokio::test]
    async fn change_by_released_node_is_not_overwritten_after_epoch_is_lost() {
        let Some(server) = Postgres::start().unwrap() else { return };
        let url = server.database().unwrap();
        let carts = entity_store(&Store::connect(&url).await.unwrap());
        let ada = entity("ada", 5);
        let mut base = carts.write((0, &ada), Version::NONE, Some(&state(1))).await.unwrap();
        for change in ["state = 'other'", "format = 'other'"] {
            let sql = format!("UPDATE tellwire.entities SET {change}; DELETE FROM tellwire.shards");
            server.run(&url, &sql).unwrap();
            assert_eq!(
                carts.write((0, &ada), base, Some(&state(2))).await,
                Err(PersistError::Stale)
            );
            base = carts.read((0, &ada)).await.unwrap().version;
        }
        assert!(carts.write((0, &ada), base, Some(&state(2))).await.is_ok());
    }

    /// Clusters with different shard counts put the same key into different shards.
    #[tokio::test]
    async fn one_of_two_writes_through_different_shards_wins() {
        let Some(server) = Postgres::start().unwrap() else { return };
        let url = server.database().unwrap();
        let first = entity_store(&Store::connect(&url).await.unwrap());
        let second = entity_store(&Store::connect(&url).await.unwrap());
        for key in 0..50 {
            let entity = entity(&key.to_string(), 1);
            let mut base = Version::NONE;
            for [one, other] in [[1, 2].map(state), [3, 4].map(state)] {
                let one = first.write((0, &entity), base, Some(&one));
                base = match tokio::join!(one, second.write((1, &entity), base, Some(&other))) {
                    (Ok(won), Err(PersistError::Stale)) | (Err(PersistError::Stale), Ok(won)) => {
                        won
                    }
                    both => panic!("{both:?}"),
                };
            }
        }
    }

    #[tokio::test]
    async fn probe_fails_while_states_cannot_be_read_or_written() {
        let Some(server) = Postgres::start().unwrap() else { return };
        let run = |sql: &str| server.run(&server.url("postgres", "postgres"), sql).unwrap();
        run("CREATE ROLE app LOGIN; GRANT CREATE ON DATABASE postgres TO app");
        let carts = entity_store(&Store::connect(&server.url("app", "postgres")).await.unwrap());
        let recovers = async || {
            let probing = async { while carts.probe().await.is_err() {} };
            timeout(Duration::from_secs(60), probing).await.unwrap();
        };
        for privilege in ["SELECT", "UPDATE"] {
            run(&format!("REVOKE {privilege} ON tellwire.entities FROM app"));
            assert!(carts.probe().await.is_err(), "without {privilege}");
            run(&format!("GRANT {privilege} ON tellwire.entities TO app"));
            recovers().await;
        }
        server.crash().unwrap();
        while carts.probe().await.is_ok() {}
        server.start_again().unwrap();
        recovers().await;
    }

    #[test]
    fn reads_during_an_outage_hold_few_threads_and_then_share_round_trips() {
        const KEYS: u16 = 300;
        let Some(server) = Postgres::start_with(&["log_statement=all"]).unwrap() else { return };
        let url = server.database().unwrap();
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).max_blocking_threads(24).enable_all();
        runtime.build().unwrap().block_on(async {
            let node = node().await;
            let store = Store::connect(&url).await.unwrap();
            let carts = Arc::new(entity_store(&store));
            // Together, the states exceed the byte limit of one query.
            let state = |key: u16| Encoded { payload: key.to_be_bytes().repeat(5_000), ..state(0) };
            for key in 0..KEYS {
                let entity = entity(&key.to_string(), 1);
                carts.write((key % 64, &entity), Version::NONE, Some(&state(key))).await.unwrap();
            }
            let journal = node.journal::<u64>("numbers", &store).unwrap();
            let log = || fs::read_to_string(server.socket().with_file_name("log")).unwrap();
            let calls =
                || ["tellwire.entities", "tellwire.write_"].map(|sql| log().matches(sql).count());
            server.crash().unwrap();
            while carts.probe().await.is_ok() {}
            let before = calls();

            let mut reads = JoinSet::new();
            for key in 0..KEYS {
                let reader = Arc::clone(&carts);
                reads.spawn(async move {
                    // Half of the shards have a new epoch to claim.
                    let entity = entity(&key.to_string(), 1 + u64::from(key % 2));
                    let stored = reader.read((key % 64, &entity)).await.unwrap();
                    assert!(stored.state == Some(state(key)), "the state of {key}");
                    0
                });
            }
            for shard in 0..64 {
                let carts = Arc::clone(&carts);
                let slots = shard << 10..=shard << 10 | 1_023;
                reads.spawn(async move { carts.keys(slots, "".into()).await.unwrap().len() });
                let journal = journal.clone();
                reads.spawn(async move { journal.newest().await.unwrap().try_into().unwrap() });
            }
            sleep(Duration::from_millis(200)).await;
            let blocking_task = timeout(Duration::from_secs(15), spawn_blocking(|| ()));
            blocking_task.await.expect("the blocking pool has a free thread").unwrap();

            server.start_again().unwrap();
            assert_eq!(reads.join_all().await.into_iter().sum::<usize>(), usize::from(KEYS));
            let [queries, commits] = [0, 1].map(|kind| calls()[kind] - before[kind]);
            assert!((1..50).contains(&queries), "{queries} queries");
            assert!((1..20).contains(&commits), "{commits} commits");
        });
    }
}
