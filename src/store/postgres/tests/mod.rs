//! Tests of the PostgreSQL backend: fencing of former shard owners, records lost in a failover,
//! sync conflicts, position limits and schema upgrades.

mod outages;
mod settings;
mod standby;

use std::sync::Arc;

use crate::codec::Bytes;
use crate::store::delta::PassedRecord;
use crate::store::delta::RecordId;
use crate::store::{
    Outcome, Passed, Progress, Step, Store, StoreError, Version, part_of, too_many,
};
use crate::testkit::Postgres;

fn append(journal: &str) -> Step {
    Step::Append { journal: journal.into(), format: ("bincode", "number"), message: vec![7] }
}

#[tokio::test]
async fn no_state_of_an_earlier_stay_is_written_once_the_next_one_has_begun() {
    let Some(server) = Postgres::start().unwrap() else { return };
    let url = server.database().unwrap();
    let (old, new) = (Store::connect(&url).await.unwrap(), Store::connect(&url).await.unwrap());
    let kind: Arc<str> = "carts".into();
    let state = |number: u64| Some(("bincode:cart".to_owned(), vec![u8::from(number % 2 == 0)]));
    for round in 1..=300 {
        let (shard, key) = (7, Arc::from(format!("cart {round}")));
        old.begin_stay(&kind, (shard, 2 * round)).await.unwrap();
        let late = {
            let (old, kind, key) = (old.clone(), Arc::clone(&kind), Arc::clone(&key));
            let at = (shard, 2 * round);
            tokio::spawn(
                async move { old.keep_entity(&kind, at, &key, Version::NONE, state(0)).await },
            )
        };
        new.begin_stay(&kind, (shard, 2 * round + 1)).await.unwrap();
        let shared = new.tables().shared().unwrap();
        let read = async || shared.entity(Arc::clone(&kind), Arc::clone(&key)).await.unwrap();
        let there = read().await;
        let highest = 2 * round + 1;
        match late.await.unwrap() {
            Ok(_) => assert_eq!(there, state(0), "it was there when the next stay began"),
            refused => assert_eq!(refused, Err(StoreError::Refused { highest })),
        }
        assert_eq!(read().await, there);
        let refused = old.begin_stay(&kind, (shard, 2 * round)).await;
        assert_eq!(refused, Err(StoreError::Refused { highest }));
        let base = there.map_or(Version::NONE, |(format, state)| Version::of(&format, &state));
        new.keep_entity(&kind, (shard, highest), &key, base, state(1)).await.unwrap();
        assert_eq!(read().await, state(1));
    }
}

#[tokio::test]
async fn nothing_is_noted_of_a_record_that_a_failover_has_lost() {
    let Some(server) = Postgres::start().unwrap() else { return };
    let url = server.database().unwrap();
    let store = Store::connect(&url).await.unwrap();
    let (journal, follower) = (Arc::<str>::from("numbers"), Arc::<str>::from("ada"));
    let append = || Step::Append {
        journal: Arc::clone(&journal),
        format: ("bincode", "number"),
        message: vec![7],
    };
    store.write(vec![append(), append(), append()]).await.unwrap();
    let shared = |act: fn(&Store) -> u64| {
        let store = store.clone();
        tokio::task::spawn_blocking(move || act(&store))
    };
    shared(|it| it.tables().shared().unwrap().begin("numbers", "ada").unwrap()).await.unwrap();
    let time = "SELECT time FROM tellwire.records WHERE number = 2";
    let time: u64 = server.run(&url, time).unwrap().parse().unwrap();
    for (number, time, noted) in [(2, time + 1, 0), (9, time, 0), (2, time, 2), (3, 0, 3)] {
        let (journal, follower) = (Arc::clone(&journal), Arc::clone(&follower));
        store.write(vec![Step::Confirm { journal, follower, number, time }]).await.unwrap();
        let confirmed = |it: &Store| {
            it.tables().shared().unwrap().read_confirmed("numbers", "ada").unwrap().unwrap()
        };
        assert_eq!(shared(confirmed).await.unwrap(), noted);
    }
}

#[tokio::test]
async fn an_actor_with_too_many_positions_loses_the_oldest_and_others_lose_none() {
    let Some(server) = Postgres::start().unwrap() else { return };
    let url = server.database().unwrap();
    let store = Store::connect(&url).await.unwrap();
    let (mut steps, surplus) = too_many("\0tcp://Test@node:1");
    let (gaps, key) = (Vec::new(), surplus[1].replace("node:1", "node:2").into());
    steps.push(Step::Handled { key, time: 1, number: 1, gaps, is_first: false, behind: 0 });
    let count = steps.len();
    store.write(steps).await.unwrap();
    store.write(vec![Step::Trim]).await.unwrap();
    let left = || server.run(&url, "SELECT count(*) FROM tellwire.handled").unwrap();
    let trimmed = async {
        while left() == count.to_string() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(std::time::Duration::from_secs(60), trimmed).await.unwrap();
    assert_eq!(left(), (count - surplus.len()).to_string());
    let read = move || {
        let position = |key: &Arc<str>| store.tables().shared().unwrap().position(key).unwrap();
        assert!(surplus.iter().all(|key| position(key).0 == (0, 0)));
    };
    tokio::task::spawn_blocking(read).await.unwrap();
}

/// Merges records into a part. `ids` are pairs of number and time, and the first pair identifies
/// the predecessor of the records.
#[expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]
async fn merge(store: &Store, part: u128, ids: &[(u64, u64)]) -> Outcome {
    let passed = |ids: &[(u64, u64)]| PassedRecord {
        skipped: ids[1].0 - ids[0].0 - 1,
        later: ids[1].1 - ids[0].1,
        format: 0,
        message: Bytes(vec![7]),
    };
    let before = RecordId { number: ids[0].0, time: ids[0].1 };
    let passed = vec![Passed { part, before, records: ids.windows(2).map(passed).collect() }];
    let (journal, formats) = ("numbers".into(), vec!["bincode:number".to_owned()]);
    store.write(vec![Step::Merge { journal, formats, passed }]).await.unwrap()
}

#[tokio::test]
async fn a_sync_takes_what_follows_and_no_record_in_two_parts() {
    let Some(server) = Postgres::start().unwrap() else { return };
    let shared = Store::connect(&server.database().unwrap()).await.unwrap();
    let (old, new) = (7 << 100, part_of(3, 30));
    let taken = |new| Outcome::Merged { new, differs: false };
    let refused = Outcome::Merged { new: 0, differs: true };
    for store in [Store::in_memory(), shared] {
        let split = async |part, after, new| {
            let split = Step::Split { journal: "numbers".into(), part, after, new };
            store.write(vec![split]).await.unwrap();
        };
        let progress = || {
            let mut all = store.tables().progress("numbers").unwrap();
            all.sort_by_key(|part| part.last);
            all
        };
        assert_eq!(
            merge(&store, old, &[(0, 0), (1, 10), (2, 20), (3, 30), (4, 40)]).await,
            taken(4)
        );
        assert_eq!(merge(&store, old, &[(5, 50), (6, 60)]).await, refused, "there is a gap");
        assert_eq!(
            merge(&store, old, &[(0, 0), (4, 41), (5, 50)]).await,
            refused,
            "4 is another one"
        );
        // A store that knows of the diverged copies holds record 3 in a separate part.
        assert_eq!(merge(&store, new, &[(0, 0), (3, 30)]).await, refused);
        split(old, 2, part_of(3, 31)).await;
        assert_eq!(progress(), [Progress { part: old, last: 4, time: 40 }], "there is no such one");
        split(old, 2, new).await;
        assert_eq!(merge(&store, new, &[(3, 30), (4, 40), (5, 50)]).await, taken(1));
        assert_eq!(merge(&store, old, &[(2, 20), (3, 30)]).await, refused, "it is in the new part");
        let parts =
            [(old, 2, 20), (new, 5, 50)].map(|(part, last, time)| Progress { part, last, time });
        assert_eq!(progress(), parts);
        // The store receives the other copy's records before learning of the split.
        assert_eq!(merge(&store, old, &[(2, 20), (3, 33)]).await, taken(1));
        split(new, 3, part_of(4, 40)).await;
        split(old, 2, part_of(3, 33)).await;
        assert_eq!(progress().len(), 4);
        assert_eq!(store.tables().time_of("numbers", part_of(4, 40), 5), Ok(50));
        assert_eq!(store.tables().time_of("numbers", new, 5), Ok(0));
        // A store that no longer retains record 2 has forwarded the part that starts at record 2.
        let (other, fork) = (9 << 100, part_of(2, 2));
        assert_eq!(merge(&store, other, &[(0, 0), (1, 1), (2, 2), (3, 3)]).await, taken(3));
        assert_eq!(merge(&store, fork, &[(0, 0), (3, 3)]).await, taken(1));
        split(other, 1, fork).await;
        let times = [(other, 1), (other, 2), (fork, 2), (fork, 3)];
        let times = times.map(|(part, number)| store.tables().time_of("numbers", part, number));
        assert_eq!(times, [Ok(1), Ok(0), Ok(0), Ok(3)]);
    }
}

#[tokio::test]
async fn a_database_of_the_first_version_goes_on_with_all_that_it_has() {
    let Some(server) = Postgres::start().unwrap() else { return };
    let url = server.database().unwrap();
    server.run(&url, "CREATE SCHEMA tellwire").unwrap();
    server.run(&url, &std::fs::read_to_string("tests/golden/postgres-1.sql").unwrap()).unwrap();
    let fill = "SELECT tellwire.name_1('{numbers}', '{bincode:number}', '{bincode:number}'); \
        INSERT INTO tellwire.records (journal, number, time, upto, written, format, message) \
            SELECT it.id, 1, 1, 1, 1, format.id, '\\x07' FROM tellwire.journals it, tellwire.formats format; \
        INSERT INTO tellwire.entities (kind, key, format, state) \
            SELECT 'carts', 'key ' || n, 'bincode:cart', '\\x01' FROM generate_series(1, 12000) n";
    server.run(&url, fill).unwrap();
    // Two nodes upgrade concurrently.
    let (store, other) = tokio::join!(Store::connect(&url), Store::connect(&url));
    let (store, _other) = (store.unwrap(), other.unwrap());
    let shared = store.tables().shared().unwrap();
    let keys = shared.keys("carts".into(), 0..=u16::MAX, "".into(), 20_000).await.unwrap();
    let state = shared.entity("carts".into(), "key 7".into()).await.unwrap();
    assert_eq!((state, keys.len()), (Some(("bincode:cart".to_owned(), vec![1])), 12_000));
    let (journal, format) = ("numbers".into(), ("bincode", "number"));
    let appended = store.write(vec![Step::Append { journal, format, message: vec![8] }]).await;
    assert_eq!(appended.unwrap(), Outcome::Written(2));
    assert_eq!(
        server.run(&url, "SELECT value FROM tellwire.about WHERE name = 'version'").unwrap(),
        "2"
    );
}
