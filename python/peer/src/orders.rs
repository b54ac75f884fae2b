//! The Rust twin of `tests/programs/orders.py`: an order that is paid through a task.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tellwire::entity::{Query, Task};
use tellwire::prelude::*;
use tellwire_json::Json;
use tellwire_messagepack::MessagePack;

#[derive(Default, Serialize, Deserialize)]
struct OrderState {
    status: String,
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "type")]
enum Command {
    Pay { cents: i64 },
    Charged {},
}

#[derive(Serialize, Deserialize)]
struct Payment {
    cents: i64,
}

remote_messages! {
    table ORDERS, codecs = [MessagePack, Json];
    "orders.v1.Order" => OrderState,
    "orders.v1.Command" => Command,
    "orders.v1.Payment" => Payment,
}

struct Charge;

impl Task for Charge {
    const KIND: &'static str = "charge";
    type Input = Payment;
    type Output = Result<Payment, String>;
    type Error = &'static str;

    async fn run(
        &self,
        payment: Payment,
        _: u128,
        _: &mut Context,
    ) -> Result<Self::Output, Self::Error> {
        match payment.cents {
            0 => Err("the provider is down"),
            1_000.. => Ok(Err("declined".to_owned())),
            _ => Ok(Ok(payment)),
        }
    }
}

struct Order;

impl PersistentEntity for Order {
    const KIND: &'static str = "order";
    type State = OrderState;
    type Message = Command;
    type Reply = Result<(), String>;
    type Error = BoxError;

    async fn handle(
        &mut self,
        order: &mut OrderState,
        command: Command,
        cx: &mut Context,
    ) -> Result<Self::Reply, BoxError> {
        order.status = match command {
            Command::Pay { .. } if !order.status.is_empty() => {
                return Ok(Err("already paid".to_owned()));
            }
            Command::Pay { cents } => {
                cx.start_task::<Charge>(&Payment { cents }, &Command::Charged {})?;
                "charging".to_owned()
            }
            Command::Charged {} => match cx.outcome::<Result<Payment, String>>()? {
                Ok(Ok(payment)) => format!("paid {}", payment.cents),
                Ok(Err(reason)) => reason,
                Err(gave_up) => format!("review {}", gave_up.attempts),
            },
        };
        Ok(Ok(()))
    }
}

pub(crate) async fn run(role: &str, url: &str, seed: &str) -> Result<(), super::Error> {
    let builder = Node::builder("Orders").codecs(ORDERS).seeds([seed]);
    if role == "client" {
        return call(builder.client().start().await?).await;
    }
    let store = Store::connect(url).await?;
    let node = builder.listen("tcp://127.0.0.1:0").start().await?;
    if role == "charge" {
        node.tasks_of(Charge).persist_in(&store).max_attempts(2).start()?;
    } else {
        let orders = node.entities_of(|_| Order).persist_in(&store).readable();
        orders.index("status", |order: &OrderState| [order.status.clone()]).start()?;
    }
    std::future::pending().await
}

async fn call(node: Node) -> Result<(), super::Error> {
    let wait = Duration::from_secs(60);
    let order = node.entity_of::<Order>("rust");
    for id in ["first", "first", "second"] {
        println!("{:?}", order.ask_once(id, &Command::Pay { cents: 7 }, wait).await?);
    }
    println!(
        "{}",
        order.observe(wait).await?.until(|order| order.status != "charging").await?.status
    );
    for found in node.find::<Order>(Query::index("status").prefix("paid"), wait).await?.entries {
        println!("{} {}", found.key, found.state?.status);
    }
    Ok(())
}
