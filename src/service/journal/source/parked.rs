//! Parking and retrying: parks records that have exhausted their attempts, and redelivers parked
//! records on request.
//!
//! A retried record lies before a single follower's position, so `Transaction::handled` stores a
//! separate position for that one record.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use super::Source;
use crate::event::DeadLetter;
use crate::format;
use crate::node::clock::now;
use crate::path::ActorPath;
use crate::service::journal::pdu::{BatchResult, Failure};
use crate::service::journal::status::DeliveryMode;
use crate::service::redelivery::MAX_BACKOFF;
use crate::store::{Outcome, Record, StoreError, WriteOp};

/// The state of the retries of parked records.
#[derive(Default)]
pub(in crate::service::journal) struct ParkedRetries {
    /// The value of the store's retry request counter when a search last found no record to retry.
    exhausted_at_request: Option<u64>,
    /// The value of the same counter when the scheduled records were last counted.
    counted_at_request: Option<u64>,
    /// The numbers of the records that are being retried.
    pub(super) in_flight: Vec<u64>,
    /// The end of the backoff after a retry could not be delivered or the store failed.
    pub(in crate::service::journal) backoff_until: Option<Instant>,
}

impl Source {
    /// Parks a record that has exhausted its attempts, and reports the record as a dead letter.
    ///
    /// # Errors
    ///
    /// Returns `StoreError` if the parked record cannot be written.
    pub(in crate::service::journal) async fn park(
        &mut self,
        actor: &ActorPath,
        record: &Record,
        failure: &Failure,
    ) -> Result<(), StoreError> {
        let number = record.number;
        let attempts = self.retry.max_attempts;
        self.write_parked(record.clone(), failure).await?;
        let manifest = self.formats.name(&self.store, record.format).ok();
        self.core.observers.dead_letter(failure.reason, 1, || {
            let mut letter = DeadLetter::new(failure.reason);
            letter.target = Some(actor.clone());
            letter.manifest = manifest.map(|name| format::wire_name(&name).to_owned());
            letter.peer = actor.address().cloned();
            letter.detail =
                Some(format!("record {number} was parked after {attempts} attempts: {failure}"));
            letter
        });
        Ok(())
    }

    async fn write_parked(&self, record: Record, failure: &Failure) -> Result<Outcome, StoreError> {
        let journal = Arc::clone(&self.journal);
        let follower = Arc::clone(&self.follower);
        let confirmed = self.confirmed();
        let reason = failure.to_string();
        // Only a single follower's next record extends its skipped range. A retried record is
        // before the offset, and the members of a group have no common position.
        let is_next = self.status.mode == DeliveryMode::Follow && record.number > confirmed;
        let after = is_next.then_some(confirmed);
        let op = WriteOp::Park { journal, follower, record, reason, after };
        self.store.write(vec![op]).await
    }

    /// Returns the next parked record that is scheduled for a retry. The record is not returned
    /// again until it has been [retried](Self::finish_retry) or [put back](Self::put_back).
    pub(in crate::service::journal) async fn next_retry(&mut self) -> Option<Record> {
        if self.parked_retries.backoff_until.is_some_and(|until| until > now()) {
            return None;
        }
        self.parked_retries.backoff_until = None;
        let requests = self.store.backend().retry_generation();
        if self.parked_retries.exhausted_at_request == Some(requests) {
            return None;
        }
        let excluded = self.parked_retries.in_flight.clone();
        let is_counted = self.parked_retries.counted_at_request == Some(requests);
        let read = self.query(move |tables, journal, follower| -> Result<_, StoreError> {
            let next = tables.next_retry(journal, follower, &excluded)?;
            let count = match next {
                Some(_) if is_counted => None,
                Some(_) => Some(tables.count_retries(journal, follower)?),
                None => Some(excluded.len() as u64),
            };
            Ok((next, count))
        });
        let Some(Ok((next, count))) = read.await else {
            self.back_off_retries();
            return None;
        };
        self.parked_retries.counted_at_request = Some(requests);
        if let Some(count) = count {
            self.status.pending_retries.store(count, Ordering::Relaxed);
        }
        match &next {
            Some(record) => self.parked_retries.in_flight.push(record.number),
            None => {
                self.parked_retries.exhausted_at_request = Some(requests);
                // The parked record that caused a stall may have been discarded.
                self.clear_up_to(self.confirmed());
            }
        }
        next
    }

    /// Processes the result of retrying a parked record. A handled record is discarded, and a
    /// failed record is parked again. A record that did not reach an actor stays scheduled.
    pub(in crate::service::journal) async fn finish_retry(
        &mut self,
        record: Option<Record>,
        result: BatchResult,
    ) {
        let Some(record) = record else { return };
        let number = record.number;
        let BatchResult { through, failure, .. } = result;
        self.put_back(number);
        // A lost link counts as a failed attempt. Otherwise, a record that crashes every process
        // would be retried forever.
        let failure =
            failure.map(
                |failure| if failure.is_link_lost() { Failure::suspected_crash() } else { failure },
            );
        let written = match failure {
            None if through == number => {
                let journal = Arc::clone(&self.journal);
                let follower = Arc::clone(&self.follower);
                let numbers = number..=number;
                self.store.write(vec![WriteOp::Discard { journal, follower, numbers }]).await
            }
            Some(failure) if failure.counts_as_attempt() => {
                self.write_parked(record, &failure).await
            }
            failure => {
                if let Some(failure) = failure {
                    self.record_stall(number, failure.to_string());
                }
                return self.back_off_retries();
            }
        };
        self.status.clear_stall(|other| other == number);
        match written {
            Ok(_) => {
                let remaining =
                    self.status.pending_retries.load(Ordering::Relaxed).saturating_sub(1);
                self.status.pending_retries.store(remaining, Ordering::Relaxed);
            }
            Err(_) => self.back_off_retries(),
        }
    }

    /// Marks a parked record as no longer in flight, so that `next_retry` can return the record
    /// again.
    pub(in crate::service::journal) fn put_back(&mut self, number: u64) {
        self.parked_retries.in_flight.retain(|other| *other != number);
        self.parked_retries.exhausted_at_request = None;
    }

    fn back_off_retries(&mut self) {
        self.parked_retries.backoff_until = Some(now() + MAX_BACKOFF);
    }
}
