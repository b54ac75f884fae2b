//! The writes that wait for the writer, and the selection of the next batch.
//!
//! The server fails a call as a whole, but unrelated writes must not share a fate. After a refusal
//! or a lock timeout, the batch is therefore halved until the responsible write is alone. A write
//! that waits for a lock is then set aside, and is retried between the other batches. If the lock
//! is that of a [`SharedRow`], all writes that need the row are set aside behind that write.
//!
//! Writes to the same entity, journal or follower form a *lane*, and always keep their order.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::batch::{Batch, QueuedWrite};
use super::locks::SharedRow;
use crate::store::{Write, WriteOp};

/// The queue of the writer.
pub(crate) struct WriteQueue {
    pub(crate) waiting: VecDeque<QueuedWrite>,
    /// The writes that are set aside, by the lock for which they wait.
    blocked: BTreeMap<Obstacle, Blocked>,
    /// The maximum number of writes in the next batch.
    limit: usize,
    /// The obstacle of the previous batch, if that batch was a retry.
    retried: Option<Obstacle>,
    /// A decaying maximum of the time that successful calls have run on the server. The time in a
    /// pooler's queue must not count, or the lock waits of each node would prolong the others'.
    call_time: Duration,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Obstacle {
    Lane(Lane),
    Row(SharedRow),
}

/// The writes behind an obstacle. Only the first write is retried.
struct Blocked {
    writes: VecDeque<QueuedWrite>,
    /// The lanes of these writes. The later writes of a lane must wait too, to keep their order.
    lanes: BTreeSet<Lane>,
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
        self.hold_back();
        let may_retry = self.retried.take().is_none() || self.waiting.is_empty();
        let first = self.blocked.iter_mut().min_by_key(|(_, blocked)| blocked.retry_at);
        match first.filter(|(_, blocked)| may_retry && blocked.retry_at <= now) {
            Some((obstacle, blocked)) => {
                self.retried = Some(obstacle.clone());
                // The store must not write what its caller has abandoned: the caller may already
                // have read the store again.
                blocked.writes.retain(|(write, _)| !write.is_abandoned());
                Batch::take(&mut blocked.writes, 1)
            }
            None => Batch::take(&mut self.waiting, self.limit),
        }
    }

    /// Returns how long the latest batch may wait for a lock. The time of a call includes the usual
    /// waits for other nodes, so a much longer wait means that someone else has locked the row.
    ///
    /// A retry most likely meets its lock again, and waits only briefly. The exception is a write
    /// to a journal, which would never get its turn while other nodes keep appending.
    pub(crate) fn lock_timeout(&self, batch: &Batch) -> Duration {
        if self.retried.is_some() && batch.journals().is_empty() {
            return SEARCH_LOCK_TIMEOUT;
        }
        let is_searching = self.limit < usize::MAX || !self.blocked.is_empty();
        let shortest = if is_searching { SEARCH_LOCK_TIMEOUT } else { MIN_LOCK_TIMEOUT };
        self.call_time.saturating_mul(8).clamp(shortest, MAX_LOCK_TIMEOUT)
    }

    /// Records how long a successful call has run on the server.
    pub(crate) fn succeeded(&mut self, call_time: Duration) {
        self.call_time = call_time.max(self.call_time * 7 / 8);
        self.limit = self.limit.saturating_mul(2);
    }

    /// Records that the callers of the previous batch have been answered.
    pub(crate) fn finished(&mut self) {
        self.release_retried();
        if self.waiting.is_empty() {
            self.limit = usize::MAX;
        }
    }

    /// Puts a failed batch back, to be retried in smaller batches.
    pub(crate) fn split(&mut self, batch: Batch) {
        self.limit = (batch.callers.len() / 2).max(1);
        self.put_back(batch.into_writes());
    }

    /// Sets aside the write of a batch that has waited too long for a lock. `row` is the shared row
    /// that is locked, if any.
    pub(crate) fn block(&mut self, batch: Batch, row: Option<&SharedRow>, now: Instant) {
        // A retry may have met another lock, for which the writes behind it need not wait.
        self.release_retried();
        let retry_at = now + RETRY_DELAY;
        for write in batch.into_writes() {
            let lane = lane_of(&write.0);
            let obstacle = row.cloned().map_or_else(|| Obstacle::Lane(lane.clone()), Obstacle::Row);
            let new = || Blocked { writes: VecDeque::new(), lanes: BTreeSet::new(), retry_at };
            let blocked = self.blocked.entry(obstacle).or_insert_with(new);
            blocked.retry_at = retry_at;
            blocked.lanes.insert(lane);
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

    fn release_retried(&mut self) {
        let released = self.retried.as_ref().and_then(|obstacle| self.blocked.remove(obstacle));
        if let Some(blocked) = released {
            self.put_back(blocked.writes);
        }
    }

    /// Sets aside the waiting writes that would meet a known obstacle.
    fn hold_back(&mut self) {
        self.blocked.retain(|_, blocked| !blocked.writes.is_empty());
        if self.blocked.is_empty() {
            return;
        }
        // Setting a write aside would let it overtake a waiting write of its lane.
        let mut waiting_lanes = BTreeSet::new();
        for write in mem::take(&mut self.waiting) {
            let lane = lane_of(&write.0);
            let obstacle =
                self.obstacle_of(&write.0, &lane).filter(|_| !waiting_lanes.contains(&lane));
            match obstacle.and_then(|obstacle| self.blocked.get_mut(&obstacle)) {
                Some(blocked) => {
                    blocked.lanes.insert(lane);
                    blocked.writes.push_back(write);
                }
                None => {
                    waiting_lanes.insert(lane);
                    self.waiting.push_back(write);
                }
            }
        }
    }

    /// Returns the obstacle of the earlier writes of the lane, or else of a row that `write` needs.
    fn obstacle_of(&self, write: &Write, lane: &Lane) -> Option<Obstacle> {
        let own = Obstacle::Lane(lane.clone());
        if self.blocked.contains_key(&own) {
            return Some(own);
        }
        let rows = self.blocked.iter().rev().take_while(|(key, _)| matches!(key, Obstacle::Row(_)));
        let of_lane = rows.filter(|(_, blocked)| blocked.lanes.contains(lane));
        let needed = write.ops.iter().filter_map(SharedRow::of).map(Obstacle::Row);
        let mut obstacles = of_lane.map(|(obstacle, _)| obstacle.clone()).chain(needed);
        obstacles.find(|obstacle| self.blocked.contains_key(obstacle))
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::FormatName;

    #[test]
    fn write_that_needs_a_locked_row_does_not_overtake_its_lane() {
        let now = Instant::now();
        let queued = |op| (Write { ops: vec![op], done: None }, now);
        let format = FormatName { codec: "bincode", manifest: "number" };
        let append = || WriteOp::Append { journal: "sales".into(), format, message: vec![] };
        let check = WriteOp::CheckEntity {
            kind: "carts".into(),
            shard: 0,
            epoch: 1,
            key: "".into(),
            base: None,
        };
        let mut queue = WriteQueue::new();
        let locked = Batch::take(&mut VecDeque::from([queued(check)]), 1);
        queue.block(locked, Some(&SharedRow::Journal("sales".into())), now);

        queue.waiting.extend([WriteOp::Delete { journal: "sales".into() }, append()].map(queued));
        queue.hold_back();
        queue.hold_back();
        let blocked = queue.blocked.values().flat_map(|blocked| &blocked.writes);
        let last = blocked.chain(&queue.waiting).last().unwrap();
        assert!(matches!(last.0.ops[..], [WriteOp::Append { .. }]));
    }
}
