//! The server side of a sync: answers each request from the store, and keeps no state about
//! callers.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::delta::{Delta, PackedDelta, is_foreign_format, pack};
use super::forks::{forked_parts, split_ops};
use super::pdu::{MissingRange, Refusal, Request, SyncAnswer, SyncPdu};
use super::retention::mark_synced;
use super::tracker::{MissedCounts, warn_of_missed};
use crate::address::Address;
use crate::codec::{CodecEntry, encode};
use crate::deterministic::HashMap;
use crate::event::Reason;
use crate::node::cluster::Cluster;
use crate::node::core::Core;
use crate::node::hooks;
use crate::node::mailbox::route::Acceptor;
use crate::node::{Peers, ReplyTo};
use crate::service::journal::MAX_NAME_BYTES;
use crate::store::{OpenJournal, Outcome, Store, StoreError, VersionEntry, WriteOp, fork_part_id};

/// The journals of a node that are open to syncs.
pub(super) struct SyncServer {
    core: Weak<Core>,
    by_name: Mutex<HashMap<Arc<str>, ServedJournal>>,
    /// Limits the number of concurrent requests. Waiting requests are served in FIFO order.
    permits: Semaphore,
    /// The size in bytes of the requests that are waiting for a permit.
    queued_bytes: AtomicUsize,
}

#[derive(Clone)]
struct ServedJournal {
    name: Arc<str>,
    _open: Arc<OpenJournal>,
    store: Store,
    peers: Peers,
    matches_type: fn(&CodecEntry) -> bool,
}

/// Starts the service when the node starts.
pub(super) fn start(core: &Arc<Core>, _: &Cluster) -> Option<Box<dyn Acceptor>> {
    let server = Arc::new(SyncServer {
        core: Arc::downgrade(core),
        by_name: Mutex::default(),
        permits: Semaphore::new(MAX_CONCURRENT_REQUESTS),
        queued_bytes: AtomicUsize::new(0),
    });
    core.slots.insert(Arc::clone(&server));
    hooks::service_acceptor(&server, |server, pdu, from, reply_to| {
        if let Some((node, reply_to)) = from.address().zip(reply_to) {
            server.handle_request(pdu, node, reply_to);
        }
    })
}

impl SyncServer {
    pub(super) fn open(
        &self,
        open: &Arc<OpenJournal>,
        store: &Store,
        peers: Peers,
        matches_type: fn(&CodecEntry) -> bool,
    ) {
        let name = &open.name;
        let journal = ServedJournal {
            name: Arc::clone(name),
            _open: Arc::clone(open),
            store: store.clone(),
            peers,
            matches_type,
        };
        let mut by_name = self.by_name.lock();
        by_name.insert(Arc::clone(name), journal);
    }

    fn handle_request(self: &Arc<Self>, pdu: SyncPdu, from: &Address, reply_to: ReplyTo) {
        let Some(core) = self.core.upgrade() else { return };
        let journal = self.by_name.lock().get(&*pdu.journal).cloned();
        let exists = journal.is_some();
        let Some(journal) = journal.filter(|journal| core.is_among(&journal.peers, from)) else {
            // A peer can make up any number of names, so all unknown names share one throttle key.
            let (key, reason) = if exists { (&*pdu.journal, NOT_OPEN) } else { ("", NONE_OPEN) };
            log_refusal(&core, key, &pdu.journal, &reply_to, REFUSED, reason);
            return reply(reply_to, SyncAnswer::Refused(Refusal::Closed));
        };
        let size = pdu.request.size();
        if self.queued_bytes.fetch_add(size, Ordering::Relaxed) >= MAX_QUEUED_BYTES {
            self.queued_bytes.fetch_sub(size, Ordering::Relaxed);
            return reply_to.fail(Reason::OutboxFull);
        }
        let server = Arc::clone(self);
        let task_core = Arc::clone(&core);
        let from = from.clone();
        core.tasks.spawn(async move {
            let permit = server.permits.acquire().await;
            server.queued_bytes.fetch_sub(size, Ordering::Relaxed);
            let answer = journal.answer(&task_core, &from, pdu.request).await;
            if let Some((event, reason)) = answer.as_ref().err().and_then(describe_refusal) {
                log_refusal(&task_core, &journal.name, &journal.name, &reply_to, event, reason);
            }
            mark_synced(&task_core, &journal.store, &journal.name).await;
            drop(permit);
            reply(reply_to, answer.unwrap_or_else(SyncAnswer::Refused));
        });
    }
}

/// Returns the log message and the reason for a refusal, or `None` if the refusal is not logged.
fn describe_refusal(refusal: &Refusal) -> Option<(&str, &str)> {
    match refusal {
        Refusal::Closed => Some((REFUSED, NOT_OPEN)),
        Refusal::OtherType(_) => {
            Some((REFUSED, "the two journals have messages of different types"))
        }
        Refusal::Failed(reason) => Some(("failed to serve a sync", reason)),
        // The caller chose the limit, and can retry with a higher limit.
        Refusal::Room(_) => None,
    }
}

/// Logs a refused sync, which may be an attempt at unauthorized access. The log is throttled by
/// `key`, the caller and the reason.
fn log_refusal(
    core: &Core,
    key: &str,
    journal: &str,
    reply_to: &ReplyTo,
    event: &str,
    reason: &str,
) {
    let journal = String::from_iter(journal.chars().take(MAX_NAME_BYTES));
    let peer = reply_to.describe_caller();
    if let Some(held_back) = core.log.admit_once(format!("sync {key} {peer} {reason}")) {
        tracing::warn!(journal, peer, reason, held_back, "{event}");
    }
}

fn reply(reply_to: ReplyTo, answer: SyncAnswer) {
    // If the answer is lost, the caller's next sync repeats the request.
    reply_to.reply_from_service(&answer);
}

impl ServedJournal {
    async fn answer(
        &self,
        core: &Core,
        from: &Address,
        request: Request,
    ) -> Result<SyncAnswer, Refusal> {
        match request {
            Request::Greet { have, room: budget } => self.greet(core, have, budget).await,
            Request::Exchange {
                encoded,
                lacks: missing,
                room: budget,
                unpacks: accepts_compression,
            } => {
                let delta = encoded.decode().map_err(|fault| Refusal::Failed(fault.to_string()))?;
                let missed = delta.missed();
                let has_diverged = self.merge(core, delta).await?;
                let use_compression = accepts_compression && cfg!(feature = "lz4");
                let packed = self
                    .read(core, move |journal| journal.pack(&missing, budget, use_compression))
                    .await?;
                // If the parts have diverged, the rejected records are sent again and counted then.
                let missed = MissedCounts {
                    by_peer: packed.missed,
                    locally: if has_diverged { 0 } else { missed },
                };
                warn_of_missed(core, &self.name, from, missed);
                Ok(SyncAnswer::Exchanged {
                    encoded: packed.encoded,
                    next: packed.next_size,
                    differs: has_diverged,
                })
            }
            Request::TimeOf { part, number } => {
                let time = move |journal: &Self| {
                    Ok(journal.store.backend().record_time(&journal.name, part, number)?)
                };
                self.read(core, time).await.map(SyncAnswer::Time)
            }
            Request::Split { part, after, time } => {
                let new = fork_part_id(after.saturating_add(1), time);
                let split = WriteOp::Split { journal: Arc::clone(&self.name), part, after, new };
                self.store.write(vec![split]).await?;
                Ok(SyncAnswer::Split)
            }
        }
    }

    /// Applies the caller's splits, and then answers with this store's version vector.
    async fn greet(
        &self,
        core: &Core,
        remote_progress: Vec<VersionEntry>,
        budget: u64,
    ) -> Result<SyncAnswer, Refusal> {
        // With a shared store, the message type may not have been checked yet.
        let first = self
            .read(core, |journal| Ok(journal.store.backend().read_first_format(&journal.name)?))
            .await?;
        self.store.check_not_deleted(&self.name)?;
        if let Some(format) =
            first.filter(|format| is_foreign_format(&core.registry, self.matches_type, format))
        {
            return Err(Refusal::OtherType(format.to_string()));
        }
        let remote = remote_progress.clone();
        let splits = move |journal: &Self| {
            let local = journal.store.backend().version_vector(&journal.name)?;
            Ok(split_ops(&journal.store, &journal.name, &local, &remote)?)
        };
        let splits = self.read(core, splits).await?;
        if !splits.is_empty() {
            self.store.write(splits).await?;
        }
        self.read(core, move |journal| journal.compare(&remote_progress, budget)).await
    }

    fn compare(
        &self,
        remote_progress: &[VersionEntry],
        budget: u64,
    ) -> Result<SyncAnswer, Refusal> {
        let have = self.store.backend().version_vector(&self.name)?;
        let forked = forked_parts(&self.store, &self.name, &have, remote_progress)?;
        let answer = SyncAnswer::Greeted { have, differing: forked };
        let mut bytes = Vec::new();
        encode(&answer, &mut bytes).map_err(|error| Refusal::Failed(error.to_string()))?;
        match bytes.len() as u64 {
            needed if needed > budget => Err(Refusal::Room(needed)),
            _ => Ok(answer),
        }
    }

    /// Appends the records sent by the caller. Returns whether any of them do not continue the
    /// local records of their part.
    async fn merge(&self, core: &Core, delta: Delta) -> Result<bool, Refusal> {
        if let Some(format) = delta.find_foreign_format(&core.registry, self.matches_type) {
            return Err(Refusal::OtherType(format.to_owned()));
        }
        let writers = self
            .read(core, |journal| Ok(journal.store.backend().writer_count(&journal.name)?))
            .await?;
        if !delta.passed.is_empty() && writers > MAX_WRITERS {
            return Err(Refusal::Failed("the journal has too many writers".to_owned()));
        }
        match merge(&self.store, &self.name, delta).await? {
            Outcome::Merged { has_conflict, .. } => Ok(has_conflict),
            Outcome::Written(_)
            | Outcome::AlreadyHandled
            | Outcome::Refused { .. }
            | Outcome::Stale => Ok(false),
        }
    }

    /// Reads and encodes the records that the caller lacks.
    fn pack(
        &self,
        missing: &[MissingRange],
        budget: u64,
        use_compression: bool,
    ) -> Result<PackedDelta, Refusal> {
        let after = missing.iter().map(|range| (range.part, range.after)).collect();
        let until = missing.iter().map(|range| (range.part, range.until)).collect();
        Ok(pack(&self.store, &self.name, &after, &until, budget, use_compression)?)
    }

    /// Runs `read` on a blocking thread.
    async fn read<T: Send + 'static>(
        &self,
        core: &Core,
        read: impl FnOnce(&Self) -> Result<T, Refusal> + Send + 'static,
    ) -> Result<T, Refusal> {
        let journal = self.clone();
        let read = self.store.run_blocking(core, move || read(&journal)).await;
        read.unwrap_or_else(|| Err(Refusal::Failed("the serving node is shutting down".to_owned())))
    }
}

/// Appends the records of a delta that was received from another store.
pub(super) async fn merge(
    store: &Store,
    journal: &Arc<str>,
    delta: Delta,
) -> Result<Outcome, StoreError> {
    if delta.passed.is_empty() {
        return Ok(Outcome::Merged { new: 0, has_conflict: false });
    }
    let journal = Arc::clone(journal);
    let Delta { formats, passed: deltas } = delta;
    store.write(vec![WriteOp::Merge { journal, formats, deltas }]).await
}

impl From<StoreError> for Refusal {
    fn from(error: StoreError) -> Self {
        Self::Failed(error.to_string())
    }
}

const REFUSED: &str = "refused a sync request";
const NONE_OPEN: &str = "no journal of that name is open to any node (`open_to`)";
const NOT_OPEN: &str = "no journal of that name is open to this peer (`open_to`)";
/// The maximum number of requests that are served concurrently.
const MAX_CONCURRENT_REQUESTS: usize = 16;
/// The size in bytes of waiting requests at which further requests are refused.
const MAX_QUEUED_BYTES: usize = 64 << 20;
/// The maximum number of parts in a journal. The limit is checked before a merge, so a single delta
/// may exceed it.
const MAX_WRITERS: usize = 65_536;
