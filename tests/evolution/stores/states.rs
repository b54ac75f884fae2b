//! Each row of the table of changes, for entity states and in both directions.

use serde_json::{Value, json};
use tellwire::entity::VerifyFault;

use super::builds::{
    AddedField, AddedNestedField, Aliased, Base, Build, EvolvingVariant, InsertedVariant,
    OptionalNote, RemovedDiscount, RemovedNote, Renamed, Reordered, ReorderedWithoutEvolve,
    ReplacedDiscount, Signed, order, order_with, with,
};
use super::host::{Command, Host, KIND, Read, assert_refused, node_with, run, stored, verify};

/// Guarantee: stored-evolution.
#[tokio::test(start_paused = true)]
async fn reordered_fields_and_variants_are_read_by_name() {
    assert_eq!(read::<Base, Reordered>(order()).await, Ok(order()));
    assert_eq!(read::<Reordered, Base>(order()).await, Ok(order()));
}

#[tokio::test(start_paused = true)]
async fn other_schema_hash_is_refused_without_evolve() {
    let store = stored::<Base>(&order()).await;
    assert!(run::<ReorderedWithoutEvolve>(&store, Command::Get).await.is_err());
    let report = verify::<ReorderedWithoutEvolve>(&store).await;
    assert_eq!(report.failures[0].fault, VerifyFault::SchemaMismatch);
}

#[tokio::test(start_paused = true)]
async fn added_or_removed_variant_is_the_only_one_that_is_refused() {
    async fn check<New: Build>() {
        assert_eq!(read::<Base, New>(order()).await, Ok(order()));
        assert_eq!(read::<New, Base>(order()).await, Ok(order()));
        assert_refused(read::<New, Base>(order_with("line.status", "Held")).await, "line.status");
    }
    check::<InsertedVariant>().await;
    check::<EvolvingVariant>().await;
}

#[tokio::test(start_paused = true)]
async fn added_field_takes_its_default_and_is_hidden_from_the_old_build() {
    assert_eq!(read::<Base, AddedField>(order()).await, Ok(order_with("points", 0)));
    assert_eq!(read::<AddedField, Base>(order_with("points", 70)).await, Ok(order()));
}

#[tokio::test(start_paused = true)]
async fn added_nested_field_takes_its_default_and_is_hidden_from_the_old_build() {
    assert_eq!(read::<Base, AddedNestedField>(order()).await, Ok(order_with("line.tax", 0)));
    assert_eq!(read::<AddedNestedField, Base>(order_with("line.tax", 9)).await, Ok(order()));
}

#[tokio::test(start_paused = true)]
async fn optional_field_is_refused_by_the_old_build_only_if_it_is_none() {
    assert_eq!(read::<Base, OptionalNote>(order()).await, Ok(order()));
    assert_eq!(read::<OptionalNote, Base>(order()).await, Ok(order()));
    let mut without_note = order();
    without_note["note"] = Value::Null;
    assert_refused(read::<OptionalNote, Base>(without_note).await, "note");
}

#[tokio::test(start_paused = true)]
async fn replaced_field_is_refused_without_evolve() {
    assert_refused(read::<Base, ReplacedDiscount>(order()).await, "line.discount");
}

#[tokio::test(start_paused = true)]
async fn setting_that_the_error_names_deletes_a_field_that_cannot_be_kept() {
    let store = stored::<Vec<AddedField>>(&json!([order_with("points", 70)])).await;
    let error = run::<Vec<Base>>(&store, Command::Get).await.unwrap_err();
    let (_, entry) = error.split_once("set `entity.ignore` to ").unwrap();
    let node = node_with::<Base>(|builder| builder.setting("entity.ignore", entry).unwrap()).await;
    let old = Host::on::<Vec<Base>>(node, KIND, Some(&store));
    let changed = json!([order(), order()]);
    assert_eq!(old.ask(Command::Get).await, Ok(json!([order()])));
    old.ask(Command::Set(changed.to_string())).await.unwrap();
    old.stop().await;
    assert_eq!(run::<Vec<Base>>(&store, Command::Get).await, Ok(changed));
}

#[tokio::test(start_paused = true)]
async fn ignored_field_is_skipped_and_the_old_build_needs_its_default() {
    let removed = order_with("line.discount", Value::Null);
    assert_eq!(read::<Base, RemovedDiscount>(order()).await.as_ref(), Ok(&removed));
    assert_eq!(read::<RemovedDiscount, Base>(removed).await, Ok(order_with("line.discount", 0)));

    let removed = order_with("note", Value::Null);
    assert_eq!(read::<Base, RemovedNote>(order()).await.as_ref(), Ok(&removed));
    assert_refused(read::<RemovedNote, Base>(removed).await, "note");
}

#[tokio::test(start_paused = true)]
async fn next_write_deletes_an_ignored_field() {
    let store = stored::<Base>(&order()).await;
    run::<RemovedDiscount>(&store, Command::Increment).await.unwrap();
    let expected = with(order_with("id", 2), "line.discount", 0);
    assert_eq!(run::<Base>(&store, Command::Get).await, Ok(expected));
}

#[tokio::test(start_paused = true)]
async fn rename_with_an_alias_is_read() {
    let renamed = with(with_remark(), "line.status", "Returned");
    assert_eq!(read::<Base, Aliased>(order()).await.as_ref(), Ok(&renamed));
    assert_eq!(read::<Aliased, Base>(renamed).await, Ok(order()));
}

/// Guarantee: stored-evolution.
#[tokio::test(start_paused = true)]
async fn rename_without_an_alias_is_refused() {
    assert_refused(read::<Base, Renamed>(order()).await, "note");
    assert_refused(read::<Renamed, Base>(with_remark()).await, "remark");
}

#[tokio::test(start_paused = true)]
async fn number_of_another_type_is_read_only_if_it_fits() {
    assert_eq!(read::<Base, Signed>(order()).await, Ok(order()));
    assert_eq!(read::<Signed, Base>(order()).await, Ok(order()));
    assert_refused(read::<Base, Signed>(order_with("line.count", 40_000)).await, "line.count");
    assert_refused(read::<Signed, Base>(order_with("line.count", -1)).await, "line.count");
}

#[tokio::test(start_paused = true)]
async fn elements_of_a_composite_state_are_read_by_name_or_refused() {
    let orders = json!([order(), order_with("line.status", "Paid")]);
    assert_eq!(read::<Vec<Base>, Vec<InsertedVariant>>(orders.clone()).await.as_ref(), Ok(&orders));
    assert_eq!(read::<Vec<InsertedVariant>, Vec<Base>>(orders.clone()).await, Ok(orders));
    let held = json!([order(), order_with("line.status", "Held")]);
    assert_refused(read::<Vec<InsertedVariant>, Vec<Base>>(held).await, "line.status");

    let added = read::<Vec<Base>, Vec<AddedField>>(json!([order()])).await;
    assert_eq!(added, Ok(json!([order_with("points", 0)])));
    // The fields of an element have no fixed place, so they cannot be kept.
    let unknown = read::<Vec<AddedField>, Vec<Base>>(json!([order_with("points", 70)])).await;
    assert_refused(unknown, "points");
}

/// Stores a state with `W`, and loads it with `R`. Also checks that `verify` predicts the result,
/// and that a refusal leaves the state intact.
async fn read<W: Build, R: Build>(state: Value) -> Read {
    let store = stored::<W>(&state).await;
    let report = verify::<R>(&store).await;
    let read = run::<R>(&store, Command::Get).await;
    assert_eq!(report.is_ok(), read.is_ok(), "{report}: {read:?}");
    if read.is_err() {
        assert_eq!(run::<W>(&store, Command::Get).await, Ok(state));
    }
    read
}

fn with_remark() -> Value {
    with(order_with("note", Value::Null), "remark", "gift")
}
