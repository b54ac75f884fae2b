//! Tests of bincode states and rows that are shown and edited by field name.

use serde::{Deserialize, Serialize};
use serde_json::json;
use tellwire::codec::Bincode;
use tellwire::entity::Collection;
use tellwire::node::{Context, NodeBuilder};
use tellwire::settings::{Preset, Settings};
use tokio::io::AsyncWriteExt;

use crate::browser::{self, Browser};
use crate::command_line::run_err;
use crate::common::LONG;
use crate::states::{Orders, arguments};

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct Seat {
    guest: String,
    token: u64,
    row: Option<std::num::NonZeroU8>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct Count(u8);

tellwire::remote_messages! {
    table BY_NAME, codec = Bincode;
    "by-name.v1.Seat" => Seat,
    "by-name.v1.Count" => Count,
}

/// Starts the kind `seat`, whose entity `a` has a guest as its state, and in each of its rows.
async fn seats(change: fn(NodeBuilder) -> NodeBuilder, guest: &str) -> Orders {
    const PAST: Collection<u64, Vec<Seat>> = Collection::new("past");
    let orders = Orders::start(change).await;
    let book = async |seat: &mut Seat, guest: String, cx: &mut Context| {
        *seat = Seat { guest, token: u64::MAX, row: None };
        cx.rows(PAST).put(1, &vec![seat.clone()]).unwrap();
        cx.reply(&())
    };
    let builder = orders.shop.nodes[0].entities_with("seat", Seat::default(), book);
    builder.persist_in(&orders.store).collection(PAST).start().unwrap();
    orders.wait_for_host("seat").await;
    orders.shop.nodes[1].entity("seat", "a").ask::<_, ()>(&guest.to_owned(), LONG).await.unwrap();
    orders
}

/// Passes the output of one `state` command to another, and asserts that the states are equal.
async fn copy(orders: &Orders, kind: &str, [show, replace]: [&str; 2], key: &str) {
    let printed = orders.text(&format!("state {kind} a{show}")).await;
    let mut process =
        orders.spawn(&format!("state {kind} {key} --if-version 0 --replace -{replace}"));
    let body = printed.split_once('\n').unwrap().1;
    process.stdin.take().unwrap().write_all(body.as_bytes()).await.unwrap();
    assert!(process.wait().await.unwrap().success(), "{printed}");
    let original = orders.json(&format!("state {kind} a")).await;
    assert_eq!(orders.json(&format!("state {kind} {key}")).await, original);
}

#[tokio::test(flavor = "multi_thread")]
async fn states_and_rows_are_printed_by_name() {
    let orders = seats(|builder| builder, "ada").await;
    let seat = json!({ "guest": "ada", "token": u64::MAX.to_string(), "row": null });
    let state = orders.json("state seat a").await;
    assert!(state["fields"] == seat && state["hex"].is_string(), "{state}");
    assert!(orders.text("state seat a").await.contains("\"guest\": \"ada\""));
    assert!(orders.text("state seat a --hex").await.contains(state["hex"].as_str().unwrap()));
    let row = &orders.json("state seat a --rows past").await["rows"][0];
    assert!(row["fields"] == json!([seat]) && row["hex"].is_string(), "{row}");
    assert!(orders.text("state seat a --rows past").await.contains("[{\"guest\":\"ada\""));
    assert!(orders.text("state seat a --rows past --hex").await.contains("in hex: 01"));
}

#[tokio::test(flavor = "multi_thread")]
async fn printed_state_is_valid_input_with_and_without_hex() {
    let orders = seats(|builder| builder, "\u{1b}[2J\u{202e}\"").await;
    copy(&orders, "seat", ["", ""], "b").await;
    copy(&orders, "seat", ["", " --hex"], "c").await;
    copy(&orders, "seat", [" --hex", " --hex"], "d").await;
    copy(&orders, "seat", [" --hex", " --hex --written-as current"], "e").await;

    // The JSON of this state would also be valid hex.
    orders.add_kind::<Count>("count").await;
    orders.text("state count a --if-version 0 --replace 42").await;
    copy(&orders, "count", ["", " --hex"], "b").await;
    assert!(orders.text("state count b --fields").await.ends_with("\n42\n"));

    orders.add_kind::<Vec<Count>>("counts").await;
    orders.text("state counts a --if-version 0 --replace [1,2]").await;
    copy(&orders, "counts", ["", ""], "b").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_fields_are_refused_by_the_layout_or_by_the_type() {
    let orders = seats(|builder| builder, "ada").await;
    for (state, cause) in [
        (r#"{"guest":"","token":-1,"row":1}"#, "`token`"),
        (r#"{"guest":"","token":1,"Row":1}"#, "`Row`"),
        (r#"{"guest":"","token":1,"row":0}"#, "by-name.v1.Seat"),
    ] {
        let command = format!("state seat b --if-version 0 --replace {state}");
        let (code, error) = run_err(&arguments(&orders.shop.address(1), &command)).await;
        assert!(code == 4 && error.contains(cause), "{state}: {error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn names_give_way_to_bytes_in_a_full_message() {
    let small_messages = |builder: NodeBuilder| {
        let mut settings = Settings::from(Preset::Local);
        settings.inbound.max_message = 64 << 10;
        builder.settings(settings)
    };
    let orders = seats(small_messages, &"x".repeat(25 << 10)).await;
    let rows = orders.json("state seat a --rows past").await;
    for value in [&orders.json("state seat a").await, &rows["rows"][0]] {
        assert!(value["hex"].is_string() && value["fields"].is_null());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn browser_shows_field_names_and_html_as_text() {
    if !browser::is_installed() {
        return;
    }
    let orders = seats(NodeBuilder::dashboard_states, "<b>ada</b>").await;
    let browser = Browser::open(&orders.shop.nodes[1]).await;
    browser.wait_for_text(&["Stored states", "seat"]).await;
    browser.evaluate("document.querySelector('#state-kinds a[href*=seat]').click()").await;
    browser.wait_for_text(&["Page 1"]).await;
    browser.evaluate("document.querySelector('#keys button').click()").await;
    let [state, row] = [r#""guest": "<b>ada</b>""#, r#"[{"guest":"<b>ada</b>""#];
    browser.wait_for_text(&[state, row, &u64::MAX.to_string()]).await;
    assert_eq!(browser.evaluate("document.querySelectorAll('b').length").await, 0);
}
