//! Tests of the dashboard's view of stored states.

use serde_json::{Value, json};
use tellwire::Node;
use tellwire::node::NodeBuilder;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::browser::{self, Browser};
use crate::dashboard::{get, with_token};
use crate::states::Orders;

/// Requests a read of orders, and returns the status code.
async fn post(node: &Node, host: &str, read: &Value) -> u16 {
    respond(node, host, "order", read).await.split(' ').nth(1).unwrap().parse().unwrap()
}

/// Requests a read, and returns the whole response.
pub(crate) async fn respond(node: &Node, host: &str, kind: &str, read: &Value) -> String {
    let body = json!({ "kind": kind, "read": read }).to_string();
    let headers = format!("Host: {host}\r\nContent-Length: {}\r\nConnection: close", body.len());
    let path = with_token(node, "states/read");
    let request = format!("POST {path} HTTP/1.1\r\n{headers}\r\n\r\n{body}");
    let mut stream = TcpStream::connect(node.page_address().unwrap()).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

fn reads() -> [Value; 3] {
    [json!({ "list": {} }), json!({ "state": { "key": "ada" } }), json!({ "pending": {} })]
}

#[tokio::test(flavor = "multi_thread")]
async fn dashboard_shows_no_states_by_default() {
    let orders = Orders::start(|builder| builder).await;
    orders.set("ada", "new").await;
    let node = &orders.shop.nodes[0];
    let path = with_token(node, "states?kind=order");
    assert!(
        get(node.page_address().unwrap(), &path, "localhost").await.starts_with("HTTP/1.1 404")
    );
    for read in reads() {
        assert_eq!(post(node, "localhost", &read).await, 404, "{read}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn enabled_view_is_local_and_read_only() {
    let orders = Orders::start(NodeBuilder::dashboard_states).await;
    let node = &orders.shop.nodes[0];
    for read in reads() {
        assert_eq!(post(node, "localhost", &read).await, 200, "{read}");
        assert_eq!(post(node, "other.example", &read).await, 403, "{read}");
    }
    for change in [json!("reindex"), json!({ "delete": { "key": "ada", "version": 0 } })] {
        assert_eq!(post(node, "localhost", &change).await, 400, "{change}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn browser_pages_through_keys_and_shows_html_as_text() {
    const HTML: &str = "<img src=x onerror=alert(1)>";
    if !browser::is_installed() {
        return;
    }
    let orders = Orders::start(NodeBuilder::dashboard_states).await;
    for number in 1_000..1_024 {
        orders.set(&number.to_string(), ["new", "paid", "shipped"][number % 3]).await;
    }
    orders.set("<b>ada</b>", HTML).await;
    orders.wait_for_index().await;
    let browser = Browser::open(&orders.shop.nodes[1]).await;
    let click = async |selector: &str| {
        browser.evaluate(&format!("document.querySelector('{selector}').click()")).await;
    };
    browser.wait_for_text(&["Stored states"]).await;
    click("#state-kinds a").await;
    browser.wait_for_text(&["Page 1"]).await;
    click("#next").await;
    browser.wait_for_text(&["Page 2"]).await;
    assert_eq!(browser.rows("keys").await.len(), 5);

    browser.evaluate("byId('index').value = 'status'").await;
    click("#filter button").await;
    browser.wait_for_text(&["Page 1", "<b>ada</b>", HTML]).await;
    click("#keys button").await;
    let status = format!("\"status\": \"{HTML}\"");
    browser.wait_for_text(&[&status, &u128::MAX.to_string(), "reminder “expire”"]).await;
    assert_eq!(browser.evaluate("document.querySelectorAll('img, b').length").await, 0);

    browser.evaluate("byId('value').value = 'lost'").await;
    click("#filter button").await;
    browser.wait_for_text(&["No state matches"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn browser_pages_through_the_rows_of_an_entity() {
    if !browser::is_installed() {
        return;
    }
    let orders = Orders::start(NodeBuilder::dashboard_states).await;
    orders.add_archive("<b>paid</b>").await;
    let browser = Browser::open(&orders.shop.nodes[1]).await;
    browser.wait_for_text(&["Stored states", "archive"]).await;
    browser.evaluate("document.querySelector('#state-kinds a[href*=archive]').click()").await;
    browser.wait_for_text(&["Page 1"]).await;
    browser.evaluate("document.querySelector('#keys button').click()").await;
    browser.wait_for_text(&["Rows", "<b>paid</b>"]).await;
    assert_eq!(browser.rows("row-list").await.len(), 20);
    browser.evaluate("byId('next-rows').click()").await;
    browser.wait_for_text(&["Page 2"]).await;
    assert_eq!(browser.rows("row-list").await.len(), 5);
    assert_eq!(browser.evaluate("document.querySelectorAll('b').length").await, 0);
}
