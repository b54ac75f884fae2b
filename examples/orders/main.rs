//! An order service over HTTP. Clients retry safely with an `Idempotency-Key`, and each order is a
//! saga that reserves stock, charges a card, and undoes both steps after a timeout.
//! `docs/guides/tasks.md` and `docs/guides/reading.md` explain the parts.
//!
//! ```text
//! cargo run --features tutorial --example orders -- 127.0.0.1:8081 file:orders.db
//! curl 127.0.0.1:8081/stock/tea -H 'Idempotency-Key: a' -d 'quantity=5&cents=250'
//! curl 127.0.0.1:8081/orders/1 -H 'Idempotency-Key: b' -d 'item=tea&quantity=2&card=valid'
//! curl 127.0.0.1:8081/orders/1
//! curl -N '127.0.0.1:8081/live?order=1'
//! ```
//!
//! Open <http://127.0.0.1:8081/orders> for a list with live statuses.
//! Also try the cards `declined` and `slow`, and a PostgreSQL URL instead of the file.

mod http;
mod page;
mod provider;
mod shop;

use std::time::Duration;

use tellwire::prelude::*;
use tokio::net::TcpListener;

use crate::provider::Provider;

#[tokio::main]
async fn main() -> Result<ShutdownReport, BoxError> {
    tracing_subscriber::fmt::init();
    let arguments: Vec<_> = std::env::args().collect();
    let [_, http_address, url] = &arguments[..] else {
        return Err("usage: orders HTTP_ADDRESS DATABASE_URL".into());
    };
    let listener = TcpListener::bind(http_address).await?;
    let node = Node::builder("Orders").database(url).from_env("ORDERS")?.start().await?;
    shop::start(&node, &node.store()?, Provider::default().into())?;
    // The shutdown does not wait for the server, because a browser keeps its event stream open.
    tokio::spawn(axum::serve(listener, http::router(node.clone())).into_future());
    Ok(node.run_until_signal(Duration::from_secs(20)).await)
}
