//! The sending side of journal delivery: reads records for a follower's task, and tracks and
//! persists the consumer offset.
//!
//! A graceful shutdown waits for the records in flight and for the final write of the offset:
//!
//! ```text
//! shutdown begins ─▶ no new batches ─▶ batches in flight end ─▶ offset written ─▶ node stops
//! ```

mod parked;
mod stalls;

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::task_tracker::TaskTrackerToken;

use self::parked::ParkedRetries;
use super::follow::{FollowError, Follower};
use super::lease::FollowerLease;
use super::missed::MissedRecords;
use super::naming::{Adoption, Naming};
use super::pdu::{Batch, Bytes, Failure};
use super::records::Formats;
use super::retry::RetryPolicy;
use super::status::{DeliveryMode, DeliveryRegistry, DeliveryStatus};
use crate::deterministic::watch;
use crate::event::Reason;
use crate::format;
use crate::node::clock::now;
use crate::node::core::Core;
use crate::path::ActorPath;
use crate::store::{
    Backend, DeliveryTask, OpenJournal, Progress, ReadLimit, Record, RecordStamp, Store,
    StoreError, StoredRecord, Term, WriteOp, new_follower_marker,
};

/// The delivery state that is common to single followers and worker groups.
pub(super) struct Source {
    pub(super) core: Arc<Core>,
    pub(super) store: Store,
    pub(super) journal: Arc<str>,
    /// The name under which the store keeps the follower's offset.
    pub(super) follower: Arc<str>,
    pub(super) retry: RetryPolicy,
    formats: Formats,
    /// The term of the first record of the latest read.
    pub(super) term: Term,
    missed: MissedRecords,
    /// The timestamps of the unconfirmed records, keyed by number. If a shared store loses records
    /// in a failover, the timestamps distinguish those records from their replacements.
    timestamps: BTreeMap<u64, u64>,
    /// How often delivery has restarted from the confirmed offset.
    pub(super) generation: u64,
    /// Whether this node does not hold the follower's [lease](FollowerLease). If so, the local
    /// state of the follower may be stale.
    is_standby: bool,
    confirmed: watch::Sender<u64>,
    /// The record at the offset, if this task has confirmed it. The lease's poll writes the offset
    /// again if the store has lost it.
    pub(super) last_confirmed: Arc<Mutex<RecordStamp>>,
    pub(super) status: Arc<DeliveryStatus>,
    /// The offset that was last written to the store, and the time of the write. `None` if the
    /// store does not know the follower yet.
    pub(super) saved: Option<(u64, Instant)>,
    /// The progress of a group, which may handle records out of order.
    progress: Option<Progress>,
    /// The time at which `progress` was last written to the store. `None` if the store contains no
    /// such progress.
    progress_saved_at: Option<Instant>,
    pub(super) parked_retries: ParkedRetries,
    /// Delays the node's shutdown while records are in flight, as a running actor does.
    shutdown_guard: Option<TaskTrackerToken>,
}

/// A scheduler that delivers records to a single actor or to a group.
pub(super) trait Scheduler: Send + 'static {
    fn mode(&self) -> DeliveryMode;

    /// Delivers records until the store closes, or until the node is stopping and no records are in
    /// flight. The future may be dropped at any await point.
    fn run(&mut self, source: &mut Source) -> impl Future<Output = ()> + Send;
}

/// A guard that unregisters the follower when its task ends, so that the follower can be started
/// again.
struct FollowerGuard {
    registry: Arc<DeliveryRegistry>,
    status: Arc<DeliveryStatus>,
    store: Store,
    task: Arc<DeliveryTask>,
}

impl Source {
    /// Spawns the delivery task of a follower.
    pub(super) fn spawn(
        core: Arc<Core>,
        store: Store,
        open: Arc<OpenJournal>,
        Naming { name: follower, adoption }: Naming,
        max_attempts: u32,
        scheduler: impl Scheduler,
    ) -> Result<Follower, FollowError> {
        if core.tasks.closing.is_cancelled() {
            return Err(FollowError::Stopped);
        }
        let journal = Arc::clone(&open.name);
        let Some((task, previous_task)) = store.journals().begin_delivery(&journal, &follower)
        else {
            return Err(FollowError::Twice { follower: follower.to_string() });
        };
        let stop = task.stop.clone();
        let hold = store.journals().hold(&journal, &follower);
        let registry = DeliveryRegistry::of(&core);
        let status = registry.add(scheduler.mode(), &store, &journal, &follower);
        let guard =
            FollowerGuard { registry, status: Arc::clone(&status), store: store.clone(), task };
        let mut source = Self::new(core, store, journal, follower, max_attempts, status);
        let confirmed = source.confirmed.subscribe();
        let handle = Follower::new(confirmed, Arc::clone(&source.status), stop.clone());
        let core = Arc::clone(&source.core);
        let last_writes = core.tasks.final_writes.token();
        core.tasks.spawn(async move {
            let _last_writes = last_writes;
            let _guard = guard;
            let _hold = hold;
            let _open = open;
            if let Some(previous_task) = previous_task {
                source.wait_for_previous_task(&previous_task).await;
            }
            source.run(scheduler, adoption, stop).await;
        });
        Ok(handle)
    }

    /// Creates a source that starts at the follower's stored offset.
    fn new(
        core: Arc<Core>,
        store: Store,
        journal: Arc<str>,
        follower: Arc<str>,
        max_attempts: u32,
        status: Arc<DeliveryStatus>,
    ) -> Self {
        let last = store.backend().confirmed(&journal, &follower);
        status.set_delivered(last.unwrap_or(0));
        Self {
            core,
            store,
            journal,
            follower,
            retry: RetryPolicy { max_attempts },
            formats: Formats::default(),
            term: Term::default(),
            missed: MissedRecords::default(),
            timestamps: BTreeMap::new(),
            generation: 0,
            is_standby: false,
            confirmed: watch::Sender::new(last.unwrap_or(0)),
            last_confirmed: Arc::default(),
            status,
            saved: last.map(|last| (last, Instant::now())),
            progress: None,
            progress_saved_at: None,
            parked_retries: ParkedRetries::default(),
            shutdown_guard: None,
        }
    }

    /// Runs `scheduler` until the follower is stopped or the node shuts down. Then persists the
    /// progress and releases the lease, if any.
    async fn run(
        &mut self,
        mut scheduler: impl Scheduler,
        adoption: Option<Adoption>,
        stop: CancellationToken,
    ) {
        let closing = self.core.tasks.closing.clone();
        let lease = FollowerLease::new(self);
        tokio::select! { biased;
            () = stop.cancelled() => {}
            () = closing.cancelled() => {}
            () = async {
                if let Some(adoption) = adoption {
                    self.adopt_offset(adoption).await;
                }
                match &lease {
                    Some(lease) => lease.run(self, &mut scheduler).await,
                    None => scheduler.run(self).await,
                }
            } => {}
        }
        self.save_all().await;
        if let Some(lease) = lease {
            lease.finish_registration().await;
            lease.release().await;
        }
    }

    /// Waits for the follower's previous task to end, and then reloads the offset, which that task
    /// may have advanced.
    async fn wait_for_previous_task(&mut self, previous_task: &DeliveryTask) {
        previous_task.ended.cancelled().await;
        if let Some(number) = self.store.backend().confirmed(&self.journal, &self.follower) {
            self.restart_after(number);
        }
    }

    /// Restarts delivery after the record `number`, an offset that another task or node may have
    /// written to the store.
    pub(super) fn restart_after(&mut self, number: u64) {
        self.generation += 1;
        self.timestamps.clear();
        *self.last_confirmed.lock() = RecordStamp::default();
        self.parked_retries = ParkedRetries::default();
        (self.progress, self.is_standby) = (None, false);
        self.saved = Some((number, Instant::now()));
        self.status.set_delivered(number);
        self.confirmed.send_if_modified(|confirmed| std::mem::replace(confirmed, number) != number);
    }

    /// Enters standby, because another node may be delivering to the follower. `error` is the
    /// error, if any, that prevents this node from finding out.
    pub(super) fn enter_standby(&mut self, error: Option<String>) {
        self.is_standby = true;
        self.mark_idle();
        let stored = self.store.backend().confirmed(&self.journal, &self.follower);
        let number = stored.unwrap_or(0).max(self.confirmed());
        self.confirmed.send_if_modified(|confirmed| std::mem::replace(confirmed, number) != number);
        // The delivering node reports the consumer lag.
        self.status.pending_retries.store(0, Ordering::Relaxed);
        self.status.set_delivered(if error.is_some() { number } else { u64::MAX });
        match error {
            Some(reason) => self.record_stall(number + 1, reason),
            None => self.status.clear_stall(|_| true),
        }
    }

    /// Ends the standby of a follower that the store does not know yet.
    pub(super) fn leave_standby(&mut self) {
        self.is_standby = false;
        self.status.set_delivered(self.confirmed());
    }

    /// Returns whether records may be delivered, which is the case until the node begins to stop.
    ///
    /// After this call, a shutdown waits until [`mark_idle`](Self::mark_idle) is called or the
    /// follower stops.
    pub(super) fn may_deliver(&mut self) -> bool {
        // Take the token before the check, so that a concurrent shutdown waits too.
        self.shutdown_guard.get_or_insert_with(|| self.core.tasks.actors.token());
        !self.core.directory.is_closing()
    }

    /// Signals that no records are in flight, so a shutdown need not wait.
    pub(super) fn mark_idle(&mut self) {
        self.shutdown_guard = None;
    }

    /// Runs a read on a blocking thread, and passes it the names of the journal and the follower.
    /// Returns `None` if the read panics or the runtime shuts down.
    pub(super) async fn query<T: Send + 'static>(
        &self,
        read: impl FnOnce(&dyn Backend, &str, &str) -> T + Send + 'static,
    ) -> Option<T> {
        let store = self.store.clone();
        let journal = Arc::clone(&self.journal);
        let follower = Arc::clone(&self.follower);
        self.store
            .run_blocking(&self.core, move || read(store.backend(), &journal, &follower))
            .await
    }

    /// Reads up to `limit` records that follow the record `after`.
    pub(super) async fn read(
        &mut self,
        after: u64,
        limit: usize,
    ) -> Result<Vec<Record>, StoreError> {
        let cursor = RecordStamp { time: self.timestamp_of(after), number: after };
        let read = self.query(move |tables, journal, _| -> Result<_, StoreError> {
            let limit = ReadLimit { records: limit, bytes: MAX_BATCH_BYTES };
            let records = tables.read_after_checked(journal, cursor, limit)?;
            let first = records.iter().flatten().next().map_or(after, |record| record.number);
            Ok((tables.term(journal, first)?, records))
        });
        let empty = || Ok((Term::default(), Some(Vec::new())));
        let (term, records) = read.await.unwrap_or_else(empty)?;
        let Some(records) = records else { return Err(self.rewind_after_failover(cursor).await) };
        if self.store.capabilities().may_lose_commits {
            self.timestamps = self.timestamps.split_off(&self.confirmed().min(after));
            self.timestamps.extend(records.iter().map(|record| (record.number, record.time)));
        }
        self.term = term;
        if let Some(next) = records.first() {
            self.missed.observe(after, next.number);
        }
        if records.is_empty() {
            self.status.clear_stall(|number| number > after);
        } else if self.saved.is_none() {
            self.register().await?;
        }
        let record = |StoredRecord { number, time, format, message, .. }| Record {
            number,
            time,
            format,
            message: Bytes(message),
        };
        Ok(records.into_iter().map(record).collect())
    }

    /// Returns the timestamp of a record that was read, or 0 if the timestamp is unknown.
    fn timestamp_of(&self, number: u64) -> u64 {
        self.timestamps.get(&number).copied().unwrap_or(0)
    }

    /// Truncates the records of the latest read to the term of the first record. A single follower
    /// tracks its position per term, so a batch must not span terms.
    pub(super) fn truncate_to_term(&self, mut records: Vec<Record>) -> Vec<Record> {
        records.retain(|record| self.term.until.is_none_or(|until| record.number < until));
        records
    }

    /// Builds a batch for an actor. The store's format numbers are replaced with indices into the
    /// batch's list of formats.
    pub(super) fn build_batch<'a>(
        &mut self,
        actor: &ActorPath,
        records: impl Iterator<Item = &'a Record>,
        is_shared: bool,
    ) -> Result<Batch, StoreError> {
        let mut formats = Vec::new();
        let mut format_numbers = Vec::<u16>::new();
        let mut sent = Vec::with_capacity(records.size_hint().0);
        for record in records {
            let index = format_numbers.iter().position(|known| *known == record.format);
            let index = index.unwrap_or(format_numbers.len());
            if index == format_numbers.len() {
                formats.push(self.formats.name(&self.store, record.format)?.to_string());
                format_numbers.push(record.format);
            }
            let format = u16::try_from(index).unwrap_or(u16::MAX);
            sent.push(Record { format, ..record.clone() });
        }
        Ok(Batch {
            source: if is_shared { self.store.backend().id() } else { self.term.id },
            journal: self.journal.to_string(),
            follower: actor.local().to_owned(),
            is_shared,
            formats,
            records: sent,
            name: None,
        })
    }

    /// Describes a record's failure. For an unknown manifest, adds the record's wire name, which
    /// the follower's node cannot supply.
    pub(super) fn describe_failure(&mut self, record: &Record, failure: &Failure) -> String {
        let is_unknown = failure.reason == Reason::UnknownManifest && failure.why.is_none();
        match is_unknown.then(|| self.formats.name(&self.store, record.format)) {
            Some(Ok(format)) => format!("{failure}: `{}`", format::wire_name(&format)),
            _ => failure.to_string(),
        }
    }

    /// Returns the offset: the highest record number up to which all records are handled.
    pub(super) fn confirmed(&self) -> u64 {
        *self.confirmed.borrow()
    }

    pub(super) fn confirm(&mut self, number: u64) {
        if let Some(missed) = self.missed.take(now()) {
            let journal = &*self.journal;
            let follower = &*self.follower;
            tracing::warn!(
                journal,
                follower,
                missed,
                "records were deleted before the follower received them"
            );
        }
        self.confirmed.send_if_modified(|confirmed| std::mem::replace(confirmed, number) != number);
        *self.last_confirmed.lock() = RecordStamp { time: self.timestamp_of(number), number };
        self.status.set_delivered(number);
        self.clear_up_to(number);
        if self.saved.is_none_or(|(_, at)| at.elapsed() >= SAVE_INTERVAL) {
            self.save();
        }
    }

    /// Clears a stall at any record up to `number`, unless the record is a parked record that is
    /// being retried.
    fn clear_up_to(&self, number: u64) {
        self.status.clear_stall(|other| {
            other <= number && !self.parked_retries.in_flight.contains(&other)
        });
    }

    /// Updates a group's progress. `last` is the last record that was read, and `unhandled` lists
    /// the unhandled records.
    ///
    /// If records beyond the offset are handled, because an earlier record is failing or slow, the
    /// progress is persisted periodically.
    pub(super) fn update_progress(&mut self, last: u64, unhandled: Vec<u64>) {
        self.status.set_delivered(last - unhandled.len() as u64);
        let is_ahead_of_offset = last - self.confirmed() > unhandled.len() as u64;
        self.progress = Some(Progress { last, unhandled });
        if self.progress_saved_at.is_some_and(|at| at.elapsed() < SAVE_INTERVAL) {
            return;
        }
        if is_ahead_of_offset {
            self.save_progress(self.progress.clone().map(trim_progress));
        } else if self.progress_saved_at.is_some() {
            self.save();
            self.save_progress(None);
        }
    }

    fn save_progress(&mut self, progress: Option<Progress>) {
        let journal = Arc::clone(&self.journal);
        let receiver = Arc::clone(&self.follower);
        let progress_saved_at = progress.as_ref().map(|_| Instant::now());
        let time = progress.as_ref().map_or(0, |progress| self.timestamp_of(progress.last));
        if self.store.try_write(WriteOp::SaveProgress { journal, receiver, progress, time }) {
            self.progress_saved_at = progress_saved_at;
        }
    }

    /// Loads the stored progress.
    pub(super) async fn load_progress(&mut self) -> Progress {
        let read = self
            .query(|tables, journal, follower| tables.receiver_progress(journal, follower))
            .await;
        // If the read fails, some records are merely redelivered.
        let progress = read.and_then(Result::ok).unwrap_or_default();
        self.progress_saved_at = (progress.last > 0).then(Instant::now);
        self.missed.exclude_handled(progress.clone());
        progress
    }

    /// Registers a new follower in the store, so that retention keeps its records from now on.
    ///
    /// The journal may have known and forgotten the follower. A single follower is therefore also
    /// marked as new, so that the actor's node resets its position.
    async fn register(&mut self) -> Result<(), StoreError> {
        let names = || (Arc::clone(&self.journal), Arc::clone(&self.follower));
        let (journal, follower) = names();
        let number = self.confirmed();
        let mut ops = vec![WriteOp::Confirm { journal, follower, number, time: 0 }];
        if number == 0 && self.status.mode == DeliveryMode::Follow {
            let (journal, receiver) = names();
            ops.push(WriteOp::SaveProgress {
                journal,
                receiver,
                progress: Some(new_follower_marker()),
                time: 0,
            });
        }
        self.store.write(ops).await?;
        self.saved = Some((number, Instant::now()));
        Ok(())
    }

    /// Returns whether the actor's node has yet to reset the actor's position.
    pub(super) async fn is_new(&mut self) -> bool {
        self.load_progress().await == new_follower_marker()
    }

    /// Records in the store that the actor's node has reset the position.
    pub(super) async fn mark_position_reset(&self) -> Result<(), StoreError> {
        let journal = Arc::clone(&self.journal);
        let receiver = Arc::clone(&self.follower);
        let op = WriteOp::SaveProgress { journal, receiver, progress: None, time: 0 };
        self.store.write(vec![op]).await.map(drop)
    }

    /// Persists the offset and the progress, and waits until the write is durable, so that the
    /// process may exit afterwards.
    pub(super) async fn save_all(&mut self) {
        if self.is_standby || self.store.backend().last(&self.journal) == 0 {
            return;
        }
        let number = self.confirmed();
        let names = || (Arc::clone(&self.journal), Arc::clone(&self.follower));
        let (journal, follower) = names();
        let time = self.timestamp_of(number);
        let mut ops = vec![WriteOp::Confirm { journal, follower, number, time }];
        if let Some(progress) = self.progress.take() {
            let (journal, receiver) = names();
            let time = self.timestamp_of(progress.last);
            let progress = Some(progress).filter(|progress| progress.last > number);
            ops.push(WriteOp::SaveProgress { journal, receiver, progress, time });
        }
        // A failed write normally causes only redelivery. Retry if the store does not know the
        // follower at all, because retention would keep no records for the follower.
        if self.store.write(ops).await.is_err() && self.saved.is_none() {
            self.save();
        }
    }

    /// Schedules a write of the offset, if the offset has changed.
    pub(super) fn save(&mut self) {
        if self.store.backend().last(&self.journal) == 0 {
            // The store knows followers only of journals that have records.
            return;
        }
        let number = self.confirmed();
        if self.saved.is_none_or(|(saved, _)| saved != number) {
            let journal = Arc::clone(&self.journal);
            let follower = Arc::clone(&self.follower);
            let time = self.timestamp_of(number);
            if self.store.try_write(WriteOp::Confirm { journal, follower, number, time }) {
                self.saved = Some((number, Instant::now()));
            }
        }
    }
}

/// Describes a receiver that has had a record for too long. Both nodes use the same wording, so
/// that a cluster-wide report shows a single cause.
pub(super) fn slow_receiver_message(receiver: &str, threshold: Duration) -> String {
    format!("{receiver} has been processing the record for more than {} s", threshold.as_secs())
}

/// Removes trailing unhandled records from a group's progress by lowering `last`, so that those
/// records need not be listed.
fn trim_progress(Progress { mut last, mut unhandled }: Progress) -> Progress {
    unhandled.sort_unstable();
    while unhandled.last() == Some(&last) {
        unhandled.pop();
        last -= 1;
    }
    Progress { last, unhandled }
}

impl Drop for FollowerGuard {
    fn drop(&mut self) {
        let Self { registry, status, store, task } = self;
        registry.remove(status);
        store.journals().end_delivery(&status.journal, &status.receiver, task);
    }
}

/// The maximum size of a batch in bytes. A single record may exceed the limit.
pub(super) const MAX_BATCH_BYTES: usize = 256 << 10;
/// The minimum interval between two writes of the offset while the follower is making progress.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
