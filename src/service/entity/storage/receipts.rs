//! The expiry of receipts.
//!
//! Expiry [ignores a forward step](crate::store::clock_steps) of the store's clock. Any host
//! deletes the receipts of all kinds, so a host that notices a step records it in the store, for
//! the hosts that start later and for the kinds with a shorter retention. The record is itself a
//! receipt, which expires like any other.
//!
//! One kind does the work for all kinds of its store, so the receipts of a kind that is no longer
//! hosted expire too.

use std::sync::Arc;
use std::time::Duration;

use super::request::{decode, encode};
use super::store_clock::StoreClock;
use super::upkeep;
use crate::node::clock::ticker::Ticker;
use crate::node::core::Core;
use crate::store::clock_steps::{ClockStep, StepGuard};
use crate::store::receipts::{MAX_EXPIRED, Receipt, ReceiptQuery};
use crate::store::{Outcome, Store, StoreError, WriteOp};

struct Expiry<'a> {
    store: &'a Store,
    clock: &'a StoreClock,
    ticker: Ticker,
    retention: Duration,
    guard: StepGuard,
}

/// Deletes the expired receipts of all kinds in a store. Never returns.
pub(crate) async fn expire(core: &Core, store: &Store, clock: &StoreClock, retention: Duration) {
    // Deletions begin some minutes after the first sample, so take that sample without delay.
    if store.capabilities().has_clock {
        clock.first_answer.cancelled().await;
    }
    let ticker = clock.ticker();
    let mut expiry = Expiry { store, clock, ticker, retention, guard: StepGuard::default() };
    loop {
        expiry.wait_for_round().await;
        if let Err(error) = Box::pin(expiry.run_round()).await {
            upkeep::report_failure(core, store, "expired receipts cannot be deleted", &error);
        }
    }
}

impl Expiry<'_> {
    /// Samples the clock until the next round is due, or until the clock has stepped.
    async fn wait_for_round(&mut self) {
        let interval = self.interval();
        let due = self.clock.instant() + interval;
        self.sample();
        let known = self.guard.step();
        while self.clock.instant() < due && self.guard.step() == known {
            self.ticker.sleep(interval.min(SAMPLE_INTERVAL)).await;
            self.sample();
        }
    }

    async fn run_round(&mut self) -> Result<(), StoreError> {
        let Some((uptime, time)) = self.sample() else { return Ok(()) };
        let may_delete = self.guard.is_settled(uptime, self.retention)
            && self.store.claim_expiry(time, self.interval() / 2);
        // In its first minutes, a host may have to learn of a step that preceded its start.
        let knows_steps = self.guard.is_settled(uptime, Duration::MAX);
        if !may_delete && knows_steps && self.guard.step().is_none() {
            return Ok(());
        }
        let stored = self.read_step().await?;
        let Some((uptime, time)) = self.sample() else { return Ok(()) };
        let applicable = stored.filter(|step| step.applies_at(time));
        if let Some(step) = applicable {
            self.guard.adopt(uptime, time, step);
        }
        let is_recorded = |own: &ClockStep| applicable.is_some_and(|step| step.covers(own));
        if let Some(step) = self.guard.step().filter(|own| !is_recorded(own)) {
            self.record_step(step, stored).await?;
        }
        if may_delete && self.guard.is_settled(uptime, self.retention) {
            let cutoff = self.guard.sample(uptime, time, self.hold());
            while self.delete_expired(cutoff).await? >= MAX_EXPIRED as u64 {
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    /// Returns the uptime and the time of a new sample, or `None` if the time is not known.
    fn sample(&mut self) -> Option<(Duration, u64)> {
        let (uptime, time) = self.clock.sample();
        let is_synchronized =
            self.clock.synchronized.initialized() || !self.store.capabilities().has_clock;
        // If the clocks disagree, either may be ahead.
        (is_synchronized && self.clock.skew().is_none()).then(|| {
            self.guard.sample(uptime, time, self.hold());
            (uptime, time)
        })
    }

    fn interval(&self) -> Duration {
        self.retention.clamp(MIN_INTERVAL, MAX_INTERVAL)
    }

    fn hold(&self) -> Duration {
        self.retention.max(MIN_HOLD)
    }

    async fn read_step(&self) -> Result<Option<ClockStep>, StoreError> {
        let name = || Arc::from(STEP_NAME);
        let query = ReceiptQuery { kind: name(), key: name(), ids: vec![name()] };
        let stored = self.store.receipts(query).await?.pop().flatten();
        Ok(stored.and_then(|(_, bytes)| decode(&bytes).ok()))
    }

    /// Replaces the `stored` step. If another host is faster, the next round compares again.
    async fn record_step(
        &self,
        step: ClockStep,
        stored: Option<ClockStep>,
    ) -> Result<(), StoreError> {
        if !self.store.session().may_have_expired_receipts(u64::MAX).await? {
            return Ok(());
        }
        let name = || Arc::from(STEP_NAME);
        if stored.is_some() {
            self.store.write(vec![WriteOp::DeleteReceipts { kind: name(), key: name() }]).await?;
        }
        let format = STEP_FORMAT.to_owned();
        let receipt = Receipt { id: name(), expires: step.until, format, reply: encode(&step) };
        let add = WriteOp::AddReceipt { kind: name(), key: name(), receipt };
        if self.store.write(vec![add]).await? != Outcome::Stale {
            let size = Duration::from_millis(step.size);
            tracing::info!(?size, "the clock has stepped forward; stored replies are kept longer");
        }
        Ok(())
    }

    async fn delete_expired(&self, now: u64) -> Result<u64, StoreError> {
        if !self.store.session().may_have_expired_receipts(now).await? {
            return Ok(0);
        }
        self.store.write_and_count(WriteOp::ExpireReceipts { now }).await
    }
}

/// The kind, the key and the ID of the receipt that records a step. No kind can have this name.
const STEP_NAME: &str = "/clock";
const STEP_FORMAT: &str = "bincode:tellwire.v1.ClockStep";
/// The shortest time for which a step is ignored. A receipt lasts until the timeout of its call,
/// which may exceed a short retention.
const MIN_HOLD: Duration = Duration::from_secs(24 * 3_600);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
const MIN_INTERVAL: Duration = Duration::from_secs(1);
const MAX_INTERVAL: Duration = Duration::from_secs(60);
