//! Tests of the states and messages that an operator types: nothing in them is lost unnoticed.

use std::collections::{BTreeMap, HashMap};
use std::process::Output;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tellwire::Node;
use tellwire::codec::{Bincode, RemoteMessage};
use tellwire::node::Context;
use tellwire_json::Json;
use tokio::io::AsyncWriteExt;

use crate::command_line::run_ok;
use crate::common::{LONG, within};
use crate::states::{Orders, arguments};
use crate::{tellwire, text};

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
struct Customer {
    points: u128,
    #[serde(skip_serializing_if = "Option::is_none")]
    note: Option<String>,
    #[serde(alias = "lines")]
    items: Vec<Item>,
    by_name: HashMap<String, Item>,
    payment: Option<Payment>,
    extra: Value,
    #[serde(flatten)]
    address: Address,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
struct Address {
    city: String,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Payment {
    Card { digits: Option<String> },
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
struct Item {
    units: u64,
}

/// A state with values that JSON cannot represent.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct Gauge {
    level: f64,
    peak: Option<f64>,
    cells: BTreeMap<(u8, u8), u8>,
}

tellwire::remote_messages! {
    table TYPED, codec = Json;
    "typed.v1.Customer" => Customer,
    "typed.v1.Item" => Item,
}

tellwire::remote_messages! {
    table TYPED_IN_BOTH, codecs = [Bincode, Json];
    "typed.v1.Gauge" => Gauge,
}

async fn run(orders: &Orders, command: &str) -> Output {
    tellwire(&arguments(&orders.shop.address(1), command)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn replace_refuses_ignored_keys_by_name() {
    let orders = Orders::start(|builder| builder).await;
    orders.add_kind::<Customer>("customer").await;
    orders.add_kind::<Vec<Item>>("basket").await;
    orders.add_kind::<Gauge>("gauge").await;
    for (kind, state, key) in [
        ("customer", r#"{"Points":70}"#, "`Points`"),
        ("customer", r#"{"version":"1","state":{"points":70}}"#, "`state`"),
        ("customer", r#"{"note":null,"Note":null}"#, "`Note`"),
        ("customer", r#"{"items":[{},{"unit":1}]}"#, "`items[1].unit`"),
        ("customer", r#"{"lines":[{"unit":1}]}"#, "`lines[0].unit`"),
        ("customer", r#"{"by_name":{"tea":{"unit":1}}}"#, "`by_name.tea.unit`"),
        ("customer", r#"{"payment":{"type":"Card","digit":"1"}}"#, "`payment.digit`"),
        ("basket", r#"[{"unit":1}]"#, "`[0].unit`"),
        ("gauge", r#"{"level":1,"cells":{},"Peak":2}"#, "`Peak`"),
    ] {
        let output =
            run(&orders, &format!("state {kind} a --if-version 0 --replace {state}")).await;
        let error = text(&output.stderr);
        assert!(output.status.code() == Some(4) && error.contains(key), "{state}: {error}");
        assert_eq!(orders.json(&format!("state {kind} a")).await["version"], "0");
    }
    let replace = r#"state customer a --if-version 0 --replace {"points":7,"x":1}"#;
    orders.text(&format!("{replace} --ignore-unknown-fields")).await;
    assert_eq!(orders.json("state customer a").await["state"]["points"], 7);
}

#[tokio::test(flavor = "multi_thread")]
async fn replace_accepts_keys_that_the_type_reads_but_does_not_write() {
    let orders = Orders::start(|builder| builder).await;
    orders.add_kind::<Customer>("customer").await;
    let points = u128::MAX;
    let state = format!(
        r#"{{"points":{points},"note":null,"lines":[{{"units":2}}],"city":"Oslo","extra":{{"a":1}}}}"#
    );
    orders.text(&format!("state customer a --if-version 0 --replace {state}")).await;
    assert!(orders.text("state customer a").await.contains(&points.to_string()));
}

#[tokio::test(flavor = "multi_thread")]
async fn tell_and_ask_refuse_ignored_keys() {
    let orders = Orders::start(|builder| builder).await;
    let without_admin = Node::builder("Shop").listen("tcp://127.0.0.1:0").start().await.unwrap();
    for node in [&orders.shop.nodes[1], &without_admin] {
        let count = async |item: Item, cx: &mut Context| drop(cx.reply(&item.units));
        node.spawn("/user/count", count).unwrap();
    }
    for verb in ["tell", "ask"] {
        for (message, is_refused) in [
            (r#"{"units":1,"Units":2}"#, true),
            (r#"{"units":1,"Units":2} --ignore-unknown-fields"#, false),
            (r#"{"units":1}"#, false),
        ] {
            let command = format!("{verb} /user/count typed.v1.Item {message}");
            let output = run(&orders, &command).await;
            let error = text(&output.stderr);
            assert_eq!(output.status.code(), Some(if is_refused { 4 } else { 0 }), "{command}");
            assert_eq!(error.contains("`Units`"), is_refused, "{command}: {error}");
            run_ok(&arguments(without_admin.address().as_str(), &command)).await;
        }
    }
}

/// Stores a state, copies it through the output of `state`, and returns the output of `--json`.
async fn copy<S: RemoteMessage + Clone + Default>(orders: &Orders, kind: &str, state: S) -> Value {
    let ignore = async |_: &mut S, (): (), _: &mut Context| {};
    let builder = orders.shop.nodes[0].entities_with(kind, S::default(), ignore);
    let entities = builder.persist_in(&orders.store).start().unwrap();
    entities.replace("a", &state, LONG).await.unwrap();
    orders.wait_for_host(kind).await;
    let printed = orders.text(&format!("state {kind} a")).await;
    let (heading, body) = printed.split_once('\n').unwrap();
    let option = if heading.ends_with("hex") { " --hex" } else { "" };
    let mut process = orders.spawn(&format!("state {kind} b --if-version 0 --replace -{option}"));
    process.stdin.take().unwrap().write_all(body.as_bytes()).await.unwrap();
    assert!(process.wait().await.unwrap().success(), "{kind}: {printed}");
    assert_eq!(orders.text(&format!("state {kind} b")).await, printed, "{kind}");
    orders.json(&format!("state {kind} a")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn composites_of_json_types_are_shown_and_replaced_in_json() {
    let orders = Orders::start(|builder| builder).await;
    let item = || Item { units: 7 };
    assert_eq!(copy(&orders, "list", vec![item()]).await["state"], json!([{ "units": 7 }]));
    assert_eq!(copy(&orders, "option", Some(item())).await["state"], json!({ "units": 7 }));
    assert_eq!(copy(&orders, "numbers", vec![1_u64, 2]).await["state"], json!([1, 2]));
    assert!(copy(&orders, "gauges", vec![Gauge::default()]).await["state"].is_array());
}

#[tokio::test(flavor = "multi_thread")]
async fn states_that_json_would_change_are_shown_and_replaced_in_hex() {
    let orders = Orders::start(|builder| builder).await;
    for shown in [
        copy(&orders, "number", f64::NAN).await,
        copy(&orders, "level", Gauge { level: f64::INFINITY, ..Gauge::default() }).await,
        copy(&orders, "peak", Gauge { peak: Some(f64::NAN), ..Gauge::default() }).await,
        copy(&orders, "cells", Gauge { cells: [((1, 2), 3)].into(), ..Gauge::default() }).await,
        copy(&orders, "nested", Some(None::<Item>)).await,
    ] {
        assert!(shown["hex"].is_string(), "{shown}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn replace_stops_reading_at_its_limit() {
    let orders = Orders::start(|builder| builder).await;
    let mut process = orders.spawn("state order a --if-version 0 --replace -");
    let mut input = process.stdin.take().unwrap();
    let written = input.write_all(&vec![b'1'; 16 << 20]).await;
    assert!(written.is_err(), "the command has read twice its limit");
    assert_eq!(within("the exit", process.wait()).await.unwrap().code(), Some(4));

    // The indentation of a printed state does not count.
    let mut process = orders.spawn("state order a --if-version 0 --replace -");
    let padded = format!(r#"{{"status":"new",{}"token":1}}"#, " ".repeat(9 << 20));
    process.stdin.take().unwrap().write_all(padded.as_bytes()).await.unwrap();
    assert!(process.wait().await.unwrap().success());
}

#[tokio::test(flavor = "multi_thread")]
async fn delete_reports_that_no_state_was_stored() {
    let orders = Orders::start(|builder| builder).await;
    for option in ["--delete", "--erase"] {
        let output = orders.text(&format!("state order missing --if-version 0 {option}")).await;
        assert!(output.contains("has no stored state"), "{output}");
    }
    assert_eq!(orders.json("state order missing --if-version 0 --delete").await, true);
}
