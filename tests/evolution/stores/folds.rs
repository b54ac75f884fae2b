//! The snapshots of folds.

use serde_json::Value;
use tellwire::Store;
use tellwire::diagnostic::Code;

use super::builds::{
    AddedField, AddedNestedField, Base, Build, InsertedVariant, Reordered, order, order_with,
};
use super::fixtures::{WAIT, problem};
use super::host::node;

#[tokio::test(start_paused = true)]
async fn snapshot_with_moved_fields_or_variants_is_read() {
    let store = Store::in_memory();
    assert_eq!(fold_into::<Base>(&store, order()).await, (order(), 1));
    assert_eq!(fold_into::<Reordered>(&store, order()).await, (order(), 0));
    assert_eq!(fold_into::<InsertedVariant>(&store, order()).await, (order(), 0));
}

#[tokio::test(start_paused = true)]
async fn snapshot_with_a_missing_field_is_rebuilt_and_preserved() {
    let store = Store::in_memory();
    let added = order_with("points", 70);
    fold_into::<Base>(&store, order()).await;
    for steps in [1, 0] {
        assert_eq!(fold_into::<AddedField>(&store, added.clone()).await, (added.clone(), steps));
    }
    assert_eq!(fold_into::<Base>(&store, order()).await, (order(), 0));
}

#[tokio::test(start_paused = true)]
async fn snapshot_with_an_unknown_field_or_variant_is_rebuilt() {
    let store = Store::in_memory();
    fold_into::<AddedNestedField>(&store, order_with("line.tax", 9)).await;
    assert_eq!(fold_into::<Base>(&store, order()).await, (order(), 1));

    let store = Store::in_memory();
    fold_into::<InsertedVariant>(&store, order_with("line.status", "Held")).await;
    assert_eq!(fold_into::<Base>(&store, order()).await, (order(), 1));
}

#[tokio::test(start_paused = true)]
async fn old_build_that_has_folded_newer_records_stores_no_snapshot() {
    let store = Store::in_memory();
    let writer = node::<AddedField>().await;
    let record = AddedField::from_json(&order_with("points", 70));
    writer.journal("orders", &store).unwrap().append(&record).await.unwrap();
    writer.shutdown(WAIT).await;
    drop(writer);

    assert_eq!(sum_points::<Base>(&store).await, Sum { points: 0, steps: 1, is_reported: true });
    for steps in [1, 0] {
        let expected = Sum { points: 70, steps, is_reported: false };
        assert_eq!(sum_points::<AddedField>(&store).await, expected);
    }
}

/// Folds a journal of one record into `state`. Returns the result, and the number of steps.
pub(super) async fn fold_into<S: Build>(store: &Store, state: Value) -> (Value, u32) {
    let node = node::<S>().await;
    let journal = node.journal::<String>("texts", store).unwrap();
    if journal.newest().await.unwrap() == 0 {
        journal.append(&String::new()).await.unwrap();
    }
    let mut steps = 0;
    let mut fold = journal.fold("order", S::default(), |folded, _| {
        *folded = S::from_json(&state);
        steps += 1;
    });
    let folded = fold.state().await.unwrap().to_json();
    drop(fold);
    node.shutdown(WAIT).await;
    (folded, steps)
}

#[derive(Debug, PartialEq)]
pub(super) struct Sum {
    pub(super) points: u64,
    steps: u32,
    is_reported: bool,
}

pub(super) async fn sum_points<S: Build>(store: &Store) -> Sum {
    let node = node::<S>().await;
    let mut steps = 0;
    let mut fold =
        node.journal::<S>("orders", store).unwrap().fold("points", 0_u64, |sum, record| {
            *sum += record.message.to_json()["points"].as_u64().unwrap_or(0);
            steps += 1;
        });
    let points = *fold.state().await.unwrap();
    drop(fold);
    let is_reported = problem(&node, Code::MessageFieldsDropped).await.is_some();
    node.shutdown(WAIT).await;
    Sum { points, steps, is_reported }
}
