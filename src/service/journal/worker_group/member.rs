//! The scheduling state of one member of a worker group: its batch, its health and its backoff.

use std::time::Duration;

use tokio::time::Instant;

use crate::backoff::Backoff;
use crate::service::journal::follow::{STALL_THRESHOLD, next_batch_size};
use crate::service::journal::pdu::{BatchResult, Failure};
use crate::service::journal::queue::Attempts;
use crate::service::redelivery::{BACKOFF, MIN_BACKOFF};
use crate::store::Record;

/// The scheduling state of a member.
pub(super) struct Member {
    /// The member's [bit](crate::service::journal::queue::Assignee::bit) in masks.
    pub(super) bit: u64,
    /// The records assigned to the member, in order, with their failure histories.
    pub(super) assigned: Vec<(Record, Attempts)>,
    /// The time at which the records were assigned.
    pub(super) assigned_at: Instant,
    /// Whether the assigned record is a parked record.
    pub(super) is_parked_retry: bool,
    /// The maximum number of records in the member's next batch.
    pub(super) batch_size: usize,
    /// The number of untried records on which the member has failed since its last success.
    failures: u32,
    /// Whether the member's last answer rejected the record's type as unaccepted or unknown.
    pub(super) rejects_type: bool,
    /// Whether another member has handled a record since this member began to reject the type or to
    /// [fail on every record](Self::always_fails).
    pub(super) is_overtaken: bool,
    /// The number of records on which this member failed and another member succeeded, since this
    /// member's last success.
    pub(super) handled_by_others: u32,
    /// The end of the member's backoff. `None` unless the last answer was a failure.
    pub(super) backoff_until: Option<Instant>,
    backoff: Backoff,
}

impl Member {
    pub(super) fn new(bit: u64) -> Self {
        let assigned = Vec::new();
        let assigned_at = Instant::now();
        let batch_size = 1;
        let is_parked_retry = false;
        let failures = 0;
        let is_overtaken = false;
        let handled_by_others = 0;
        let backoff_until = None;
        Self {
            bit,
            assigned,
            assigned_at,
            is_parked_retry,
            batch_size,
            failures,
            rejects_type: false,
            is_overtaken,
            handled_by_others,
            backoff_until,
            backoff: BACKOFF,
        }
    }

    pub(super) fn is_free(&self) -> bool {
        self.assigned.is_empty() && self.backoff_until.is_none_or(|until| until <= Instant::now())
    }

    /// Returns whether the member is expected to be idle soon, because it is neither hanging nor
    /// backing off after a failed delivery.
    pub(super) fn will_be_free_soon(&self) -> bool {
        !self.backoff.has_failed()
            && (self.assigned.is_empty()
                || self.assigned_at.elapsed() < SINGLE_RECORD_STALL_THRESHOLD)
    }

    /// Returns how long the member may take for its batch before a stall is reported.
    pub(super) fn stall_threshold(&self) -> Duration {
        if self.assigned.len() > 1 { STALL_THRESHOLD } else { SINGLE_RECORD_STALL_THRESHOLD }
    }

    pub(super) fn is_late(&self) -> bool {
        self.assigned_at.elapsed() >= self.stall_threshold()
    }

    pub(super) fn has_suspect(&self) -> bool {
        self.assigned.first().is_some_and(|(_, attempts)| attempts.crashes.is_suspect())
    }

    /// Returns whether the member's batch is a retry.
    pub(super) fn is_retrying(&self) -> bool {
        self.is_parked_retry
            || self.assigned.first().is_some_and(|(_, attempts)| attempts.is_repeated())
    }

    /// Returns whether the member has failed too often for the records to be the cause.
    pub(super) fn always_fails(&self) -> bool {
        self.failures >= MAX_CONSECUTIVE_FAILURES
    }

    /// Updates the member's failure counts, batch size and backoff from its answer.
    pub(super) fn update_health(
        &mut self,
        BatchResult { through, failure, elapsed_ms }: &BatchResult,
    ) {
        if *through > 0 {
            self.backoff.reset();
            self.failures = 0;
            (self.is_overtaken, self.handled_by_others) = (false, 0);
        }
        self.rejects_type = failure.as_ref().is_some_and(Failure::is_type_rejected);
        if !self.is_retrying() && failure.as_ref().is_none_or(Failure::counts_as_attempt) {
            self.failures = self.failures.saturating_add(u32::from(failure.is_some()));
            // Base the size on the records actually handled, because the rest of the batch was
            // wasted. A short batch that was handled quickly is no reason to shrink the size.
            let handled =
                self.assigned.iter().filter(|(record, _)| record.number <= *through).count();
            let size = next_batch_size(handled.max(1), *elapsed_ms);
            let kept_up = handled == self.assigned.len() && size >= handled;
            self.batch_size = if kept_up { size.max(self.batch_size) } else { size };
        }
        self.backoff_until =
            failure.as_ref().map(|failure| Instant::now() + self.backoff_delay(failure));
    }

    /// Returns the member's backoff after a failure.
    ///
    /// If the failure does not count as an attempt, the backoff grows exponentially. Otherwise, the
    /// member pauses briefly in two cases. A member that fails on every record, for example without
    /// its database, must not fail thousands of records per second. A member that is terminating
    /// would fail on the next record too.
    fn backoff_delay(&mut self, failure: &Failure) -> Duration {
        if !failure.counts_as_attempt() {
            return self.backoff.next_delay();
        }
        self.backoff.reset();
        let should_pause = self.always_fails() || failure.may_have_stopped_actor();
        if should_pause { MIN_BACKOFF } else { Duration::ZERO }
    }
}

/// The number of consecutive failures on untried records after which a member backs off after each
/// failure.
pub(super) const MAX_CONSECUTIVE_FAILURES: u32 = 8;
/// The time that a member may spend on a single record before a stall is reported, if other records
/// are waiting. The limit is longer than for a single follower, because the member does not block
/// the other records.
const SINGLE_RECORD_STALL_THRESHOLD: Duration = Duration::from_secs(60);
