//! Anti-entropy protocol for shared state: the state machine that pushes local writes and
//! reconciles tables between members.
//!
//! The state machine performs no I/O and reads no clock. The caller passes in the time and sends
//! the returned messages, so a thousand members can be simulated.
//!
//! ```text
//! initiator                 other member
//!     │ ── Checksum ─────────────▶ │   every round; equal checksums end the comparison
//!     │ ◀─ BucketChecksums ─────── │   one checksum per bucket
//!     │ ── Hashes ───────────────▶ │   the entry hashes of the differing buckets
//!     │ ◀─ Missing, Want ───────── │   entries that the initiator lacks, and a request for others
//!     │ ── Missing ──────────────▶ │   the requested entries
//! ```

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::StateError;
use super::buckets::BUCKETS;
use super::pdu::{Entry, NewValue, SharedEntry, StatePdu, SyncStatus};
use super::table::{Difference, Merged, Table};
use super::transmit::is_sure_to_fit;
use crate::address::Address;
use crate::deterministic::HashMap;
use crate::node::clock::Moment;
use crate::settings::{PushTo, StateSettings};

/// The shared state table of a node, and the entries that the node still has to send to other
/// members.
#[derive(Debug)]
pub(super) struct Replicator {
    table: Table,
    /// Local writes that have not been pushed yet.
    unpushed: Vec<Arc<Entry>>,
    /// The time until which no new comparison starts, because a comparison is in progress or the
    /// table is full.
    busy_until: Option<Instant>,
    /// The hashes of the entries that remain to be sent, by member.
    pending: HashMap<Address, Vec<u64>>,
    max_pending: usize,
}

/// An outcome of handling a message from a member.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// The entry is new and was added to the local table.
    New(Arc<Entry>),
    /// At least one entry was rejected.
    Rejected(StateError),
    /// Send this message to the member.
    Tell(StatePdu),
    /// Start sending the entries queued for the member, one message at a time.
    SendPending,
    /// The reply to send if the message was an ask.
    Reply(SyncStatus),
}

impl Replicator {
    pub(super) fn new(settings: StateSettings) -> Self {
        Self {
            unpushed: Vec::new(),
            busy_until: None,
            pending: HashMap::default(),
            max_pending: settings.max_entries,
            table: Table::new(settings),
        }
    }

    pub(super) fn table(&self) -> &Table {
        &self.table
    }

    /// Writes an entry to the local table, and queues the entry for
    /// [`take_pushes`](Self::take_pushes).
    pub(super) fn write(
        &mut self,
        now: Moment,
        state: &str,
        key: &str,
        value: impl Into<NewValue>,
        version: Option<u64>,
    ) -> Result<Arc<Entry>, StateError> {
        let entry = self.table.write(now, state, key, value, version)?;
        // Beyond this limit, anti-entropy is cheaper than pushing.
        if self.unpushed.len() < MAX_UNPUSHED {
            self.unpushed.push(Arc::clone(&entry));
        }
        Ok(entry)
    }

    /// Returns the messages that push the local writes made since the previous call.
    pub(super) fn take_pushes(&mut self) -> Vec<StatePdu> {
        let mut pushes = Vec::new();
        let mut bytes = 0;
        let mut entries = Vec::new();
        for entry in self.unpushed.drain(..) {
            if bytes + entry.size() > MAX_PUSH_BYTES && !entries.is_empty() {
                pushes.push(StatePdu::Push(std::mem::take(&mut entries)));
                bytes = 0;
            }
            bytes += entry.size();
            entries.push(SharedEntry(entry));
        }
        if !entries.is_empty() {
            pushes.push(StatePdu::Push(entries));
        }
        pushes
    }

    /// Expires old tombstones and returns the message that starts a comparison with a member.
    /// Returns `None` while `is_busy` holds.
    pub(super) fn start_comparison(&mut self, now: Moment) -> Option<StatePdu> {
        self.table.expire_tombstones(now);
        (!self.is_busy(now))
            .then(|| StatePdu::Checksum { checksum: self.table.checksum(), forgotten: 0 })
    }

    /// Handles a message from a member, and appends the outcomes to `steps`. `limit` is the size of
    /// the largest message that the member accepts.
    pub(super) fn handle(
        &mut self,
        now: Moment,
        from: &Address,
        pdu: StatePdu,
        limit: usize,
        steps: &mut Vec<Step>,
    ) {
        match pdu {
            StatePdu::Push(entries) => _ = self.merge(now, entries, steps),
            StatePdu::Checksum { checksum, forgotten: _ } => {
                self.compare_checksum(now, checksum, steps)
            }
            StatePdu::BucketChecksums(checksums) if checksums.len() == BUCKETS => {
                self.send_differing_hashes(now, &checksums, steps)
            }
            StatePdu::BucketChecksums(_) => {}
            StatePdu::Hashes(buckets) => self.compare_hashes(from, buckets, limit, steps),
            StatePdu::Want(hashes) => self.queue_entries(from, hashes, steps),
            StatePdu::Missing { entries, is_last } => {
                self.merge_missing(now, entries, is_last, steps)
            }
            StatePdu::Store(entry) => {
                let all_accepted = self.merge(now, vec![entry], steps);
                steps.push(Step::Reply(SyncStatus {
                    remote_has_all: all_accepted,
                    local_has_all: false,
                }));
            }
        }
    }

    /// Returns `Hashes` messages that list the whole local table. The replies show whether a member
    /// lacks any of these entries or has additional entries.
    pub(super) fn inventory(&self) -> Vec<StatePdu> {
        // Comparing with `u64::MAX` selects every bucket. A bucket that has this sum by chance is
        // covered by the next comparison.
        let mut messages = Vec::new();
        split_hashes(self.table.differing_buckets(&[u64::MAX; BUCKETS]), &mut messages);
        messages
    }

    /// Returns the next batch of entries queued for a member, or `None` if all have been sent.
    pub(super) fn next_pending(&mut self, to: &Address) -> Option<StatePdu> {
        let hashes = self.pending.get_mut(to)?;
        if hashes.is_empty() {
            self.pending.remove(to);
            return None;
        }
        let entries = self.table.batch(hashes).into_iter().map(SharedEntry).collect();
        Some(StatePdu::Missing { entries, is_last: hashes.is_empty() })
    }

    /// Discards the entries queued for a member to which sending is impossible.
    pub(super) fn discard_pending(&mut self, to: &Address) {
        self.pending.remove(to);
    }

    /// Compares the checksum of the whole table with a member's checksum, and sends the bucket
    /// checksums if the two differ.
    fn compare_checksum(&mut self, now: Moment, checksum: u64, steps: &mut Vec<Step>) {
        // Expire tombstones first, as the sender did before computing its checksum.
        self.table.expire_tombstones(now);
        let is_same = self.table.checksum() == checksum;
        steps.push(Step::Reply(SyncStatus { remote_has_all: is_same, local_has_all: is_same }));
        if !is_same && !self.is_busy(now) {
            steps.push(Step::Tell(StatePdu::BucketChecksums(
                self.table.bucket_checksums().to_vec(),
            )));
        }
    }

    /// Compares buckets entry by entry. Requests the entries that are missing locally, and queues
    /// the entries that the member lacks.
    fn compare_hashes(
        &mut self,
        from: &Address,
        buckets: Vec<(u8, Vec<u64>)>,
        limit: usize,
        steps: &mut Vec<Step>,
    ) {
        let mut difference = Difference::default();
        for (bucket, hashes) in buckets {
            self.table.compare(bucket, &hashes, &mut difference);
        }
        let Difference { missing_locally, missing_remotely } = difference;
        // The member's first sync must not wait for an entry that may never reach it.
        let is_owed = |hash: &u64| {
            self.table.by_hash(*hash).is_some_and(|entry| is_sure_to_fit(entry, limit))
        };
        steps.push(Step::Reply(SyncStatus {
            remote_has_all: missing_locally.is_empty(),
            local_has_all: !missing_remotely.iter().any(is_owed),
        }));
        if !missing_locally.is_empty() {
            steps.push(Step::Tell(StatePdu::Want(missing_locally)));
        }
        self.queue_entries(from, missing_remotely, steps);
    }

    /// Merges entries that were missing locally. The last batch ends the comparison.
    fn merge_missing(
        &mut self,
        now: Moment,
        entries: Vec<SharedEntry>,
        is_last: bool,
        steps: &mut Vec<Step>,
    ) {
        let all_accepted = self.merge(now, entries, steps);
        // Back off when the table is full. Otherwise the same entries would arrive again in every
        // round.
        let delay = match (all_accepted, is_last) {
            (false, _) => Some(TABLE_FULL_BACKOFF),
            (true, false) => Some(COMPARISON_TIMEOUT),
            (true, true) => None,
        };
        self.busy_until = delay.map(|delay| now.instant + delay);
    }

    fn queue_entries(&mut self, to: &Address, mut hashes: Vec<u64>, steps: &mut Vec<Step>) {
        let pending = self.pending.get_mut(to);
        hashes.truncate(
            self.max_pending.saturating_sub(pending.as_ref().map_or(0, |pending| pending.len())),
        );
        match pending {
            Some(pending) => pending.extend(hashes),
            None => {
                self.pending.insert(to.clone(), hashes);
                steps.push(Step::SendPending);
            }
        }
    }

    /// Sends a member the entry hashes of the buckets whose checksums differ.
    fn send_differing_hashes(&mut self, now: Moment, checksums: &[u64], steps: &mut Vec<Step>) {
        let differing = self.table.differing_buckets(checksums);
        if !differing.is_empty() {
            self.busy_until = Some(now.instant + COMPARISON_TIMEOUT);
        }
        let mut messages = Vec::new();
        split_hashes(differing, &mut messages);
        steps.extend(messages.into_iter().map(Step::Tell));
    }

    /// Merges entries from another member. Returns `false` if any entry was rejected, for example
    /// because the table is full.
    fn merge(&mut self, now: Moment, entries: Vec<SharedEntry>, steps: &mut Vec<Step>) -> bool {
        let mut rejection = None;
        let mut corrections = Vec::new();
        steps.reserve(entries.len());
        for SharedEntry(entry) in entries {
            match self.table.merge(now, Arc::clone(&entry)) {
                Ok(Merged::New) => steps.push(Step::New(entry)),
                Ok(Merged::Known) => {}
                Ok(Merged::Expired(correction)) => {
                    corrections.push(SharedEntry(Arc::new(correction)))
                }
                Err(error) => rejection = Some(error),
            }
        }
        if !corrections.is_empty() {
            steps.push(Step::Tell(StatePdu::Push(corrections)));
        }
        let all_accepted = rejection.is_none();
        steps.extend(rejection.map(Step::Rejected));
        all_accepted
    }

    /// Returns whether comparisons are suspended, because a comparison is in progress or the table
    /// was recently full.
    fn is_busy(&self, now: Moment) -> bool {
        self.busy_until.is_some_and(|until| now.instant < until)
    }
}

/// Splits the buckets into `Hashes` messages of bounded size.
fn split_hashes(differing: Vec<(u8, Vec<u64>)>, messages: &mut Vec<StatePdu>) {
    let mut buckets = Vec::new();
    let mut hash_count = 0;
    for bucket in differing {
        hash_count += bucket.1.len();
        buckets.push(bucket);
        if hash_count >= MAX_HASHES {
            hash_count = 0;
            messages.push(StatePdu::Hashes(std::mem::take(&mut buckets)));
        }
    }
    if !buckets.is_empty() {
        messages.push(StatePdu::Hashes(buckets));
    }
}

/// Reduces `members` to a random sample of the size that `push_to` specifies.
pub(super) fn sample<T>(members: &mut Vec<T>, push_to: PushTo, rng: &mut fastrand::Rng) {
    let count = push_to.count(members.len());
    if count < members.len() {
        rng.shuffle(members);
        members.truncate(count);
    }
}

/// The maximum number of entries waiting to be pushed. Further writes spread through anti-entropy.
const MAX_UNPUSHED: usize = 65_536;
/// The maximum total size of the entries in a `Push` message, in bytes. A larger entry is sent
/// alone.
pub(super) const MAX_PUSH_BYTES: usize = 64 * 1024;
/// The number of hashes after which no further bucket is added to a `Hashes` message.
const MAX_HASHES: usize = 8_192;
/// The time without progress after which a comparison is abandoned and another may start.
const COMPARISON_TIMEOUT: Duration = Duration::from_secs(5);
/// The time for which comparisons are suspended after the table was found to be full.
const TABLE_FULL_BACKOFF: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pending_entries_per_member_are_limited_to_max_entries() {
        let mut settings = StateSettings::default();
        settings.max_entries = 3;
        let mut replicator = Replicator::new(settings);
        let mut steps = Vec::new();
        let now = Moment { instant: Instant::now(), since_1970: Duration::ZERO };
        let member = "mem://Test@a:1".parse().unwrap();
        for _ in 0..2 {
            replicator.handle(
                now,
                &member,
                StatePdu::Want((0..10).collect()),
                usize::MAX,
                &mut steps,
            );
            assert_eq!(replicator.pending[&member].len(), 3);
        }
        assert_eq!(steps, [Step::SendPending]);
    }

    #[test]
    fn peer_cannot_force_tombstone_expiry() {
        let mut replicator = Replicator::new(StateSettings::default());
        let mut steps = Vec::new();
        let now = Moment { instant: Instant::now(), since_1970: Duration::from_secs(9_000_000) };
        let tombstone = replicator
            .write(now, "s", "k", crate::service::state::pdu::Content::TOMBSTONE, None)
            .unwrap();
        let member = "mem://Test@a:1".parse().unwrap();
        let checksum =
            StatePdu::Checksum { checksum: replicator.table().checksum(), forgotten: u64::MAX };
        replicator.handle(now, &member, checksum, usize::MAX, &mut steps);
        assert_eq!(steps, [Step::Reply(SyncStatus { remote_has_all: true, local_has_all: true })]);
        assert_eq!(replicator.table().get("s", "k"), Some(&tombstone));
        let pdu = replicator.start_comparison(now);
        assert!(matches!(pdu, Some(StatePdu::Checksum { forgotten: 0, .. })), "{pdu:?}");
    }
}
