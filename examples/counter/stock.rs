//! The stock of "Remote actors in five minutes": an actor with three messages, which restarts after
//! a panic, and its caller.
//!
//! ```text
//! cargo run --example counter_stock -- 127.0.0.1:2553
//! cargo run --example counter_stock -- tcp://Shop@127.0.0.1:2553/user/stock
//! ```
#![expect(clippy::print_stdout, reason = "the example prints its results")]

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tellwire::prelude::*;

#[derive(Serialize, Deserialize)]
struct Add(u32);
#[derive(Serialize, Deserialize)]
struct Take(u32);
#[derive(Serialize, Deserialize)]
struct Reset;
#[derive(Debug, Serialize, Deserialize)]
struct SoldOut;

impl std::error::Error for SoldOut {}
impl fmt::Display for SoldOut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("sold out")
    }
}

remote_messages! {
    table STOCK, codec = Bincode;
    "stock.v1.Add" => Add,
    "stock.v1.Take" => Take,
    "stock.v1.Reset" => Reset,
    "stock.v1.SoldOut" => SoldOut,
}

protocol! {
    Stock, trait StockActor {
        add: Add => u32,             // replies with a u32
        take: Take => u32 | SoldOut, // replies with a u32, or refuses
        reset: Reset,                // a tell, without a reply
    }
}

struct Shelf(u32);

impl StockActor for Shelf {
    async fn add(&mut self, Add(count): Add, _: &mut Context) -> Result<u32, BoxError> {
        self.0 = self.0.checked_add(count).expect("the count has overflowed");
        Ok(self.0)
    }

    async fn take(&mut self, Take(count): Take, _: &mut Context) -> Result<u32, BoxError> {
        self.0 = self.0.checked_sub(count).ok_or(SoldOut)?;
        Ok(self.0)
    }

    async fn reset(&mut self, _: Reset, _: &mut Context) -> Result<(), BoxError> {
        self.0 = 0;
        Ok(())
    }
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let argument = std::env::args().nth(1).ok_or("pass an address, or the stock's path")?;
    if argument.contains("/user/") { call(&argument).await } else { serve(&argument).await }
}

async fn serve(address: &str) -> Result<(), BoxError> {
    let node = Node::builder("Shop").listen(address).start().await?;
    let stock = node.serve(Stock, "/user/stock", || Shelf(0)).spawn()?;
    println!("Waiting at {}", stock.path());
    node.run_until_signal(Duration::from_secs(30)).await;
    Ok(())
}

async fn call(path: &str) -> Result<(), BoxError> {
    let node = Node::builder("Shop").client().start().await?;
    let stock = node.resolve_typed::<Stock>(path)?;
    let timeout = Duration::from_secs(5);
    stock.tell(&Reset)?;
    println!("Add 5: {}", stock.ask(&Add(5), timeout).await?);
    println!("Take 9: {:?}", stock.ask(&Take(9), timeout).await?);
    if let Err(error) = stock.ask(&Add(u32::MAX), timeout).await {
        println!("Add too many: {error}");
    }
    println!("Add 1: {}", stock.ask(&Add(1), timeout).await?);
    node.shutdown(timeout).await;
    Ok(())
}
