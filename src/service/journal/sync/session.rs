//! The client side of a sync: compares version vectors, and exchanges the missing records until
//! both sides are complete or the byte limit is reached.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::delta::{Delta, MAX_DELTA_BYTES, PackedDelta, count_between, is_foreign_format, pack};
use super::forks::{forked_parts, split_ops};
use super::pdu::{EncodedDelta, MissingRange, Refusal, Request, SyncAnswer, SyncPdu};
use super::retention::{claim_sync, mark_synced};
use super::server::merge;
use super::tracker::{MissedCounts, SyncTracker, warn_of_missed};
use super::{SyncError, SyncReport};
use crate::address::Address;
use crate::codec::{CodecEntry, RemoteMessage, encode};
use crate::deterministic::HashMap;
use crate::node::core::Core;
use crate::node::{AskError, RemoteRef};
use crate::phrase;
use crate::service::journal::follow::{SERVICE_PATH, missing_service_reason};
use crate::service::journal::status::DeliveryRegistry;
use crate::service::oversized;
use crate::store::{Outcome, Store, StoreError, VersionEntry, WriteOp, fork_part_id};

/// The caller's state of a sync.
pub(super) struct Session {
    core: Arc<Core>,
    store: Store,
    journal: Arc<str>,
    pub(super) peer: Address,
    pub(super) max_bytes: Option<u64>,
    matches_type: fn(&CodecEntry) -> bool,
    stats: SyncReport,
    /// The current size limit of an exchange, in bytes per direction.
    exchange_bytes: u64,
    /// Whether records are sent compressed. A server says only by a refusal that it cannot decode
    /// them.
    use_compression: bool,
}

/// A version vector: the number of the last record that a store has of each part.
type VersionVector = HashMap<u128, u64>;

/// The progress of the transfer in one direction.
struct Direction {
    /// The receiver's current version vector.
    current: VersionVector,
    /// The sender's version vector at the time of the greeting.
    target: VersionVector,
    /// The size in bytes of the next record if that record did not fit, and 0 otherwise.
    next_size: u64,
    /// The number of records at the ends of their parts that were deleted before they could be
    /// transferred.
    deleted: u64,
}

/// The result of a round of exchanges.
enum RoundResult {
    Complete,
    Exhausted,
    /// A part was changed concurrently, so the round must be repeated.
    Diverged,
}

impl Session {
    pub(super) fn new(
        core: Arc<Core>,
        store: Store,
        journal: Arc<str>,
        peer: Address,
        matches_type: fn(&CodecEntry) -> bool,
    ) -> Self {
        let stats = SyncReport::default();
        let exchange_bytes = MIN_EXCHANGE_BYTES;
        Self {
            core,
            store,
            journal,
            peer,
            max_bytes: None,
            matches_type,
            stats,
            exchange_bytes,
            use_compression: cfg!(feature = "lz4"),
        }
    }

    /// Runs the sync, and reports its result to the node's delivery status.
    pub(super) async fn run(mut self) -> Result<SyncReport, SyncError> {
        claim_sync(&self.store, &self.journal)?;
        let tracker = SyncTracker::start(&self.core, &self.store, &self.journal, &self.peer).await;
        let result = self.exchange_all().await;
        mark_synced(&self.core, &self.store, &self.journal).await;
        tracker.finish(&result);
        result
    }

    async fn exchange_all(&mut self) -> Result<SyncReport, SyncError> {
        let started = Instant::now();
        // With a shared store, the message type may not have been checked yet.
        let first = self.read(|store, journal| store.backend().read_first_format(journal)).await?;
        self.store.check_not_deleted(&self.journal)?;
        if let Some(format) =
            first.filter(|format| is_foreign_format(&self.core.registry, self.matches_type, format))
        {
            return Err(self.type_mismatch(&format));
        }
        for _ in 0..MAX_ROUNDS {
            let result = match self.round().await {
                Err(SyncError::Budget { .. }) if self.stats.sent + self.stats.received > 0 => {
                    RoundResult::Exhausted
                }
                Err(SyncError::Failed { why, .. })
                    if self.use_compression && why.contains(phrase::RECORDS_ARE_COMPRESSED) =>
                {
                    self.use_compression = false;
                    continue;
                }
                result => result?,
            };
            if !matches!(result, RoundResult::Diverged) {
                self.stats.is_exhausted = matches!(result, RoundResult::Exhausted);
                self.stats.took = started.elapsed();
                return Ok(self.stats.clone());
            }
        }
        Err(self.error("other nodes keep changing the same records"))
    }

    async fn round(&mut self) -> Result<RoundResult, SyncError> {
        let (outgoing, incoming) = self.greet().await?;
        self.exchange(outgoing, incoming).await
    }

    /// Exchanges version vectors and resolves any forks. Returns the outgoing and the incoming
    /// direction.
    async fn greet(&mut self) -> Result<(Direction, Direction), SyncError> {
        for _ in 0..MAX_FORKS {
            let local = self.read(|store, journal| store.backend().version_vector(journal)).await?;
            let (remote, forked_at_peer) = self.ask_progress(&local).await?;
            let (splits, mut forked) = self.compare(&local, &remote).await?;
            if !splits.is_empty() {
                self.store.write(splits).await?;
                continue;
            }
            forked.extend(forked_at_peer);
            // Both sides detect a fork if their parts have the same length.
            forked.sort_unstable();
            forked.dedup();
            let local = version_vector(&local);
            let remote = version_vector(&remote);
            if forked.is_empty() {
                let outgoing = Direction::new(remote.clone(), local.clone());
                return Ok((outgoing, Direction::new(local, remote)));
            }
            for part in forked {
                let last = |vector: &VersionVector| vector.get(&part).copied().unwrap_or(0);
                self.split(part, last(&local).min(last(&remote))).await?;
            }
        }
        Err(self.error("the copies of the journal have too many forks"))
    }

    /// Sends the local version vector. Returns the peer's version vector, and the forked parts that
    /// the peer has detected.
    async fn ask_progress(
        &mut self,
        local: &[VersionEntry],
    ) -> Result<(Vec<VersionEntry>, Vec<u128>), SyncError> {
        let greet = |budget| Request::Greet { have: local.to_vec(), room: budget };
        let needed = self.stats.bytes() + self.request_size(greet(u64::MAX)) + FRAME_BYTES;
        let budget = self.budget_after(needed)?;
        match self.ask(greet(budget)).await? {
            SyncAnswer::Greeted { have, differing: forked_at_peer } => Ok((have, forked_at_peer)),
            _ => Err(self.error(UNEXPECTED_ANSWER)),
        }
    }

    /// Returns the write operations that repeat the peer's splits locally, and the forked parts
    /// that this side detects.
    async fn compare(
        &self,
        local: &[VersionEntry],
        remote: &[VersionEntry],
    ) -> Result<(Vec<WriteOp>, Vec<u128>), SyncError> {
        let local = local.to_vec();
        let remote = remote.to_vec();
        let compare = move |store: &Store, journal: &Arc<str>| {
            let splits = split_ops(store, journal, &local, &remote)?;
            Ok((splits, forked_parts(store, journal, &local, &remote)?))
        };
        self.read(compare).await
    }

    /// Resolves a fork by moving the branch that was written later into a new part.
    ///
    /// The two stores are known to differ at the record `first_different`. A binary search finds
    /// the first differing record. Records that either side has deleted count as equal.
    async fn split(&mut self, part: u128, mut first_different: u64) -> Result<(), SyncError> {
        let mut last = 0;
        while first_different - last > 1 {
            let middle = last + (first_different - last) / 2;
            let (local, remote) = self.timestamps(part, middle).await?;
            let is_same = local == 0 || remote == 0 || local == remote;
            if is_same { last = middle } else { first_different = middle }
        }
        let (local, remote) = self.timestamps(part, last + 1).await?;
        if local < remote {
            let split = Request::Split { part, after: last, time: remote };
            return self.ask(split).await.map(drop);
        }
        let journal = Arc::clone(&self.journal);
        let new = fork_part_id(last + 1, local);
        self.store.write(vec![WriteOp::Split { journal, part, after: last, new }]).await?;
        Ok(())
    }

    /// Returns the timestamps of a record in the local store and in the peer's store.
    async fn timestamps(&mut self, part: u128, number: u64) -> Result<(u64, u64), SyncError> {
        let time = move |store: &Store, journal: &Arc<str>| {
            store.backend().record_time(journal, part, number)
        };
        let local = self.read(time).await?;
        match self.ask(Request::TimeOf { part, number }).await? {
            SyncAnswer::Time(remote) => Ok((local, remote)),
            _ => Err(self.error(UNEXPECTED_ANSWER)),
        }
    }

    /// Transfers the records that existed at the time of the greeting, in both directions at once.
    async fn exchange(
        &mut self,
        mut outgoing: Direction,
        mut incoming: Direction,
    ) -> Result<RoundResult, SyncError> {
        let mut received = Delta::default();
        loop {
            let missing = incoming.missing_ranges();
            let (overhead, remaining) = self.remaining_budget(missing.len());
            let packed = self.pack(&outgoing, overhead, remaining, !missing.is_empty()).await?;
            let budget = remaining - packed.encoded.size().min(remaining);
            if packed.records == 0
                && (missing.is_empty() || incoming.next_size > budget || budget == 0)
            {
                let result = self.store_last_delta(received).await?;
                let is_complete = missing.is_empty() && packed.next_size == 0;
                let needed = packed
                    .next_size
                    .max(incoming.next_size)
                    .max(SMALL_EXCHANGE_BYTES)
                    .saturating_add(overhead + 16);
                if !is_complete {
                    return self.exhausted(needed);
                }
                if matches!(result, RoundResult::Complete) {
                    self.warn_of_deleted(MissedCounts {
                        by_peer: outgoing.deleted.max(outgoing.remaining_records()),
                        locally: incoming.deleted,
                    });
                }
                return Ok(result);
            }
            // A record that exceeds the current exchange size is transferred alone.
            let budget = budget.min(self.exchange_limit(overhead).max(incoming.next_size));
            let encoded = packed.encoded;
            let accepts_compression = cfg!(feature = "lz4");
            let request = Request::Exchange {
                encoded,
                lacks: missing,
                room: budget,
                unpacks: accepts_compression,
            };
            let (answer, diverged_locally) = self.ask_and_store(request, received).await?;
            let SyncAnswer::Exchanged { encoded, next: next_size, differs } = answer else {
                return Err(self.error(UNEXPECTED_ANSWER));
            };
            self.stats.sent += packed.records;
            received = self.decode(&encoded)?;
            if incoming.next_size > 0 && packed.records == 0 && received.passed.is_empty() {
                // The peer did not send its next record, although the request allowed enough bytes.
                return Err(self.error(UNEXPECTED_ANSWER));
            }
            let missed = MissedCounts {
                by_peer: if differs { 0 } else { packed.missed },
                locally: received.missed(),
            };
            warn_of_missed(&self.core, &self.journal, &self.peer, missed);
            outgoing.advance(packed.last_numbers, packed.next_size);
            incoming.advance(received.last_numbers(), next_size);
            if differs || diverged_locally {
                // Discard the new records if the previous delta was rejected, because they may
                // depend on the rejected records.
                let rest = if diverged_locally { Delta::default() } else { received };
                return self.store_last_delta(rest).await.map(|_| RoundResult::Diverged);
            }
        }
    }

    /// Logs how many records at the ends of their parts were deleted, if the count has changed.
    /// Every sync finds the same records missing until a later record of the same writer is
    /// transferred.
    fn warn_of_deleted(&self, deleted: MissedCounts) {
        let peer = self.peer.to_string().into();
        if DeliveryRegistry::of(&self.core)
            .sync_status(&self.store, &self.journal, &peer)
            .update_deleted(deleted.by_peer.saturating_add(deleted.locally))
        {
            warn_of_missed(&self.core, &self.journal, &self.peer, deleted);
        }
    }

    /// Returns the framing overhead of an exchange, and the remaining budget for records, both in
    /// bytes.
    fn remaining_budget(&self, range_count: usize) -> (u64, u64) {
        let overhead = 2 * FRAME_BYTES
            + EXCHANGE_FIELD_BYTES
            + (self.journal.len() + range_count * MISSING_RANGE_BYTES) as u64;
        let max = self.max_bytes.unwrap_or(u64::MAX);
        (overhead, max.saturating_sub(self.stats.bytes() + overhead))
    }

    /// Returns the bytes of records per direction that fit into an exchange with this overhead.
    fn exchange_limit(&self, overhead: u64) -> u64 {
        let limit = oversized::limit_for(&self.core, &self.peer) as u64;
        self.exchange_bytes.min(limit.saturating_sub(overhead).max(limit / 4))
    }

    /// Sends a request while storing the previously received records. Returns the answer, and
    /// whether any of those records do not continue the local records of their part.
    async fn ask_and_store(
        &mut self,
        request: Request,
        received: Delta,
    ) -> Result<(SyncAnswer, bool), SyncError> {
        let store = self.store.clone();
        let journal = Arc::clone(&self.journal);
        let started = Instant::now();
        let (answer, stored) = tokio::join!(self.ask(request), merge(&store, &journal, received));
        self.adapt_exchange_size(started.elapsed());
        let differs = self.count_stored(stored?);
        Ok((answer?, differs))
    }

    /// Decodes a received delta and checks its message type.
    fn decode(&self, encoded: &EncodedDelta) -> Result<Delta, SyncError> {
        let delta = encoded.decode().map_err(|fault| self.error(&fault.to_string()))?;
        let Some(format) = delta.find_foreign_format(&self.core.registry, self.matches_type) else {
            return Ok(delta);
        };
        Err(self.type_mismatch(format))
    }

    fn type_mismatch(&self, format: &str) -> SyncError {
        let peer = self.peer.clone();
        let journal = self.journal.to_string();
        SyncError::OtherType { peer, journal, message: format.to_owned() }
    }

    /// Reads and encodes records for the peer. If the peer has records to send too, uses only half
    /// of the remaining budget.
    async fn pack(
        &self,
        outgoing: &Direction,
        overhead: u64,
        remaining: u64,
        peer_has_records: bool,
    ) -> Result<PackedDelta, SyncError> {
        if outgoing.missing_ranges().is_empty() {
            return Ok(PackedDelta::default());
        }
        let share = if peer_has_records { remaining / 2 } else { remaining };
        // At the start of a sync, a large record may use the whole budget.
        let limit = if self.stats.sent + self.stats.received > 0 { share } else { remaining };
        let current = outgoing.current.clone();
        let target = outgoing.target.clone();
        let exchange_bytes = self.exchange_limit(overhead);
        let use_compression = self.use_compression;
        let pack = move |store: &Store, journal: &Arc<str>| {
            let pack = |budget| pack(store, journal, &current, &target, budget, use_compression);
            let packed = pack(share.min(exchange_bytes))?;
            let is_large = packed.records == 0 && (1..=limit).contains(&packed.next_size);
            if is_large { pack(packed.next_size) } else { Ok(packed) }
        };
        self.read(pack).await
    }

    /// Adapts the exchange size to the duration of the last exchange, so that slow networks get
    /// small exchanges.
    fn adapt_exchange_size(&mut self, elapsed: Duration) {
        if elapsed < TARGET_EXCHANGE_DURATION.start {
            self.exchange_bytes = (2 * self.exchange_bytes).min(MAX_DELTA_BYTES as u64);
        } else if elapsed > TARGET_EXCHANGE_DURATION.end {
            self.exchange_bytes = (self.exchange_bytes / 2).max(MIN_EXCHANGE_BYTES);
        }
    }

    /// Stores the last received delta of a round.
    async fn store_last_delta(&mut self, received: Delta) -> Result<RoundResult, SyncError> {
        let stored = merge(&self.store, &self.journal, received).await?;
        Ok(if self.count_stored(stored) { RoundResult::Diverged } else { RoundResult::Complete })
    }

    /// Counts the newly stored records. Returns whether any received records do not continue the
    /// local records of their part.
    fn count_stored(&mut self, outcome: Outcome) -> bool {
        let Outcome::Merged { new, has_conflict } = outcome else { return false };
        self.stats.received += new;
        has_conflict
    }

    /// Ends the session at the byte limit. Fails with `SyncError::Budget` if no record was
    /// transferred, because later syncs would make no progress either.
    fn exhausted(&self, needed: u64) -> Result<RoundResult, SyncError> {
        match self.max_bytes {
            Some(max) if self.stats.sent + self.stats.received == 0 => {
                Err(SyncError::Budget { max, needed: needed.saturating_add(self.stats.bytes()) })
            }
            _ => Ok(RoundResult::Exhausted),
        }
    }

    /// Returns the budget that remains after a total of `needed` bytes, or fails if `needed`
    /// exceeds the limit.
    fn budget_after(&self, needed: u64) -> Result<u64, SyncError> {
        let Some(max) = self.max_bytes else { return Ok(u64::MAX) };
        max.checked_sub(needed)
            .ok_or(SyncError::Budget { max, needed: needed + SMALL_EXCHANGE_BYTES })
    }

    async fn ask(&mut self, request: Request) -> Result<SyncAnswer, SyncError> {
        let pdu = SyncPdu { journal: self.journal.to_string(), request };
        let Some(service) = RemoteRef::to_service(&self.core, SERVICE_PATH, &self.peer) else {
            let reason = self.core.peer(&self.peer).err().map(|error| error.to_string());
            return Err(self.error(&reason.unwrap_or_default()));
        };
        // The budget must cover the largest possible answer too.
        let needed = self.stats.bytes() + encoded_size(&pdu) + FRAME_BYTES;
        self.budget_after(needed.saturating_add(pdu.request.max_answer_bytes()))?;
        self.stats.bytes_sent += encoded_size(&pdu);
        let answer = service.ask_if_up::<_, SyncAnswer>(&pdu, REQUEST_TIMEOUT).await;
        let answer = answer.map_err(|error| match (missing_service_reason(&error), error) {
            (Some(reason), _) => self.error(reason),
            (None, AskError::Failed(reason)) => {
                let last =
                    self.core.peers.view(&self.peer, |peer| peer.view().last_error_message());
                let last =
                    last.flatten().map_or_else(String::new, |message| format!(", {message}"));
                self.error(&format!("{reason}{last}"))
            }
            (None, error) => self.error(&error.to_string()),
        })?;
        self.stats.bytes_received += encoded_size(&answer);
        let peer = self.peer.clone();
        let journal = self.journal.to_string();
        match answer {
            SyncAnswer::Refused(Refusal::Closed) => Err(SyncError::Closed { peer, journal }),
            SyncAnswer::Refused(Refusal::OtherType(message)) => {
                Err(SyncError::OtherType { peer, journal, message })
            }
            SyncAnswer::Refused(Refusal::Failed(reason)) => {
                Err(SyncError::Failed { peer, why: reason })
            }
            SyncAnswer::Refused(Refusal::Room(bytes)) => {
                let max = self.max_bytes.unwrap_or(u64::MAX);
                let needed = bytes.saturating_add(self.stats.bytes() + SMALL_EXCHANGE_BYTES);
                Err(SyncError::Budget { max, needed })
            }
            answer => Ok(answer),
        }
    }

    fn request_size(&self, request: Request) -> u64 {
        encoded_size(&SyncPdu { journal: self.journal.to_string(), request })
    }

    /// Runs `read` on a blocking thread.
    async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Store, &Arc<str>) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, SyncError> {
        let store = self.store.clone();
        let journal = Arc::clone(&self.journal);
        let read = self.store.run_blocking(&self.core, move || read(&store, &journal)).await;
        Ok(read.ok_or_else(|| self.error("this node has stopped"))??)
    }

    fn error(&self, reason: &str) -> SyncError {
        SyncError::Failed { peer: self.peer.clone(), why: reason.to_owned() }
    }
}

impl SyncReport {
    fn bytes(&self) -> u64 {
        self.bytes_sent + self.bytes_received
    }
}

impl Direction {
    fn new(current: VersionVector, target: VersionVector) -> Self {
        Self { current, target, next_size: 0, deleted: 0 }
    }

    /// Returns the range of records that remains to be transferred for each incomplete part.
    fn missing_ranges(&self) -> Vec<MissingRange> {
        let missing_range = |(part, until): (&u128, &u64)| {
            let after = self.current.get(part).copied().unwrap_or(0);
            (after < *until).then_some(MissingRange { part: *part, after, until: *until })
        };
        self.target.iter().filter_map(missing_range).collect()
    }

    /// Counts the records that remain to be transferred.
    fn remaining_records(&self) -> u64 {
        let count = |range: &MissingRange| count_between(range.part, range.after, range.until);
        self.missing_ranges().iter().map(count).fold(0, u64::saturating_add)
    }

    /// Advances the receiver's version vector. `next_size` is the size in bytes of the next record
    /// if that record did not fit.
    fn advance(&mut self, transferred: VersionVector, next_size: u64) {
        if transferred.is_empty() && next_size == 0 {
            // The sender has deleted the remaining records.
            self.deleted = self.deleted.max(self.remaining_records());
            self.target.clear();
        }
        self.current.extend(transferred);
        self.next_size = next_size;
    }
}

fn version_vector(progress: &[VersionEntry]) -> VersionVector {
    progress.iter().map(|entry| (entry.part, entry.last)).collect()
}

/// Returns the encoded size of a message in bytes, including framing.
fn encoded_size<M: RemoteMessage>(message: &M) -> u64 {
    let mut bytes = Vec::new();
    // The error can be ignored, because a message that cannot be encoded is never sent.
    drop(encode(message, &mut bytes));
    bytes.len() as u64 + FRAME_BYTES
}

/// The timeout for each request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// The target duration of an exchange. The exchange size doubles after a faster exchange, and
/// halves after a slower exchange.
const TARGET_EXCHANGE_DURATION: Range<Duration> =
    Duration::from_millis(250)..Duration::from_secs(2);
/// The initial and minimum exchange size in bytes.
const MIN_EXCHANGE_BYTES: u64 = 64 << 10;
/// The maximum number of rounds. A new round starts when a part was changed concurrently.
const MAX_ROUNDS: u32 = 8;
/// The maximum number of greetings per round. Each diverged copy of a store file can require
/// another greeting.
const MAX_FORKS: u32 = 64;
/// The maximum framing overhead of a message in bytes: paths, names, numbers and the
/// acknowledgement.
const FRAME_BYTES: u64 = 160;
/// The estimated size in bytes of an exchange with a small record, used while the size of the next
/// record is unknown.
const SMALL_EXCHANGE_BYTES: u64 = 1_024;
/// The maximum size in bytes of the fields of an exchange request and its answer, excluding
/// records, names and `MissingRange` entries.
const EXCHANGE_FIELD_BYTES: u64 = 48;
/// The maximum encoded size of a `MissingRange` in bytes.
const MISSING_RANGE_BYTES: usize = 37;
const UNEXPECTED_ANSWER: &str = "the peer's answer does not match the request";
