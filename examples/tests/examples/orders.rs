//! End-to-end test of the `orders` example, over HTTP.

use serde_json::{Value, json};
use tellwire::testkit::Postgres;

use crate::tutorial::{Cluster, wait_for};

#[test]
fn file_backed_orders_take_effect_once_across_restart() {
    let directory = tempfile::tempdir().unwrap();
    check_orders(directory.path().join("orders.db").to_str().unwrap());
}

#[test]
fn postgres_backed_orders_take_effect_once_across_restart() {
    let Some(server) = Postgres::start().unwrap() else { return };
    check_orders(&server.database().unwrap());
}

fn check_orders(store: &str) {
    let mut shop = Cluster::of("orders");
    shop.start(0, Some(store));
    let cart = "item=tea&quantity=2&card=valid";
    let restock_and_order = |shop: &Cluster| {
        let delivery = shop.post_with_key("/stock/tea", "a", "quantity=5&cents=250");
        assert_eq!(delivery, (200, json!({ "available": 5, "cents": 250 })));
        let order = shop.post_with_key("/orders/1", "b", cart);
        assert_eq!(order, (202, json!({ "status": "reserving" })));
    };
    restock_and_order(&shop);
    wait_for_field(&shop, "/orders/1", "status", json!("paid"));
    restock_and_order(&shop);

    assert_eq!(shop.post_with_key("/orders/1", "c", cart).0, 409);
    assert_eq!(shop.post_with_key("/orders/2", "d", "item=&quantity=1&card=valid").0, 422);
    assert_eq!(shop.post_with_key("/orders/2", &"x".repeat(256), cart).0, 400);
    assert_eq!(shop.request(0, "POST", "/orders/2", cart).unwrap().status, 400);
    assert_eq!(shop.request(0, "GET", "/orders/2", "").unwrap().status, 404);

    assert_eq!(shop.post_with_key("/orders/2", "e", "item=tea&quantity=1&card=slow").0, 202);
    wait_for_field(&shop, "/stock/tea", "available", json!(2));
    shop.kill(0);
    shop.start(0, Some(store));
    restock_and_order(&shop);
    wait_for_field(&shop, "/orders/2", "status", json!("timed_out"));
    wait_for_field(&shop, "/stock/tea", "available", json!(3));
}

fn wait_for_field(shop: &Cluster, path: &str, field: &str, expected: Value) {
    wait_for(&format!("{path} to have the {field} {expected}"), || {
        let body = shop.request(0, "GET", path, "").ok()?.body;
        (serde_json::from_str::<Value>(&body).ok()?[field] == expected).then_some(())
    });
}
