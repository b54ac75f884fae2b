//! Tests of the PostgreSQL backend: fencing of former shard owners, records lost in a failover,
//! sync conflicts, position limits and schema upgrades.

mod batches;
mod listing;
mod locks;
mod outages;
mod privileges;
mod settings;
mod shortcuts;
mod standby;
mod upkeep;

use std::sync::Arc;

use crate::codec::Bytes;
use crate::store::delta::DeltaRecord;
use crate::store::delta::RecordId;
use crate::store::{
    FormatName, Outcome, PartDelta, RecordStamp, Store, StoreError, Version, VersionEntry, WriteOp,
    excess_positions, fork_part_id,
};
use crate::testkit::Postgres;

fn append(journal: &str) -> WriteOp {
    WriteOp::Append {
        journal: journal.into(),
        format: FormatName { codec: "bincode", manifest: "number" },
        message: vec![7],
    }
}

#[tokio::test]
async fn write_from_old_epoch_is_refused_after_new_epoch_begins() {
    let Some(server) = Postgres::start().unwrap() else { return };
    let url = server.database().unwrap();
    let old = Store::connect(&url).await.unwrap();
    let new = Store::connect(&url).await.unwrap();
    let kind: Arc<str> = "carts".into();
    let state = |number: u64| Some(("bincode:cart".to_owned(), vec![u8::from(number % 2 == 0)]));
    for round in 1..=300 {
        let shard = 7;
        let key = Arc::from(format!("cart {round}"));
        old.begin_epoch(&kind, shard, 2 * round).await.unwrap();
        let late_write = {
            let old = old.clone();
            let kind = Arc::clone(&kind);
            let key = Arc::clone(&key);
            tokio::spawn(async move {
                old.write_entity(&kind, shard, 2 * round, &key, Version::NONE, state(0)).await
            })
        };
        new.begin_epoch(&kind, shard, 2 * round + 1).await.unwrap();
        let shared = new.session();
        let read = async || shared.entity(Arc::clone(&kind), Arc::clone(&key)).await.unwrap();
        let stored = read().await;
        let highest = 2 * round + 1;
        match late_write.await.unwrap() {
            Ok(_) => assert_eq!(
                stored,
                state(0),
                "an accepted write must be visible when the next epoch begins"
            ),
            refused => assert_eq!(refused, Err(StoreError::Refused { highest })),
        }
        assert_eq!(read().await, stored);
        let refused = old.begin_epoch(&kind, shard, 2 * round).await;
        assert_eq!(refused, Err(StoreError::Refused { highest }));
        let base = stored.map_or(Version::NONE, |(format, state)| Version::of(&format, &state));
        new.write_entity(&kind, shard, highest, &key, base, state(1)).await.unwrap();
        assert_eq!(read().await, state(1));
    }
}

#[tokio::test]
async fn confirm_is_ignored_for_record_lost_in_failover() {
    let Some(server) = Postgres::start().unwrap() else { return };
    let url = server.database().unwrap();
    let store = Store::connect(&url).await.unwrap();
    let journal = Arc::<str>::from("numbers");
    let follower = Arc::<str>::from("ada");
    let append = || WriteOp::Append {
        journal: Arc::clone(&journal),
        format: FormatName { codec: "bincode", manifest: "number" },
        message: vec![7],
    };
    store.write(vec![append(), append(), append()]).await.unwrap();
    let blocking = |action: fn(&Store) -> u64| {
        let store = store.clone();
        tokio::task::spawn_blocking(move || action(&store))
    };
    store
        .write(vec![WriteOp::RegisterFollower {
            journal: "numbers".into(),
            follower: "ada".into(),
        }])
        .await
        .unwrap();
    let time = "SELECT time FROM tellwire.records WHERE number = 2";
    let time: u64 = server.run(&url, time).unwrap().parse().unwrap();
    for (number, time, expected) in [(2, time + 1, 0), (9, time, 0), (2, time, 2), (3, 0, 3)] {
        let journal = Arc::clone(&journal);
        let follower = Arc::clone(&follower);
        store.write(vec![WriteOp::Confirm { journal, follower, number, time }]).await.unwrap();
        let confirmed =
            |store: &Store| store.backend().read_confirmed("numbers", "ada").unwrap().unwrap();
        assert_eq!(blocking(confirmed).await.unwrap(), expected);
    }
}

#[tokio::test]
async fn trim_evicts_oldest_positions_only_of_actor_over_limit() {
    let Some(server) = Postgres::start().unwrap() else { return };
    let url = server.database().unwrap();
    let store = Store::connect(&url).await.unwrap();
    let (mut ops, surplus) = excess_positions("\0tcp://Test@node:1");
    let gaps = Vec::new();
    let key = surplus[1].replace("node:1", "node:2").into();
    ops.push(WriteOp::SetPosition {
        key,
        time: 1,
        number: 1,
        gaps,
        is_first: false,
        previous_committed: 0,
    });
    let count = ops.len();
    store.write(ops).await.unwrap();
    store.write(vec![WriteOp::Trim]).await.unwrap();
    let remaining = || server.run(&url, "SELECT count(*) FROM tellwire.handled").unwrap();
    let trimmed = async {
        while remaining() == count.to_string() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(std::time::Duration::from_secs(60), trimmed).await.unwrap();
    assert_eq!(remaining(), (count - surplus.len()).to_string());
    let read = move || {
        let position = |key: &Arc<str>| store.backend().position(key).unwrap();
        assert!(surplus.iter().all(|key| position(key).last == RecordStamp::NONE));
    };
    tokio::task::spawn_blocking(read).await.unwrap();
}

/// Merges records into a part. `ids` are pairs of number and time, and the first pair identifies
/// the predecessor of the records.
#[expect(clippy::unwrap_used, reason = "a panic in a helper fails the test")]
async fn merge(store: &Store, part: u128, ids: &[(u64, u64)]) -> Outcome {
    let record = |ids: &[(u64, u64)]| DeltaRecord {
        skipped: ids[1].0 - ids[0].0 - 1,
        later: ids[1].1 - ids[0].1,
        format: 0,
        message: Bytes(vec![7]),
    };
    let before = RecordId { number: ids[0].0, time: ids[0].1 };
    let deltas = vec![PartDelta { part, before, records: ids.windows(2).map(record).collect() }];
    let journal = "numbers".into();
    let formats = vec!["bincode:number".to_owned()];
    store.write(vec![WriteOp::Merge { journal, formats, deltas }]).await.unwrap()
}

#[tokio::test]
async fn merge_accepts_only_successors_and_keeps_each_record_in_one_part() {
    let Some(server) = Postgres::start().unwrap() else { return };
    let shared = Store::connect(&server.database().unwrap()).await.unwrap();
    let old = 7 << 100;
    let new = fork_part_id(3, 30);
    let merged = |new| Outcome::Merged { new, has_conflict: false };
    let refused = Outcome::Merged { new: 0, has_conflict: true };
    for store in [Store::in_memory(), shared] {
        let split = async |part, after, new| {
            let split = WriteOp::Split { journal: "numbers".into(), part, after, new };
            store.write(vec![split]).await.unwrap();
        };
        let progress = || {
            let mut all = store.backend().version_vector("numbers").unwrap();
            all.sort_by_key(|part| part.last);
            all
        };
        assert_eq!(
            merge(&store, old, &[(0, 0), (1, 10), (2, 20), (3, 30), (4, 40)]).await,
            merged(4)
        );
        assert_eq!(merge(&store, old, &[(5, 50), (6, 60)]).await, refused, "there is a gap");
        assert_eq!(
            merge(&store, old, &[(0, 0), (4, 41), (5, 50)]).await,
            refused,
            "record 4 has a different time"
        );
        // A store that knows of the diverged copies holds record 3 in a separate part.
        assert_eq!(merge(&store, new, &[(0, 0), (3, 30)]).await, refused);
        split(old, 2, fork_part_id(3, 31)).await;
        assert_eq!(
            progress(),
            [VersionEntry { part: old, last: 4, time: 40 }],
            "a split at an unknown record has no effect"
        );
        split(old, 2, new).await;
        assert_eq!(merge(&store, new, &[(3, 30), (4, 40), (5, 50)]).await, merged(1));
        assert_eq!(
            merge(&store, old, &[(2, 20), (3, 30)]).await,
            refused,
            "record 3 belongs to the new part"
        );
        let parts = [(old, 2, 20), (new, 5, 50)].map(|(part, last, time)| VersionEntry {
            part,
            last,
            time,
        });
        assert_eq!(progress(), parts);
        // The store receives the other copy's records before learning of the split.
        assert_eq!(merge(&store, old, &[(2, 20), (3, 33)]).await, merged(1));
        split(new, 3, fork_part_id(4, 40)).await;
        split(old, 2, fork_part_id(3, 33)).await;
        assert_eq!(progress().len(), 4);
        assert_eq!(store.backend().record_time("numbers", fork_part_id(4, 40), 5), Ok(50));
        assert_eq!(store.backend().record_time("numbers", new, 5), Ok(0));
        // A store that no longer retains record 2 has forwarded the part that starts at record 2.
        let other = 9 << 100;
        let fork = fork_part_id(2, 2);
        assert_eq!(merge(&store, other, &[(0, 0), (1, 1), (2, 2), (3, 3)]).await, merged(3));
        assert_eq!(merge(&store, fork, &[(0, 0), (3, 3)]).await, merged(1));
        split(other, 1, fork).await;
        let times = [(other, 1), (other, 2), (fork, 2), (fork, 3)];
        let times =
            times.map(|(part, number)| store.backend().record_time("numbers", part, number));
        assert_eq!(times, [Ok(1), Ok(0), Ok(0), Ok(3)]);
    }
}

#[tokio::test]
async fn upgrade_from_v1_preserves_all_data() {
    let Some(server) = Postgres::start().unwrap() else { return };
    let url = server.database().unwrap();
    server.run(&url, "CREATE SCHEMA tellwire").unwrap();
    server.run(&url, &std::fs::read_to_string("tests/golden/postgres-1.sql").unwrap()).unwrap();
    let fill = "SELECT tellwire.name_1('{numbers}', '{bincode:number}', '{bincode:number}'); \
        INSERT INTO tellwire.records (journal, number, time, upto, written, format, message) \
            SELECT it.id, 1, 1, 1, 1, format.id, '\\x07' FROM tellwire.journals it, \
        tellwire.formats format; INSERT INTO tellwire.entities (kind, key, format, state) \
            SELECT 'carts', 'key ' || n, 'bincode:cart', '\\x01' FROM generate_series(1, 12000) n";
    server.run(&url, fill).unwrap();
    // Two nodes upgrade concurrently.
    let (store, other) = tokio::join!(Store::connect(&url), Store::connect(&url));
    let store = store.unwrap();
    let _other = other.unwrap();
    let shared = store.session();
    let keys = shared.keys("carts".into(), 0..=u16::MAX, "".into(), 20_000).await.unwrap();
    let state = shared.entity("carts".into(), "key 7".into()).await.unwrap();
    assert_eq!((state, keys.len()), (Some(("bincode:cart".to_owned(), vec![1])), 12_000));
    let journal = "numbers".into();
    let format = FormatName { codec: "bincode", manifest: "number" };
    let appended = store.write(vec![WriteOp::Append { journal, format, message: vec![8] }]).await;
    assert_eq!(appended.unwrap(), Outcome::Written(2));
    assert_eq!(
        server.run(&url, "SELECT value FROM tellwire.about WHERE name = 'version'").unwrap(),
        "2"
    );
}
