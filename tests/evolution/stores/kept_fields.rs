//! The fields that an old build keeps for a new build.

use serde_json::Value;
use tellwire::Store;
use tellwire::admin::{Admin, AdminError};

use super::builds::{
    AddedField, AddedNestedField, Base, Build, InsertedVariant, RemovedDiscount, Reordered, order,
    order_with, with,
};
use super::fixtures::{Backend, WAIT};
use super::host::{Command, Host, KEY, KIND, cluster, run, stored};

/// Guarantee: kept-fields.
#[tokio::test]
async fn kept_field_survives_turns_a_rollback_and_restarts() {
    for backend in Backend::all() {
        let set = Command::Set(with_points(1, 70).to_string());
        run::<AddedField>(&backend.open().await, set).await.unwrap();
        for _ in 0..2 {
            let old = Host::start::<Base>(&backend.open().await).await;
            old.ask(Command::Increment).await.unwrap();
            old.ask(Command::Fail).await.unwrap_err();
            old.ask(Command::Increment).await.unwrap();
            old.stop().await;
        }
        assert_eq!(new_state(&backend.open().await).await, with_points(5, 70));
    }
}

#[tokio::test(start_paused = true)]
async fn kept_field_survives_a_build_with_other_changes() {
    let store = stored::<AddedField>(&with_points(1, 70)).await;
    run::<Base>(&store, Command::Increment).await.unwrap();
    run::<Reordered>(&store, Command::Increment).await.unwrap();
    run::<InsertedVariant>(&store, Command::Increment).await.unwrap();
    assert_eq!(new_state(&store).await, with_points(4, 70));
}

#[tokio::test(start_paused = true)]
async fn nested_field_survives_turns_an_update_and_a_handoff() {
    let taxed = |id| with(order_with("id", id), "line.tax", 9);
    let store = stored::<AddedNestedField>(&taxed(1)).await;
    let old = Host::start::<Base>(&store).await;
    old.ask(Command::Fail).await.unwrap_err();
    let change = |state: &mut Base| *state = Base::from_json(&order_with("id", 300));
    old.entities.update(KEY, WAIT, change).await.unwrap();
    old.ask(Command::Increment).await.unwrap();
    old.stop().await;
    assert_eq!(run::<AddedNestedField>(&store, Command::Get).await, Ok(taxed(301)));

    let tables = [AddedNestedField::table(), Base::table(), AddedNestedField::table()];
    let network = cluster(tables).await;
    let first = Host::on::<AddedNestedField>(network.node(0).unwrap(), KIND, None);
    first.ask(Command::Set(taxed(1).to_string())).await.unwrap();
    let old = Host::on::<Base>(network.node(1).unwrap(), KIND, None);
    old.ask(Command::Get).await.unwrap();
    first.entities.stop(WAIT).await;
    old.ask(Command::Increment).await.unwrap();
    let new = Host::on::<AddedNestedField>(network.node(2).unwrap(), KIND, None);
    new.ask(Command::Get).await.unwrap();
    old.entities.stop(WAIT).await;
    assert_eq!(new.ask(Command::Get).await, Ok(taxed(2)));
}

#[tokio::test(start_paused = true)]
async fn update_preserves_a_kept_field() {
    let store = stored::<AddedField>(&with_points(1, 70)).await;
    let old = Host::start::<Base>(&store).await;
    let change = |state: &mut Base| *state = Base::from_json(&order_with("id", 8));
    old.entities.update(KEY, WAIT, change).await.unwrap();
    old.stop().await;
    assert_eq!(new_state(&store).await, with_points(8, 70));
}

#[tokio::test(start_paused = true)]
async fn operator_drops_a_kept_field_only_on_request() {
    let store = stored::<AddedField>(&with_points(1, 70)).await;
    let old = Host::start::<Base>(&store).await;
    old.ask(Command::Increment).await.unwrap();
    let admin = Admin::new(&old.node, &old.node.address()).unwrap();
    let shown = admin.state(KIND, KEY).await.unwrap();
    let (version, state) = (shown.version, shown.state.unwrap());
    let refused = admin.replace_state(KIND, KEY, version, state.clone()).await;
    assert!(matches!(refused, Err(AdminError::Refused { .. })), "{refused:?}");
    assert!(admin.replace_state_ignoring_unknown_fields(KIND, KEY, version, state).await.unwrap());
    old.stop().await;
    assert_eq!(new_state(&store).await, with_points(2, 0));
}

#[tokio::test(start_paused = true)]
async fn replace_forget_and_purge_drop_a_kept_field() {
    for edit in ["replace", "forget", "purge"] {
        let store = stored::<AddedField>(&with_points(1, 70)).await;
        let old = Host::start::<Base>(&store).await;
        old.ask(Command::Increment).await.unwrap();
        match edit {
            "replace" => old.entities.replace(KEY, &Base::default(), WAIT).await.unwrap(),
            "forget" => drop(old.ask(Command::Forget).await.unwrap()),
            _ => old.entities.purge(KEY, WAIT).await.unwrap(),
        }
        old.ask(Command::Set(order().to_string())).await.unwrap();
        old.stop().await;
        assert_eq!(new_state(&store).await, with_points(1, 0), "{edit}");
    }
}

#[tokio::test(start_paused = true)]
async fn empty_update_erases_an_ignored_field() {
    let store = stored::<Base>(&order()).await;
    let new = Host::start::<RemovedDiscount>(&store).await;
    new.entities.update(KEY, WAIT, |_: &mut RemovedDiscount| {}).await.unwrap();
    new.stop().await;
    assert_eq!(run::<Base>(&store, Command::Get).await, Ok(order_with("line.discount", 0)));
}

#[tokio::test(start_paused = true)]
async fn handoffs_through_old_builds_preserve_a_kept_field() {
    let tables = [AddedField::table(), Base::table(), Base::table(), AddedField::table()];
    let network = cluster(tables).await;
    let mut host = Host::on::<AddedField>(network.node(0).unwrap(), KIND, None);
    host.ask(Command::Set(with_points(1, 70).to_string())).await.unwrap();
    for (node, id) in [(1, 2), (2, 3)] {
        let old = Host::on::<Base>(network.node(node).unwrap(), KIND, None);
        old.ask(Command::Get).await.unwrap();
        host.entities.stop(WAIT).await;
        old.ask(Command::Fail).await.unwrap_err();
        assert_eq!(old.ask(Command::Increment).await, Ok(order_with("id", id)));
        assert_eq!(old.entities.local_count(), 1);
        host = old;
    }
    let new = Host::on::<AddedField>(network.node(3).unwrap(), KIND, None);
    new.ask(Command::Get).await.unwrap();
    host.entities.stop(WAIT).await;
    assert_eq!(new.ask(Command::Get).await, Ok(with_points(3, 70)));
}

fn with_points(id: u32, points: u32) -> Value {
    with(order_with("id", id), "points", points)
}

async fn new_state(store: &Store) -> Value {
    run::<AddedField>(store, Command::Get).await.unwrap()
}
