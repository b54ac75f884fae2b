//! Writer thread with group commit: all writes queued since the previous commit share a
//! transaction.

pub(super) mod apply;
#[cfg(feature = "testkit")]
pub(super) mod inline;
pub(super) mod receive;
pub(super) mod watchdog;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use std::{mem, slice, thread};

use redb::{Database, Table, WriteTransaction};
use tokio::sync::mpsc;

use self::receive::receive;
use self::watchdog::StallWatchdog;
use super::entities::collections::RowTables;
use super::entities::indexes::IndexTables;
use super::entities::pending::PendingTables;
use super::entities::receipts::ReceiptTables;
use super::entities::states::EntityTables;
use super::file::compaction::CompactionState;
use super::log::ages::{Ages, WallClockBounds};
use super::log::retention::RETENTION_INTERVAL;
use super::schema::{
    ABOUT, CHANGES_KEY, CONFIRMED, DbError, FORMATS, HANDLED, JOURNALS, RECORDS, RecordHeader,
    RedbBackend,
};
use crate::deterministic::{HashMap, HashSet, watch};
use crate::store::backend::JournalCache;
use crate::store::clock::now;
use crate::store::op::CoalescingKey;
use crate::store::{
    FormatName, Journals, Outcome, RecordStamp, Retention, StoreError, Write, WriteOp,
};

/// The state of the writer thread, including data cached from the tables.
#[derive(Default)]
pub(super) struct Writer {
    /// The id of the store.
    pub(super) store: u128,
    /// The term ID of this run, or 0 before the first append.
    pub(super) term: u128,
    pub(super) journals: HashMap<Arc<str>, Tail>,
    /// The highest journal number assigned, or 0 until this writer creates a journal. Cached to
    /// avoid a table scan for each new journal, since every entity may have a journal.
    pub(super) highest_journal: u32,
    pub(super) formats: HashMap<FormatName, u16>,
    /// The retention policies other than [`Retention::All`].
    pub(super) policies: HashMap<Arc<str>, Retention>,
    /// Whether the next commit applies all retention policies, instead of only the policies of the
    /// written journals.
    pub(super) applies_all_policies: bool,
    /// The time of the next retention check, which runs even without writes. `None` if no records
    /// can expire before the next write.
    pub(super) next_retention_check: Option<Instant>,
    /// The journals and followers in use in this process.
    pub(super) registry: Arc<Journals>,
    /// The time of the sealing commit, an extra commit made unless another commit happens first.
    ///
    /// After a crash, redb treats corruption in the last commit as a torn write and falls back to
    /// the previous commit. Sealing ensures that the previous commit also contains all acknowledged
    /// writes.
    pub(super) seal_at: Option<Instant>,
    /// A reusable buffer for encoding a record.
    pub(super) encode_buffer: Vec<u8>,
    /// Failed background writes to retry with the next commit. Only the latest operation per
    /// follower or position is kept.
    deferred: HashMap<CoalescingKey, WriteOp>,
    /// The total number of records deleted.
    pub(super) deleted_records: u64,
    /// The new first record number of each journal from which the current commit deletes records.
    pub(super) first_records: HashMap<Arc<str>, u64>,
    /// The keys of the positions that the current commit removes.
    pub(super) evicted_positions: HashSet<String>,
    /// The number of commits still needed before the pages of deleted records can be reused.
    commits_until_reuse: u8,
    /// The reserve size requested by the smallest commit that used the reserve or failed on a full
    /// disk.
    ///
    /// Until records are deleted, the file has no free pages for commits of this size, so the disk
    /// must provide the space.
    min_full_bytes: Option<u64>,
    /// The reserve size requested by the smallest commit that hit the file size limit.
    ///
    /// Until records are deleted, the success of a smaller commit does not show that the limit has
    /// been lifted.
    min_oversize_bytes: Option<u64>,
    pub(super) compaction: CompactionState,
    pub(super) wall_clock: WallClockBounds,
    /// The record ages, by journal number.
    pub(super) ages: HashMap<u32, Ages>,
    /// The total number of age marks and clock samples written.
    pub(super) marks_written: u64,
    /// A counter of completed writes. Incremented before callers receive their results, so that the
    /// counter already reflects every acknowledged write.
    commits: watch::Sender<u64>,
}

/// The cached state of a journal's end.
#[derive(Clone, Copy)]
pub(super) struct Tail {
    pub(super) journal: u32,
    pub(super) last: u64,
    /// The last record number from before this process started writing.
    pub(super) initial_last: u64,
    pub(super) header: RecordHeader,
    /// An extra offset for the next record's timestamp, in microseconds. See
    /// `MAX_TIMESTAMP_JITTER_MICROS`.
    pub(super) jitter: u64,
    /// Whether a warning has been logged that the timestamps are ahead of the clock.
    pub(super) is_ahead: bool,
    /// `None` if a retention check is due.
    pub(super) retention_checked: Option<RetentionCheckpoint>,
}

/// The end of a journal at the previous retention check.
#[derive(Clone, Copy)]
pub(super) struct RetentionCheckpoint {
    /// The number of the last record.
    pub(super) last: u64,
    /// The cumulative size of the messages, as in `RecordHeader::end`.
    pub(super) end: u64,
}

/// The open tables of a write transaction.
pub(super) struct WriteTables<'a> {
    pub(super) transaction: &'a WriteTransaction,
    pub(super) journals: Table<'a, &'static str, (u32, &'static str)>,
    pub(super) formats: Table<'a, u16, &'static str>,
    pub(super) records: Table<'a, (u32, u64), &'static [u8]>,
    pub(super) confirmed: Table<'a, (u32, &'static str), u64>,
    pub(super) handled: Table<'a, &'static str, (u64, u64)>,
    /// Opened on first use.
    pub(super) exact: Option<Table<'a, &'static str, bool>>,
    /// Opened on first use.
    pub(super) gaps: Option<Table<'a, &'static str, Vec<(u64, u64)>>>,
    /// Opened on first use.
    pub(super) entities: Option<EntityTables<'a>>,
    /// Opened on first use.
    pub(super) pending: Option<PendingTables<'a>>,
    /// Opened on first use.
    pub(super) receipts: Option<ReceiptTables<'a>>,
    pub(super) indexes: IndexTables<'a>,
    pub(super) rows: RowTables<'a>,
}

/// Runs the writer loop until all senders are dropped.
pub(super) fn run(
    backend: &RedbBackend,
    registry: Arc<Journals>,
    mut writes: mpsc::Receiver<Write>,
    commits: watch::Sender<u64>,
) {
    let mut writer = Writer::new(backend, registry, commits);
    let mut batch = Vec::new();
    let mut previous_len = 0;
    let stall_reason = "a write has taken more than 10 s; the disk is unresponsive or very slow";
    StallWatchdog::watch(&backend.health, backend.file_error(stall_reason), |watchdog| {
        while !batch.is_empty()
            || receive(&mut writes, &mut batch, MAX_BATCH_WRITES, writer.next_deadline())
        {
            gather(&mut writes, &mut batch, previous_len);
            previous_len = batch.len();
            watchdog.monitor(|| writer.write_all(backend, &mut batch));
            // Run at least one compaction step, and continue while no writes are waiting.
            while watchdog.monitor(|| writer.compaction_step(backend))
                && batch.is_empty()
                && !writes.is_closed()
            {
                batch.extend(writes.try_recv());
            }
        }
    });
    writer.cancel_compaction(backend);
    if !writer.deferred.is_empty() {
        // Ignore errors, because lost background writes can be reconstructed.
        drop(writer.try_commit(backend, &[]));
    }
}

/// Waits briefly for as many writes as the previous commit had, because the callers of the previous
/// commit are likely to write again.
fn gather(writes: &mut mpsc::Receiver<Write>, batch: &mut Vec<Write>, previous_len: usize) {
    for _ in 0..GATHER_ROUNDS {
        if batch.len() >= previous_len {
            return;
        }
        thread::sleep(GATHER_INTERVAL);
        while batch.len() < MAX_BATCH_WRITES {
            let Ok(write) = writes.try_recv() else { break };
            batch.push(write);
        }
    }
}

impl Writer {
    pub(super) fn new(
        backend: &RedbBackend,
        registry: Arc<Journals>,
        commits: watch::Sender<u64>,
    ) -> Self {
        Self { store: backend.identity.id(), registry, commits, ..Self::default() }
    }

    /// Schedules the sealing commit.
    pub(super) fn schedule_seal(&mut self, backend: &RedbBackend) {
        self.seal_at = backend.disk.seal_delay().map(|delay| now() + delay);
    }

    /// Returns the deadline of the next retention check or sealing commit.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.next_retention_check.into_iter().chain(self.seal_at).min()
    }

    /// Discards cached state that may reflect a failed commit, and schedules a new retention check.
    pub(super) fn reset_cache(&mut self) {
        (self.journals, self.formats, self.next_retention_check, self.ages) = Default::default();
        (self.wall_clock.persisted_boot_time, self.highest_journal, self.applies_all_policies) =
            (None, 0, true);
        self.schedule_retention_check(now(), RETENTION_INTERVAL);
    }

    /// Commits all writes together, and sends the results to the callers.
    ///
    /// On a full disk, the writes are retried in order of priority: first writes that need no
    /// space, then writes that park records and thereby unblock followers, and finally the other
    /// writes once retention has freed space.
    pub(super) fn write_all(&mut self, backend: &RedbBackend, writes: &mut Vec<Write>) {
        for op in writes.iter().flat_map(|write| &write.ops) {
            if let WriteOp::SetRetention { journal, retention: policy } = op {
                match policy {
                    Retention::All => self.policies.remove(journal),
                    _ => self.policies.insert(Arc::clone(journal), *policy),
                };
            }
        }
        let mut written = self.try_commit(backend, writes);
        if !is_full(&written) {
            self.update_health(backend, &written);
            return self.send_results(writes.drain(..), &written);
        }
        let (growing, small): (Vec<_>, Vec<_>) = writes.drain(..).partition(Write::adds_data);
        let (parking, mut growing): (Vec<_>, Vec<_>) =
            growing.into_iter().partition(Write::is_park_only);
        for tail in self.journals.values_mut() {
            tail.retention_checked = None;
        }
        self.applies_all_policies = true;
        let small_result = self.try_commit(backend, &small);
        self.send_results(small, &small_result);
        if !parking.is_empty() {
            let parking_result = self.try_commit(backend, &parking);
            if is_full(&parking_result) {
                growing.extend(parking)
            } else {
                self.send_results(parking, &parking_result)
            }
        }
        while is_full(&written) && self.reclaim_pages(backend) {
            written = self.try_commit(backend, &growing);
        }
        self.update_health(backend, &written);
        self.send_results(growing, &written);
    }

    /// Updates the store's health with the result of a commit. While an error persists, schedules a
    /// retry that runs even without writes.
    fn update_health(&mut self, backend: &RedbBackend, written: &Result<Vec<Outcome>, StoreError>) {
        let mut current_error = written.as_ref().err().cloned();
        if current_error.is_none() {
            // A small write can succeed while larger writes still fail.
            current_error = backend.health.error().filter(|previous| match previous {
                StoreError::Full { .. } => !self.has_space(backend),
                _ => self.min_oversize_bytes.is_some(),
            });
        }
        if let Some(error) = &current_error {
            self.next_retention_check = Some(now() + RETRY_INTERVAL);
            if !matches!(error, StoreError::Full { .. }) {
                // Force a commit, because only a commit shows whether the disk works again.
                self.commits_until_reuse = self.commits_until_reuse.max(1);
            }
        }
        backend.health.record(current_error);
    }

    /// Returns whether the disk now has space for the smallest commit that previously lacked space.
    fn has_space(&self, backend: &RedbBackend) -> bool {
        let can_reserve = |min_bytes| {
            backend.reserve_space(min_bytes, 0).is_ok_and(|reserved| reserved >= min_bytes)
        };
        self.min_full_bytes.is_none_or(can_reserve)
    }

    /// Makes empty commits until the pages of deleted records can be reused. Returns false if no
    /// commits were needed, or if a commit failed.
    fn reclaim_pages(&mut self, backend: &RedbBackend) -> bool {
        let needs_commits = self.commits_until_reuse > 0;
        while self.commits_until_reuse > 0 {
            if self.try_commit(backend, &[]).is_err() {
                return false;
            }
        }
        needs_commits
    }

    /// Commits the writes atomically in a single transaction.
    fn try_commit(
        &mut self,
        backend: &RedbBackend,
        writes: &[Write],
    ) -> Result<Vec<Outcome>, StoreError> {
        // Reserve space first. If the disk filled up during the commit, the database would have to
        // be reopened and checked.
        let bytes: usize = writes.iter().flat_map(|write| &write.ops).map(WriteOp::size).sum();
        let wanted = RESERVE_BYTES.end.min(RESERVE_BYTES.start + 2 * bytes as u64);
        // Keep part of the reserve for commits that delete records, however often the disk has been
        // full.
        let only_parks = !writes.is_empty() && writes.iter().all(Write::is_park_only);
        let grows = !only_parks && writes.iter().any(Write::adds_data);
        let min_reserve = match (grows, only_parks) {
            (true, _) => RESERVE_BYTES.start / 2,
            (_, true) => RESERVE_BYTES.start / 4,
            _ => 0,
        };
        // Cancel the sealing commit on failure, because reopening the file also commits.
        let reserved =
            backend.reserve_space(wanted, min_reserve).inspect_err(|_| self.seal_at = None)?;
        if grows
            && reserved < wanted
            && self.min_full_bytes.is_some_and(|min_bytes| wanted >= min_bytes)
        {
            return Err(StoreError::Full { path: backend.path() });
        }
        let seals = self.seal_at.take_if(|seal_at| *seal_at <= now()).is_some();
        let deferred = mem::take(&mut self.deferred);
        let deleted_before = self.deleted_records;
        backend.hit_size_limit.store(false, Ordering::Relaxed);
        let written =
            backend.write(|database| self.commit(backend, database, writes, &deferred, seals));
        let Ok(outcomes) = &written else {
            self.reset_cache();
            self.first_records.clear();
            self.evicted_positions.clear();
            self.deferred = deferred;
            if is_full(&written) {
                lower_to(&mut self.min_full_bytes, wanted);
            }
            if backend.hit_size_limit.load(Ordering::Relaxed) {
                lower_to(&mut self.min_oversize_bytes, wanted);
            }
            return written;
        };
        self.min_oversize_bytes.take_if(|min_bytes| grows && wanted >= *min_bytes);
        if self.deleted_records > deleted_before {
            (self.commits_until_reuse, self.min_full_bytes, self.min_oversize_bytes) =
                (REUSE_AFTER_COMMITS, None, None);
        } else {
            self.commits_until_reuse = self.commits_until_reuse.saturating_sub(1);
            if backend.reserve_space(0, 0).is_ok_and(|remaining| remaining < reserved) {
                lower_to(&mut self.min_full_bytes, wanted);
            }
        }
        backend.cache.write().changes += u64::from(writes.iter().any(Write::bumps_change_counter));
        self.update_cache(backend, writes.iter().zip(outcomes), &deferred);
        written
    }

    /// Updates the metadata cache with the committed writes.
    fn update_cache<'a>(
        &mut self,
        backend: &RedbBackend,
        writes: impl Iterator<Item = (&'a Write, &'a Outcome)>,
        deferred: &HashMap<CoalescingKey, WriteOp>,
    ) {
        backend.cache_first_records(self.first_records.drain());
        let last = |journal: &str| {
            self.journals
                .get(journal)
                .map(|tail| RecordStamp { time: tail.header.time, number: tail.last })
        };
        for op in deferred.values() {
            backend.update_cache(slice::from_ref(op), last);
        }
        for (write, outcome) in writes {
            if !matches!(
                outcome,
                Outcome::AlreadyHandled | Outcome::Refused { .. } | Outcome::Stale
            ) {
                backend.update_cache(&write.ops, last);
                for op in &write.ops {
                    self.wake_tails(backend, op);
                }
            }
        }
        backend.evict_cached_positions(self.evicted_positions.drain());
    }

    fn wake_tails(&self, backend: &RedbBackend, op: &WriteOp) {
        if let WriteOp::Delete { journal } = op {
            if backend.is_deleted(journal) {
                self.registry.announce_deletion(journal);
            }
        } else if let Some((journal, tail)) =
            op.appends_to().and_then(|journal| self.journals.get_key_value(journal))
        {
            self.registry.announce(journal, tail.last);
        }
    }

    fn send_results(
        &mut self,
        writes: impl IntoIterator<Item = Write>,
        written: &Result<Vec<Outcome>, StoreError>,
    ) {
        self.commits.send_modify(|count| *count += 1);
        for (index, write) in writes.into_iter().enumerate() {
            let outcome = match written {
                Ok(outcomes) => Ok(outcomes[index]),
                // Retention policies are not stored in the file, so the failure does not affect
                // them.
                Err(_) if write.is_retention_only() => Ok(Outcome::Written(0)),
                Err(error) => Err(error.clone()),
            };
            match write.done {
                // The caller may have stopped waiting.
                Some(done) => drop(done.send(outcome.map_err(Into::into))),
                None if outcome.is_err() => {
                    let ops = write.ops.into_iter();
                    self.deferred.extend(ops.filter_map(|op| Some((op.coalescing_key()?, op))));
                }
                None => {}
            }
        }
    }

    fn commit(
        &mut self,
        backend: &RedbBackend,
        database: &Database,
        writes: &[Write],
        deferred: &HashMap<CoalescingKey, WriteOp>,
        seals: bool,
    ) -> Result<Vec<Outcome>, DbError> {
        // An empty store takes the ID of a store that is copied into it.
        self.store = backend.identity.id();
        let transaction = database.begin_write()?;
        let changes_before = self.deleted_records + self.marks_written;
        let outcomes = {
            let mut tables = WriteTables {
                transaction: &transaction,
                journals: transaction.open_table(JOURNALS)?,
                formats: transaction.open_table(FORMATS)?,
                records: transaction.open_table(RECORDS)?,
                confirmed: transaction.open_table(CONFIRMED)?,
                handled: transaction.open_table(HANDLED)?,
                exact: None,
                gaps: None,
                entities: None,
                pending: None,
                receipts: None,
                indexes: IndexTables::default(),
                rows: RowTables::default(),
            };
            for op in deferred.values() {
                self.apply(&mut tables, slice::from_ref(op))?;
            }
            let outcomes = writes.iter().map(|write| self.apply(&mut tables, &write.ops));
            let outcomes = outcomes.collect::<Result<_, _>>()?;
            if self.wall_clock.persisted_boot_time.is_none() && !writes.is_empty() {
                self.persist_clock_sample(&tables)?;
            }
            self.apply_retention(&mut tables, writes)?;
            tables.finish_pending()?;
            if writes.iter().flat_map(|write| &write.ops).any(|op| op.appends_to().is_none()) {
                let of_states = tables.entities.as_ref().map_or(0, |tables| tables.growth);
                self.compaction.record_commit(of_states + tables.rows.growth);
            }
            outcomes
        };
        if writes.iter().any(Write::bumps_change_counter) {
            let changes = backend.cache.read().changes + 1;
            transaction.open_table(ABOUT)?.insert(CHANGES_KEY, &changes.to_le_bytes()[..])?;
        }
        let is_empty = writes.is_empty()
            && deferred.is_empty()
            && self.deleted_records + self.marks_written == changes_before;
        if !is_empty || self.commits_until_reuse > 0 || seals {
            transaction.commit()?;
        }
        if !is_empty {
            self.schedule_seal(backend);
        }
        Ok(outcomes)
    }
}

/// Lowers `min_bytes` to `bytes`, or sets `min_bytes` if unset.
fn lower_to(min_bytes: &mut Option<u64>, bytes: u64) {
    *min_bytes = Some(min_bytes.map_or(bytes, |min_bytes| min_bytes.min(bytes)));
}

fn is_full<T>(written: &Result<T, StoreError>) -> bool {
    matches!(written, Err(StoreError::Full { .. }))
}

/// The polling interval while gathering writes, a small fraction of the duration of a commit.
const GATHER_INTERVAL: Duration = Duration::from_micros(20);
const GATHER_ROUNDS: u32 = 3;
/// The maximum number of writes in a group commit.
const MAX_BATCH_WRITES: usize = 4_096;
/// The number of commits before deleted pages are reusable: the next commit frees the pages, and
/// the following commit can use them.
const REUSE_AFTER_COMMITS: u8 = 2;
/// The size range in bytes of the disk space reserve, for a commit that finds the disk full. The
/// reserve is the minimum plus the space that the commit's records may need, up to the maximum.
pub(super) const RESERVE_BYTES: Range<u64> = 1 << 20..16 << 20;
/// The retry interval while the store cannot be written.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
