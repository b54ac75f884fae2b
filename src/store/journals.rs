//! The journals of a store that are open in this process: their message types and followers.
//!
//! Every entry belongs to a guard and is removed with it, so the tables do not grow with the number
//! of journals that were ever opened.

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
    /// The latest task of each follower.
    followers: HashMap<(Arc<str>, String), Arc<Feeding>>,
    /// The names of the holds of each journal.
    holds: HashMap<Arc<str>, Vec<Arc<str>>>,
}

/// Keeps a journal open until it is dropped.
pub(crate) struct OpenJournal {
    used: Arc<Mutex<Used>>,
    pub(crate) name: Arc<str>,
}

/// The task that feeds a follower.
#[derive(Default)]
pub(crate) struct Feeding {
    pub(crate) stop: CancellationToken,
    /// Cancelled when it writes nothing more.
    pub(crate) ended: CancellationToken,
}

/// Has a follower count for what is kept, also while the tables do not know it, until this is
/// dropped: to write it there takes time, and may fail.
pub(crate) struct Hold {
    used: Arc<Mutex<Used>>,
    journal: Arc<str>,
    follower: Arc<str>,
}

impl Journals {
    /// Opens a journal. Returns `None` if it is already open with another message type.
    pub(crate) fn open(&self, journal: &Arc<str>, message: TypeId) -> Option<Arc<OpenJournal>> {
        let mut used = self.used.lock();
        // No guard may be dropped here: its destructor takes the lock.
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

    /// Notes that a task feeds a follower, unless another one does. Returns it with the one before,
    /// if that was told to stop and has yet to end.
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

    /// Ends the holds of a follower.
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

    /// Returns the journals that somebody follows here.
    #[cfg(feature = "postgres")]
    pub(super) fn followed(&self) -> Vec<Arc<str>> {
        let used = self.used.lock();
        let mut followed: Vec<_> = used.followers.keys().map(|(of, _)| Arc::clone(of)).collect();
        drop(used);
        followed.sort_unstable();
        followed.dedup();
        followed
    }

    /// Returns whether this process feeds a follower, or waits for its turn to.
    pub(crate) fn is_fed(&self, journal: &Arc<str>, follower: &str) -> bool {
        self.used.lock().followers.contains_key(&(Arc::clone(journal), follower.to_owned()))
    }

    /// Returns who follows which journal at present.
    #[cfg(feature = "admin")]
    pub(super) fn followers(&self) -> Vec<(Arc<str>, String)> {
        self.used.lock().followers.keys().cloned().collect()
    }

    /// Ends a follower, and waits until it writes nothing more; returns whether there was one.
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
    /// Closes the journal, so that it can be opened with another message type. Has no effect on a
    /// later opening of the same name.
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
