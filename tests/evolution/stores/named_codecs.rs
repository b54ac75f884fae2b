//! Values in the codecs that name their fields, and that therefore have no layouts.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tellwire::Store;
use tellwire::codec::CodecEntry;
use tellwire::node::{Context, Observed};
use tellwire_json::Json;
use tokio::sync::mpsc;

use super::builds::{Build, build, order, order_with};
use super::fixtures::WAIT;
use super::folds::{fold_into, sum_points};
use super::host::{Command, Host, KIND, Read, assert_refused, cluster, node, node_with, run};
use super::host::{stored, verify};

/// Defines the builds and the tests for a codec.
macro_rules! tests {
    ($module:ident, $codec:ty) => {
        mod $module {
            use crate::stores::builds::{Build, build, order, order_with, with};
            use crate::stores::host::{Command, assert_refused, run, stored, verify};
            use crate::stores::rows::edit;

            build!(New, new, $codec, {},
                { id: u32, points: u32, note: String, line: Line },
                { count: u32, tax: u32, discount: u32, status: Status },
                { Open, Refunded });
            build!(Old, old, $codec, {},
                { id: u32, note: String, line: Line },
                { count: u32, discount: u32, status: Status },
                { Open, Refunded });
            build!(Evolving, evolving, $codec, { ignore("points") },
                { id: u32, note: String, line: Line },
                { count: u32, discount: u32, status: Status },
                { Open, Refunded });
            build!(Ignoring, ignoring, $codec, { ignore("points", "line.tax") },
                { id: u32, note: String, line: Line },
                { count: u32, discount: u32, status: Status },
                { Open, Refunded });
            build!(Computing, computing, $codec, { evolve },
                { id: u32, note: String, line: Line, #[serde(skip_deserializing)] total: u32 },
                { count: u32, discount: u32, status: Status },
                { Open, Refunded });

            /// Guarantee: unknown-fields.
            #[tokio::test(start_paused = true)]
            async fn unknown_fields_are_refused_without_evolve() {
                let store = stored::<New>(&new_order()).await;
                let report = verify::<Old>(&store).await;
                assert_eq!(report.failed(), 1);
                assert!(report.to_string().contains(r#"ignore("line.tax", "points")"#), "{report}");
                assert_refused(run::<Old>(&store, Command::Increment).await, "line.tax");
                assert_eq!(run::<New>(&store, Command::Get).await, Ok(new_order()));
            }

            #[tokio::test(start_paused = true)]
            async fn row_with_an_unknown_field_is_refused() {
                let store = tellwire::Store::in_memory();
                edit::<New>(&store, &new_order()).await.unwrap();
                let error = edit::<Old>(&store, &order()).await.unwrap_err();
                assert!(error.to_string().contains("line.tax"), "{error}");
                assert_eq!(edit::<Ignoring>(&store, &order()).await.unwrap(), order());
            }

            #[tokio::test(start_paused = true)]
            async fn element_of_a_composite_state_is_refused_unless_its_fields_are_ignored() {
                let store = stored::<Vec<New>>(&serde_json::json!([new_order()])).await;
                assert_refused(run::<Vec<Old>>(&store, Command::Get).await, "line.tax");
                assert_eq!(load::<Vec<Ignoring>>(&store).await[0], order());
            }

            #[tokio::test(start_paused = true)]
            async fn unknown_field_is_refused_with_evolve() {
                let store = stored::<New>(&new_order()).await;
                assert_eq!(verify::<Evolving>(&store).await.failed(), 1);
                assert_refused(run::<Evolving>(&store, Command::Increment).await, "line.tax");
                assert_eq!(run::<New>(&store, Command::Get).await, Ok(new_order()));
            }

            #[tokio::test(start_paused = true)]
            async fn ignored_fields_are_not_refused() {
                let store = stored::<New>(&new_order()).await;
                assert_eq!(load::<Ignoring>(&store).await, order());
            }

            #[tokio::test(start_paused = true)]
            async fn field_that_is_only_serialized_is_not_unknown() {
                let state = order_with("total", 0);
                let store = stored::<Computing>(&state).await;
                assert_eq!(load::<Computing>(&store).await, state);
            }

            fn new_order() -> serde_json::Value {
                with(order_with("points", 70), "line.tax", 9)
            }

            async fn load<S: Build>(store: &tellwire::Store) -> serde_json::Value {
                let report = verify::<S>(store).await;
                assert!(report.is_ok(), "{report}");
                run::<S>(store, Command::Get).await.unwrap()
            }
        }
    };
}

tests!(json, tellwire_json::Json);
tests!(message_pack, tellwire_messagepack::MessagePack);
tests!(cbor, tellwire_cbor::Cbor);

build!(Plain, plain, Json, {},
    { id: u32, note: String, line: Line },
    { count: u32, discount: u32, status: Status },
    { Open, Refunded });
build!(Marked, marked, Json, { evolve },
    { id: u32, note: String, line: Line },
    { count: u32, discount: u32, status: Status },
    { Open, Refunded });
build!(Added, added, Json, {},
    { id: u32, #[serde(default)] points: u32, note: String, line: Line },
    { count: u32, discount: u32, status: Status },
    { Open, Refunded });
build!(Renamed, renamed, Json, {},
    { id: u32, remark: Option<String>, line: Line },
    { count: u32, discount: u32, status: Status },
    { Open, Refunded });
build!(MarkedRenamed, marked_renamed, Json, { evolve },
    { id: u32, remark: Option<String>, line: Line },
    { count: u32, discount: u32, status: Status },
    { Open, Refunded });
build!(Aliased, aliased, Json, { evolve },
    { id: u32, #[serde(alias = "note")] remark: Option<String>, line: Line },
    { count: u32, discount: u32, status: Status },
    { Open, Refunded });
build!(Forgetful, forgetful, Json, {},
    { #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
      pub(crate) total: Option<u32>,
      line: Line },
    { status: Status },
    { Open });

build!(MarkedAdded, marked_added, Json, { evolve },
    { id: u32, #[serde(default)] points: u32, note: String, line: Line },
    { count: u32, discount: u32, status: Status },
    { Open, Refunded });
build!(CatchAll, catch_all, Json, {},
    { id: u32, note: String, line: Line },
    { count: u32, discount: u32, status: Status },
    { Open, #[serde(other)] Other });

/// Defines a build whose order is an internally tagged enum.
macro_rules! tagged {
    ($name:ident, $table:ident, { $($options:tt)* }, $($field:ident),*) => {
        #[derive(Clone, Default, Serialize, Deserialize)]
        #[serde(tag = "plan")]
        enum $name {
            #[default]
            Free,
            Paid { $($field: Option<u32>),* },
        }

        tellwire::remote_messages! {
            table $table, codec = Json;
            "stores.v1.Order" => $name { $($options)* },
        }

        impl Build for $name {
            fn table() -> &'static [CodecEntry] {
                $table
            }
        }
    };
}

tagged!(NewTagged, NEW_TAGGED, { evolve }, id, credit);
tagged!(OldTagged, OLD_TAGGED, { evolve }, id);

#[tokio::test(start_paused = true)]
async fn unknown_field_of_a_tagged_enum_is_refused_unless_the_setting_lists_it() {
    let state = json!({ "plan": "Paid", "id": 1, "credit": 500 });
    let store = stored::<NewTagged>(&state).await;
    assert_eq!(verify::<OldTagged>(&store).await.failed(), 1);
    assert_refused(run::<OldTagged>(&store, Command::Increment).await, "stores.v1.Order:credit");
    assert_eq!(run::<NewTagged>(&store, Command::Get).await, Ok(state));

    let ignore = |builder: tellwire::node::NodeBuilder| {
        builder.setting("entity.ignore", "stores.v1.Order:credit").unwrap()
    };
    let host = Host::on::<OldTagged>(node_with::<OldTagged>(ignore).await, KIND, Some(&store));
    assert_eq!(host.ask(Command::Get).await, Ok(json!({ "plan": "Paid", "id": 1 })));
}

#[tokio::test(start_paused = true)]
async fn value_that_its_own_build_would_refuse_is_not_stored() {
    let store = Store::in_memory();
    let set = async |state: &mut Forgetful, is_row: bool, cx: &mut Context| {
        let mut value = state.clone();
        value.total = Some(7);
        if is_row {
            cx.rows(ROWS).put(0, &value)?;
        } else {
            *state = value;
        }
        Ok::<_, tellwire::BoxError>(cx.reply(&())?)
    };
    let node = node::<Forgetful>().await;
    let kind = node.entities_with(KIND, Forgetful::default(), set);
    kind.persist_in(&store).collection(ROWS).start().unwrap();
    for is_row in [true, false] {
        let reply = node.entity(KIND, "ada").ask::<_, ()>(&is_row, WAIT).await;
        assert!(reply.as_ref().is_err_and(|it| it.to_string().contains("total")), "{reply:?}");
    }
}

const ROWS: tellwire::entity::Collection<u64, Forgetful> =
    tellwire::entity::Collection::new("rows");

#[tokio::test(start_paused = true)]
async fn verify_refuses_a_stored_message_with_a_renamed_field() {
    let store = Store::in_memory();
    run::<Plain>(&store, Command::Remind(order().to_string())).await.unwrap();
    let report = verify::<Renamed>(&store).await;
    let is_message = |it: &&tellwire::entity::VerifyFailure| it.message_id.is_some();
    assert_eq!(report.failures.iter().filter(is_message).count(), 1, "{report}");
    assert!(verify::<Aliased>(&store).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn snapshot_with_a_missing_or_unknown_field_is_rebuilt_and_preserved() {
    let added = order_with("points", 70);
    let store = Store::in_memory();
    fold_into::<Plain>(&store, order()).await;
    for steps in [1, 0] {
        assert_eq!(fold_into::<Added>(&store, added.clone()).await, (added.clone(), steps));
    }
    assert_eq!(fold_into::<Plain>(&store, order()).await, (order(), 0));

    let store = Store::in_memory();
    fold_into::<Added>(&store, added).await;
    assert_eq!(fold_into::<Plain>(&store, order()).await, (order(), 1));
}

#[tokio::test(start_paused = true)]
async fn fold_that_skips_a_field_stores_no_snapshot_even_without_evolve() {
    let store = Store::in_memory();
    let writer = node::<Added>().await;
    let record = Added::from_json(&order_with("points", 70));
    writer.journal("orders", &store).unwrap().append(&record).await.unwrap();
    writer.shutdown(WAIT).await;
    drop(writer);
    assert_eq!(sum_points::<Plain>(&store).await.points, 0);
    assert_eq!(sum_points::<Added>(&store).await.points, 70);
}

#[tokio::test(start_paused = true)]
async fn message_with_a_renamed_field_is_refused() {
    for [told, asked, replied] in [
        send::<Plain, Renamed>(order()).await,
        send::<Plain, MarkedRenamed>(order()).await,
        send::<Marked, Renamed>(order()).await,
        send::<Vec<Plain>, Vec<MarkedRenamed>>(json!([order()])).await,
        send::<Vec<Marked>, Vec<Renamed>>(json!([order()])).await,
    ] {
        assert_refused(told, "`note`");
        assert!(asked.is_err(), "{asked:?}");
        assert_refused(replied, "`note`");
    }
}

#[tokio::test(start_paused = true)]
async fn message_with_an_alias_or_an_added_field_is_read() {
    for read in send::<Plain, Aliased>(order()).await {
        assert_eq!(read.unwrap()["remark"], "gift");
    }
    for read in send::<Added, Marked>(order_with("points", 70)).await {
        assert_eq!(read, Ok(order()));
    }
}

#[tokio::test(start_paused = true)]
async fn state_with_an_unknown_variant_is_refused_despite_a_catch_all() {
    let store = stored::<Plain>(&order()).await;
    assert_eq!(verify::<CatchAll>(&store).await.failed(), 1);
    assert_refused(run::<CatchAll>(&store, Command::Increment).await, "line.status.Refunded");
    assert_eq!(run::<Plain>(&store, Command::Get).await, Ok(order()));
}

#[tokio::test(start_paused = true)]
async fn gateway_forwards_the_fields_that_it_does_not_know() {
    let order = order_with("points", 70);
    forward::<Added, Plain>(&order).await;
    forward::<MarkedAdded, Plain>(&order).await;
    forward::<Vec<MarkedAdded>, Vec<Marked>>(&json!([order])).await;
    // A large message is decoded on another thread.
    forward::<Added, Plain>(&super::builds::with(order, "note", "x".repeat(100_000))).await;
}

/// Asserts that the owner receives a value unchanged through a gateway of the build `G`.
async fn forward<S: Build, G: Build>(value: &Value) {
    let network = cluster([S::table(), G::table(), S::table()]).await;
    let [owner, gateway, caller] = network.nodes().try_into().unwrap();
    let echo =
        async |(): &mut (), order: S, cx: &mut Context| cx.reply(&order.to_json().to_string());
    let own = async |(): &mut (), _: G, cx: &mut Context| cx.reply(&String::new());
    owner.entities_with(KIND, (), echo).shards(16).start().unwrap();
    gateway.entities_with(KIND, (), own).shards(16).start().unwrap();
    tokio::time::sleep(std::time::Duration::from_secs(10)).await;
    for key in 0..20 {
        let entity = caller.entity(KIND, &key.to_string()).via(&gateway.address());
        let reply = entity.ask::<_, String>(&S::from_json(value), WAIT).await.unwrap();
        if !reply.is_empty() {
            return assert!(reply.parse::<Value>().unwrap() == *value, "a field was lost");
        }
    }
    panic!("the gateway owns all keys");
}

/// Sends a value as a tell, as the message of an ask, and as a reply.
async fn send<W: Build, R: Build>(value: Value) -> [Read; 3] {
    let network = cluster([W::table(), R::table()]).await;
    let [writer, reader] = network.nodes().try_into().unwrap();
    let value = W::from_json(&value);
    let (sender, mut received) = mpsc::unbounded_channel();
    let receive = move |message: R, cx: &mut Context| {
        sender.send(message.to_json()).unwrap();
        drop(cx.reply(&message.to_json().to_string()));
        std::future::ready(())
    };
    reader.spawn("/user/sink", receive).unwrap();
    let sink = writer.resolve(reader.path("/user/sink").unwrap()).unwrap();
    let mut letters = reader.dead_letters();
    sink.tell(&value).unwrap();
    let told = tokio::select! {
        told = received.recv() => Ok(told.unwrap()),
        Some(Observed::Item(letter)) = letters.next() => Err(letter.detail.unwrap()),
    };
    let asked = sink.ask::<_, String>(&value, WAIT).await.map(|it| it.parse().unwrap());

    let reply = move |_: u8, cx: &mut Context| std::future::ready(cx.reply(&value));
    writer.spawn("/user/source", reply).unwrap();
    let source = reader.resolve(writer.path("/user/source").unwrap()).unwrap();
    let replied = source.ask::<_, R>(&0_u8, WAIT).await.map(|it| it.to_json());
    [told, asked.map_err(|it| it.to_string()), replied.map_err(|it| it.to_string())]
}
