//! Observers at the owner: reads that wait for the next commit of an entity.
//!
//! A commit only wakes these reads, which then query the store. An observer can therefore see
//! neither an uncommitted state nor a state that a former owner has cached.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::access::Access;
use crate::deterministic::watch;
use crate::service::entity::ids::shard_of;
use crate::service::entity::runtime::EntityRuntime;

/// The observers of a kind on this node.
#[derive(Default)]
pub(crate) struct Observers {
    /// The number of [`CommitWatch`]es. While it is zero, a commit need not lock its shard.
    waiting: AtomicUsize,
    /// Whether the host is leaving. It then holds no read, because a shutdown waits for all asks.
    pub(crate) is_leaving: watch::Sender<bool>,
}

/// The entry of an observed entity in its shard.
#[derive(Default)]
pub(crate) struct Observed {
    watches: usize,
    commits: watch::Sender<()>,
}

/// A subscription to the commits of an entity.
pub(crate) struct CommitWatch<'a> {
    runtime: &'a EntityRuntime,
    key: &'a str,
    instance: u64,
    /// Closed when the shard leaves this node.
    pub(crate) commits: watch::Receiver<()>,
}

impl EntityRuntime {
    /// Subscribes to the commits of an entity, unless its shard is on another node.
    pub(crate) fn watch_commits<'a>(&'a self, key: &'a Arc<str>) -> Option<CommitWatch<'a>> {
        let mut guard = self.lock_shard(shard_of(key, self.shard_count()));
        let local = guard.as_mut().filter(|local| !local.gate.is_closed())?;
        let observed = local.observed.entry(Arc::clone(key)).or_default();
        observed.watches += 1;
        self.observers.waiting.fetch_add(1, Ordering::SeqCst);
        let commits = observed.commits.subscribe();
        Some(CommitWatch { runtime: self, key, instance: local.instance, commits })
    }
}

impl Access {
    pub(crate) fn wake_observers(&self) {
        if self.runtime.observers.waiting.load(Ordering::SeqCst) > 0 {
            self.with_shard(|local| {
                if let Some(observed) = local.observed.get(&self.entity.key) {
                    observed.commits.send_replace(());
                }
            });
        }
    }
}

impl Drop for CommitWatch<'_> {
    fn drop(&mut self) {
        self.runtime.observers.waiting.fetch_sub(1, Ordering::SeqCst);
        let mut guard = self.runtime.lock_shard(shard_of(self.key, self.runtime.shard_count()));
        let Some(local) = guard.as_mut().filter(|local| local.instance == self.instance) else {
            return;
        };
        match local.observed.get_mut(self.key) {
            Some(observed) if observed.watches > 1 => observed.watches -= 1,
            _ => drop(local.observed.remove(self.key)),
        }
    }
}
