//! An auction service over HTTP, with a persistent entity for each item. A reminder closes the
//! auction, a task charges the winner, and a journal records the history. `docs/tutorial.md`
//! builds this program, runs it as a cluster of three processes, and kills them.
//!
//! ```text
//! cargo run --features tutorial --example auction -- 127.0.0.1:8081 file:auctions.db
//! curl -X PUT 127.0.0.1:8081/auctions/lamp -d seconds=30
//! curl 127.0.0.1:8081/auctions/lamp -d bidder=ada -d amount=100
//! curl 127.0.0.1:8081/auctions
//! curl -N 127.0.0.1:8081/auctions/lamp/live
//! ```

mod auction;
mod http;

use std::time::Duration;

use tellwire::prelude::*;
use tokio::net::TcpListener;

use crate::auction::{Auction, BIDS, Charge, PaymentClient, by_deadline};

#[tokio::main]
async fn main() -> Result<ShutdownReport, BoxError> {
    tracing_subscriber::fmt::init();
    let arguments: Vec<_> = std::env::args().collect();
    let [_, http_address, url] = &arguments[..] else {
        return Err("usage: auction HTTP_ADDRESS DATABASE_URL".into());
    };
    let listener = TcpListener::bind(http_address).await?;

    let node = Node::builder("Auction").database(url).from_env("AUCTION")?.start().await?;
    let store = node.store()?;
    let journal = node.journal("auction-events", &store)?;
    node.entities_of(|entity| Auction { item: entity.key })
        .persist_in(&store)
        .collection(BIDS)
        .emits(&journal)
        .readable()
        .index("deadline", by_deadline)
        .start()?;
    node.tasks_of(Charge { payments: PaymentClient }).persist_in(&store).start()?;

    tokio::spawn(axum::serve(listener, http::router(node.clone(), journal)).into_future());
    Ok(node.run_until_signal(Duration::from_secs(20)).await)
}
