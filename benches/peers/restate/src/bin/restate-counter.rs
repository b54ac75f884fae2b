//! The counter as a Restate virtual object.
//!
//! The arguments are the address of the SDK's endpoint and the progress address.

#![allow(missing_docs, reason = "the SDK's macro generates an undocumented method")]

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use restate_sdk::prelude::*;
use tellwire_peers_restate::progress;

/// One total per key, with the same operations as the entity in `counter.rs`.
struct Counter;

#[object]
impl Counter {
    #[handler]
    async fn read(&self, ctx: SharedObjectContext<'_>, _unused: i64) -> Result<i64, TerminalError> {
        Ok(ctx.get::<i64>("total").await?.unwrap_or(0))
    }

    #[handler]
    async fn add(&self, ctx: ObjectContext<'_>, amount: i64) -> Result<i64, TerminalError> {
        change(&ctx, amount).await
    }

    #[handler]
    async fn transfer(&self, ctx: ObjectContext<'_>, amount: i64) -> Result<i64, TerminalError> {
        let total = change(&ctx, -amount).await?;
        ctx.object_client::<CounterClient>(format!("to-{}", ctx.key())).add(amount).send();
        Ok(total)
    }

    #[handler]
    async fn remind(&self, ctx: ObjectContext<'_>, due: u64) -> Result<i64, TerminalError> {
        let total = change(&ctx, 1).await?;
        let delay = (UNIX_EPOCH + Duration::from_millis(due)).duration_since(SystemTime::now());
        ctx.object_client::<CounterClient>(ctx.key()).fire().send_after(delay.unwrap_or_default());
        Ok(total)
    }

    #[handler]
    async fn fire(&self, ctx: ObjectContext<'_>) -> Result<i64, TerminalError> {
        let total = change(&ctx, 1).await?;
        progress::record();
        Ok(total)
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let args: Vec<String> = std::env::args().collect();
    let [_, address, progress_address] = &args[..] else {
        anyhow::bail!("usage: restate-counter SDK_ADDRESS PROGRESS_ADDRESS");
    };
    progress::serve(progress_address)?;
    let endpoint = Endpoint::builder().bind(Counter).build();
    HttpServer::new(endpoint).listen_and_serve(address.parse()?).await;
    Ok(())
}

/// Adds `amount` to the stored total, and returns the new total.
async fn change(ctx: &ObjectContext<'_>, amount: i64) -> Result<i64, TerminalError> {
    let total = ctx.get::<i64>("total").await?.unwrap_or(0) + amount;
    ctx.set("total", total);
    Ok(total)
}
