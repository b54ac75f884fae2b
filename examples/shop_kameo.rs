//! Exposes a kameo actor to other processes through tellwire's adapter.
//!
//! ```text
//! cargo run --features kameo --example shop_kameo
//! ```
//!
//! A client in a child process orders three items from the actor, and prints two prices and an
//! error. The client and the messages are in `common/shop.rs`.
#![expect(clippy::print_stdout, reason = "the example prints its results")]

#[path = "common/shop.rs"]
mod shop;

use std::error::Error;

use kameo::Actor;
use kameo::actor::{ActorRef, Spawn};
use kameo::error::Infallible;
use kameo::message::{Context, Message};
use tellwire::adapter;

use crate::shop::{Answer, Order, sell};

struct Till {
    orders: u32,
}

impl Actor for Till {
    type Args = Self;
    type Error = Infallible;

    async fn on_start(till: Self, _: ActorRef<Self>) -> Result<Self, Infallible> {
        Ok(till)
    }
}

impl Message<Order> for Till {
    type Reply = Answer;

    async fn handle(&mut self, order: Order, _: &mut Context<Self, Answer>) -> Answer {
        self.orders += 1;
        sell(self.orders, order)
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    shop::run(async |node| {
        let till = Till::spawn(Till { orders: 0 });
        adapter::kameo(&till).accept::<Order>().register(node, "/user/till")?;
        Ok(())
    })
    .await
}
