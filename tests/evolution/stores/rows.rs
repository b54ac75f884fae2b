//! Rows of collections that one build writes and another build reads.

use serde_json::{Value, json};
use tellwire::Store;
use tellwire::entity::Collection;
use tellwire::prelude::{BoxError, Context};

use super::builds::{
    AddedField, AddedNestedField, Base, Build, Reordered, order, order_with, with,
};
use super::fixtures::{Backend, WAIT};
use super::host::node;

#[tokio::test]
async fn row_is_read_through_its_layout_and_keeps_unknown_fields() {
    for backend in Backend::all() {
        let newer = order_with("points", 70);
        edit::<AddedField>(&backend.open().await, &newer).await.unwrap();
        let seen = edit::<Base>(&backend.open().await, &order_with("id", 8)).await;
        assert_eq!(seen.unwrap(), order());
        let seen = edit::<Reordered>(&backend.open().await, &order_with("id", 9)).await;
        assert_eq!(seen.unwrap(), order_with("id", 8));
        let seen = edit::<AddedField>(&backend.open().await, &newer).await;
        assert_eq!(seen.unwrap(), with(newer, "id", 9));
    }
}

#[tokio::test(start_paused = true)]
async fn row_keeps_a_nested_field() {
    let store = Store::in_memory();
    edit::<AddedNestedField>(&store, &order_with("line.tax", 7)).await.unwrap();
    assert_eq!(edit::<Base>(&store, &order_with("line.count", 900)).await.unwrap(), order());
    let seen = edit::<AddedNestedField>(&store, &order_with("line.tax", 7)).await;
    assert_eq!(seen.unwrap(), with(order_with("line.count", 900), "line.tax", 7));
}

#[tokio::test(start_paused = true)]
async fn row_with_a_field_that_cannot_be_kept_is_refused() {
    let store = Store::in_memory();
    edit::<Vec<AddedField>>(&store, &json!([order_with("points", 7)])).await.unwrap();
    let error = edit::<Vec<Base>>(&store, &json!([])).await.unwrap_err();
    assert!(error.to_string().contains("points"), "{error}");
}

/// Starts a build, which reads and replaces a row. Returns the old value.
pub(super) async fn edit<S: Build>(store: &Store, new: &Value) -> Result<Value, BoxError> {
    let node = node::<S>().await;
    let archive = node.entities_with("archive", 0_u64, replace::<S>);
    archive.persist_in(store).collection(orders::<S>()).start()?;
    let old = node.entity("archive", "ada").ask::<_, String>(&new.to_string(), WAIT).await;
    node.shutdown(WAIT).await;
    Ok(serde_json::from_str(&old?)?)
}

async fn replace<S: Build>(_: &mut u64, new: String, cx: &mut Context) -> Result<(), BoxError> {
    let old = cx.rows(orders::<S>()).get(0).await?.map(|old| old.to_json());
    cx.rows(orders::<S>()).put(0, &S::from_json(&serde_json::from_str(&new)?))?;
    Ok(cx.reply(&old.unwrap_or_default().to_string())?)
}

fn orders<S: Build>() -> Collection<u64, S> {
    Collection::new("orders")
}
