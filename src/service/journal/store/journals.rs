//! Which journals of a store this process uses: of what type each is, and who follows it.

use std::any::TypeId;
use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

/// The journals of a store that this process uses.
#[derive(Default)]
pub(crate) struct Journals {
    used: Mutex<Used>,
}

#[derive(Default)]
struct Used {
    types: HashMap<Arc<str>, TypeId>,
    /// The latest task of each follower.
    followers: HashMap<(Arc<str>, String), Arc<Feeding>>,
    /// The names of the holds of each journal.
    holds: HashMap<Arc<str>, Vec<Weak<str>>>,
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
    _name: Arc<str>,
}

impl Journals {
    /// Notes the type of a journal; returns whether it is the one that it has here already.
    pub(crate) fn is_of(&self, journal: &Arc<str>, message: TypeId) -> bool {
        *self.used.lock().types.entry(Arc::clone(journal)).or_insert(message) == message
    }

    /// Notes that a journal is not of the type for which it was taken here.
    pub(crate) fn is_not_of(&self, journal: &Arc<str>, message: TypeId) {
        self.used.lock().types.retain(|name, known| name != journal || *known != message);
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
        let (name, mut used) = (Arc::from(follower), self.used.lock());
        let holds = used.holds.entry(Arc::clone(journal)).or_default();
        holds.retain(|hold| hold.strong_count() > 0);
        holds.push(Arc::downgrade(&name));
        Hold { _name: name }
    }

    /// Returns the followers that have a hold on a journal.
    pub(super) fn holders(&self, journal: &str) -> Vec<Arc<str>> {
        let used = self.used.lock();
        used.holds.get(journal).into_iter().flatten().filter_map(Weak::upgrade).collect()
    }

    /// Ends the holds of a follower.
    pub(super) fn release(&self, journal: &str, follower: &str) {
        if let Some(holds) = self.used.lock().holds.get_mut(journal) {
            holds.retain(|hold| hold.upgrade().is_some_and(|name| *name != *follower));
        }
    }

    /// Returns the journals that this process uses.
    pub(crate) fn opened(&self) -> Vec<Arc<str>> {
        self.used.lock().types.keys().cloned().collect()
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
