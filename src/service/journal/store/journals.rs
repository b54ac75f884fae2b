//! Which journals of a store this process uses: of what type each is, and who follows it.

use std::any::TypeId;
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// The journals of a store that this process uses.
#[derive(Default)]
pub(crate) struct Journals {
    used: Mutex<Used>,
    /// A follower has ended.
    ended: Notify,
}

#[derive(Default)]
struct Used {
    types: HashMap<Arc<str>, TypeId>,
    /// The signals that end the followers.
    followers: HashMap<(Arc<str>, String), CancellationToken>,
    /// The names of the holds of each journal.
    holds: HashMap<Arc<str>, Vec<Weak<str>>>,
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

    /// Notes a follower, which `stop` ends; returns whether it is a new one.
    pub(crate) fn begin(
        &self,
        journal: &Arc<str>,
        follower: &str,
        stop: &CancellationToken,
    ) -> bool {
        match self.used.lock().followers.entry((Arc::clone(journal), follower.to_owned())) {
            Entry::Occupied(_) => false,
            Entry::Vacant(place) => {
                place.insert(stop.clone());
                true
            }
        }
    }

    pub(crate) fn end(&self, journal: &Arc<str>, follower: &str) {
        self.used.lock().followers.remove(&(Arc::clone(journal), follower.to_owned()));
        self.ended.notify_waiters();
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
            let ended = self.ended.notified();
            match self.used.lock().followers.get(&key) {
                Some(stop) => stop.cancel(),
                None => return was_there,
            }
            was_there = true;
            ended.await;
        }
    }
}
