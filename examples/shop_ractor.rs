//! Exposes a ractor actor to other processes through tellwire's adapter.
//!
//! ```text
//! cargo run --features ractor --example shop_ractor
//! ```
//!
//! A client in a child process orders three items from the actor, and prints two prices and an
//! error. The client and the messages are in `common/shop.rs`.
#![expect(clippy::print_stdout, reason = "the example prints its results")]

#[path = "common/shop.rs"]
mod shop;

use std::error::Error;

use ractor::{Actor, ActorProcessingErr, ActorRef, RpcReplyPort};
use tellwire::adapter;

use crate::shop::{Answer, Order, sell};

struct Till;

enum TillMsg {
    Order(Order, RpcReplyPort<Answer>),
}

impl Actor for Till {
    type Msg = TillMsg;
    /// The number of orders received.
    type State = u32;
    type Arguments = ();

    async fn pre_start(&self, _: ActorRef<TillMsg>, (): ()) -> Result<u32, ActorProcessingErr> {
        Ok(0)
    }

    async fn handle(
        &self,
        _: ActorRef<TillMsg>,
        TillMsg::Order(order, customer): TillMsg,
        orders: &mut u32,
    ) -> Result<(), ActorProcessingErr> {
        *orders += 1;
        Ok(customer.send(sell(*orders, order))?)
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    shop::run(async |node| {
        let (till, _) = Actor::spawn(None, Till, ()).await?;
        adapter::ractor(&till).answer(TillMsg::Order).register(node, "/user/till")?;
        Ok(())
    })
    .await
}
