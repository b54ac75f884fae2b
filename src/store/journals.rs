//! Registry of the journals that are open in this process, with their message types and followers.
//!
//! Every entry belongs to a guard and is removed when the guard is dropped, so the tables do not
//! grow with the number of journals that were ever opened.

use std::any::TypeId;
use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

/// The journals of a store that are open in this process.
#[derive(Default)]
pub(crate) struct Journals {
    used: Arc<Mutex<Used>>,
}

#[derive(Default)]
struct Used {
    /// The message type of each open journal, and the guard that its handles share.
    open: HashMap<Arc<str>, (TypeId, Weak<OpenJournal>)>,
    /// The latest delivery task of each follower.
    followers: HashMap<(Arc<str>, String), Arc<Feeding>>,
    /// The names of the followers that have a `Hold`, by journal.
    holds: HashMap<Arc<str>, Vec<Arc<str>>>,
}

/// A guard that keeps a journal open.
pub(crate) struct OpenJournal {
    used: Arc<Mutex<Used>>,
    pub(crate) name: Arc<str>,
}

/// A handle to the task that delivers records to a follower.
#[derive(Default)]
pub(crate) struct Feeding {
    pub(crate) stop: CancellationToken,
    /// Cancelled when the task has ended and will make no further writes.
    pub(crate) ended: CancellationToken,
}

/// A guard that makes retention take a follower into account, even if the follower is not stored
/// yet. Storing the follower takes time and may fail.
pub(crate) struct Hold {
    used: Arc<Mutex<Used>>,
    journal: Arc<str>,
    follower: Arc<str>,
}

impl Journals {
    /// Opens a journal. Returns `None` if the journal is already open with another message type.
    pub(crate) fn open(&self, journal: &Arc<str>, message: TypeId) -> Option<Arc<OpenJournal>> {
        let mut used = self.used.lock();
        // No guard may be dropped here, because its destructor takes the lock.
        match used.open.get(journal) {
            Some((other, guard)) if *other != message && guard.strong_count() > 0 => return None,
            Some((same, guard)) if *same == message => {
                if let Some(guard) = guard.upgrade() {
                    return Some(guard);
                }
            }
            _ => {}
        }
        let guard =
            Arc::new(OpenJournal { used: Arc::clone(&self.used), name: Arc::clone(journal) });
        used.open.insert(Arc::clone(journal), (message, Arc::downgrade(&guard)));
        Some(guard)
    }

    /// Registers a delivery task for a follower. Returns `None` if the follower already has an
    /// active task.
    ///
    /// Otherwise returns the new handle, together with the previous task's handle if that task is
    /// still stopping.
    pub(crate) fn begin(
        &self,
        journal: &Arc<str>,
        follower: &str,
    ) -> Option<(Arc<Feeding>, Option<Arc<Feeding>>)> {
        let (key, mut used) = ((Arc::clone(journal), follower.to_owned()), self.used.lock());
        if used.followers.get(&key).is_some_and(|it| !it.stop.is_cancelled()) {
            return None;
        }
        let feeding = Arc::<Feeding>::default();
        Some((Arc::clone(&feeding), used.followers.insert(key, feeding)))
    }

    pub(crate) fn end(&self, journal: &Arc<str>, follower: &str, feeding: &Arc<Feeding>) {
        let (key, mut used) = ((Arc::clone(journal), follower.to_owned()), self.used.lock());
        if used.followers.get(&key).is_some_and(|it| Arc::ptr_eq(it, feeding)) {
            used.followers.remove(&key);
        }
        drop(used);
        feeding.ended.cancel();
    }

    pub(crate) fn hold(&self, journal: &Arc<str>, follower: &str) -> Hold {
        let follower = Arc::from(follower);
        self.used.lock().holds.entry(Arc::clone(journal)).or_default().push(Arc::clone(&follower));
        Hold { used: Arc::clone(&self.used), journal: Arc::clone(journal), follower }
    }

    /// Returns the followers that have a hold on a journal.
    pub(super) fn holders(&self, journal: &str) -> Vec<Arc<str>> {
        self.used.lock().holds.get(journal).cloned().unwrap_or_default()
    }

    /// Releases all holds of a follower.
    pub(super) fn release(&self, journal: &str, follower: &str) {
        self.used.lock().remove_holds(journal, |name| **name == *follower);
    }

    /// Returns the journals that are open.
    pub(crate) fn opened(&self) -> Vec<Arc<str>> {
        self.used.lock().open.keys().cloned().collect()
    }

    #[cfg(feature = "postgres")]
    pub(super) fn is_open(&self, journal: &str) -> bool {
        self.used.lock().open.contains_key(journal)
    }

    /// Returns the journals that have a delivery task in this process.
    #[cfg(feature = "postgres")]
    pub(super) fn followed(&self) -> Vec<Arc<str>> {
        let used = self.used.lock();
        let mut followed: Vec<_> = used.followers.keys().map(|(of, _)| Arc::clone(of)).collect();
        drop(used);
        followed.sort_unstable();
        followed.dedup();
        followed
    }

    /// Returns whether this process delivers records to a follower, or is waiting to take over the
    /// delivery.
    pub(crate) fn is_fed(&self, journal: &Arc<str>, follower: &str) -> bool {
        self.used.lock().followers.contains_key(&(Arc::clone(journal), follower.to_owned()))
    }

    /// Returns the journal and follower name of each current delivery task.
    #[cfg(feature = "admin")]
    pub(super) fn followers(&self) -> Vec<(Arc<str>, String)> {
        self.used.lock().followers.keys().cloned().collect()
    }

    /// Stops the delivery task of a follower, and waits until the task makes no further writes.
    /// Returns whether the follower had a task.
    pub(crate) async fn stop(&self, journal: &Arc<str>, follower: &str) -> bool {
        let (key, mut was_there) = ((Arc::clone(journal), follower.to_owned()), false);
        loop {
            let Some(feeding) = self.used.lock().followers.get(&key).cloned() else {
                return was_there;
            };
            feeding.stop.cancel();
            was_there = true;
            feeding.ended.cancelled().await;
        }
    }
}

impl Used {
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
        let mut used = self.used.lock();
        if used.open.get(&self.name).is_some_and(|(_, guard)| std::ptr::eq(guard.as_ptr(), self)) {
            used.open.remove(&self.name);
        }
    }
}

impl Drop for OpenJournal {
    fn drop(&mut self) {
        self.close();
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.used.lock().remove_holds(&self.journal, |name| Arc::ptr_eq(name, &self.follower));
    }
}
