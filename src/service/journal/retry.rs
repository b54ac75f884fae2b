//! The retry policy for records that a follower fails to handle.
//!
//! A failure counts as an attempt only if the actor has received the record. After the last
//! attempt the record is parked, and delivery continues with the next one.
//!
//! A lost link does not show which record of a batch, if any, has crashed the follower's process.
//! After [`ISOLATE_AFTER`] crashes, the records of that batch are delivered one at a time, and each
//! further crash counts as an attempt of the record that was being handled.
//!
//! The schedulers in `follow` and `worker_group` decide when and to whom a record is delivered
//! again.

use super::pdu::Failure;
use super::source::Source;
use crate::path::ActorPath;
use crate::store::Record;

/// Limits how often a record is attempted.
#[derive(Clone, Copy)]
pub(super) struct RetryPolicy {
    /// At least 1.
    pub(super) max_attempts: u32,
}

/// How often a follower's process has crashed while processing a record.
#[derive(Clone, Copy, Default)]
pub(super) struct Crashes(u32);

/// The decision about a record after a failed delivery.
pub(super) enum Verdict {
    Parked,
    /// The record is delivered again. Contains the reason to report until then.
    Retry(String),
}

impl RetryPolicy {
    /// Returns whether the next attempt is the last, given `failures` failed attempts.
    pub(super) fn is_last_attempt(self, failures: u32) -> bool {
        failures + 1 >= self.max_attempts
    }
}

impl Crashes {
    pub(super) fn increment(&mut self) {
        self.0 = self.0.saturating_add(1);
    }

    /// Returns whether the record may be causing the crashes, and must be delivered alone.
    pub(super) fn is_suspect(self) -> bool {
        self.0 >= ISOLATE_AFTER
    }

    /// Returns whether a crash has also occurred after the record became a suspect.
    pub(super) fn is_culprit(self) -> bool {
        self.0 > ISOLATE_AFTER
    }
}

impl Source {
    /// Applies the retry policy to a failed delivery: counts the attempt in `failures`, and parks
    /// the record after its last attempt. If parking fails, the record is retried.
    pub(super) async fn on_failure(
        &mut self,
        actor: &ActorPath,
        record: &Record,
        failure: &Failure,
        failures: &mut u32,
    ) -> Verdict {
        let reason = self.describe_failure(record, failure);
        if !failure.counts_as_attempt() {
            return Verdict::Retry(reason);
        }
        let was_last = self.retry.is_last_attempt(*failures);
        *failures += 1;
        if !was_last {
            return Verdict::Retry(reason);
        }
        match self.park(actor, record, failure).await {
            Ok(()) => Verdict::Parked,
            Err(error) => Verdict::Retry(format!("{reason}; failed to park the record: {error}")),
        }
    }
}

/// The number of crashes after which a record is delivered alone. A single crash is no evidence
/// against a record.
const ISOLATE_AFTER: u32 = 2;
