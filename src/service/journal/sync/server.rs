//! The server side of a sync: answers each request from the store, and keeps no state about
//! callers.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::delta::{Delta, Packed, is_foreign, pack};
use super::forks::{differing, splits};
use super::pdu::{Lack, Refusal, Request, SyncAnswer, SyncPdu};
use super::tracker::warn_of_missed;
use crate::address::Address;
use crate::codec::{CodecEntry, encode};
use crate::event::Reason;
use crate::node::cluster::Cluster;
use crate::node::core::Core;
use crate::node::hooks;
use crate::node::mailbox::route::Acceptor;
use crate::node::{Peers, ReplyTo};
use crate::service::journal::MAX_NAME;
use crate::store::{OpenJournal, Outcome, Progress, Step, Store, StoreError, part_of};

/// The journals of a node that are open to syncs.
pub(super) struct Opened {
    core: Weak<Core>,
    by_name: Mutex<HashMap<Arc<str>, Journal>>,
    /// Limits the number of concurrent requests. Waiting requests are served in FIFO order.
    turns: Semaphore,
    /// The size in bytes of the requests that are waiting for a permit.
    waiting: AtomicUsize,
}

#[derive(Clone)]
struct Journal {
    name: Arc<str>,
    _open: Arc<OpenJournal>,
    store: Store,
    peers: Peers,
    is_of_type: fn(&CodecEntry) -> bool,
}

/// Starts the service when the node starts.
pub(super) fn start(core: &Arc<Core>, _: &Cluster) -> Option<Box<dyn Acceptor>> {
    let opened = Arc::new(Opened {
        core: Arc::downgrade(core),
        by_name: Mutex::default(),
        turns: Semaphore::new(AT_A_TIME),
        waiting: AtomicUsize::new(0),
    });
    core.slots.put(Arc::clone(&opened));
    hooks::takes(&opened, |opened, pdu, from, asker| {
        if let Some((node, asker)) = from.address().zip(asker) {
            opened.take(pdu, node, asker);
        }
    })
}

impl Opened {
    pub(super) fn open(
        &self,
        open: &Arc<OpenJournal>,
        store: &Store,
        peers: Peers,
        is_of_type: fn(&CodecEntry) -> bool,
    ) {
        let name = &open.name;
        let journal = Journal {
            name: Arc::clone(name),
            _open: Arc::clone(open),
            store: store.clone(),
            peers,
            is_of_type,
        };
        let mut by_name = self.by_name.lock();
        by_name.insert(Arc::clone(name), journal);
    }

    fn take(self: &Arc<Self>, pdu: SyncPdu, from: &Address, asker: ReplyTo) {
        let Some(core) = self.core.upgrade() else { return };
        let journal = self.by_name.lock().get(&*pdu.journal).cloned();
        let exists = journal.is_some();
        let Some(journal) = journal.filter(|journal| core.is_among(&journal.peers, from)) else {
            // A peer can make up any number of names, so all unknown names share one throttle key.
            let (key, why) = if exists { (&*pdu.journal, NOT_OPEN) } else { ("", NONE_OPEN) };
            log_refusal(&core, key, &pdu.journal, &asker, (REFUSED, why));
            return reply(asker, SyncAnswer::Refused(Refusal::Closed));
        };
        let size = pdu.request.size();
        if self.waiting.fetch_add(size, Ordering::Relaxed) >= MOST_WAITING {
            self.waiting.fetch_sub(size, Ordering::Relaxed);
            return asker.fail(Reason::OutboxFull);
        }
        let (opened, at, from) = (Arc::clone(self), Arc::clone(&core), from.clone());
        core.tasks.spawn(async move {
            let turn = opened.turns.acquire().await;
            opened.waiting.fetch_sub(size, Ordering::Relaxed);
            let answer = journal.answer(&at, &from, pdu.request).await;
            if let Some(words) = answer.as_ref().err().and_then(words) {
                log_refusal(&at, &journal.name, &journal.name, &asker, words);
            }
            drop(turn);
            reply(asker, answer.unwrap_or_else(SyncAnswer::Refused));
        });
    }
}

/// Returns the log message and the reason for a refusal, or `None` if the refusal is not logged.
fn words(refusal: &Refusal) -> Option<(&str, &str)> {
    match refusal {
        Refusal::Closed => Some((REFUSED, NOT_OPEN)),
        Refusal::OtherType(_) => {
            Some((REFUSED, "the two journals have messages of different types"))
        }
        Refusal::Failed(why) => Some(("a sync has failed here", why)),
        // The caller chose the limit, and can retry with a higher limit.
        Refusal::Room(_) => None,
    }
}

/// Logs a refused sync, which may be an attempt at unauthorized access. The log is throttled by
/// `key`, the caller and the reason.
fn log_refusal(core: &Core, key: &str, journal: &str, asker: &ReplyTo, (what, why): (&str, &str)) {
    let (journal, by) = (String::from_iter(journal.chars().take(MAX_NAME)), asker.who());
    if let Some(held_back) = core.log.admit_once(format!("sync {key} {by} {why}")) {
        tracing::warn!(journal, by, why, held_back, "{what}");
    }
}

fn reply(asker: ReplyTo, answer: SyncAnswer) {
    // If the answer is lost, the caller's next sync repeats the request.
    asker.answer(&answer);
}

impl Journal {
    async fn answer(
        &self,
        core: &Core,
        from: &Address,
        request: Request,
    ) -> Result<SyncAnswer, Refusal> {
        match request {
            Request::Greet { have, room } => self.greet(core, have, room).await,
            Request::Exchange { encoded, lacks, room, unpacks } => {
                let delta = encoded.open().map_err(|fault| Refusal::Failed(fault.to_string()))?;
                let missed = delta.missed();
                let differs = self.merge(core, delta).await?;
                let packs = unpacks && cfg!(feature = "lz4");
                let packed = self.read(core, move |it| it.pack(&lacks, room, packs)).await?;
                // If the parts have diverged, the rejected records are sent again and counted then.
                let missed = (packed.missed, if differs { 0 } else { missed });
                warn_of_missed(core, &self.name, from, missed);
                Ok(SyncAnswer::Exchanged { encoded: packed.encoded, next: packed.next, differs })
            }
            Request::TimeOf { part, number } => {
                let time =
                    move |it: &Self| Ok(it.store.tables().time_of(&it.name, part, number)?);
                self.read(core, time).await.map(SyncAnswer::Time)
            }
            Request::Split { part, after, time } => {
                let new = part_of(after.saturating_add(1), time);
                let split = Step::Split { journal: Arc::clone(&self.name), part, after, new };
                self.store.write(vec![split]).await?;
                Ok(SyncAnswer::Split)
            }
        }
    }

    /// Applies the caller's splits, and then answers with this store's version vector.
    async fn greet(
        &self,
        core: &Core,
        theirs: Vec<Progress>,
        room: u64,
    ) -> Result<SyncAnswer, Refusal> {
        // With a shared store, the message type may not have been checked yet.
        let first = self.read(core, |it| Ok(it.store.first_format(&it.name)?)).await?;
        if let Some(format) = first.filter(|it| is_foreign(&core.registry, self.is_of_type, it)) {
            return Err(Refusal::OtherType(format.to_string()));
        }
        let there = theirs.clone();
        let splits = move |it: &Self| {
            let here = it.store.tables().progress(&it.name)?;
            Ok(splits(&it.store, &it.name, &here, &there)?)
        };
        let splits = self.read(core, splits).await?;
        if !splits.is_empty() {
            self.store.write(splits).await?;
        }
        self.read(core, move |it| it.compare(&theirs, room)).await
    }

    fn compare(&self, theirs: &[Progress], room: u64) -> Result<SyncAnswer, Refusal> {
        let have = self.store.tables().progress(&self.name)?;
        let differing = differing(&self.store, &self.name, &have, theirs)?;
        let answer = SyncAnswer::Greeted { have, differing };
        let mut bytes = Vec::new();
        encode(&answer, &mut bytes).map_err(|error| Refusal::Failed(error.to_string()))?;
        match bytes.len() as u64 {
            needed if needed > room => Err(Refusal::Room(needed)),
            _ => Ok(answer),
        }
    }

    /// Appends the records sent by the caller. Returns whether any of them do not continue the
    /// local records of their part.
    async fn merge(&self, core: &Core, delta: Delta) -> Result<bool, Refusal> {
        if let Some(message) = delta.foreign(&core.registry, self.is_of_type) {
            return Err(Refusal::OtherType(message.to_owned()));
        }
        let writers = self.read(core, |it| Ok(it.store.tables().writers(&it.name)?)).await?;
        if !delta.passed.is_empty() && writers > MOST_WRITERS {
            return Err(Refusal::Failed("the journal has too many writers".to_owned()));
        }
        match merge(&self.store, &self.name, delta).await? {
            Outcome::Merged { differs, .. } => Ok(differs),
            Outcome::Written(_)
            | Outcome::WasHandled
            | Outcome::Refused { .. }
            | Outcome::Stale => Ok(false),
        }
    }

    /// Reads and encodes the records that the caller lacks.
    fn pack(&self, lacks: &[Lack], room: u64, packs: bool) -> Result<Packed, Refusal> {
        let after = lacks.iter().map(|it| (it.part, it.after)).collect();
        let until = lacks.iter().map(|it| (it.part, it.until)).collect();
        Ok(pack((&self.store, &self.name), (&after, &until), room, packs)?)
    }

    /// Runs `read` on a blocking thread.
    async fn read<T: Send + 'static>(
        &self,
        core: &Core,
        read: impl FnOnce(&Self) -> Result<T, Refusal> + Send + 'static,
    ) -> Result<T, Refusal> {
        let journal = self.clone();
        let read = self.store.block(core, move || read(&journal)).await;
        read.unwrap_or_else(|| Err(Refusal::Failed("it stops".to_owned())))
    }
}

/// Appends the records of a delta that was received from another store.
pub(super) async fn merge(
    store: &Store,
    journal: &Arc<str>,
    delta: Delta,
) -> Result<Outcome, StoreError> {
    if delta.passed.is_empty() {
        return Ok(Outcome::Merged { new: 0, differs: false });
    }
    let (journal, Delta { formats, passed }) = (Arc::clone(journal), delta);
    store.write(vec![Step::Merge { journal, formats, passed }]).await
}

impl From<StoreError> for Refusal {
    fn from(error: StoreError) -> Self {
        Self::Failed(error.to_string())
    }
}

const REFUSED: &str = "a sync was refused";
const NONE_OPEN: &str = "no journal of that name is open to any node (`open_to`)";
const NOT_OPEN: &str = "no journal of that name is open to that node (`open_to`)";
/// The maximum number of requests that are served concurrently.
const AT_A_TIME: usize = 16;
/// The size in bytes of waiting requests at which further requests are refused.
const MOST_WAITING: usize = 64 << 20;
/// The maximum number of parts in a journal. The limit is checked before a merge, so a single delta
/// may exceed it.
const MOST_WRITERS: usize = 65_536;
