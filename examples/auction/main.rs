//! An auction service over HTTP, with a persistent entity for each item. A reminder closes the
//! auction, a task charges the winner, and a journal records the history. `docs/tutorial.md`
//! builds this program, runs it as a cluster of three processes, and kills them.
//!
//! ```text
//! export AUCTION_LISTEN=tcp://127.0.0.1:2551 AUCTION_SEEDS=tcp://127.0.0.1:2551
//! cargo run --features tutorial --example auction -- 127.0.0.1:8081 auctions.db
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

use crate::auction::{Auction, Charge, PaymentClient, by_deadline};

#[tokio::main]
async fn main() -> Result<ShutdownReport, BoxError> {
    tracing_subscriber::fmt::init();
    let mut arguments = std::env::args().skip(1);
    let http_address = arguments.next().ok_or("usage: auction HTTP_ADDRESS [FILE | URL]")?;
    let listener = TcpListener::bind(http_address).await?;
    let mut builder = Node::builder("Auction").from_env("AUCTION")?;
    let store = match arguments.next() {
        Some(url) if url.contains("://") => {
            let database = Store::connect(&url).await?;
            builder = builder.lease(database.leases());
            Some(database)
        }
        Some(file) => Some(Store::open(file)?),
        None => None,
    };

    let node = builder.start().await?;
    let mut journal = None;
    if let Some(store) = &store {
        let events = journal.insert(node.journal("auction-events", store)?);
        node.entities_of(|entity| Auction { item: entity.key })
            .persist_in(store)
            .emits(events)
            .readable()
            .index("deadline", by_deadline)
            .start()?;
        node.tasks_of(Charge { payments: PaymentClient }).persist_in(store).start()?;
    }

    tokio::spawn(axum::serve(listener, http::router(node.clone(), journal)).into_future());
    Ok(node.run_until_signal(Duration::from_secs(20)).await)
}
