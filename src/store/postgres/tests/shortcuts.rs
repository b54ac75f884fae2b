//! Tests that the functions for simple batches behave like the general write function.
#![expect(clippy::unwrap_used, reason = "a panic in a helper fails the test")]

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use fastrand::Rng;
use tokio::task::yield_now;

use super::batches::change;
use crate::store::indexes::Entries;
use crate::store::postgres::connection::link::{Arg, Link};
use crate::store::postgres::connection::settings::Target;
use crate::store::postgres::writer::batch::Batch;
use crate::store::{FormatName, Store, Write, WriteOp};
use crate::testkit::Postgres;
use crate::testkit::cluster::Seeds;

struct Database {
    target: Target,
    link: Link,
}

impl Database {
    async fn create(server: &Postgres) -> Self {
        let url = server.database().unwrap();
        let store = Store::connect(&url).await.unwrap();
        store.begin_epoch(&"carts".into(), 0, 2).await.unwrap();
        store.write(vec![change(KEY, (0, 2), None, Some(0))]).await.unwrap();
        let target = Target::parse(&url).unwrap();
        Self { link: target.connect().await.unwrap(), target }
    }

    async fn call(&self, (sql, args): (String, Vec<Arg>)) -> Option<Vec<i64>> {
        self.link.rows(&self.target, &sql, &args).await.unwrap()[0].get(0)
    }

    async fn contents(&self) -> Vec<String> {
        let rows = self.link.rows(&self.target, CONTENTS, &[]).await.unwrap();
        rows.iter().map(|row| row.get(0)).collect()
    }
}

#[tokio::test]
async fn random_calls_have_the_results_of_the_general_function() {
    let Some(server) = Postgres::start().unwrap() else { return };
    for seed in Seeds::from_environment(1).range() {
        let mut rng = Rng::with_seed(seed);
        let subject = Database::create(&server).await;
        let reference = Database::create(&server).await;
        for number in 1..300 {
            let disturbance = disturbance(&mut rng, number);
            for Database { target, link } in [&subject, &reference] {
                link.execute(target, &disturbance).await.unwrap();
            }
            let ops = random_writes(&mut rng);
            // A repeated number must return the earlier result.
            let call = if rng.u8(..8) == 0 { rng.u64(..number) } else { number };
            let head = vec![Arg::text("test"), Arg::number(call), Arg::text("5s")];
            let expected = reference.call(batch(&ops).take_write_call(head)).await;
            let place = format!("TELLWIRE_SEED={seed}, call {number}");
            assert_eq!(subject.call(shortcut(&ops, call)).await, expected, "{place}");
            assert_eq!(subject.contents().await, reference.contents().await, "{place}");
        }
    }
}

#[tokio::test]
async fn single_write_is_refused_after_waiting_for_a_claim_or_an_edit() {
    let Some(server) = Postgres::start().unwrap() else { return };
    for (update, outcome) in [("shards SET number = 3", -5), ("entities SET state = ''", i64::MIN)]
    {
        let database = Database::create(&server).await;
        let target = &database.target;
        let other = target.connect().await.unwrap();
        other.execute(target, &format!("BEGIN; UPDATE tellwire.{update}")).await.unwrap();
        let mut write =
            Box::pin(database.call(shortcut(&[change(KEY, (0, 2), Some(0), Some(1))], 1)));
        let is_waiting = async {
            let waiting = "SELECT FROM pg_locks WHERE NOT granted";
            while other.rows(target, waiting, &[]).await.unwrap().is_empty() {
                yield_now().await;
            }
        };
        tokio::select! { biased;
            _ = &mut write => panic!("the write did not wait for `{update}`"),
            () = is_waiting => other.execute(target, "COMMIT").await.unwrap(),
        }
        assert_eq!(write.await, Some(vec![outcome]));
    }
}

/// Returns a batch with one write for each operation.
fn batch(ops: &[WriteOp]) -> Batch {
    let write = |op: &WriteOp| (Write { ops: vec![op.clone()], done: None }, Instant::now());
    Batch::take(&mut VecDeque::from_iter(ops.iter().map(write)), usize::MAX)
}

fn shortcut(ops: &[WriteOp], call: u64) -> (String, Vec<Arg>) {
    let statement = batch(ops).take_statement("test", call, Duration::from_secs(5));
    assert!(!statement.0.contains("write_7"), "the batch has no shortcut");
    statement
}

fn random_writes(rng: &mut Rng) -> Vec<WriteOp> {
    if rng.u8(..3) > 0 {
        let key = rng.choice([KEY, KEY, KEY, "absent"]).unwrap();
        let claim = rng.choice([(0, 2), (0, 2), (0, 2), (0, 1), (0, 3), (1, 2)]).unwrap();
        let mut op = change(key, claim, Some(rng.u8(..2)), Some(rng.u8(..2)));
        let name = rng.choice([None, Some("name"), Some("name"), Some("unregistered")]).unwrap();
        if let (WriteOp::WriteEntity { entries, .. }, Some(name)) = (&mut op, name) {
            let values = Arc::new(vec![(name.into(), vec![rng.u8(..3).to_string()])]);
            *entries = Some(Entries { values, is_unchanged: rng.bool() });
        }
        return vec![op];
    }
    let journal = rng.choice(["kept", "kept", "deleted", "absent"]).unwrap();
    let format =
        FormatName { codec: "c", manifest: rng.choice(["a", "a", "b", "absent"]).unwrap() };
    let count = rng.u8(1..4);
    let append = |byte| WriteOp::Append {
        journal: journal.into(),
        format,
        message: vec![byte; rng.usize(..4)],
    };
    (0..count).map(append).collect()
}

/// Returns what another session does before a call.
fn disturbance(rng: &mut Rng, call: u64) -> String {
    let revoke = format!("INSERT INTO tellwire.batches VALUES ('test', {call}, '{{}}', now())");
    let sql = match (call, rng.u8(..10)) {
        (10, _) => "SELECT tellwire.name_2('{kept,deleted}', '{c:a,c:a}', '{c:a,c:b}')",
        (100, _) => "INSERT INTO tellwire.indexes VALUES ('carts', 'name', 1, NULL, 0)",
        (200, _) => "SELECT tellwire.delete_3('deleted')",
        (_, 0) => &revoke,
        (_, 1) => "UPDATE tellwire.index_entries SET value = 'filled'",
        // The effect of a clock that is set back.
        (_, 2) => "UPDATE tellwire.records SET time = time + 1e9, written = written + 1e9",
        _ => "",
    };
    sql.to_owned()
}

const KEY: &str = "o'neil\\\0";
const CONTENTS: &str = "SELECT it::text FROM tellwire.entities it \
    UNION ALL SELECT it::text FROM tellwire.index_entries it \
    UNION ALL SELECT (number, outcome)::text FROM tellwire.batches WHERE store = 'test' \
    UNION ALL SELECT (journal, number, upto, format, message, time = written, \
        time > lag(time) OVER (PARTITION BY journal ORDER BY number))::text \
    FROM tellwire.records ORDER BY 1";
