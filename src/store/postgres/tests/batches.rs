//! Tests that the writes which share a call do not affect each other.
#![expect(clippy::unwrap_used, reason = "a panic in a helper fails the test")]

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

use super::append;
use crate::store::postgres::connection::settings::Target;
use crate::store::postgres::writer::batch::Batch;
use crate::store::{Outcome, Store, StoreError, Version, Write, WriteOp};
use crate::testkit::Postgres;

/// Returns a write that changes a state of one byte from `base` to `new`.
pub(super) fn change(
    key: &str,
    (shard, epoch): (u16, u64),
    base: Option<u8>,
    new: Option<u8>,
) -> WriteOp {
    WriteOp::WriteEntity {
        entries: None,
        kind: "carts".into(),
        shard,
        epoch,
        key: key.into(),
        base: base.map_or(Version::NONE, |byte| Version::of("cart", &[byte])),
        state: new.map(|byte| ("cart".to_owned(), vec![byte])),
    }
}

/// Sends the writes in one call, repeats the call, and returns the outcomes.
async fn write_together(url: &str, writes: Vec<Vec<WriteOp>>) -> Vec<Outcome> {
    let mut queue = VecDeque::new();
    let mut replies = Vec::new();
    for ops in writes {
        let (done, reply) = oneshot::channel();
        queue.push_back((Write { ops, done: Some(done) }, Instant::now()));
        replies.push(reply);
    }
    let mut batch = Batch::take(&mut queue, usize::MAX);
    assert!(queue.is_empty(), "all writes fit into one batch");
    let (sql, args) = batch.take_statement("test", 1, Duration::from_secs(5));
    let target = Target::parse(url).unwrap();
    let link = target.connect().await.unwrap();
    let call = async || link.rows(&target, &sql, &args).await.unwrap()[0].get::<_, Vec<i64>>(0);
    let result = call().await;
    assert_eq!(call().await, result, "a retry returns the first result");
    let (outcomes, _) = batch.assign_numbers(&result);
    batch.reply(&outcomes);
    replies.iter_mut().map(|reply| reply.try_recv().unwrap().unwrap()).collect()
}

#[tokio::test]
async fn refused_entity_writes_leave_nothing_and_do_not_affect_their_batch() {
    let Some(server) = Postgres::start().unwrap() else { return };
    let url = server.database().unwrap();
    let store = Store::connect(&url).await.unwrap();
    let kind = "carts".into();
    // The shards descend, so that the batch has to reorder the writes.
    for (shard, key) in [(9, "update"), (8, "stale"), (7, "delete"), (6, "fenced"), (5, "late")] {
        store.begin_epoch(&kind, shard, 2).await.unwrap();
        store.write(vec![change(key, (shard, 2), None, Some(1)), append("log")]).await.unwrap();
    }
    let expect = |number| WriteOp::Expect { journal: "log".into(), number };
    let claim = WriteOp::BeginEpoch { kind, shard: 6, epoch: 3, key: Some("claimed".into()) };
    store.write(vec![change("claimed", (6, 2), None, Some(7))]).await.unwrap();
    let writes = vec![
        vec![change("late", (5, 2), Some(1), Some(2)), expect(1), append("log")],
        vec![change("update", (9, 2), Some(1), Some(2)), append("log")],
        vec![change("stale", (8, 2), Some(0), None), append("log")],
        vec![change("delete", (7, 2), Some(1), None)],
        vec![claim],
        vec![change("fenced", (6, 2), Some(1), Some(2)), append("log")],
        vec![change("unclaimed", (4, 2), None, Some(2))],
        vec![change("insert", (5, 2), None, Some(3)), append("log")],
    ];
    let expected = [
        Outcome::Refused { highest: 5 },
        Outcome::Written(6),
        Outcome::Stale,
        Outcome::Written(0),
        Outcome::Written(Version::of("cart", &[7]).0),
        Outcome::Refused { highest: 3 },
        Outcome::Refused { highest: 0 },
        Outcome::Written(7),
    ];
    assert_eq!(write_together(&url, writes).await, expected);
    let run = |sql| server.run(&url, sql).unwrap();
    let states = "SELECT string_agg(key || get_byte(state, 0), ' ' ORDER BY key) \
        FROM tellwire.entities";
    assert_eq!(run(states), "claimed7 fenced1 insert3 late1 stale1 update2");
    assert_eq!(run("SELECT count(*) FROM tellwire.records"), "7");
}

#[tokio::test]
async fn append_to_deleted_journal_fails_alone() {
    let Some(server) = Postgres::start().unwrap() else { return };
    let url = server.database().unwrap();
    let store = Store::connect(&url).await.unwrap();
    store.write(vec![append("kept"), append("deleted")]).await.unwrap();
    server.run(&url, "SELECT tellwire.delete_3('deleted')").unwrap();
    let writes = vec![vec![append("kept"), append("deleted")], vec![append("kept")]];
    assert_eq!(write_together(&url, writes).await, [Outcome::Stale, Outcome::Written(2)]);
    let deleted = StoreError::Deleted { journal: "deleted".to_owned() };
    assert_eq!(store.write(vec![append("deleted")]).await, Err(deleted));
}
