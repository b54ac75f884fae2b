//! Exposes an actix actor to other processes through tellwire's adapter.
//!
//! ```text
//! cargo run --features actix --example shop_actix
//! ```
//!
//! A client in a child process orders three items from the actor, and prints two prices and an
//! error. The client and the messages are in `common/shop.rs`.
#![expect(clippy::print_stdout, reason = "the example prints its results")]

#[path = "common/shop.rs"]
mod shop;

use std::error::Error;

use actix::{Actor, Context, Handler, System};
use tellwire::adapter;

use crate::shop::{Answer, Order, sell};

struct Till {
    orders: u32,
}

impl Actor for Till {
    type Context = Context<Self>;
}

impl Handler<Order> for Till {
    type Result = Answer;

    fn handle(&mut self, order: Order, _: &mut Context<Self>) -> Answer {
        self.orders += 1;
        sell(self.orders, order)
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    System::new().block_on(shop::run(async |node| {
        let till = Till { orders: 0 }.start();
        adapter::actix(&till).accept::<Order>().register(node, "/user/till")?;
        Ok(())
    }))
}
