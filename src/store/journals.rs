//! Registry of the journals that are open in this process, with their message types and followers.
//!
//! Every entry belongs to a guard and is removed when the guard is dropped, so the tables do not
//! grow with the number of journals that were ever opened.

use std::any::TypeId;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::{RecordStamp, Retention, StoreError, StoredRecord};
use crate::deterministic::{HashMap, HashSet, watch};

/// The journals of a store that are open in this process.
#[derive(Default)]
pub(crate) struct Journals {
    registry: Arc<Mutex<Registry>>,
    /// In a simulated database, the journals of each connection, which stands for a process.
    #[cfg(feature = "testkit")]
    connections: Mutex<Vec<Weak<Journals>>>,
}

#[derive(Default)]
struct Registry {
    /// The message type of each open journal, and the guard that its handles share.
    open: HashMap<Arc<str>, (TypeId, Weak<OpenJournal>)>,
    /// The latest delivery task of each follower.
    followers: HashMap<(Arc<str>, String), Arc<DeliveryTask>>,
    /// The names of the followers that have a `RetentionHold`, by journal.
    holds: HashMap<Arc<str>, Vec<Arc<str>>>,
    tailed: HashMap<Arc<str>, Weak<TailedJournal>>,
    /// These entries have no guard. Like retention policies, they last until the store is closed.
    uses: HashMap<Arc<str>, JournalUse>,
    /// The journals whose policy deletes records regardless of their followers.
    expiring: HashSet<Arc<str>>,
}

/// The uses of a journal that exclude each other: a sync, or `Retention::UntilConfirmed`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum JournalUse {
    UntilConfirmed,
    Synced,
    /// The journal is synced, and the store has its [marker](super::SYNC_FOLLOWER).
    MarkedAsSynced,
}

/// The state that the tails of a journal share.
pub(crate) struct TailedJournal {
    registry: Arc<Mutex<Registry>>,
    name: Arc<str>,
    /// The most recently announced number of the last record, or 0 before the first announcement.
    pub(crate) last: watch::Sender<u64>,
    /// The consecutive records that were read last, and the record that precedes them.
    latest_read: Mutex<(RecordStamp, Vec<StoredRecord>)>,
}

/// A guard that keeps a journal open.
pub(crate) struct OpenJournal {
    registry: Arc<Mutex<Registry>>,
    pub(crate) name: Arc<str>,
}

/// A handle to the task that delivers records to a follower.
#[derive(Default)]
pub(crate) struct DeliveryTask {
    pub(crate) stop: CancellationToken,
    /// Cancelled when the task has ended and will make no further writes.
    pub(crate) ended: CancellationToken,
}

/// A guard that makes retention take a follower into account, even if the follower is not stored
/// yet. Storing the follower takes time and may fail.
pub(crate) struct RetentionHold {
    registry: Arc<Mutex<Registry>>,
    journal: Arc<str>,
    follower: Arc<str>,
}

impl Journals {
    /// Returns the journals of a new connection to a simulated database.
    #[cfg(feature = "testkit")]
    pub(super) fn connect(&self) -> Arc<Self> {
        let journals = Arc::<Self>::default();
        let mut connections = self.connections.lock();
        connections.retain(|connection| connection.strong_count() > 0);
        connections.push(Arc::downgrade(&journals));
        journals
    }

    #[cfg(feature = "testkit")]
    fn connections(&self) -> Vec<Arc<Self>> {
        self.connections.lock().iter().filter_map(Weak::upgrade).collect()
    }

    /// Opens a journal. Returns `None` if the journal is already open with another message type.
    pub(crate) fn open(
        &self,
        journal: &Arc<str>,
        message_type: TypeId,
    ) -> Option<Arc<OpenJournal>> {
        let mut registry = self.registry.lock();
        // No guard may be dropped here, because its destructor takes the lock.
        match registry.open.get(journal) {
            Some((other, guard)) if *other != message_type && guard.strong_count() > 0 => {
                return None;
            }
            Some((same, guard)) if *same == message_type => {
                if let Some(guard) = guard.upgrade() {
                    return Some(guard);
                }
            }
            _ => {}
        }
        let guard = Arc::new(OpenJournal {
            registry: Arc::clone(&self.registry),
            name: Arc::clone(journal),
        });
        registry.open.insert(Arc::clone(journal), (message_type, Arc::downgrade(&guard)));
        Some(guard)
    }

    /// Registers a delivery task for a follower. Returns `None` if the follower already has an
    /// active task.
    ///
    /// Otherwise returns the new handle, together with the previous task's handle if that task is
    /// still stopping.
    pub(crate) fn begin_delivery(
        &self,
        journal: &Arc<str>,
        follower: &str,
    ) -> Option<(Arc<DeliveryTask>, Option<Arc<DeliveryTask>>)> {
        let key = (Arc::clone(journal), follower.to_owned());
        let mut registry = self.registry.lock();
        if registry.followers.get(&key).is_some_and(|task| !task.stop.is_cancelled()) {
            return None;
        }
        let task = Arc::<DeliveryTask>::default();
        Some((Arc::clone(&task), registry.followers.insert(key, task)))
    }

    pub(crate) fn end_delivery(
        &self,
        journal: &Arc<str>,
        follower: &str,
        task: &Arc<DeliveryTask>,
    ) {
        let key = (Arc::clone(journal), follower.to_owned());
        let mut registry = self.registry.lock();
        if registry.followers.get(&key).is_some_and(|current| Arc::ptr_eq(current, task)) {
            registry.followers.remove(&key);
        }
        drop(registry);
        task.ended.cancel();
    }

    /// Registers a tail, and returns the state that it shares with the journal's other tails.
    pub(crate) fn tail(&self, journal: &Arc<str>) -> Arc<TailedJournal> {
        let mut registry = self.registry.lock();
        if let Some(tailed) = registry.tailed.get(journal).and_then(Weak::upgrade) {
            return tailed;
        }
        let tailed = Arc::new(TailedJournal {
            registry: Arc::clone(&self.registry),
            name: Arc::clone(journal),
            last: watch::Sender::new(0),
            latest_read: Mutex::new((RecordStamp::NONE, Vec::new())),
        });
        registry.tailed.insert(Arc::clone(journal), Arc::downgrade(&tailed));
        tailed
    }

    /// Wakes the tails of a journal if its last record has changed.
    pub(super) fn announce(&self, journal: &str, last: u64) {
        let tailed = self.registry.lock().tailed.get(journal).and_then(Weak::upgrade);
        if let Some(tailed) = tailed {
            tailed.last.send_if_modified(|known| std::mem::replace(known, last) != last);
        }
    }

    /// Wakes the tails of a deleted journal.
    pub(super) fn announce_deletion(&self, journal: &str) {
        self.announce(journal, u64::MAX);
    }

    /// Returns the followers of a journal that have a delivery task in this process.
    pub(crate) fn running_followers(&self, journal: &str) -> Vec<String> {
        let registry = self.registry.lock();
        let followers = registry.followers.keys().filter(|(name, _)| **name == *journal);
        followers.map(|(_, follower)| follower.clone()).collect()
    }

    pub(crate) fn hold(&self, journal: &Arc<str>, follower: &str) -> RetentionHold {
        let follower = Arc::from(follower);
        self.registry
            .lock()
            .holds
            .entry(Arc::clone(journal))
            .or_default()
            .push(Arc::clone(&follower));
        RetentionHold {
            registry: Arc::clone(&self.registry),
            journal: Arc::clone(journal),
            follower,
        }
    }

    /// Returns the followers that have a hold on a journal.
    pub(super) fn holders(&self, journal: &str) -> Vec<Arc<str>> {
        let holders = self.registry.lock().holds.get(journal).cloned().unwrap_or_default();
        #[cfg(feature = "testkit")]
        let holders = (self.connections().iter().flat_map(|other| other.holders(journal)))
            .chain(holders)
            .collect();
        holders
    }

    /// Releases all holds of a follower.
    pub(super) fn release(&self, journal: &str, follower: &str) {
        self.registry.lock().remove_holds(journal, |name| **name == *follower);
    }

    /// Notes a use of a journal. Returns `false` if an earlier use excludes it.
    pub(crate) fn claim(&self, journal: &Arc<str>, new: JournalUse) -> bool {
        let mut registry = self.registry.lock();
        let current = registry.uses.entry(Arc::clone(journal)).or_insert(new);
        if (*current == JournalUse::UntilConfirmed) != (new == JournalUse::UntilConfirmed) {
            return false;
        }
        if new == JournalUse::MarkedAsSynced {
            *current = new;
        }
        true
    }

    pub(crate) fn use_of(&self, journal: &str) -> Option<JournalUse> {
        self.registry.lock().uses.get(journal).copied()
    }

    /// Notes the new retention policy of a journal.
    pub(crate) fn note_retention(&self, journal: &Arc<str>, retention: Retention) {
        let mut registry = self.registry.lock();
        if retention != Retention::UntilConfirmed
            && registry.uses.get(journal) == Some(&JournalUse::UntilConfirmed)
        {
            registry.uses.remove(journal);
        }
        if matches!(retention, Retention::For(_) | Retention::Bytes(_)) {
            registry.expiring.insert(Arc::clone(journal));
        } else {
            registry.expiring.remove(journal);
        }
    }

    /// Returns whether this process deletes records of the journal that no snapshot includes.
    pub(crate) fn is_expiring(&self, journal: &str) -> bool {
        self.registry.lock().expiring.contains(journal)
    }

    /// Returns the journals that are open.
    pub(crate) fn opened(&self) -> Vec<Arc<str>> {
        self.registry.lock().open.keys().cloned().collect()
    }

    pub(super) fn is_open(&self, journal: &str) -> bool {
        self.registry.lock().open.contains_key(journal)
    }

    /// Returns the journals that have a delivery task or a tail in this process.
    pub(super) fn followed(&self) -> Vec<Arc<str>> {
        let registry = self.registry.lock();
        let mut followed: Vec<_> =
            registry.followers.keys().map(|(journal, _)| Arc::clone(journal)).collect();
        followed.extend(registry.tailed.keys().cloned());
        drop(registry);
        followed.sort_unstable();
        followed.dedup();
        followed
    }

    /// Returns whether this process delivers records to a follower, or is waiting to take over the
    /// delivery.
    pub(crate) fn is_delivering(&self, journal: &Arc<str>, follower: &str) -> bool {
        self.registry.lock().followers.contains_key(&(Arc::clone(journal), follower.to_owned()))
    }

    /// Returns the journal and follower name of each current delivery task.
    #[cfg(any(feature = "admin", feature = "simulation"))]
    pub(crate) fn followers(&self) -> Vec<(Arc<str>, String)> {
        self.registry.lock().followers.keys().cloned().collect()
    }

    /// Stops the delivery task of a follower, and waits until the task makes no further writes.
    /// Returns whether the follower had a task.
    pub(crate) async fn stop(&self, journal: &Arc<str>, follower: &str) -> bool {
        let key = (Arc::clone(journal), follower.to_owned());
        let mut was_running = false;
        loop {
            let Some(task) = self.registry.lock().followers.get(&key).cloned() else {
                return was_running;
            };
            task.stop.cancel();
            was_running = true;
            task.ended.cancelled().await;
        }
    }
}

impl Registry {
    fn remove_holds(&mut self, journal: &str, is_removed: impl Fn(&Arc<str>) -> bool) {
        let Some(holds) = self.holds.get_mut(journal) else { return };
        holds.retain(|follower| !is_removed(follower));
        if holds.is_empty() {
            self.holds.remove(journal);
        }
    }
}

impl OpenJournal {
    /// Closes the journal, so that the journal can be reopened with another message type. Has no
    /// effect on a later opening of the same name.
    pub(crate) fn close(&self) {
        let mut registry = self.registry.lock();
        if registry
            .open
            .get(&self.name)
            .is_some_and(|(_, guard)| std::ptr::eq(guard.as_ptr(), self))
        {
            registry.open.remove(&self.name);
        }
    }
}

impl Drop for OpenJournal {
    fn drop(&mut self) {
        self.close();
    }
}

impl TailedJournal {
    /// Returns the records after `previous`. Calls `read` unless another tail has just read them,
    /// so that tails at the end of a journal share one query. Blocks while another tail reads.
    pub(crate) fn read_once(
        &self,
        previous: RecordStamp,
        read: impl FnOnce() -> Result<Vec<StoredRecord>, StoreError>,
    ) -> Result<Vec<StoredRecord>, StoreError> {
        let mut latest = self.latest_read.lock();
        let (start, records) = &*latest;
        let skipped = if *start == previous {
            Some(0)
        } else {
            let is_previous = |record: &StoredRecord| {
                (record.number, record.time) == (previous.number, previous.time)
            };
            records.iter().position(is_previous).map(|index| index + 1)
        };
        if let Some(rest @ [_, ..]) = skipped.and_then(|skipped| records.get(skipped..)) {
            return Ok(rest.to_vec());
        }
        let bytes: usize = records.iter().map(|record| record.message.len()).sum();
        let has_capacity = records.len() < MAX_SHARED_RECORDS && bytes < MAX_SHARED_BYTES;
        // After a failover, the shared records may be lost.
        let new = read().inspect_err(|_| latest.1.clear())?;
        if skipped.is_some() && has_capacity {
            // Keep the earlier records for the tails that are slightly behind.
            latest.1.extend_from_slice(&new);
        } else if !new.is_empty() {
            *latest = (previous, new.clone());
        }
        Ok(new)
    }
}

impl Drop for TailedJournal {
    fn drop(&mut self) {
        let mut registry = self.registry.lock();
        if registry.tailed.get(&self.name).is_some_and(|tailed| tailed.strong_count() == 0) {
            registry.tailed.remove(&self.name);
        }
    }
}

impl Drop for RetentionHold {
    fn drop(&mut self) {
        self.registry.lock().remove_holds(&self.journal, |name| Arc::ptr_eq(name, &self.follower));
    }
}

/// The number of records at which the records that tails share are replaced instead of extended.
const MAX_SHARED_RECORDS: usize = 256;
/// The same limit for the size of their messages, in bytes.
const MAX_SHARED_BYTES: usize = 256 << 10;
