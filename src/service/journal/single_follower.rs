//! The task of a follower: ordered, at-least-once delivery of records to a single actor,
//! which resumes from the confirmed offset after any failure.
//!
//! ```text
//! read after the offset ─▶ Batch ─▶ BatchResult ─┬─ all handled: send the next batch
//!        ▲                                       ├─ a record failed: retry after a backoff
//!        │                                       ├─ earlier records are missing: rewind
//!        └───────────────────────────────────────┴─ no attempts left: park the record
//! ```
//!
//! One batch is in flight at a time. Batches grow while the actor is fast, which amortizes the
//! round trip on a slow network. If a batch is unanswered for several seconds while other records
//! wait, the batch is sent again to query the actor's progress. The answer identifies the record
//! that the actor is processing.

use std::iter;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::sleep;

use super::follow::{BATCH_TIMEOUT, LINK_LOST, STALL_THRESHOLD, batch_result, next_batch_size};
use super::link::{is_up, unreached_error, wait_for_link};
use super::pdu::{Batch, BatchResult, Failure, NamedBatch};
use super::retry::{Crashes, Verdict};
use super::source::{Scheduler, Source};
use super::status::DeliveryMode;
use crate::address::UniqueAddress;
use crate::backoff::Backoff;
use crate::node::clock::{now, sleep_until};
use crate::node::{AskError, RemoteRef};
use crate::service::oversized::is_too_large;
use crate::store::Record;

/// Delivers every record to a single actor.
pub(super) struct SingleFollower {
    pub(super) actor: RemoteRef,
    pub(super) service: RemoteRef,
    /// The name that the application has given to the follower.
    pub(super) name: Option<String>,
    /// The maximum number of records in the next batch.
    pub(super) batch_size: usize,
    /// The number of the last record that was sent to the actor. Reset to 0 after a failure.
    pub(super) last_sent: u64,
    /// The number of the failing record, or 0.
    pub(super) failed_record: u64,
    /// The number of failed attempts of `failed_record`.
    pub(super) failed_attempts: u32,
    /// The number of consecutive answers which reported that the actor lacks records before the
    /// batch.
    pub(super) gap_reports: u32,
    /// An answer that reported missing records, kept until the missing range is known. The actor's
    /// node repeats such a report only a few times.
    pub(super) pending_gap: Option<BatchResult>,
    /// The last record of the batch that the actor's process has crashed with, or 0.
    pub(super) crashed_batch_end: u64,
    /// The crashes during the records up to `crashed_batch_end`.
    pub(super) crashes: Crashes,
    /// The value of `Source::generation` for which `reset_if_new` last completed.
    pub(super) initialized_generation: Option<u64>,
    pub(super) backoff: Backoff,
}

impl Scheduler for SingleFollower {
    fn mode(&self) -> DeliveryMode {
        DeliveryMode::Follow
    }

    async fn run(&mut self, source: &mut Source) {
        let mut commits = source.store.committed();
        loop {
            commits.mark_unchanged();
            if !source.may_deliver() {
                return self.finish(source).await;
            }
            if let Some(record) = source.next_retry().await {
                if !self.ensure_link(source, record.number).await {
                    source.put_back(record.number);
                    continue;
                }
                self.retry_parked(source, record).await;
            }
            let is_suspect =
                source.confirmed() < self.crashed_batch_end && self.crashes.is_suspect();
            let read =
                source.read(source.confirmed(), if is_suspect { 1 } else { self.batch_size }).await;
            match read.map(|records| source.truncate_to_term(records)) {
                Ok(records) if records.is_empty() => {
                    source.save();
                    source.mark_idle();
                    tokio::select! { biased;
                        changed = commits.changed() => if changed.is_err() { return },
                        () = sleep_until(source.parked_retries.backoff_until) => {}
                    }
                }
                Ok(records) => {
                    // If `ensure_link` had to wait, these records may be stale, so the loop reads
                    // again.
                    if self.ensure_link(source, source.confirmed() + 1).await {
                        self.deliver(source, &records).await;
                    }
                }
                Err(error) => {
                    self.back_off(source, source.confirmed() + 1, error.to_string()).await;
                }
            }
        }
    }
}

impl SingleFollower {
    /// Waits until a slow actor has finished its current record. Sends a batch of a single record,
    /// which cancels the rest of the previous batch.
    async fn finish(&mut self, source: &mut Source) {
        let next = source.read(source.confirmed(), 1).await.unwrap_or_default();
        if next.first().is_none_or(|record| record.number > self.last_sent) {
            return;
        }
        let Ok(batch) = source.build_batch(self.actor.path(), next.iter(), false) else { return };
        let BatchResult { through, .. } = batch_result(self.ask(source, &batch).await);
        // The actor may have handled further records in the meantime.
        if (source.confirmed()..=self.last_sent).contains(&through) {
            source.confirm(through);
        }
    }

    /// Returns `true` if the link to the actor's node is up.
    ///
    /// Otherwise, waits until the link is up or this node begins to stop, and returns `false`.
    /// During the wait, the follower is reported as stalled at the record `number`.
    async fn ensure_link(&self, source: &mut Source, number: u64) -> bool {
        let is_up = is_up(&self.service);
        source.status.is_unreachable.store(!is_up, Ordering::Relaxed);
        if is_up {
            return true;
        }
        source.mark_idle();
        while let Err(error) = wait_for_link(&self.service).await {
            source.record_stall(number, Failure::from_ask_error(&error).to_string());
            if source.core.directory.is_closing() {
                break;
            }
        }
        false
    }

    /// Sends a batch and waits for the result. Fails if the link to the actor's node goes down.
    async fn ask(&self, source: &Source, batch: &Batch) -> Result<BatchResult, AskError> {
        let first = batch.records.first().map_or(source.confirmed() + 1, |record| record.number);
        // A retried parked record is sent alone, so no query is needed to identify the slow record.
        let started = now();
        let mut has_queried_progress = batch.is_shared;
        let mut answer = pin!(self.send(batch));
        loop {
            tokio::select! { biased;
                answer = &mut answer => return answer,
                () = sleep(LINK_POLL_INTERVAL) => if !is_up(&self.service) {
                    return Err(unreached_error(self.service.peer()));
                }
            }
            let elapsed = now().saturating_duration_since(started);
            if elapsed >= PROGRESS_QUERY_DELAY
                && source.has_others_waiting()
                && !has_queried_progress
            {
                has_queried_progress = true;
                answer.set(self.send(batch));
            }
            let peer = self.service.peer();
            source.check_stall(first, "the actor", peer, elapsed, STALL_THRESHOLD, String::new);
        }
    }

    async fn send(&self, batch: &Batch) -> Result<BatchResult, AskError> {
        let Some(name) = self.name.clone() else {
            return self.service.ask(batch, BATCH_TIMEOUT).await;
        };
        self.service.ask(&NamedBatch { name, batch: batch.clone() }, BATCH_TIMEOUT).await
    }

    /// Resets the actor's position on its node if the actor is new to the journal. Returns `false`
    /// if the reset must be retried.
    ///
    /// Without the reset, the node of a follower that the journal has forgotten would treat the
    /// records as already handled.
    async fn reset_if_new(&mut self, source: &mut Source) -> bool {
        if self.initialized_generation != Some(source.generation) && source.is_new().await {
            let answer = match source.build_batch(self.actor.path(), iter::empty(), false) {
                Ok(empty_batch) => batch_result(self.ask(source, &empty_batch).await),
                Err(error) => Failure::undelivered(error.to_string()).into(),
            };
            // Any other failure means that the node has no such actor or no journal service.
            let reason =
                match answer.failure.filter(|failure| failure.is_busy() || failure.is_unanswered())
                {
                    Some(failure) => Some(failure.to_string()),
                    None => source.mark_position_reset().await.err().map(|error| error.to_string()),
                };
            if let Some(reason) = reason {
                self.back_off(source, source.confirmed() + 1, reason).await;
                return false;
            }
        }
        self.initialized_generation = Some(source.generation);
        true
    }

    /// Retries a parked record. The record is sent as a shared batch, because the actor's position
    /// is already past the record.
    async fn retry_parked(&mut self, source: &mut Source, record: Record) {
        let result = loop {
            let mut batch = match source.build_batch(self.actor.path(), iter::once(&record), true) {
                Ok(batch) => batch,
                Err(error) => break Failure::undelivered(error.to_string()).into(),
            };
            batch.mark_as_retry();
            let answer = self.ask(source, &batch).await;
            let timed_out = matches!(answer, Err(AskError::Timeout(_)));
            let result = batch_result(answer);
            // Keep retrying while the actor is busy. Otherwise, the next record would wait behind
            // this record and be reported as the cause of the stall.
            match result.failure.as_ref().filter(|failure| timed_out || failure.is_busy()) {
                Some(failure) if !source.core.directory.is_closing() => {
                    self.back_off(source, record.number, failure.to_string()).await;
                }
                _ => break result,
            }
        };
        source.finish_retry(Some(record), result).await;
    }

    async fn deliver(&mut self, source: &mut Source, records: &[Record]) {
        if !self.reset_if_new(source).await {
            return;
        }
        if let Some(answer) = self.pending_gap.take() {
            self.rewind(source, &answer).await;
            return;
        }
        let first = records.first().map_or(0, |record| record.number);
        let batch = match source.build_batch(self.actor.path(), records.iter(), false) {
            Ok(batch) => batch,
            Err(error) => return self.back_off(source, first, error.to_string()).await,
        };
        self.last_sent = records.last().map_or(0, |record| record.number);
        let node = self.service.peer().view().peer.clone();
        let answer = self.ask(source, &batch).await;
        if records.len() > 1 && answer.as_ref().is_err_and(is_too_large) {
            // The batch is too large, but the peer may accept the records in smaller batches.
            self.batch_size = records.len() / 2;
            return;
        }
        let answer = batch_result(answer);
        if !answer.reports_gap_before(first) {
            self.gap_reports = 0;
        } else if self.rewind(source, &answer).await || self.gap_reports < MAX_GAP_REPORTS {
            // After a few such reports, the actor's node accepts the same records.
            self.gap_reports += 1;
            return;
        }
        let BatchResult { through, failure, elapsed_ms } = answer;
        if records.iter().any(|record| record.number == through) {
            source.confirm(through);
            self.backoff.reset();
        }
        match (failure, records.iter().find(|record| record.number > through)) {
            (None, None) => {
                self.failed_record = 0;
                self.failed_attempts = 0;
                self.batch_size = next_batch_size(self.batch_size, elapsed_ms);
            }
            (Some(failure), Some(next)) if failure.is_link_lost() => {
                self.on_link_lost(source, next, node).await;
            }
            (Some(failure), Some(next)) => self.on_failure(source, next, &failure).await,
            // The actor is still processing the rest of the batch.
            (None, Some(_)) if through > 0 => {
                self.failed_record = 0;
                self.failed_attempts = 0;
                self.batch_size = next_batch_size(self.batch_size, elapsed_ms);
            }
            _ => {
                self.back_off(
                    source,
                    first,
                    "the follower's node did not accept the record".to_owned(),
                )
                .await
            }
        }
    }

    /// Rewinds the offset to redeliver the records that `answer` reports as missing. Returns
    /// `false` if no records are missing.
    async fn rewind(&mut self, source: &mut Source, answer: &BatchResult) -> bool {
        let single = &*self;
        let shared_source = &*source;
        let ask = |batch| async move { batch_result(single.ask(shared_source, &batch).await) };
        match source.find_last_handled(self.actor.path(), answer, ask).await {
            Ok(number) => source.rewind(answer, number).await,
            Err(reason) => {
                self.pending_gap = Some(answer.clone());
                self.back_off(source, source.confirmed() + 1, reason).await;
                true
            }
        }
    }

    /// Handles a link that was lost during a batch, in which `first` is the first unhandled record,
    /// and waits for the node to return.
    ///
    /// If the node repeatedly returns as a new incarnation, a record of the batch may be crashing
    /// the process.
    async fn on_link_lost(
        &mut self,
        source: &mut Source,
        first: &Record,
        node: Option<UniqueAddress>,
    ) {
        let last = std::mem::take(&mut self.last_sent);
        self.back_off(source, first.number, LINK_LOST.to_owned()).await;
        self.ensure_link(source, first.number).await;
        if self.service.peer().view().peer == node {
            return;
        }
        if first.number > self.crashed_batch_end {
            self.crashed_batch_end = last;
            self.crashes = Crashes::default();
        }
        self.crashes.increment();
        if self.crashes.is_culprit() {
            self.on_failure(source, first, &Failure::suspected_crash()).await;
        }
    }

    /// Backs off before the next attempt of a record, or moves past the record if it was parked.
    async fn on_failure(&mut self, source: &mut Source, record: &Record, failure: &Failure) {
        self.last_sent = 0;
        if failure.counts_as_attempt() && self.failed_record != record.number {
            self.failed_record = record.number;
            self.failed_attempts = 0;
        }
        match source.on_failure(self.actor.path(), record, failure, &mut self.failed_attempts).await
        {
            Verdict::Parked => {
                self.backoff.reset();
                source.confirm(record.number);
                // Otherwise the parked record would be delivered again after a crash.
                source.save();
            }
            Verdict::Retry(reason) => self.back_off(source, record.number, reason).await,
        }
    }

    /// Reports why the record `number` was not handled, and sleeps with exponential backoff.
    async fn back_off(&mut self, source: &mut Source, number: u64, reason: String) {
        source.record_stall(number, reason);
        self.last_sent = 0;
        source.mark_idle();
        if source.core.directory.is_closing() {
            return;
        }
        sleep(self.backoff.next_delay()).await;
    }
}

/// The number of consecutive reports of missing records after which a report counts as a failure
/// and causes a backoff.
const MAX_GAP_REPORTS: u32 = 8;
/// The time after which an unanswered batch is sent again to query the actor's progress, if other
/// records are waiting.
const PROGRESS_QUERY_DELAY: Duration = Duration::from_secs(5);
/// The interval at which the link is checked while a batch is in flight.
const LINK_POLL_INTERVAL: Duration = Duration::from_millis(250);
