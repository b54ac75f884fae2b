//! Follower leases: select the node that delivers to a follower. With a shared store, several nodes
//! may call [`follow`](super::Journal::follow) for the same follower, and only the lease holder
//! delivers.
//!
//! ```text
//! node 1: holds the lease ─▶ delivers ─▶ crashes
//! node 2: tries every second ──────────────┴─ up to 16 s ─▶ holds the lease ─▶ resumes delivery
//! ```

use std::fmt::Display;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::sleep;

use super::receive::JournalReceiver;
use super::records::lost_record_message;
use super::source::{Scheduler, Source};
use super::status::DeliveryStatus;
use crate::lease::{Held, Holder};
use crate::membership::Phase;
use crate::node::core::Core;
use crate::store::{Backend, RecordStamp, Store, StoreError, WriteOp, removal_marker};

/// This node's candidacy for the lease of one follower.
pub(super) struct FollowerLease {
    core: Arc<Core>,
    store: Store,
    journal: Arc<str>,
    follower: Arc<str>,
    holder: Holder,
    last_confirmed: Arc<Mutex<RecordStamp>>,
    /// The registration in flight, which the store carries out even if its future is dropped.
    registration: tokio::sync::Mutex<Option<Registration>>,
}

type Registration = Pin<Box<dyn Future<Output = Result<u64, StoreError>> + Send>>;

impl FollowerLease {
    /// Creates the candidacy, or returns `None` if the store is not shared and no lease is needed.
    pub(super) fn new(source: &Source) -> Option<Self> {
        let lease = Arc::new(source.store.capabilities().is_shared.then(|| source.store.leases())?);
        let Source { core, store, journal, follower, .. } = source;
        let name = format!("follow/{journal}/{follower}");
        let holder = Holder::new(core.lease_client(lease), name, &core.address().to_string());
        let core = Arc::clone(core);
        let store = store.clone();
        let journal = Arc::clone(journal);
        let follower = Arc::clone(follower);
        let last_confirmed = Arc::clone(&source.last_confirmed);
        let registration = tokio::sync::Mutex::default();
        Some(Self { core, store, journal, follower, holder, last_confirmed, registration })
    }

    /// Runs `scheduler` whenever this node holds the lease, until the scheduler ends or the
    /// follower is forgotten.
    pub(super) async fn run(&self, source: &mut Source, scheduler: &mut impl Scheduler) {
        source.enter_standby(None);
        let mut known_removal = loop {
            match self.last_removal().await {
                Ok(time) => break time,
                Err(error) => source.enter_standby(Some(error.to_string())),
            }
            sleep(POLL_INTERVAL).await;
        };
        loop {
            source.enter_standby(None);
            let describe =
                |error: &dyn Display| format!("failed to request the follower's lease: {error}");
            let held = self
                .holder
                .acquire(|error| source.enter_standby(error.map(|error| describe(&error))))
                .await;
            match self.register_unless_removed(&mut known_removal).await {
                Ok(Some(number)) => source.restart_after(number),
                Ok(None) => {
                    let (journal, follower) = (&*self.journal, &*self.follower);
                    tracing::info!(journal, follower, "follower was removed; delivery ends");
                    return;
                }
                Err(error) => {
                    source.enter_standby(Some(error.to_string()));
                    sleep(POLL_INTERVAL).await;
                    continue;
                }
            }
            let status = Arc::clone(&source.status);
            tokio::select! { biased;
                () = self.holder.renew_until_lost(held) => continue,
                () = self.wait_until_unregistered() => {
                    if self.was_forgotten(held).await {
                        return;
                    }
                    continue;
                }
                () = self.wait_until_stranded(&status) => {}
                // Last, so that a busy scheduler cannot starve the renewal.
                () = scheduler.run(source) => return,
            }
            source.save_all().await;
            self.release().await;
            sleep(YIELD_DELAY).await;
        }
    }

    /// Waits until this node is outside its cluster and has reached no receiver for two consecutive
    /// polls.
    ///
    /// Such a node has left, or is partitioned from everything except the store. The remaining
    /// members may still be able to reach the follower.
    async fn wait_until_stranded(&self, status: &DeliveryStatus) {
        let receiver: Option<Arc<JournalReceiver>> = self.core.slots.get();
        let is_outside_cluster = |receiver: &Arc<JournalReceiver>| {
            matches!(receiver.cluster.phase(), Phase::Stopped(_) | Phase::Joining)
        };
        let mut stranded_polls = 0;
        while stranded_polls < 2 {
            sleep(POLL_INTERVAL).await;
            let is_stranded = status.is_unreachable.load(Ordering::Relaxed)
                && receiver.as_ref().is_some_and(is_outside_cluster);
            stranded_polls = if is_stranded { stranded_polls + 1 } else { 0 };
        }
    }

    /// Waits for a registration that the follower's stop has interrupted. The registration could
    /// otherwise overtake the follower's removal, and retain the journal's records for good.
    pub(super) async fn finish_registration(&self) {
        let registration = self.registration.lock().await.take();
        if let Some(registration) = registration {
            drop(self.core.tasks.closing.run_until_cancelled(registration).await);
        }
    }

    pub(super) async fn release(&self) {
        drop(self.holder.release().await);
    }

    /// Returns whether the follower's offset is missing because a node has removed it. A
    /// restore that loses the registration also loses the lease, which was acquired just before.
    async fn was_forgotten(&self, held: Held) -> bool {
        if self.core.tasks.cancel.is_cancelled() {
            return true;
        }
        let renewed = loop {
            match self.holder.try_acquire().await {
                Ok(renewed) => break renewed,
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        };
        let was_forgotten = renewed.is_some_and(|renewed| renewed.token == held.token);
        let (journal, follower) = (&*self.journal, &*self.follower);
        if was_forgotten {
            tracing::info!(journal, follower, "follower was removed; delivery ends");
        } else {
            tracing::warn!(
                journal,
                follower,
                "the database has lost a follower; registering it again"
            );
        }
        was_forgotten
    }

    /// Waits until the follower's offset is missing from the store, and meanwhile keeps the stored
    /// offset current.
    async fn wait_until_unregistered(&self) {
        loop {
            sleep(POLL_INTERVAL).await;
            let store = self.store.clone();
            let journal = Arc::clone(&self.journal);
            let follower = Arc::clone(&self.follower);
            let read = move || store.backend().read_confirmed(&journal, &follower);
            match self.store.run_blocking(&self.core, read).await {
                // Without a result, the node is stopping.
                None | Some(Ok(None)) => return,
                Some(Ok(Some(stored))) => self.advance_offset(stored),
                Some(Err(_)) => {}
            }
        }
    }

    /// Writes the offset if the `stored` one is behind, because a failover may have lost the last
    /// write. Only the timestamp tells the store whether the record itself has survived.
    fn advance_offset(&self, stored: u64) {
        let RecordStamp { time, number } = *self.last_confirmed.lock();
        if stored < number && time != 0 {
            let journal = Arc::clone(&self.journal);
            let follower = Arc::clone(&self.follower);
            self.store.try_write(WriteOp::Confirm { journal, follower, number, time });
        }
    }

    /// Like [`register`](Self::register), but returns `None` if a node has removed the follower
    /// after the removal at `known_removal`, and no node has started the follower again.
    async fn register_unless_removed(
        &self,
        known_removal: &mut u64,
    ) -> Result<Option<u64>, StoreError> {
        let removal = self.last_removal().await?;
        if removal > *known_removal {
            let stored = self.read(|tables, journal, name| tables.read_confirmed(journal, name));
            if stored.await?.is_none() {
                return Ok(None);
            }
        }
        *known_removal = removal;
        let number = self.register().await?;
        if self.last_removal().await? <= removal {
            return Ok(Some(number));
        }
        // The registration may have undone the removal. No other node registers without the lease.
        let journal = Arc::clone(&self.journal);
        let follower = Arc::clone(&self.follower);
        self.store.write(vec![WriteOp::Forget { journal, follower }]).await?;
        Ok(None)
    }

    /// Returns the time at which the follower was last removed, or 0.
    async fn last_removal(&self) -> Result<u64, StoreError> {
        let marker = self.read(|tables, journal, follower| {
            tables.receiver_progress(journal, &removal_marker(follower))
        });
        Ok(marker.await?.last)
    }

    async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&dyn Backend, &str, &str) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let store = self.store.clone();
        let journal = Arc::clone(&self.journal);
        let follower = Arc::clone(&self.follower);
        let read = move || read(store.backend(), &journal, &follower);
        let result = self.store.run_blocking(&self.core, read).await;
        result.unwrap_or_else(|| Err(self.store.backend().store_error("this node has stopped")))
    }

    /// Stores the follower if it is new, and returns the last record that it has confirmed.
    async fn register(&self) -> Result<u64, StoreError> {
        let journal = Arc::clone(&self.journal);
        let follower = Arc::clone(&self.follower);
        let store = self.store.clone();
        let write = async move {
            store.write_and_count(WriteOp::RegisterFollower { journal, follower }).await
        };
        let mut in_flight = self.registration.lock().await;
        let result = in_flight.insert(Box::pin(write)).await;
        *in_flight = None;
        result
    }
}

impl Source {
    /// Rewinds the follower to the last record that survived a failover, and returns the error to
    /// report. `lost_record` is the record after which the read started.
    pub(super) async fn rewind_after_failover(&mut self, lost_record: RecordStamp) -> StoreError {
        let read = self.query(move |tables, journal, follower| {
            let last_surviving = tables.last_surviving(journal, lost_record)?;
            Ok((last_surviving, tables.read_confirmed(journal, follower)?))
        });
        let (last_surviving, confirmed) = match read.await {
            Some(Ok((last_surviving, confirmed))) => (last_surviving, confirmed.unwrap_or(0)),
            Some(Err(error)) => return error,
            None => return self.store.backend().store_error("the store is closed"),
        };
        // Any stored progress beyond `last_surviving` refers to lost records, whose numbers may
        // have been reused.
        let names = || (Arc::clone(&self.journal), Arc::clone(&self.follower));
        let (journal, receiver) = names();
        let mut ops = vec![WriteOp::SaveProgress { journal, receiver, progress: None, time: 0 }];
        if confirmed > last_surviving {
            let (journal, follower) = names();
            ops.push(WriteOp::Rewind { journal, follower, number: last_surviving });
        }
        if let Err(error) = self.store.write(ops).await {
            return error;
        }
        self.restart_after(last_surviving.min(confirmed));
        let number = lost_record.number;
        let last_surviving = last_surviving.min(confirmed);
        tracing::warn!(
            journal = &*self.journal,
            follower = &*self.follower,
            number,
            last_surviving,
            "record was lost in a database failover; rewinding the follower to the last surviving \
             record"
        );
        self.store.backend().store_error(&lost_record_message(number))
    }
}

/// How long a stranded node waits after releasing the lease, so that another node can acquire it.
/// Other nodes try once per second.
const YIELD_DELAY: Duration = Duration::from_secs(3);
/// The interval between checks that the follower still exists and is reachable. Also the retry
/// delay after a store error.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
