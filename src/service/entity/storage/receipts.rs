//! The expiry of receipts.

use std::time::Duration;

use tokio::time::sleep;

use super::store_clock::StoreClock;
use crate::node::core::Core;
use crate::store::receipts::MAX_EXPIRED;
use crate::store::{Outcome, Store, StoreError, WriteOp};

/// Deletes the expired receipts of all kinds in a store. Never returns.
pub(crate) async fn expire(core: &Core, store: &Store, clock: &StoreClock, retention: Duration) {
    loop {
        sleep(retention.clamp(MIN_INTERVAL, MAX_INTERVAL)).await;
        // If the clocks disagree, either may be ahead.
        while clock.skew().is_none() {
            match delete_expired(core, store, clock.now()).await {
                Ok(count) if count < MAX_EXPIRED as u64 => break,
                Ok(_) => tokio::task::yield_now().await,
                // The store reports its own problems.
                Err(error) => {
                    tracing::debug!(%error, "failed to delete expired receipts");
                    break;
                }
            }
        }
    }
}

async fn delete_expired(core: &Core, store: &Store, now: u64) -> Result<u64, StoreError> {
    if let Some(shared) = store.backend().shared() {
        return shared.expire_receipts(now).await;
    }
    // A write would wake an idle disk, and raise the format of a file without receipts.
    if !store.read_local(core, move |tables| tables.has_expired_receipts(now)).await? {
        return Ok(0);
    }
    let outcome = store.write(vec![WriteOp::ExpireReceipts { now }]).await?;
    Ok(if let Outcome::Written(count) = outcome { count } else { 0 })
}

const MIN_INTERVAL: Duration = Duration::from_secs(1);
const MAX_INTERVAL: Duration = Duration::from_secs(60);
