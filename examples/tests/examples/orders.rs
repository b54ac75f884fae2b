//! End-to-end test of the `orders` example, over HTTP.

use serde_json::{Value, json};
use tellwire::testkit::Postgres;
use tempfile::TempDir;

use crate::tutorial::{Cluster, attributes, file_url, wait_for};

#[test]
fn file_backed_orders_take_effect_once_across_restart() {
    let directory = tempfile::tempdir().unwrap();
    check_orders(&file_url(&directory));
}

#[test]
fn postgres_backed_orders_take_effect_once_across_restart() {
    let Some(server) = Postgres::start().unwrap() else { return };
    check_orders(&server.database().unwrap());
}

#[test]
fn list_pages_through_one_status_newest_first() {
    let (_directory, shop) = stocked_shop();
    place(&shop, "00", "tea", "paid");
    let mut ids = Vec::from_iter((1..=22).map(|number| format!("{number:02}")));
    for id in &ids {
        place(&shop, id, "cake", "sold_out");
    }
    ids.reverse();
    let older = |query: &str| {
        attributes(&shop.page(0, &format!("/orders{query}")), "rel='next' href").pop()
    };
    assert_eq!(listed(&shop, "?status=paid"), ["00"]);
    assert_eq!(listed(&shop, "?status=sold_out"), ids[..20]);
    let second = older("?status=sold_out").unwrap();
    assert_eq!(listed(&shop, &second), ["02", "01"]);
    assert_eq!(older(&second), None);
    assert_eq!(listed(&shop, &older("").unwrap()), ["02", "01", "00"]);
}

#[test]
fn list_escapes_ids_and_items() {
    let (_directory, shop) = stocked_shop();
    place(&shop, "%27%22%3Cb%3E", "%3Ci%3E%26", "sold_out");
    let id = "&#39;&#34;&#60;b&#62;";
    let row = format!("<td>{id}<td>&#60;i&#62;&#38;<td>1<td data-order='{id}'>");
    let page = shop.page(0, "/orders");
    assert!(page.contains(&row), "{page}");
}

#[test]
fn invalid_queries_are_client_errors() {
    let (_directory, shop) = stocked_shop();
    let too_many = format!("/live?{}", "order=1&".repeat(21));
    let too_long = format!("/orders/{}", "x".repeat(513));
    for path in
        ["/orders?status=x", "/orders?after=x", "/live", "/live?order=", &too_many, &too_long]
    {
        assert_eq!(shop.request(0, "GET", path, "").unwrap().status, 400, "{path}");
    }
}

#[test]
fn stream_follows_several_orders_and_does_not_block_shutdown() {
    let (_directory, mut shop) = stocked_shop();
    let mut stream = shop.stream(0, "/live?order=1&order=2");
    assert_eq!(stream.until(|_| true)["status"], Value::Null);
    for id in ["2", "1"] {
        place(&shop, id, "tea", "paid");
        assert_eq!(stream.until(|event| event["status"] == "paid")["order"], id);
    }
    assert!(shop.terminate(0));
}

fn check_orders(store: &str) {
    let mut shop = Cluster::of("orders");
    shop.start(0, store);
    let cart = "item=tea&quantity=2&card=valid";
    let restock_and_order = |shop: &Cluster| {
        let delivery = shop.post_with_key("/stock/tea", "a", "quantity=5&cents=250");
        assert_eq!(delivery, (200, json!({ "available": 5, "cents": 250 })));
        let order = shop.post_with_key("/orders/1", "b", cart);
        assert_eq!(order, (202, json!({ "status": "reserving" })));
    };
    restock_and_order(&shop);
    wait_for_status(&shop, "1", "paid");
    assert_eq!(shop.page(0, "/orders/1"), r#"{"status":"paid"}"#);
    restock_and_order(&shop);

    assert_eq!(shop.post_with_key("/orders/1", r#""b""#, "card=valid&item=tea&quantity=2").0, 202);
    assert_eq!(shop.post_with_key("/orders/1", "b", "item=tea&quantity=3&card=valid").0, 422);
    assert_eq!(shop.post_with_key("/stock/tea", r#""a""#, "quantity=6&cents=250").0, 422);
    assert_eq!(shop.post_with_key("/orders/1", r#""b"#, cart).0, 400);
    assert_eq!(shop.post_with_key("/orders/1", "c", cart).0, 409);
    assert_eq!(shop.post_with_key("/orders/2", "d", "item=&quantity=1&card=valid").0, 422);
    assert_eq!(shop.post_with_key("/orders/2", &"x".repeat(256), cart).0, 400);
    assert_eq!(shop.post_with_key("/orders/%00", "d", cart).0, 400);
    assert_eq!(shop.request(0, "POST", "/orders/2", cart).unwrap().status, 400);
    assert_eq!(shop.request(0, "GET", "/orders/2", "").unwrap().status, 404);

    assert_eq!(shop.post_with_key("/orders/2", "e", "item=tea&quantity=1&card=slow").0, 202);
    wait_for_stock(&shop, 2);
    shop.kill(0);
    shop.start(0, store);
    restock_and_order(&shop);
    wait_for_status(&shop, "2", "timed_out");
    assert_eq!(listed(&shop, "?status=timed_out"), ["2"]);
    assert!(listed(&shop, "?status=charging").is_empty());
    wait_for_stock(&shop, 3);
}

fn stocked_shop() -> (TempDir, Cluster) {
    let directory = tempfile::tempdir().unwrap();
    let mut shop = Cluster::of("orders");
    shop.start(0, &file_url(&directory));
    assert_eq!(shop.post_with_key("/stock/tea", "a", "quantity=5&cents=250").0, 200);
    (directory, shop)
}

/// Places an order, and waits until it has a status.
fn place(shop: &Cluster, id: &str, item: &str, status: &str) {
    let cart = format!("item={item}&quantity=1&card=valid");
    assert_eq!(shop.post_with_key(&format!("/orders/{id}"), "place", &cart).0, 202);
    wait_for_status(shop, id, status);
}

fn listed(shop: &Cluster, query: &str) -> Vec<String> {
    attributes(&shop.page(0, &format!("/orders{query}")), "data-order")
}

fn wait_for_status(shop: &Cluster, id: &str, status: &str) {
    shop.stream(0, &format!("/live?order={id}")).until(|event| event["status"] == status);
}

fn wait_for_stock(shop: &Cluster, available: u64) {
    wait_for(&format!("a stock of {available}"), || {
        let shelf: Value = serde_json::from_str(&shop.page(0, "/stock/tea")).unwrap();
        (shelf["available"] == available).then_some(())
    });
}
