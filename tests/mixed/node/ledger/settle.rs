//! The limited task that settles a deposit.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use serde_json::{Value, json};
use tellwire::BoxError;
use tellwire::entity::{EntityId, Limit, Task};
use tellwire::node::Context;
use tokio::sync::{Mutex, watch};

use super::{Deposit, Settlement, release};

pub(super) struct Settle(pub(super) Arc<Attempts>);

/// Holds up and counts the attempts on this host.
#[derive(Default)]
pub(super) struct Attempts {
    /// The highest gate that is open.
    gate: watch::Sender<u8>,
    /// Each running attempt holds a clone of its tenant's entry.
    running: Mutex<BTreeMap<String, Arc<()>>>,
    /// The largest number of attempts that one tenant has had at once.
    peak: AtomicUsize,
}

impl Task for Settle {
    const KIND: &'static str = "settle";
    type Input = Deposit;
    type Output = Settlement;
    type Error = BoxError;

    fn limit(deposit: &Deposit, _: &EntityId) -> Option<Limit> {
        Some(Limit::per(&deposit.tenant).concurrency(2).rate(100, Duration::from_secs(1)))
    }

    async fn run(
        &self,
        deposit: Deposit,
        _: u128,
        _: &mut Context,
    ) -> Result<Settlement, BoxError> {
        let _running = self.0.enter(deposit.tenant).await;
        self.0.gate.subscribe().wait_for(|open| *open >= deposit.gate).await?;
        Ok(Settlement { amount: deposit.amount, worker: release::NAME.to_owned() })
    }
}

impl Attempts {
    pub(super) fn open(&self, gate: u8) {
        self.gate.send_replace(gate);
    }

    /// Returns the number of a tenant's running attempts, and the peak of all tenants.
    pub(super) async fn describe(&self, tenant: &str) -> Value {
        let running = self.running.lock().await.get(tenant).map_or(0, count_clones);
        json!({ "running": running, "peak": self.peak.load(Ordering::Relaxed) })
    }

    /// Counts an attempt until the result is dropped.
    async fn enter(&self, tenant: String) -> Arc<()> {
        let mut running = self.running.lock().await;
        let attempt = Arc::clone(running.entry(tenant).or_default());
        self.peak.fetch_max(count_clones(&attempt), Ordering::Relaxed);
        attempt
    }
}

fn count_clones(entry: &Arc<()>) -> usize {
    Arc::strong_count(entry) - 1
}
