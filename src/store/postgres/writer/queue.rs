//! The writes that wait for the writer, and the selection of the next batch.
//!
//! The server fails a call as a whole, but unrelated writes must not share a fate. After a refusal
//! or a lock timeout, the batch is therefore halved until the responsible write is alone. A write
//! that waits for a lock is then set aside, and is retried between the other batches.
//!
//! Writes to the same entity, journal or follower form a *lane*, and always keep their order.

use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::batch::{Batch, QueuedWrite};
use crate::store::{Write, WriteOp};

/// The queue of the writer.
pub(crate) struct WriteQueue {
    pub(crate) waiting: VecDeque<QueuedWrite>,
    /// The lanes whose first write waits for a lock.
    blocked: BTreeMap<Lane, Blocked>,
    /// The maximum number of writes in the next batch.
    limit: usize,
    /// The blocked lane from which the previous batch was taken.
    retried: Option<Lane>,
    /// A decaying maximum of the duration of successful calls.
    call_time: Duration,
}

struct Blocked {
    writes: VecDeque<QueuedWrite>,
    retry_at: Instant,
}

type Lane = (Arc<str>, Arc<str>);

impl WriteQueue {
    pub(crate) fn new() -> Self {
        Self {
            waiting: VecDeque::new(),
            blocked: BTreeMap::new(),
            limit: usize::MAX,
            retried: None,
            call_time: Duration::ZERO,
        }
    }

    /// Returns the time at which a blocked write is next retried.
    pub(crate) fn next_retry(&self) -> Option<Instant> {
        self.blocked.values().map(|blocked| blocked.retry_at).min()
    }

    /// Returns the number of blocked writes.
    pub(crate) fn blocked_len(&self) -> usize {
        self.blocked.values().map(|blocked| blocked.writes.len()).sum()
    }

    /// Removes the next batch, which may be empty. Retries alternate with the other writes.
    pub(crate) fn take(&mut self, now: Instant) -> Batch {
        self.hold_back_blocked_lanes();
        let may_retry = self.retried.take().is_none() || self.waiting.is_empty();
        let first = self.blocked.iter_mut().min_by_key(|(_, blocked)| blocked.retry_at);
        match first.filter(|(_, blocked)| may_retry && blocked.retry_at <= now) {
            Some((lane, blocked)) => {
                self.retried = Some(lane.clone());
                // The store must not write what its caller has abandoned: the caller may already
                // have read the store again.
                blocked.writes.retain(|(write, _)| !write.is_abandoned());
                Batch::take(&mut blocked.writes, 1)
            }
            None => Batch::take(&mut self.waiting, self.limit),
        }
    }

    /// Returns how long the next call may wait for a lock. Other nodes hold a lock for about the
    /// duration of a call, so a much longer wait means that someone else has locked the row.
    pub(crate) fn lock_timeout(&self) -> Duration {
        let is_searching = self.limit < usize::MAX || !self.blocked.is_empty();
        let shortest = if is_searching { SEARCH_LOCK_TIMEOUT } else { MIN_LOCK_TIMEOUT };
        self.call_time.saturating_mul(8).clamp(shortest, MAX_LOCK_TIMEOUT)
    }

    /// Records the duration of a successful call.
    pub(crate) fn succeeded(&mut self, call_time: Duration) {
        self.call_time = call_time.max(self.call_time * 7 / 8);
        self.limit = self.limit.saturating_mul(2);
    }

    /// Records that the callers of the previous batch have been answered.
    pub(crate) fn finished(&mut self) {
        let unblocked = self.retried.as_ref().and_then(|lane| self.blocked.remove(lane));
        if let Some(blocked) = unblocked {
            self.put_back(blocked.writes);
        }
        if self.waiting.is_empty() {
            self.limit = usize::MAX;
        }
    }

    /// Puts a failed batch back, to be retried in smaller batches.
    pub(crate) fn split(&mut self, batch: Batch) {
        self.limit = (batch.callers.len() / 2).max(1);
        self.put_back(batch.into_writes());
    }

    /// Sets aside the write of a batch that has waited too long for a lock.
    pub(crate) fn block(&mut self, batch: Batch, now: Instant) {
        let retry_at = now + RETRY_DELAY;
        for write in batch.into_writes() {
            let new = || Blocked { writes: VecDeque::new(), retry_at };
            let blocked = self.blocked.entry(lane_of(&write.0)).or_insert_with(new);
            blocked.retry_at = retry_at;
            blocked.writes.push_front(write);
        }
    }

    /// Removes the writes that were queued at or before `cutoff`.
    pub(crate) fn expire(&mut self, cutoff: Instant) -> Vec<Write> {
        let blocked = self.blocked.values_mut().map(|blocked| &mut blocked.writes);
        let mut expired = Vec::new();
        for writes in blocked.chain([&mut self.waiting]) {
            while writes.front().is_some_and(|(_, queued_at)| *queued_at <= cutoff) {
                expired.extend(writes.pop_front().map(|(write, _)| write));
            }
        }
        expired
    }

    fn hold_back_blocked_lanes(&mut self) {
        self.blocked.retain(|_, blocked| !blocked.writes.is_empty());
        if self.blocked.is_empty() {
            return;
        }
        for write in mem::take(&mut self.waiting) {
            match self.blocked.get_mut(&lane_of(&write.0)) {
                Some(blocked) => blocked.writes.push_back(write),
                None => self.waiting.push_back(write),
            }
        }
    }

    fn put_back(&mut self, writes: VecDeque<QueuedWrite>) {
        for write in writes.into_iter().rev() {
            self.waiting.push_front(write);
        }
    }
}

fn lane_of(write: &Write) -> Lane {
    let (first, second) = match write.ops.first() {
        Some(
            WriteOp::WriteEntity { kind, key, .. }
            | WriteOp::CheckEntity { kind, key, .. }
            | WriteOp::BeginEpoch { kind, key: Some(key), .. }
            | WriteOp::Pending { kind, key, .. }
            | WriteOp::Rows { kind, key, .. }
            | WriteOp::AddReceipt { kind, key, .. }
            | WriteOp::DeleteReceipts { kind, key }
            | WriteOp::Index { kind, name: key, .. },
        ) => (kind, Some(key)),
        Some(WriteOp::BeginEpoch { kind, shard, .. }) => {
            return (Arc::clone(kind), format!("\0{shard}").into());
        }
        Some(
            WriteOp::Confirm { journal, follower, .. }
            | WriteOp::Rewind { journal, follower, .. }
            | WriteOp::RegisterFollower { journal, follower }
            | WriteOp::AddFollower { journal, follower, .. }
            | WriteOp::Forget { journal, follower }
            | WriteOp::Park { journal, follower, .. }
            | WriteOp::Retry { journal, follower, .. }
            | WriteOp::Discard { journal, follower, .. }
            | WriteOp::SaveProgress { journal, receiver: follower, .. }
            | WriteOp::Snapshot { journal, name: follower, .. },
        ) => (journal, Some(follower)),
        Some(
            WriteOp::Append { journal, .. }
            | WriteOp::Expect { journal, .. }
            | WriteOp::Merge { journal, .. }
            | WriteOp::Split { journal, .. }
            | WriteOp::Delete { journal }
            | WriteOp::SetRetention { journal, .. },
        ) => (journal, None),
        Some(WriteOp::SetPosition { key, .. }) => (key, None),
        Some(
            WriteOp::AddLayout(_)
            | WriteOp::Probe
            | WriteOp::Trim
            | WriteOp::ExpireReceipts { .. }
            | WriteOp::SweepRows { .. },
        )
        | None => {
            return Lane::default();
        }
    };
    (Arc::clone(first), second.cloned().unwrap_or_default())
}

/// The shortest lock timeout in normal operation. One locked row delays the other writes of the
/// node once, by about this time.
const MIN_LOCK_TIMEOUT: Duration = Duration::from_millis(500);
/// The shortest lock timeout while a row is known to be locked.
const SEARCH_LOCK_TIMEOUT: Duration = Duration::from_millis(10);
const MAX_LOCK_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay between the attempts of a blocked write.
const RETRY_DELAY: Duration = Duration::from_millis(250);
