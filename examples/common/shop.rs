//! Shared code of the adapter examples: a client process sends orders to a till (cash register),
//! which is an actor of another framework.

use std::error::Error;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tellwire::prelude::*;
use tokio::process::Command;

/// An order for an item, by name.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "actix", derive(actix::Message), rtype(result = "Answer"))]
pub(crate) struct Order(pub(crate) String);

/// The price of the item, or an error message.
pub(crate) type Answer = Result<u32, String>;

remote_messages! {
    table SHOP, codec = Bincode;
    "shop.v1.Order" => Order,
}

/// Handles an order. `number` is the order's sequence number, used in the error message.
pub(crate) fn sell(number: u32, Order(item): Order) -> Answer {
    match item.as_str() {
        "tea" => Ok(250),
        "cup" => Ok(900),
        _ => Err(format!("order {number}: there is no {item}")),
    }
}

/// Runs the example. The parent process calls `register` to register the till at `/user/till`, then
/// starts a child process. In the child process, this function runs the client instead.
pub(crate) async fn run(
    register: impl AsyncFnOnce(&Node) -> Result<(), Box<dyn Error>>,
) -> Result<(), Box<dyn Error>> {
    if let Some(till) = std::env::args().nth(1) {
        return buy(&till).await;
    }
    let node = Node::builder("Shop").listen("tcp://127.0.0.1:0").start().await?;
    register(&node).await?;
    let till = node.path("/user/till")?.to_string();
    let customer = Command::new(std::env::current_exe()?).arg(till).status().await?;
    node.shutdown(Duration::from_secs(5)).await;
    if customer.success() { Ok(()) } else { Err("the client process failed".into()) }
}

async fn buy(till: &str) -> Result<(), Box<dyn Error>> {
    let node = Node::builder("Shop").client().start().await?;
    let till = node.resolve(till)?;
    for item in ["tea", "cup", "horse"] {
        let answer: Answer = till.ask(&Order(item.to_owned()), Duration::from_secs(5)).await?;
        println!("{item}: {answer:?}");
    }
    node.shutdown(Duration::from_secs(5)).await;
    Ok(())
}
