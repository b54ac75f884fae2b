//! A stand-in for a flaky payment provider. The ledger is in memory, so each process has its own.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;
use tokio::time::sleep;

#[derive(Default)]
pub(crate) struct Provider {
    /// The cents collected under each idempotency key, or `None` if declined or voided.
    pub(crate) ledger: Mutex<BTreeMap<u128, Option<u64>>>,
    responses: AtomicU64,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Payment {
    pub(crate) card: Card,
    pub(crate) cents: u64,
}

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Card {
    Valid,
    Declined,
    /// The card is charged immediately, but the response takes a minute.
    Slow,
}

impl Provider {
    /// Charges at most once per idempotency key, and returns whether the payment was accepted.
    pub(crate) async fn charge(&self, payment: Payment, key: u128) -> io::Result<bool> {
        let cents = (payment.card != Card::Declined).then_some(payment.cents);
        let is_accepted = self.ledger.lock().await.entry(key).or_insert(cents).is_some();
        if payment.card == Card::Slow {
            sleep(Duration::from_secs(60)).await;
        }
        self.respond(is_accepted).await
    }

    /// Reverses a charge. The key stays blocked, because the charge may still be in transit.
    pub(crate) async fn void(&self, key: u128) -> io::Result<()> {
        self.ledger.lock().await.insert(key, None);
        self.respond(()).await
    }

    /// Loses every third response, after the call has taken effect.
    async fn respond<T>(&self, response: T) -> io::Result<T> {
        sleep(Duration::from_millis(200)).await;
        let is_lost = self.responses.fetch_add(1, Ordering::Relaxed) % 3 == 0;
        if is_lost { Err(io::ErrorKind::ConnectionReset.into()) } else { Ok(response) }
    }
}
